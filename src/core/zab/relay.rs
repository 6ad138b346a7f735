//! Relays: observers replicate from a follower or another observer, as with ZooKeeper's observer masters, so that they cost the leader
//! little. A caught-up learner that is configured to relay announces itself. Each observer picks a relay so that load is even, switches
//! when it is down, silent or behind, and falls back to the leader. Requests and session touches always go directly to the leader, so
//! losing a relay does not affect clients.
//!
//! A relay sends a heartbeat only when it receives one, so a relay without a leader goes silent and loses its observers. Relays never form
//! a cycle: see [`source_of`].

use super::election::EpochVote;
use super::follower::FollowerStage;
use super::learners::Learner;
use super::message::PeerMessage;
use super::{Zab, ZabRole};
use falconer_wire::members::NO_SERVER;
use falconer_wire::version;
use std::collections::{BTreeMap, BTreeSet};

/// Observers per relay, as long as other relays are available.
pub(super) const RELAY_SEATS: usize = 8;

/// Heartbeats between a relayed observer's reports of its progress and sessions to the leader.
const REPORT_BEATS: u64 = 10;

/// Election timeouts for which a server stops relaying after it has lagged for one timeout.
const RECOVERY_TIMEOUTS: u64 = 10;

/// The peers known to offer relaying.
#[derive(Default)]
pub(super) struct RelayOffers {
    /// The epoch of each peer's offer.
    offers: BTreeMap<u16, u32>,
    /// Relays to avoid after an error or a timeout, and until when.
    avoided: BTreeMap<u16, u64>,
}

impl RelayOffers {
    /// Drops the offer of a disconnected peer.
    pub fn forget(&mut self, peer: u16) {
        self.offers.remove(&peer);
    }

    fn feeds(&self, peer: u16, epoch: u32, now_ms: u64) -> bool {
        self.offers.get(&peer) == Some(&epoch) && self.avoided.get(&peer).is_none_or(|until_ms| now_ms >= *until_ms)
    }
}

/// A follower's state as a relay or as the client of one.
pub(super) struct RelayState {
    /// Time until which an observer waits for a relay before using the leader.
    pub wait_until_ms: u64,
    next_choice_ms: u64,
    /// This server has announced itself as a relay.
    feeds: bool,
    /// Time since which our log has been behind the leader's commit zxid.
    behind_since_ms: Option<u64>,
    feeds_from_ms: u64,
    /// The last heartbeat round relayed to observers.
    passed_round: u64,
    pub reported_round: u64,
    next_report_ms: u64,
}

impl RelayState {
    pub fn new(wait_until_ms: u64) -> RelayState {
        RelayState {
            wait_until_ms,
            next_choice_ms: 0,
            feeds: false,
            behind_since_ms: None,
            feeds_from_ms: 0,
            passed_round: 0,
            reported_round: 0,
            next_report_ms: 0,
        }
    }
}

/// Returns the relay for observer `me`, or `None` for the leader. `voters` and `observers` are the available relays and `all` the observers
/// in the membership, each sorted by id. An unlisted observer is ranked as if it were listed.
///
/// Each voter is assigned `seats` observers first, then each observer as many with higher ids. An observer never replicates from one with a
/// higher id, so cycles are impossible even when servers have different views.
fn source_of(me: u16, all: &[u16], voters: &[u16], observers: &[u16], seats: usize) -> Option<u16> {
    let place = all.partition_point(|observer| *observer < me);
    let before = &observers[..observers.partition_point(|observer| *observer < me)];
    let seats_at_voters = voters.len() * seats;
    if place < seats_at_voters || before.is_empty() {
        return (!voters.is_empty()).then(|| voters[place % voters.len()]);
    }
    Some(before[(place - seats_at_voters) / seats % before.len()])
}

impl Zab {
    // ---- an observer

    /// Whether this server may replicate from a relay.
    pub(super) fn may_use_relay(&self) -> bool {
        self.config.relays && !self.is_voter()
    }

    /// Returns the preferred relay, or the leader if there is none.
    fn best_source(&self, leader: u16, epoch: u32) -> u16 {
        let feeds = |peer: u16| self.relays.feeds(peer, epoch, self.now_ms);
        if !self.may_use_relay() || feeds(leader) {
            return leader;
        }
        let feeding = self.outbox.peers().filter(|peer| feeds(*peer));
        let (voters, observers): (Vec<u16>, Vec<u16>) = feeding.partition(|peer| self.voters.is_voter(*peer));
        source_of(self.me(), &self.voters.observers(), &voters, &observers, self.config.relay_seats).unwrap_or(leader)
    }

