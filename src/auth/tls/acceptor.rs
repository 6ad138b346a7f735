//! Server-side TLS configuration shared by all sessions: certificate, key, trust store, protocol
//! versions and cipher suites. Rebuilt when the certificates change. Construction fails if no
//! handshake could succeed with the result.

use super::certificate::Certificate;
use super::crypto::{FAST_GROUPS, PROVIDER, java_name};
use super::error::TlsConfigError;
use super::expiry::{CertificateTerm, chain_terms, earliest_expiry};
use super::identity::{TlsRole, certified_key};
use super::revocation::parse_list;
use super::store::KeyStore;
use super::trust::ClientVerifier;
use rustls::crypto::{CipherSuiteCommon, CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedCipherSuite, SupportedProtocolVersion, Tls12CipherSuite};
use std::sync::{Arc, LazyLock};

/// Client certificate policy (`ssl.clientAuth`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientAuth {
    /// A valid certificate is required.
    Need,
    /// A certificate is optional, but an invalid one is rejected.
    Want,
    /// No certificate is requested.
    None,
}

/// Handshake parameters that the settings allow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsPolicy {
    pub clients: ClientAuth,
    /// `TLSv1.2` and `TLSv1.3`; other entries are ignored. Empty means both.
    pub versions: Vec<String>,
    /// Java names of cipher suites, in order of preference; unsupported entries are ignored. Empty
    /// means all supported suites.
    pub ciphers: Vec<String>,
}

impl TlsPolicy {
    /// Returns the configured versions and cipher suites that are not supported.
    pub fn left_out(&self) -> Vec<&str> {
        let known: Vec<String> = ring::ALL_CIPHER_SUITES
            .iter()
            .map(java_name)
            .chain(["TLSv1.2".into(), "TLSv1.3".into()])
            .collect();
        let all = self.versions.iter().chain(&self.ciphers);
        all.filter(|name| !known.iter().any(|known| known.eq_ignore_ascii_case(name)))
            .map(String::as_str)
            .collect()
    }
}

/// Two configurations that differ only in their key exchange groups. See [`FAST_GROUPS`].
#[derive(Clone)]
pub(super) struct ServerConfigs {
    pub(super) fast_groups: Arc<ServerConfig>,
    pub(super) all_groups: Arc<ServerConfig>,
}

impl ServerConfigs {
    pub(super) fn select(&self, hello: &ClientHello<'_>) -> &Arc<ServerConfig> {
        let offered = hello.named_groups().unwrap_or_default();
        if FAST_GROUPS
            .iter()
            .any(|group| offered.contains(&group.name()))
        {
            &self.fast_groups
        } else {
            &self.all_groups
        }
    }
}

/// Server-side TLS configuration. Cheap to clone.
#[derive(Clone)]
pub struct TlsAcceptor {
    pub(super) configs: ServerConfigs,
    /// Verifies client certificates.
    pub(super) clients: Arc<dyn ClientCertVerifier>,
    /// Earliest expiry of the server's certificate and its issuers, in Unix seconds.
    pub expires_unix_s: i64,
    terms: Arc<[CertificateTerm]>,
    own: CertificateDer<'static>,
    /// Earliest `nextUpdate` of the revocation lists, in Unix seconds.
    lists_due_unix_s: Option<i64>,
}

/// Returns a suite's rank: its position in `listed`, or else by cost. AES-128 is as secure in
/// practice as AES-256, and its hash, SHA-256, is hardware accelerated.
fn rank(listed: &[String], name: &str) -> usize {
    match listed
        .iter()
        .position(|listed| listed.eq_ignore_ascii_case(name))
    {
        Some(position) => position,
        None => ["AES_128", "AES_256"]
            .iter()
            .position(|cipher| name.contains(cipher))
            .unwrap_or(2),
    }
}

/// Returns a provider with the allowed cipher suites, and the allowed versions that have at least
/// one suite.
pub(super) fn provider(
    policy: &TlsPolicy,
) -> Result<(CryptoProvider, Vec<&'static SupportedProtocolVersion>), TlsConfigError> {
    let mut provider = PROVIDER.clone();
    let allowed = |names: &[String], name: &str| {
        names.is_empty()
            || names
                .iter()
                .any(|allowed| allowed.eq_ignore_ascii_case(name))
    };
    provider
        .cipher_suites
        .retain(|suite| allowed(&policy.ciphers, &java_name(suite)));
    provider
        .cipher_suites
        .sort_by_key(|suite| rank(&policy.ciphers, &java_name(suite)));
    let mut versions = vec![&TLS12, &TLS13];
    versions.retain(|version| {
        allowed(
            &policy.versions,
            if **version == TLS13 {
                "TLSv1.3"
            } else {
                "TLSv1.2"
            },
        )
    });
    if versions.is_empty() {
        return Err(TlsConfigError::Versions);
    }
    versions.retain(|version| {
        provider
            .cipher_suites
            .iter()
            .any(|suite| suite.version() == *version)
    });
    if versions.is_empty() {
        Err(TlsConfigError::Ciphers)
    } else {
        Ok((provider, versions))
    }
}

