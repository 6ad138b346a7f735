//! Tests of peer links over loopback, with both ends on a ring or one end played by the test.
//! Messages must arrive intact and in order however the kernel splits them, and a failed link must
//! close.

use super::*;
use crate::os::sys::Waker;
use crate::peer::links::{
    DurableClusterState, PeerConnectorConfig, PeerCredentials, SharedClusterState,
    SharedPeerCredentials,
};
use crate::ring::tests::on_each_host;
use crate::ring::{IoBackend, SendBuffer};
use falconer_auth::tls::{PeerTlsConfig, PeerTlsSession};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, BatchBuilder};
use falconer_wire::txn::{Change, Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use falconer_zab::message::ZabMessage;
use falconer_zab::peer::{
    HandshakeOutcome, PeerFrame, PeerHandshake, PeerHello, PeerSecretKey, SessionKeys, frame_around,
};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

const SILENCE_MS: u64 = 1000;

on_each_host! {
    batches_of_every_size_cross_between_two_cores_in_order
    the_send_thread_keeps_the_order_while_messages_arrive
    a_link_that_ends_during_a_job_of_the_send_thread_is_released
    a_batch_is_sent_from_its_own_memory
    what_a_peer_sends_in_crumbs_arrives_whole
    a_broken_seal_and_a_stream_that_ends_take_the_link_down
    an_idle_link_lives_and_a_silent_one_does_not
    time_in_which_we_slept_ourselves_is_not_held_against_peers
    a_new_link_takes_the_place_of_the_old_one
    a_disconnected_peer_says_nothing_more
    nothing_more_is_received_until_the_events_are_taken
    a_peer_that_takes_nothing_loses_its_link
    a_ring_that_goes_while_a_link_is_busy_gives_its_memory_back
}

/// A core that only drives peer links. The test controls its clock.
struct PeerTestCore {
    ring: IoRing,
    peers: PeerLinkDriver,
    incoming: Vec<PeerEvent>,
    now_ms: u64,
    thread_results: Option<mpsc::Receiver<Vec<SendResult>>>,
    thread_sends: usize,
}

fn core(host: IoBackend, server: u16) -> PeerTestCore {
    let config = PeerConnectorConfig {
        server,
        run_id: 1,
        listen: vec!["127.0.0.1:0".parse().unwrap()],
        peers: Vec::new(),
        credentials: SharedPeerCredentials::new(PeerCredentials::of_secret(None)),
        takes_new: false,
        silence_ms: SILENCE_MS,
    };
    let links = PeerConnector::start(
        config,
        Arc::new(SharedClusterState::new(DurableClusterState {
            cluster: 0,
            has_history: false,
            version: 1,
        })),
        |_| {},
        |_, _| (),
    )
    .unwrap();
    let ring = IoRing::new(host, Arc::new(Waker::new().unwrap()), 4, 4096).unwrap();
    PeerTestCore {
        ring,
        peers: PeerLinkDriver::new(links),
        incoming: Vec::new(),
        now_ms: 0,
        thread_results: None,
        thread_sends: 0,
    }
}

impl PeerTestCore {
    fn use_send_thread(&mut self) {
        let (sender, results) = mpsc::channel();
        let thread = SendThread::start(move |sent| drop(sender.send(sent))).unwrap();
        self.peers.set_send_thread(thread);
        self.peers.set_under_load(true);
        self.thread_results = Some(results);
    }

    /// Runs one loop iteration.
    fn run_iteration(&mut self) {
        let mut events = Vec::new();
        self.ring.enter(Some(Duration::from_millis(1))).unwrap();
        self.ring.reap(&mut events).unwrap();
        for event in events {
            self.peers.handle(event);
        }
        for result in self
            .thread_results
            .iter()
            .flat_map(mpsc::Receiver::try_iter)
            .flatten()
        {
            self.thread_sends += 1;
            self.peers.on_thread_sent(&mut self.ring, result);
        }
        self.incoming
            .extend(std::iter::from_fn(|| self.peers.next_peer_event()));
        self.peers.tick(&mut self.ring, self.now_ms);
    }

    /// Waits for completions without consuming peer events.
    fn handle_some(&mut self) {
        let mut events = Vec::new();
        while events.is_empty() {
            self.ring.enter(Some(Duration::from_millis(10))).unwrap();
            self.ring.reap(&mut events).unwrap();
        }
        for event in events {
            self.peers.handle(event);
        }
    }

    fn until(&mut self, done: impl Fn(&PeerTestCore) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(10);
        while !done(self) {
            assert!(
                Instant::now() < deadline,
                "timed out; last event: {:?}",
                self.incoming.last()
            );
            self.run_iteration();
        }
    }

    fn frames(&self) -> Vec<&PeerFrame> {
        self.incoming
            .iter()
            .filter_map(|incoming| {
                if let PeerEvent::Message { frame, .. } = incoming {
                    Some(frame)
                } else {
                    None
                }
            })
            .collect()
    }

    fn down(&self) -> Option<&str> {
        self.incoming.iter().find_map(|incoming| {
            if let PeerEvent::Down { why, .. } = incoming {
                Some(why.as_str())
            } else {
                None
            }
        })
    }
}

/// Returns the keys of one link, for server 2, which dialled, and for server 1.
fn keys() -> (SessionKeys, SessionKeys) {
    let us = |server| PeerHello {
        server,
        cluster: 1,
        has_history: false,
        run_id: 1,
        uses: 1,
        reads: falconer_wire::link_version::CURRENT,
    };
    let mut first = Vec::new();
    let mut second = Vec::new();
    let mut third = Vec::new();
    let mut fourth = Vec::new();
    let mut dials = PeerHandshake::dial(us(2), 1, PeerSecretKey::none(), [1; 32], &mut first);
    let mut listens = PeerHandshake::listen(us(1), vec![2], PeerSecretKey::none(), [2; 32]);
    let none = |step: Option<HandshakeOutcome>| assert!(step.is_none());
    let give = |to: &mut PeerHandshake, bytes: &[u8], out: &mut Vec<u8>| {
        let (head, tail) = bytes.split_at(8);
        none(to.receive(head, out).unwrap());
        to.receive(tail, out).unwrap()
    };
    none(give(&mut listens, &first, &mut second));
    none(give(&mut dials, &second, &mut third));
    let at_one = give(&mut listens, &third, &mut fourth).unwrap();
    let at_two = give(&mut dials, &fourth, &mut Vec::new()).unwrap();
    (at_two.keys, at_one.keys)
}

fn link(peer: u16, socket: TcpStream, keys: SessionKeys) -> PeerLink {
    PeerLink {
        peer,
        version: 1,
        socket: socket.into(),
        keys,
        tls: None,
        run_id: 1,
    }
}

fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let far = listener.accept().unwrap().0;
    far.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    (near, far)
}

