//! Timeouts that follow the measured speed of the network and the disk.
//!
//! The configured election timeout is the minimum, and applies on a healthy network. Round trips,
//! late heartbeats, slow fsyncs and failed attempts raise the timeouts, up to `syncLimit` for
//! silence and `initLimit` for a campaign. Measurements decay, so the timeouts shrink again. No
//! safety property depends on any of them: a lease has a fixed length, and a `sync` is confirmed
//! by a quorum.

use crate::ZabConfig;
use falconer_wire::mutant;
use std::collections::{BTreeMap, VecDeque};

/// A timeout allows for this many times the measured delay.
const DELAY_FACTOR: u64 = 3;
/// A write may wait for a durability mark and a segment header, and a promise for an earlier
/// superblock write.
const WRITES_IN_A_ROW: u64 = 4;
/// How many times faster the followers' disks must be than the leader's to justify an election.
/// Equal disks can differ by this much, because a commit is measured only when the followers are
/// first.
const FASTER_DISK_FACTOR: u64 = 2;
/// A measurement loses half its weight in this many configured election timeouts.
const HALF_LIFE_TIMEOUTS: u64 = 16;
/// Number of unanswered pre-votes whose send time is kept.
const PRE_VOTES_KEPT: usize = 256;

/// A measured duration that halves at regular intervals.
#[derive(Clone, Copy, Debug, Default)]
struct Decaying {
    ms: u64,
    measured_ms: u64,
}

impl Decaying {
    fn get(self, now_ms: u64, half_life_ms: u64) -> u64 {
        self.ms >> (now_ms.saturating_sub(self.measured_ms) / half_life_ms).min(63)
    }

    fn raise(&mut self, ms: u64, now_ms: u64, half_life_ms: u64) {
        if ms >= self.get(now_ms, half_life_ms) {
            *self = Decaying {
                ms,
                measured_ms: now_ms,
            };
        }
    }
}

/// Whose silence a timeout applies to. The two are measured separately, so a leader that was
/// partitioned is a prompt follower afterwards.
#[derive(Clone, Copy)]
pub(crate) enum Silence {
    /// A follower waits for its leader or relay.
    Source,
    /// A leader waits for a quorum.
    Quorum,
}

#[derive(Clone, Debug)]
pub(crate) struct Timeouts {
    heartbeat_ms: u64,
    minimum_ms: u64,
    disk_stall_ms: u64,
    sync_limit_ms: u64,
    init_limit_ms: u64,
    half_life_ms: u64,
    /// The latest round trip to each connected peer. A backlog of responses after an outage
    /// therefore leaves no trace.
    round_trips: BTreeMap<u16, Decaying>,
    /// Unanswered pre-votes, oldest first: peer, round and send time.
    pre_votes: VecDeque<(u16, u64, u64)>,
    /// The longest recent lateness of a heartbeat, indexed by [`Silence`].
    lateness: [Decaying; 2],
    /// The longest recent time that the followers took to commit a batch ahead of the local disk.
    commit: Decaying,
    /// The durations of the last two disk writes.
    writes_ms: [Option<u64>; 2],
    failed_campaigns: u32,
}

impl Timeouts {
    pub(crate) fn new(config: &ZabConfig) -> Timeouts {
        let minimum_ms = config.election_timeout_ms;
        Timeouts {
            heartbeat_ms: config.heartbeat_ms,
            minimum_ms,
            disk_stall_ms: config.disk_stall_ms,
            sync_limit_ms: config.ack_stall_ms.max(minimum_ms),
            init_limit_ms: config.join_stall_ms.max(2 * minimum_ms),
            half_life_ms: (HALF_LIFE_TIMEOUTS * minimum_ms).max(1),
            round_trips: BTreeMap::new(),
            pre_votes: VecDeque::new(),
            lateness: Default::default(),
            commit: Decaying::default(),
            writes_ms: [None; 2],
            failed_campaigns: 0,
        }
    }

    // ---- measurements

    pub(crate) fn on_round_trip(&mut self, peer: u16, sent_ms: u64, now_ms: u64) {
        if !mutant!(IgnoresRoundTrips) {
            self.round_trips.insert(
                peer,
                Decaying {
                    ms: now_ms.saturating_sub(sent_ms),
                    measured_ms: now_ms,
                },
            );
        }
    }

    pub(crate) fn on_pre_vote_sent(&mut self, peer: u16, round: u64, now_ms: u64) {
        if self.pre_votes.len() == PRE_VOTES_KEPT {
            self.pre_votes.pop_front();
        }
        self.pre_votes.push_back((peer, round, now_ms));
    }

