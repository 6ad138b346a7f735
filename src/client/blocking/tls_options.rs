//! The options for TLS and credentials, which the client commands and the load generator share.

pub use crate::address::host;

use super::access::ClientSettings;
use super::error::ClientError;
use crate::{Password, SaslLogin};
use clap::builder::{TypedValueParser, ValueParserFactory};
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Args, Command};
use rustls::ClientConfig;
use std::convert::Infallible;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

/// TLS options and the client configuration file.
#[derive(Args, Clone, Debug)]
pub struct TlsOptions {
    /// Use TLS, and verify the server against this trust store (PEM, PKCS#12 or JKS).
    #[arg(
        long,
        value_name = "FILE",
        env = "FALCONER_TLS_CA",
        hide_env_values = true
    )]
    tls_ca: Option<PathBuf>,
    /// Client certificate to present to the server.
    #[arg(
        long,
        value_name = "FILE",
        env = "FALCONER_TLS_CERT",
        hide_env_values = true
    )]
    tls_cert: Option<PathBuf>,
    /// Private key of the client certificate, if it is in a separate file.
    #[arg(
        long,
        value_name = "FILE",
        env = "FALCONER_TLS_KEY",
        hide_env_values = true,
        requires = "tls_cert"
    )]
    tls_key: Option<PathBuf>,
    /// Password of the TLS files.
    #[arg(
        long,
        value_name = "PASSWORD",
        env = "FALCONER_TLS_PASSWORD",
        hide_env_values = true,
        value_parser = password
    )]
    tls_password: Option<Password>,
    /// Read defaults for TLS files, passwords and other options from this file (TOML or ZooKeeper
    /// client properties).
    #[arg(
        long,
        value_name = "FILE",
        alias = "client-configuration",
        env = "FALCONER_CLIENT_CONFIG",
        hide_env_values = true
    )]
    client_config: Option<PathBuf>,
}

impl TlsOptions {
    /// Returns the options, with defaults from `--client-config` or else from the user's
    /// configuration file.
    pub fn access(&self) -> Result<ClientSettings, ClientError> {
        if self.client_config.is_some() {
            self.named_access()
        } else {
            ClientSettings::read_own().map(|own| self.over(own))
        }
    }

    /// Like [`TlsOptions::access`], but never reads the user's configuration file implicitly.
    pub fn named_access(&self) -> Result<ClientSettings, ClientError> {
        let named = self
            .client_config
            .as_deref()
            .map(ClientSettings::read)
            .transpose()?;
        Ok(self.over(named.unwrap_or_default()))
    }

    /// Returns the servers to query for status, from `option` or else from the configuration file,
    /// and the TLS configuration.
    pub fn servers(
        &self,
        option: Option<&str>,
    ) -> Result<(Vec<String>, Option<Arc<ClientConfig>>), ClientError> {
        let access = self.access()?;
        // Drop the chroot suffix.
        let list = option
            .unwrap_or(&access.server)
            .split('/')
            .next()
            .unwrap_or_default();
        Ok((
            list.split(',')
                .map(|address| address.trim().to_owned())
                .collect(),
            access.tls_config()?,
        ))
    }

    fn over(&self, mut access: ClientSettings) -> ClientSettings {
        let tls = &mut access.tls;
        if self.tls_ca.is_some() {
            tls.trust = self.tls_ca.clone();
            tls.trust_password = Password::default();
            tls.trust_password_file = None;
        }
        if self.tls_cert.is_some() {
            tls.certificate = self.tls_cert.clone();
            tls.key = self.tls_key.clone();
            tls.password = Password::default();
            tls.password_file = None;
        }
        if let Some(password) = &self.tls_password {
            tls.password = password.clone();
            tls.password_file = None;
            tls.trust_password = password.clone();
            tls.trust_password_file = None;
        }
        access
    }
}

/// The options that authenticate a session.
#[derive(Args, Clone, Debug)]
pub struct CredentialOptions {
    /// Credentials to authenticate with, such as digest:user:password. Can be repeated.
    #[arg(
        long,
        value_name = "SCHEME:CREDENTIALS",
        env = "FALCONER_AUTH",
        hide_env_values = true,
        value_parser = password
    )]
    pub auth: Vec<Password>,
    /// Authenticate with SASL, using a password or a Kerberos ticket from kinit.
    #[arg(
        long,
        value_name = "USER:PASSWORD|kerberos",
        env = "FALCONER_SASL",
        hide_env_values = true
    )]
    pub sasl: Option<SaslLogin>,
}

impl CredentialOptions {
    /// Replaces the credentials of a configuration file with those that are given.
    pub fn apply(&self, access: &mut ClientSettings) {
        if let Some(login) = &self.sasl {
            access.set_sasl(login.clone());
        }
        if !self.auth.is_empty() {
            access.set_auth(self.auth.iter().map(|auth| auth.0.clone()).collect());
        }
    }
}

/// Parses an option into a type that does not print.
pub fn password(text: &str) -> Result<Password, Infallible> {
    Ok(Password(text.into()))
}

/// Parses `--sasl`. An error omits the value, which may be a password without its user.
#[derive(Clone)]
pub struct SaslLoginParser;

impl TypedValueParser for SaslLoginParser {
    type Value = SaslLogin;

    fn parse_ref(
        &self,
        command: &Command,
        option: Option<&Arg>,
        value: &OsStr,
    ) -> Result<SaslLogin, clap::Error> {
        let parsed = SaslLogin::from_str.parse_ref(command, option, value);
        parsed.map_err(|mut error| {
            error.insert(
                ContextKind::InvalidValue,
                ContextValue::String("***".into()),
            );
            error
        })
    }
}

impl ValueParserFactory for SaslLogin {
    type Parser = SaslLoginParser;

    fn value_parser() -> SaslLoginParser {
        SaslLoginParser
    }
}
