//! The state that all handlers of a shard borrow: the view of the tree, the clock, the connections,
//! and the queues for output.

use super::actions::ActionQueue;
use super::config::ShardShared;
use super::connection::conn::{ClientConn, ConnPhase, SubmittedRequest};
use super::connection::connection_table::ConnectionTable;
use super::limits::budgets::ShardBudgets;
use super::limits::client_limit::ClientLimit;
use super::limits::large_requests::Reservation;
use super::limits::scheduler::Scheduler;
use super::monitoring::audit::ShardAuditLog;
use super::monitoring::metrics::ShardMetrics;
use super::read::long_reads::LongReads;
use super::read::reads::{ReadCache, ReadContext};
use super::session::lease::{LeaseVerdict, ShardLease};
use super::session::session_table::SessionTable;
use super::write::submits::SubmitQueue;
use super::{ShardAction, ShardConfig};
use crate::acl::identities::Identities;
use crate::conn_id::ConnId;
use crate::cost;
use crate::feed::ChangeHistory;
use crate::handoff::message::ToSequencer;
use crate::keeper::KeeperProfile;
use crate::watch::Watches;
use falconer_tree::TreeView;
use falconer_wire::limits::SMALL_SHARE;
use falconer_wire::zxid::Zxid;
use std::fmt::Display;
use std::sync::Arc;

pub(super) struct ShardContext {
    pub config: Arc<ShardConfig>,
    pub keeper: Arc<KeeperProfile>,
    /// The number and the start time of the current loop iteration.
    pub iteration: u64,
    pub now_us: u64,
    pub now_ms: u64,
    /// The server accepts sessions that can write.
    pub open: bool,
    pub quorum_lost: bool,
    pub lease: ShardLease,

    // The data.
    /// The tree as of the last batch, or of a point within the batch being applied.
    pub state: Arc<TreeView>,
    /// The last transaction applied.
    pub applied: Zxid,
    pub history: ChangeHistory,
    pub read_cache: ReadCache,

    // The clients.
    pub conns: ConnectionTable,
    pub sessions: SessionTable,
    pub scheduler: Scheduler,
    pub budgets: ShardBudgets,
    pub reservations: Vec<Reservation>,
    /// Outstanding requests on the other shards, as last reported.
    pub outstanding_elsewhere: u64,

    // Output.
    pub submits: SubmitQueue,
    pub actions: ActionQueue,
    pub long_reads: LongReads,
    pub metrics: ShardMetrics,
    pub audit: ShardAuditLog,
}

impl ShardContext {
    pub(super) fn new(
        mut config: ShardConfig,
        state: Arc<TreeView>,
        shared: ShardShared,
    ) -> ShardContext {
        // The budget keeps the limit that closes connections. The one in `config` only bounds what
        // is built ahead of the clients' reading.
        let budgets = ShardBudgets::new(shared.budgets.clone(), &config.bounds);
        config.bounds.queued_bytes_max =
            budgets.pool().read_ahead_bytes(budgets.queued.total) as usize;

        let metrics = ShardMetrics::new(config.slow_request_us);
        ShardContext {
            keeper: Arc::new(config.keeper.clone()),
            iteration: 0,
            now_us: 0,
            now_ms: 0,
            // In an ensemble, the sequencer reports when there is a leader.
            open: config.is_standalone,
            quorum_lost: false,
            lease: ShardLease::new(shared.lease, config.is_standalone),
            applied: state.applied(),
            state,
            history: ChangeHistory::new(shared.feed),
            read_cache: ReadCache::default(),
            conns: ConnectionTable::default(),
            sessions: SessionTable::new(shared.budgets),
            scheduler: Scheduler::new(config.credit_pool.clone(), config.shard),
            budgets,
            reservations: Vec::new(),
            outstanding_elsewhere: 0,
            submits: SubmitQueue::default(),
            actions: ActionQueue::default(),
            long_reads: LongReads::default(),
            metrics,
            audit: ShardAuditLog::new(config.audit.clone()),
            config: Arc::new(config),
        }
    }

    pub(super) fn is_writable(&self) -> bool {
        self.open && !self.quorum_lost
    }

    /// Like [`Shard::with_conn`](super::Shard::with_conn), for an `f` that does not close the
    /// connection.
    pub(super) fn send_to(
        &mut self,
        id: ConnId,
        f: impl FnOnce(&mut ShardContext, &mut ClientConn),
    ) {
        let Some(mut conn) = self.conns.check_out(id) else {
            return;
        };
        let phase = conn.phase;
        f(self, &mut conn);
        assert_eq!(
            conn.phase, phase,
            "the shard's components must learn of a new phase"
        );
        self.actions.queue_flush(&mut conn);
        self.conns.check_in(conn);
    }

