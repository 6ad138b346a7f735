//! One shard's client sockets: armed receives, sends in flight and graceful close.
//!
//! ```text
//! Open ── close ──> Flushing ── output sent ──> Draining ── client closes, or 1 s ──> removed
//!   └── client closes, or an error ──> Broken ──────── last completion ─────────────> removed
//! ```
//!
//! While draining, our side is shut down for writing and further input is discarded: closing a
//! socket with unread bytes resets the connection and may destroy a response in transit. A
//! descriptor is closed only after all operations on it have completed.

use crate::os::sys;
use crate::receive_window::{ReceiveBudget, ReceiveWindow};
use crate::ring::{IoRing, SocketToken};
use falconer_core::conn_id::ConnId;
use falconer_wire::limits::SMALL_SHARE;
use socket2::SockRef;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Shutdown};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

/// Time allowed for a graceful close.
const CLOSE_MS: u64 = 1000;
/// Further time for the response to a four-letter command, which can be many megabytes and has no
/// length field to reveal a truncation.
const SLOW_RESPONSE_MS: u64 = 60_000;
/// Responses that may use that time at once. This bounds the memory that clients hold by not
/// reading.
const SLOW_RESPONSES_MAX: usize = 4;
/// A socket is registered with the ring after this many sends without input, which means that it
/// streams events. Others are not: they gain nothing measurable, and when the process crashes, the
/// kernel closes registered sockets about 30 ms later.
const REGISTERING_SEND: u8 = 8;
/// Interval between reviews of the receive windows that have grown.
const WINDOW_REVIEW_MS: u64 = 1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SocketPhase {
    Open,
    Flushing,
    Draining,
    Broken,
}

struct ClientSocket {
    fd: OwnedFd,
    conn: ConnId,
    address: IpAddr,
    phase: SocketPhase,
    /// A receive is in flight.
    armed: bool,
    /// A receive should be in flight. False while the connection is paused.
    wanted: bool,
    /// A send is in flight.
    sending: bool,
    /// Saturates.
    sends_since_input: u8,
    /// The client has closed its sending side.
    ended: bool,
    /// A four-letter command awaits its response, which is sent even if the client has closed its
    /// sending side.
    awaits_four_letter_response: bool,
    /// `None` if the kernel sizes the receive buffer.
    window: Option<Box<ReceiveWindow>>,
}

/// A closed socket's connection and client address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ClosedSocket {
    pub conn: ConnId,
    pub address: IpAddr,
}

/// The sockets of one shard, indexed by connection slot.
#[derive(Default)]
pub(super) struct ClientSockets {
    slots: Vec<Option<ClientSocket>>,
    /// Connections whose receive has ended without an error, such as for lack of buffers. Rearmed
    /// at the end of the iteration.
    rearm: Vec<ConnId>,
    /// Clients that closed their sending side in this iteration.
    ended: Vec<ConnId>,
    /// Closing connections in the order of their deadline.
    deadlines: VecDeque<(u64, ConnId)>,
    /// Connections that were still sending a four-letter response at that deadline, each with its
    /// extended deadline.
    slow_responses: Vec<(u64, ConnId)>,
    /// Paused connections, with the bytes that each had exchanged at the last check.
    paused: BTreeMap<ConnId, u64>,
    /// Connections with a long send in flight, with the bytes that each had acknowledged at the
    /// last check.
    long_sends: BTreeMap<ConnId, Option<u64>>,
    gone: Vec<ClosedSocket>,
    receive_budget: Option<Arc<ReceiveBudget>>,
    /// Connections whose receive windows have grown, and the time of their next review.
    grown: BTreeSet<ConnId>,
    review_ms: u64,
}

fn token(conn: ConnId) -> SocketToken {
    SocketToken {
        slot: conn.slot() as u32,
        generation: (conn.0 >> 32) as u32,
    }
}

impl ClientSockets {
    pub(super) fn new(receive_budget: Option<Arc<ReceiveBudget>>) -> ClientSockets {
        ClientSockets {
            receive_budget,
            ..ClientSockets::default()
        }
    }

