//! Decides which certificates a trust store authenticates. Every verifier in this crate is built from a [`TrustStore`].
//!
//! The rules are Java's:
//! * An entry that is a CA is a trust anchor; webpki verifies the chains that lead to it.
//! * Every entry is pinned: it authenticates its own holder, whatever its issuer. Self-signed certificates rely on this.
//! * An entry that is not a CA authenticates nothing else.
//!
//! Unlike in Java, a pinned certificate must also be within its validity period and absent from the revocation lists.
//! Revocation lists come from files only.

use super::acceptor::TlsConfigError;
use super::certificate::Certificate;
use super::crypto::PROVIDER;
use super::link::matches_host;
use super::revocation::parse_list;
use super::store::KeyStore;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore};
use std::sync::Arc;

/// Implements the methods that all of rustls's verifiers share, which check that the other side holds the key of its certificate.
macro_rules! verify_handshake_signatures {
    () => {
        verify_handshake_signatures!(verify_tls12_signature);
        verify_handshake_signatures!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            super::crypto::PROVIDER.signature_verification_algorithms.supported_schemes()
        }
    };
    ($method:ident) => {
        fn $method(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, Error> {
            rustls::crypto::$method(message, certificate, signed, &super::crypto::PROVIDER.signature_verification_algorithms)
        }
    };
}
pub(super) use verify_handshake_signatures;

/// Returns true if a trust store entry may sign other certificates.
#[doc(hidden)]
pub fn is_ca(der: &CertificateDer<'_>) -> bool {
    Certificate::read(der).is_some_and(|certificate| certificate.is_ca())
}

/// The entries of a trust store, sorted by what they may authenticate.
#[derive(Debug)]
pub(super) struct TrustStore {
    /// The entries that are CAs and not revoked. May be empty.
    anchors: Arc<RootCertStore>,
    /// All entries.
    pinned: Vec<CertificateDer<'static>>,
    /// The entries that a revocation list names.
    revoked: Vec<CertificateDer<'static>>,
    /// Subjects of all entries, sent to clients as the acceptable issuers.
    subjects: Vec<DistinguishedName>,
}

impl TrustStore {
    fn new(store: &KeyStore) -> Result<TrustStore, TlsConfigError> {
        let revoked = revoked_entries(store)?;
        let (mut all, mut anchors) = (RootCertStore::empty(), RootCertStore::empty());
        all.add_parsable_certificates(store.trusted.iter().cloned());
        anchors.add_parsable_certificates(store.trusted.iter().filter(|der| is_ca(der) && !revoked.contains(der)).cloned());
        if all.is_empty() {
            return Err(TlsConfigError::NoTrust);
        }
        Ok(TrustStore { anchors: Arc::new(anchors), pinned: store.trusted.clone(), revoked, subjects: all.subjects() })
    }

    /// Verifies `certificate` as a pinned entry. Returns `None` if it is not an entry, so that its chain decides.
    fn verify_pinned(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> Option<Result<(), Error>> {
        if !self.pinned.contains(certificate) {
            return None;
        }
        let now = now.as_secs() as i64;
        let error = match Certificate::read(certificate) {
            None => CertificateError::BadEncoding,
            Some(fields) if now < fields.valid.0 => CertificateError::NotValidYet,
            Some(fields) if now > fields.valid.1 => CertificateError::Expired,
            Some(_) if self.revoked.contains(certificate) => CertificateError::Revoked,
            Some(_) => return Some(Ok(())),
        };
        Some(Err(error.into()))
    }
}

/// Returns the entries of `store` that its revocation lists name, by issuer and serial number.
///
/// The lists' signatures are not verified: the issuer of a pinned certificate need not be in the store, and the operator supplies both.
fn revoked_entries(store: &KeyStore) -> Result<Vec<CertificateDer<'static>>, TlsConfigError> {
    let mut revoked = Vec::new();
    for der in &store.revocations {
        let list = parse_list(der)?;
        let is_listed = |entry: &&CertificateDer<'_>| {
            Certificate::read(entry).is_some_and(|entry| {
                entry.issuer == list.issuer().as_raw()
                    && list.iter_revoked_certificates().any(|listed| *listed.serial() == entry.parsed.serial)
            })
        };
        revoked.extend(store.trusted.iter().filter(is_listed).cloned());
    }
    Ok(revoked)
}

