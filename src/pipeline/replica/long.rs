//! Reads that take too long for a core that serves clients: long lists, large multiReads. Each is answered by another thread from the view
//! of the tree that it was asked of. Its watch is set at once, and its reply keeps its place in the connection's output, so nobody can
//! tell. A shard has one under way at a time, in the order in which they came.
//! Refuses to begin one while unread replies take all the memory that they may.

use super::super::conn::{Conn, Phase};
use super::super::identities::{Identities, Verdicts};
use super::super::message::ConnId;
use super::super::reads::{Listed, Reads};
use super::answer::Outcome;
use super::{Replica, ReplicaConfig, split_header};
use crate::tree::View;
use crate::watch::Watches;
use crate::wire::record::Id;
use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

/// Everything that the answer depends on, for any thread.
pub struct LongRead {
    config: Arc<ReplicaConfig>,
    view: Arc<View>,
    frame: Arc<[u8]>,
    ids: Vec<Id>,
    session: i64,
    of_keeper: bool,
}

/// What [`Replica::long_reply`] takes.
pub struct LongReply {
    bytes: Vec<u8>,
    outcome: Outcome,
}

impl LongRead {
    pub fn answer(self) -> LongReply {
        let Some((xid, op, body)) = split_header(&self.frame) else { unreachable!("it was split before") };
        let mut reads = Reads {
            state: &self.view,
            // The one that counts is set already.
            watches: &mut Watches::new([0; 16]),
            listed: &mut Listed::default(),
            bounds: &self.config.bounds,
            auth: &self.config.auth,
            conn: ConnId(0),
            session: self.session,
            ids: &Identities::new(self.ids),
            verdicts: Verdicts::default(),
            spent: Cell::new(0),
            work_max: u64::MAX,
            of_keeper: self.of_keeper,
            membership: &self.config.membership,
        };
        let mut bytes = Vec::new();
        reads.answer(xid, op, body, &mut bytes);
        // A refusal may stand where megabytes were gathered.
        bytes.shrink_to_fit();
        LongReply { outcome: Outcome::of(&bytes, reads.work(bytes.len())), bytes }
    }
}

struct Asked {
    conn: ConnId,
    frame: Arc<[u8]>,
    ids: Rc<Identities>,
    at_us: u64,
}

/// Those of one shard.
#[derive(Default)]
pub(super) struct LongReads {
    waiting: VecDeque<(Asked, Arc<View>)>,
    under_way: Option<Asked>,
}

impl LongReads {
    /// Who waits for one.
    pub(super) fn askers(&self) -> impl Iterator<Item = ConnId> {
        self.waiting.iter().map(|(asked, _)| asked).chain(&self.under_way).map(|asked| asked.conn)
    }

    /// The connection is gone.
    pub(super) fn forget(&mut self, conn: ConnId) {
        self.waiting.retain(|(asked, _)| asked.conn != conn);
    }
}

impl Replica {
    /// The connection executes nothing more until the reply is there.
    pub(super) fn answer_elsewhere(&mut self, conn: &mut Conn, frame: &[u8], ids: Rc<Identities>, at_us: u64) {
        self.charge(conn, self.config.read_work_max);
        conn.append(None);
        self.long_reads.waiting.push_back((Asked { conn: conn.id, frame: frame.into(), ids, at_us }, self.state.clone()));
    }

    /// Ask at the end of every turn, and give the answer to [`Replica::long_reply`].
    pub fn next_long_read(&mut self) -> Option<LongRead> {
        if self.long_reads.under_way.is_some() || self.figures.queued_bytes >= self.config.bounds.queued_bytes_max as u64 {
            return None;
        }
        let (asked, view) = self.long_reads.waiting.pop_front()?;
        let Conn { session, of_keeper, .. } = *self.conn_mut(asked.conn).expect("who is gone is forgotten");
        let (config, frame, ids) = (self.config.clone(), asked.frame.clone(), asked.ids.list().to_vec());
        self.long_reads.under_way = Some(asked);
        Some(LongRead { config, view, frame, ids, session, of_keeper })
    }

    pub fn long_reply(&mut self, reply: LongReply) {
        let Asked { conn, frame, ids, at_us } = self.long_reads.under_way.take().expect("one was under way");
        self.with_conn(conn, |replica, conn| {
            if conn.phase != Phase::Closing && !replica.close_if_outgrown(conn) {
                conn.backlog.fill(reply.bytes);
                replica.account(conn, &frame, &ids, at_us, reply.outcome);
                replica.run(conn);
            }
        });
    }

    /// Whether one of the connection's held reads may be a long one: none takes more than 16 times the work of its reply's bytes.
    pub(super) fn may_read_long(&self, conn: &Conn) -> bool {
        conn.held_reply_bytes() as u64 * 16 > self.config.read_work_max
    }
}
