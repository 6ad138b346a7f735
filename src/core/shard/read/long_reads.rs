//! Reads that are too slow for a core that serves clients: long child lists and large multiReads.
//!
//! Another thread serves each from the view that was current when it was executed. Its watch is set
//! at once and its response keeps its position in the output, so the client sees no difference. A
//! shard runs one at a time, and starts none while unread responses are at their memory limit. The
//! order is that of fair queuing: a read passes costlier ones of other connections, but only a
//! bounded amount of later work passes it.

use super::reads::{AfterRead, ReadCache, ReadContext};
use crate::acl::identities::Identities;
use crate::conn_id::ConnId;
use crate::cost;
use crate::keeper::KeeperProfile;
use crate::shard::ShardConfig;
use crate::shard::connection::conn::{ClientConn, split_header};
use crate::shard::connection::connection_table::ConnectionTable;
use crate::shard::monitoring::audit::DeniedReads;
use crate::watch::Watches;
use falconer_tree::TreeView;
use falconer_wire::limits::READ_WORK_MAX;
use falconer_wire::record::AuthId;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// All inputs of a long read, ready to run on any thread.
pub struct LongRead {
    config: Arc<ShardConfig>,
    keeper: Arc<KeeperProfile>,
    view: Arc<TreeView>,
    frame: Arc<[u8]>,
    ids: Vec<AuthId>,
    session: i64,
    of_keeper: bool,
}

/// The result of a [`LongRead`], to be passed to [`crate::shard::Shard::long_reply`].
pub struct LongReply {
    pub(crate) bytes: Vec<u8>,
    pub(crate) work: u64,
    pub(crate) denied: DeniedReads,
    pub(crate) after: AfterRead,
}

impl LongRead {
    pub fn answer(self) -> LongReply {
        let Some((xid, op, body)) = split_header(&self.frame) else {
            unreachable!("header was already parsed")
        };
        // Throwaway tables: the shard has already set the real watch.
        let mut watches = Watches::new([0; 16]);
        let mut cache = ReadCache::default();
        let ids = Identities::new(self.ids);
        let context = ReadContext::new(&self.config, &self.view, &mut watches, &mut cache, &ids);
        let mut reads = ReadContext {
            session: self.session,
            of_keeper: self.of_keeper,
            ..context
        };
        let mut bytes = Vec::new();
        let mut denied = DeniedReads::new(self.config.audit.is_some());
        let after = reads.serve(&self.keeper, xid, op, body, &mut bytes, &mut denied);
        // An error may have replaced megabytes of partial response.
        bytes.shrink_to_fit();
        LongReply {
            work: reads.work(bytes.len()),
            bytes,
            denied,
            after,
        }
    }
}

pub(crate) struct LongReadRequest {
    pub conn: ConnId,
    pub frame: Arc<[u8]>,
    pub ids: Rc<Identities>,
    pub at_us: u64,
    /// When the shard handed it on.
    pub begun_us: u64,
}

struct WaitingRead {
    request: LongReadRequest,
    view: Arc<TreeView>,
    work: u64,
}

/// The long reads of one shard. Each has a placeholder in its connection's output.
#[derive(Default)]
pub(crate) struct LongReads {
    /// By the value that `started_work` would have after the read if no other connection were
    /// waiting, and then by arrival.
    waiting: BTreeMap<(u64, u64), WaitingRead>,
    arrivals: u64,
    /// The estimated work of all reads that have been started.
    started_work: u64,
    in_flight: Option<LongReadRequest>,
}

impl LongReads {
    /// Queues a long read. The connection executes nothing more until its response is ready.
    pub(crate) fn push(
        &mut self,
        conn: &mut ClientConn,
        frame: &[u8],
        ids: Rc<Identities>,
        (at_us, begun_us): (u64, u64),
        view: Arc<TreeView>,
    ) {
        let Some((_, op, body)) = split_header(frame) else {
            unreachable!("header was already parsed")
        };
        let work = cost::of_long_read(&view, conn.session.id(), op, body).max(READ_WORK_MAX);
        // The responses of one connection fill its placeholders in order.
        let mut own = self
            .waiting
            .iter()
            .rev()
            .filter(|(_, waiting)| waiting.request.conn == conn.id);
        let previous = if conn.output.has_placeholder() {
            own.next().map_or(0, |((due, _), _)| *due)
        } else {
            0
        };
        conn.output.append(None);
        self.arrivals += 1;
        let request = LongReadRequest {
            conn: conn.id,
            frame: frame.into(),
            ids,
            at_us,
            begun_us,
        };
        self.waiting.insert(
            (previous.max(self.started_work) + work, self.arrivals),
            WaitingRead {
                request,
                view,
                work,
            },
        );
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Starts the next read, unless one is in flight.
    pub(crate) fn start_next(
        &mut self,
        config: &Arc<ShardConfig>,
        keeper: &Arc<KeeperProfile>,
        conns: &ConnectionTable,
    ) -> Option<LongRead> {
        if self.waiting.is_empty() || self.in_flight.is_some() {
            return None;
        }
        let (
            _,
            WaitingRead {
                request,
                view,
                work,
            },
        ) = self.waiting.pop_first()?;
        self.started_work += work;
        let conn = conns
            .get(request.conn)
            .expect("reads of closed connections are cancelled");
        let LongReadRequest { frame, ids, .. } = self.in_flight.insert(request);
        let config = config.clone();
        let keeper = keeper.clone();
        Some(LongRead {
            config,
            keeper,
            view,
            frame: frame.clone(),
            ids: ids.list().to_vec(),
            session: conn.session.id(),
            of_keeper: conn.of_keeper,
        })
    }

    pub(crate) fn finish(&mut self) -> LongReadRequest {
        self.in_flight.take().expect("a long read is in flight")
    }

    /// Drops the queued reads of a closed connection.
    pub(crate) fn cancel(&mut self, conn: ConnId) {
        self.waiting
            .retain(|_, waiting| waiting.request.conn != conn);
    }

    /// Returns the connections that wait for a long read.
    pub(crate) fn waiting_conns(&self) -> impl Iterator<Item = ConnId> {
        self.waiting
            .values()
            .map(|waiting| &waiting.request)
            .chain(&self.in_flight)
            .map(|request| request.conn)
    }
}
