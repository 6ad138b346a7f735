//! TLS diagnostics for `falconer tls check`. The handshake accepts any certificate, so that each
//! property can be checked and reported separately afterwards. These sessions are not authenticated
//! and must not carry user data.

use super::acceptor::provider;
use super::certificate::Certificate;
use super::error::TlsConfigError;
use super::host_name::matches_host;
use super::identity::{TlsRole, certified_key};
use super::link::BadCertificate;
use super::trust::{TrustStore, verify_handshake_signatures};
use super::{ClientAuth, KeyStore, TlsPolicy};
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, Error, SignatureScheme};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// A printable summary of a certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateSummary {
    pub subject: String,
    pub issuer: String,
    /// Host names and IP addresses among the subject alternative names.
    pub names: Vec<String>,
    /// Validity period in Unix seconds, inclusive at both ends.
    pub valid_unix_s: (i64, i64),
}

impl CertificateSummary {
    pub fn of(certificate: &CertificateDer<'_>) -> Option<CertificateSummary> {
        let fields = Certificate::read(certificate)?;
        let subject = fields.subject_text()?;
        let issuer = fields.issuer_text()?;
        Some(CertificateSummary {
            subject,
            issuer,
            names: fields.names(),
            valid_unix_s: fields.valid,
        })
    }
}

/// Returns true if a subject alternative name matches `host`, or the common name if there is none.
pub fn is_for(certificate: &CertificateDer<'_>, host: &str) -> bool {
    matches_host(certificate, host)
}

/// Verifies a server's chain, leaf first, against `trusted` as of `at_unix_s`. Ignores the host
/// name.
pub fn check_chain(
    chain: &[CertificateDer<'_>],
    trusted: &KeyStore,
    at_unix_s: u64,
) -> Result<(), BadCertificate> {
    let (own, others) = chain.split_first().ok_or(BadCertificate::Unusable)?;
    let trust = TrustStore::new(trusted, TlsRole::Server).map_err(|_| BadCertificate::Foreign)?;
    Ok(trust.verify(
        own,
        others,
        TlsRole::Server,
        UnixTime::since_unix_epoch(Duration::from_secs(at_unix_s)),
    )?)
}

/// A client that accepts any certificate. Records the server's chain and whether the server
/// requested a client certificate.
#[derive(Debug)]
pub struct HandshakeProbe {
    own: Option<Arc<CertifiedKey>>,
    shown: OnceLock<Vec<CertificateDer<'static>>>,
    was_asked: AtomicBool,
}

impl HandshakeProbe {
    /// Prepares one session of `version` (`TLSv1.2` or `TLSv1.3`) that presents `own` on request.
    pub fn new(
        version: &str,
        own: Option<&KeyStore>,
    ) -> Result<(Arc<HandshakeProbe>, Arc<ClientConfig>), TlsConfigError> {
        let (provider, versions) = provider(&TlsPolicy {
            clients: ClientAuth::None,
            versions: vec![version.into()],
            ciphers: Vec::new(),
        })?;
        let own = own
            .map(|own| certified_key(own, TlsRole::Client).map(Arc::new))
            .transpose()?;
        let probe = Arc::new(HandshakeProbe {
            own,
            shown: OnceLock::new(),
            was_asked: AtomicBool::new(false),
        });
        let builder = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&versions);
        let builder = builder
            .map_err(|_| TlsConfigError::Versions)?
            .dangerous()
            .with_custom_certificate_verifier(probe.clone());
        let mut config = builder.with_client_cert_resolver(probe.clone());
        config.resumption = Resumption::disabled();
        Ok((probe, Arc::new(config)))
    }

    /// Returns the server's chain, leaf first. Empty if the handshake failed before the server sent
    /// it.
    pub fn shown(&self) -> &[CertificateDer<'static>] {
        self.shown.get().map_or(&[], Vec::as_slice)
    }

    /// Returns the client certificate that is presented on request.
    pub fn own(&self) -> Option<&CertificateDer<'static>> {
        self.own.as_ref()?.cert.first()
    }

    /// Returns true if the server requested a client certificate.
    pub fn was_asked(&self) -> bool {
        self.was_asked.load(Ordering::Relaxed)
    }
}

impl ResolvesClientCert for HandshakeProbe {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.was_asked.store(true, Ordering::Relaxed);
        self.own.clone()
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ServerCertVerifier for HandshakeProbe {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.shown.get_or_init(|| {
            std::iter::once(own)
                .chain(others)
                .map(|der| der.clone().into_owned())
                .collect()
        });
        Ok(ServerCertVerified::assertion())
    }

    verify_handshake_signatures!();
}
