//! The credentials of an HTTP caller that acts as an ordinary client, without operator rights.
//!
//! No password is verified here. The caller's session presents it to a shard, as on the client
//! port.

use super::rights::digest_credentials;
use falconer_auth::tls::ClientAuth;
use falconer_client::blocking::login::start_sasl;
use falconer_client::{SaslLogin, SessionError, SessionMachine};
use falconer_config::Settings;

/// What a client certificate means on the client ports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CertificateRule {
    /// No port requests one, so no client has an `x509` identity.
    Ignored,
    Optional,
    /// No port accepts a client without one.
    Required,
}

impl CertificateRule {
    pub(super) fn of(config: &Settings) -> CertificateRule {
        match config.tls.clients {
            _ if !config.client.takes_tls() => CertificateRule::Ignored,
            ClientAuth::None => CertificateRule::Ignored,
            ClientAuth::Need if !config.client.plaintext => CertificateRule::Required,
            ClientAuth::Need | ClientAuth::Want => CertificateRule::Optional,
        }
    }
}

/// A user and a password. It implements neither `Debug` nor `Display`, so it cannot be logged.
pub(super) struct ApplicationLogin(Mechanism);

enum Mechanism {
    Digest(String),
    Sasl(SaslLogin),
}

impl ApplicationLogin {
    /// Parses the value of an `Authorization` header.
    pub(super) fn parse(header: &str) -> Option<ApplicationLogin> {
        let (scheme, value) = header.trim().split_once(' ')?;
        let mechanism = if scheme.eq_ignore_ascii_case("sasl") {
            // Only a password: a Kerberos login would use the ticket of this server's own user.
            let (user, password) = value.trim().split_once(':')?;
            Mechanism::Sasl(SaslLogin::Password {
                user: user.into(),
                password: password.into(),
            })
        } else {
            Mechanism::Digest(String::from_utf8(digest_credentials(header)?).ok()?)
        };
        Some(ApplicationLogin(mechanism))
    }

    /// Whether a wrong password keeps the session from opening. The `digest` scheme accepts any.
    pub(super) fn is_verified(&self) -> bool {
        matches!(self.0, Mechanism::Sasl(_))
    }

    /// Makes a new session authenticate before it opens.
    pub(super) fn apply(&self, session: &mut SessionMachine<()>) -> Result<(), SessionError> {
        match &self.0 {
            Mechanism::Digest(credentials) => session.add_credentials("digest", credentials),
            Mechanism::Sasl(login) => session.use_sasl(start_sasl(login, "")?),
        }
        Ok(())
    }
}
