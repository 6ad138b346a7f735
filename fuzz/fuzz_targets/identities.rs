//! Fuzzes authentication input: TLS records, certificate names, SASL challenges and responses,
//! Kerberos principals and rules, and key stores. The first byte selects the decoder.
#![no_main]

use falconer_auth::principals::{self, PrincipalMapper};
use falconer_auth::sasl::{DigestChallenge, SaslUsers, respond};
use falconer_auth::tls::{
    Certificate, ClientAuth, KeyStore, PeerTlsConfig, TlsAcceptor, TlsPolicy, TlsSession,
    client_config, name, read_store,
};
use libfuzzer_sys::fuzz_target;
use rustls::{ClientConfig, ClientConnection};
use std::io::{self, Read, Write};
use std::sync::{Arc, LazyLock};

static LINKS: LazyLock<PeerTlsConfig> = LazyLock::new(PeerTlsConfig::without_certificates);
static RULES: LazyLock<PrincipalMapper> = LazyLock::new(|| {
    PrincipalMapper::new("RULE:[2:$1.$2](h.*)s/^h(.)/$1/g RULE:[1:$1](a.*) DEFAULT")
        .expect("good rules")
});

fn good(bytes: &[u8]) -> KeyStore {
    read_store(bytes, "").expect("a good file")
}

static TRUSTED: LazyLock<KeyStore> =
    LazyLock::new(|| good(include_bytes!("../../tests/tls/ca.pem")));

static ACCEPTOR: LazyLock<TlsAcceptor> = LazyLock::new(|| {
    let policy = TlsPolicy {
        clients: ClientAuth::Want,
        versions: Vec::new(),
        ciphers: Vec::new(),
    };
    TlsAcceptor::new(
        &policy,
        &good(include_bytes!("../../tests/tls/server.pem")),
        &TRUSTED,
    )
    .expect("good files")
});

static ALICE: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| {
    client_config(
        &TRUSTED,
        Some(&good(include_bytes!("../../tests/tls/alice.pem"))),
    )
    .expect("good files")
});

/// Checks that arbitrary bytes never complete a TLS handshake or yield plaintext.
fn records(data: &[u8]) {
    let mut session = TlsSession::new(&ACCEPTOR);
    let mut text = Vec::new();
    let mut out = Vec::new();
    for piece in data.to_vec().chunks_mut(97) {
        if session.receive(piece, &mut text).is_err() {
            break;
        }
    }
    session.seal(b"answer", true, &mut out);
    assert!(text.is_empty() && session.is_handshaking());
}

/// Tampers with an authenticated client's TLS records. The server must decrypt only a prefix of
/// what the client sent. Each three bytes of `changes` are an offset and an XOR mask.
fn tampered_records(changes: &[u8]) {
    let mut client = ClientConnection::new(ALICE.clone(), "localhost".try_into().expect("a name"))
        .expect("a good configuration");
    let mut session = TlsSession::new(&ACCEPTOR);
    let mut text = Vec::new();
    let mut answer = Vec::new();
    let sent_by = |client: &mut ClientConnection| {
        let mut sent = Vec::new();
        while client.wants_write() {
            client
                .write_tls(&mut sent)
                .expect("writing to a Vec cannot fail");
        }
        sent
    };
    while client.is_handshaking() || session.is_handshaking() {
        session
            .receive(&mut sent_by(&mut client), &mut text)
            .expect("the handshake is unmodified");
        session.seal(b"", false, &mut answer);
        let mut heard = &answer[..];
        while !heard.is_empty() {
            client
                .read_tls(&mut heard)
                .expect("reading from a slice cannot fail");
            client
                .process_new_packets()
                .expect("the handshake is unmodified");
        }
        answer.clear();
    }
    let said: Vec<u8> = (0..3000).map(|number| number as u8).collect();
    for part in said.chunks(700) {
        client
            .writer()
            .write_all(part)
            .expect("the send buffer has capacity")
    }
    let mut sent = sent_by(&mut client);
    for change in changes.as_chunks::<3>().0 {
        let at = usize::from(u16::from_le_bytes([change[0], change[1]])) % sent.len();
        sent[at] ^= change[2];
    }
    let is_whole = sent
        .chunks_mut(97)
        .all(|piece| session.receive(piece, &mut text).is_ok());
    assert!(said.starts_with(&text) && (is_whole || changes.len() >= 3));
}

/// A stream that yields fixed bytes and discards writes.
struct FixedStream<'a>(&'a [u8]);

impl Read for FixedStream<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.read(into)
    }
}

impl Write for FixedStream<'_> {
    fn write(&mut self, from: &[u8]) -> io::Result<usize> {
        Ok(from.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Checks that a principal maps to a valid ACL id.
fn principal(text: &str) {
    if let Ok(id) = RULES.id(text, "EXAMPLE.COM") {
        assert!(
            principals::is_id(&id) && id.ends_with(text.rsplit('@').next().unwrap_or_default()),
            "{id:?} of {text:?}"
        );
    }
}

/// Parses the first line as mapping rules and applies them to the rest as a principal.
fn rules(text: &str) {
    let (rules, principal) = text
        .split_once('\n')
        .unwrap_or((text, "hbase/h1@EXAMPLE.COM"));
    match PrincipalMapper::new(rules).map(|naming| naming.id(principal, "EXAMPLE.COM")) {
        Ok(Ok(id)) => assert!(
            principals::is_id(&id),
            "{id:?} of {principal:?} by {rules:?}"
        ),
        Ok(Err(_)) => {}
        Err(why) => assert!(!why.is_empty()),
    }
}

/// Parses a key store and inspects every certificate in it.
fn store(data: &[u8]) {
    if let Ok(KeyStore {
        certificates,
        trusted,
        ..
    }) = read_store(data, "changeit")
    {
        for certificate in certificates.iter().chain(&trusted) {
            Certificate::read(certificate).and_then(|found| found.subject_text());
        }
    }
}

fuzz_target!(|data: &[u8]| {
    let Some((kind, data)) = data.split_first() else {
        return;
    };
    match kind % 9 {
        0 => records(data),
        1 => store(data),
        2 => {
            // A formatted name must parse as a name.
            if let Some(text) = name::text(data) {
                assert!(
                    name::is_name(&text) || text.contains("=#") || text.contains('\r'),
                    "{text:?}"
                );
            }
            name::is_name(&String::from_utf8_lossy(data));
        }
        3 => {
            let users = SaslUsers(vec![("bob".into(), "bobsecret".into())]);
            assert_eq!(DigestChallenge::new(&[7; 24]).check(&users, data), None);
        }
        4 => assert!(
            LINKS
                .listen()
                .complete_handshake(&mut FixedStream(data))
                .is_err()
        ),
        5 => principal(&String::from_utf8_lossy(data)),
        6 => rules(&String::from_utf8_lossy(data)),
        7 => {
            // The server must be able to parse the response to any challenge. Real challenges are a
            // few hundred bytes.
            if let Some((response, _)) =
                respond(&data[..data.len().min(1000)], "bob", "bobsecret", "0123")
            {
                assert_eq!(
                    falconer_auth::sasl::user_of(&response).as_deref(),
                    Some("bob")
                );
            }
        }
        _ => tampered_records(data),
    }
});
