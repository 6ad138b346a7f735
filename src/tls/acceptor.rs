//! What all TLS sessions of a server share: its certificate and key, whom it trusts, versions and ciphers. Made anew when
//! certificates change. Refuses combinations that would make every handshake fail.

use super::certificate::{Certificate, next_list_due};
use super::session::FRAGMENT_BYTES;
use super::store::Store;
use super::trust::ClientVerifier;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};
use std::sync::Arc;

/// Whether clients show certificates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Clients {
    /// Who has none is refused.
    Need,
    /// A bad one is refused, none is fine.
    Want,
    /// They are not asked.
    None,
}

/// What is allowed in a handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Policy {
    pub clients: Clients,
    /// `TLSv1.2` and `TLSv1.3`; others are passed over. Empty: both.
    pub versions: Vec<String>,
    /// Java's names of cipher suites, the first that a client has is taken; what is not supported here is passed over. Empty: all that are.
    pub ciphers: Vec<String>,
}

impl Policy {
    /// What stands in the lists and is not supported here.
    pub fn left_out(&self) -> Vec<&str> {
        let known: Vec<String> = ring::ALL_CIPHER_SUITES.iter().map(java_name).chain(["TLSv1.2".into(), "TLSv1.3".into()]).collect();
        let all = self.versions.iter().chain(&self.ciphers);
        all.filter(|name| !known.iter().any(|known| known.eq_ignore_ascii_case(name))).map(String::as_str).collect()
    }
}

/// Why there can be no TLS with these files and settings.
#[derive(Debug, thiserror::Error)]
pub enum BadTls {
    #[error("holds no private key that is supported (RSA from 2048 bits, P-256, P-384, Ed25519)")]
    NoKey,
    #[error("holds no certificate for its private key")]
    NoCertificate,
    #[error("holds no certificate to trust")]
    NoTrust,
    #[error("holds a revocation list that cannot be used: {0}")]
    Revocations(String),
    #[error("allow no version that is supported: TLSv1.2 and TLSv1.3 are")]
    Versions,
    #[error("name none that is supported with these versions: {}", cipher_names())]
    Ciphers,
}

/// See the module heading. Cheap to clone.
#[derive(Clone)]
pub struct Acceptor {
    pub(super) config: Arc<ServerConfig>,
    /// Judges clients' certificates.
    pub(super) clients: Arc<dyn ClientCertVerifier>,
    /// When our own certificate ends, in seconds since 1970.
    pub expires_unix_s: i64,
    own: CertificateDer<'static>,
    /// When the first of the revocation lists should have been replaced.
    lists_due_unix_s: Option<i64>,
}

/// Java's name of a cipher suite: rustls writes those of TLS 1.3 its own way.
fn java_name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

/// Which of the suites comes first: as the list has them, or else what costs least. AES with 128 bits is as far beyond reach as with 256, and the
/// hash that belongs to it is one that processors compute themselves.
fn place(listed: &[String], name: &str) -> usize {
    match listed.iter().position(|listed| listed.eq_ignore_ascii_case(name)) {
        Some(place) => place,
        None => ["AES_128", "AES_256"].iter().position(|cipher| name.contains(cipher)).unwrap_or(2),
    }
}

fn cipher_names() -> String {
    ring::ALL_CIPHER_SUITES.iter().map(java_name).collect::<Vec<_>>().join(", ")
}

