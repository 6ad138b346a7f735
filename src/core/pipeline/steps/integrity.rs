//! Runs scrubs and digest comparisons ([`crate::integrity`]), and takes a server with a corrupt
//! tree out of service.
//!
//! ```text
//! scrub fails, or outvoted ── clients closed, leadership and replication left ── does a quorum of the others hold this log?
//!                                                                                  yes: Repair::Resync    no or timeout: Repair::Reload
//! ```
//! The log and the promises are checksummed and do not depend on the tree, so they stay valid. The
//! server gives them up only when a quorum without it has confirmed that it is serving and holds
//! every batch that this server may have acknowledged.

use super::iteration::Pipeline;
use super::stopping::ShutdownStage;
use crate::integrity::{
    Corruption, DigestMessage, DigestPoll, DigestReply, IntegrityConfig, IntegrityStats, Repair,
    ScrubSchedule,
};
use crate::pipeline::effects::{CoreControl, PipelineEffect};
use crate::pipeline::inputs::ClockReading;
use crate::sequencer::PinPressure;
use falconer_tree::{BitFlip, TreeDamage, TreeView};
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;
use falconer_wire::{mark, mutant};
use falconer_zab::message::EncodedPeerMessage;
use std::sync::Arc;

/// Interval between comparisons, unless scrubs are more frequent.
const COMPARE_EVERY_MS: u64 = 1000;
/// Time after which an undecided comparison is abandoned.
const COMPARE_TIMEOUT_MS: u64 = 10_000;
/// How long a corrupt server waits for the others to take over. Covers an election on slow disks.
const TAKEOVER_TIMEOUT_MS: u64 = 5000;

/// The state of the checks.
pub(super) struct IntegrityChecks {
    config: IntegrityConfig,
    schedule: ScrubSchedule,
    pub(super) poll: DigestPoll,
    /// Start of the last comparison.
    compared_ms: u64,
    /// The next comparison starts as soon as the last one is decided.
    is_comparison_requested: bool,
    /// A quorum has confirmed the digest in the last comparison.
    is_confirmed: bool,
    /// [`TreeView::skipped_changes`] as last seen.
    skipped: u64,
    /// The last snapshot failed verification, and no scrub has passed since.
    is_snapshot_suspect: bool,
    stats: IntegrityStats,
    withdrawal: Option<Withdrawal>,
}

/// Progress of a corrupt server out of service.
struct Withdrawal {
    deadline_ms: u64,
    /// The server was in step with a leader, so a later history contains all its commits.
    was_serving: bool,
    has_asked: bool,
    repair: Option<Repair>,
}

impl IntegrityChecks {
    pub(super) fn new(config: IntegrityConfig, now_ms: u64) -> IntegrityChecks {
        let mut schedule = ScrubSchedule::new(config.scrub_interval_ms, now_ms);
        if config.was_reloaded {
            schedule.request();
        }
        IntegrityChecks {
            config,
            schedule,
            poll: DigestPoll::default(),
            compared_ms: now_ms,
            is_comparison_requested: true,
            is_confirmed: false,
            skipped: 0,
            is_snapshot_suspect: false,
            stats: IntegrityStats::default(),
            withdrawal: None,
        }
    }

    pub(super) fn has_withdrawn(&self) -> bool {
        self.withdrawal.is_some()
    }

    pub(super) fn allows_snapshot(&self) -> bool {
        !self.is_snapshot_suspect
    }

    pub(super) fn compare_soon(&mut self) {
        self.is_comparison_requested = true;
    }

    /// Counts the scrub that is part of a snapshot.
    pub(super) fn on_snapshot_verified(&mut self) {
        self.stats.scrubs_passed += 1;
    }

    /// Suspends snapshots until a scrub has shown whether the corruption is still there.
    pub(super) fn on_snapshot_rejected(&mut self) {
        self.is_snapshot_suspect = true;
        self.schedule.request();
    }

    fn is_comparison_due(&self, now_ms: u64) -> bool {
        let is_decided = self.is_confirmed || !self.poll.awaits_replies();
        let wait_ms = match is_decided {
            true if self.is_comparison_requested => 0,
            true => self.config.scrub_interval_ms.min(COMPARE_EVERY_MS),
            false => COMPARE_TIMEOUT_MS,
        };
        self.config.scrub_interval_ms > 0 && now_ms >= self.compared_ms + wait_ms
    }
}

impl Pipeline {
    /// Call when the whole tree has been checked by loading it or by writing its snapshot.
    pub(super) fn postpone_scrub(&mut self, now_ms: u64) {
        let nodes = self.tree.view().node_count();
        let checks = &mut self.integrity;
        checks
            .schedule
            .on_checked(nodes, checks.stats.scrub_ms, now_ms);
    }