    /// Takes ownership of a new connection's socket and starts receiving.
    pub(super) fn insert(&mut self, ring: &mut IoRing, conn: ConnId, fd: OwnedFd, address: IpAddr) {
        let slot = conn.slot();
        if slot >= self.slots.len() {
            self.slots.resize_with(slot + 1, || None);
        }
        assert!(
            self.slots[slot].is_none(),
            "a slot is used again only after its socket is gone"
        );
        let budget = self.receive_budget.as_ref();
        let window = budget.and_then(|budget| ReceiveWindow::new(&fd, budget));
        ring.receive(fd.as_raw_fd(), token(conn));
        let phase = SocketPhase::Open;
        let socket = ClientSocket {
            fd,
            conn,
            address,
            phase,
            armed: true,
            wanted: true,
            sending: false,
            sends_since_input: 0,
            ended: false,
            awaits_four_letter_response: false,
            window: window.map(Box::new),
        };
        self.slots[slot] = Some(socket);
    }

    /// Returns the socket of an operation. A socket is kept until its last completion.
    fn of(&mut self, of: SocketToken) -> &mut ClientSocket {
        let socket = self.slots[of.slot as usize]
            .as_mut()
            .expect("a socket outlives its operations");
        assert_eq!(
            token(socket.conn).generation & 0x0fff_ffff,
            of.generation,
            "a socket outlives its operations"
        );
        socket
    }

    /// Returns the socket of a connection, unless it has been closed.
    fn get(&mut self, conn: ConnId) -> Option<&mut ClientSocket> {
        self.slots
            .get_mut(conn.slot())?
            .as_mut()
            .filter(|socket| socket.conn == conn)
    }

    // ---- completions

    /// Handles received bytes. Returns their connection, or `None` if they must be discarded.
    pub(super) fn received(&mut self, of: SocketToken, more: bool) -> Option<ConnId> {
        let socket = self.of(of);
        socket.armed = more;
        socket.sends_since_input = 0;
        let conn = socket.conn;
        let open = socket.phase == SocketPhase::Open;
        if !more {
            self.rearm.push(conn);
        }
        open.then_some(conn)
    }

    /// Counts received bytes towards the connection's receive window.
    #[inline]
    pub(super) fn size_window(&mut self, conn: ConnId, bytes: usize) {
        if let Some(socket) = self.get(conn)
            && let Some(window) = &mut socket.window
            && window.on_received(&socket.fd, bytes)
        {
            self.grown.insert(conn);
        }
    }

    /// Handles the end of a receive. `errno` is 0 at the end of the stream.
    pub(super) fn receive_ended(&mut self, of: SocketToken, errno: i32) {
        let socket = self.of(of);
        socket.armed = false;
        let conn = socket.conn;
        match errno {
            libc::ENOBUFS | libc::ECANCELED => self.rearm.push(conn),
            0 => {
                socket.ended = true;
                self.ended.push(conn);
            }
            _ => self.abort(conn),
        }
        self.release_if_idle(conn);
    }

    /// Handles a completed send. Returns the connection if its socket still exists.
    pub(super) fn sent(&mut self, of: SocketToken, errno: i32) -> Option<ConnId> {
        let socket = self.of(of);
        socket.sending = false;
        let conn = socket.conn;
        let is_open = socket.phase == SocketPhase::Open;
        self.long_sends.remove(&conn);
        if is_open && errno == 0 {
            return Some(conn);
        }
        if errno != 0 {
            self.abort(conn);
        }
        self.release_if_idle(conn);
        self.get(conn).map(|socket| socket.conn)
    }

    // ---- commands

    /// Returns true if a send can be started on this connection.
    pub(super) fn may_send(&mut self, conn: ConnId) -> bool {
        self.get(conn).is_some_and(|socket| {
            !socket.sending && matches!(socket.phase, SocketPhase::Open | SocketPhase::Flushing)
        })
    }

    /// Starts a send. `may_send` must have returned true.
    pub(super) fn send(&mut self, ring: &mut IoRing, conn: ConnId, bytes: Vec<u8>) {
        let socket = self.get(conn).expect("the caller checked `may_send`");
        assert!(!socket.sending, "one send at a time");
        socket.sending = true;
        socket.sends_since_input = socket.sends_since_input.saturating_add(1);
        if socket.sends_since_input == REGISTERING_SEND {
            ring.register_socket(socket.fd.as_raw_fd(), token(conn));
        }

        let is_long = bytes.len() as u64 > SMALL_SHARE;
        ring.send(socket.fd.as_raw_fd(), token(conn), bytes);
        if is_long {
            self.long_sends.insert(conn, None);
        }
    }

