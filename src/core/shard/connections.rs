//! A shard's connection table: accepting, closing and borrowing connections, flushing their output, and tracking their total memory.

use super::backlog::PIECE_BYTES;
use super::conn::{Conn, Phase};
use super::meter::COUNTS;
use super::notices::Limit;
use super::{Action, Census, Replica};
use crate::conn_id::ConnId;
use crate::handoff::message::Up;
use std::fmt::Display;
use std::net::SocketAddr;

/// Dropping one watch takes about 0.1 us.
const WATCHES_DROPPED_PER_TURN: usize = 5000;
/// Connections flushed per loop iteration for watch events alone. Each costs about 10 us in the kernel, which delays responses.
const TOLD_PER_TURN: usize = 200;
/// Sending this many bytes costs as much as flushing one more connection.
const BYTES_PER_TOLD: usize = 8 << 10;

impl Replica {
    /// Registers a new socket. Returns `None` if the caller must close it: a connection limit is reached or the server is stopping.
    pub fn accept(&mut self, peer: SocketAddr, census: Census, entropy: [u8; 16]) -> Option<ConnId> {
        if self.leaving.is_some() {
            return None;
        }
        if let Some(why) = self.refusal(peer, census) {
            self.figures.connections_rejected += 1;
            self.notice(Limit::Connections, peer, || format!("connection rejected: {why}"));
            return None;
        }
        let slot = self.free.pop().unwrap_or_else(|| {
            self.conns.push(None);
            self.generations.push(0);
            (self.conns.len() - 1) as u32
        });
        let id = ConnId::new(slot, self.generations[slot as usize]);
        self.conns[slot as usize] = Some(Box::new(Conn::new(id, peer, entropy, self.now_ms)));
        self.handshaking.push_back((self.now_ms + self.config.handshake_timeout_ms, id));
        self.figures.connections += 1;
        Some(id)
    }

    /// Returns the connection limit that a new connection would exceed, if any.
    fn refusal(&self, peer: SocketAddr, census: Census) -> Option<String> {
        let config = &self.config;
        let exempt = config.loopback_exempt && peer.ip().to_canonical().is_loopback();
        let per_address = if exempt { 0 } else { config.connections_per_address_max };
        if per_address > 0 && census.from_address >= per_address {
            return Some(format!("too many connections from this address (maxClientCnxns {per_address})"));
        }
        let most = config.connections_max;
        (most > 0 && census.total >= most).then(|| format!("too many connections (maxCnxns {most})"))
    }

    /// Reports that the socket is closed.
    pub fn closed(&mut self, id: ConnId) {
        let Some(conn) = self.take(id) else { return };
        self.forget(&conn);
        self.weigh(&conn, u64::wrapping_sub);
        self.generations[id.slot()] = self.generations[id.slot()].wrapping_add(1);
        self.free.push(id.slot() as u32);
        self.figures.connections -= 1;
    }

    /// Releases a connection's resources. Its session is detached at once and its watches, which no longer fire, are dropped incrementally.
    /// Pending session activity is still reported.
    fn forget(&mut self, conn: &Conn) {
        self.end_attaching(conn);
        if conn.touched {
            Up::Touch { session: conn.session }.encode(&mut self.submits);
        }
        if self.sessions.get(&conn.session) == Some(&conn.id) {
            self.sessions.remove(&conn.session);
        }
        self.delivery.withheld.remove(&conn.id);
        self.departed.push_back(conn.id);
        self.drop_watches();
        self.figures.outstanding -= conn.pending.len() as u64;
        self.orphan(conn);
        if conn.backlog.awaits() {
            self.long_reads.forget(conn.id);
        }
    }

    /// Drops watches of closed connections, up to this loop iteration's budget.
    pub(super) fn drop_watches(&mut self) {
        while let Some(conn) = self.departed.front().copied() {
            self.watches_dropped += self.watches.drop_conn(conn, WATCHES_DROPPED_PER_TURN - self.watches_dropped);
            if self.watches.watched_by(conn) > 0 {
                return;
            }
            self.departed.pop_front();
        }
    }

    pub(super) fn close(&mut self, conn: &mut Conn) {
        if conn.phase != Phase::Closing {
            self.forget(conn);
            conn.drop_requests();
            conn.phase = Phase::Closing;
            self.actions.push_back(Action::Close(conn.id));
        }
    }

    /// Closes a connection whose TLS layer failed, and logs the reason.
    pub fn refuse(&mut self, id: ConnId, why: &dyn Display) {
        self.with_conn(id, |replica, conn| {
            replica.figures.handshakes_failed += 1;
            if let Some(audit) = &mut replica.audit {
                audit.refuses(conn, "handshake", None);
            }
            replica.notice(Limit::Tls, conn.peer, || format!("closing connection: {why}"));
            replica.close(conn);
        });
    }

