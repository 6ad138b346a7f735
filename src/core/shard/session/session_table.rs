//! The sessions of one shard: their connections, their number per client address, and their
//! activity. The sequencer decides when they expire.

use crate::conn_id::ConnId;
use crate::expiry_log::ExpiryLog;
use crate::shard::connection::conn::{ClientConn, ConnPhase};
use crate::shard::connection::connection_table::ConnectionTable;
use crate::shard::limits::budgets::SharedBudgets;
use falconer_tree::id_map::IdMap;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct SessionTable {
    /// The open connection of each session.
    conns: IdMap<i64, ConnId>,
    /// Live sessions that attached through this shard. They count for their address until they end,
    /// so that a client cannot evade the limit per address by disconnecting.
    attached: IdMap<i64, ()>,
    /// The last address of those whose client has not reconnected to any server, for the log.
    disconnected: IdMap<i64, IpAddr>,
    expiry_log: ExpiryLog,
    /// Connections whose new session is in the pipeline. It is created even if the connection
    /// closes.
    creating: BTreeMap<ConnId, IpAddr>,
    /// Counts `attached` and `creating` per address, together with those of the other shards.
    shared: Arc<SharedBudgets>,
    /// Connections that have `touched` set: they were active since the last report to the
    /// sequencer.
    touched: Vec<ConnId>,
    /// Read-only connections. No leader tracks their sessions.
    read_only: Vec<ConnId>,
}

impl SessionTable {
    pub(crate) fn new(shared: Arc<SharedBudgets>) -> SessionTable {
        SessionTable {
            shared,
            ..SessionTable::default()
        }
    }

    pub(crate) fn conn_of(&self, session: i64) -> Option<ConnId> {
        self.conns.get(&session).copied()
    }

    pub(crate) fn attach(&mut self, conn: &ClientConn) {
        self.conns.insert(conn.session.id(), conn.id);
        self.disconnected.remove(&conn.session.id());
        self.attached.insert(conn.session.id(), ());
        self.shared
            .sessions()
            .insert(conn.session.id(), conn.peer.ip().to_canonical());
    }

    /// Returns the number of sessions from the connection's address, on all shards.
    pub(crate) fn count_of_address(&self, conn: &ClientConn) -> usize {
        self.shared.sessions().count(conn.peer.ip().to_canonical())
    }

    /// Counts the connection's identities until its session ends, if they are large.
    pub(crate) fn count_identities(&self, conn: &ClientConn) {
        if conn.identity_bytes > 0 {
            self.shared
                .sessions()
                .count_identities(conn.session.id(), conn.identity_bytes as u64);
        }
    }

    /// Returns the memory of one copy of the large identities, on all shards.
    pub(crate) fn identity_bytes(&self) -> u64 {
        self.shared.sessions().identity_bytes()
    }

    /// Counts the session that the connection has requested, until [`SessionTable::end_create`].
    /// Returns false instead if its address has `address_max` sessions, unless that is 0.
    pub(crate) fn begin_create(&mut self, conn: &ClientConn, address_max: usize) -> bool {
        let address = conn.peer.ip().to_canonical();
        let mut sessions = self.shared.sessions();
        if address_max > 0 && sessions.count(address) >= address_max {
            return false;
        }
        self.creating.insert(conn.id, address);
        sessions.increment(address);
        true
    }

    /// Records the outcome of the connection's request for a session, if it has one in flight.
    pub(crate) fn end_create(&mut self, conn: ConnId, created: Option<i64>) {
        let Some(address) = self.creating.remove(&conn) else {
            return;
        };
        let mut sessions = self.shared.sessions();
        sessions.decrement(address);
        if let Some(session) = created {
            self.attached.insert(session, ());
            sessions.insert(session, address);
        }
    }

    pub(crate) fn detach(&mut self, conn: &ClientConn) {
        if self.conn_of(conn.session.id()) != Some(conn.id) {
            return;
        }
        self.conns.remove(&conn.session.id());

        // Nothing would remove the entry of a session that has already ended.
        if self.attached.contains_key(&conn.session.id()) {
            self.disconnected
                .insert(conn.session.id(), conn.peer.ip().to_canonical());
        }
    }

    pub(crate) fn on_session_moved(&mut self, session: i64) {
        self.disconnected.remove(&session);
    }

    /// `is_requested`: a connection of this shard has closed the session.
    pub(crate) fn on_session_ended(&mut self, session: i64, is_requested: bool, now_ms: u64) {
        if let Some(address) = self.disconnected.remove(&session)
            && !is_requested
        {
            self.expiry_log.log_last_address(session, address, now_ms);
        }
        if self.attached.remove(&session).is_some() {
            self.shared.sessions().remove(session);
        }
    }

    /// Forgets the addresses of this shard's sessions, because the tree was replaced.
    pub(crate) fn clear_addresses(&mut self) {
        self.disconnected.clear();
        let mut sessions = self.shared.sessions();
        for session in std::mem::take(&mut self.attached).into_keys() {
            sessions.remove(session);
        }
        for address in std::mem::take(&mut self.creating).into_values() {
            sessions.decrement(address);
        }
    }

    /// Records that the connection's client is alive.
    pub(crate) fn touch(&mut self, conn: &mut ClientConn, now_ms: u64) {
        if let Some(last_active_ms) = &mut conn.session.reader_heard_ms {
            *last_active_ms = now_ms;
        } else if !conn.session.is_touched {
            conn.session.is_touched = true;
            self.touched.push(conn.id);
        }
    }

    /// Passes each session that was touched since the last call to `report`.
    pub(crate) fn drain_touched(
        &mut self,
        conns: &mut ConnectionTable,
        mut report: impl FnMut(i64),
    ) {
        for id in std::mem::take(&mut self.touched) {
            // A connection that has closed was reported then.
            let Some(conn) = conns.get_mut(id).filter(|conn| conn.session.is_touched) else {
                continue;
            };
            report(conn.session.id());

            // The server neither reads this client's pings nor waits for the client.
            conn.session.is_touched =
                conn.paused && conn.output.unsent() == 0 && conn.phase == ConnPhase::Open;
            if conn.session.is_touched {
                self.touched.push(id);
            }
        }
    }

    pub(crate) fn add_read_only(&mut self, conn: &mut ClientConn, now_ms: u64) {
        conn.session.reader_heard_ms = Some(now_ms);
        self.read_only.push(conn.id);
    }

    /// Removes and returns the read-only connections that have been idle for their timeout.
    pub(crate) fn expire_read_only(&mut self, conns: &ConnectionTable, now_ms: u64) -> Vec<ConnId> {
        let live = |id| {
            conns
                .get(id)
                .filter(|conn| conn.phase != ConnPhase::Closing)
        };
        let is_idle = |conn: &ClientConn| {
            conn.session
                .reader_heard_ms
                .is_some_and(|active_ms| now_ms > active_ms + conn.session.timeout_ms() as u64)
        };
        self.read_only
            .extract_if(.., |id| live(*id).is_none_or(is_idle))
            .collect()
    }

    pub(crate) fn assert_invariants(&self, conns: &ConnectionTable) {
        assert!(self.shared.sessions().creating() >= self.creating.len());
        for (session, id) in &self.conns {
            assert_eq!(
                conns.get(*id).map(|conn| (conn.session.id(), conn.phase)),
                Some((*session, ConnPhase::Open))
            );
        }
    }
}