    /// Returns whether there is time to serve a local request now, and memory for its response.
    pub(super) fn may_serve(&mut self, conn: &mut ClientConn, frame: &[u8]) -> bool {
        let own_bytes = conn.queued() + conn.held_reply_bytes();
        let has_memory = self.has_memory_for_response(own_bytes);
        let may_take_memory = has_memory && !self.would_overtake(conn);
        let has_had_turn = self.scheduler.has_had_turn(conn);
        if !self.scheduler.is_round_spent() && may_take_memory && !has_had_turn {
            return true;
        }
        if !self.scheduler.may_decode(frame) {
            return false;
        }

        let cost = cost::held_reply_bytes(&self.state, conn.session.id(), frame, 0) as u64;
        if !self.scheduler.has_time(conn, cost) {
            return false;
        }
        if own_bytes as u64 + cost <= SMALL_SHARE {
            return true;
        }
        if may_take_memory {
            // Responses that this client cannot read yet would delay the first response of the
            // others, which may time out meanwhile.
            return !has_had_turn;
        }

        // A client with responses to read is not waiting for the server.
        if own_bytes > 0 {
            return false;
        }
        if !has_memory {
            self.budgets.waiters.on_shortage(self.iteration);
        }
        conn.wait_for_memory(self.now_ms)
            .is_some_and(|deadline_ms| self.admit_overdue_response(deadline_ms))
    }

    #[inline]
    pub(super) fn read_context<'a>(
        &'a mut self,
        watches: &'a mut Watches,
        conn: &ClientConn,
        ids: &'a Identities,
    ) -> ReadContext<'a> {
        self.read_context_and_profile(watches, conn, ids).0
    }

    #[inline]
    pub(super) fn read_context_and_profile<'a>(
        &'a mut self,
        watches: &'a mut Watches,
        conn: &ClientConn,
        ids: &'a Identities,
    ) -> (ReadContext<'a>, &'a KeeperProfile) {
        let context = ReadContext::new(
            &self.config,
            &self.state,
            watches,
            &mut self.read_cache,
            ids,
        );
        let work_max = self.config.read_work_max;
        let of_keeper = conn.of_keeper;
        (
            ReadContext {
                conn: conn.id,
                session: conn.session.id(),
                work_max,
                of_keeper,
                ..context
            },
            &self.keeper,
        )
    }

    /// Sends a request to the sequencer and queues it on the connection. Its response will contain
    /// `echo`.
    pub(super) fn submit(
        &mut self,
        conn: &mut ClientConn,
        xid: i32,
        opcode: i32,
        body: &[u8],
        echo: &[u8],
        cost: u64,
    ) {
        let (sequence, ids_bytes) = self.submits.push_request(conn, opcode, body);
        if self.audit.is_enabled() {
            self.audit
                .on_submitted(conn, sequence, opcode, body, self.now_ms);
        }
        let total_cost = cost + ids_bytes as u64 * cost::IDENTITIES_BYTE;
        let changes_before = self.scheduler.on_submitted(conn, total_cost, body.len());
        let at_us = conn.schedule.held_back_us().unwrap_or(self.now_us);
        conn.submitted(
            SubmittedRequest {
                sequence,
                xid,
                opcode,
                at_us,
                admission_us: self.now_us.saturating_sub(at_us) as u32,
                bytes: body.len() as u32,
                echo_bytes: echo.len(),
                cost: total_cost,
                changes_before,
            },
            echo,
        );
    }

    /// Closes the connection. The components outside the context forget it when
    /// [`Shard::with_conn`](super::Shard::with_conn) returns.
    pub(super) fn close(&mut self, conn: &mut ClientConn) {
        if conn.phase != ConnPhase::Closing {
            self.release_resources(conn);
            conn.drop_requests();
            // A response would tell the client that its session is alive.
            if conn.lease == LeaseVerdict::Withhold {
                conn.output.discard();
            }
            self.actions.push(ShardAction::Close(conn.id));
        }
    }

    /// Moves the connection to phase `Closing` and removes it from the context. Pending session
    /// activity is still reported.
    pub(super) fn release_resources(&mut self, conn: &mut ClientConn) {
        conn.phase = ConnPhase::Closing;
        if conn.session.take_touch() {
            self.submits.push(ToSequencer::Touch {
                session: conn.session.id(),
            });
        }
        if let Some(ticket) = conn.memory_wait.take_ticket()
            && !falconer_wire::mutant!(TicketOutlivesConnection)
        {
            self.budgets.memory().cancel(ticket);
        }
        self.sessions.detach(conn);
        self.submits.unstage(conn.id);
        self.audit.on_conn_closed(conn.id);
        self.scheduler.orphan_writes(conn, self.now_ms);
        if conn.output.has_placeholder() {
            self.long_reads.cancel(conn.id);
        }
    }

    /// Closes a connection that has hit a limit, and counts and logs that.
    pub(super) fn close_at_limit(
        &mut self,
        conn: &mut ClientConn,
        limit: ClientLimit,
        reason: impl Display,
    ) {
        self.metrics
            .on_limit(limit, conn.peer, || format!("closing connection: {reason}"));
        self.close(conn);
    }
}