    /// Stops receiving.
    pub(super) fn pause(&mut self, ring: &mut IoRing, conn: ConnId) {
        self.paused.insert(conn, 0);
        if let Some(socket) = self.get(conn)
            && std::mem::replace(&mut socket.wanted, false)
            && socket.armed
        {
            ring.cancel_receive(token(conn));
        }
    }

    /// Resumes receiving.
    pub(super) fn resume(&mut self, conn: ConnId) {
        self.paused.remove(&conn);
        if let Some(socket) = self.get(conn) {
            socket.wanted = true;
            self.rearm.push(conn);
        }
    }

    /// Records that the connection awaits the response to a four-letter command.
    pub(super) fn on_four_letter_command(&mut self, conn: ConnId) {
        if let Some(socket) = self.get(conn) {
            socket.awaits_four_letter_response = true;
        }
    }

    /// Closes the connection once its output has been sent.
    pub(super) fn close(&mut self, conn: ConnId, now_ms: u64) {
        if let Some(socket) = self.get(conn)
            && socket.phase == SocketPhase::Open
        {
            socket.phase = SocketPhase::Flushing;
            self.deadlines.push_back((now_ms + CLOSE_MS, conn));
        }
    }

    /// Closes the connection without waiting for a send in flight.
    pub(super) fn close_now(&mut self, conn: ConnId) {
        if let Some(socket) = self.get(conn) {
            // A reset frees the kernel's buffers too. If this fails, the socket is already closed.
            let _ = SockRef::from(&socket.fd).set_linger(Some(Duration::ZERO));
        }
        self.abort(conn);
        self.release_if_idle(conn);
    }

    /// Returns true if the connection is closing and has no send in flight.
    pub(super) fn is_flushing(&mut self, conn: ConnId) -> bool {
        self.get(conn)
            .is_some_and(|socket| socket.phase == SocketPhase::Flushing && !socket.sending)
    }

    /// Returns true if every connection has finished sending.
    pub(super) fn are_all_flushed(&self) -> bool {
        self.slots
            .iter()
            .flatten()
            .all(|socket| matches!(socket.phase, SocketPhase::Draining | SocketPhase::Broken))
    }

    /// Shuts down the sending side of a closing connection after its last output, and waits for the
    /// client to close.
    pub(super) fn flushed(&mut self, conn: ConnId) {
        let Some(socket) = self.get(conn) else { return };
        socket.phase = SocketPhase::Draining;
        socket.wanted = true;
        // This fails only if the connection is already closed, which its receive reports.
        let _ = SockRef::from(&socket.fd).shutdown(Shutdown::Write);
        if !socket.armed && !socket.ended {
            self.rearm.push(conn);
        }
        self.release_if_idle(conn);
    }

    /// Shuts the socket down, which makes its pending operations complete with errors.
    fn abort(&mut self, conn: ConnId) {
        let Some(socket) = self.get(conn) else { return };
        socket.phase = SocketPhase::Broken;
        // This fails only if the connection is already closed, which also ends the operations.
        let _ = SockRef::from(&socket.fd).shutdown(Shutdown::Both);
    }

    /// Closes the descriptor if the connection is finished and has no operation in flight.
    fn release_if_idle(&mut self, conn: ConnId) {
        let Some(socket) = self.get(conn) else { return };
        let over = socket.phase == SocketPhase::Broken
            || (socket.phase == SocketPhase::Draining && socket.ended);
        if over && !socket.armed && !socket.sending {
            let address = socket.address;
            self.slots[conn.slot()] = None;
            self.gone.push(ClosedSocket { conn, address });
        }
    }

    // ---- once per loop iteration

    /// Returns whether [`ClientSockets::end_iteration`] and [`ClientSockets::take_closed`] have
    /// anything to do.
    pub(super) fn has_deferred_work(&self) -> bool {
        !self.ended.is_empty() || !self.rearm.is_empty() || !self.gone.is_empty()
    }

