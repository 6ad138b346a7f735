//! TLS and credentials for the connections to the servers.

use crate::output::warn;
use crate::server::Server;
use falconer_client::blocking::error::ClientError;
use falconer_client::blocking::login::{split_auth, start_sasl};
use falconer_client::blocking::tls_options::{CredentialOptions, TlsOptions};
use falconer_client::{ClientStream, Password, SaslLogin, SessionError, SessionMachine};
use rustls::ClientConfig;
use std::io::{self, Read, Write};
use std::sync::Arc;

/// The default is plaintext without credentials.
#[derive(Clone, Debug, Default)]
pub(crate) struct Security {
    pub tls: Option<Arc<ClientConfig>>,
    sasl: Option<SaslLogin>,
    /// Schemes and their credentials.
    auth: Vec<(String, Password)>,
}

impl Security {
    /// Builds the settings for `servers`, from the options and the file that they
    /// name. As in every client command, a file's passwords go only to the hosts that it lists.
    pub(crate) fn of(
        servers: &[Server],
        tls: &TlsOptions,
        credentials: &CredentialOptions,
    ) -> Result<Security, ClientError> {
        let mut access = tls.named_access()?;
        credentials.apply(&mut access);
        let names: Vec<String> = servers.iter().map(Server::name).collect();
        let (permitted, withheld) = access.for_servers(&names.join(","));
        if let Some(withheld) = withheld {
            warn(withheld);
        }

        let split = |auth: &String| {
            split_auth(auth).map(|(scheme, secret)| (scheme.into(), Password(secret.into())))
        };
        Ok(Security {
            tls: permitted.tls_config()?,
            auth: permitted.auth.iter().map(split).collect::<Result<_, _>>()?,
            sasl: permitted.sasl,
        })
    }

    /// Wraps a new `socket` to `server`.
    pub(crate) fn stream<S: Read + Write>(
        &self,
        socket: S,
        server: &Server,
    ) -> io::Result<ClientStream<S>> {
        ClientStream::new(socket, self.tls.as_ref(), &server.host)
    }

    /// Returns a session that sends the credentials of `--auth` on each of its connections.
    pub(crate) fn new_session<T>(&self, timeout_ms: u32, now_ns: u64) -> SessionMachine<T> {
        let mut session = SessionMachine::new(timeout_ms, now_ns);
        for (scheme, Password(secret)) in &self.auth {
            session.add_credentials(scheme, secret);
        }
        session
    }

    /// Makes `session` authenticate with SASL after its next handshake, if that is configured.
    pub(crate) fn authenticate<T>(
        &self,
        session: &mut SessionMachine<T>,
        server: &Server,
    ) -> Result<(), SessionError> {
        self.sasl.as_ref().map_or(Ok(()), |login| {
            start_sasl(login, &server.host).map(|exchange| session.use_sasl(exchange))
        })
    }
}
