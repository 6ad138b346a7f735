//! Address and TLS settings of one admin port.

use crate::error::CliError;
use crate::tls_options::host;
use falconer_runtime::survey;
use rustls::ClientConfig;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone)]
pub(super) struct AdminEndpoint {
    /// For messages.
    pub url: String,
    /// `HOST:PORT`.
    pub address: String,
    /// The TLS configuration and the name that the certificate must have. `None` is plain HTTP.
    pub tls: Option<(Arc<ClientConfig>, String)>,
}

impl AdminEndpoint {
    /// `certified_name` may differ from the host in `address`: a server reports its admin port by
    /// IP address.
    pub(super) fn new(
        address: String,
        tls: Option<&Arc<ClientConfig>>,
        certified_name: &str,
    ) -> AdminEndpoint {
        let scheme = if tls.is_some() { "https" } else { "http" };
        AdminEndpoint {
            url: format!("{scheme}://{address}"),
            address,
            tls: tls.map(|config| (config.clone(), certified_name.to_owned())),
        }
    }

    /// Parses one URL of `--http`. Without a scheme it is HTTPS if TLS is configured, so that no
    /// password is sent in plain text.
    pub(super) fn parse(
        url: &str,
        tls: Option<&Arc<ClientConfig>>,
    ) -> Result<AdminEndpoint, CliError> {
        let (scheme, rest) = url
            .split_once("://")
            .unwrap_or((if tls.is_some() { "https" } else { "http" }, url));
        let address = rest.trim_end_matches('/');
        if address.contains('@') {
            return Err(CliError::Usage(
                "--http: a URL cannot contain credentials; use --auth digest:USER:PASSWORD".into(),
            ));
        }
        if address.is_empty() {
            return Err(CliError::Usage("--http: HOST:PORT is missing".into()));
        }
        let (tls, default_port) = match scheme {
            "http" => (None, 80),
            "https" => (
                Some(tls.ok_or_else(|| {
                    CliError::Usage(
                        "https needs --tls-ca to verify the server's certificate".into(),
                    )
                })?),
                443,
            ),
            _ => {
                return Err(CliError::Usage(format!(
                    "{url}: the scheme must be http:// or https://"
                )));
            }
        };
        let has_port = address
            .rsplit_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let address = if has_port {
            address.to_owned()
        } else {
            format!("{address}:{default_port}")
        };
        Ok(AdminEndpoint::new(address.clone(), tls, host(&address)))
    }

    pub(super) fn connect(&self, timeout: Duration) -> Result<TcpStream, CliError> {
        survey::connect(&self.address, timeout).map_err(|error| self.unreachable(&error))
    }

    pub(super) fn unreachable(&self, error: &dyn std::fmt::Display) -> CliError {
        CliError::NoServer(format!(
            "{}: {error} (--server or --http selects the server)",
            self.url
        ))
    }
}