    /// Closes the connections whose clients have closed their side, and rearms receives. Call after
    /// the iteration's requests are executed and its receive buffers are returned.
    pub(super) fn end_iteration(&mut self, ring: &mut IoRing) {
        for conn in std::mem::take(&mut self.ended) {
            if self.get(conn).is_some_and(|socket| {
                socket.phase == SocketPhase::Open && !socket.awaits_four_letter_response
            }) {
                self.abort(conn);
            }
            self.release_if_idle(conn);
        }
        for conn in std::mem::take(&mut self.rearm) {
            if let Some(socket) = self.get(conn)
                && socket.phase != SocketPhase::Broken
                && socket.wanted
                && !socket.armed
                && !socket.ended
            {
                socket.armed = true;
                ring.receive(socket.fd.as_raw_fd(), token(conn));
            }
            self.release_if_idle(conn);
        }
        for closed in &self.gone {
            ring.unregister_socket(token(closed.conn));
        }
    }

    /// Reports each paused connection whose client has sent or read bytes since the last call.
    pub(super) fn check_paused(&mut self, mut on_progress: impl FnMut(ConnId)) {
        for (conn, bytes_before) in std::mem::take(&mut self.paused) {
            let Some(socket) = self.get(conn) else {
                continue;
            };
            let bytes = sys::bytes_exchanged(&socket.fd);
            self.paused.insert(conn, bytes);
            if bytes > bytes_before {
                on_progress(conn);
            }
        }
    }

    /// Returns how many bytes clients have read since the last call, on the connections that have
    /// had the same long send in flight since then.
    pub(super) fn check_long_sends(&mut self) -> u64 {
        let mut read_bytes = 0;
        for (conn, bytes_before) in &mut self.long_sends {
            let socket = self.slots[conn.slot()]
                .as_ref()
                .expect("a socket outlives its operations");
            let bytes = sys::bytes_acknowledged(&socket.fd);
            read_bytes += bytes.saturating_sub(bytes_before.replace(bytes).unwrap_or(bytes));
        }
        read_bytes
    }

    /// Shrinks the receive windows whose memory is needed, if a review is due.
    pub(super) fn review_windows(&mut self, now_ms: u64) {
        if now_ms < self.review_ms {
            return;
        }
        self.review_ms = now_ms + WINDOW_REVIEW_MS;

        for conn in std::mem::take(&mut self.grown) {
            if let Some(socket) = self.get(conn)
                && let Some(window) = &mut socket.window
                && window.review(&socket.fd, !socket.wanted)
            {
                self.grown.insert(conn);
            }
        }
    }

    /// Returns whether the kernel holds output that the client has had no room for.
    pub(super) fn has_unsent_output(&mut self, conn: ConnId) -> bool {
        self.get(conn)
            .is_some_and(|socket| sys::bytes_unsent(&socket.fd) > 0)
    }

    /// Aborts connections that have missed their close deadline.
    pub(super) fn expire(&mut self, now_ms: u64) {
        for (deadline_ms, conn) in std::mem::take(&mut self.slow_responses) {
            if deadline_ms > now_ms && self.is_sending_four_letter_response(conn) {
                self.slow_responses.push((deadline_ms, conn));
            } else {
                self.abort(conn);
                self.release_if_idle(conn);
            }
        }
        while let Some((_, conn)) = self
            .deadlines
            .pop_front_if(|(deadline_ms, _)| *deadline_ms <= now_ms)
        {
            if self.slow_responses.len() < SLOW_RESPONSES_MAX
                && self.is_sending_four_letter_response(conn)
            {
                self.slow_responses.push((now_ms + SLOW_RESPONSE_MS, conn));
            } else {
                self.abort(conn);
                self.release_if_idle(conn);
            }
        }
    }

    fn is_sending_four_letter_response(&mut self, conn: ConnId) -> bool {
        self.get(conn).is_some_and(|socket| {
            socket.awaits_four_letter_response && socket.phase == SocketPhase::Flushing
        })
    }

    /// Returns the connections whose sockets were closed since the last call.
    pub(super) fn take_closed(&mut self) -> Vec<ClosedSocket> {
        std::mem::take(&mut self.gone)
    }
}

#[cfg(test)]
mod tests;