    fn take(&mut self, id: ConnId) -> Option<Box<Conn>> {
        let slot = self.conns.get_mut(id.slot())?;
        if slot.as_ref()?.id == id { slot.take() } else { None }
    }

    pub(super) fn conn_mut(&mut self, id: ConnId) -> Option<&mut Conn> {
        self.conns.get_mut(id.slot())?.as_deref_mut().filter(|conn| conn.id == id)
    }

    fn put(&mut self, conn: Box<Conn>) {
        let slot = conn.id.slot();
        debug_assert!(self.conns[slot].is_none());
        self.conns[slot] = Some(conn);
    }

    /// Runs `f` on the connection if it still exists, then schedules a flush of any output.
    pub(super) fn with_conn(&mut self, id: ConnId, f: impl FnOnce(&mut Replica, &mut Conn)) {
        let Some(mut conn) = self.take(id) else { return };
        self.weigh(&conn, u64::wrapping_sub);
        f(self, &mut conn);
        self.weigh(&conn, u64::wrapping_add);
        self.queue_flush(&mut conn);
        self.put(conn);
    }

    /// Subtracts the connection's memory from the shard's totals before it is modified, or adds it back afterwards.
    fn weigh(&mut self, conn: &Conn, change: fn(u64, u64) -> u64) {
        self.figures.unparsed_bytes = change(self.figures.unparsed_bytes, conn.unparsed() as u64);
        self.figures.queued_bytes = change(self.figures.queued_bytes, conn.queued() as u64);
        self.figures.held_bytes = change(self.figures.held_bytes, conn.held() as u64);
    }

    /// Schedules a flush. Connections with responses go before those that have only watch events.
    fn queue_flush(&mut self, conn: &mut Conn) {
        if !conn.wants_flush() {
            return;
        }
        if conn.backlog.is_empty() && conn.event_bytes < conn.output.len() {
            conn.flush_queued = true;
            self.actions.push_back(Action::Flush(conn.id));
        } else if !std::mem::replace(&mut conn.hears_later, true) {
            self.hearing.push_back(conn.id);
        }
    }

    /// Returns the next low-priority flush, within this loop iteration's budget.
    pub(super) fn next_to_hear(&mut self) -> Option<Action> {
        while self.told < TOLD_PER_TURN
            && let Some(id) = self.hearing.pop_front()
        {
            let Some(conn) = self.conn_mut(id) else { continue };
            conn.hears_later = false;
            // The events may already have been sent with a response.
            if conn.wants_flush() {
                let bytes = conn.unsent().min(PIECE_BYTES);
                self.told += 1 + bytes / BYTES_PER_TOLD;
                return Some(Action::Flush(id));
            }
        }
        self.told = 0;
        None
    }

    /// Takes the next bytes to send. The connection yields no more output until `sent` is called.
    pub fn take_output(&mut self, id: ConnId) -> Vec<u8> {
        let Some(conn) = self.conn_mut(id) else { return Vec::new() };
        let (before, output, after) = (conn.unsent(), conn.take_output(), conn.unsent());
        self.figures.queued_bytes = self.figures.queued_bytes + after as u64 - before as u64;
        if COUNTS && !output.is_empty() {
            self.figures.response_bytes += output.len() as u64;
            self.figures.response_sizes.record(output.len() as u64);
        }
        output
    }

    /// Returns whether more output follows the bytes in flight.
    pub fn has_output(&self, id: ConnId) -> bool {
        self.conn(id).is_some_and(|conn| conn.unsent() > conn.in_flight)
    }

    /// Takes all remaining output of a closing connection, for hosts whose sockets accept any amount.
    pub fn take_last_output(&mut self, id: ConnId) -> Vec<u8> {
        std::iter::repeat_with(|| self.take_output(id)).take_while(|piece| !piece.is_empty()).flatten().collect()
    }

    /// Reports that the kernel has accepted the bytes from `take_output`, and recycles their buffer.
    pub fn sent(&mut self, id: ConnId, mut buffer: Vec<u8>) {
        if self.spare_outputs.len() < 64 && buffer.capacity() <= 256 << 10 {
            buffer.clear();
            self.spare_outputs.push(buffer);
        }
        self.with_conn(id, |replica, conn| {
            conn.in_flight = 0;
            replica.run(conn);
        });
    }

    /// Gives the connection a recycled output buffer if it has none.
    pub(super) fn lend_output(&mut self, conn: &mut Conn) {
        if conn.output.capacity() == 0 {
            conn.output = self.spare_outputs.pop().unwrap_or_default();
        }
    }
}
