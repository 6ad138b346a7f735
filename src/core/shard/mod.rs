//! The shard: the state machine that holds one core's connections, view of the tree and watches.
//!
//! Reads are served here and writes are submitted to the sequencer. Their transactions return on
//! the commit ring, where every shard applies them and exactly one responds, after the watch
//! events. A shard orders no writes and does no I/O: it returns actions for the event loop.
//!
//! [`Shard`] passes each input to the component that owns the state for it: `Handshakes`
//! (`connect`), `Authenticator`, `WriteAdmission`, `LocalReads` (`serve`), `CompletionQueue`
//! (`responses`), `WatchDelivery` (`events`) and `Readers` (`feeds`, `replay`). Their handlers
//! borrow the `ShardContext` and never take the next request. `Shard` itself runs the connections
//! (`connections`, `requests`), applies the pipeline's output (`commit`), and serves operators
//! (`inspect`). To follow a write, read `requests`, `write` and `commit`.

mod actions;
mod changes;
mod commit;
mod config;
mod connection;
mod context;
mod inspect;
mod keeper;
mod limits;
mod monitoring;
mod read;
mod requests;
mod session;
mod write;

pub use actions::ShardAction;
pub use config::{ConnectionCounts, ShardConfig, ShardShared};
pub use connection::conn;
pub use inspect::{NodeWatcher, WatchPage, WatchSample};
pub use limits::budgets::SharedBudgets;
pub use limits::memory_levels::HostReserves;
pub use limits::memory_meter::MemoryMeter;
pub use limits::memory_pool::{SESSION_BYTES, SOCKET_BYTES};
pub use limits::{bounds, rates};
pub use monitoring::audit_lines::AuditLines;
pub use monitoring::counters::ShardCounters;
pub use monitoring::metrics::ShardReport;
pub use monitoring::{meter, sampler, slow_clients};
pub use read::long_reads::{LongRead, LongReply};
pub use read::reads;
pub use session::login_throttle;
pub use write::credit::{CreditPool, WriteBudgets};

use crate::handoff::message::ToSequencer;
use crate::watch::Watches;
use connection::conn::{ClientConn, ConnPhase};
use context::ShardContext;
use falconer_tree::TreeView;
use falconer_wire::deadline::earliest;
use falconer_wire::limits::{INPUT_SLACK_BYTES, RETRY_MS};
use falconer_wire::zxid::Zxid;
use limits::client_limit::ClientLimit;
use std::sync::Arc;

/// Serves the client connections of one core.
///
/// The server's event loop, the simulator and `solo` host it. Each loop iteration calls, in this
/// order:
///
/// | Step | Methods |
/// |---|---|
/// | Begin | [`Shard::begin_iteration`] |
/// | Output of the pipeline | [`Shard::on_sequencer_message`], then [`Shard::apply_in_sequence`] |
/// | Other threads | [`Shard::evict`], [`Shard::replace_state`], [`Shard::leave`], [`Shard::long_reply`] |
/// | Sockets | [`Shard::accept`], [`Shard::receive`], [`Shard::sent`], [`Shard::closed`] |
/// | Time | [`Shard::tick`], if it is due |
/// | Requests | [`Shard::submits`], [`Shard::resume`], and [`Shard::submits`] again |
/// | Actions | [`Shard::next_action`], [`Shard::take_output`], [`Shard::next_long_read`] |
/// | End | [`Shard::end_iteration`], if it [has responses](Shard::has_responses) |
///
/// The host may then sleep for [`Shard::idle_ms`]. The other methods serve operators and tests,
/// at any time between these steps.
pub struct Shard {
    cx: ShardContext,
    handshakes: session::handshakes::Handshakes,
    authenticator: session::authenticate::Authenticator,
    writes: write::writes::WriteAdmission,
    completions: write::submits::CompletionQueue,
    delivery: changes::watch_delivery::WatchDelivery,
    readers: changes::readers::Readers,
    rates: Arc<limits::rates::RateLimiter>,
    /// The configured request size. The context's `config` has a lower one until the ensemble's
    /// version allows it.
    configured_frame_bytes: usize,
    input_slack_bytes: usize,
    queued_limit: limits::memory_limits::QueuedLimit,
    shutdown: Option<connection::shutdown::ShardShutdown>,
}

