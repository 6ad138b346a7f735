//! Decides which certificates a trust store authenticates. Every verifier in this crate is built
//! from a [`TrustStore`].
//!
//! The rules are Java's:
//! * An entry that is a CA is a trust anchor; webpki verifies the chains that lead to it.
//! * Every entry is pinned: it authenticates its own holder, whatever its issuer. Self-signed
//!   certificates rely on this.
//! * An entry that is not a CA authenticates nothing else.
//! * The name constraints of an intermediate also apply to a common name that stands for a host.
//!   Its extended key usage is ignored.
//!
//! Unlike in Java, a pinned certificate must also be within its validity period and absent from the
//! revocation lists. Revocation lists come from files only.

use super::certificate::Certificate;
use super::chain::CandidateIssuers;
use super::crypto::PROVIDER;
use super::end_entity::EndEntity;
use super::error::TlsConfigError;
use super::host_name::matches_host;
use super::identity::TlsRole;
use super::revocation::parse_list;
use super::store::KeyStore;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, TrustAnchor, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error, OtherError, RootCertStore};
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use webpki::{
    CertRevocationList, EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, KeyUsage,
    OwnedCertRevocationList, RevocationOptionsBuilder, UnknownStatusPolicy, VerifiedPath,
};

/// A larger certificate is parsed only after its signature has been verified, because thousands of
/// extensions or names take a long time.
const PARSED_FIRST_BYTES_MAX: usize = 2 << 10;

/// Implements the methods that all of rustls's verifiers share, which check that the other side
/// holds the key of its certificate.
macro_rules! verify_handshake_signatures {
    () => {
        verify_handshake_signatures!(verify_tls12_signature);
        verify_handshake_signatures!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            super::crypto::PROVIDER
                .signature_verification_algorithms
                .supported_schemes()
        }
    };
    ($method:ident) => {
        fn $method(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, Error> {
            let certificate = super::end_entity::EndEntity::new(certificate).der;
            rustls::crypto::$method(
                message,
                &certificate,
                signed,
                &super::crypto::PROVIDER.signature_verification_algorithms,
            )
        }
    };
}
pub(super) use verify_handshake_signatures;

/// Returns true if a trust store entry may sign other certificates.
pub fn is_ca(der: &CertificateDer<'_>) -> bool {
    Certificate::read(der).is_some_and(|certificate| certificate.is_ca())
}

/// The entries of a trust store, sorted by what they may authenticate.
#[derive(Debug)]
pub(super) struct TrustStore {
    /// The entries that are CAs and not revoked. May be empty.
    anchors: RootCertStore,
    revocations: Vec<CertRevocationList<'static>>,
    /// All entries.
    pinned: Vec<CertificateDer<'static>>,
    /// The entries that a revocation list names.
    revoked: Vec<CertificateDer<'static>>,
    /// Subjects of all entries, sent to clients as the acceptable issuers.
    subjects: Vec<DistinguishedName>,
}

impl TrustStore {
    /// Takes the entries that may authenticate the other side, which has `role`.
    pub(super) fn new(store: &KeyStore, role: TlsRole) -> Result<TrustStore, TlsConfigError> {
        let trusted = store.trusted_for(role);
        let revoked = revoked_entries(store)?;
        let mut all = RootCertStore::empty();
        let mut anchors = RootCertStore::empty();
        all.add_parsable_certificates(trusted.iter().cloned());
        anchors.add_parsable_certificates(
            trusted
                .iter()
                .filter(|der| is_ca(der) && !revoked.contains(der))
                .cloned(),
        );
        if all.is_empty() {
            return Err(TlsConfigError::NoTrust);
        }
        let revocations = if anchors.is_empty() {
            Vec::new()
        } else {
            revocation_lists(store)?
        };
        Ok(TrustStore {
            anchors,
            revocations,
            pinned: trusted,
            revoked,
            subjects: all.subjects(),
        })
    }