    /// Measures the round trip of a pre-vote, even if its round has ended.
    pub(crate) fn on_pre_vote_reply(&mut self, peer: u16, round: u64, now_ms: u64) {
        let Some(index) = self
            .pre_votes
            .iter()
            .position(|sent| (sent.0, sent.1) == (peer, round))
        else {
            return;
        };
        let (_, _, sent_ms) = self
            .pre_votes
            .remove(index)
            .expect("the index was just found");
        self.pre_votes
            .retain(|sent| sent.0 != peer || sent.2 >= sent_ms);
        self.on_round_trip(peer, sent_ms, now_ms);
    }

    pub(crate) fn on_peer_down(&mut self, peer: u16) {
        self.round_trips.remove(&peer);
        self.pre_votes.retain(|sent| sent.0 != peer);
    }

    /// Records a silence that has ended.
    pub(crate) fn on_silence(&mut self, of: Silence, silent_ms: u64, now_ms: u64) {
        self.lateness[of as usize].raise(
            silent_ms.saturating_sub(self.heartbeat_ms),
            now_ms,
            self.half_life_ms,
        );
    }

    /// Doubles a timeout that has expired, as far as the limit allows.
    pub(crate) fn back_off(&mut self, of: Silence, expired_ms: u64, now_ms: u64) {
        let lateness_ms = (2 * expired_ms)
            .saturating_sub(self.heartbeat_ms)
            .div_ceil(DELAY_FACTOR);
        self.lateness[of as usize].raise(lateness_ms, now_ms, self.half_life_ms);
    }

    /// Raises the timeouts to about `syncLimit`, from where they decay as usual.
    pub(crate) fn expect_pauses(&mut self, now_ms: u64) {
        for measured in self.lateness.iter_mut().chain([&mut self.commit]) {
            measured.raise(self.sync_limit_ms / DELAY_FACTOR, now_ms, self.half_life_ms);
        }
    }

    pub(crate) fn on_commit(&mut self, took_ms: u64, now_ms: u64) {
        self.commit.raise(took_ms, now_ms, self.half_life_ms);
    }

    pub(crate) fn on_disk_write(&mut self, took_ms: u64) {
        self.writes_ms = [self.writes_ms[1], Some(took_ms)];
    }

    pub(crate) fn on_campaign_timeout(&mut self) {
        self.failed_campaigns = (self.failed_campaigns + 1).min(16);
    }

    pub(crate) fn on_leader_established(&mut self) {
        self.failed_campaigns = 0;
    }

    // ---- estimates

    /// Whether `peer` has yet to answer a pre-vote of `round`.
    pub(crate) fn awaits_pre_vote_reply(&self, peer: u16, round: u64) -> bool {
        self.pre_votes
            .iter()
            .any(|sent| (sent.0, sent.1) == (peer, round))
    }

    fn round_trip_ms(&self, peer: u16, now_ms: u64) -> u64 {
        self.round_trips
            .get(&peer)
            .map_or(0, |trip| trip.get(now_ms, self.half_life_ms))
    }

    fn slowest_round_trip_ms(&self, now_ms: u64) -> u64 {
        self.round_trips
            .values()
            .map(|trip| trip.get(now_ms, self.half_life_ms))
            .max()
            .unwrap_or(0)
    }

    /// Returns the duration of a disk write. A single slow one does not count, since an idle server
    /// would keep it indefinitely.
    fn disk_ms(&self) -> u64 {
        self.writes_ms.into_iter().flatten().min().unwrap_or(0)
    }

    // ---- timeouts

    fn allowing_for(&self, delay_ms: u64) -> u64 {
        (self.heartbeat_ms + DELAY_FACTOR * delay_ms).clamp(self.minimum_ms, self.sync_limit_ms)
    }

    /// Returns how long `peer` may be silent.
    pub(crate) fn silence_ms(&self, of: Silence, peer: u16, now_ms: u64) -> u64 {
        self.allowing_for(
            self.lateness[of as usize]
                .get(now_ms, self.half_life_ms)
                .max(self.round_trip_ms(peer, now_ms)),
        )
    }

    /// Returns the longest time for which any peer may be silent.
    pub(crate) fn longest_silence_ms(&self, now_ms: u64) -> u64 {
        let lateness = self
            .lateness
            .map(|lateness| lateness.get(now_ms, self.half_life_ms));
        self.allowing_for(
            lateness
                .into_iter()
                .fold(self.slowest_round_trip_ms(now_ms), u64::max),
        )
    }

    /// Returns how long to wait for responses that need no disk write.
    pub(crate) fn response_ms(&self, now_ms: u64) -> u64 {
        self.allowing_for(self.slowest_round_trip_ms(now_ms))
    }

    /// Returns how long to wait for a write to become durable on the other servers.
    pub(crate) fn write_ms(&self, now_ms: u64) -> u64 {
        let disks_ms = self
            .disk_ms()
            .max(self.commit.get(now_ms, self.half_life_ms));
        (self.response_ms(now_ms) + WRITES_IN_A_ROW * disks_ms).min(self.sync_limit_ms)
    }

