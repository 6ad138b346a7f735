//! TLS 1.3 between servers.
//!
//! A peer states its id inside the session, so the TLS handshake only proves that it holds the key
//! of its certificate. The peer is unauthenticated until [`PeerTlsConfig::vouch`] has said which
//! ids that certificate is valid for. A server without a certificate generates one and relies on
//! the peer secret; [`PeerTlsSession::binding`] ties the proof of the secret to the session, so
//! that it cannot be relayed.

use super::acceptor::provider;
use super::certificate::Certificate;
use super::crypto::FAST_GROUPS;
use super::error::TlsConfigError;
use super::expiry::{CertificateTerm, chain_terms, earliest_expiry};
use super::host_name::matches_host;
use super::identity::{TlsRole, certified_key};
use super::trust::{TrustStore, verify_handshake_signatures};
use super::{ClientAuth, KeyStore, TlsPolicy, TlsSessionError};
use rustls::client::Resumption;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, Connection, DistinguishedName, Error,
    ServerConfig, ServerConnection,
};
use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};
use std::sync::Arc;
use std::time::Duration;

/// The reason why a peer's certificate is rejected. Displays as a clause about the peer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, thiserror::Error)]
pub enum BadCertificate {
    #[error("its certificate has expired")]
    Expired,
    #[error("its certificate is not valid yet; check the clocks")]
    NotYetValid,
    #[error("its certificate was revoked")]
    Revoked,
    #[error("its certificate was not issued by a CA that this server trusts")]
    Foreign,
    #[error("its certificate does not match its host in the membership; issue one for that host")]
    Name,
    #[error(
        "its certificate is not a server certificate: issue one with the extended key usages serverAuth and clientAuth"
    )]
    Purpose,
    #[error("its certificate is unusable: it is corrupt, or has an obsolete signature algorithm")]
    Unusable,
}

impl From<Error> for BadCertificate {
    fn from(error: Error) -> BadCertificate {
        use CertificateError as Bad;
        match error {
            Error::InvalidCertificate(Bad::Expired | Bad::ExpiredContext { .. }) => {
                BadCertificate::Expired
            }
            Error::InvalidCertificate(Bad::NotValidYet | Bad::NotValidYetContext { .. }) => {
                BadCertificate::NotYetValid
            }
            Error::InvalidCertificate(Bad::Revoked) => BadCertificate::Revoked,
            Error::InvalidCertificate(Bad::UnknownIssuer | Bad::BadSignature) => {
                BadCertificate::Foreign
            }
            Error::InvalidCertificate(Bad::InvalidPurpose | Bad::InvalidPurposeContext { .. }) => {
                BadCertificate::Purpose
            }
            _ => BadCertificate::Unusable,
        }
    }
}

/// The strongest suite, so that no setting can ask for more. The extra cost is negligible for whole
/// batches.
const CIPHER: &str = "TLS_AES_256_GCM_SHA384";

/// The rules for verifying peer certificates.
struct PeerVerification {
    trust: TrustStore,
    /// Require the certificate to match the peer's host.
    checks_names: bool,
}

/// TLS configuration shared by all peer links of a server. Cheap to clone.
#[derive(Clone)]
pub struct PeerTlsConfig {
    dials: Arc<ClientConfig>,
    listens: Arc<ServerConfig>,
    own: Arc<CertifiedKey>,
    /// `None` if peer certificates are not verified.
    verification: Option<Arc<PeerVerification>>,
    /// Earliest expiry of this server's certificate and its issuers, in Unix seconds; `None` if it
    /// was generated at startup.
    pub expires_unix_s: Option<i64>,
    terms: Vec<CertificateTerm>,
}

