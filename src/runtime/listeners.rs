//! The client listeners: the client port (plaintext, TLS or both) and the TLS-only port. Every
//! shard accepts on them.

use crate::control::{CoreHandle, CoreMessage};
use crate::os::listener::{ListenError, TcpListenSocket};
use crate::os::readiness;
use crate::tls_layer::PortTransport;
use falconer_config::Settings;
use std::fmt;

/// Bound sockets that refuse connections until `open` is called.
pub(crate) struct ClientListeners(Vec<(TcpListenSocket, PortTransport)>);

impl ClientListeners {
    pub(crate) fn bind(config: &Settings) -> Result<ClientListeners, ListenError> {
        let port = match (config.client.plaintext, config.client.tls_on_port) {
            (true, true) => PortTransport::Either,
            (true, false) => PortTransport::Plain,
            (false, _) => PortTransport::Tls,
        };
        let usual = config.client.uses_port().then(|| config.client_address());
        let addresses = [(usual, port), (config.tls_address(), PortTransport::Tls)];
        let bound = addresses.into_iter().filter_map(|(address, port)| {
            Some(TcpListenSocket::bind(address?).map(|listener| (listener, port)))
        });
        Ok(ClientListeners(bound.collect::<Result<_, _>>()?))
    }

    /// Starts listening with the given `backlog`, and tells `cores` to accept connections.
    pub(crate) fn open(&self, backlog: u32, cores: &[CoreHandle]) -> Result<(), ListenError> {
        for (listener, port) in &self.0 {
            listener.listen(backlog)?;
            for core in cores {
                core.post(CoreMessage::Serve(listener.fd(), *port));
            }
        }
        readiness::print_ready_text();
        Ok(())
    }

    /// The configuration has at least one client port.
    pub(crate) fn first_address(&self) -> std::net::SocketAddr {
        self.0[0].0.address()
    }

    /// Stops listening, so that new clients are refused immediately and try another server.
    pub(crate) fn shut(&self) {
        for (listener, _) in &self.0 {
            listener.interrupt();
        }
    }
}

impl fmt::Display for ClientListeners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, (listener, port)) in self.0.iter().enumerate() {
            let by = match port {
                PortTransport::Plain => "",
                PortTransport::Either => " (with and without TLS)",
                PortTransport::Tls => " (TLS)",
            };
            write!(
                f,
                "{}{}{by}",
                if place > 0 { " and " } else { "" },
                listener.address()
            )?;
        }
        Ok(())
    }
}
