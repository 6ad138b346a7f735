//! The leader role: keeps every follower's log a prefix of its own (`learners`), commits what is durable on a quorum, and steps down when it
//! loses contact with a quorum. Only batches that are acknowledged as durable count towards a commit, on the leader's own disk too.

mod transfer;

pub use transfer::TransferOutcome;

use super::learners::Learner;
use super::message::{EpochKind, PeerMessage};
use super::transitions::Cause;
use super::watermarks::AckWatermark;
use super::{Zab, ZabRole};
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, VecDeque};

/// Number of heartbeat send times kept for session touches and round trips: by default at least `syncLimit`.
const ROUNDS_KEPT: usize = 512;

pub(super) struct LeaderState {
    pub epoch: u32,
    /// The first of the consecutive epochs that this server has led. Requests forwarded since then are valid.
    pub first: u32,
    pub established: bool,
    pub renew_to: Option<u32>,
    pub learners: BTreeMap<u16, Learner>,
    /// Number of heartbeats sent.
    pub round: u64,
    rounds: VecDeque<(u64, u64)>,
    beat_wanted: bool,
    pub next_beat_ms: u64,
    /// How long a quorum had been silent at the last tick.
    pub quorum_silent_ms: u64,
    /// Start of a leadership transfer. Proposals pause so that a successor can catch up.
    yielding_since_ms: Option<u64>,
    /// The requested successor, if any.
    successor: Option<u16>,
    /// The watermarks last sent to followers.
    pub sent_watermarks: Vec<AckWatermark>,
    /// Time of the election or of the last failed leadership transfer.
    kept_since_ms: u64,
}

impl LeaderState {
    pub fn new(epoch: u32, first: u32, now_ms: u64) -> LeaderState {
        LeaderState {
            epoch,
            first,
            established: false,
            renew_to: None,
            learners: BTreeMap::new(),
            round: 0,
            rounds: VecDeque::new(),
            beat_wanted: true,
            next_beat_ms: now_ms,
            quorum_silent_ms: 0,
            yielding_since_ms: None,
            successor: None,
            sent_watermarks: Vec::new(),
            kept_since_ms: now_ms,
        }
    }
}

impl Zab {
    fn leader(&mut self) -> Option<&mut LeaderState> {
        if let ZabRole::Leader(leader) = &mut self.role { Some(leader) } else { None }
    }

    /// Schedules a heartbeat for the end of this loop iteration, if this server leads.
    pub(super) fn request_heartbeat(&mut self) {
        if let Some(leader) = self.leader() {
            leader.beat_wanted = true;
        }
    }

    pub(super) fn leader_tick(&mut self) {
        let (now_ms, beat_ms) = (self.now_ms, self.config.heartbeat_ms);
        if self.step_down_if_disk_lags() || !self.check_quorum() {
            return;
        }
        self.renew_for_version();
        self.consider_leadership_transfer();
        let Some(leader) = self.leader().filter(|l| now_ms >= l.next_beat_ms) else { return };
        leader.next_beat_ms = now_ms + beat_ms;
        leader.beat_wanted = true;
        self.drop_stuck_learners();
        self.recall_promoted_observers();
        self.invite_all();
    }

    /// Returns true if this server was the leader and has stepped down.
    pub(super) fn step_down_if_disk_lags(&mut self) -> bool {
        let lags = matches!(self.role, ZabRole::Leader(_)) && self.disk_lags();
        if lags {
            falconer_wire::mark!("leader steps down because its disk lags");
            self.become_looking(false, Cause::DiskLags { lag_ms: self.lag_ms(), bytes: self.log.unsynced().1 });
        }
        lags
    }

    /// Whether the local disk lags too far to lead. Always false for a standalone server, which has no successor.
    pub fn disk_lags(&self) -> bool {
        let long = self.lag_ms() >= self.config.disk_stall_ms && self.lag_ms() >= self.disk_stall_ms();
        let lags = long || self.log.unsynced().1 > self.config.disk_lag_bytes_max;
        lags && !self.voters.is_alone() && !mutant!(SlowDiskLeadsOn)
    }

    /// Returns how long the leader's oldest write may wait to become durable.
    pub(crate) fn disk_stall_ms(&self) -> u64 {
        self.timeouts.disk_stall_ms(self.log.committed() > self.log.durable().zxid, self.now_ms)
    }

    /// Returns how long the leader's oldest write has been waiting to become durable.
    pub fn lag_ms(&self) -> u64 {
        let leads = matches!(self.role, ZabRole::Leader(_)) && !self.voters.is_alone();
        self.log.unsynced().0.filter(|_| leads).map_or(0, |since_ms| self.now_ms.saturating_sub(since_ms))
    }

    /// Invites a server that is not following yet.
    pub(super) fn invite(&mut self, peer: u16) {
        let ZabRole::Leader(leader) = &self.role else { return };
        // Observers that can use a relay wait until relays are available.
        let waits = self.config.relays && !leader.established && !self.voters.is_voter(peer);
        if !leader.learners.contains_key(&peer) && !waits {
            let term = if leader.established { EpochKind::Established } else { EpochKind::Vote };
            let (epoch, cluster, last, members) = (leader.epoch, self.disk.promise().cluster, self.log.durable(), self.voters.version());
            let version = self.version();
            self.outbox.send(peer, &PeerMessage::NewEpoch { epoch, term, cluster, last, members, version });
        }
    }