    /// Switches to the preferred source if it has changed: at most once per heartbeat, or at once if the current one has stopped relaying.
    pub(super) fn reconsider_source(&mut self) {
        let (now_ms, beat_ms) = (self.now_ms, self.config.heartbeat_ms);
        let ZabRole::Follower(follower) = &self.role else { return };
        let (leader, source, epoch) = (follower.leader, follower.source, follower.epoch);
        let is_good = source == leader || self.relays.feeds(source, epoch, now_ms);
        if is_good && (now_ms < follower.relay.next_choice_ms || follower.stage != FollowerStage::Active) {
            return;
        }
        let best = self.best_source(leader, epoch);
        let waits = source == NO_SERVER && best == leader && now_ms < follower.relay.wait_until_ms && self.may_use_relay();
        let ZabRole::Follower(follower) = &mut self.role else { return };
        follower.relay.next_choice_ms = now_ms + beat_ms;
        if best != source && !waits {
            self.switch_source(best);
        }
    }

    /// Switches replication to `source` without affecting clients.
    fn switch_source(&mut self, source: u16) {
        let (now_ms, attempt) = (self.now_ms, self.random_below(u64::MAX));
        // The new source resends batches that were not appended yet.
        self.log.clear_queue();
        let ZabRole::Follower(follower) = &mut self.role else { return };
        let (leader, epoch, before) = (follower.leader, follower.epoch, follower.source);
        (follower.source, follower.attempt, follower.stage) = (source, attempt, FollowerStage::Promising);
        (follower.heard_ms, follower.progress_ms, follower.asked_ms) = (follower.heard_ms.max(now_ms), now_ms, now_ms);
        follower.poll = None;
        if source != leader {
            falconer_wire::mark!("observer replicates from a relay");
        }
        if before != NO_SERVER && before != leader {
            falconer_wire::mark!("observer leaves its relay");
            let (member, incarnation) = (self.disk.is_member(), self.disk.id());
            self.outbox.send(before, &PeerMessage::FedBy { epoch, source, member, incarnation });
        }
        self.send_ack_epoch();
    }

    /// Avoids `peer` as a relay for a while.
    pub(super) fn avoid_relay(&mut self, peer: u16) {
        if self.relays.offers.contains_key(&peer) {
            self.relays.avoided.insert(peer, self.now_ms + self.config.join_stall_ms);
        }
    }

    /// Avoids the current relay, which has timed out. If the cause is that the leader is down, the leader times out next.
    pub(super) fn avoid_current_relay(&mut self) {
        let ZabRole::Follower(follower) = &self.role else { return };
        falconer_wire::mark!("observer times out its relay");
        self.avoid_relay(follower.source);
    }

    /// Handles a peer's announcement that it starts or stops relaying.
    pub(super) fn on_relay_offer(&mut self, peer: u16, epoch: u32, on: bool) {
        if on {
            self.relays.offers.insert(peer, epoch);
        } else if self.relays.offers.get(&peer) == Some(&epoch) {
            self.relays.offers.remove(&peer);
        }
        self.reconsider_source();
    }

    /// Returns the interval between a relayed observer's reports to the leader.
    pub(super) fn report_ms(&self) -> u64 {
        REPORT_BEATS * self.config.heartbeat_ms
    }

    // ---- a relay

    /// Handles an observer's request to replicate from this server.
    pub(super) fn on_relay_request(&mut self, peer: u16, epoch: u32, vote: &EpochVote) {
        match &self.role {
            ZabRole::Follower(follower) if follower.epoch == epoch && follower.relay.feeds => self.start_sync(peer, vote),
            _ if self.config.relays => self.outbox.send(peer, &PeerMessage::Feeds { epoch, on: false }),
            _ => {}
        }
    }

    /// Ends a follower's loop iteration: relays commits and heartbeats, and reports to the leader if this server uses a relay.
    pub(super) fn flush_relay(&mut self) {
        if !self.config.relays {
            return;
        }
        self.update_relay_offer();
        let ZabRole::Follower(follower) = &mut self.role else { return };
        let beat = std::mem::replace(&mut follower.relay.passed_round, follower.round) != follower.round;
        self.send_commits(beat);
        if beat {
            self.drop_stuck_learners();
        }
        self.report();
    }

    fn report(&mut self) {
        let (now_ms, next_ms, upto, full) = (self.now_ms, self.now_ms + self.report_ms(), self.log.durable(), self.full);
        let ZabRole::Follower(follower) = &mut self.role else { return };
        if follower.source != follower.leader && follower.stage == FollowerStage::Active && now_ms >= follower.relay.next_report_ms {
            (follower.relay.next_report_ms, follower.relay.reported_round) = (next_ms, follower.round);
            let (leader, epoch, round) = (follower.leader, follower.epoch, follower.round);
            self.outbox.send(leader, &PeerMessage::Ack { epoch, upto, round, full });
        }
    }

