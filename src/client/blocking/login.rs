//! Turns the user's credentials into what a session sends.

use super::error::CliError;
use crate::address::host;
use crate::{SaslExchange, SaslLogin, SessionError};

/// Splits a value of `--auth` into its scheme and its credentials.
pub fn split_auth(auth: &str) -> Result<(&str, &str), CliError> {
    auth.split_once(':')
        .ok_or_else(|| CliError::Usage("--auth: expected SCHEME:CREDENTIALS".into()))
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

/// A SASL exchange, without I/O. It must run right after the session handshake, before any other
/// request.
pub struct SaslClientExchange(SaslExchange);

impl SaslClientExchange {
    /// Starts an exchange with `server` (`HOST` or `HOST:PORT`) and returns the first frame to
    /// send.
    pub fn begin(
        login: &SaslLogin,
        server: &str,
    ) -> Result<(SaslClientExchange, Vec<u8>), CliError> {
        let mut exchange = start_sasl(login, server)?;
        let first = exchange.next_frame();
        Ok((SaslClientExchange(exchange), first))
    }

    /// Processes a reply without its length prefix. Returns the next frame to send, or `None` when
    /// authentication is complete.
    pub fn answer(&mut self, reply: &[u8]) -> Result<Option<Vec<u8>>, CliError> {
        Ok((!self.0.on_reply(reply)?).then(|| self.0.next_frame()))
    }
}
