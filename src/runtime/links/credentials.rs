//! What this server proves with that it belongs to its ensemble, and what it wants to see of others. It can change while the
//! server runs; a connection keeps to what held when it began. Refuses to judge whether it is enough.

use super::PeerAddress;
use crate::config::{Config, LinkFiles};
use crate::peer::{Secret, Within};
use crate::tls::{Channel, LinkTls};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

/// See the module heading.
pub struct Credentials {
    pub secret: Secret,
    /// None: neither a secret nor certificates, and nothing to hide.
    pub tls: Option<LinkTls>,
}

impl Credentials {
    /// With a secret or nothing.
    pub fn of_secret(secret: Option<Secret>) -> Credentials {
        let tls = secret.is_some().then(LinkTls::without_certificates);
        Credentials { secret: secret.unwrap_or_else(Secret::none), tls }
    }

    /// What the files that the settings name come to.
    pub fn read(config: &Config, files: &LinkFiles) -> Result<Credentials, String> {
        let secret = files.secret.as_ref().map(|secret| Secret::new(secret.bytes(), secret.old_bytes()));
        let host = config.ensemble.as_ref().map_or("", |ensemble| &ensemble.own().host);
        match config.link_tls(files, host).map_err(|error| error.to_string())? {
            None => Ok(Credentials::of_secret(secret)),
            tls => Ok(Credentials { secret: secret.unwrap_or_else(Secret::none), tls }),
        }
    }

    /// Whether they tell servers from strangers.
    pub fn authenticate(&self) -> bool {
        self.secret.is_shared() || self.tls.as_ref().is_some_and(LinkTls::vouches)
    }

    /// Returns true if certificates are verified and there is no peer secret. See [`super::admission`] for the consequences.
    pub(super) fn are_certificates_only(&self) -> bool {
        self.authenticate() && !self.secret.is_shared()
    }

    /// What the handshake of one of `peers` has to know about the session that it takes place in.
    pub fn within<'a>(&self, channel: &Channel, peers: impl Iterator<Item = &'a PeerAddress>) -> Option<Within> {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let peers = peers.flat_map(|peer| peer.places.iter().map(|(host, _)| (peer.server, host.as_str())));
        self.tls.as_ref().map(|tls| Within { binding: channel.binding(), vouched: tls.vouch(channel, peers, now) })
    }
}

/// Those of now.
pub struct Current(Mutex<Arc<Credentials>>);

impl Current {
    pub fn new(credentials: Credentials) -> Arc<Current> {
        Arc::new(Current(Mutex::new(Arc::new(credentials))))
    }

    pub fn set(&self, credentials: Credentials) {
        *self.0.lock().expect("no panic under this lock") = Arc::new(credentials);
    }

    pub fn get(&self) -> Arc<Credentials> {
        self.0.lock().expect("no panic under this lock").clone()
    }
}