    /// Verifies the certificate of the other side, which has `role`. Does not check its host name.
    pub(super) fn verify(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        role: TlsRole,
        now: UnixTime,
    ) -> Result<(), Error> {
        if let Some(verdict) = self.verify_pinned(own, now) {
            return verdict;
        }
        let issuers = CandidateIssuers::new(own, others);
        let failures_max =
            issuers.failures_max(self.anchors.roots.iter().map(|anchor| &*anchor.subject));
        let usage = if role == TlsRole::Server {
            KeyUsage::server_auth()
        } else {
            KeyUsage::client_auth()
        };
        let search = PathSearch {
            anchors: &self.anchors.roots,
            issuers: &issuers.certificates,
            lists: &self.revocations,
            failures_max,
            usage,
            now,
        };
        if own.len() > PARSED_FIRST_BYTES_MAX {
            search
                .run(&EndEntity::bare(own), &|_| Ok(()))
                .map_err(certificate_error)?;
        }
        // webpki ignores the key usage of every certificate in a path, and Netscape's certificate
        // type.
        let is_unfit = |own: &Certificate<'_>| match role {
            TlsRole::Client => !own.may_sign_handshakes() || !own.netscape_type_allows_clients(),
            TlsRole::Peer => !own.may_sign_handshakes(),
            TlsRole::Server => false,
        };
        let fields = Certificate::read(own);
        if fields.as_ref().is_some_and(is_unfit) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        search
            .run(&EndEntity::new(own), &|path| {
                search.check_issuers(path, fields.as_ref())
            })
            .map_err(|error| certificate_error(error).into())
    }

    /// Verifies `certificate` as a pinned entry. Returns `None` if it is not an entry, so that its
    /// chain decides.
    fn verify_pinned(
        &self,
        certificate: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Option<Result<(), Error>> {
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

/// The inputs of webpki's search for a path from a certificate to a trust anchor.
#[derive(Clone, Copy)]
struct PathSearch<'a> {
    anchors: &'a [TrustAnchor<'a>],
    issuers: &'a [CertificateDer<'a>],
    lists: &'a [CertRevocationList<'static>],
    failures_max: usize,
    usage: KeyUsage,
    now: UnixTime,
}

impl PathSearch<'_> {
    /// `check` sees only paths whose signatures are valid.
    fn run(
        &self,
        own: &EndEntity<'_>,
        check: &dyn Fn(&VerifiedPath<'_>) -> Result<(), webpki::Error>,
    ) -> Result<(), webpki::Error> {
        let failures_left = AtomicUsize::new(self.failures_max);
        let adapted: Vec<_> = PROVIDER
            .signature_verification_algorithms
            .all
            .iter()
            .map(|algorithm| own.adapt(*algorithm, &failures_left))
            .collect();
        let algorithms: Vec<_> = adapted
            .iter()
            .map(|algorithm| algorithm as &dyn SignatureVerificationAlgorithm)
            .collect();
        let lists: Vec<_> = self.lists.iter().collect();
        // An issuer without a revocation list has revoked nothing.
        let lists = RevocationOptionsBuilder::new(&lists)
            .ok()
            .map(|lists| lists.with_status_policy(UnknownStatusPolicy::Allow).build());
        let usage = EndEntityUsage(Cell::new(Some(self.usage)));
        EndEntityCert::try_from(&own.der)?
            .verify_for_usage(
                &algorithms,
                self.anchors,
                self.issuers,
                self.now,
                usage,
                lists,
                Some(check),
            )
            .map(drop)
    }

    /// Applies the rules for intermediates that webpki lacks.
    fn check_issuers(
        &self,
        path: &VerifiedPath<'_>,
        own: Option<&Certificate<'_>>,
    ) -> Result<(), webpki::Error> {
        let issuers: Vec<_> = path
            .intermediate_certificates()
            .map(|issuer| issuer.der())
            .collect();
        let mut has_constraints = false;
        for der in &issuers {
            let issuer = Certificate::read(der)
                .filter(Certificate::is_ca)
                .ok_or(webpki::Error::UnknownIssuer)?;
            has_constraints |= issuer.parsed.name_constraints() != Ok(None);
        }
        let Some(named) = own
            .filter(|_| has_constraints)
            .and_then(EndEntity::named_by_subject)
        else {
            return Ok(());
        };
        // Java ignores the constraints of a trust anchor.
        let anchor = TrustAnchor {
            name_constraints: None,
            ..path.anchor().clone()
        };
        PathSearch {
            anchors: &[anchor],
            issuers: &issuers,
            lists: &[],
            ..*self
        }
        .run(&named, &|_| Ok(()))
    }
}

