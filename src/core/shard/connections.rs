//! The life cycle of a shard's connections: accepting, sending output, closing, shutdown, and the limits on their total memory.
//!
//! A connection is closed whenever the outcome of its requests or the continuity of its watches is unknown.

use super::client_limit::ClientLimit;
use super::conn::{ClientConn, ConnPhase, QueuedRequest};
use super::shutdown::ShardShutdown;
use super::{ConnectionCounts, Shard, ShardAction};
use crate::conn_id::ConnId;
use crate::handoff::message::ToSequencer;
use falconer_wire::limits::SMALL_SHARE;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// How long queued bytes may stay over their limit before the largest connections are closed.
const MEMORY_GRACE_MS: u64 = 1000;

impl Shard {
    /// Registers a new socket. Returns `None` if the caller must close it: a connection limit is reached or the server is stopping.
    pub fn accept(&mut self, peer: SocketAddr, counts: ConnectionCounts, entropy: [u8; 16]) -> Option<ConnId> {
        if self.shutdown.is_some() {
            return None;
        }
        if let Some(limit) = self.config.exceeded_connection_limit(peer, counts) {
            self.metrics.on_limit(ClientLimit::Connections, peer, || format!("connection rejected: {limit}"));
            return None;
        }
        let id = self.conns.insert(peer, entropy, self.now_ms);
        self.handshakes.set_deadline(id, self.now_ms + self.config.handshake_timeout_ms);
        Some(id)
    }

    /// Runs `f` on the connection if it still exists, then schedules a flush of any output.
    pub(super) fn with_conn(&mut self, id: ConnId, f: impl FnOnce(&mut Shard, &mut ClientConn)) {
        let Some(mut conn) = self.conns.check_out(id) else { return };
        f(self, &mut conn);
        self.actions.queue_flush(&mut conn);
        self.conns.check_in(conn);
    }

    /// Returns the client's IP address.
    pub fn address_of(&mut self, id: ConnId) -> Option<IpAddr> {
        self.conns.get(id).map(|conn| conn.peer.ip().to_canonical())
    }

    // ---- output

    /// Takes the next bytes to send. The connection yields no more output until `sent` is called.
    pub fn take_output(&mut self, id: ConnId) -> Vec<u8> {
        let output = self.conns.take_output(id);
        self.metrics.on_output(output.len());
        output
    }

    /// Returns whether more output follows the bytes in flight.
    pub fn has_output(&self, id: ConnId) -> bool {
        self.conns.get(id).is_some_and(|conn| conn.unsent() > conn.in_flight)
    }

    /// Takes all remaining output of a closing connection, for hosts whose sockets accept any amount.
    pub fn take_last_output(&mut self, id: ConnId) -> Vec<u8> {
        std::iter::repeat_with(|| self.take_output(id)).take_while(|chunk| !chunk.is_empty()).flatten().collect()
    }

    /// Hints that the host is about to report an event of this connection.
    #[inline]
    pub fn prefetch_conn(&self, id: ConnId) {
        self.conns.prefetch(id);
    }

    /// Reports that the kernel has accepted the bytes from `take_output`, and recycles their buffer.
    pub fn sent(&mut self, id: ConnId, buffer: Vec<u8>) {
        self.actions.recycle_output(buffer);
        self.with_conn(id, |shard, conn| {
            shard.on_sent_to_readers(conn);
            conn.in_flight = 0;
            shard.run(conn);
        });
    }

    /// Sends the output of a four-letter command and closes the connection.
    pub fn four_letter_answer(&mut self, id: ConnId, text: String) {
        self.with_conn(id, |shard, conn| {
            conn.append(Some(text.into_bytes()));
            shard.metrics.stats.sent_besides += 1;
            shard.close(conn);
        });
    }

    // ---- closing

    /// Reports that the socket is closed.
    pub fn closed(&mut self, id: ConnId) {
        let Some(mut conn) = self.conns.check_out(id) else { return };
        self.release_resources(&mut conn);
        self.conns.release(id);
    }

