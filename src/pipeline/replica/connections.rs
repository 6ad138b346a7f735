//! The connections of a shard: how they come and go, who borrows one, what they hold all together.
//! Refuses to look at requests.

use super::super::backlog::PIECE_BYTES;
use super::super::conn::{Conn, Phase};
use super::super::message::{ConnId, Up};
use super::super::meter::COUNTS;
use super::notices::Limit;
use super::{Action, Census, Replica};
use std::fmt::Display;
use std::net::SocketAddr;

/// Forgetting one takes about a tenth of a microsecond.
const WATCHES_DROPPED_PER_TURN: usize = 5000;
/// Connections that hear of changes in one turn. Each takes the kernel some 10 us, and others wait for their answers meanwhile.
const TOLD_PER_TURN: usize = 200;
/// So many bytes take as long as one more connection.
const BYTES_PER_TOLD: usize = 8 << 10;

impl Replica {
    /// A new socket. None: too many connections; close it.
    pub fn accept(&mut self, peer: SocketAddr, census: Census, entropy: [u8; 16]) -> Option<ConnId> {
        if self.leaving.is_some() {
            return None;
        }
        if let Some(why) = self.refusal(peer, census) {
            self.figures.connections_rejected += 1;
            self.notice(Limit::Connections, peer, || format!("refused, {why}"));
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

    /// Why a new connection is too many, if it is.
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

    /// The socket is gone.
    pub fn closed(&mut self, id: ConnId) {
        let Some(conn) = self.take(id) else { return };
        self.forget(&conn);
        self.weigh(&conn, u64::wrapping_sub);
        self.generations[id.slot()] = self.generations[id.slot()].wrapping_add(1);
        self.free.push(id.slot() as u32);
        self.figures.connections -= 1;
    }

    /// A connection is of no use any more: its claim on the session goes at once, its watches as fast as there is time. They tell
    /// nobody anything. That the session was heard of is still told.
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

    /// Of connections that are gone, as many as this turn has time for.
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

    /// What protects the connection has failed: it is closed, and the log says why.
    pub fn refuse(&mut self, id: ConnId, why: &dyn Display) {
        self.with_conn(id, |replica, conn| {
            replica.figures.handshakes_failed += 1;
            if let Some(audit) = &mut replica.audit {
                audit.refuses(conn, "handshake", None);
            }
            replica.notice(Limit::Tls, conn.peer, || format!("{why}, closed"));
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

    /// Runs `f` on a connection that is still there, and queues what it made it send.
    pub(super) fn with_conn(&mut self, id: ConnId, f: impl FnOnce(&mut Replica, &mut Conn)) {
        let Some(mut conn) = self.take(id) else { return };
        self.weigh(&conn, u64::wrapping_sub);
        f(self, &mut conn);
        self.weigh(&conn, u64::wrapping_add);
        self.queue_flush(&mut conn);
        self.put(conn);
    }

    /// Takes what the connection holds out of the sums while it is worked on, or in again.
    fn weigh(&mut self, conn: &Conn, change: fn(u64, u64) -> u64) {
        self.figures.unparsed_bytes = change(self.figures.unparsed_bytes, conn.unparsed() as u64);
        self.figures.queued_bytes = change(self.figures.queued_bytes, conn.queued() as u64);
        self.figures.held_bytes = change(self.figures.held_bytes, conn.held() as u64);
    }

    /// Who waits for an answer comes before those who only have something to hear.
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

    /// The next one that has something to hear, as long as this turn has time for it.
    pub(super) fn next_to_hear(&mut self) -> Option<Action> {
        while self.told < TOLD_PER_TURN
            && let Some(id) = self.hearing.pop_front()
        {
            let Some(conn) = self.conn_mut(id) else { continue };
            conn.hears_later = false;
            // It may have heard it with an answer.
            if conn.wants_flush() {
                let bytes = conn.unsent().min(PIECE_BYTES);
                self.told += 1 + bytes / BYTES_PER_TOLD;
                return Some(Action::Flush(id));
            }
        }
        self.told = 0;
        None
    }

    /// Takes the next bytes to send, in order. Nothing more is given out for this connection until `sent`.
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

    /// Whether anything is left behind what was taken.
    pub fn has_output(&self, id: ConnId) -> bool {
        self.conn(id).is_some_and(|conn| conn.unsent() > conn.in_flight)
    }

    /// All that a closing connection has left to send, for a host whose sockets take everything at once.
    pub fn take_last_output(&mut self, id: ConnId) -> Vec<u8> {
        std::iter::repeat_with(|| self.take_output(id)).take_while(|piece| !piece.is_empty()).flatten().collect()
    }

    /// The bytes of `take_output` are with the kernel; their buffer comes back.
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

    /// A connection that is about to answer gets a buffer that another one has used before.
    pub(super) fn lend_output(&mut self, conn: &mut Conn) {
        if conn.output.capacity() == 0 {
            conn.output = self.spare_outputs.pop().unwrap_or_default();
        }
    }
}
