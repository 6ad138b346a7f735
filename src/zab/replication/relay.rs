//! Relays: observers replicate from a follower or another observer, as with ZooKeeper's observer
//! masters, so that they cost the leader little. A caught-up learner that is configured to relay
//! announces itself. Each observer picks a relay so that load is even, switches when it is down,
//! silent or behind, and falls back to the leader. Requests and session touches always go directly
//! to the leader, so losing a relay does not affect clients.
//!
//! A relay sends a heartbeat only when it receives one, so a relay without a leader goes silent and
//! loses its observers. Relays never form a cycle: see [`source_of`].

use crate::context::ZabContext;
use std::collections::{BTreeMap, BTreeSet};

/// Observers per relay, as long as other relays are available.
pub(crate) const RELAY_SEATS: usize = 8;

/// Heartbeats between a relayed observer's reports of its progress and sessions to the leader.
pub(crate) const REPORT_BEATS: u64 = 10;

/// The peers known to offer relaying.
#[derive(Clone, Debug, Default)]
pub(crate) struct RelayOffers {
    /// The epoch of each peer's offer.
    offers: BTreeMap<u16, u32>,
    /// Relays to avoid after an error or a timeout, and until when.
    avoided: BTreeMap<u16, u64>,
}

impl RelayOffers {
    /// Drops the offer of a disconnected peer.
    pub(crate) fn forget(&mut self, peer: u16) {
        self.offers.remove(&peer);
    }

    pub(crate) fn is_available(&self, peer: u16, epoch: u32, now_ms: u64) -> bool {
        self.offers.get(&peer) == Some(&epoch)
            && self
                .avoided
                .get(&peer)
                .is_none_or(|until_ms| now_ms >= *until_ms)
    }

    /// Handles a peer's announcement that it starts or stops relaying.
    pub(crate) fn on_offer(&mut self, peer: u16, epoch: u32, on: bool) {
        if on {
            self.offers.insert(peer, epoch);
        } else if self.offers.get(&peer) == Some(&epoch) {
            self.offers.remove(&peer);
        }
    }

    pub(crate) fn avoid(&mut self, peer: u16, until_ms: u64) {
        if self.offers.contains_key(&peer) {
            self.avoided.insert(peer, until_ms);
        }
    }

    /// Returns the preferred relay, or the leader if there is none.
    pub(crate) fn best_source(&self, cx: &ZabContext, leader: u16, epoch: u32) -> u16 {
        if self.is_available(leader, epoch, cx.now_ms) {
            return leader;
        }
        let relays = cx
            .outbox
            .peers()
            .filter(|peer| self.is_available(*peer, epoch, cx.now_ms));
        let (voters, observers): (Vec<u16>, Vec<u16>) =
            relays.partition(|peer| cx.voters.is_voter(*peer));
        source_of(
            cx.me(),
            &cx.voters.observers(),
            &voters,
            &observers,
            cx.config.relay_seats,
        )
        .unwrap_or(leader)
    }
}

/// The servers whose votes this server has requested in its last campaign, none of which it may
/// relay to in that epoch.
///
/// A vote and a request to a relay are the same message. If a candidate that has lost answered a
/// late vote as a relay, the voter would take it for the leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestedVotes {
    epoch: u32,
    voters: BTreeSet<u16>,
}

impl RequestedVotes {
    pub(crate) fn insert(&mut self, epoch: u32, voter: u16) {
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.voters.clear();
        }
        self.voters.insert(voter);
    }

    pub(crate) fn contains(&self, epoch: u32, voter: u16) -> bool {
        self.epoch == epoch && self.voters.contains(&voter)
    }
}

/// Returns the relay for observer `me`, or `None` for the leader. `voters` and `observers` are the
/// available relays and `all` the observers in the membership, each sorted by id. An unlisted
/// observer is ranked as if it were listed.
///
/// Each voter is assigned `seats` observers first, then each observer as many with higher ids. An
/// observer never replicates from one with a higher id, so cycles are impossible even when servers
/// have different views.
fn source_of(me: u16, all: &[u16], voters: &[u16], observers: &[u16], seats: usize) -> Option<u16> {
    let place = all.partition_point(|observer| *observer < me);
    let before = &observers[..observers.partition_point(|observer| *observer < me)];
    let seats_at_voters = voters.len() * seats;
    if place < seats_at_voters || before.is_empty() {
        return (!voters.is_empty()).then(|| voters[place % voters.len()]);
    }
    Some(before[(place - seats_at_voters) / seats % before.len()])
}

#[cfg(test)]
mod tests {
    use super::source_of;
    use std::collections::BTreeMap;

    #[test]
    fn every_relay_chain_ends_at_a_voter() {
        let all: Vec<u16> = (10..=60).collect();
        // Only some of the observers relay.
        let relays: Vec<u16> = all
            .iter()
            .copied()
            .filter(|observer| observer % 3 != 0)
            .collect();
        let sources: BTreeMap<u16, u16> = all
            .iter()
            .map(|me| (*me, source_of(*me, &all, &[2, 3], &relays, 4).unwrap()))
            .collect();
        let mut load = BTreeMap::new();
        for (observer, source) in &sources {
            *load.entry(*source).or_insert(0) += 1;
            let mut way = vec![*observer];
            while let Some(next) = sources.get(way.last().unwrap()) {
                way.push(*next);
            }
            assert!(way.len() <= 5 && *way.last().unwrap() <= 3, "{way:?}");
        }
        assert_eq!((load[&2], load[&3]), (4, 4));
        assert!(load.values().all(|count| *count <= 8), "{load:?}");
    }

    #[test]
    fn an_observer_without_a_relay_uses_the_leader() {
        assert_eq!(source_of(4, &[4, 5], &[], &[], 8), None);
        assert_eq!(
            source_of(5, &[4, 5], &[], &[4], 8),
            Some(4),
            "only one observer replicates from the leader"
        );
        assert_eq!(
            source_of(4, &[4, 5], &[], &[5], 8),
            None,
            "a relay with a higher id is never used"
        );
        assert_eq!(
            source_of(4, &[], &[2, 3], &[], 8),
            Some(2),
            "an unlisted observer gets a relay too"
        );
    }
}
