//! The life cycle of a shard's connections: accepting, sending output, closing and shutdown.
//!
//! A connection is closed whenever the outcome of its requests or the continuity of its watches is
//! unknown.

use super::conn::{ClientConn, ConnPhase, QueuedRequest};
use super::shutdown::ShardShutdown;
use crate::conn_id::ConnId;
use crate::shard::limits::client_limit::ClientLimit;
use crate::shard::{ConnectionCounts, Shard, ShardAction};
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};

impl Shard {
    /// Registers a new socket. Returns `None` if the caller must close it: a connection limit is
    /// reached or the server is stopping.
    pub fn accept(
        &mut self,
        peer: SocketAddr,
        counts: ConnectionCounts,
        entropy: [u8; 16],
    ) -> Option<ConnId> {
        if self.shutdown.is_some() {
            return None;
        }
        let exceeded = if self.cx.has_memory_for_connection(counts) {
            self.cx.config.exceeded_connection_limit(peer, counts)
        } else {
            Some("memory is short".into())
        };
        if let Some(limit) = exceeded {
            self.cx
                .metrics
                .on_limit(ClientLimit::Connections, peer, || {
                    format!("connection rejected: {limit}")
                });
            return None;
        }
        let id = self.cx.conns.insert(peer, entropy, self.cx.now_ms);
        self.handshakes
            .set_deadline(id, self.cx.now_ms + self.cx.config.handshake_timeout_ms);
        Some(id)
    }

    /// Runs `f` on the connection if it still exists, then schedules a flush of any output. If `f`
    /// closes it, the components forget it.
    pub(crate) fn with_conn(&mut self, id: ConnId, f: impl FnOnce(&mut Shard, &mut ClientConn)) {
        let Some(mut conn) = self.cx.conns.check_out(id) else {
            return;
        };
        let was_closing = matches!(conn.phase, ConnPhase::Closing);
        f(self, &mut conn);
        if matches!(conn.phase, ConnPhase::Closing) && !was_closing {
            self.forget_conn(&conn);
        }
        self.cx.actions.queue_flush(&mut conn);
        self.cx.conns.check_in(conn);
    }

    /// Returns the client's IP address.
    pub fn address_of(&mut self, id: ConnId) -> Option<IpAddr> {
        self.cx
            .conns
            .get(id)
            .map(|conn| conn.peer.ip().to_canonical())
    }

    /// Reports that the client of a paused connection has sent or read bytes. Its pings are not
    /// received, so this renews its session instead.
    pub fn on_client_progress(&mut self, id: ConnId) {
        let is_open = |conn: &&mut ClientConn| conn.phase == ConnPhase::Open;
        if let Some(conn) = self.cx.conns.get_mut(id).filter(is_open) {
            self.cx.sessions.touch(conn, self.cx.now_ms);
        }
    }

    // ---- output

    /// Takes the next bytes to send. The connection yields no more output until `sent` is called.
    pub fn take_output(&mut self, id: ConnId) -> Vec<u8> {
        let output = self.cx.conns.take_output(id);
        self.cx.metrics.on_output(output.len());
        output
    }

    /// Returns whether more output follows the bytes in flight.
    pub fn has_output(&self, id: ConnId) -> bool {
        self.cx
            .conns
            .get(id)
            .is_some_and(|conn| conn.output.unsent() > conn.output.in_flight())
    }

    /// Takes all remaining output of a closing connection, for hosts whose sockets accept any
    /// amount.
    pub fn take_last_output(&mut self, id: ConnId) -> Vec<u8> {
        std::iter::repeat_with(|| self.take_output(id))
            .take_while(|chunk| !chunk.is_empty())
            .flatten()
            .collect()
    }

    /// Hints that the host is about to report an event of this connection.
    #[inline]
    pub fn prefetch_conn(&self, id: ConnId) {
        self.cx.conns.prefetch(id);
    }

    /// Reports that the kernel has accepted the bytes from `take_output`, and recycles their
    /// buffer.
    pub fn sent(&mut self, id: ConnId, buffer: Vec<u8>) {
        self.cx.actions.recycle_output(buffer);
        self.with_conn(id, |shard, conn| {
            shard.readers.on_sent(conn);
            shard.cx.scheduler.on_sent(conn);
            conn.output.on_sent(shard.cx.now_ms);
            shard.run(conn);
        });
    }

    /// Sends the output of a four-letter command and closes the connection.
    pub fn four_letter_response(&mut self, id: ConnId, text: String) {
        self.with_conn(id, |shard, conn| {
            conn.output.append(Some(text.into_bytes()));
            shard.cx.metrics.stats.sent_besides += 1;
            shard.cx.close(conn);
        });
    }

