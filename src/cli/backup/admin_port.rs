//! Selects the admin port that a command uses, from flags, the environment, the client
//! configuration file and the defaults.
//!
//! A default is used only if none of the other sources names a target. If both a client port and an
//! admin port are named, they must belong to one ensemble.

use super::discovery::ClientPorts;
use super::endpoint::AdminEndpoint;
use super::http_client::{AdminCredentials, AdminRoute, HttpClient};
use crate::access::ClientSettings;
use crate::connection::access_to;
use crate::error::CliError;
use crate::terminal::typed_flags::TypedFlags;
use crate::tls_options::{TlsOptions, host};
use clap::Args;
use falconer_client::Password;
use falconer_client::config::tls::TlsFiles;
use falconer_runtime::survey::{CLIENT_PORT, port_of};
use rustls::ClientConfig;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_URL: &str = "http://127.0.0.1:8080";
/// Timeout of connecting and of discovery, for commands without `--timeout`.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// Ids of the options that only affect how a command connects.
pub(super) const CREDENTIAL_FLAGS: &[&str] = &[
    "auth",
    "sasl",
    "token_file",
    "timeout",
    "tls_ca",
    "tls_cert",
    "tls_key",
    "tls_password",
    "client_config",
];

/// Target and credentials of a command that only reads from the admin port.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Server")]
pub(super) struct HttpArguments {
    /// Client ports of the ensemble; the admin port is discovered from the first that responds.
    /// Default: $FALCONER_SERVER, or 127.0.0.1:2181.
    #[arg(long, value_name = "HOST:PORT,...")]
    server: Option<String>,
    #[command(flatten)]
    port: AdminPort,
    /// Authenticate as the super user, or as a digest user with all permissions on /.
    #[arg(
        long,
        value_name = "digest:USER:PASSWORD",
        env = "FALCONER_AUTH",
        hide_env_values = true,
        value_parser = crate::tls_options::password
    )]
    auth: Option<Password>,
    #[command(flatten)]
    tls: TlsOptions,
}

/// Options for the admin port.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct AdminPort {
    /// Use these admin ports instead of discovering one. They must belong to the ensemble of
    /// --server, if that is given. Default: $FALCONER_HTTP.
    #[arg(long, value_name = "URL,...")]
    http: Option<String>,
    /// File with the server's admin token. On the server's host it is found in the data directory,
    /// if readable.
    #[arg(long, value_name = "FILE", env = "FALCONER_TOKEN_FILE")]
    token_file: Option<PathBuf>,
}

/// Reads a variable that clap does not read for us, because precedence depends on whether a value
/// came from a flag.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// A request carries one credential. `--token-file` on the command line overrides a password from
/// the environment or a file.
pub(super) fn choose_credentials(typed: &TypedFlags, access: &mut ClientSettings) {
    if typed.contains("token_file") && typed.contains("auth") {
        typed.warn(&["token_file"], "with --auth");
    } else if typed.contains("token_file") {
        access.auth.clear();
    }
}

impl HttpArguments {
    /// Returns the contents of the TLS files, if they are readable.
    pub(super) fn tls_files(&self) -> Option<TlsFiles> {
        self.tls.access().ok()?.tls.read().ok()
    }

    pub(super) fn open(
        &self,
        typed: &TypedFlags,
        timeout: Duration,
    ) -> Result<HttpClient, CliError> {
        let mut access = self.tls.access()?;
        if let Some(auth) = &self.auth {
            access.set_auth(vec![auth.0.clone()]);
        }
        choose_credentials(typed, &mut access);
        // These commands change nothing, so `--http` may override the environment without a
        // conflict.
        let server = self
            .server
            .clone()
            .or_else(|| variable("FALCONER_SERVER").filter(|_| self.port.http.is_none()));
        self.port.open(server.as_deref(), &access, timeout)
    }
}

impl AdminPort {
    fn urls(&self) -> Option<String> {
        self.http.clone().or_else(|| variable("FALCONER_HTTP"))
    }

    /// Returns true if `--http` or its variable names admin ports.
    pub(super) fn is_named(&self) -> bool {
        self.urls().is_some()
    }

    /// Returns true if any source names a target. `server` is the value of `--server` or its
    /// variable, here and below.
    pub(super) fn names_target(&self, server: Option<&str>, access: &ClientSettings) -> bool {
        server.is_some() || self.urls().is_some() || access.names_server || access.http.is_some()
    }

