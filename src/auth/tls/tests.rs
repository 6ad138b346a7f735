//! In-memory sessions against the rustls client, with the certificates and key stores in
//! `tests/tls`.

use super::*;
use rustls::{
    CipherSuite, CipherSuiteCommon, ClientConfig, ClientConnection, NamedGroup, ServerConfig,
    SupportedCipherSuite, Tls12CipherSuite,
};
use std::io::{Read, Write};
use std::sync::Arc;

macro_rules! file {
    ($name:literal) => {
        include_bytes!(concat!("../../../tests/tls/", $name)).as_slice()
    };
}

const ANY: TlsPolicy = TlsPolicy {
    clients: ClientAuth::None,
    versions: Vec::new(),
    ciphers: Vec::new(),
};

fn store(bytes: &[u8]) -> KeyStore {
    read_store(bytes, "changeit").unwrap()
}

/// Returns a client that speaks only `version`, accepts any server and presents `certificate`, if
/// given.
fn client(version: &str, certificate: Option<&[u8]>) -> ClientConnection {
    let (_, config) = HandshakeProbe::new(version, certificate.map(store).as_ref()).unwrap();
    ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap()
}

/// A client, its server-side session, and the plaintext that each has received.
struct Pair {
    client: ClientConnection,
    session: TlsSession,
    at_server: Vec<u8>,
    at_client: Vec<u8>,
}

impl Pair {
    fn new(client: ClientConnection, acceptor: &TlsAcceptor) -> Pair {
        Pair {
            client,
            session: TlsSession::new(acceptor),
            at_server: Vec::new(),
            at_client: Vec::new(),
        }
    }

    /// Exchanges records until neither side has output. The server receives its input in chunks of
    /// `chunk_bytes`.
    fn exchange(&mut self, chunk_bytes: usize) -> Result<(), TlsSessionError> {
        loop {
            let mut to_server = Vec::new();
            while self.client.wants_write() {
                self.client.write_tls(&mut to_server).unwrap();
            }
            let outcome = to_server
                .chunks_mut(chunk_bytes)
                .try_for_each(|chunk| self.session.receive(chunk, &mut self.at_server));
            let mut to_client = Vec::new();
            self.session.seal(&[], false, &mut to_client);
            self.deliver(&to_client);
            outcome?;
            if to_server.is_empty() && to_client.is_empty() {
                return Ok(());
            }
        }
    }

    fn deliver(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            self.client.read_tls(&mut bytes).unwrap();
            // Rejections are asserted on the server side, and running out of plaintext is expected.
            let _ = self.client.process_new_packets();
            let _ = self.client.reader().read_to_end(&mut self.at_client);
        }
    }

    fn send(&mut self, text: &[u8]) {
        self.client.writer().write_all(text).unwrap();
    }
}

fn acceptor(clients: ClientAuth) -> TlsAcceptor {
    TlsAcceptor::new(
        &TlsPolicy { clients, ..ANY },
        &store(file!("server.pem")),
        &store(file!("ca.pem")),
    )
    .unwrap()
}

#[test]
fn data_arrives_intact_in_both_versions_and_any_fragmentation() {
    for version in ["TLSv1.2", "TLSv1.3"] {
        for chunk_bytes in [1, 7, 1 << 20] {
            let mut pair = Pair::new(client(version, None), &acceptor(ClientAuth::None));
            pair.exchange(chunk_bytes).unwrap();
            assert!(!pair.session.is_handshaking());
            let long: Vec<u8> = (0..50_000).map(|n| n as u8).collect();
            pair.send(&long[..10]);
            pair.send(&long[10..]);
            pair.exchange(chunk_bytes).unwrap();
            assert!(pair.at_server == long);
            let mut sealed = Vec::new();
            pair.session.seal(&long, true, &mut sealed);
            assert!(
                sealed.len() > long.len() && sealed.len() < long.len() * 51 / 50,
                "{}",
                sealed.len()
            );
            for chunk in sealed.chunks(chunk_bytes) {
                pair.deliver(chunk);
            }
            assert!(pair.at_client == long);
            assert_eq!(
                pair.client.reader().read(&mut [0]).unwrap(),
                0,
                "close_notify was received"
            );
        }
    }
}