    pub(super) fn close(&mut self, conn: &mut ClientConn) {
        if conn.phase != ConnPhase::Closing {
            self.release_resources(conn);
            conn.drop_requests();
            self.actions.push(ShardAction::Close(conn.id));
        }
    }

    /// Moves the connection to phase `Closing` and removes it from every component. Pending session activity is still reported.
    fn release_resources(&mut self, conn: &mut ClientConn) {
        self.handshakes.finish(conn, ConnPhase::Closing);
        if conn.touched {
            self.submits.push(ToSequencer::Touch { session: conn.session });
        }
        self.sessions.detach(conn);
        self.submits.unstage(conn.id);
        self.delivery.on_conn_closed(conn.id);
        self.end_feed(conn.id);
        self.end_replay(conn.id);
        self.audit.on_conn_closed(conn.id);
        self.scheduler.orphan_writes(conn, self.now_ms);
        if conn.backlog.has_placeholder() {
            self.long_reads.cancel(conn.id);
        }
    }

    /// Closes a connection that has hit a limit, and counts and logs that.
    pub(super) fn close_at_limit(&mut self, conn: &mut ClientConn, limit: ClientLimit, reason: impl Display) {
        self.metrics.on_limit(limit, conn.peer, || format!("closing connection: {reason}"));
        self.close(conn);
    }

    /// Closes a connection whose TLS layer failed, and logs the reason.
    pub fn on_tls_error(&mut self, id: ConnId, error: &dyn Display) {
        self.with_conn(id, |shard, conn| {
            shard.audit.on_denied(conn, "handshake");
            shard.close_at_limit(conn, ClientLimit::Tls, error);
        });
    }

    /// Handles a change of the leader generation or of whether the server is open. The old leader may or may not have ordered the requests
    /// in flight, so their connections are closed before later requests can overtake them. A new generation does not affect other
    /// connections.
    pub(super) fn on_leader_generation(&mut self, generation: u32, open: bool) {
        let has_changed = self.submits.set_leader_generation(generation);
        self.open = open;
        let is_undecided = |conn: &ClientConn| has_changed && conn.pending.iter().any(|p| matches!(p, QueuedRequest::Submitted(_)));
        // Four-letter commands need no leader.
        let is_writable = self.is_writable();
        let is_unserved = |conn: &ClientConn| if conn.is_read_only() { is_writable } else { !open && conn.phase != ConnPhase::FourLetter };
        self.close_where(|conn| is_unserved(conn) || is_undecided(conn));
        if has_changed {
            self.replays.marking_conns().into_iter().for_each(|id| self.with_conn(id, Shard::close));
        }
    }

    /// Closes every connection that may have observed the current state.
    pub fn evict(&mut self) {
        self.close_where(|conn| conn.phase != ConnPhase::FourLetter);
    }

    /// Closes `percentage` percent of the open connections, rounded, so that their clients move to other servers. Returns the number
    /// closed.
    pub fn shed(&mut self, percentage: usize) -> usize {
        // Spread the selection evenly, because clients that connected together are often of the same kind.
        let (share_of, mut open) = (|count: usize| (count * percentage + 50) / 100, 0);
        self.close_where(|conn| {
            open += usize::from(conn.phase == ConnPhase::Open);
            conn.phase == ConnPhase::Open && share_of(open) > share_of(open - 1)
        })
    }

    pub(super) fn close_where(&mut self, mut is_selected: impl FnMut(&ClientConn) -> bool) -> usize {
        let ids: Vec<ConnId> = self.conns.iter().filter(|conn| is_selected(conn)).map(|conn| conn.id).collect();
        ids.iter().for_each(|id| self.with_conn(*id, Shard::close));
        ids.len()
    }

    // ---- shutdown

    /// Begins shutdown. The event loop must keep running until [`Shard::is_draining_all`].
    pub fn leave(&mut self) {
        self.shutdown = Some(ShardShutdown::new(self.now_ms));
        self.advance_shutdown();
    }

    /// Returns whether shutdown has stopped reading from all connections.
    pub fn is_draining_all(&self) -> bool {
        self.shutdown.as_ref().is_some_and(|shutdown| shutdown.draining_slots() == self.conns.slot_count())
    }

