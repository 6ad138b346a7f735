//! TLS and SASL for the connections to the servers.

use crate::output::warn;
use crate::server::Server;
use falconer_client::blocking::access::ClientSettings;
use falconer_client::blocking::login::start_sasl;
use falconer_client::blocking::tls_options::TlsOptions;
use falconer_client::{ClientStream, SaslLogin, SessionError, SessionMachine};
use rustls::ClientConfig;
use std::io::{self, Read, Write};
use std::sync::{Arc, Once};

/// The default is plaintext without SASL.
#[derive(Clone, Debug, Default)]
pub(crate) struct Security {
    pub tls: Option<Arc<ClientConfig>>,
    /// Holds the SASL login.
    access: ClientSettings,
}

impl Security {
    /// Builds the settings from the command line and the client configuration file.
    pub(crate) fn of(tls: &TlsOptions, sasl: Option<SaslLogin>) -> Result<Security, String> {
        let mut access = tls.named_access().map_err(|error| error.to_string())?;
        let tls = access.tls_config().map_err(|error| error.to_string())?;
        // The load generator never sends the file's `auth`.
        access.set_auth(Vec::new());
        if let Some(login) = sasl {
            access.set_sasl(login);
        }
        Ok(Security { tls, access })
    }

    /// Wraps a new `socket` to `server`.
    pub(crate) fn stream<S: Read + Write>(
        &self,
        socket: S,
        server: &Server,
    ) -> io::Result<ClientStream<S>> {
        ClientStream::new(socket, self.tls.as_ref(), &server.host)
    }

    /// Makes `session` authenticate with SASL after its handshake, if that is configured.
    pub(crate) fn authenticate<T>(
        &self,
        session: &mut SessionMachine<T>,
        server: &Server,
    ) -> Result<(), SessionError> {
        static REPORTED: Once = Once::new();

        if self.access.sasl.is_none() {
            return Ok(());
        }
        let (permitted, withheld) = self.access.for_servers(&server.host);
        if let Some(withheld) = withheld {
            REPORTED.call_once(|| warn(withheld));
        }
        permitted.sasl.as_ref().map_or(Ok(()), |login| {
            start_sasl(login, &server.host).map(|exchange| session.use_sasl(exchange))
        })
    }
}
