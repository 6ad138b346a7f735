//! Tests of closing client sockets over loopback: responses arrive intact whatever the client still
//! sends, every close is bounded in time, and a descriptor outlives its operations. The tests stand
//! in for the shard's state machine.

use super::*;
use crate::os::sys::Waker;
use crate::ring::tests::on_each_host;
use crate::ring::{IoBackend, IoEvent};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

on_each_host! {
    an_answer_arrives_whole_though_the_client_goes_on_sending
    a_client_that_has_asked_may_close_its_side_first
    a_client_that_closes_is_let_go_with_a_send_in_flight
    a_client_that_does_not_read_is_cut_off_in_time
    reading_is_noticed_before_a_long_send_completes
    a_four_letter_response_has_longer_to_be_read
    a_paused_connection_receives_nothing_until_it_is_resumed
    a_registered_socket_is_released_and_its_slot_reused
}

struct SocketsFixture {
    ring: IoRing,
    sockets: ClientSockets,
    received: Vec<u8>,
    gone: Vec<ClosedSocket>,
}

const CONN: ConnId = ConnId(7 << 32 | 2);

fn rig(host: IoBackend) -> (SocketsFixture, TcpStream) {
    let ring = IoRing::new(host, Arc::new(Waker::new().unwrap()), 4, 4096).unwrap();
    let mut rig = SocketsFixture {
        ring,
        sockets: ClientSockets::default(),
        received: Vec::new(),
        gone: Vec::new(),
    };
    let client = rig.connect(CONN);
    (rig, client)
}

impl SocketsFixture {
    /// Adds a connection and returns its client's end.
    fn connect(&mut self, conn: ConnId) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client
            .set_read_timeout(Some(Duration::from_secs(5)))
            .unwrap();
        let (server, peer) = listener.accept().unwrap();
        self.sockets
            .insert(&mut self.ring, conn, server.into(), peer.ip());
        client
    }

    /// Runs one loop iteration.
    fn run_iteration(&mut self) {
        let mut events = Vec::new();
        self.ring.enter(Some(Duration::from_millis(10))).unwrap();
        self.ring.reap(&mut events).unwrap();
        for event in events {
            match event {
                IoEvent::Received { token, data, more } => {
                    if self.sockets.received(token, more).is_some() {
                        self.received.extend_from_slice(self.ring.bytes(&data));
                    }
                    self.ring.recycle(data);
                    if self.received == b"srvr" {
                        self.sockets.on_four_letter_command(CONN);
                    }
                }
                IoEvent::ReceiveEnded { token, errno } => self.sockets.receive_ended(token, errno),
                IoEvent::Sent { token, errno, .. } => {
                    let conn = self.sockets.sent(token, errno);
                    if conn.is_some_and(|conn| self.sockets.is_flushing(conn)) {
                        self.sockets.flushed(CONN);
                    }
                }
                _ => {}
            }
        }
        self.sockets.end_iteration(&mut self.ring);
        self.gone.extend(self.sockets.take_closed());
    }

    fn until(&mut self, done: impl Fn(&SocketsFixture) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(5);
        while !done(self) {
            assert!(Instant::now() < deadline, "timed out");
            self.run_iteration();
        }
    }

    fn is_gone(&self) -> bool {
        self.gone.iter().any(|gone| gone.conn == CONN)
    }
}

fn an_answer_arrives_whole_though_the_client_goes_on_sending(host: IoBackend) {
    let (mut rig, mut client) = rig(host);
    client.write_all(b"ruok").unwrap();
    rig.until(|rig| rig.received == b"ruok");
    let answer = vec![b'x'; 3 << 20];
    rig.sockets.close(CONN, 0);
    assert!(rig.sockets.may_send(CONN));
    rig.sockets.send(&mut rig.ring, CONN, answer.clone());
    client.write_all(b"\nand more that nobody reads").unwrap();
    let reading = std::thread::spawn(move || {
        let mut got = Vec::new();
        client.read_to_end(&mut got).unwrap();
        got
    });
    rig.until(SocketsFixture::is_gone);
    assert!(reading.join().unwrap() == answer);
    assert_eq!(rig.received, b"ruok", "input after the close is discarded");
}

fn a_client_that_has_asked_may_close_its_side_first(host: IoBackend) {
    let (mut rig, mut client) = rig(host);
    client.write_all(b"srvr").unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    rig.until(|rig| !rig.received.is_empty());
    for _ in 0..5 {
        rig.run_iteration();
    }
    assert!(!rig.is_gone());
    rig.sockets.close(CONN, 0);
    rig.sockets.send(&mut rig.ring, CONN, b"fine".to_vec());
    rig.until(SocketsFixture::is_gone);
    let mut got = String::new();
    client.read_to_string(&mut got).unwrap();
    assert_eq!(got, "fine");
}