    /// Stops reading from the connections that are due to close.
    pub(super) fn advance_shutdown(&mut self) {
        let Some(shutdown) = &mut self.shutdown else { return };
        for slot in shutdown.advance(&self.conns, self.config.alone, self.now_ms) {
            if let Some(id) = self.conns.id_in_slot(slot) {
                self.actions.push(ShardAction::Pause(id));
                self.with_conn(id, Shard::run);
            }
        }
    }

    // ---- memory

    /// Publishes this shard's use of the server-wide budgets, and lowers its limits to what the other shards leave.
    pub(super) fn exchange_usage(&mut self) {
        let usage = self.conns.usage();
        if self.budgets.exchange(usage.unparsed_bytes, usage.queued_bytes, self.watches().bytes() as u64) {
            self.apply_budgets();
        }
    }

    pub(super) fn apply_budgets(&mut self) {
        let bounds = &mut Arc::make_mut(&mut self.config).bounds;
        bounds.unparsed_bytes_max = self.budgets.unparsed.retained(self.budgets.unparsed.total) as usize;
        bounds.queued_bytes_max = self.budgets.queued.available() as usize;
        bounds.watch_bytes_max = self.budgets.watches.available() as usize;
    }

    /// Enforces the shared limit on partially received requests by closing the connection with the largest.
    pub(super) fn enforce_unparsed_limit(&mut self, conn: &mut ClientConn) {
        let total = self.conns.usage().unparsed_bytes + conn.unparsed() as u64;
        if total <= self.config.bounds.unparsed_bytes_max as u64 || conn.unparsed() as u64 <= SMALL_SHARE {
            return;
        }
        match self.conns.largest(ClientConn::unparsed).filter(|(bytes, _)| *bytes > conn.unparsed()) {
            Some((_, id)) => self.with_conn(id, Shard::close_at_unparsed_limit),
            None => self.close_at_unparsed_limit(conn),
        }
    }

    /// Enforces that limit for connections that have stopped sending, because it falls when another shard needs memory.
    pub(super) fn shed_unparsed(&mut self) {
        let mut total = self.conns.usage().unparsed_bytes;
        let partial_bytes = |conn: &ClientConn| if conn.paused { 0 } else { conn.unparsed() };
        while self.budgets.unparsed.available() < self.budgets.unparsed.total
            && total > self.config.bounds.unparsed_bytes_max as u64
            && let Some((own, id)) = self.conns.largest(partial_bytes).filter(|(own, _)| *own as u64 > SMALL_SHARE)
        {
            total -= own as u64;
            self.with_conn(id, Shard::close_at_unparsed_limit);
        }
    }

    fn close_at_unparsed_limit(&mut self, conn: &mut ClientConn) {
        let (own, limit) = (conn.unparsed(), self.budgets.unparsed.total);
        let reason = format_args!("partial request of {own} bytes; the total exceeds unparsed_bytes_max ({limit})");
        self.close_at_limit(conn, ClientLimit::Unparsed, reason);
    }

    /// Enforces the shared limit on unread responses. If it stays exceeded for `MEMORY_GRACE_MS`, closes the largest connections.
    pub(super) fn enforce_queued_limit(&mut self) {
        let (mut total, limit) = (self.conns.usage().queued_bytes, self.budgets.queued.total);
        let since_ms = self.queued_limit_reached_ms.take().unwrap_or(self.now_ms);
        if total < self.budgets.queued.available() {
            return;
        }
        if self.now_ms - since_ms < MEMORY_GRACE_MS {
            self.queued_limit_reached_ms = Some(since_ms);
            return;
        }
        while total > self.budgets.queued.retained(limit / 8 * 7)
            && let Some((own, id)) = self.conns.largest(ClientConn::queued).filter(|(own, _)| *own as u64 > SMALL_SHARE)
        {
            total -= own as u64;
            let reason = format_args!("{own} bytes unread; the total exceeds queued_bytes_max ({limit})");
            self.with_conn(id, |shard, conn| shard.close_at_limit(conn, ClientLimit::Queued, reason));
        }
    }
}
