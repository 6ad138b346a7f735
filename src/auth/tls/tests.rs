//! In-memory sessions against the rustls client, with the certificates and key stores in `tests/tls`.

use super::*;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CipherSuite, ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme, SupportedProtocolVersion};
use std::io::{Read, Write};
use std::sync::Arc;

macro_rules! file {
    ($name:literal) => {
        include_bytes!(concat!("../../../tests/tls/", $name)).as_slice()
    };
}

const ANY: TlsPolicy = TlsPolicy { clients: ClientAuth::None, versions: Vec::new(), ciphers: Vec::new() };

fn store(bytes: &[u8]) -> KeyStore {
    read_store(bytes, "changeit").unwrap()
}

/// Accepts any server certificate; these tests cover the server side.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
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

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

/// Returns a client that speaks only `version` and presents `certificate`, if given.
fn client(version: &'static SupportedProtocolVersion, certificate: Option<&[u8]>) -> ClientConnection {
    #[expect(deprecated, reason = "as in `acceptor`")]
    let provider = Arc::new(ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[version]).unwrap();
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyServer));
    let config = match certificate {
        None => builder.with_no_client_auth(),
        Some(bytes) => {
            let KeyStore { mut keys, certificates, .. } = store(bytes);
            builder.with_client_auth_cert(certificates, keys.remove(0)).unwrap()
        }
    };
    ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap()
}

/// A client, its server-side session, and the plaintext that each has received.
struct Pair {
    client: ClientConnection,
    session: TlsSession,
    text: Vec<u8>,
    heard: Vec<u8>,
}

impl Pair {
    fn new(client: ClientConnection, acceptor: &TlsAcceptor) -> Pair {
        Pair { client, session: TlsSession::new(acceptor), text: Vec::new(), heard: Vec::new() }
    }

    /// Exchanges records until neither side has output. The server receives its input in chunks of `piece_bytes`.
    fn talk(&mut self, piece_bytes: usize) -> Result<(), TlsSessionError> {
        loop {
            let mut to_server = Vec::new();
            while self.client.wants_write() {
                self.client.write_tls(&mut to_server).unwrap();
            }
            let outcome = to_server.chunks_mut(piece_bytes).try_for_each(|piece| self.session.receive(piece, &mut self.text));
            let mut to_client = Vec::new();
            self.session.seal(&[], false, &mut to_client);
            self.hear(&to_client);
            outcome?;
            if to_server.is_empty() && to_client.is_empty() {
                return Ok(());
            }
        }
    }

    fn hear(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            self.client.read_tls(&mut bytes).unwrap();
            // Rejections are asserted on the server side, and running out of plaintext is expected.
            let _ = self.client.process_new_packets();
            let _ = self.client.reader().read_to_end(&mut self.heard);
        }
    }

    fn say(&mut self, text: &[u8]) {
        self.client.writer().write_all(text).unwrap();
    }
}

fn acceptor(clients: ClientAuth) -> TlsAcceptor {
    TlsAcceptor::new(&TlsPolicy { clients, ..ANY }, &store(file!("server.pem")), &store(file!("ca.pem"))).unwrap()
}

#[test]
fn text_goes_both_ways_in_both_versions_however_it_is_cut() {
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        for piece_bytes in [1, 7, 1 << 20] {
            let mut pair = Pair::new(client(version, None), &acceptor(ClientAuth::None));
            pair.talk(piece_bytes).unwrap();
            assert!(!pair.session.is_handshaking());
            let long: Vec<u8> = (0..50_000).map(|n| n as u8).collect();
            pair.say(&long[..10]);
            pair.say(&long[10..]);
            pair.talk(piece_bytes).unwrap();
            assert!(pair.text == long);
            let mut sealed = Vec::new();
            pair.session.seal(&long, true, &mut sealed);
            assert!(sealed.len() > long.len() && sealed.len() < long.len() * 51 / 50, "{}", sealed.len());
            sealed.chunks(piece_bytes).for_each(|piece| pair.hear(piece));
            assert!(pair.heard == long);
            assert_eq!(pair.client.reader().read(&mut [0]).unwrap(), 0, "close_notify was received");
        }
    }
}