fn a_client_that_closes_is_let_go_with_a_send_in_flight(host: IoBackend) {
    let (mut rig, client) = rig(host);
    rig.sockets.send(&mut rig.ring, CONN, vec![0; 32 << 20]);
    rig.run_iteration();
    drop(client);
    rig.until(SocketsFixture::is_gone);
    assert!(!rig.sockets.may_send(CONN));
}

fn a_client_that_does_not_read_is_cut_off_in_time(host: IoBackend) {
    let (mut rig, _client) = rig(host);
    rig.sockets.send(&mut rig.ring, CONN, vec![0; 32 << 20]);
    rig.sockets.close(CONN, 100);
    rig.run_iteration();
    rig.sockets.expire(100 + CLOSE_MS - 1);
    rig.run_iteration();
    assert!(!rig.is_gone());
    rig.sockets.expire(100 + CLOSE_MS);
    rig.until(SocketsFixture::is_gone);
}

fn reading_is_noticed_before_a_long_send_completes(host: IoBackend) {
    let (mut rig, mut client) = rig(host);
    rig.sockets.send(&mut rig.ring, CONN, vec![0; 64 << 20]);
    assert_eq!(rig.sockets.check_long_sends(), 0);

    let mut noticed_bytes = 0;
    while noticed_bytes < 1 << 20 {
        rig.run_iteration();
        assert!(client.read(&mut [0; 64 << 10]).unwrap() > 0);
        noticed_bytes += rig.sockets.check_long_sends();
    }
    assert!(!rig.sockets.may_send(CONN));

    drop(client);
    rig.until(SocketsFixture::is_gone);
    assert_eq!(rig.sockets.check_long_sends(), 0);
}

fn a_four_letter_response_has_longer_to_be_read(host: IoBackend) {
    let (mut rig, _client) = rig(host);
    rig.sockets.on_four_letter_command(CONN);
    rig.sockets.send(&mut rig.ring, CONN, vec![0; 32 << 20]);
    rig.sockets.close(CONN, 0);
    for now_ms in [CLOSE_MS, CLOSE_MS + SLOW_RESPONSE_MS - 1] {
        rig.sockets.expire(now_ms);
        rig.run_iteration();
        assert!(rig.sockets.is_sending_four_letter_response(CONN));
    }
    rig.sockets.expire(CLOSE_MS + SLOW_RESPONSE_MS);
    rig.until(SocketsFixture::is_gone);
}

fn a_paused_connection_receives_nothing_until_it_is_resumed(host: IoBackend) {
    let (mut rig, mut client) = rig(host);
    rig.sockets.pause(&mut rig.ring, CONN);
    rig.run_iteration();
    client.write_all(b"waiting").unwrap();
    rig.run_iteration();
    assert!(rig.received.is_empty());
    rig.sockets.resume(CONN);
    rig.until(|rig| rig.received == b"waiting");
    rig.sockets.pause(&mut rig.ring, CONN);
    rig.sockets.resume(CONN);
    client.write_all(b", again").unwrap();
    rig.until(|rig| rig.received == b"waiting, again");
}

fn a_registered_socket_is_released_and_its_slot_reused(host: IoBackend) {
    let (mut rig, first) = rig(host);
    let exchange_and_close = |rig: &mut SocketsFixture, conn: ConnId, mut client: TcpStream| {
        for number in 0..2 * REGISTERING_SEND {
            rig.sockets.send(&mut rig.ring, conn, vec![number]);
            rig.until(|rig| {
                rig.sockets.slots[conn.slot()]
                    .as_ref()
                    .is_some_and(|socket| !socket.sending)
            });
            let mut byte = [0];
            client.read_exact(&mut byte).unwrap();
            assert_eq!(byte, [number]);
        }
        drop(client);
        rig.until(|rig| rig.gone.iter().any(|gone| gone.conn == conn));
        let ring = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", rig.ring.fd())).unwrap();
        assert!(
            !ring.contains("socket:"),
            "the ring still holds the socket:\n{ring}"
        );
    };
    exchange_and_close(&mut rig, CONN, first);

    let successor = ConnId(CONN.0 + (1 << 32));
    let second = rig.connect(successor);
    exchange_and_close(&mut rig, successor, second);
}
