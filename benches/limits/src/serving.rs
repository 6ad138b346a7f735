//! The event loop of one canned server thread: accepts, receives and sends on one I/O ring. `answers` parses the frames.

use crate::answers::CannedResponder;
use falconer::runtime::Waker;
use falconer::runtime::ring::{IoBackend, IoEvent, IoRing, RECEIVE_BUFFER_BYTES, RECEIVE_BUFFERS, ReceivedBuffer, SocketToken};
use slab::Slab;
use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

/// ENOBUFS: all receive buffers are temporarily in use.
const NO_BUFFERS: i32 = 105;

struct CannedConn {
    socket: TcpStream,
    token: SocketToken,
    greeted: bool,
    /// A partially received frame.
    partial: Vec<u8>,
    /// Responses that wait to be sent. `spare` is the emptied buffer of the last send.
    out: Vec<u8>,
    spare: Vec<u8>,
    sending: bool,
    /// The client has disconnected. The slot is freed once no send is in flight.
    ended: bool,
}

/// The state of one event loop.
pub struct CannedLoop {
    ring: IoRing,
    answers: CannedResponder,
    conns: Slab<CannedConn>,
    accepted: u32,
    /// Connections that have new responses in this loop iteration.
    dirty: Vec<usize>,
}

impl CannedLoop {
    pub fn new(host: IoBackend, answers: CannedResponder) -> io::Result<CannedLoop> {
        let ring = IoRing::new(host, Arc::new(Waker::new()?), RECEIVE_BUFFERS, RECEIVE_BUFFER_BYTES)?;
        Ok(CannedLoop { ring, answers, conns: Slab::new(), accepted: 0, dirty: Vec::new() })
    }

    /// Serves connections until the process exits.
    pub fn run(mut self, listener: &TcpListener) -> io::Result<()> {
        self.ring.accept(listener.as_raw_fd());
        let mut events = Vec::new();
        loop {
            self.ring.enter(Some(Duration::from_secs(1)))?;
            self.ring.reap(&mut events)?;
            for event in events.drain(..) {
                self.take(event, listener);
            }
            while let Some(slot) = self.dirty.pop() {
                self.send(slot);
            }
        }
    }

    fn take(&mut self, event: IoEvent, listener: &TcpListener) {
        match event {
            IoEvent::Accepted { socket, more, .. } => {
                self.open(socket);
                if !more {
                    self.ring.accept(listener.as_raw_fd());
                }
            }
            IoEvent::AcceptEnded { errno, .. } => {
                eprintln!("canned-server: cannot accept a connection: {}", io::Error::from_raw_os_error(errno));
                std::thread::sleep(Duration::from_millis(10));
                self.ring.accept(listener.as_raw_fd());
            }
            IoEvent::Received { token, data, more } => self.received(token, data, more),
            IoEvent::ReceiveEnded { token, errno: NO_BUFFERS } => self.receive(token),
            IoEvent::ReceiveEnded { token, .. } => self.ended(token),
            IoEvent::Sent { token, errno, buffer } => self.sent(token, errno, buffer),
            IoEvent::Bell => {}
            IoEvent::LinkSent { .. } | IoEvent::LinkReceived { .. } => unreachable!("the canned server has no peer links"),
        }
    }

    fn open(&mut self, socket: OwnedFd) {
        let socket = TcpStream::from(socket);
        let entry = self.conns.vacant_entry();
        let token = SocketToken { slot: entry.key() as u32, generation: self.accepted & 0x0fff_ffff };
        self.accepted = self.accepted.wrapping_add(1);
        // If the socket is already closed, the first receive reports it.
        let _ = socket.set_nodelay(true);
        entry.insert(CannedConn {
            socket,
            token,
            greeted: false,
            partial: Vec::new(),
            out: Vec::new(),
            spare: Vec::new(),
            sending: false,
            ended: false,
        });
        self.receive(token);
    }

    fn conn(&mut self, token: SocketToken) -> Option<&mut CannedConn> {
        self.conns.get_mut(token.slot as usize).filter(|conn| conn.token == token && !conn.ended)
    }

    fn receive(&mut self, token: SocketToken) {
        if let Some(conn) = self.conn(token) {
            let socket = conn.socket.as_raw_fd();
            self.ring.receive(socket, token);
        }
    }

    fn received(&mut self, token: SocketToken, data: ReceivedBuffer, more: bool) {
        if let Some(conn) = self.conns.get_mut(token.slot as usize).filter(|conn| conn.token == token && !conn.ended) {
            let fresh = self.ring.bytes(&data);
            let whole = conn.partial.is_empty();
            if !whole {
                conn.partial.extend_from_slice(fresh);
            }
            let bytes = if whole { fresh } else { &conn.partial };
            match self.answers.answer_all(bytes, &mut conn.greeted, &mut conn.out) {
                Ok(taken) if whole => conn.partial.extend_from_slice(&fresh[taken..]),
                Ok(taken) => drop(conn.partial.drain(..taken)),
                // The shutdown ends the receive, which frees the connection.
                Err(_) => drop(conn.socket.shutdown(Shutdown::Both)),
            }
            self.dirty.push(token.slot as usize);
        }
        self.ring.give_back(data);
        if !more {
            self.receive(token);
        }
    }

    fn send(&mut self, slot: usize) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if conn.sending || conn.out.is_empty() || conn.ended {
            return;
        }
        conn.sending = true;
        let buffer = std::mem::replace(&mut conn.out, std::mem::take(&mut conn.spare));
        self.ring.send(conn.socket.as_raw_fd(), conn.token, buffer);
    }

    fn sent(&mut self, token: SocketToken, errno: i32, mut buffer: Vec<u8>) {
        // A slot is not reused while its send is in flight.
        let conn = &mut self.conns[token.slot as usize];
        buffer.clear();
        (conn.sending, conn.spare) = (false, buffer);
        match (conn.ended, errno) {
            (true, _) => drop(self.conns.remove(token.slot as usize)),
            (false, 0) => self.dirty.push(token.slot as usize),
            // The shutdown ends the receive, which frees the connection.
            (false, _) => drop(conn.socket.shutdown(Shutdown::Both)),
        }
    }

    fn ended(&mut self, token: SocketToken) {
        let Some(conn) = self.conn(token) else { return };
        conn.ended = true;
        if !conn.sending {
            self.conns.remove(token.slot as usize);
        }
    }
}