/// Returns the suite with a record limit that suits short records. The session limits their total
/// size.
///
/// AES-GCM limits the blocks that one key encrypts, and rustls counts every record as 16 KiB. TLS
/// 1.2 cannot change keys, so its connections would close much earlier than necessary.
fn for_short_records(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    const SHORT_RECORDS_PER_RECORD: u64 = 8;
    static SUITES: LazyLock<Vec<Tls12CipherSuite>> = LazyLock::new(|| {
        let adjust = |suite: &SupportedCipherSuite| {
            let SupportedCipherSuite::Tls12(suite) = *suite else {
                return None;
            };
            let limit = suite.common.confidentiality_limit;
            let common = CipherSuiteCommon {
                confidentiality_limit: limit.saturating_mul(SHORT_RECORDS_PER_RECORD),
                ..suite.common
            };
            Some(Tls12CipherSuite { common, ..*suite })
        };
        PROVIDER.cipher_suites.iter().filter_map(adjust).collect()
    });
    SUITES
        .iter()
        .find(|adjusted| adjusted.common.suite == suite.suite())
        .map_or(suite, SupportedCipherSuite::Tls12)
}

impl TlsAcceptor {
    /// Builds the configuration from the server's key store `own` and the trust store `trusted` for
    /// client certificates.
    pub fn new(
        policy: &TlsPolicy,
        own: &KeyStore,
        trusted: &KeyStore,
    ) -> Result<TlsAcceptor, TlsConfigError> {
        let (mut provider, versions) = provider(policy)?;
        for suite in &mut provider.cipher_suites {
            *suite = for_short_records(*suite);
        }
        let key = Arc::new(certified_key(own, TlsRole::Server)?);
        let own = key.cert[0].clone();
        let terms = chain_terms(&key.cert, &trusted.certificates);
        let expires_unix_s = earliest_expiry(&terms).ok_or(TlsConfigError::NoCertificate)?;
        let lists_due_unix_s = trusted
            .revocations
            .iter()
            .filter_map(|list| Some(parse_list(list).ok()?.next_update()?.timestamp()))
            .min();
        let clients: Arc<dyn ClientCertVerifier> = match policy.clients {
            ClientAuth::None => WebPkiClientVerifier::no_client_auth(),
            ClientAuth::Need | ClientAuth::Want => Arc::new(ClientVerifier::new(
                trusted,
                policy.clients == ClientAuth::Need,
            )?),
        };
        let config = |kx_groups| {
            let mut config = ServerConfig::builder_with_provider(Arc::new(CryptoProvider {
                kx_groups,
                ..provider.clone()
            }))
            .with_protocol_versions(&versions)
            .map_err(|_| TlsConfigError::Ciphers)?
            .with_client_cert_verifier(clients.clone())
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(key.clone())));
            // Java and OpenSSL clients list the most expensive suite first.
            config.ignore_client_order = true;
            // No stock client resumes sessions, and the cache would be a mutex shared by all cores.
            config.send_tls13_tickets = 0;
            config.session_storage = Arc::new(NoServerSessionStorage {});
            Ok(Arc::new(config))
        };
        let configs = ServerConfigs {
            fast_groups: config(FAST_GROUPS.to_vec())?,
            all_groups: config(provider.kx_groups.clone())?,
        };
        Ok(TlsAcceptor {
            configs,
            clients,
            expires_unix_s,
            terms: terms.into(),
            own,
            lists_due_unix_s,
        })
    }

    /// Returns the terms of the server's certificate and its issuers.
    pub fn terms(&self) -> &[CertificateTerm] {
        &self.terms
    }

    /// See `Certificate::server_use_problem`.
    pub fn validity_problem(&self, unix_s: i64) -> Option<&'static str> {
        Certificate::read(&self.own)
            .expect("parsed in `new`")
            .server_use_problem(unix_s)
    }

    /// Returns true if a revocation list is past its `nextUpdate`. Certificates revoked since it
    /// was issued are still accepted.
    pub fn has_old_lists(&self, unix_s: i64) -> bool {
        self.lists_due_unix_s.is_some_and(|due_s| due_s < unix_s)
    }

    /// Returns the rustls configuration, for servers that drive TLS themselves.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.configs.all_groups.clone()
    }

    /// Like [`TlsAcceptor::config`], but with the cheapest key exchange that the client offers.
    pub fn config_for(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        self.configs.select(hello).clone()
    }
}

/// Verifies the certificates of a connected client again. A client without a certificate passes.
pub fn reverify_client(
    acceptor: &TlsAcceptor,
    chain: &[CertificateDer<'_>],
) -> Result<(), rustls::Error> {
    let Some((own, others)) = chain.split_first() else {
        return Ok(());
    };
    let verifier = &acceptor.clients;
    verifier
        .verify_client_cert(own, others, UnixTime::now())
        .map(drop)
}

impl std::fmt::Debug for TlsAcceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Acceptor")
            .field("expires_unix_s", &self.expires_unix_s)
            .finish_non_exhaustive()
    }
}