impl PeerTlsConfig {
    /// Generates a self-signed certificate and verifies no peer certificate.
    pub fn without_certificates() -> PeerTlsConfig {
        let made = rcgen::generate_simple_self_signed(["falconer".to_owned()])
            .expect("key generation succeeds for a valid name");
        let own = KeyStore {
            keys: vec![PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()).into()],
            certificates: vec![made.cert.der().clone()],
            ..KeyStore::default()
        };
        PeerTlsConfig {
            expires_unix_s: None,
            terms: Vec::new(),
            ..PeerTlsConfig::new(&own, None, false).expect("a generated certificate is usable")
        }
    }

    /// Builds the configuration from this server's key store `own`. Peer certificates are verified
    /// only if `trusted` is given.
    pub fn new(
        own: &KeyStore,
        trusted: Option<&KeyStore>,
        checks_names: bool,
    ) -> Result<PeerTlsConfig, TlsConfigError> {
        let policy = TlsPolicy {
            clients: ClientAuth::Need,
            versions: vec!["TLSv1.3".into()],
            ciphers: vec![CIPHER.into()],
        };
        let (provider, _) = provider(&policy)?;
        let own = Arc::new(certified_key(own, TlsRole::Peer)?);
        let issuers = trusted.map_or(&[][..], |store| &store.certificates);
        let terms = chain_terms(&own.cert, issuers);
        let expires_unix_s = Some(earliest_expiry(&terms).ok_or(TlsConfigError::NoCertificate)?);
        let resolver = Arc::new(SingleCertAndKey::from(own.clone()));
        let verifier = Arc::new(DeferredVerifier);
        let mut dials = ClientConfig::builder_with_provider(Arc::new(CryptoProvider {
            kx_groups: FAST_GROUPS.to_vec(),
            ..provider.clone()
        }))
        .with_protocol_versions(&[&TLS13])
        .map_err(|_| TlsConfigError::Versions)?
        .dangerous()
        .with_custom_certificate_verifier(verifier.clone())
        .with_client_cert_resolver(resolver.clone());
        dials.enable_sni = false;
        dials.resumption = Resumption::disabled();
        let mut listens = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(|_| TlsConfigError::Versions)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(resolver);
        listens.send_tls13_tickets = 0;
        listens.session_storage = Arc::new(NoServerSessionStorage {});
        let verification = trusted.map(|store| {
            TrustStore::new(store, TlsRole::Peer).map(|trust| {
                Arc::new(PeerVerification {
                    trust,
                    checks_names,
                })
            })
        });
        Ok(PeerTlsConfig {
            dials: Arc::new(dials),
            listens: Arc::new(listens),
            own,
            verification: verification.transpose()?,
            expires_unix_s,
            terms,
        })
    }

    /// Returns the terms of this server's certificate and its issuers, unless it was generated.
    pub fn terms(&self) -> &[CertificateTerm] {
        &self.terms
    }

    /// See `Certificate::server_use_problem`. Returns `None` for a generated certificate.
    pub fn validity_problem(&self, unix_s: i64) -> Option<&'static str> {
        self.expires_unix_s
            .and_then(|_| Certificate::read(&self.own.cert[0])?.server_use_problem(unix_s))
    }

    /// Returns true if peer certificates are verified.
    pub fn vouches(&self) -> bool {
        self.verification.is_some()
    }

    /// Starts the session of an outgoing connection.
    pub fn dial(&self) -> PeerTlsSession {
        // The name is neither sent nor compared.
        let name = ServerName::try_from("falconer").expect("a host name");
        PeerTlsSession::new(
            ClientConnection::new(self.dials.clone(), name)
                .expect("the configuration is complete")
                .into(),
        )
    }

    /// Starts the session of an accepted connection.
    pub fn listen(&self) -> PeerTlsSession {
        PeerTlsSession::new(
            ServerConnection::new(self.listens.clone())
                .expect("the configuration is complete")
                .into(),
        )
    }

    /// Verifies the peer's certificate and returns the ids among `servers`, given as (id, host),
    /// that it is valid for.
    pub fn vouch<'a>(
        &self,
        session: &PeerTlsSession,
        servers: impl Iterator<Item = (u16, &'a str)>,
        now_unix_s: u64,
    ) -> Result<Vec<u16>, BadCertificate> {
        self.verify_chain(
            session.tls.peer_certificates().unwrap_or_default(),
            servers,
            now_unix_s,
        )
    }

    /// Verifies this server's own certificate for `host`, as a peer with the same trust store
    /// would.
    pub fn check_own(&self, host: &str, now_unix_s: u64) -> Result<(), BadCertificate> {
        if self
            .verify_chain(&self.own.cert, [(0, host)].into_iter(), now_unix_s)?
            .is_empty()
        {
            Err(BadCertificate::Name)
        } else {
            Ok(())
        }
    }

    fn verify_chain<'a>(
        &self,
        chain: &[CertificateDer<'_>],
        servers: impl Iterator<Item = (u16, &'a str)>,
        now_unix_s: u64,
    ) -> Result<Vec<u16>, BadCertificate> {
        let Some(verification) = &self.verification else {
            return Ok(servers.map(|(server, _)| server).collect());
        };
        let (own, others) = chain.split_first().ok_or(BadCertificate::Unusable)?;
        verification.trust.verify(
            own,
            others,
            TlsRole::Peer,
            UnixTime::since_unix_epoch(Duration::from_secs(now_unix_s)),
        )?;
        // The verifier checks for clientAuth, which client certificates have too, and checks no
        // usage of a pinned certificate.
        if !Certificate::read(own)
            .ok_or(BadCertificate::Unusable)?
            .is_for_servers
        {
            return Err(BadCertificate::Purpose);
        }
        Ok(servers
            .filter(|(_, host)| !verification.checks_names || matches_host(own, host))
            .map(|(server, _)| server)
            .collect())
    }
}