/// Returns server 2 on a ring, and the other end as a plain socket with its keys.
fn lone(host: IoBackend) -> (PeerTestCore, TcpStream, SessionKeys) {
    let (near, far) = sockets();
    let (at_two, at_one) = keys();
    let mut core = core(host, 2);
    core.peers.add(link(1, near, at_two));
    core.run_iteration();
    assert!(matches!(core.incoming[..], [PeerEvent::Up { peer: 1, .. }]));
    (core, far, at_one)
}

fn batch(zxid: Zxid, bytes: usize) -> Arc<Batch> {
    let data: Vec<u8> = (0..bytes).map(|i| (i as u64 ^ zxid.0) as u8).collect();
    let change = Change::SetData {
        path: "/x",
        path_hash: 1,
        data: Some(&data),
        version: 1,
    };
    let mut builder = BatchBuilder::default();
    let txn = Txn {
        zxid,
        time_ms: 0,
        session: 1,
        origin: Origin::default(),
        op: Op::Change(change),
    };
    builder.push(&txn).unwrap();
    Arc::new(builder.close(7, Zxid::ZERO, 0, AlignedBuf::with_capacity(4096)))
}

fn small(round: u64) -> EncodedPeerMessage {
    EncodedPeerMessage::new(&ZabMessage::Append {
        epoch: 1,
        committed: Zxid::ZERO,
        round,
        batch: None,
    })
}

/// Returns whether `frame` carries `message`. A batch that has crossed in fragments is part of the
/// fields.
fn carries(frame: &PeerFrame, message: &EncodedPeerMessage) -> bool {
    let batch = frame.batch.as_ref().map_or(&[][..], |batch| batch.bytes());
    [&frame.fields[..], batch].concat() == message.to_frame()[4..]
}

fn sealed(keys: &mut SessionKeys, message: &EncodedPeerMessage) -> Vec<u8> {
    let (before, mac) = frame_around(&mut keys.send, &message.head, message.batch_bytes());
    [&before, &message.head[..], message.batch_bytes(), &mac].concat()
}

/// Returns both ends of a TLS session, established over blocking sockets.
fn channels(near: &TcpStream, far: &TcpStream) -> [Option<Box<PeerTlsSession>>; 2] {
    let tls = PeerTlsConfig::without_certificates();
    let mut one = tls.dial();
    let mut other = tls.listen();
    std::thread::scope(|scope| {
        scope.spawn(|| one.complete_handshake(&mut { near }).unwrap());
        other.complete_handshake(&mut { far }).unwrap();
    });
    [one, other].map(|end| Some(Box::new(end)))
}

