//! The shard: the state machine that holds one core's connections, view of the tree and watches.
//!
//! Reads are served here and writes are submitted to the sequencer. Their transactions return on the commit ring, where every shard applies
//! them and exactly one responds, after the watch events. A shard orders no writes and does no I/O: it returns actions for the event loop.
//!
//! [`Shard`] coordinates components that own their state and never refer to it. Its handlers are grouped by input: `connections`,
//! `connect`, `authenticate`, `requests`, `serve` and `keeper` for clients, `feeds` and `replay` for readers of past changes, `commit` and
//! `events` for the pipeline, and `inspect` for operators.

mod actions;
mod audit;
mod authenticate;
mod backlog;
pub mod bounds;
mod budgets;
mod client_limit;
mod commit;
mod config;
pub mod conn;
mod connect;
mod connection_table;
mod connections;
mod consumers;
mod credit;
mod events;
mod extension_reads;
mod feeds;
mod handshakes;
mod input;
mod inspect;
mod keeper;
mod large_writes;
pub mod login_throttle;
mod long_reads;
pub mod meter;
mod metrics;
pub mod rates;
mod readers;
pub mod reads;
mod replay;
mod requests;
pub mod sampler;
mod scheduler;
mod serve;
mod session_table;
mod shutdown;
mod submits;
mod watch_delivery;

pub use actions::ShardAction;
#[doc(hidden)]
pub use budgets::SharedBudgets;
pub use config::{ConnectionCounts, ShardConfig};
pub use credit::CreditPool;
pub use inspect::{NodeWatcher, WatchPage, WatchSample};
#[doc(hidden)]
pub use login_throttle as guesses;
pub use long_reads::{LongRead, LongReply};
pub use metrics::{EnsembleAuthCounts, ShardStats};

use crate::feed::ChangeHistory;
use crate::handoff::message::ToSequencer;
use crate::keeper::KeeperProfile;
use crate::tree::TreeView;
use crate::watch::Watches;
use client_limit::ClientLimit;
use conn::{ClientConn, ConnPhase};
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

/// Serves the client connections of one core.
pub struct Shard {
    config: Arc<ShardConfig>,
    /// The configured request size. `config` has a lower one until the ensemble's version allows it.
    configured_frame_bytes: usize,
    keeper: Arc<KeeperProfile>,
    /// The tree as of the last batch, or of a point within the batch being applied.
    state: Arc<TreeView>,
    /// The last transaction applied.
    applied: Zxid,
    /// The number and the start time of the current loop iteration.
    iteration: u64,
    now_us: u64,
    now_ms: u64,
    /// The server accepts sessions that can write.
    open: bool,
    quorum_lost: bool,
    restore_enabled: bool,
    write_lookups_enabled: bool,
    /// This server began the epoch of the last applied transaction.
    is_on_leader: bool,
    /// Outstanding requests on the other shards, as last reported.
    outstanding_elsewhere: u64,
    queued_limit_reached_ms: Option<u64>,
    kerberos_tokens_in_flight: usize,

    budgets: budgets::ShardBudgets,
    conns: connection_table::ConnectionTable,
    handshakes: handshakes::Handshakes,
    sessions: session_table::SessionTable,
    login_throttle: login_throttle::LoginThrottle,
    rates: Arc<rates::RateLimiter>,
    scheduler: scheduler::Scheduler,
    children_cache: reads::ChildListCache,
    large_writes: large_writes::LargeWrites,
    long_reads: long_reads::LongReads,
    submits: submits::SubmitQueue,
    completions: submits::CompletionQueue,
    delivery: watch_delivery::WatchDelivery,
    history: ChangeHistory,
    readers: readers::ReaderQueue,
    consumers: consumers::Consumers,
    replays: replay::Replays,
    actions: actions::ActionQueue,
    metrics: metrics::ShardMetrics,
    audit: audit::ShardAuditLog,
    shutdown: Option<shutdown::ShardShutdown>,
}

impl Shard {
    /// Creates a shard that has the budgets in `config.bounds` to itself.
    pub fn new(config: ShardConfig, state: Arc<TreeView>) -> Shard {
        Shard::with_budgets(config, state, Arc::default())
    }

