//! The connections of one shard that have no session yet: their deadlines, and the limit on
//! handshakes in the pipeline. The handlers are in `connect`.

use crate::conn_id::ConnId;
use crate::shard::connection::conn::{ClientConn, ConnPhase};
use crate::shard::connection::connection_table::ConnectionTable;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, VecDeque};

/// Maximum handshakes per shard in the pipeline. Established sessions queue behind these and those
/// of all other shards and servers.
const ATTACHING_MAX: usize = 64;
/// New sessions wait while more than this many are being resumed, because the timeouts of those are
/// running.
const RESUMING_MANY: usize = 32;

#[derive(Default)]
pub(crate) struct Handshakes {
    /// Recently accepted connections, in order of their deadline.
    deadlines: VecDeque<(u64, ConnId)>,
    /// Connections in phase `Parked`, each with the zxid that it waits for.
    parked: Vec<(Zxid, ConnId)>,
    /// Connections in phase `Attaching`, each with the time until which it may wait without a quorum.
    attaching: BTreeMap<ConnId, u64>,
    /// The number of those that resume a session.
    resuming: usize,
}

impl Handshakes {
    pub(crate) fn set_deadline(&mut self, id: ConnId, deadline_ms: u64) {
        self.deadlines.push_back((deadline_ms, id));
    }

    /// Pops a connection whose deadline has passed. It may have completed its handshake or closed.
    pub(crate) fn pop_expired(&mut self, now_ms: u64) -> Option<ConnId> {
        self.deadlines
            .pop_front_if(|(deadline_ms, _)| *deadline_ms <= now_ms)
            .map(|(_, id)| id)
    }

    pub(crate) fn park(&mut self, id: ConnId, until_applied: Zxid) {
        self.parked.push((until_applied, id));
    }

    pub(crate) fn can_unpark(&self, applied: Zxid) -> bool {
        self.parked.iter().any(|(zxid, _)| *zxid <= applied)
    }

    pub(crate) fn take_parked(&mut self) -> Vec<(Zxid, ConnId)> {
        std::mem::take(&mut self.parked)
    }

    /// Returns whether a handshake may be submitted now.
    pub(crate) fn may_attach(&self, is_new: bool) -> bool {
        self.attaching.len() < ATTACHING_MAX && !(is_new && self.resuming > RESUMING_MANY)
    }

    /// `session` is 0 for a new session.
    pub(crate) fn begin_attaching(&mut self, conn: &mut ClientConn, session: i64, until_ms: u64) {
        assert!(
            matches!(conn.phase, ConnPhase::Handshake | ConnPhase::Parked { .. }),
            "handshake in phase {:?}",
            conn.phase
        );
        conn.phase = ConnPhase::Attaching;
        conn.session.id = session;
        self.attaching.insert(conn.id, until_ms);
        self.resuming += usize::from(session != 0);
    }

    /// Returns the handshakes in the pipeline that may no longer wait without a quorum.
    pub(crate) fn overdue(&self, now_ms: u64) -> Vec<ConnId> {
        let overdue = self
            .attaching
            .iter()
            .filter(|(_, until_ms)| **until_ms <= now_ms);
        overdue.map(|(id, _)| *id).collect()
    }

    /// Ends the connection's handshake, if that is in the pipeline.
    pub(crate) fn end_attaching(&mut self, conn: &ClientConn) {
        if self.attaching.remove(&conn.id).is_some() {
            self.resuming -= usize::from(conn.session.id() != 0);
        }
    }

    pub(crate) fn assert_invariants(&self, conns: &ConnectionTable) {
        let attaching = || {
            conns
                .iter()
                .filter(|conn| conn.phase == ConnPhase::Attaching)
        };
        assert_eq!(
            (self.attaching.len(), self.resuming),
            (
                attaching().count(),
                attaching().filter(|conn| conn.session.id() != 0).count()
            )
        );
    }
}
