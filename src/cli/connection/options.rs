//! The options that select a server and credentials.

use super::ClientConnection;
use crate::access::ClientSettings;
use crate::error::CliError;
use crate::tls_options::{CredentialOptions, TlsOptions};
use clap::Args;

/// Connection and authentication options.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Server")]
pub(crate) struct ConnectOptions {
    /// Servers to try, in order. A trailing path is used as a chroot. Default: 127.0.0.1:2181.
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        env = "FALCONER_SERVER",
        hide_env_values = true
    )]
    server: Option<String>,
    /// Request timeout in seconds. The requested session timeout is 1.5 times this value.
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    timeout: u32,
    #[command(flatten)]
    credentials: CredentialOptions,
    #[command(flatten)]
    tls: TlsOptions,
}

impl ConnectOptions {
    /// Returns the connection settings. Options override the user's client configuration file.
    pub(crate) fn access(&self) -> Result<ClientSettings, CliError> {
        let mut access = self.tls.access()?;
        access.server = self.server.clone().unwrap_or(access.server);
        self.credentials.apply(&mut access);
        Ok(access)
    }

    /// Returns the request timeout in seconds.
    pub(crate) fn timeout_s(&self) -> u32 {
        self.timeout
    }

    /// Returns the value of `--server` or `FALCONER_SERVER`.
    pub(crate) fn server(&self) -> Option<&str> {
        self.server.as_deref()
    }

    /// Opens a session with the first reachable server.
    pub(crate) fn open(&self) -> Result<ClientConnection, CliError> {
        ClientConnection::open(&self.access()?, self.timeout)
    }
}
