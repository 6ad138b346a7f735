//! Peer links over loopback sockets: connecting, reconnecting, and rejecting unauthorized or slow
//! connections.

use super::*;
use falconer_auth::tls::{PeerTlsConfig, TlsSessionError, read_store};
use falconer_wire::data_format;
use falconer_zab::peer::PeerSecretKey;
use socket2::{Domain, Socket, Type};
use std::io::{ErrorKind, Read, Write};
use std::net::TcpListener;

const CLUSTER: u128 = 77;
const TIMEOUT: Duration = Duration::from_secs(10);

struct Server {
    links: PeerConnector,
    /// Receives the established links.
    come: mpsc::Receiver<PeerLink>,
}

/// Starts a connector that ignores superseding ensembles.
fn start_connector(
    config: PeerConnectorConfig,
    identity: Arc<SharedClusterState>,
    established: impl Fn(PeerLink) + Send + Sync + 'static,
) -> Result<PeerConnector, PeerConnectorError> {
    PeerConnector::start(config, identity, established, |_, _| ())
}

fn cluster_state(cluster: u128, has_history: bool) -> DurableClusterState {
    DurableClusterState {
        cluster,
        has_history,
        version: data_format::FIRST,
    }
}

fn secret(text: &str) -> Option<PeerSecretKey> {
    Some(PeerSecretKey::new(text.as_bytes(), None))
}

fn config(server: u16, peers: &[(u16, u16)], secret: Option<PeerSecretKey>) -> PeerConnectorConfig {
    let address = |(server, port): &(u16, u16)| PeerAddress {
        server: *server,
        places: vec![("127.0.0.1".into(), *port)],
    };
    PeerConnectorConfig {
        server,
        run_id: 1000 + u128::from(server),
        listen: vec!["127.0.0.1:0".parse().unwrap()],
        peers: peers.iter().map(address).collect(),
        credentials: SharedPeerCredentials::new(PeerCredentials::of_secret(secret)),
        takes_new: false,
        silence_ms: 1000,
    }
}

fn start(config: PeerConnectorConfig) -> Server {
    let (sender, come) = mpsc::channel();
    let identity = Arc::new(SharedClusterState::new(cluster_state(CLUSTER, true)));
    let links = start_connector(config, identity, move |link| drop(sender.send(link))).unwrap();
    Server { links, come }
}

impl Server {
    fn port(&self) -> u16 {
        self.links.address().port()
    }

    fn link(&self) -> PeerLink {
        self.come
            .recv_timeout(TIMEOUT)
            .expect("a link is established")
    }

    fn no_link(&self) {
        assert!(
            self.come.recv_timeout(Duration::from_millis(300)).is_err(),
            "no link is established"
        );
    }

    fn stranger(&self) -> TcpStream {
        let stream = TcpStream::connect(self.links.address()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }
}

/// Returns true if a message sent on `a` arrives on `b` and passes verification.
fn belong_together(a: &mut PeerLink, b: &mut PeerLink) -> bool {
    let mac = a.keys.send.seal(&[b"hello"]);
    let sent = a.tls.as_mut().map_or(mac.to_vec(), |tls| {
        tls.seal([b"hidden", &mac[..]].into_iter())
    });
    let mut from = TcpStream::from(a.socket.try_clone().unwrap());
    let mut to = TcpStream::from(b.socket.try_clone().unwrap());
    from.write_all(&sent).unwrap();
    let mut heard = vec![0; sent.len()];
    let mut text = Vec::new();
    to.read_exact(&mut heard).unwrap();
    match &mut b.tls {
        None => b
            .keys
            .receive
            .verify(&[b"hello"], &heard.try_into().unwrap()),
        Some(tls) => {
            let opened = tls.open(&heard, |part| -> Result<(), TlsSessionError> {
                text.extend_from_slice(part);
                Ok(())
            });
            opened.is_ok()
                && text == [b"hidden", &mac[..]].concat()
                && !sent.windows(6).any(|part| part == b"hidden")
        }
    }
}

/// Returns credentials with a certificate from `tests/tls` that trust only the test CA.
fn certified(file: &str) -> PeerCredentials {
    let store = |file| {
        read_store(
            &std::fs::read(format!("../../tests/tls/{file}")).unwrap(),
            "",
        )
        .unwrap()
    };
    PeerCredentials {
        secret: PeerSecretKey::none(),
        tls: Some(PeerTlsConfig::new(&store(file), Some(&store("ca.pem")), true).unwrap()),
    }
}

/// Reads until the server closes the connection.
fn rest(mut stream: TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    // A reset also counts as closed.
    if let Err(error) = stream.read_to_end(&mut bytes) {
        assert!(
            !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut),
            "the connection is still open"
        );
    }
    bytes
}