    /// Creates a shard that shares those budgets with the others that have the same `budgets`.
    #[doc(hidden)]
    pub fn with_budgets(mut config: ShardConfig, state: Arc<TreeView>, budgets: Arc<SharedBudgets>) -> Shard {
        let configured_frame_bytes = config.bounds.frame_bytes_max;
        config.bounds.frame_bytes_max = configured_frame_bytes.min(falconer_wire::limits::FRAME_BYTES_BASIC_MAX);
        Shard {
            configured_frame_bytes,
            keeper: Arc::default(),
            applied: state.applied(),
            state,
            iteration: 0,
            now_us: 0,
            now_ms: 0,
            // In an ensemble, the sequencer reports when there is a leader.
            open: config.alone,
            quorum_lost: false,
            restore_enabled: true,
            write_lookups_enabled: false,
            is_on_leader: false,
            outstanding_elsewhere: 0,
            queued_limit_reached_ms: None,
            kerberos_tokens_in_flight: 0,
            budgets: budgets::ShardBudgets::new(budgets.clone(), &config.bounds),
            conns: Default::default(),
            handshakes: Default::default(),
            sessions: session_table::SessionTable::new(budgets),
            login_throttle: Default::default(),
            rates: Default::default(),
            scheduler: scheduler::Scheduler::new(config.credit_pool.clone()),
            children_cache: Default::default(),
            large_writes: Default::default(),
            long_reads: Default::default(),
            submits: Default::default(),
            completions: Default::default(),
            delivery: watch_delivery::WatchDelivery::new(config.hash_key, config.event_work_max),
            history: Default::default(),
            readers: Default::default(),
            consumers: Default::default(),
            replays: Default::default(),
            actions: Default::default(),
            metrics: Default::default(),
            audit: audit::ShardAuditLog::new(config.audit.clone()),
            shutdown: None,
            config: Arc::new(config),
        }
    }

    fn allow_large_requests(&mut self) {
        Arc::make_mut(&mut self.config).bounds.frame_bytes_max = self.configured_frame_bytes;
    }

    /// Starts a loop iteration at the monotonic time `now_us`.
    pub fn begin_iteration(&mut self, now_us: u64) {
        (self.iteration, self.now_us, self.now_ms) = (self.iteration + 1, now_us, now_us / 1000);
        self.metrics.begin_iteration(now_us);
        self.scheduler.begin_iteration(self.now_ms);
        self.delivery.begin_iteration();
        self.exchange_usage();
    }

    /// Resumes waiting connections within this iteration's budget. Call after moving submits into the ring.
    pub fn resume(&mut self) {
        let retry = |shard: &mut Shard, conn: &mut ClientConn| {
            conn.waits = false;
            shard.run(conn);
        };
        self.advance_shutdown();
        self.scheduler.wake_delayed(self.now_ms);
        while !self.submits.is_full()
            && let Some(id) = self.scheduler.pop_handshake(|is_new| self.handshakes.may_attach(is_new))
        {
            self.with_conn(id, retry);
        }
        if self.delivery.has_backlog() {
            self.scheduler.begin_round();
            self.deliver_backlog();
        }
        let mut retries = 0..self.scheduler.begin_resuming();
        while retries.next().is_some()
            && !self.submits.is_full()
            && let Some(id) = self.scheduler.pop_waiting()
        {
            self.with_conn(id, retry);
        }
        self.scheduler.end_resuming();
        if self.readers.has_ready() {
            self.run_readers();
        }
    }

    /// Periodic work: enforces timeouts and reports session activity to the sequencer.
    pub fn tick(&mut self) {
        let now_ms = self.now_ms;
        while let Some(id) = self.handshakes.pop_expired(now_ms) {
            // A request that was lost with its leader has no outcome.
            self.sessions.end_create(id, None);
            self.with_conn(id, |shard, conn| {
                // A four-letter command always gets a response, which closes its connection.
                if !matches!(conn.phase, ConnPhase::Open | ConnPhase::FourLetter | ConnPhase::Closing) {
                    shard.close_at_limit(conn, ClientLimit::Handshake, "handshake timed out");
                }
            });
        }
        self.unpark_handshakes();
        self.sessions.expire_read_only(&self.conns, now_ms).into_iter().for_each(|id| self.with_conn(id, Shard::close));
        self.login_throttle.tidy(now_ms);
        self.tick_large_writes();
        self.shed_unparsed();
        self.enforce_queued_limit();
        self.tick_readers();
        // The pings of a waiting connection may be queued behind its delayed request.
        for id in self.scheduler.waiting_conns().chain(self.long_reads.waiting_conns()).chain(self.replays.waiting_conns(&self.readers)) {
            if let Some(conn) = self.conns.get_mut(id).filter(|conn| conn.phase == ConnPhase::Open) {
                self.sessions.touch(conn, now_ms);
            }
        }
        self.sessions.drain_touched(&mut self.conns, |session| self.submits.push(ToSequencer::Touch { session }));
        self.submits.push(ToSequencer::Report { at_ms: now_ms });
    }

