//! Settings and files that authenticate peer links: the peer secret, certificates, or both.

use crate::Settings;
use crate::secret::PeerSecretConfig;
use falconer_auth::tls::{BadCertificate, KeyStore, PeerTlsConfig};
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_client::config::tls::TlsFiles;
use falconer_wire::members::is_wildcard;
use std::time::SystemTime;

/// The contents of the peer secret and TLS files.
#[derive(Clone, PartialEq, Eq)]
pub struct LinkFiles {
    pub secret: Option<PeerSecretConfig>,
    tls: TlsFiles,
}

impl Settings {
    /// Reads the peer secret and TLS files.
    pub fn read_link_files(&self) -> Result<LinkFiles, ConfigError> {
        let named_at = ConfigLocation::Flag("replication.peer_secret_file");
        let file = self.replication.peer_secret_file.as_deref();
        let secret = file
            .map(|file| PeerSecretConfig::read(file, &named_at))
            .transpose()?;
        let tls = self
            .links
            .tls()
            .read()
            .map_err(|error| ConfigError::Relation(error.to_string()))?;
        Ok(LinkFiles { secret, tls })
    }

    /// Builds the peer TLS configuration, or `None` without a certificate. Fails if peers would
    /// reject the certificate for `host`.
    pub fn link_tls(
        &self,
        files: &LinkFiles,
        host: &str,
    ) -> Result<Option<PeerTlsConfig>, ConfigError> {
        let tls = self.links.tls();
        let Some(certificate) = &tls.certificate else {
            return Ok(None);
        };
        let refuse = |error: &dyn std::fmt::Display| ConfigError::Relation(error.to_string());
        let (own, trusted) = tls.stores(&files.tls).map_err(|error| refuse(&error))?;
        let make = |trusted: Option<&KeyStore>| {
            PeerTlsConfig::new(&own, trusted, self.links.check_names)
                .map_err(|error| refuse(&tls.attribute_error(error)))
        };
        let made = make((!self.links.accept_uncertified).then_some(&trusted))?;
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .map_or(0, |since| since.as_secs());
        // With a wildcard as its own host, the server does not know under which name its peers list
        // it.
        let checked = made.check_own(host, now).or_else(|bad| {
            if bad == BadCertificate::Name && is_wildcard(host) {
                Ok(())
            } else {
                Err(bad)
            }
        });
        checked.map_err(|bad| {
            let what = format!(
                "{}: peers would reject server {} ({host}): {bad}",
                certificate.display(),
                self.server.id
            );
            ConfigError::Relation(what)
        })?;
        Ok(Some(made))
    }
}