#[test]
fn the_server_picks_the_cheapest_cipher_suite_or_the_first_configured() {
    let taken = |ciphers: &[&str]| {
        let policy = TlsPolicy {
            ciphers: ciphers.iter().map(|name| (*name).to_owned()).collect(),
            ..ANY
        };
        let acceptor =
            TlsAcceptor::new(&policy, &store(file!("server.pem")), &KeyStore::default()).unwrap();
        let mut pair = Pair::new(client("TLSv1.3", None), &acceptor);
        pair.exchange(1 << 20).unwrap();
        pair.client.negotiated_cipher_suite().unwrap().suite()
    };
    // The client prefers AES-256.
    assert_eq!(taken(&[]), CipherSuite::TLS13_AES_128_GCM_SHA256);
    let listed = ["TLS_CHACHA20_POLY1305_SHA256", "TLS_AES_128_GCM_SHA256"];
    assert_eq!(taken(&listed), CipherSuite::TLS13_CHACHA20_POLY1305_SHA256);
}

#[test]
fn a_fast_key_exchange_is_preferred() {
    let mut pair = Pair::new(client("TLSv1.3", None), &acceptor(ClientAuth::None));
    pair.exchange(7).unwrap();
    assert_eq!(
        pair.client.negotiated_key_exchange_group().unwrap().name(),
        NamedGroup::X25519
    );
}

#[test]
fn a_tls12_key_encrypts_as_many_blocks_in_short_records_as_in_long_ones() {
    let mut pair = Pair::new(client("TLSv1.2", None), &acceptor(ClientAuth::None));
    pair.exchange(1 << 20).unwrap();
    let negotiated = pair.client.negotiated_cipher_suite().unwrap().suite();
    let config = acceptor(ClientAuth::None).configs.fast_groups;
    let suites = &config.crypto_provider().cipher_suites;
    let own = suites.iter().find(|suite| suite.suite() == negotiated);
    let Some(SupportedCipherSuite::Tls12(suite)) = own else {
        panic!("{own:?} is no suite of TLS 1.2")
    };
    assert_eq!(suite.common.confidentiality_limit, 1 << 27);
}

#[test]
fn a_tls12_key_encrypts_at_most_256_gib() {
    for (version, expected) in [("TLSv1.2", &b"x"[..]), ("TLSv1.3", b"xx")] {
        let mut pair = Pair::new(client(version, None), &acceptor(ClientAuth::None));
        pair.exchange(1 << 20).unwrap();
        pair.session.sealed_bytes = (256 << 30) - 1;
        for _ in 0..2 {
            let mut sealed = Vec::new();
            pair.session.seal(b"x", false, &mut sealed);
            pair.deliver(&sealed);
        }
        assert_eq!(pair.at_client, expected);
    }
}

/// Lowers the limit on records per key from 2^24 to 5.
#[test]
fn an_exhausted_tls12_key_closes_the_session() {
    let SupportedCipherSuite::Tls12(suite) =
        rustls::crypto::ring::cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
    else {
        panic!()
    };
    let suite = Tls12CipherSuite {
        common: CipherSuiteCommon {
            confidentiality_limit: 5,
            ..suite.common
        },
        ..*suite
    };
    let mut provider = crypto::PROVIDER.clone();
    provider.cipher_suites = vec![SupportedCipherSuite::Tls12(Box::leak(Box::new(suite)))];
    let mut acceptor = acceptor(ClientAuth::None);
    let builder = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap();
    acceptor.configs.fast_groups = Arc::new(
        builder
            .with_no_client_auth()
            .with_cert_resolver(acceptor.config().cert_resolver.clone()),
    );
    let mut pair = Pair::new(client("TLSv1.2", None), &acceptor);
    pair.exchange(1 << 20).unwrap();
    // The Finished message was the first record.
    for _ in 0..5 {
        let mut sealed = Vec::new();
        pair.session.seal(b"x", false, &mut sealed);
        pair.deliver(&sealed);
    }
    assert_eq!(pair.at_client, b"xxxx");
    assert_eq!(
        pair.client.reader().read(&mut [0]).unwrap(),
        0,
        "close_notify replaces the response"
    );
    pair.send(b"request");
    assert!(
        pair.exchange(1 << 20)
            .unwrap_err()
            .to_string()
            .contains("record limit")
            && pair.at_server.is_empty()
    );
}

#[test]
fn debug_output_contains_no_secret() {
    let own = store(file!("keytool/p521.p12"));
    let config: Arc<ClientConfig> = client_config(&own, Some(&own)).unwrap();
    let users = crate::sasl::SaslUsers(vec![("bob".into(), "bobsecret".into())]);
    let printed = format!(
        "{config:?} {:?} {users:?}",
        TlsAcceptor::new(&ANY, &own, &own).unwrap().config()
    )
    .to_lowercase();
    let key = &p521::SecretKey::from_der(own.keys[0].secret_der())
        .unwrap()
        .to_bytes()[8..16];
    let hex: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    for secret in [
        &hex,
        format!("{key:?}").trim_matches(['[', ']']),
        "bobsecret",
    ] {
        assert!(
            printed.contains("p521key") && !printed.contains(secret),
            "{printed}"
        );
    }
}