fn batches_of_every_size_cross_between_two_cores_in_order(host: IoBackend) {
    for with_tls in [false, true] {
        let (near, far) = sockets();
        let [at_two, at_one] = if with_tls {
            channels(&near, &far)
        } else {
            [None, None]
        };
        batches_cross(host, near, far, at_two, at_one);
    }
}

fn the_send_thread_keeps_the_order_while_messages_arrive(host: IoBackend) {
    for with_tls in [false, true] {
        let (near, far) = sockets();
        let [tls_at_two, tls_at_one] = if with_tls {
            channels(&near, &far)
        } else {
            [None, None]
        };
        // The kernel accepts only a part of most sends at once.
        SockRef::from(&near).set_send_buffer_size(16 << 10).unwrap();
        let (at_two, at_one) = keys();
        let mut cores = [core(host, 2), core(host, 1)];
        cores[0].peers.add(PeerLink {
            tls: tls_at_two,
            ..link(1, near, at_two)
        });
        cores[1].peers.add(PeerLink {
            tls: tls_at_one,
            ..link(2, far, at_one)
        });
        for core in &mut cores {
            core.use_send_thread();
            core.run_iteration();
        }
        let mut sent = Vec::new();
        for (round, bytes) in (1..).zip([20_000, 10, 200_000, 5000].repeat(10)) {
            let batch = batch(Zxid::new(1, round), bytes);
            let message = EncodedPeerMessage::append(1, Zxid(5), round.into(), batch);
            for (core, peer) in cores.iter_mut().zip([1, 2]) {
                core.peers.send(peer, message.clone());
                core.run_iteration();
            }
            sent.push(message);
        }
        let deadline = Instant::now() + Duration::from_secs(60);
        while cores.iter().any(|core| core.frames().len() < sent.len()) {
            for core in &mut cores {
                assert!(
                    Instant::now() < deadline && core.down().is_none(),
                    "{:?}",
                    core.down()
                );
                core.run_iteration();
            }
        }
        for core in &cores {
            assert!(core.thread_sends > 0);
            for (frame, message) in core.frames().into_iter().zip(&sent) {
                assert!(carries(frame, message));
            }
        }
    }
}

fn a_link_that_ends_during_a_job_of_the_send_thread_is_released(host: IoBackend) {
    let (mut core, _far, _) = lone(host);
    core.use_send_thread();
    let message = EncodedPeerMessage::append(1, Zxid(5), 0, batch(Zxid::new(1, 1), 8 << 20));
    core.peers.send(1, message);
    core.peers.tick(&mut core.ring, 0);
    core.peers.disconnect(1, "the test ends it");
    core.until(|core| core.peers.conns.is_empty());
    assert_eq!(core.thread_sends, 1);
    assert_eq!(core.down(), Some("the test ends it"));
}

fn batches_cross(
    host: IoBackend,
    near: TcpStream,
    far: TcpStream,
    tls_at_two: Option<Box<PeerTlsSession>>,
    tls_at_one: Option<Box<PeerTlsSession>>,
) {
    // Small socket buffers force many partial sends and receives.
    SockRef::from(&near).set_send_buffer_size(16 << 10).unwrap();
    SockRef::from(&far).set_recv_buffer_size(16 << 10).unwrap();
    let (at_two, at_one) = keys();
    let mut two = core(host, 2);
    let mut one = core(host, 1);
    two.peers.add(PeerLink {
        tls: tls_at_two,
        ..link(1, near, at_two)
    });
    one.peers.add(PeerLink {
        tls: tls_at_one,
        ..link(2, far, at_one)
    });
    two.run_iteration();
    one.run_iteration();
    let chunk = vec![9; 256 << 10];
    let mut sent = Vec::new();
    for (round, bytes) in [10, 5000, 200_000, 8 << 20, 100, 250_000, 60_000]
        .into_iter()
        .enumerate()
    {
        sent.push(EncodedPeerMessage::append(
            1,
            Zxid(5),
            round as u64,
            batch(Zxid::new(1, round as u32), bytes),
        ));
        sent.push(small(round as u64));
        sent.push(EncodedPeerMessage::new(&ZabMessage::SnapshotChunk {
            epoch: 1,
            zxid: Zxid(2),
            offset: 3,
            bytes: &chunk[..bytes.min(256 << 10)],
        }));
    }
    for message in &sent {
        two.peers.send(1, message.clone());
    }
    let deadline = Instant::now() + Duration::from_secs(20);
    while one.frames().len() < sent.len() {
        assert!(
            Instant::now() < deadline,
            "received {} of {} frames",
            one.frames().len(),
            sent.len()
        );
        two.run_iteration();
        one.run_iteration();
    }
    // All were queued before the first send, so the heartbeats have overtaken the data.
    sent.sort_by_key(|message| message.bytes() != small(0).bytes());
    for (frame, message) in one.frames().into_iter().zip(&sent) {
        assert!(carries(frame, message));
    }
    assert!(two.down().is_none() && one.down().is_none());
    two.until(|core| core.peers.conns.iter().all(|(_, conn)| !conn.sending));
    let held = sent
        .iter()
        .filter_map(|message| message.batch.as_ref())
        .all(|batch| Arc::strong_count(batch) == 1);
    assert!(held, "sent batches are released");
}

