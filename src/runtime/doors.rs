//! The client listeners: the client port (plaintext, TLS or both) and the TLS-only port. Every shard accepts on them.

use crate::config::Config;
use crate::control::{Core, Mail};
use crate::os::listener::{ListenError, Listener};
use crate::shields::Port;
use std::fmt;

/// Bound sockets that refuse connections until `open` is called.
pub struct Doors(Vec<(Listener, Port)>);

impl Doors {
    pub fn bind(config: &Config) -> Result<Doors, ListenError> {
        let port = match (config.client.plaintext, config.client.tls_on_port) {
            (true, true) => Port::Either,
            (true, false) => Port::Plain,
            (false, _) => Port::Tls,
        };
        let usual = config.client.uses_port().then(|| config.client_address());
        let addresses = [(usual, port), (config.tls_address(), Port::Tls)];
        let bound = addresses.into_iter().filter_map(|(address, port)| Some(Listener::bind(address?).map(|listener| (listener, port))));
        Ok(Doors(bound.collect::<Result<_, _>>()?))
    }

    /// Starts listening with the given `backlog`, and tells `cores` to accept connections.
    pub fn open(&self, backlog: u32, cores: &[Core]) -> Result<(), ListenError> {
        for (listener, port) in &self.0 {
            listener.listen(backlog)?;
            cores.iter().for_each(|core| core.post(Mail::Serve(listener.fd(), *port)));
        }
        Ok(())
    }

    /// Stops listening, so that new clients are refused immediately and try another server.
    pub fn shut(&self) {
        self.0.iter().for_each(|(listener, _)| listener.interrupt());
    }
}

impl fmt::Display for Doors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, (listener, port)) in self.0.iter().enumerate() {
            let by = match port {
                Port::Plain => "",
                Port::Either => " (with and without TLS)",
                Port::Tls => " (TLS)",
            };
            write!(f, "{}{}{by}", if place > 0 { " and " } else { "" }, listener.address())?;
        }
        Ok(())
    }
}