    /// Returns the encoded `ToSequencer` records for the ring. Records that do not fit stay here; above a limit, no request is executed.
    pub fn submits(&mut self) -> &mut Vec<u8> {
        self.submits.records()
    }

    /// Returns the next action, or `None` if there is no more for this loop iteration.
    pub fn next_action(&mut self) -> Option<ShardAction> {
        self.actions.pop(&mut self.conns)
    }

    /// Takes the audit log lines written since the last call.
    pub fn take_audit_lines(&mut self) -> String {
        self.audit.take_lines()
    }

    /// Returns whether this iteration produced responses whose latency [`Shard::end_iteration`] must record.
    pub fn has_responses(&self) -> bool {
        self.metrics.has_unsent_responses()
    }

    /// Ends a loop iteration after its responses have been sent.
    pub fn end_iteration(&mut self, now_us: u64) {
        self.metrics.end_iteration(now_us);
        self.exchange_usage();
    }

    /// Returns whether connections are waiting for capacity.
    pub fn is_stalled(&self) -> bool {
        self.scheduler.has_waiting()
    }

    /// Returns whether work remains that did not fit in this loop iteration.
    pub fn has_more(&self) -> bool {
        let has_events = self.delivery.has_work() || self.readers.has_ready() || self.actions.has_event_flushes();
        self.is_stalled() && self.scheduler.is_round_spent() || has_events
    }

    /// Returns whether any connection may have undelivered events.
    pub fn has_event_backlog(&self) -> bool {
        self.delivery.has_backlog() || self.readers.has_ready()
    }

    /// Returns whether any commit may produce output here, whatever the watches are.
    #[doc(hidden)]
    #[inline]
    pub fn awaits_any_commit(&self) -> bool {
        !self.consumers.is_empty() || self.completions.has_deferred() || self.handshakes.can_unpark(Zxid::MAX)
    }

    /// Returns whether this shard has writes in the pipeline.
    pub fn has_writes_in_flight(&self) -> bool {
        self.scheduler.has_writes_in_flight()
    }

    /// Returns the time in ms at which the shard must next wake up for a delayed connection or for credit.
    pub fn wake_ms(&self) -> Option<u64> {
        self.scheduler.wake_ms(self.now_ms)
    }

    pub fn state(&self) -> &Arc<TreeView> {
        &self.state
    }

    pub fn applied(&self) -> Zxid {
        self.applied
    }

    pub fn watches(&self) -> &Watches {
        self.delivery.watches()
    }

    pub fn conns(&self) -> impl Iterator<Item = &ClientConn> {
        self.conns.iter()
    }

    /// Returns how long a connection may stay open without a session.
    pub fn handshake_timeout_ms(&self) -> u64 {
        self.config.handshake_timeout_ms
    }

    /// Sets the number of outstanding requests on the other shards. Only relevant if there is a limit.
    pub fn set_outstanding_elsewhere(&mut self, requests: u64) {
        self.outstanding_elsewhere = requests;
    }

    /// Sets whether clients may replace the whole tree (`admin.restore.enabled`). They may by default, if they are operators.
    #[doc(hidden)]
    pub fn set_restore_enabled(&mut self, enabled: bool) {
        self.restore_enabled = enabled;
    }

    /// Makes this shard look up the nodes of its writes for the sequencer. Its records then have a prefix that only a `Pipeline` accepts.
    pub fn enable_write_lookups(&mut self) {
        self.write_lookups_enabled = true;
    }

    /// Replaces the rate limits.
    pub fn set_rates(&mut self, rates: Arc<rates::RateLimiter>) {
        self.rates = rates;
    }

    /// Panics if an invariant of a component is violated. Takes time linear in the number of connections, and is meant for the simulator,
    /// fuzz targets and tests.
    pub fn check_accounts(&self) {
        self.conns.assert_invariants();
        self.handshakes.assert_invariants(&self.conns);
        self.sessions.assert_invariants(&self.conns);
        self.scheduler.assert_invariants(&self.conns);
        self.completions.assert_invariants();
        self.consumers.assert_invariants();
        self.delivery.assert_invariants(&self.conns);
    }
}