impl Shard {
    /// Creates a shard that serves `state`. Its server's pipeline must have been created first,
    /// because that tells the feed where its history starts.
    pub fn new(mut config: ShardConfig, state: Arc<TreeView>, shared: ShardShared) -> Shard {
        let configured_frame_bytes = config.bounds.frame_bytes_max;
        config.bounds.frame_bytes_max =
            configured_frame_bytes.min(falconer_wire::limits::FRAME_BYTES_BASIC_MAX);
        Shard {
            handshakes: Default::default(),
            authenticator: Default::default(),
            writes: write::writes::WriteAdmission::new(&config),
            completions: Default::default(),
            delivery: changes::watch_delivery::WatchDelivery::new(
                config.hash_key,
                config.event_work_max,
            ),
            readers: changes::readers::Readers::new(config.watch_replay),
            rates: Default::default(),
            configured_frame_bytes,
            input_slack_bytes: INPUT_SLACK_BYTES,
            queued_limit: Default::default(),
            shutdown: None,
            cx: ShardContext::new(config, state, shared),
        }
    }

    /// Starts a loop iteration at the monotonic time `now_us`.
    pub fn begin_iteration(&mut self, now_us: u64) {
        self.cx.iteration += 1;
        self.cx.now_us = now_us;
        self.cx.now_ms = now_us / 1000;
        self.cx.metrics.begin_iteration(now_us);
        self.cx.scheduler.begin_iteration(self.cx.now_ms);
        let is_memory_short = self.cx.budgets.grant().reserve_bytes.is_some();
        self.delivery
            .begin_iteration(is_memory_short, self.cx.now_ms);
        self.check_lease();
        self.cx.exchange_usage(self.delivery.watches_mut());
        self.check_memory();
    }

    /// Resumes waiting connections within this iteration's budget. Call after moving submits into
    /// the ring.
    pub fn resume(&mut self) {
        let retry = |shard: &mut Shard, conn: &mut ClientConn| {
            conn.schedule.on_resumed();
            shard.run(conn);
        };
        if self.shutdown.is_some() {
            self.advance_shutdown();
        }
        self.cx.release_finished_reservations();
        self.cx.scheduler.wake_delayed(self.cx.now_ms);
        while !self.cx.submits.is_full()
            && let Some(id) = self
                .cx
                .scheduler
                .pop_handshake(|is_new| self.handshakes.may_attach(is_new))
        {
            self.with_conn(id, retry);
        }
        if self.delivery.has_backlog() {
            self.cx.scheduler.begin_round();
            self.delivery
                .match_changes(self.delivery.changes_per_iteration().max(1));
            while let Some(id) = self
                .delivery
                .next_behind(&self.cx.conns, &mut self.cx.scheduler)
            {
                self.with_conn(id, |shard, conn| {
                    shard.delivery.deliver_backlog(&mut shard.cx, conn)
                });
            }
        }
        let mut retries = 0..self.cx.scheduler.begin_resuming();
        while retries.next().is_some()
            && !self.cx.submits.is_full()
            && let Some(id) = self.cx.scheduler.pop_waiting()
        {
            self.with_conn(id, retry);
        }
        self.cx.scheduler.end_resuming();
        if self.readers.queue.has_ready() {
            self.run_readers();
        }
    }