#[test]
fn the_cheapest_suite_is_taken_or_the_first_that_is_listed() {
    let taken = |ciphers: &[&str]| {
        let policy = TlsPolicy { ciphers: ciphers.iter().map(|name| (*name).to_owned()).collect(), ..ANY };
        let acceptor = TlsAcceptor::new(&policy, &store(file!("server.pem")), &KeyStore::default()).unwrap();
        let mut pair = Pair::new(client(&rustls::version::TLS13, None), &acceptor);
        pair.talk(1 << 20).unwrap();
        pair.client.negotiated_cipher_suite().unwrap().suite()
    };
    // The client prefers AES-256.
    assert_eq!(taken(&[]), CipherSuite::TLS13_AES_128_GCM_SHA256);
    let listed = ["TLS_CHACHA20_POLY1305_SHA256", "TLS_AES_128_GCM_SHA256"];
    assert_eq!(taken(&listed), CipherSuite::TLS13_CHACHA20_POLY1305_SHA256);
}

/// Checks which client certificates are accepted, and with which identity.
#[test]
fn certificates_are_asked_for_and_checked() {
    let name = "CN=alice,OU=Ops,O=Falconer,ST=Some\\, State,C=DE";
    /// The identity that the server derives, or a substring of its error.
    type Outcome<'a> = Result<Option<&'a str>, &'a str>;
    let cases: [(&str, Option<&[u8]>, Outcome<'_>); 7] = [
        ("none", None, Err("NoCertificatesPresented")),
        ("alice", Some(file!("alice.pem")), Ok(Some(name))),
        ("expired", Some(file!("expired.pem")), Err("expired")),
        ("foreign", Some(file!("foreign.pem")), Err("unknownissuer")),
        ("by hand", Some(file!("self.pem")), Err("causedasendentity")),
        ("revoked", Some(file!("revoked.pem")), Err("revoked")),
        ("as a server", Some(file!("server.pem")), Ok(Some("CN=server,O=Falconer"))),
    ];
    let mut trusted = store(file!("ca.pem"));
    trusted.revocations = store(file!("revocations.pem")).revocations;
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        for (who, certificate, expected) in &cases {
            for clients in [ClientAuth::Need, ClientAuth::Want] {
                let acceptor = TlsAcceptor::new(&TlsPolicy { clients, ..ANY }, &store(file!("server.pem")), &trusted).unwrap();
                let mut pair = Pair::new(client(version, *certificate), &acceptor);
                match (pair.talk(100), expected) {
                    (Ok(()), Ok(name)) => assert_eq!(pair.session.client_name().as_deref(), *name, "{who}"),
                    (Ok(()), Err(_)) if certificate.is_none() && clients == ClientAuth::Want => {
                        assert_eq!(pair.session.client_name(), None)
                    }
                    (Err(failed), Err(why)) => {
                        let why = if certificate.is_none() { "peer sent no certificates" } else { why };
                        assert!(failed.to_string().to_lowercase().contains(why), "{who}: {failed}");
                    }
                    (outcome, _) => panic!("{who}, {clients:?}: {outcome:?}"),
                }
            }
        }
    }
}

#[test]
fn a_certificate_in_the_trust_store_is_good_by_itself() {
    let policy = TlsPolicy { clients: ClientAuth::Need, ..ANY };
    let trusting = |bytes| TlsAcceptor::new(&policy, &store(file!("server.pem")), &store(bytes)).unwrap();
    let mut by_hand = Pair::new(client(&rustls::version::TLS13, Some(file!("self.pem"))), &trusting(file!("self.pem")));
    by_hand.talk(100).unwrap();
    assert_eq!(by_hand.session.client_name().as_deref(), Some("CN=by hand,O=Falconer"));
    let mut expired = Pair::new(client(&rustls::version::TLS13, Some(file!("expired.pem"))), &trusting(file!("expired.pem")));
    assert!(expired.talk(100).unwrap_err().to_string().to_lowercase().contains("expired"));
}