fn revocation_lists(store: &KeyStore) -> impl Iterator<Item = CertificateRevocationListDer<'static>> {
    store.revocations.iter().cloned().map(CertificateRevocationListDer::from)
}

/// Maps the result of building a webpki verifier. A store without a CA has no such verifier.
fn chain_verifier<V>(built: Result<V, VerifierBuilderError>) -> Result<Option<V>, TlsConfigError> {
    match built {
        Ok(verifier) => Ok(Some(verifier)),
        Err(VerifierBuilderError::NoRootAnchors) => Ok(None),
        Err(VerifierBuilderError::InvalidCrl(why)) => Err(TlsConfigError::Revocations(format!(
            "{why:?}; only complete version 2 lists are supported, which `openssl ca` writes if crlnumber is configured"
        ))),
        Err(_) => Err(TlsConfigError::NoTrust),
    }
}

/// Verifies the certificates of clients and of peers.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    store: TrustStore,
    chains: Option<Arc<dyn ClientCertVerifier>>,
    /// Reject clients that present no certificate.
    mandatory: bool,
}

impl ClientVerifier {
    pub(super) fn new(trusted: &KeyStore, mandatory: bool) -> Result<ClientVerifier, TlsConfigError> {
        let store = TrustStore::new(trusted)?;
        let builder = WebPkiClientVerifier::builder_with_provider(store.anchors.clone(), Arc::new(PROVIDER.clone()));
        // An issuer without a revocation list has revoked nothing.
        let chains = chain_verifier(builder.with_crls(revocation_lists(trusted)).allow_unknown_revocation_status().build())?;
        Ok(ClientVerifier { store, chains, mandatory })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.store.verify_pinned(end_entity, now) {
            Some(verdict) => verdict.map(|()| ClientCertVerified::assertion()),
            // webpki ignores the key usage.
            None if Certificate::read(end_entity).is_some_and(|fields| !fields.may_sign_handshakes()) => {
                Err(CertificateError::InvalidPurpose.into())
            }
            None => self.chains.as_ref().ok_or(CertificateError::UnknownIssuer)?.verify_client_cert(end_entity, intermediates, now),
        }
    }

    verify_handshake_signatures!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.store.subjects
    }

    fn client_auth_mandatory(&self) -> bool {
        self.mandatory
    }
}

/// Verifies a server's certificate on behalf of a client. Pinned or not, the certificate must name the server.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    store: TrustStore,
    chains: Option<Arc<WebPkiServerVerifier>>,
}

impl ServerVerifier {
    pub(super) fn new(trusted: &KeyStore) -> Result<ServerVerifier, TlsConfigError> {
        let store = TrustStore::new(trusted)?;
        let builder = WebPkiServerVerifier::builder_with_provider(store.anchors.clone(), Arc::new(PROVIDER.clone()));
        let chains = chain_verifier(builder.with_crls(revocation_lists(trusted)).allow_unknown_revocation_status().build())?;
        Ok(ServerVerifier { store, chains })
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // As in ZooKeeper, a certificate without alternative names is matched by its common name. webpki checks the name last.
        let verdict = match self.store.verify_pinned(end_entity, now) {
            Some(verdict) => verdict.and_then(|()| verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)),
            None => {
                let chains = self.chains.as_ref().ok_or(CertificateError::UnknownIssuer)?;
                chains.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now).map(drop)
            }
        };
        match verdict {
            Err(Error::InvalidCertificate(CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }))
                if matches_host(end_entity, &server_name.to_str()) => {}
            verdict => verdict?,
        }
        Ok(ServerCertVerified::assertion())
    }

    verify_handshake_signatures!();
}