    /// Periodic work: enforces timeouts and reports session activity to the sequencer.
    pub fn tick(&mut self) {
        let now_ms = self.cx.now_ms;
        while let Some(id) = self.handshakes.pop_expired(now_ms) {
            // A request that was lost with its leader has no outcome.
            self.cx.sessions.end_create(id, None);
            self.with_conn(id, |shard, conn| {
                // A four-letter command always gets a response, which closes its connection.
                if !matches!(
                    conn.phase,
                    ConnPhase::Open | ConnPhase::FourLetter | ConnPhase::Closing
                ) {
                    shard
                        .cx
                        .close_at_limit(conn, ClientLimit::Handshake, "handshake timed out");
                }
            });
        }
        self.unpark_handshakes();
        self.close_overdue_handshakes();
        for id in self.cx.sessions.expire_read_only(&self.cx.conns, now_ms) {
            self.with_conn(id, |shard, conn| shard.cx.close(conn));
        }
        self.authenticator.tick(now_ms);
        self.cx.answer_delayed_pings();
        for id in self.cx.over_unparsed_limit() {
            self.with_conn(id, |shard, conn| shard.cx.close_at_unparsed_limit(conn));
        }
        for id in self.queued_limit.exceeded_by(&self.cx) {
            self.with_conn(id, |shard, conn| shard.cx.close_at_queued_limit(conn));
        }
        self.readers.tick(&mut self.cx, &self.delivery);
        // The pings of a waiting connection may be queued behind its delayed request.
        let replaying = self.readers.replays.waiting_conns(&self.readers.queue);
        for id in self
            .cx
            .scheduler
            .waiting_conns()
            .chain(self.cx.long_reads.waiting_conns())
            .chain(replaying)
        {
            if let Some(conn) = self
                .cx
                .conns
                .get_mut(id)
                .filter(|conn| conn.phase == ConnPhase::Open)
            {
                self.cx.sessions.touch(conn, now_ms);
            }
        }
        self.cx
            .sessions
            .drain_touched(&mut self.cx.conns, |session| {
                self.cx.submits.push(ToSequencer::Touch { session })
            });
        self.cx.submits.push(ToSequencer::Report { at_ms: now_ms });
    }

    /// Returns the next buffer of encoded `ToSequencer` records for the ring. Call until that is
    /// empty. Records that do not fit stay here; above a limit, no request is executed.
    pub fn submits(&mut self) -> &mut Vec<u8> {
        self.cx.submits.records()
    }

    /// Returns whether [`Shard::submits`] has records.
    #[inline]
    pub fn has_submits(&self) -> bool {
        !self.cx.submits.is_empty()
    }

    /// Returns the next action, or `None` if there is no more for this loop iteration.
    pub fn next_action(&mut self) -> Option<ShardAction> {
        let wake = self.cx.scheduler.next_to_wake().map(ShardAction::WakeShard);
        wake.or_else(|| self.cx.actions.pop(&mut self.cx.conns))
    }

    /// Takes the audit log lines written since the last call.
    pub fn take_audit_lines(&mut self) -> String {
        self.take_compact_audit_lines().to_text()
    }

    /// Like [`Shard::take_audit_lines`], without building the text of all lines at once.
    pub fn take_compact_audit_lines(&mut self) -> AuditLines {
        self.cx.audit.take_lines()
    }

    /// Returns whether this iteration produced responses whose latency [`Shard::end_iteration`]
    /// must record.
    pub fn has_responses(&self) -> bool {
        self.cx.metrics.has_unsent_responses()
    }

    /// Ends a loop iteration after its responses have been sent.
    pub fn end_iteration(&mut self, now_us: u64) {
        self.cx.metrics.end_iteration(now_us);
        self.cx.exchange_usage(self.delivery.watches_mut());
    }

    /// Returns whether connections are waiting for capacity.
    pub fn is_stalled(&self) -> bool {
        self.cx.scheduler.has_waiting()
    }

    /// Returns whether work remains that did not fit in this loop iteration.
    pub fn has_more(&self) -> bool {
        let has_events = self.delivery.has_work()
            || self.readers.queue.has_ready()
            || self.cx.actions.has_event_flushes();
        (self.is_stalled() && self.cx.scheduler.is_round_spent()) || has_events || self.has_loan()
    }

