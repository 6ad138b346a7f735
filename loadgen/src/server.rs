//! A server address from the command line. The host name is resolved once, during parsing. If it
//! has several addresses, the run uses the first that accepts a connection.

use falconer_client::address::split_chroot;
use std::fmt;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::str::FromStr;
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A resolved address and its host name. Displays as the address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Server {
    pub address: SocketAddr,
    /// The name used for certificate verification and Kerberos.
    pub host: String,
    /// The path that followed the address, or an empty string.
    pub chroot: String,
}

impl Server {
    /// Parses `HOST:PORT[/CHROOT]`.
    pub(crate) fn with_chroot(text: &str) -> Result<Server, String> {
        let (address, chroot) = split_chroot(text);
        Ok(Server {
            chroot: chroot.into(),
            ..address.parse()?
        })
    }

    /// Returns `HOST:PORT` with the name that was given.
    pub(crate) fn name(&self) -> String {
        if self.host.contains(':') {
            self.address.to_string()
        } else {
            format!("{}:{}", self.host, self.address.port())
        }
    }
}

impl FromStr for Server {
    type Err = String;

    fn from_str(text: &str) -> Result<Server, String> {
        let addresses: Vec<SocketAddr> = text
            .to_socket_addrs()
            .map_err(|error| format!("{error} (expected HOST:PORT)"))?
            .collect();
        let accepts =
            |address: &&SocketAddr| TcpStream::connect_timeout(address, PROBE_TIMEOUT).is_ok();
        let address = match &addresses[..] {
            [] => return Err("the host name resolves to no address".into()),
            [only] => *only,
            [first, ..] => *addresses.iter().find(accepts).unwrap_or(first),
        };
        let host = text.rsplit_once(':').map_or(text, |(host, _)| host);
        Ok(Server {
            address,
            host: host.trim_matches(['[', ']']).into(),
            chroot: String::new(),
        })
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parsed_server_keeps_its_host_name() {
        for (text, host) in [
            ("localhost:1", "localhost"),
            ("127.0.0.1:1", "127.0.0.1"),
            ("[::1]:1", "::1"),
        ] {
            let server: Server = text.parse().unwrap();
            assert_eq!((&*server.host, server.address.port()), (host, 1));
        }
        assert!(
            "localhost"
                .parse::<Server>()
                .unwrap_err()
                .contains("HOST:PORT")
        );
    }
}
