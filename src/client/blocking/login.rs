//! Turns the user's credentials into what a session sends.

use super::error::ClientError;
use crate::address::host;
use crate::{SaslExchange, SaslLogin, SessionError};

/// Splits a value of `--auth` into its scheme and its credentials.
pub fn split_auth(auth: &str) -> Result<(&str, &str), ClientError> {
    auth.split_once(':')
        .ok_or_else(|| ClientError::Invalid("--auth: expected SCHEME:CREDENTIALS".into()))
}

/// Starts an exchange with `server` (`HOST` or `HOST:PORT`).
pub fn start_sasl(login: &SaslLogin, server: &str) -> Result<SaslExchange, SessionError> {
    let SaslLogin::Password { user, password } = login else {
        return SaslExchange::kerberos(host(server));
    };
    let mut nonce = [0; 16];
    getrandom::fill(&mut nonce)
        .map_err(|error| SessionError::Sasl(format!("cannot generate random bytes: {error}")))?;
    Ok(SaslExchange::password(
        user,
        password,
        u128::from_ne_bytes(nonce),
    ))
}