fn a_batch_is_sent_from_its_own_memory(host: IoBackend) {
    let (mut core, _far, _keys) = lone(host);
    let message = EncodedPeerMessage::append(1, Zxid(5), 1, batch(Zxid::begin(1), 50_000));
    core.peers.send(1, small(0));
    core.peers.send(1, message.clone());
    core.peers.send(1, small(1));
    let (_, conn) = core.peers.conns.iter_mut().next().unwrap();
    let messages = conn.begin_send(0, SILENCE_MS).unwrap();
    let pieces = conn.sealer.lock().seal(messages);
    let [
        SendBuffer::Own(_),
        SendBuffer::Batch(batch),
        SendBuffer::Own(_),
    ] = &pieces[..]
    else {
        panic!("{} pieces", pieces.len())
    };
    assert!(Arc::ptr_eq(batch, message.batch.as_ref().unwrap()));
}

fn what_a_peer_sends_in_crumbs_arrives_whole(host: IoBackend) {
    let (mut core, mut far, mut keys) = lone(host);
    let messages = [
        small(1),
        EncodedPeerMessage::append(1, Zxid(5), 2, batch(Zxid::begin(1), 3000)),
        small(3),
    ];
    for byte in messages
        .iter()
        .flat_map(|message| sealed(&mut keys, message))
        .collect::<Vec<_>>()
        .chunks(101)
    {
        far.write_all(byte).unwrap();
        core.run_iteration();
    }
    core.until(|core| core.frames().len() == 3);
    assert!(
        core.frames()[1]
            .batch
            .as_ref()
            .is_some_and(|batch| batch.bytes() == messages[1].batch_bytes())
    );
}

fn a_broken_seal_and_a_stream_that_ends_take_the_link_down(host: IoBackend) {
    let (mut core, mut far, mut keys) = lone(host);
    let mut bytes = sealed(&mut keys, &small(1));
    bytes.extend(sealed(&mut keys, &small(2)));
    *bytes.last_mut().unwrap() ^= 1;
    far.write_all(&bytes).unwrap();
    core.until(|core| core.down().is_some());
    assert!(
        core.down().unwrap().contains("MAC") && core.frames().len() == 1,
        "the frame before the corrupt one is delivered"
    );
    assert!(matches!(
        core.incoming[..],
        [
            PeerEvent::Up { peer: 1, .. },
            PeerEvent::Message { .. },
            PeerEvent::Down { peer: 1, .. }
        ]
    ));
    core.until(|core| core.peers.conns.is_empty());
    assert_eq!(far.read(&mut [0; 10]).unwrap(), 0);

    let (mut core, far, _keys) = lone(host);
    drop(far);
    core.until(|core| core.peers.conns.is_empty());
    assert_eq!(core.down(), Some("connection closed by the peer"));
}

fn an_idle_link_lives_and_a_silent_one_does_not(host: IoBackend) {
    let (near, far) = sockets();
    let (at_two, at_one) = keys();
    let mut two = core(host, 2);
    let mut one = core(host, 1);
    two.peers.add(link(1, near, at_two));
    one.peers.add(link(2, far, at_one));
    for ms in (0..10 * SILENCE_MS).step_by(20) {
        two.now_ms = ms;
        one.now_ms = ms;
        two.run_iteration();
        one.run_iteration();
        assert!(two.peers.deadline_ms() <= ms + SILENCE_MS);
    }
    assert!(
        two.down().is_none() && one.down().is_none(),
        "pings keep it alive"
    );
    assert!(
        two.frames().is_empty() && one.frames().is_empty(),
        "pings are not delivered as messages"
    );
    let from_ms = two.now_ms;
    while two.down().is_none() {
        two.now_ms += 20;
        two.run_iteration();
        assert!(two.now_ms <= from_ms + 2 * SILENCE_MS);
    }
    assert!(two.now_ms >= from_ms + SILENCE_MS - 40 && two.down().unwrap().contains("timed out"));
}

