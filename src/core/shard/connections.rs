//! A shard's connection table: accepting, closing and borrowing connections, flushing their output, and tracking their total memory.

use super::backlog::PIECE_BYTES;
use super::conn::{ClientConn, ConnPhase};
use super::meter::COUNTS;
use super::notices::ClientLimit;
use super::{ConnectionCounts, Shard, ShardAction};
use crate::conn_id::ConnId;
use crate::handoff::message::ToSequencer;
use std::fmt::Display;
use std::net::SocketAddr;

/// Dropping one watch takes about 0.1 us.
const WATCHES_DROPPED_PER_ITERATION: usize = 5000;
/// Connections flushed per loop iteration for watch events alone. Each costs about 10 us in the kernel, which delays responses.
const EVENT_FLUSHES_PER_ITERATION: usize = 200;
/// Sending this many bytes costs as much as flushing one more connection.
const BYTES_PER_EVENT_FLUSH: usize = 8 << 10;

impl Shard {
    /// Registers a new socket. Returns `None` if the caller must close it: a connection limit is reached or the server is stopping.
    pub fn accept(&mut self, peer: SocketAddr, census: ConnectionCounts, entropy: [u8; 16]) -> Option<ConnId> {
        if self.leaving.is_some() {
            return None;
        }
        if let Some(why) = self.rejection_reason(peer, census) {
            self.stats.connections_rejected += 1;
            self.log_limit(ClientLimit::Connections, peer, || format!("connection rejected: {why}"));
            return None;
        }
        let slot = self.free.pop().unwrap_or_else(|| {
            self.conns.push(None);
            self.generations.push(0);
            (self.conns.len() - 1) as u32
        });
        let id = ConnId::new(slot, self.generations[slot as usize]);
        self.conns[slot as usize] = Some(Box::new(ClientConn::new(id, peer, entropy, self.now_ms)));
        self.handshaking.push_back((self.now_ms + self.config.handshake_timeout_ms, id));
        self.stats.connections += 1;
        Some(id)
    }

    /// Returns the connection limit that a new connection would exceed, if any.
    fn rejection_reason(&self, peer: SocketAddr, census: ConnectionCounts) -> Option<String> {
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
        self.account_memory(&conn, u64::wrapping_sub);
        self.generations[id.slot()] = self.generations[id.slot()].wrapping_add(1);
        self.free.push(id.slot() as u32);
        self.stats.connections -= 1;
    }

    /// Releases a connection's resources. Its session is detached at once and its watches, which no longer fire, are dropped incrementally.
    /// Pending session activity is still reported.
    fn forget(&mut self, conn: &ClientConn) {
        self.end_attaching(conn);
        if conn.touched {
            ToSequencer::Touch { session: conn.session }.encode(&mut self.submits);
        }
        if self.sessions.get(&conn.session) == Some(&conn.id) {
            self.sessions.remove(&conn.session);
        }
        self.delivery.withheld.remove(&conn.id);
        self.departed.push_back(conn.id);
        self.drop_watches();
        self.stats.outstanding -= conn.pending.len() as u64;
        self.orphan(conn);
        if conn.backlog.awaits() {
            self.long_reads.forget(conn.id);
        }
    }

    /// Drops watches of closed connections, up to this loop iteration's budget.
    pub(super) fn drop_watches(&mut self) {
        while let Some(conn) = self.departed.front().copied() {
            self.watches_dropped += self.watches.drop_conn(conn, WATCHES_DROPPED_PER_ITERATION - self.watches_dropped);
            if self.watches.watched_by(conn) > 0 {
                return;
            }
            self.departed.pop_front();
        }
    }

    pub(super) fn close(&mut self, conn: &mut ClientConn) {
        if conn.phase != ConnPhase::Closing {
            self.forget(conn);
            conn.drop_requests();
            conn.phase = ConnPhase::Closing;
            self.actions.push_back(ShardAction::Close(conn.id));
        }
    }