    pub(crate) fn open(
        &self,
        server: Option<&str>,
        access: &ClientSettings,
        timeout: Duration,
    ) -> Result<HttpClient, CliError> {
        let tls = access.tls_config()?;
        // Saved passwords go to any admin port that the user names, but not to one that an
        // arbitrary server reports.
        let auth = match server.filter(|_| !self.is_named()) {
            Some(server) => {
                // The admin port takes no SASL login, so none is withheld from it.
                let mut access = access.clone();
                access.sasl = None;
                access_to(server, &access).auth
            }
            None => access.auth.clone(),
        };
        let ports = |list: &str| ClientPorts::new(list, tls.clone(), timeout);
        let named = |urls: &str| -> Result<Vec<AdminRoute>, CliError> {
            urls.split(',')
                .map(|url| AdminEndpoint::parse(url.trim(), tls.as_ref()).map(AdminRoute::Named))
                .collect()
        };
        let (ports, routes) = match (server, self.urls(), &access.http) {
            (server, Some(urls), _) => (server.map(ports).transpose()?, named(&urls)?),
            (Some(server), None, configured) => {
                let ports = ports(server)?;
                let mut routes = discovered(&ports);
                // The file may describe another ensemble, which the option overrides.
                for url in configured.iter().flat_map(|urls| urls.split(',')) {
                    routes.push(AdminRoute::Fallback(AdminEndpoint::parse(
                        url.trim(),
                        tls.as_ref(),
                    )?));
                }
                (Some(ports), routes)
            }
            (None, None, Some(urls)) => (
                access
                    .names_server
                    .then(|| ports(&access.server))
                    .transpose()?,
                named(urls)?,
            ),
            (None, None, None) => {
                let ports = ports(&access.server)?;
                let routes = discovered(&ports);
                if access.names_server {
                    (Some(ports), routes)
                } else if !ports.reaches_falconer() {
                    (None, named(DEFAULT_URL)?)
                } else if AdminEndpoint::parse(DEFAULT_URL, None)?
                    .connect(timeout)
                    .is_ok()
                {
                    // If the two defaults are different ensembles, the user has to choose.
                    (Some(ports), named(DEFAULT_URL)?)
                } else {
                    (Some(ports), routes)
                }
            }
        };
        Ok(HttpClient::new(
            routes,
            ports,
            self.credentials(&auth)?,
            timeout,
        ))
    }

    /// For a command that uses only the client port: fails if the user named an admin port of
    /// another ensemble.
    pub(super) fn check_agrees(
        &self,
        server: Option<&str>,
        access: &ClientSettings,
        timeout: Duration,
    ) -> Result<(), CliError> {
        let configured = access.http.clone().filter(|_| !access.names_server);
        let http = if server.is_some() {
            self.http.clone()
        } else {
            self.urls().or(configured)
        };
        if http.is_none() {
            return Ok(());
        }
        AdminPort {
            http,
            token_file: None,
        }
        .open(
            Some(&access.server),
            &ClientSettings {
                auth: Vec::new(),
                ..access.clone()
            },
            timeout,
        )?
        .pin()
        .map(drop)
    }

    fn credentials(&self, auth: &[String]) -> Result<AdminCredentials, CliError> {
        match auth.iter().find_map(|auth| auth.strip_prefix("digest:")) {
            Some(digest) => Ok(AdminCredentials::Given(Password(format!(
                "digest {digest}"
            )))),
            None if !auth.is_empty() => Err(CliError::Usage(
                "--auth: the admin port accepts only digest:USER:PASSWORD".into(),
            )),
            None => Ok(self.token_file.clone().map_or_else(
                || AdminCredentials::Local(Default::default()),
                AdminCredentials::TokenFile,
            )),
        }
    }
}

/// Returns the progress of a starting server, whose client port is still closed and cannot name the
/// admin port. That must be the only one on the host in `$FALCONER_HTTP`, or else both ports must
/// have their defaults.
pub(crate) fn startup_progress(
    address: &str,
    tls: Option<&Arc<ClientConfig>>,
    timeout: Duration,
) -> Option<String> {
    let urls = variable("FALCONER_HTTP")
        .or_else(|| (port_of(address) == CLIENT_PORT).then(|| DEFAULT_URL.into()))?;
    let endpoints = urls
        .split(',')
        .filter_map(|url| AdminEndpoint::parse(url.trim(), tls).ok());
    let host_of = |address: &str| host(address).replace("localhost", "127.0.0.1");
    let on_host: Vec<_> = endpoints
        .filter(|endpoint| host_of(&endpoint.address) == host_of(address))
        .collect();
    let [endpoint] = on_host.try_into().ok()?;
    let http = HttpClient::new(
        vec![AdminRoute::Named(endpoint)],
        None,
        AdminCredentials::Local(Default::default()),
        timeout,
    );
    http.startup_progress()
}

fn discovered(ports: &ClientPorts) -> Vec<AdminRoute> {
    ports
        .addresses()
        .iter()
        .cloned()
        .map(AdminRoute::Discovered)
        .collect()
}