fn time_in_which_we_slept_ourselves_is_not_held_against_peers(host: IoBackend) {
    let (mut core, _far, _keys) = lone(host);
    core.now_ms += 50 * SILENCE_MS;
    core.run_iteration();
    assert!(core.down().is_none());
}

fn a_new_link_takes_the_place_of_the_old_one(host: IoBackend) {
    let (mut core, _far, _keys) = lone(host);
    core.peers.send(
        1,
        EncodedPeerMessage::append(1, Zxid(5), 2, batch(Zxid::begin(1), 8 << 20)),
    );
    core.run_iteration();
    let (near, mut new_far) = sockets();
    let (at_two, _) = keys();
    let (mut same, _) = keys();
    core.peers.add(link(1, near, at_two));
    core.peers.send(1, small(7));
    core.run_iteration();
    assert!(
        matches!(core.incoming[1..], [PeerEvent::Down { peer: 1, .. }]),
        "`Up` is held until the iteration after `Down`"
    );
    core.peers.send(1, small(7));
    core.run_iteration();
    core.peers.send(1, small(8));
    core.run_iteration();
    core.run_iteration();
    assert!(matches!(
        core.incoming[1..],
        [
            PeerEvent::Down { peer: 1, .. },
            PeerEvent::Up { peer: 1, .. }
        ]
    ));
    let expected = sealed(&mut same, &small(8));
    let mut came = vec![0; expected.len()];
    new_far.read_exact(&mut came).unwrap();
    assert!(
        came == expected,
        "messages for the old link are not sent on the new one"
    );
    core.until(|core| core.peers.conns.len() == 1);
}

fn a_disconnected_peer_says_nothing_more(host: IoBackend) {
    let (mut core, mut far, mut keys) = lone(host);
    far.write_all(&[sealed(&mut keys, &small(1)), sealed(&mut keys, &small(2))].concat())
        .unwrap();
    core.handle_some();
    assert!(matches!(
        core.peers.next_peer_event(),
        Some(PeerEvent::Message { peer: 1, .. })
    ));
    core.peers.disconnect(1, "malformed message");
    core.peers.send(1, small(3));
    assert!(matches!(
        core.peers.next_peer_event(),
        Some(PeerEvent::Down { peer: 1, .. })
    ));
    assert!(core.peers.next_peer_event().is_none());
    core.until(|core| core.peers.conns.is_empty());
}

fn nothing_more_is_received_until_the_events_are_taken(host: IoBackend) {
    let (mut core, mut far, mut keys) = lone(host);
    far.write_all(&sealed(&mut keys, &small(1))).unwrap();
    core.handle_some();
    core.peers.tick(&mut core.ring, 0);
    let receives = |core: &PeerTestCore| core.peers.conns.iter().any(|(_, conn)| conn.receiving);
    assert!(!receives(&core));
    assert!(core.peers.next_peer_event().is_some());
    core.peers.tick(&mut core.ring, 0);
    assert!(receives(&core));
}

fn a_peer_that_takes_nothing_loses_its_link(host: IoBackend) {
    let (mut core, _far, _keys) = lone(host);
    let message = EncodedPeerMessage::append(1, Zxid(5), 2, batch(Zxid::begin(1), 8 << 20));
    for _ in 0..PEER_QUEUE_BYTES_MAX / message.bytes() {
        core.peers.send(1, message.clone());
        core.run_iteration();
    }
    assert!(core.down().is_none());
    // The socket has taken a part of the first message.
    for _ in 0..2 {
        core.peers.send(1, message.clone());
    }
    core.run_iteration();
    assert!(
        core.down()
            .is_some_and(|why| why.contains("send queue is full"))
    );
    core.until(|core| core.peers.conns.is_empty());
    assert_eq!(Arc::strong_count(message.batch.as_ref().unwrap()), 1);
}

fn a_ring_that_goes_while_a_link_is_busy_gives_its_memory_back(host: IoBackend) {
    let (mut core, _far, _keys) = lone(host);
    // The ring sends a batch of this size from its own memory.
    let message = EncodedPeerMessage::append(1, Zxid(5), 2, batch(Zxid::begin(1), 50_000));
    for _ in 0..400 {
        core.peers.send(1, message.clone());
        core.run_iteration();
    }
    let holders = || Arc::strong_count(message.batch.as_ref().unwrap());
    drop(core.peers);
    assert!(holders() > 1, "a send is in flight");
    drop(core.ring);
    assert_eq!(holders(), 1);
}