    /// Starts or stops relaying, depending on whether this server keeps up with the leader.
    fn update_relay_offer(&mut self) {
        let (now_ms, committed, timeout_ms) = (self.now_ms, self.log.committed(), self.timeouts.write_ms(self.now_ms));
        let is_understood = self.version() >= version::RELAYS;
        let ZabRole::Follower(follower) = &mut self.role else { return };
        let relay = &mut follower.relay;
        relay.behind_since_ms = if follower.leader_commit > committed { relay.behind_since_ms.or(Some(now_ms)) } else { None };
        let lags = relay.behind_since_ms.is_some_and(|since_ms| now_ms >= since_ms + timeout_ms);
        let has_leader = follower.serving && follower.poll.is_none();
        let could = is_understood && has_leader && !matches!(follower.stage, FollowerStage::Snapshot(_)) && !lags;
        if relay.feeds && !could {
            falconer_wire::mark!("lagging relay withdraws its offer");
            relay.feeds_from_ms = now_ms + RECOVERY_TIMEOUTS * timeout_ms;
            self.withdraw_relay_offer();
        } else if !relay.feeds && could && now_ms >= relay.feeds_from_ms {
            relay.feeds = true;
            let epoch = follower.epoch;
            self.notify_observers(epoch, true);
        }
    }

    /// Stops relaying, so that observers pick another source.
    pub(super) fn withdraw_relay_offer(&mut self) {
        let ZabRole::Follower(follower) = &mut self.role else { return };
        if std::mem::take(&mut follower.relay.feeds) {
            follower.behind.clear();
            let epoch = follower.epoch;
            self.notify_observers(epoch, false);
        }
    }

    fn notify_observers(&mut self, epoch: u32, on: bool) {
        let observers: BTreeSet<u16> = self.outbox.peers().filter(|peer| !self.voters.is_voter(*peer)).collect();
        self.outbox.broadcast(&PeerMessage::Feeds { epoch, on }, |peer| observers.contains(&peer));
    }

    /// Repeats the relay offer on a new connection.
    pub(super) fn send_relay_offer(&mut self, peer: u16) {
        if let ZabRole::Follower(follower) = &self.role
            && follower.relay.feeds
        {
            let epoch = follower.epoch;
            self.outbox.send(peer, &PeerMessage::Feeds { epoch, on: true });
        }
    }

    // ---- the leader

    /// Handles an observer's notice that it replicates from `source`. It may have replicated from us before.
    pub(super) fn on_observer_relayed(&mut self, peer: u16, epoch: u32, source: u16, member: bool, incarnation: u128) {
        let (me, now_ms) = (self.me(), self.now_ms);
        let Some(feeding) = self.role.feeding().filter(|feeding| feeding.epoch == epoch && source != me) else { return };
        feeding.learners.remove(&peer);
        if matches!(self.role, ZabRole::Leader(_)) {
            let vote = EpochVote { attempt: 0, member, incarnation, table: Vec::new() };
            let learner = Learner::fed_elsewhere(&vote, source, self.log.committed(), now_ms);
            let Some(feeding) = self.role.feeding() else { return };
            feeding.learners.insert(peer, learner);
        }
    }

    /// Makes observers that are being promoted replicate directly: voters need uncommitted batches, which only the leader sends.
    pub(super) fn recall_promoted_observers(&mut self) {
        let ZabRole::Leader(leader) = &self.role else { return };
        let epoch = leader.epoch;
        let away = leader.learners.iter().filter(|(peer, learner)| learner.is_fed_elsewhere() && self.voters.is_voter(**peer));
        for peer in away.map(|(peer, _)| *peer).collect::<Vec<_>>() {
            falconer_wire::mark!("promoted observer recalled from its relay");
            self.outbox.send(peer, &PeerMessage::Feeds { epoch, on: true });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::source_of;
    use std::collections::BTreeMap;

    #[test]
    fn every_relay_chain_ends_at_a_voter() {
        let all: Vec<u16> = (10..=60).collect();
        // Only some of the observers relay.
        let feeding: Vec<u16> = all.iter().copied().filter(|observer| observer % 3 != 0).collect();
        let sources: BTreeMap<u16, u16> = all.iter().map(|me| (*me, source_of(*me, &all, &[2, 3], &feeding, 4).unwrap())).collect();
        let mut fed = BTreeMap::new();
        for (observer, source) in &sources {
            *fed.entry(*source).or_insert(0) += 1;
            let mut way = vec![*observer];
            while let Some(next) = sources.get(way.last().unwrap()) {
                way.push(*next);
            }
            assert!(way.len() <= 5 && *way.last().unwrap() <= 3, "{way:?}");
        }
        assert_eq!((fed[&2], fed[&3]), (4, 4));
        assert!(fed.values().all(|count| *count <= 8), "{fed:?}");
    }

    #[test]
    fn an_observer_without_a_relay_uses_the_leader() {
        assert_eq!(source_of(4, &[4, 5], &[], &[], 8), None);
        assert_eq!(source_of(5, &[4, 5], &[], &[4], 8), Some(4), "only one observer replicates from the leader");
        assert_eq!(source_of(4, &[4, 5], &[], &[5], 8), None, "a relay with a higher id is never used");
        assert_eq!(source_of(4, &[], &[2, 3], &[], 8), Some(2), "an unlisted observer gets a relay too");
    }
}