/// Checks which client certificates are accepted, and with which identity.
#[test]
fn client_certificates_are_verified() {
    let name = "CN=alice,OU=Ops,O=Falconer,ST=Some\\, State,C=DE";
    /// The identity that the server derives, or a substring of its error.
    type Outcome<'a> = Result<Option<&'a str>, &'a str>;
    let cases: [(&str, Option<&[u8]>, Outcome<'_>); 7] = [
        ("none", None, Err("NoCertificatesPresented")),
        ("alice", Some(file!("alice.pem")), Ok(Some(name))),
        ("expired", Some(file!("expired.pem")), Err("expired")),
        ("foreign", Some(file!("foreign.pem")), Err("unknownissuer")),
        ("self-signed", Some(file!("self.pem")), Err("unknownissuer")),
        ("revoked", Some(file!("revoked.pem")), Err("revoked")),
        (
            "as a server",
            Some(file!("server.pem")),
            Ok(Some("CN=server,O=Falconer")),
        ),
    ];
    let mut trusted = store(file!("ca.pem"));
    trusted.revocations =
        read_revocations(file!("revocations.pem"), &trusted, &KeyStore::default()).unwrap();
    for version in ["TLSv1.2", "TLSv1.3"] {
        for (case, certificate, expected) in &cases {
            for clients in [ClientAuth::Need, ClientAuth::Want] {
                let acceptor = TlsAcceptor::new(
                    &TlsPolicy { clients, ..ANY },
                    &store(file!("server.pem")),
                    &trusted,
                )
                .unwrap();
                let mut pair = Pair::new(client(version, *certificate), &acceptor);
                match (pair.exchange(100), expected) {
                    (Ok(()), Ok(name)) => {
                        assert_eq!(pair.session.client_name().as_deref(), *name, "{case}")
                    }
                    (Ok(()), Err(_)) if certificate.is_none() && clients == ClientAuth::Want => {
                        assert_eq!(pair.session.client_name(), None)
                    }
                    (Err(failed), Err(why)) => {
                        let why = if certificate.is_none() {
                            "peer sent no certificates"
                        } else {
                            why
                        };
                        assert!(
                            failed.to_string().to_lowercase().contains(why),
                            "{case}: {failed}"
                        );
                    }
                    (outcome, _) => panic!("{case}, {clients:?}: {outcome:?}"),
                }
            }
        }
    }
}

#[test]
fn a_wildcard_in_a_common_name_matches_one_label() {
    let matches = super::host_name::matches_common_name;
    assert!(matches("*.example.com", "zk1.EXAMPLE.com"));
    assert!(
        !matches("*.example.com", "example.com")
            && !matches("*.example.com", "a.b.example.com")
            && !matches("*.0.0.1", "127.0.0.1")
    );
}

#[test]
fn a_pinned_certificate_authenticates_its_holder() {
    let policy = TlsPolicy {
        clients: ClientAuth::Need,
        ..ANY
    };
    let trusting =
        |bytes| TlsAcceptor::new(&policy, &store(file!("server.pem")), &store(bytes)).unwrap();
    let mut pinned = Pair::new(
        client("TLSv1.3", Some(file!("self.pem"))),
        &trusting(file!("self.pem")),
    );
    pinned.exchange(100).unwrap();
    assert_eq!(
        pinned.session.client_name().as_deref(),
        Some("CN=by hand,O=Falconer")
    );
    let mut expired = Pair::new(
        client("TLSv1.3", Some(file!("expired.pem"))),
        &trusting(file!("expired.pem")),
    );
    assert!(
        expired
            .exchange(100)
            .unwrap_err()
            .to_string()
            .to_lowercase()
            .contains("expired")
    );
}

#[test]
fn every_store_format_yields_the_same_certificate() {
    let server = store(file!("server.pem")).certificates[0].clone();
    let stores: [(&str, &[u8]); 8] = [
        ("server.pem", file!("server.pem")),
        ("server-encrypted.pem", file!("server-encrypted.pem")),
        (
            "server-encrypted-old.pem",
            file!("server-encrypted-old.pem"),
        ),
        ("server.p12", file!("server.p12")),
        ("server-old.p12", file!("server-old.p12")),
        ("server-java.p12", file!("server-java.p12")),
        (
            "server-bouncy-castle.p12",
            file!("server-bouncy-castle.p12"),
        ),
        ("server.jks", file!("server.jks")),
    ];
    for (name, bytes) in stores {
        let own = read_store(bytes, "changeit").unwrap_or_else(|error| panic!("{name} {error}"));
        assert!(own.trusted.contains(&server), "{name}");
        let mut pair = Pair::new(
            client("TLSv1.3", None),
            &TlsAcceptor::new(&ANY, &own, &KeyStore::default()).unwrap(),
        );
        pair.exchange(1 << 20).unwrap();
        assert_eq!(
            pair.client.peer_certificates().unwrap()[0],
            server,
            "{name}"
        );
        if name != "server.pem" {
            assert!(
                matches!(
                    read_store(bytes, "wrong"),
                    Err(KeyStoreError::WrongPassword)
                ),
                "{name}"
            );
        }
    }
    let authority = store(file!("ca.pem")).certificates;
    for bytes in [
        file!("trust.jks"),
        file!("trust-java.p12"),
        file!("trust.p12"),
    ] {
        assert_eq!(store(bytes).trusted, authority);
    }
    // The issuer of the server's certificate is in the key store, but is not a trusted entry.
    assert!(
        !store(file!("server-java.p12"))
            .trusted
            .contains(&authority[0])
            && !store(file!("server.jks")).trusted.contains(&authority[0])
    );
    assert!(matches!(
        read_store(b"\xce\xce\xce\xce", ""),
        Err(KeyStoreError::Unknown)
    ));
}

#[test]
fn unusable_settings_are_rejected() {
    let own = store(file!("server.pem"));
    let make = |policy: TlsPolicy, own: &KeyStore| {
        TlsAcceptor::new(&policy, own, &KeyStore::default())
            .unwrap_err()
            .to_string()
    };
    let names = |list: &[&str]| {
        list.iter()
            .map(|name| (*name).to_owned())
            .collect::<Vec<_>>()
    };
    assert!(
        make(
            TlsPolicy {
                versions: names(&["SSLv3"]),
                ..ANY
            },
            &own
        )
        .contains("use TLSv1.2 or TLSv1.3")
    );
    assert!(
        make(
            TlsPolicy {
                ciphers: names(&["TLS_RSA_WITH_AES_128_CBC_SHA"]),
                ..ANY
            },
            &own
        )
        .contains("TLS_AES_256_GCM_SHA384")
    );
    let only_old = TlsPolicy {
        versions: names(&["TLSv1.3"]),
        ciphers: names(&["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]),
        ..ANY
    };
    assert!(make(only_old, &own).contains("with these versions"));
    assert!(
        make(
            TlsPolicy {
                clients: ClientAuth::Need,
                ..ANY
            },
            &own
        )
        .contains("no certificate to trust")
    );
    assert!(make(ANY, &store(file!("ca.pem"))).contains("no supported private key"));
    let mut mixed = store(file!("server.pem"));
    mixed.certificates = store(file!("alice.pem")).certificates;
    assert!(make(ANY, &mixed).contains("no certificate for its private key"));
}

#[test]
fn handshake_input_is_bounded() {
    let mut session = TlsSession::new(&acceptor(ClientAuth::None));
    let record = [[0x16, 3, 1, 0x40, 0].as_slice(), &[0; 1 << 14]].concat();
    let outcome = (0..20).try_for_each(|_| session.keep(&record));
    assert_eq!(outcome, Err(TlsSessionError::TooMuch));
}

/// Sends the first part of a handshake message, followed by an unexpected or malformed record.
#[test]
fn a_partial_handshake_message_is_kept() {
    // The first byte of a ClientHello, in its own record.
    let half = [0x16, 3, 1, 0, 1, 1];
    for next in [
        &[0x17, 3, 3, 0, 1, 0][..],
        &[0xff; 9],
        &[0x16, 3, 1, 0, 4, 0, 0, 1, 0],
    ] {
        let mut session = TlsSession::new(&acceptor(ClientAuth::None));
        let mut text = Vec::new();
        let mut out = Vec::new();
        session.receive(&mut half.clone(), &mut text).unwrap();
        session.seal(b"too early", true, &mut out);
        let outcome = session.receive(&mut next.to_vec(), &mut text);
        assert!(outcome.is_err(), "{next:x?}");
        session.seal(b"too late", true, &mut out);
        session.receive(&mut half.clone(), &mut text).unwrap();
        assert!(text.is_empty());
    }
}
