//! The credentials that authenticate peer links. They can be reloaded at run time; a handshake uses
//! those that were current at its start.

use super::PeerAddress;
use crate::peer::fingerprints::SecretFingerprints;
use falconer_auth::tls::{PeerTlsConfig, PeerTlsSession};
use falconer_config::{LinkFiles, Settings};
use falconer_zab::peer::{PeerSecretKey, TlsBinding};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::SystemTime;

/// This server's peer secret and peer TLS configuration.
pub(crate) struct PeerCredentials {
    pub secret: PeerSecretKey,
    /// `None` if there is neither a secret nor a certificate; links are then plain text.
    pub tls: Option<PeerTlsConfig>,
}

impl PeerCredentials {
    /// Creates credentials without configured certificates.
    pub(crate) fn of_secret(secret: Option<PeerSecretKey>) -> PeerCredentials {
        let tls = secret.is_some().then(PeerTlsConfig::without_certificates);
        PeerCredentials {
            secret: secret.unwrap_or_else(PeerSecretKey::none),
            tls,
        }
    }

    /// Builds the credentials from the contents of the configured files.
    pub(crate) fn from_files(
        config: &Settings,
        files: &LinkFiles,
    ) -> Result<PeerCredentials, String> {
        let secret = files
            .secret
            .as_ref()
            .map(|secret| PeerSecretKey::new(secret.bytes(), secret.old_bytes()));
        let host = config
            .ensemble
            .as_ref()
            .map_or("", |ensemble| &ensemble.own().host);
        match config
            .link_tls(files, host)
            .map_err(|error| error.to_string())?
        {
            None => Ok(PeerCredentials::of_secret(secret)),
            tls => Ok(PeerCredentials {
                secret: secret.unwrap_or_else(PeerSecretKey::none),
                tls,
            }),
        }
    }

    /// Returns true if peers must know the secret or present a trusted certificate.
    pub(crate) fn authenticate(&self) -> bool {
        self.secret.is_shared() || self.tls.as_ref().is_some_and(PeerTlsConfig::vouches)
    }

    /// Returns true if certificates are verified and there is no peer secret. See
    /// [`super::admission`] for the consequences.
    pub(super) fn are_certificates_only(&self) -> bool {
        self.authenticate() && !self.secret.is_shared()
    }

    /// Verifies the certificate of `channel` against `peers` and returns the result with the
    /// channel binding.
    pub(crate) fn within<'a>(
        &self,
        channel: &PeerTlsSession,
        peers: impl Iterator<Item = &'a PeerAddress>,
    ) -> Option<TlsBinding> {
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .map_or(0, |since| since.as_secs());
        let peers = peers.flat_map(|peer| {
            peer.places
                .iter()
                .map(|(host, _)| (peer.server, host.as_str()))
        });
        self.tls.as_ref().map(|tls| TlsBinding {
            binding: channel.binding(),
            vouched: tls.vouch(channel, peers, now),
        })
    }
}

/// The current credentials, shared between threads.
pub(crate) struct SharedPeerCredentials(Mutex<Loaded>);

struct Loaded {
    credentials: Arc<PeerCredentials>,
    fingerprints: Option<SecretFingerprints>,
}

impl SharedPeerCredentials {
    pub(crate) fn new(credentials: PeerCredentials) -> Arc<SharedPeerCredentials> {
        Arc::new(SharedPeerCredentials(Mutex::new(Loaded {
            credentials: Arc::new(credentials),
            fingerprints: None,
        })))
    }

    fn loaded(&self) -> MutexGuard<'_, Loaded> {
        self.0.lock().expect("lock is not poisoned")
    }

    pub(crate) fn set(&self, credentials: PeerCredentials) {
        self.loaded().credentials = Arc::new(credentials);
    }

    pub(crate) fn set_fingerprints(&self, files: &LinkFiles) {
        self.loaded().fingerprints = files
            .secret
            .as_ref()
            .map(|secret| SecretFingerprints::of(secret.bytes(), secret.old_bytes()));
    }

    pub(super) fn fingerprints(&self) -> Option<SecretFingerprints> {
        self.loaded().fingerprints
    }

    pub(crate) fn get(&self) -> Arc<PeerCredentials> {
        self.loaded().credentials.clone()
    }
}