    /// Returns how long `peer` may need, after its pre-vote was granted, to persist its promise and
    /// request the vote.
    pub(crate) fn pre_vote_grant_ms(&self, peer: u16, now_ms: u64) -> u64 {
        (self.heartbeat_ms + self.round_trip_ms(peer, now_ms) + WRITES_IN_A_ROW * self.disk_ms())
            .min(self.sync_limit_ms)
    }

    /// Returns how long a candidate waits for votes. The voters' disks may be slower than its own,
    /// so each failure doubles the time.
    pub(crate) fn campaign_ms(&self, now_ms: u64) -> u64 {
        if mutant!(CampaignsNeverBackOff) {
            return 2 * self.minimum_ms;
        }
        ((2 * self.response_ms(now_ms) + WRITES_IN_A_ROW * self.disk_ms()) << self.failed_campaigns)
            .min(self.init_limit_ms)
    }

    /// Returns how long a leader that renews its epoch may wait for its own promise.
    pub(crate) fn renewal_ms(&self, now_ms: u64) -> u64 {
        (2 * self.write_ms(now_ms)).max(self.disk_stall_ms)
    }

    /// Returns how long a leader's write may wait for its own disk. Another leader helps only if
    /// the other disks are much faster, so the limit grows with the time that they take.
    /// `is_committed`: they already have that write.
    pub(crate) fn disk_stall_ms(&self, is_committed: bool, now_ms: u64) -> u64 {
        let limit_ms = self.sync_limit_ms.max(self.disk_stall_ms);
        let factor = if mutant!(FastCommitDeposesLeader) {
            1
        } else {
            FASTER_DISK_FACTOR
        };
        match is_committed {
            _ if mutant!(SlowDisksDeposeLeader) => self.disk_stall_ms,
            true => (factor * WRITES_IN_A_ROW * self.commit.get(now_ms, self.half_life_ms))
                .clamp(self.disk_stall_ms, limit_ms),
            false => limit_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::voting::quorum::Ensemble;

    fn defaults() -> Timeouts {
        Timeouts::new(&ZabConfig::new(1, Ensemble::alone(1)))
    }

    #[test]
    fn a_healthy_network_keeps_the_configured_timeouts() {
        let mut timeouts = defaults();
        timeouts.on_round_trip(2, 0, 20);
        timeouts.on_silence(Silence::Source, 120, 20);
        assert_eq!(
            (
                timeouts.silence_ms(Silence::Source, 2, 20),
                timeouts.campaign_ms(20)
            ),
            (300, 600)
        );
    }

    #[test]
    fn a_timeout_backs_off_to_the_sync_limit_and_shrinks_again() {
        let mut timeouts = defaults();
        let doubled = [(); 7].map(|()| {
            timeouts.back_off(
                Silence::Source,
                timeouts.silence_ms(Silence::Source, 2, 0),
                0,
            );
            timeouts.silence_ms(Silence::Source, 2, 0) / 100
        });
        assert_eq!(doubled, [6, 12, 24, 48, 96, 100, 100]);
        assert_eq!(timeouts.silence_ms(Silence::Quorum, 2, 0), 300);
        assert_eq!(timeouts.silence_ms(Silence::Source, 2, 35_000), 300);
    }

    #[test]
    fn a_campaign_backs_off_to_the_init_limit_until_there_is_a_leader() {
        let mut timeouts = defaults();
        let doubled = [(); 6].map(|()| {
            timeouts.on_campaign_timeout();
            timeouts.campaign_ms(0)
        });
        assert_eq!(doubled, [1200, 2400, 4800, 9600, 19_200, 20_000]);
        timeouts.on_leader_established();
        assert_eq!(timeouts.campaign_ms(0), 600);
    }

    #[test]
    fn late_replies_measure_the_round_trip_and_an_outage_leaves_no_trace() {
        let mut timeouts = defaults();
        for round in 0..10 {
            timeouts.on_pre_vote_sent(2, round, 200 * round);
        }
        timeouts.on_pre_vote_reply(2, 0, 1810);
        assert_eq!(timeouts.response_ms(1810), 50 + 3 * 1810);
        for round in 1..10 {
            timeouts.on_pre_vote_reply(2, round, 1810);
        }
        assert_eq!(timeouts.response_ms(1810), 300);
    }

    #[test]
    fn only_a_persistently_slow_disk_extends_the_campaign_timeout() {
        let mut timeouts = defaults();
        let campaigns = [0, 5000, 500, 500, 0].map(|took_ms| {
            timeouts.on_disk_write(took_ms);
            timeouts.campaign_ms(0)
        });
        assert_eq!(campaigns, [600, 600, 2600, 2600, 600]);
    }
}