/// One end of a TLS session between two servers. Both ends have the same interface.
pub struct PeerTlsSession {
    tls: Connection,
    /// Set if `seal` has dropped data. `open` reports it, which closes the link.
    failure: Option<Error>,
}

impl PeerTlsSession {
    fn new(mut tls: Connection) -> PeerTlsSession {
        tls.set_buffer_limit(None);
        PeerTlsSession { tls, failure: None }
    }

    /// Completes the TLS handshake on a blocking socket.
    pub fn complete_handshake(&mut self, socket: &mut (impl Read + Write)) -> io::Result<()> {
        while self.tls.is_handshaking() {
            self.tls.complete_io(socket)?;
        }
        Ok(())
    }

    /// Returns the channel binding: 32 bytes that only the two ends of this session know.
    pub fn binding(&self) -> [u8; 32] {
        self.tls
            .export_keying_material([0; 32], b"EXPORTER-falconer-peer-link", None)
            .expect("the handshake is complete")
    }

    /// Returns a plaintext stream over a blocking socket.
    pub fn over<'a, S: Read + Write>(&'a mut self, socket: &'a mut S) -> PeerTlsStream<'a, S> {
        PeerTlsStream {
            tls: &mut self.tls,
            socket,
        }
    }

    /// Encrypts the concatenation of `parts` and returns the TLS records.
    pub fn seal<'a>(&mut self, parts: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
        let parts: Vec<IoSlice<'_>> = parts
            .filter(|part| !part.is_empty())
            .map(IoSlice::new)
            .collect();
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        if self.failure.is_none() && bytes > 0 {
            self.failure = match self.tls.writer().write_vectored(&parts) {
                Ok(written) if written == bytes => None,
                Ok(_) => Some(Error::EncryptError),
                Err(error) => Some(Error::General(error.to_string())),
            };
        }
        let mut records =
            Vec::with_capacity(bytes + (bytes / RECORD_BYTES + 2) * RECORD_OVERHEAD_BYTES);
        while self.tls.wants_write() {
            self.tls
                .write_tls(&mut records)
                .expect("writing to a Vec cannot fail");
        }
        records
    }

    /// Decrypts `received` and passes the plaintext to `take` in chunks, starting with any that was
    /// already buffered.
    pub fn open<E: From<TlsSessionError>>(
        &mut self,
        mut received: &[u8],
        mut take: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        if let Some(failure) = &self.failure {
            return Err(TlsSessionError::from(failure.clone()).into());
        }
        loop {
            let mut reader = self.tls.reader();
            while let Ok(text) = reader.fill_buf()
                && !text.is_empty()
            {
                take(text)?;
                let len = text.len();
                reader.consume(len);
            }
            // rustls reads nothing after the peer has closed the session.
            let unreadable =
                |error: io::Error| TlsSessionError::from(Error::General(error.to_string()));
            if received.is_empty() || self.tls.read_tls(&mut received).map_err(unreadable)? == 0 {
                return Ok(());
            }
            self.tls
                .process_new_packets()
                .map_err(TlsSessionError::from)?;
        }
    }
}

/// Returns true if `error` indicates that the other end does not speak TLS.
pub fn is_not_tls(error: &io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref()),
        Some(Error::InvalidMessage(_))
    )
}

/// Maximum plaintext per record, and the maximum overhead that a record adds.
const RECORD_BYTES: usize = 16 << 10;
const RECORD_OVERHEAD_BYTES: usize = 22;

/// See [`PeerTlsSession::over`].
pub struct PeerTlsStream<'a, S> {
    tls: &'a mut Connection,
    socket: &'a mut S,
}

impl<S: Read + Write> Read for PeerTlsStream<'_, S> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.tls.reader().read(into) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.tls.complete_io(self.socket)?
                }
                outcome => return outcome,
            };
        }
    }
}

impl<S: Read + Write> Write for PeerTlsStream<'_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = self.tls.writer().write(bytes)?;
        self.flush()?;
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.tls.wants_write() {
            self.tls.write_tls(self.socket)?;
        }
        Ok(())
    }
}

/// Accepts any certificate whose key the peer holds. [`PeerTlsConfig::vouch`] verifies the
/// certificate afterwards.
#[derive(Debug)]
struct DeferredVerifier;

impl ServerCertVerifier for DeferredVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    verify_handshake_signatures!();
}