    pub fn integrity_stats(&self) -> IntegrityStats {
        IntegrityStats {
            differs_from: self.integrity.poll.differing().collect(),
            ..self.integrity.stats.clone()
        }
    }

    /// Returns why and how the host must restart the server, once that is decided.
    pub fn repair(&self) -> Option<(&Corruption, Repair)> {
        let repair = self.integrity.withdrawal.as_ref()?.repair?;
        Some((self.integrity.stats.corruption.as_ref()?, repair))
    }

    /// Runs last in an iteration, after the replication layer's messages have been emitted.
    pub(super) fn check_integrity(&mut self, now: ClockReading) {
        self.reply_to_digest_queries();
        if self.integrity.has_withdrawn() {
            return self.advance_withdrawal(now);
        }
        let skipped = self.tree.view().skipped_changes();
        if std::mem::replace(&mut self.integrity.skipped, skipped) < skipped {
            // Either the leader is faulty and every server has skipped the change, or this server
            // has diverged.
            self.integrity.schedule.request();
            self.integrity.compare_soon();
        }
        if !self.config.is_standalone
            && self.integrity.is_comparison_due(now.ms)
            && self.is_in_service()
        {
            let checks = &mut self.integrity;
            checks.compared_ms = now.ms;
            checks.is_comparison_requested = false;
            checks.is_confirmed = false;
            self.send_digest_queries(self.tree.position().0, self.tree.view().digest());
        }
    }

    fn is_in_service(&self) -> bool {
        self.stage == ShutdownStage::Running && self.installing.is_none() && self.sequencer.serves()
    }

    // ---- scrubs

    /// Returns the view to scrub, if a scrub is due. Call [`TreeView::scrub`] on a background
    /// thread, then [`Pipeline::scrubbed`].
    pub fn next_scrub(&mut self, now: ClockReading) -> Option<Arc<TreeView>> {
        let may = self.begun && self.stage == ShutdownStage::Running && self.installing.is_none();
        let has_memory = self.sequencer.pinned.pressure() == PinPressure::Low;
        // A snapshot checks the tree as a scrub does.
        let is_needed = !self.is_writing_snapshot() || self.integrity.schedule.is_requested();
        (may && has_memory && is_needed && self.integrity.schedule.start(now.ms))
            .then(|| self.tree.view().clone())
    }

    /// Reports the result of scrubbing the view at `zxid`.
    pub fn scrubbed(
        &mut self,
        zxid: Zxid,
        result: Result<(), TreeDamage>,
        took_ms: u64,
        now: ClockReading,
    ) {
        let checks = &mut self.integrity;
        checks.schedule.finish(took_ms, now.ms);
        checks.stats.scrub_ms = took_ms;
        match result.map_err(|damage| Corruption::Memory { zxid, damage }) {
            _ if checks.has_withdrawn() => {}
            Ok(()) => {
                checks.stats.scrubs_passed += 1;
                checks.stats.corruption = None;
                checks.is_snapshot_suspect = false;
            }
            // The files reproduce the damage, so it comes from a bug that every server may share.
            // Restarting again would be an outage.
            Err(corruption) if checks.config.was_reloaded && checks.stats.scrubs_passed == 0 => {
                if checks.stats.corruption.is_none() {
                    tracing::error!(
                        error = %corruption,
                        "reloading did not repair the tree; continuing to serve. Please report \
                         this bug"
                    );
                }
                checks.stats.corruption = Some(corruption);
            }
            Err(corruption) => self.withdraw(corruption, now),
        }
    }

    /// Corrupts a node and publishes the result, or returns false unless the tree is idle.
    /// See [`falconer_tree::TreeState::flip_bit`].
    pub fn flip_bit(&mut self, path: &str, flip: BitFlip, pick: u32) -> bool {
        let Some(state) = self.tree.idle_state().filter(|_| self.installing.is_none()) else {
            return false;
        };
        state.flip_bit(path, flip, pick);
        if let Some(committed) = self.tree.republish() {
            self.send_to_shards(committed);
        }
        true
    }

    // ---- comparisons

    fn send_digest_queries(&mut self, position: LogPosition, digest: Option<u128>) {
        let queries = self.integrity.poll.ask(position, digest);
        self.effects
            .extend(queries.map(|(peer, query)| PipelineEffect::Send {
                peer,
                message: EncodedPeerMessage::new(&query),
            }));
    }