/// Checks the extended key usage of the first certificate that webpki asks about, which is the end
/// entity.
struct EndEntityUsage(Cell<Option<KeyUsage>>);

impl ExtendedKeyUsageValidator for EndEntityUsage {
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        match self.0.take() {
            Some(usage) => usage.validate(purposes),
            None => { purposes }.try_for_each(|purpose| purpose.map(drop)),
        }
    }
}

/// Returns the entries of `store` that its revocation lists name, by issuer and serial number.
///
/// The lists' signatures are not verified: the issuer of a pinned certificate need not be in the
/// store, and the operator supplies both.
fn revoked_entries(store: &KeyStore) -> Result<Vec<CertificateDer<'static>>, TlsConfigError> {
    let mut revoked = Vec::new();
    for der in &store.revocations {
        let list = parse_list(der)?;
        let is_listed = |entry: &&CertificateDer<'_>| {
            Certificate::read(entry).is_some_and(|entry| {
                entry.issuer == list.issuer().as_raw()
                    && list
                        .iter_revoked_certificates()
                        .any(|listed| *listed.serial() == entry.parsed.serial)
            })
        };
        revoked.extend(store.trusted.iter().filter(is_listed).cloned());
    }
    Ok(revoked)
}

fn revocation_lists(store: &KeyStore) -> Result<Vec<CertRevocationList<'static>>, TlsConfigError> {
    let lists: Result<_, _> = store
        .revocations
        .iter()
        .map(|der| OwnedCertRevocationList::from_der(der).map(Into::into))
        .collect();
    lists.map_err(|why| {
        let supported = "only complete version 2 lists are supported, which `openssl ca` writes \
                         if crlnumber is configured";
        TlsConfigError::Revocations(format!("{why:?}; {supported}"))
    })
}

/// The result selects the alert that the other side receives.
fn certificate_error(error: webpki::Error) -> CertificateError {
    use webpki::Error as Path;
    match error {
        Path::BadDer | Path::BadDerTime | Path::TrailingData(_) => CertificateError::BadEncoding,
        Path::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        Path::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        Path::CertRevoked => CertificateError::Revoked,
        Path::InvalidCertValidity => CertificateError::Expired,
        Path::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Path::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        Path::UnknownIssuer => CertificateError::UnknownIssuer,
        #[expect(
            deprecated,
            reason = "its replacement prints every supported algorithm"
        )]
        Path::UnsupportedSignatureAlgorithmContext(_) => {
            CertificateError::UnsupportedSignatureAlgorithm
        }
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
}

/// Verifies the certificates of clients.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    store: TrustStore,
    /// Reject clients that present no certificate.
    mandatory: bool,
}

impl ClientVerifier {
    pub(super) fn new(
        trusted: &KeyStore,
        mandatory: bool,
    ) -> Result<ClientVerifier, TlsConfigError> {
        Ok(ClientVerifier {
            store: TrustStore::new(trusted, TlsRole::Client)?,
            mandatory,
        })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.store
            .verify(end_entity, intermediates, TlsRole::Client, now)
            .map(|()| ClientCertVerified::assertion())
    }

    verify_handshake_signatures!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.store.subjects
    }

    fn client_auth_mandatory(&self) -> bool {
        self.mandatory
    }
}

/// Verifies a server's certificate on behalf of a client.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    store: TrustStore,
    /// Require the certificate to name the server, even if it is pinned.
    checks_name: bool,
}

impl ServerVerifier {
    pub(super) fn new(
        trusted: &KeyStore,
        checks_name: bool,
    ) -> Result<ServerVerifier, TlsConfigError> {
        Ok(ServerVerifier {
            store: TrustStore::new(trusted, TlsRole::Server)?,
            checks_name,
        })
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.store
            .verify(end_entity, intermediates, TlsRole::Server, now)?;
        if self.checks_name && !matches_host(end_entity, &server_name.to_str()) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    verify_handshake_signatures!();
}
