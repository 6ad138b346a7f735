//! The state that a server keeps across role changes: its log, its promise, the voters and the
//! links. Every role's handlers borrow it.

use super::outbox::Outbox;
use super::replication::conflict::HistoryConflict;
use super::replication::incoming::SnapshotFetch;
use super::replication::log_state::LogState;
use super::replication::relay::{RelayOffers, RequestedVotes};
use super::timing::liveness::{AbandonedLeader, LoopActivity};
use super::timing::timeouts::Timeouts;
use super::transitions::Transitions;
use super::voting::bootstrap::BootstrapGuard;
use super::voting::epoch_limit::EpochLimit;
use super::voting::identity::DiskIdentity;
use super::voting::priority::Priorities;
use super::voting::restart::RestartGuard;
use super::voting::voters::{VersionedMembership, VoterConfig};
use super::voting::votes::PreVoteGrant;
use super::voting::watermarks::AckWatermarks;
use super::{ZabConfig, ZabEffect, ZabEvent, ZabStartState};
use falconer_log::EpochPromise;
use falconer_log::snapshot::SnapshotPointer;
use falconer_wire::batch::LogPosition;
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeSet;

#[derive(Clone, Debug)]
pub(super) struct ZabContext {
    pub config: ZabConfig,
    pub now_ms: u64,
    pub voters: VoterConfig,
    pub outbox: Outbox,
    pub transitions: Transitions,
    /// Number of learners that were synchronized from the log, for the metrics.
    pub diff_syncs: u64,
    /// Set once the leader turns out to lack committed writes of this server, which then takes no
    /// further part.
    pub conflict: Option<HistoryConflict>,
    /// This server is shutting down and ignores its peers.
    pub has_left: bool,
    pub rng: u64,

    // The disk.
    pub disk: DiskIdentity,
    pub log: LogState,
    pub watermarks: AckWatermarks,
    pub snapshot: Option<SnapshotPointer>,
    pub fetch: SnapshotFetch,
    pub is_disk_full: bool,
    /// Peers whose repair request is being served.
    pub finding_for: BTreeSet<u16>,
    /// The start of the last promise write.
    promising_since_ms: u64,
    pub last_read_token: u64,

    // Elections.
    pub bootstrap: BootstrapGuard,
    pub restart: RestartGuard,
    pub epoch_limit: EpochLimit,
    pub pre_vote_grant: Option<PreVoteGrant>,
    /// The last epoch whose leader announced that it stepped down.
    pub ended: u32,
    pub priorities: Priorities,

    // Liveness.
    pub timeouts: Timeouts,
    pub activity: LoopActivity,
    pub abandoned: Option<AbandonedLeader>,
    pub relays: RelayOffers,
    pub requested_votes: RequestedVotes,
}

impl ZabContext {
    pub(super) fn new(config: ZabConfig, start: ZabStartState, now_ms: u64) -> ZabContext {
        let last = start.positions.last();
        assert!(
            last.zxid.epoch() <= start.promise.epoch,
            "the log's epoch must not exceed the promised epoch"
        );
        let disk = DiskIdentity::new(&start);
        let mut voters = VoterConfig::new(VersionedMembership {
            since: config.ensemble_since,
            ensemble: config.ensemble.clone(),
        });
        let mut watermarks = AckWatermarks::new(&start.seen, now_ms + config.persist_watermarks_ms);
        watermarks.forget_standalone(config.server, disk.id());
        for batch in &start.pending {
            voters.on_append(batch);
            watermarks.on_append(batch);
        }
        let may_be_copy = config.rollback_protection || config.accept_copy_path.is_some();
        let mut restart = RestartGuard::new(may_be_copy && last.zxid > Zxid::ZERO);
        restart.check_overlap(&voters, config.server);
        ZabContext {
            now_ms,
            voters,
            outbox: Outbox::default(),
            transitions: Transitions::default(),
            diff_syncs: 0,
            conflict: None,
            has_left: false,
            rng: config.seed,
            disk,
            log: LogState::new(start.positions, start.committed, start.pending),
            watermarks,
            snapshot: start.snapshot,
            fetch: SnapshotFetch::default(),
            is_disk_full: false,
            finding_for: BTreeSet::new(),
            promising_since_ms: now_ms,
            last_read_token: 0,
            bootstrap: BootstrapGuard::new(config.server, start.promise, last.zxid),
            restart,
            epoch_limit: EpochLimit::new(start.promise.epoch, now_ms),
            pre_vote_grant: None,
            ended: 0,
            priorities: Priorities::new(config.server, config.priority, config.ack_stall_ms),
            timeouts: Timeouts::new(&config),
            activity: LoopActivity::new(now_ms),
            abandoned: None,
            relays: RelayOffers::default(),
            requested_votes: RequestedVotes::default(),
            config,
        }
    }

    pub(super) fn assert_invariants(&self) {
        self.log.assert_invariants();
        assert!(
            self.log.received().zxid.epoch() <= self.disk.promise().epoch,
            "the log's epoch does not exceed the promised epoch"
        );
        assert!(
            !self.voters.changes() || self.voters.version() <= self.log.appended().zxid,
            "a proposed membership is in the log"
        );
        assert!(
            !self.outbox.is_up(self.me()),
            "a server has no link to itself"
        );
    }