    /// Replies to each query once this server has caught up with it.
    fn reply_to_digest_queries(&mut self) {
        let Pipeline {
            integrity,
            tree,
            sequencer,
            journal,
            stage,
            installing,
            effects,
            ..
        } = self;
        let is_corrupt = integrity.stats.corruption.is_some();
        let reply = |position: LogPosition| {
            if is_corrupt || *stage != ShutdownStage::Running || !journal.superblock().member {
                return Some(DigestReply::Abstains);
            }
            let holds = installing.is_none()
                && sequencer.serves()
                && tree.position().zxid().min(journal.durable().zxid()) >= position.zxid;
            let compared = if mutant!(ComparesDifferentZxids) {
                tree.position().0
            } else {
                position
            };
            holds.then(|| DigestReply::Holds(tree.digest_at(compared)))
        };
        while let Some((peer, message)) = integrity.poll.next_reply(reply) {
            effects.push_back(PipelineEffect::Send {
                peer,
                message: EncodedPeerMessage::new(&message),
            });
        }
    }

    /// Handles a frame of a digest comparison. Returns `None` if it is malformed.
    pub(super) fn on_digest_message(
        &mut self,
        peer: u16,
        message: DigestMessage,
        now: ClockReading,
    ) {
        match message {
            DigestMessage::Query { round, position } => {
                self.integrity.poll.on_query(peer, round, position)
            }
            DigestMessage::Reply { round, reply } => self.on_digest_reply(peer, round, reply, now),
        }
    }

    fn on_digest_reply(&mut self, peer: u16, round: u64, reply: DigestReply, now: ClockReading) {
        let Pipeline {
            integrity: checks,
            sequencer,
            config,
            ..
        } = self;
        if checks.poll.on_reply(peer, round, reply) {
            tracing::warn!(
                peer,
                "the tree's digest differs from that of another server"
            );
            // Without a quorum on either side, only a scrub can show which server is corrupt.
            checks.schedule.request();
        }
        let is_quorum = |has: &dyn Fn(u16) -> bool| sequencer.zab().is_quorum(has);
        if let Some(zxid) = checks
            .poll
            .outvoted(&is_quorum)
            .filter(|_| !mutant!(MinorityKeepsServing))
        {
            self.withdraw(Corruption::Minority { zxid }, now);
        } else if let Some(zxid) = checks
            .poll
            .confirmed(config.server, &is_quorum)
            .filter(|_| !checks.is_confirmed)
        {
            checks.is_confirmed = true;
            checks.stats.digests_confirmed += 1;
            checks.stats.confirmed_zxid = zxid;
        }
    }

    // ---- leaving service

    /// Closes all client connections, and stops leading and replicating as soon as the proposals in
    /// flight are committed.
    fn withdraw(&mut self, corruption: Corruption, now: ClockReading) {
        if self.stage != ShutdownStage::Running {
            return;
        }
        tracing::error!(error = %corruption, "this server is corrupt; closing all client connections");
        let deadline_ms = now.ms + TAKEOVER_TIMEOUT_MS;
        let was_serving = self.is_in_service();
        self.integrity.withdrawal = Some(Withdrawal {
            deadline_ms,
            was_serving,
            has_asked: false,
            repair: None,
        });
        self.integrity.stats.corruption = Some(corruption);
        self.cancel_snapshot();
        self.effects
            .extend([CoreControl::Leave, CoreControl::Evict].map(PipelineEffect::Broadcast));
        self.stage = ShutdownStage::Leaving;
        self.sequencer.leave();
    }

    fn advance_withdrawal(&mut self, now: ClockReading) {
        let Some(mut withdrawal) = self.integrity.withdrawal.take() else {
            return;
        };
        // The server acknowledges nothing once it has left, so its log now ends at or after its
        // last acknowledgement.
        if withdrawal.was_serving
            && self.sequencer.zab().has_left()
            && !std::mem::replace(&mut withdrawal.has_asked, true)
        {
            self.send_digest_queries(self.journal.appended(), None);
        }
        let is_dispensable = match withdrawal.has_asked {
            true if mutant!(CorruptServerAlwaysQuarantines) => Some(true),
            true => self
                .integrity
                .poll
                .quorum_holds_log(&|has| self.sequencer.zab().is_quorum(has)),
            false => (!withdrawal.was_serving).then_some(false),
        };
        if is_dispensable == Some(true) {
            mark!("corrupt server resynchronises");
            withdrawal.repair.get_or_insert(Repair::Resync);
        } else if (is_dispensable == Some(false) && self.is_settled())
            || now.ms >= withdrawal.deadline_ms
        {
            mark!("corrupt server reloads its files");
            withdrawal.repair.get_or_insert(Repair::Reload);
        }
        self.integrity.withdrawal = Some(withdrawal);
    }
}