impl ClientCertVerifier for DeferredVerifier {
    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verify_handshake_signatures!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::read_store;

    fn store(bytes: &[u8]) -> KeyStore {
        read_store(bytes, "").unwrap()
    }

    macro_rules! certified {
        ($name:literal) => {
            PeerTlsConfig::new(
                &store(include_bytes!(concat!("../../../tests/tls/", $name))),
                Some(&store(AUTHORITY)),
                true,
            )
            .unwrap()
        };
    }

    const AUTHORITY: &[u8] = include_bytes!("../../../tests/tls/ca.pem");
    /// A time in 2030.
    const NOW: u64 = 1_900_000_000;

    fn pair(dials: &PeerTlsConfig, listens: &PeerTlsConfig) -> [PeerTlsSession; 2] {
        let mut one = dials.dial();
        let mut other = listens.listen();
        for _ in 0..4 {
            for _ in 0..2 {
                let records = one.seal([].into_iter());
                other
                    .open(&records, |_| Ok::<_, TlsSessionError>(()))
                    .unwrap();
                std::mem::swap(&mut one, &mut other);
            }
        }
        assert!(!one.tls.is_handshaking() && !other.tls.is_handshaking());
        [one, other]
    }

    #[test]
    fn batches_arrive_intact_in_any_fragmentation() {
        let tls = PeerTlsConfig::without_certificates();
        let [mut one, mut other] = pair(&tls, &PeerTlsConfig::without_certificates());
        assert_eq!(
            one.tls.negotiated_cipher_suite().unwrap().suite(),
            rustls::CipherSuite::TLS13_AES_256_GCM_SHA384
        );
        assert_eq!(one.binding(), other.binding());
        assert_ne!(one.binding(), pair(&tls, &tls)[0].binding());
        let parts: Vec<Vec<u8>> = [0, 1, 100_000, 4, 70_000]
            .map(|len| (0..len).map(|i| (i * 7) as u8).collect())
            .into();
        for chunk_bytes in [777, 65_536, usize::MAX] {
            let sealed = one.seal(parts.iter().map(Vec::as_slice));
            assert!(
                sealed.len() < 170_005 + 12 * RECORD_OVERHEAD_BYTES,
                "small parts share records: {}",
                sealed.len()
            );
            let mut text = Vec::new();
            for chunk in sealed.chunks(chunk_bytes) {
                let keep = |part: &[u8]| -> Result<(), TlsSessionError> {
                    text.extend_from_slice(part);
                    Ok(())
                };
                other.open(chunk, keep).unwrap();
            }
            assert!(text == parts.concat());
        }
        let mut sealed = one.seal([&b"changed"[..]].into_iter());
        *sealed.last_mut().unwrap() ^= 1;
        assert!(
            other
                .open(&sealed, |_| Ok::<_, TlsSessionError>(()))
                .is_err()
        );
    }

    #[test]
    fn data_that_cannot_be_encrypted_fails_the_link() {
        let tls = PeerTlsConfig::without_certificates();
        let [mut one, _] = pair(&tls, &tls);
        one.tls.set_buffer_limit(Some(1));
        one.seal([&b"batch"[..]].into_iter());
        assert!(one.open(&[], |_| Ok::<_, TlsSessionError>(())).is_err());
    }

    #[test]
    fn a_certificate_is_valid_for_the_hosts_that_it_names() {
        let verify = |shown: &PeerTlsConfig| {
            let servers = [
                (1, "127.0.0.1"),
                (2, "localhost"),
                (3, "10.0.0.3"),
                (4, "ALICE"),
            ];
            certified!("server.pem").vouch(
                &pair(shown, &certified!("server.pem"))[1],
                servers.into_iter(),
                NOW,
            )
        };
        assert_eq!(verify(&certified!("server.pem")), Ok(vec![1, 2]));
        assert_eq!(
            verify(&certified!("alice.pem")),
            Ok(vec![4]),
            "falls back to the common name"
        );
        assert_eq!(
            verify(&certified!("expired.pem")),
            Err(BadCertificate::Expired)
        );
        assert_eq!(
            verify(&certified!("foreign.pem")),
            Err(BadCertificate::Foreign)
        );
        assert_eq!(
            verify(&certified!("self.pem")),
            Err(BadCertificate::Foreign)
        );
        assert_eq!(
            verify(&PeerTlsConfig::without_certificates()),
            Err(BadCertificate::Foreign)
        );
        assert_eq!(
            certified!("server.pem").check_own("10.0.0.1", NOW),
            Err(BadCertificate::Name)
        );
        assert_eq!(
            certified!("server.pem").check_own("localhost", 0),
            Err(BadCertificate::NotYetValid)
        );
    }
}