    /// Closes a connection whose TLS layer failed, and logs the reason.
    pub fn refuse(&mut self, id: ConnId, why: &dyn Display) {
        self.with_conn(id, |replica, conn| {
            replica.stats.handshakes_failed += 1;
            if let Some(audit) = &mut replica.audit {
                audit.refuses(conn, "handshake", None);
            }
            replica.log_limit(ClientLimit::Tls, conn.peer, || format!("closing connection: {why}"));
            replica.close(conn);
        });
    }

    fn take(&mut self, id: ConnId) -> Option<Box<ClientConn>> {
        let slot = self.conns.get_mut(id.slot())?;
        if slot.as_ref()?.id == id { slot.take() } else { None }
    }

    pub(super) fn conn_mut(&mut self, id: ConnId) -> Option<&mut ClientConn> {
        self.conns.get_mut(id.slot())?.as_deref_mut().filter(|conn| conn.id == id)
    }

    fn put(&mut self, conn: Box<ClientConn>) {
        let slot = conn.id.slot();
        debug_assert!(self.conns[slot].is_none());
        self.conns[slot] = Some(conn);
    }

    /// Runs `f` on the connection if it still exists, then schedules a flush of any output.
    pub(super) fn with_conn(&mut self, id: ConnId, f: impl FnOnce(&mut Shard, &mut ClientConn)) {
        let Some(mut conn) = self.take(id) else { return };
        self.account_memory(&conn, u64::wrapping_sub);
        f(self, &mut conn);
        self.account_memory(&conn, u64::wrapping_add);
        self.queue_flush(&mut conn);
        self.put(conn);
    }

    /// Subtracts the connection's memory from the shard's totals before it is modified, or adds it back afterwards.
    fn account_memory(&mut self, conn: &ClientConn, change: fn(u64, u64) -> u64) {
        self.stats.unparsed_bytes = change(self.stats.unparsed_bytes, conn.unparsed() as u64);
        self.stats.queued_bytes = change(self.stats.queued_bytes, conn.queued() as u64);
        self.stats.held_bytes = change(self.stats.held_bytes, conn.held() as u64);
    }

    /// Schedules a flush. Connections with responses go before those that have only watch events.
    fn queue_flush(&mut self, conn: &mut ClientConn) {
        if !conn.wants_flush() {
            return;
        }
        if conn.backlog.is_empty() && conn.event_bytes < conn.output.len() {
            conn.flush_queued = true;
            self.actions.push_back(ShardAction::Flush(conn.id));
        } else if !std::mem::replace(&mut conn.hears_later, true) {
            self.event_flush_queue.push_back(conn.id);
        }
    }

    /// Returns the next low-priority flush, within this loop iteration's budget.
    pub(super) fn next_event_flush(&mut self) -> Option<ShardAction> {
        while self.event_flushes < EVENT_FLUSHES_PER_ITERATION
            && let Some(id) = self.event_flush_queue.pop_front()
        {
            let Some(conn) = self.conn_mut(id) else { continue };
            conn.hears_later = false;
            // The events may already have been sent with a response.
            if conn.wants_flush() {
                let bytes = conn.unsent().min(PIECE_BYTES);
                self.event_flushes += 1 + bytes / BYTES_PER_EVENT_FLUSH;
                return Some(ShardAction::Flush(id));
            }
        }
        self.event_flushes = 0;
        None
    }

    /// Takes the next bytes to send. The connection yields no more output until `sent` is called.
    pub fn take_output(&mut self, id: ConnId) -> Vec<u8> {
        let Some(conn) = self.conn_mut(id) else { return Vec::new() };
        let (before, output, after) = (conn.unsent(), conn.take_output(), conn.unsent());
        self.stats.queued_bytes = self.stats.queued_bytes + after as u64 - before as u64;
        if COUNTS && !output.is_empty() {
            self.stats.response_bytes += output.len() as u64;
            self.stats.response_sizes.record(output.len() as u64);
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
    pub(super) fn attach_output_buffer(&mut self, conn: &mut ClientConn) {
        if conn.output.capacity() == 0 {
            conn.output = self.spare_outputs.pop().unwrap_or_default();
        }
    }
}