    // ---- closing

    /// Reports that the socket is closed.
    pub fn closed(&mut self, id: ConnId) {
        let Some(mut conn) = self.cx.conns.check_out(id) else {
            return;
        };
        self.cx.release_resources(&mut conn);
        self.forget_conn(&conn);
        self.cx.conns.release(id);
    }

    /// Removes a closing connection from the components outside the context.
    #[cold]
    fn forget_conn(&mut self, conn: &ClientConn) {
        self.handshakes.end_attaching(conn);
        self.delivery.on_conn_closed(conn.id);
        self.readers.on_conn_closed(&self.cx, conn.id);
    }

    /// Closes a connection whose TLS layer failed, and logs the reason.
    pub fn on_tls_error(&mut self, id: ConnId, error: &dyn Display) {
        self.with_conn(id, |shard, conn| {
            shard.cx.audit.on_denied(conn, "handshake");
            shard.cx.close_at_limit(conn, ClientLimit::Tls, error);
        });
    }

    /// Handles a change of the leader generation or of whether the server is open. The old leader
    /// may or may not have ordered the requests in flight, so their connections are closed before
    /// later requests can overtake them. A new generation does not affect other connections.
    pub(crate) fn on_leader_generation(&mut self, generation: u32, open: bool) {
        let has_changed = self.cx.submits.set_leader_generation(generation);
        if open && !self.cx.open {
            self.cx.lease.on_opened(self.cx.now_ms);
        }
        self.cx.open = open;
        let is_undecided = |conn: &ClientConn| {
            has_changed
                && conn
                    .pending
                    .iter()
                    .any(|p| matches!(p, QueuedRequest::Submitted(_)))
        };
        // Four-letter commands need no leader.
        let is_writable = self.cx.is_writable();
        let is_unserved = |conn: &ClientConn| {
            if conn.session.is_read_only() {
                is_writable
            } else {
                !open && conn.phase != ConnPhase::FourLetter
            }
        };
        self.close_where(|conn| is_unserved(conn) || is_undecided(conn));
        if has_changed {
            for id in self.readers.replays.marking_conns() {
                self.with_conn(id, |shard, conn| shard.cx.close(conn));
            }
        }
    }

    /// Closes every connection that may have observed the current state.
    pub fn evict(&mut self) {
        self.close_where(|conn| conn.phase != ConnPhase::FourLetter);
    }

    /// Closes `percentage` percent of the open connections, rounded, so that their clients move to
    /// other servers. Returns the number closed.
    pub fn shed(&mut self, percentage: usize) -> usize {
        // Spread the selection evenly, because clients that connected together are often of the
        // same kind.
        let share_of = |count: usize| (count * percentage + 50) / 100;
        let mut open = 0;
        self.close_where(|conn| {
            open += usize::from(conn.phase == ConnPhase::Open);
            conn.phase == ConnPhase::Open && share_of(open) > share_of(open - 1)
        })
    }

    pub(crate) fn close_where(
        &mut self,
        mut is_selected: impl FnMut(&ClientConn) -> bool,
    ) -> usize {
        let ids: Vec<ConnId> = self
            .cx
            .conns
            .iter()
            .filter(|conn| is_selected(conn))
            .map(|conn| conn.id)
            .collect();
        for id in &ids {
            self.with_conn(*id, |shard, conn| shard.cx.close(conn));
        }
        ids.len()
    }

    // ---- shutdown

    /// Begins shutdown. The event loop must keep running until [`Shard::is_draining_all`].
    pub fn leave(&mut self) {
        self.shutdown = Some(ShardShutdown::new(self.cx.now_ms));
        self.advance_shutdown();
    }

    /// Returns whether shutdown has stopped reading from all connections.
    pub fn is_draining_all(&self) -> bool {
        self.shutdown
            .as_ref()
            .is_some_and(|shutdown| shutdown.draining_slots() == self.cx.conns.slot_count())
    }

    /// Stops reading from the connections that are due to close.
    pub(crate) fn advance_shutdown(&mut self) {
        let Some(shutdown) = &mut self.shutdown else {
            return;
        };
        for slot in shutdown.advance(&self.cx.conns, self.cx.config.is_standalone, self.cx.now_ms) {
            if let Some(id) = self.cx.conns.id_in_slot(slot) {
                self.cx.actions.push(ShardAction::Pause(id));
                self.with_conn(id, Shard::run);
            }
        }
    }
}
