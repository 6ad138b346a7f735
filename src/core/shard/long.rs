//! Reads that are too slow for a core that serves clients: long child lists and large multiReads.
//!
//! Another thread serves each from the view that was current when it was executed. Its watch is set at once and its response keeps its
//! position in the output, so the client sees no difference. A shard runs one at a time, in arrival order, and starts none while unread
//! responses are at their memory limit.

use super::answer::ReadOutcome;
use super::conn::{ClientConn, ConnPhase};
use super::reads::{ChildListCache, ReadContext};
use super::{Shard, ShardConfig, split_header};
use crate::acl::identities::{AclResultCache, Identities};
use crate::conn_id::ConnId;
use crate::tree::TreeView;
use crate::watch::Watches;
use falconer_wire::record::AuthId;
use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

/// All inputs of a long read, ready to run on any thread.
pub struct LongRead {
    config: Arc<ShardConfig>,
    view: Arc<TreeView>,
    frame: Arc<[u8]>,
    ids: Vec<AuthId>,
    session: i64,
    of_keeper: bool,
}

/// The result of a [`LongRead`], to be passed to [`Shard::long_reply`].
pub struct LongReply {
    bytes: Vec<u8>,
    outcome: ReadOutcome,
}

impl LongRead {
    pub fn answer(self) -> LongReply {
        let Some((xid, op, body)) = split_header(&self.frame) else { unreachable!("header was already parsed") };
        let mut reads = ReadContext {
            state: &self.view,
            // A throwaway table: the shard has already set the real watch.
            watches: &mut Watches::new([0; 16]),
            listed: &mut ChildListCache::default(),
            bounds: &self.config.bounds,
            auth: &self.config.auth,
            conn: ConnId(0),
            session: self.session,
            ids: &Identities::new(self.ids),
            verdicts: AclResultCache::default(),
            spent: Cell::new(0),
            work_max: u64::MAX,
            of_keeper: self.of_keeper,
            membership: &self.config.membership,
        };
        let mut bytes = Vec::new();
        reads.answer(xid, op, body, &mut bytes);
        // An error may have replaced megabytes of partial response.
        bytes.shrink_to_fit();
        LongReply { outcome: ReadOutcome::of(&bytes, reads.work(bytes.len())), bytes }
    }
}

struct LongReadRequest {
    conn: ConnId,
    frame: Arc<[u8]>,
    ids: Rc<Identities>,
    at_us: u64,
}

/// The long reads of one shard.
#[derive(Default)]
pub(super) struct LongReads {
    waiting: VecDeque<(LongReadRequest, Arc<TreeView>)>,
    in_flight: Option<LongReadRequest>,
}

impl LongReads {
    /// Returns the connections that wait for a long read.
    pub(super) fn waiting_conns(&self) -> impl Iterator<Item = ConnId> {
        self.waiting.iter().map(|(asked, _)| asked).chain(&self.in_flight).map(|asked| asked.conn)
    }

    /// Drops the queued reads of a closed connection.
    pub(super) fn forget(&mut self, conn: ConnId) {
        self.waiting.retain(|(asked, _)| asked.conn != conn);
    }
}

impl Shard {
    /// Queues a long read. The connection executes nothing more until its response is ready.
    pub(super) fn queue_long_read(&mut self, conn: &mut ClientConn, frame: &[u8], ids: Rc<Identities>, at_us: u64) {
        self.charge(conn, self.config.read_work_max);
        conn.append(None);
        self.long_reads.waiting.push_back((LongReadRequest { conn: conn.id, frame: frame.into(), ids, at_us }, self.state.clone()));
    }

    /// Takes the next long read to run. Call at the end of every loop iteration and pass the result to [`Shard::long_reply`].
    pub fn next_long_read(&mut self) -> Option<LongRead> {
        if self.long_reads.in_flight.is_some() || self.stats.queued_bytes >= self.config.bounds.queued_bytes_max as u64 {
            return None;
        }
        let (asked, view) = self.long_reads.waiting.pop_front()?;
        let ClientConn { session, of_keeper, .. } = *self.conn_mut(asked.conn).expect("reads of closed connections are dropped");
        let (config, frame, ids) = (self.config.clone(), asked.frame.clone(), asked.ids.list().to_vec());
        self.long_reads.in_flight = Some(asked);
        Some(LongRead { config, view, frame, ids, session, of_keeper })
    }

    pub fn long_reply(&mut self, reply: LongReply) {
        let LongReadRequest { conn, frame, ids, at_us } = self.long_reads.in_flight.take().expect("a long read is in flight");
        self.with_conn(conn, |replica, conn| {
            if conn.phase != ConnPhase::Closing && !replica.close_if_output_exceeded(conn) {
                conn.backlog.fill(reply.bytes);
                replica.account(conn, &frame, &ids, at_us, reply.outcome);
                replica.run(conn);
            }
        });
    }

    /// Returns whether any held read of the connection could be long. A read's work is at most 16 times its response size.
    pub(super) fn may_read_long(&self, conn: &ClientConn) -> bool {
        conn.held_reply_bytes() as u64 * 16 > self.config.read_work_max
    }
}
