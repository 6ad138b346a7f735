//! Protections that a zoo.cfg requests. If one cannot be provided, the server does not start, because it would otherwise be less
//! secure than the file says.

use super::error::{ConfigError, ConfigLocation};
use super::load::ConfigBuilder;

/// The values of a key that request a protection.
#[derive(Clone, Copy)]
enum ProtectionTrigger {
    True,
    /// Any value that is neither empty nor this one.
    AnythingBut(&'static str),
}

const CLASS: &str = "Java classes cannot be loaded";

/// Unsupported protections: the key, the values that request it, and the explanation.
static UNSUPPORTED: &[(&str, ProtectionTrigger, &str)] = &[
    ("ssl.quorum.ocsp", ProtectionTrigger::True, "OCSP is not supported; set ssl.quorum.crlFile to a file of revocation lists"),
    ("ssl.quorum.context.supplier.class", ProtectionTrigger::AnythingBut(""), CLASS),
    ("ssl.ocsp", ProtectionTrigger::True, "OCSP is not supported; set ssl.crlFile to a file of revocation lists"),
    ("ssl.clientHostnameVerification", ProtectionTrigger::True, "client certificates are not matched against client addresses"),
    ("ssl.context.supplier.class", ProtectionTrigger::AnythingBut(""), CLASS),
    ("ssl.authProvider", ProtectionTrigger::AnythingBut("x509"), CLASS),
];

impl ProtectionTrigger {
    fn matches(self, value: &str) -> bool {
        match self {
            ProtectionTrigger::True => value.eq_ignore_ascii_case("true"),
            ProtectionTrigger::AnythingBut(word) => !value.is_empty() && value != word,
        }
    }
}

/// Requests that can be checked only after the whole file is read, each with its location and its key as written.
#[derive(Default)]
pub(super) struct RequestedProtections {
    encrypted_peers: Option<(ConfigLocation, String)>,
    authenticated_peers: Option<(ConfigLocation, String)>,
    certificates: Option<(ConfigLocation, String)>,
    revocations: Option<(ConfigLocation, String)>,
    peer_revocations: Option<(ConfigLocation, String)>,
}

impl RequestedProtections {
    /// Records or rejects one property. `key` has no `zookeeper.` prefix; `written` is the key as it appears at `place`.
    pub(super) fn take(&mut self, key: &str, value: &str, written: &str, place: &ConfigLocation) -> Result<(), ConfigError> {
        if let Some((.., what)) = UNSUPPORTED.iter().find(|(name, asks, _)| *name == key && asks.matches(value)) {
            let what = format!("{written} asks for protection that would be missing: {what}");
            return Err(ConfigError::Refused { place: place.clone(), what });
        }
        let slot = match key {
            "ssl.clientAuth" if !value.eq_ignore_ascii_case("none") => &mut self.certificates,
            _ if !ProtectionTrigger::True.matches(value) => return Ok(()),
            "ssl.crl" => &mut self.revocations,
            "ssl.quorum.crl" => &mut self.peer_revocations,
            "sslQuorum" => &mut self.encrypted_peers,
            "quorum.auth.enableSasl" | "quorum.auth.learnerRequireSasl" | "quorum.auth.serverRequireSasl" => &mut self.authenticated_peers,
            _ => return Ok(()),
        };
        slot.get_or_insert_with(|| (place.clone(), written.into()));
        Ok(())
    }

    /// Whether the file requests encryption between peers.
    pub(super) fn wants_encrypted_peers(&self) -> bool {
        self.encrypted_peers.is_some()
    }

    /// Checks that every recorded request is met. `servers` is the number of servers listed.
    pub(super) fn check(self, servers: usize, draft: &ConfigBuilder) -> Result<(), ConfigError> {
        let (config, several) = (draft.config(), servers > 1);
        let links = &config.links;
        let has_secret = config.replication.peer_secret_file.is_some();
        let certified = links.tls.certificate.is_some();
        let exposes_learners = config.learners.are_expected() && !config.learners.address.is_loopback();
        let unmet = [
            (
                self.encrypted_peers.clone().or(self.authenticated_peers.clone()).filter(|_| exposes_learners),
                "the learner port (learnerQuorumPort) has no encryption or authentication; set learnerAddress to loopback and use a tunnel",
            ),
            (
                self.encrypted_peers.filter(|_| several && !has_secret && !certified),
                "encryption needs certificates (ssl.quorum.keyStore.location, ssl.quorum.trustStore.location) or a peerSecretFile",
            ),
            (
                self.authenticated_peers.filter(|_| several && !has_secret && (!certified || links.accept_uncertified)),
                "peers do not use SASL; authenticate them with a shared secret (peerSecretFile) or with certificates (sslQuorum)",
            ),
            (self.certificates.filter(|_| !config.client.takes_tls()), "client certificates need a TLS port; set secureClientPort"),
            (
                self.revocations.filter(|_| config.tls.revocations.is_none()),
                "revocation lists are not fetched during handshakes; set ssl.crlFile to a file that contains them",
            ),
            (
                self.peer_revocations.filter(|_| several && certified && links.tls.revocations.is_none()),
                "revocation lists are not fetched during handshakes; set ssl.quorum.crlFile to a file that contains them",
            ),
        ];
        match unmet.into_iter().find_map(|(demand, why)| Some((demand?, why))) {
            Some(((place, key), why)) => Err(ConfigError::Refused { place, what: format!("{key}: {why}") }),
            None => Ok(()),
        }
    }
}