    /// Returns whether another shard has passed write credit to this one. A host checks this again
    /// after it has announced its sleep.
    pub fn has_loan(&self) -> bool {
        self.cx.scheduler.has_loan()
    }

    /// Returns whether any connection may have undelivered events.
    pub fn has_event_backlog(&self) -> bool {
        self.delivery.has_backlog() || self.readers.queue.has_ready()
    }

    /// Returns whether any commit may produce output here, whatever the watches are.
    #[inline]
    pub fn awaits_any_commit(&self) -> bool {
        !self.readers.consumers.is_empty()
            || self.completions.has_deferred()
            || self.handshakes.can_unpark(Zxid::MAX)
    }

    /// Returns whether this shard has writes in the pipeline.
    pub fn has_writes_in_flight(&self) -> bool {
        self.cx.scheduler.has_writes_in_flight()
    }

    /// Returns how long the host may sleep after this iteration if no event arrives.
    pub fn idle_ms(&self, next_tick_ms: u64) -> u64 {
        if self.has_more() {
            return 0;
        }
        let is_draining = self.shutdown.is_some() && self.conns().next().is_some();
        if self.is_stalled() || self.has_submits() || is_draining {
            return RETRY_MS;
        }
        let wake_ms = self
            .wake_ms()
            .map_or(next_tick_ms, |ms| ms.min(next_tick_ms));
        wake_ms.saturating_sub(self.cx.now_ms)
    }

    /// Returns the time in ms at which the shard must next wake up for a delayed connection, for
    /// credit, for the lease or to free memory.
    pub fn wake_ms(&self) -> Option<u64> {
        let grant = self.cx.budgets.grant();
        let eviction_ms = grant.eviction.map(|_| grant.until_ms);
        let scheduled_ms = self.cx.scheduler.wake_ms(self.cx.now_ms);
        earliest(earliest(scheduled_ms, eviction_ms), self.cx.lease.wake_ms())
    }

    pub fn state(&self) -> &Arc<TreeView> {
        &self.cx.state
    }

    pub fn applied(&self) -> Zxid {
        self.cx.applied
    }

    pub fn watches(&self) -> &Watches {
        self.delivery.watches()
    }

    pub fn conns(&self) -> impl Iterator<Item = &ClientConn> {
        self.cx.conns.iter()
    }

    /// Returns how long a connection may stay open without a session.
    pub fn handshake_timeout_ms(&self) -> u64 {
        self.cx.config.handshake_timeout_ms
    }

    /// Sets the number of outstanding requests on the other shards. Only relevant if there is a
    /// limit.
    pub fn set_outstanding_elsewhere(&mut self, requests: u64) {
        self.cx.outstanding_elsewhere = requests;
    }

    /// Sets the waiting input from which a connection is paused, for a host whose clients send
    /// little.
    pub fn set_input_slack_bytes(&mut self, bytes: usize) {
        self.input_slack_bytes = bytes;
    }

    /// Replaces the rate limits.
    pub fn set_rates(&mut self, rates: Arc<limits::rates::RateLimiter>) {
        self.rates = rates;
    }

    /// Panics if an invariant of a component is violated. Takes time linear in the number of
    /// connections, and is meant for the simulator, fuzz targets and tests.
    pub fn check_accounts(&self) {
        self.cx.conns.assert_invariants();
        self.handshakes.assert_invariants(&self.cx.conns);
        self.cx.sessions.assert_invariants(&self.cx.conns);
        self.cx.scheduler.assert_invariants(&self.cx.conns);
        self.completions.assert_invariants();
        self.readers.consumers.assert_invariants();
        self.delivery.assert_invariants(&self.cx.conns);
        self.cx.budgets.assert_invariants(self.cx.config.shard);
    }
}
