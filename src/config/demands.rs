//! What a zoo.cfg asks for to be protected. Ignoring any of it would serve everybody with less than the file asks for, so what
//! is not there stops the start. Refuses to judge a key whose value asks for nothing.

use super::error::{ConfigError, Place};
use super::load::Draft;

/// How a value asks.
#[derive(Clone, Copy)]
enum Asks {
    /// By `true`.
    True,
    /// By anything but nothing and this.
    AnythingBut(&'static str),
}

const CLASS: &str = "a class cannot decide here whom to trust";

/// Key, which values ask, and what is missing.
static MISSING: &[(&str, Asks, &str)] = &[
    ("ssl.quorum.ocsp", Asks::True, "nobody is asked during handshakes; ssl.quorum.crlFile names a file with revocation lists"),
    ("ssl.quorum.context.supplier.class", Asks::AnythingBut(""), CLASS),
    ("ssl.ocsp", Asks::True, "nobody is asked during handshakes; ssl.crlFile names a file with revocation lists"),
    ("ssl.clientHostnameVerification", Asks::True, "the names in clients' certificates are not compared with their addresses"),
    ("ssl.context.supplier.class", Asks::AnythingBut(""), CLASS),
    ("ssl.authProvider", Asks::AnythingBut("x509"), CLASS),
];

impl Asks {
    fn by(self, value: &str) -> bool {
        match self {
            Asks::True => value.eq_ignore_ascii_case("true"),
            Asks::AnythingBut(word) => !value.is_empty() && value != word,
        }
    }
}

/// What can only be judged when the whole file is known: the place and the key as it stands there.
#[derive(Default)]
pub(super) struct Demands {
    encrypted_peers: Option<(Place, String)>,
    known_peers: Option<(Place, String)>,
    certificates: Option<(Place, String)>,
    revocations: Option<(Place, String)>,
    peer_revocations: Option<(Place, String)>,
}

impl Demands {
    /// Looks at `key` (without the prefix `zookeeper.`), which is `written` so at `place`.
    pub(super) fn take(&mut self, key: &str, value: &str, written: &str, place: &Place) -> Result<(), ConfigError> {
        if let Some((.., what)) = MISSING.iter().find(|(name, asks, _)| *name == key && asks.by(value)) {
            let what = format!("{written} asks for protection that would be missing: {what}");
            return Err(ConfigError::Refused { place: place.clone(), what });
        }
        let slot = match key {
            "ssl.clientAuth" if !value.eq_ignore_ascii_case("none") => &mut self.certificates,
            _ if !Asks::True.by(value) => return Ok(()),
            "ssl.crl" => &mut self.revocations,
            "ssl.quorum.crl" => &mut self.peer_revocations,
            "sslQuorum" => &mut self.encrypted_peers,
            "quorum.auth.enableSasl" | "quorum.auth.learnerRequireSasl" | "quorum.auth.serverRequireSasl" => &mut self.known_peers,
            _ => return Ok(()),
        };
        slot.get_or_insert_with(|| (place.clone(), written.into()));
        Ok(())
    }

    /// Whether links between servers have to be encrypted.
    pub(super) fn wants_encrypted_peers(&self) -> bool {
        self.encrypted_peers.is_some()
    }

    /// Whether everything is there, now that all keys have been read and there are so many servers.
    pub(super) fn check(self, servers: usize, draft: &Draft) -> Result<(), ConfigError> {
        let (config, several) = (draft.config(), servers > 1);
        let links = &config.links;
        let has_secret = config.replication.peer_secret_file.is_some();
        let certified = links.tls.certificate.is_some();
        let exposes_learners = config.learners.are_expected() && !config.learners.address.is_loopback();
        let unmet = [
            (
                self.encrypted_peers.clone().or(self.known_peers.clone()).filter(|_| exposes_learners),
                "servers of a ZooKeeper that follow (learnerQuorumPort) are neither encrypted nor asked for a secret: let learnerAddress be on loopback, and use a tunnel",
            ),
            (
                self.encrypted_peers.filter(|_| several && !has_secret && !certified),
                "servers need certificates for it (ssl.quorum.keyStore.location, ssl.quorum.trustStore.location), or a peerSecretFile",
            ),
            (
                self.known_peers.filter(|_| several && !has_secret && (!certified || links.accept_uncertified)),
                "servers authenticate each other by a secret that they share: name its file with peerSecretFile; or by certificates (sslQuorum)",
            ),
            (
                self.certificates.filter(|_| !config.client.takes_tls()),
                "certificates are asked for, and no port has TLS: set secureClientPort",
            ),
            (
                self.revocations.filter(|_| config.tls.revocations.is_none()),
                "revocation lists are not fetched during handshakes: ssl.crlFile names a file with them",
            ),
            (
                self.peer_revocations.filter(|_| several && certified && links.tls.revocations.is_none()),
                "revocation lists are not fetched during handshakes: ssl.quorum.crlFile names a file with them",
            ),
        ];
        match unmet.into_iter().find_map(|(demand, why)| Some((demand?, why))) {
            Some(((place, key), why)) => Err(ConfigError::Refused { place, what: format!("{key}: {why}") }),
            None => Ok(()),
        }
    }
}