/// The versions and suites that are allowed and fit each other.
pub(super) fn provider(policy: &Policy) -> Result<(CryptoProvider, Vec<&'static SupportedProtocolVersion>), BadTls> {
    #[expect(deprecated, reason = "it warns that ring has no post-quantum key exchange; aws-lc-rs has, and takes minutes to build")]
    let mut provider = ring::default_provider();
    // By itself rustls takes P-384 from every client that offers it, which costs more than all the rest of a handshake.
    provider.kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1];
    let allowed = |names: &[String], name: &str| names.is_empty() || names.iter().any(|allowed| allowed.eq_ignore_ascii_case(name));
    provider.cipher_suites.retain(|suite| allowed(&policy.ciphers, &java_name(suite)));
    provider.cipher_suites.sort_by_key(|suite| place(&policy.ciphers, &java_name(suite)));
    let mut versions = vec![&TLS12, &TLS13];
    versions.retain(|version| allowed(&policy.versions, if **version == TLS13 { "TLSv1.3" } else { "TLSv1.2" }));
    if versions.is_empty() {
        return Err(BadTls::Versions);
    }
    versions.retain(|version| provider.cipher_suites.iter().any(|suite| suite.version() == *version));
    if versions.is_empty() { Err(BadTls::Ciphers) } else { Ok((provider, versions)) }
}

/// The first key that can be used with the certificates that belong to it, each followed by its issuer.
pub(super) fn certified_key(provider: &CryptoProvider, store: &Store) -> Result<CertifiedKey, BadTls> {
    let mut error = BadTls::NoKey;
    for key in &store.keys {
        let Ok(key) = provider.key_provider.load_private_key(key.clone_key()) else { continue };
        let Some(public) = key.public_key() else { continue };
        let own = store.certificates.iter().find(|der| Certificate::read(der).is_some_and(|c| c.key == public.as_ref()));
        match own {
            Some(own) => return Ok(CertifiedKey::new(chain(own, &store.certificates), key)),
            None => error = BadTls::NoCertificate,
        }
    }
    Err(error)
}

fn chain(own: &CertificateDer<'static>, all: &[CertificateDer<'static>]) -> Vec<CertificateDer<'static>> {
    let mut chain = vec![own.clone()];
    while let Some(last) = chain.last().and_then(|der| Certificate::read(der)).filter(|last| last.issuer != last.subject) {
        let issuer = all.iter().find(|der| Certificate::read(der).is_some_and(|c| c.subject == last.issuer));
        match issuer {
            Some(issuer) if !chain.contains(issuer) => chain.push(issuer.clone()),
            _ => break,
        }
    }
    chain
}

impl Acceptor {
    /// `own` has the server's key and certificate, `trusted` whom clients' certificates must come from.
    pub fn new(policy: &Policy, own: &Store, trusted: &Store) -> Result<Acceptor, BadTls> {
        let (provider, versions) = provider(policy)?;
        let own = certified_key(&provider, own)?;
        let shown = own.cert[0].clone();
        let expires_unix_s = Certificate::read(&shown).ok_or(BadTls::NoCertificate)?.valid.1;
        let lists_due_unix_s = trusted.revocations.iter().filter_map(|list| next_list_due(list)).min();
        let provider = Arc::new(provider);
        let verifier: Arc<dyn ClientCertVerifier> = match policy.clients {
            Clients::None => WebPkiClientVerifier::no_client_auth(),
            Clients::Need | Clients::Want => Arc::new(ClientVerifier::new(&provider, trusted, policy.clients == Clients::Need)?),
        };
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(|_| BadTls::Ciphers)?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        // Java's and OpenSSL's clients have the dearest suite first.
        config.ignore_client_order = true;
        config.max_fragment_size = Some(FRAGMENT_BYTES);
        // No stock client resumes sessions, and the cache would be one mutex for all cores.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(Acceptor { config: Arc::new(config), clients: verifier, expires_unix_s, own: shown, lists_due_unix_s })
    }
}

impl Acceptor {
    /// See [`Certificate::unfit_for_server`].
    pub fn unfit(&self, unix_s: i64) -> Option<&'static str> {
        Certificate::read(&self.own).expect("it was read before").unfit_for_server(unix_s)
    }

    /// Whether a revocation list is older than it should be: who was revoked since is let in.
    pub fn has_old_lists(&self, unix_s: i64) -> bool {
        self.lists_due_unix_s.is_some_and(|due_s| due_s < unix_s)
    }

    /// For servers that bring their own loop.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.config.clone()
    }
}

impl std::fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Acceptor").field("expires_unix_s", &self.expires_unix_s).finish_non_exhaustive()
    }
}