    /// Sets the time of the input that is being handled.
    pub(super) fn at(&mut self, now_ms: u64) -> &mut ZabContext {
        self.now_ms = now_ms;
        self
    }

    pub(super) fn me(&self) -> u16 {
        self.config.server
    }

    /// Whether this server is a voter.
    pub(super) fn is_voter(&self) -> bool {
        self.voters.is_voter(self.me())
    }

    /// Whether this server has no history.
    pub(super) fn is_empty(&self) -> bool {
        self.log.appended().zxid == Zxid::ZERO
    }

    /// Returns a pseudo-random number in `0..n`.
    pub(super) fn random_below(&mut self, n: u64) -> u64 {
        self.rng = self.rng.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.rng ^ (self.rng >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (mixed ^ (mixed >> 31)) % n.max(1)
    }

    // ---- links

    /// Whether this server is stopping, or has a conflicting history and must keep its log for the
    /// operator (B3).
    pub(super) fn ignores_peers(&self) -> bool {
        self.has_left || self.conflict.is_some()
    }

    /// Disconnects `peer` after a protocol error, and avoids it as a relay for a while.
    pub(super) fn disconnect(&mut self, peer: u16, why: &'static str) {
        self.avoid_relay(peer);
        self.outbox.push(ZabEffect::Disconnect { peer, why });
    }

    pub(super) fn on_peer_down(&mut self, peer: u16) {
        self.outbox.on_peer_down(peer);
        self.announce_priority();
        self.relays.forget(peer);
        self.timeouts.on_peer_down(peer);
        self.pre_vote_grant.take_if(|grant| grant.holder() == peer);
    }

    /// Avoids `peer` as a relay for a while.
    pub(super) fn avoid_relay(&mut self, peer: u16) {
        self.relays
            .avoid(peer, self.now_ms + self.config.join_stall_ms);
    }

    // ---- the disk

    /// Whether the whole log is durable, no batch is queued and no snapshot is being stored. Does
    /// not cover a promise in flight.
    pub(super) fn is_disk_idle(&self) -> bool {
        self.log.is_idle() && !self.fetch.is_storing()
    }

    pub(super) fn start_promise(&mut self, promise: EpochPromise) {
        if self.is_empty() {
            self.epoch_limit = EpochLimit::new(promise.epoch, self.now_ms);
        }
        self.promising_since_ms = self.now_ms;
        self.disk.start_promise(promise);
        self.outbox.push(ZabEffect::Promise(promise));
    }

    /// Notes that `promise` is durable, and returns the one that it replaces.
    pub(super) fn complete_promise(&mut self, promise: EpochPromise) -> EpochPromise {
        self.timeouts
            .on_disk_write(self.now_ms.saturating_sub(self.promising_since_ms));
        self.disk.complete_promise(promise)
    }

    /// Starts a log read and returns its token, which is unique across epochs so that stale reads
    /// are ignored.
    pub(super) fn read_log_after(&mut self, after: LogPosition) -> u64 {
        self.last_read_token += 1;
        self.outbox.push(ZabEffect::ReadBatches {
            after,
            token: self.last_read_token,
        });
        self.last_read_token
    }

    /// Emits the appended batches that are committed.
    pub(super) fn publish(&mut self, leads: bool) {
        self.commit_admissions(leads);
        while let Some(batch) = self.log.publish() {
            self.outbox.notify(ZabEvent::Commit(batch));
        }
    }

    /// Discards the in-memory state of batches after `to`.
    pub(super) fn forget_after(&mut self, to: LogPosition) {
        self.log.truncate(to);
        self.voters.forget_after(to.zxid);
        self.watermarks.on_truncate(to.zxid);
    }

    pub(super) fn on_snapshot_installed(&mut self, pointer: SnapshotPointer) {
        falconer_wire::mark!("peer snapshot installed");
        assert!(self.fetch.is_storing(), "the last chunk was being stored");
        self.fetch.on_ended();
        self.snapshot = Some(pointer);
        self.log.restart(pointer.position);
        self.voters.forget_after(Zxid::ZERO);
        self.watermarks.on_truncate(Zxid::ZERO);
    }

    /// Returns how long the oldest write has been waiting to become durable; 0 on a sole server.
    pub(super) fn disk_lag_ms(&self) -> u64 {
        self.log
            .unsynced()
            .0
            .filter(|_| !self.voters.is_alone())
            .map_or(0, |since_ms| self.now_ms.saturating_sub(since_ms))
    }

    /// Returns how long the leader's oldest write may wait to become durable.
    pub(super) fn disk_stall_ms(&self) -> u64 {
        self.timeouts
            .disk_stall_ms(self.log.committed() > self.log.durable().zxid, self.now_ms)
    }

    /// Whether a leader must step down with this lag, or with the bytes that are not durable yet.
    pub(super) fn is_lag_excessive(&self, lag_ms: u64) -> bool {
        let long = lag_ms >= self.config.disk_stall_ms && lag_ms >= self.disk_stall_ms();
        let lags = long || self.log.unsynced().1 > self.config.disk_lag_bytes_max;
        lags && !self.voters.is_alone() && !mutant!(SlowDiskLeadsOn)
    }
}