/// Reserves a port until the socket is dropped. It refuses connections and no other test is
/// assigned it, but a server can listen on it.
fn reserve_port() -> (Socket, SocketAddr) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket
        .bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
        .unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    (socket, address)
}

#[test]
fn peers_connect_and_reconnect_after_a_lost_link() {
    for shared in [secret("a secret of the ensemble"), None] {
        let one = start(config(1, &[(2, 1)], shared.clone()));
        let two = start(config(2, &[(1, one.port())], shared));
        for _ in 0..2 {
            let mut at_one = one.link();
            let mut at_two = two.link();
            assert_eq!((at_one.peer, at_one.run_id), (2, 1002));
            assert_eq!((at_two.peer, at_two.run_id), (1, 1001));
            assert!(
                belong_together(&mut at_one, &mut at_two)
                    && belong_together(&mut at_two, &mut at_one)
            );
            drop((at_one, at_two));
            one.links.lost(2);
            two.links.lost(1);
        }
    }
}

#[test]
fn a_peer_is_connected_after_a_late_start_and_after_a_restart() {
    let (_reserved, address) = reserve_port();
    let port = address.port();
    let two = start(config(2, &[(1, port)], None));
    two.no_link();
    let later = || {
        let mut config = config(1, &[(2, 1)], None);
        config.listen[0].set_port(port);
        config
    };
    let one = start(later());
    drop((one.link(), two.link()));
    drop(one);
    two.links.lost(1);
    two.no_link();
    let again = start(later());
    drop((again.link(), two.link()));
}

/// A server that starts announces itself, which sends its peer's dialler the event that ends the
/// backoff.
#[test]
fn a_server_that_starts_wakes_the_dialler_of_its_peer() {
    let (_reserved, address) = reserve_port();
    let two = start(config(2, &[(1, address.port())], None));
    let (sender, events) = mpsc::channel();
    two.links
        .shared
        .diallers
        .lock()
        .unwrap()
        .get_mut(&1)
        .unwrap()
        .1 = sender;
    let _one = start(config(1, &[(2, two.port())], None));
    assert_eq!(events.recv_timeout(TIMEOUT), Ok(dial::DiallerEvent::There));
}

#[test]
fn a_wrong_secret_or_cluster_is_rejected_and_a_valid_peer_still_connects() {
    let one = start(config(
        1,
        &[(2, 1), (3, 1)],
        secret("the right one, long enough"),
    ));
    let wrong = start(config(
        2,
        &[(1, one.port())],
        secret("the wrong one, long enough"),
    ));
    let none = start(config(2, &[(1, one.port())], None));
    let mut other = config(3, &[(1, one.port())], secret("the right one, long enough"));
    other.run_id = 4;
    let (sender, come) = mpsc::channel();
    let links = start_connector(
        other,
        Arc::new(SharedClusterState::new(cluster_state(CLUSTER + 1, true))),
        move |link| drop(sender.send(link)),
    )
    .unwrap();
    let stray = Server { links, come };
    for server in [&wrong, &none, &stray, &one] {
        server.no_link();
    }
    let right = start(config(
        3,
        &[(1, one.port())],
        secret("the right one, long enough"),
    ));
    assert!(belong_together(&mut one.link(), &mut right.link()));
}

#[test]
fn an_unlisted_server_connects_only_with_the_secret() {
    let shared = || secret("the right one, long enough");
    let one = start(config(1, &[(2, 1)], shared()));
    let unlisted = start(config(9, &[(1, one.port())], shared()));
    assert!(belong_together(&mut one.link(), &mut unlisted.link()));

    let one = start(config(1, &[(2, 1)], None));
    start(config(9, &[(1, one.port())], None)).no_link();
    one.no_link();
}

#[test]
fn a_peer_needs_a_valid_certificate_for_its_host() {
    let with = |server, peers: &[(u16, u16)], file| {
        start(PeerConnectorConfig {
            credentials: SharedPeerCredentials::new(certified(file)),
            ..config(server, peers, None)
        })
    };
    let one = with(1, &[(2, 1), (3, 1)], "server.pem");
    for bad in ["expired.pem", "foreign.pem", "alice.pem"] {
        with(2, &[(1, one.port())], bad).no_link();
    }
    for stranger in [None, secret("there are no secrets here")] {
        start(config(2, &[(1, one.port())], stranger)).no_link();
    }
    let two = with(2, &[(1, one.port())], "renewed.pem");
    assert!(belong_together(&mut one.link(), &mut two.link()));
}