#[test]
fn stores_of_every_kind_hold_the_same() {
    let server = store(file!("server.pem")).certificates[0].clone();
    let stores: [(&str, &[u8]); 7] = [
        ("server.pem", file!("server.pem")),
        ("server-encrypted.pem", file!("server-encrypted.pem")),
        ("server-encrypted-old.pem", file!("server-encrypted-old.pem")),
        ("server.p12", file!("server.p12")),
        ("server-old.p12", file!("server-old.p12")),
        ("server-java.p12", file!("server-java.p12")),
        ("server.jks", file!("server.jks")),
    ];
    for (name, bytes) in stores {
        let own = read_store(bytes, "changeit").unwrap_or_else(|error| panic!("{name} {error}"));
        assert!(own.trusted.contains(&server), "{name}");
        let mut pair = Pair::new(client(&rustls::version::TLS13, None), &TlsAcceptor::new(&ANY, &own, &KeyStore::default()).unwrap());
        pair.talk(1 << 20).unwrap();
        assert_eq!(pair.client.peer_certificates().unwrap()[0], server, "{name}");
        if name != "server.pem" {
            assert!(matches!(read_store(bytes, "wrong"), Err(KeyStoreError::WrongPassword)), "{name}");
        }
    }
    let authority = store(file!("ca.pem")).certificates;
    for bytes in [file!("trust.jks"), file!("trust-java.p12"), file!("trust.p12")] {
        assert_eq!(store(bytes).trusted, authority);
    }
    // The issuer of the server's certificate is in the key store, but is not a trusted entry.
    assert!(
        !store(file!("server-java.p12")).trusted.contains(&authority[0]) && !store(file!("server.jks")).trusted.contains(&authority[0])
    );
    assert!(matches!(read_store(b"\xce\xce\xce\xce", ""), Err(KeyStoreError::Unknown)));
}

#[test]
fn settings_that_nobody_could_use_are_refused() {
    let own = store(file!("server.pem"));
    let make = |policy: TlsPolicy, own: &KeyStore| TlsAcceptor::new(&policy, own, &KeyStore::default()).unwrap_err().to_string();
    let names = |list: &[&str]| list.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    assert!(make(TlsPolicy { versions: names(&["SSLv3"]), ..ANY }, &own).contains("use TLSv1.2 or TLSv1.3"));
    assert!(make(TlsPolicy { ciphers: names(&["TLS_RSA_WITH_AES_128_CBC_SHA"]), ..ANY }, &own).contains("TLS_AES_256_GCM_SHA384"));
    let only_old = TlsPolicy { versions: names(&["TLSv1.3"]), ciphers: names(&["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]), ..ANY };
    assert!(make(only_old, &own).contains("with these versions"));
    assert!(make(TlsPolicy { clients: ClientAuth::Need, ..ANY }, &own).contains("no certificate to trust"));
    assert!(make(ANY, &store(file!("ca.pem"))).contains("no supported private key"));
    let mut mixed = store(file!("server.pem"));
    mixed.certificates = store(file!("alice.pem")).certificates;
    assert!(make(ANY, &mixed).contains("no certificate for its private key"));
}

#[test]
fn a_client_that_never_ends_its_handshake_is_not_listened_to_for_ever() {
    let mut session = TlsSession::new(&acceptor(ClientAuth::None));
    let record = [[0x16, 3, 1, 0x40, 0].as_slice(), &[0; 1 << 14]].concat();
    let outcome = (0..20).try_for_each(|_| session.keep(&record));
    assert_eq!(outcome, Err(TlsSessionError::TooMuch));
}

/// Sends the first part of a handshake message, followed by an unexpected or malformed record.
#[test]
fn half_a_message_is_remembered() {
    // The first byte of a ClientHello, in its own record.
    let half = [0x16, 3, 1, 0, 1, 1];
    for next in [&[0x17, 3, 3, 0, 1, 0][..], &[0xff; 9], &[0x16, 3, 1, 0, 4, 0, 0, 1, 0]] {
        let (mut session, mut text, mut out) = (TlsSession::new(&acceptor(ClientAuth::None)), Vec::new(), Vec::new());
        session.receive(&mut half.clone(), &mut text).unwrap();
        session.seal(b"too early", true, &mut out);
        let outcome = session.receive(&mut next.to_vec(), &mut text);
        assert!(outcome.is_err(), "{next:x?}");
        session.seal(b"too late", true, &mut out);
        session.receive(&mut half.clone(), &mut text).unwrap();
        assert!(text.is_empty());
    }
}