    /// Drops a learner whose pre-vote shows that it no longer follows us.
    pub(super) fn forget_learner(&mut self, peer: u16) {
        if let Some(feeding) = self.role.feeding() {
            feeding.learners.remove(&peer);
        }
    }

    // ---- commit

    pub(super) fn advance_commit(&mut self) {
        let durable = if mutant!(LeaderCountsUnconfirmed) { self.appended().zxid } else { self.log.durable().zxid };
        let me = self.me();
        let ZabRole::Leader(leader) = &mut self.role else { return };
        let counted = |server: u16| {
            if server == me { durable } else { leader.learners.get(&server).filter(|l| l.counts).map_or(Zxid::ZERO, |l| l.acked) }
        };
        let reached = self.voters.reached(counted);
        let first = Zxid::begin(leader.epoch);
        if (reached >= first || mutant!(CommitsOldEpochsByCounting)) && reached > self.log.committed() {
            if let Some(since_ms) = self.log.unsynced_since_ms(self.log.committed(), reached) {
                self.timeouts.on_commit(self.now_ms.saturating_sub(since_ms), self.now_ms);
            }
            self.log.commit(reached);
            let others_count = self.voters.settle(reached);
            let begins = !std::mem::replace(&mut leader.established, true);
            if begins {
                leader.beat_wanted = true;
                self.timeouts.on_leader_established();
                self.note_role(Cause::FirstRecordCommitted);
            }
            self.publish();
            if begins && self.voters.is_alone() {
                self.remember_disks();
            }
            self.replicate_to_observers();
            self.log.release();
            if begins && self.config.relays {
                self.invite_all();
            }
            if others_count {
                // The new membership may allow a further commit.
                self.advance_commit();
            }
        }
    }

    fn invite_all(&mut self) {
        for peer in self.outbox.peers().collect::<Vec<_>>() {
            self.invite(peer);
        }
    }

    fn replicate_to_observers(&mut self) {
        let ZabRole::Leader(leader) = &self.role else { return };
        let observers: Vec<u16> = leader.learners.keys().copied().filter(|p| !self.voters.is_voter(*p)).collect();
        observers.into_iter().for_each(|peer| self.replicate_to(peer));
    }

    /// Ends a loop iteration: sends new commits, and a heartbeat if one is due or a barrier needs it.
    pub fn flush(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        match &self.role {
            ZabRole::Leader(_) => self.flush_leader(),
            ZabRole::Follower(_) => self.flush_follower(),
            ZabRole::Looking(_) | ZabRole::Candidate(_) | ZabRole::Repairing(_) => {}
        }
    }

    fn flush_leader(&mut self) {
        let (now_ms, apart_ms) = (self.now_ms, self.config.heartbeat_ms / 2);
        let ZabRole::Leader(leader) = &mut self.role else { return };
        let beat = std::mem::take(&mut leader.beat_wanted);
        if beat {
            leader.round += 1;
            // Each barrier sends a heartbeat, possibly thousands per second, so keep only a sample.
            if leader.rounds.back().is_none_or(|(_, sent_ms)| now_ms >= sent_ms + apart_ms) {
                leader.rounds.push_back((leader.round, now_ms));
            }
            if leader.rounds.len() > ROUNDS_KEPT {
                leader.rounds.pop_front();
            }
        }
        self.send_commits(beat);
        if beat {
            self.broadcast_watermarks();
        }
    }

    // ---- barriers and clocks, for the sequencer

    /// Starts a leadership check. Once [`Zab::confirmed`] reaches the returned round, this server was still the leader at some time after
    /// this call.
    pub fn barrier(&mut self) -> u64 {
        let leader = self.leader().expect("only a leader starts a leadership check");
        leader.beat_wanted = true;
        leader.round + 1
    }

    /// Returns the highest heartbeat round acknowledged by a quorum.
    pub fn confirmed(&self) -> u64 {
        let ZabRole::Leader(leader) = &self.role else { return 0 };
        let me = self.me();
        let counted = |server: u16| {
            if server == me { leader.round } else { leader.learners.get(&server).filter(|l| l.counts).map_or(0, |l| l.round) }
        };
        self.voters.reached(counted)
    }

    /// Returns the send time of heartbeat `round`, or of the nearest earlier one that was sampled; `None` if `round` is too old.
    pub fn round_sent_ms(&self, round: u64) -> Option<u64> {
        let ZabRole::Leader(leader) = &self.role else { return None };
        leader.rounds.iter().rfind(|(r, _)| *r <= round).map(|(_, sent_ms)| *sent_ms)
    }

    /// Returns the ids of this leader's learners.
    pub(crate) fn learner_ids(&self) -> impl Iterator<Item = u16> + '_ {
        let learners = if let ZabRole::Leader(leader) = &self.role { Some(&leader.learners) } else { None };
        learners.into_iter().flat_map(|learners| learners.keys().copied())
    }

    /// Whether `peer` is our learner. Its sessions may be alive although their touches have not arrived yet.
    pub fn is_followed_by(&self, peer: u16) -> bool {
        matches!(&self.role, ZabRole::Leader(leader) if leader.learners.contains_key(&peer))
    }
}