#[test]
fn the_secret_can_be_rotated_one_server_at_a_time() {
    let [old, new] = [
        "the old secret of the ensemble",
        "the new secret of the ensemble",
    ]
    .map(str::as_bytes);
    let one = start(config(1, &[(2, 1)], Some(PeerSecretKey::new(old, None))));
    let two = start(config(
        2,
        &[(1, one.port())],
        Some(PeerSecretKey::new(old, None)),
    ));
    let both = PeerSecretKey::new(new, Some(old));
    let new = PeerSecretKey::new(new, None);
    for (server, secret) in [(&one, &both), (&two, &both), (&one, &new), (&two, &new)] {
        assert!(belong_together(&mut one.link(), &mut two.link()));
        server
            .links
            .shared
            .credentials
            .set(PeerCredentials::of_secret(Some(secret.clone())));
        two.links.lost(1);
    }
    assert!(belong_together(&mut one.link(), &mut two.link()));
    one.links
        .shared
        .credentials
        .set(PeerCredentials::of_secret(secret(
            "yet another one, which nobody else has",
        )));
    two.links.lost(1);
    two.no_link();
}

#[test]
fn a_cluster_id_adopted_after_startup_is_enforced() {
    let identity = Arc::new(SharedClusterState::new(cluster_state(0, false)));
    let (sender, come) = mpsc::channel();
    let links = start_connector(config(1, &[(2, 1)], None), identity.clone(), move |link| {
        drop(sender.send(link))
    })
    .unwrap();
    let one = Server { links, come };
    let two = start(config(2, &[(1, one.port())], None));
    drop((one.link(), two.link()));
    identity.set(cluster_state(CLUSTER + 1, true));
    two.links.lost(1);
    two.no_link();
    identity.set(cluster_state(CLUSTER, true));
    drop((one.link(), two.link()));
}

#[test]
fn garbage_input_closes_the_connection_without_a_response() {
    let one = start(config(1, &[(2, 1)], secret("a secret of the ensemble")));
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0xff; 4096], b"ruok"] {
        let mut stream = one.stranger();
        // The server may close the connection during the write.
        let _ = stream.write_all(garbage);
        assert!(rest(stream).len() <= 7, "at most a TLS alert");
    }
    let two = start(config(
        2,
        &[(1, one.port())],
        secret("a secret of the ensemble"),
    ));
    drop((one.link(), two.link()));
}

#[test]
fn stalled_handshakes_time_out_and_do_not_block_peers() {
    let one = start(config(1, &[(2, 1)], secret("a secret of the ensemble")));
    let slow: Vec<TcpStream> = (0..200).map(|_| one.stranger()).collect();
    let two = start(config(
        2,
        &[(1, one.port())],
        secret("a secret of the ensemble"),
    ));
    drop((one.link(), two.link()));
    let drip = one.stranger();
    let mut dripping = drip.try_clone().unwrap();
    let dripper = thread::spawn(move || {
        // At this rate the record takes over ten minutes, so only a deadline that input does not
        // extend closes the connection.
        let hello = [0x16, 3, 1, 0x40].into_iter().chain(std::iter::repeat(0));
        for byte in hello {
            if dripping.write_all(&[byte]).is_err() {
                break;
            }
            thread::sleep(Duration::from_millis(50));
        }
    });
    for stream in slow {
        assert!(rest(stream).is_empty());
    }
    assert!(rest(drip).is_empty());
    dripper.join().unwrap();
}

/// A dialler skips an unreachable address, and redials the one that worked.
#[test]
fn all_addresses_of_a_server_are_tried() {
    let reserved = [reserve_port(), reserve_port(), reserve_port()];
    let [first, second, unreachable] = reserved.each_ref().map(|(_, address)| *address);
    let mut both = config(1, &[(2, 1)], None);
    both.listen = vec![first, second];
    let ports: Vec<u16> = both.listen.iter().map(SocketAddr::port).collect();
    let dials = |ports: [u16; 2]| {
        let mut config = config(2, &[], None);
        config.peers = vec![PeerAddress {
            server: 1,
            places: ports.map(|port| ("127.0.0.1".into(), port)).to_vec(),
        }];
        start(config)
    };
    let one = start(both);
    for port in ports {
        let two = dials([unreachable.port(), port]);
        assert!(belong_together(&mut two.link(), &mut one.link()));
        two.links.lost(1);
        assert!(
            belong_together(&mut two.link(), &mut one.link()),
            "at the address that worked"
        );
    }
}

#[test]
fn listening_fails_on_a_wildcard_address_without_a_secret_or_on_a_used_port() {
    let mut open = config(1, &[], None);
    open.listen.push("0.0.0.0:0".parse().unwrap());
    let refused = start_connector(
        open,
        Arc::new(SharedClusterState::new(cluster_state(0, false))),
        |_| {},
    )
    .err()
    .unwrap()
    .to_string();
    assert!(refused.contains("peerSecretFile"), "{refused}");
    let mut taken = config(1, &[], None);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    taken.listen = vec![listener.local_addr().unwrap()];
    let refused = start_connector(
        taken,
        Arc::new(SharedClusterState::new(cluster_state(0, false))),
        |_| {},
    )
    .err()
    .unwrap()
    .to_string();
    assert!(refused.contains("is in use"), "{refused}");
}
