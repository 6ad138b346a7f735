//! Leader priorities. They take no part in elections: a leader that is not the preferred one
//! transfers the leadership (`leader::preference`).
//!
//! Each server announces only its own priority, so configuration files that disagree cannot make
//! the leadership alternate. Every server also counts the failed leaderships that it sees. The next
//! leader therefore knows of them, even if the server that failed has lost its memory.

use crate::context::ZabContext;
use crate::protocol::message::{PriorityAnnouncement, ZabMessage};
use std::collections::BTreeMap;

/// The priority of a server that announces none.
pub const DEFAULT_PRIORITY: u32 = 1;
/// How long a voter must keep up before it gets the leadership, unless `syncLimit` is shorter. The
/// other durations are multiples of this.
const PROBATION_MS: u64 = 10_000;
/// A leadership that ends sooner has failed.
const SHORT_PROBATIONS: u64 = 6;
const PROBATIONS_MAX: u64 = 60;

/// Where an operator's command moves the leadership.
#[derive(Clone, Copy, Debug)]
pub enum LeadershipMove {
    Here,
    Away,
}

/// The current or last leadership, as this server has seen it. That of a named successor starts
/// with the transfer.
#[derive(Clone, Debug)]
struct Tenure {
    leader: u16,
    since_ms: u64,
    until_ms: u64,
    /// An operator has chosen this leader. Only the leader knows.
    is_chosen: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Priorities {
    server: u16,
    own: u32,
    probation_ms: u64,
    /// The last announcement of each peer. It outlives the link, so that the leader can say which
    /// server is missing.
    peers: BTreeMap<u16, PriorityAnnouncement>,
    tenure: Option<Tenure>,
    /// Consecutive failed transfers and short leaderships, by server.
    failures: BTreeMap<u16, u32>,
    /// A leadership of this server that starts before this time is an operator's choice.
    chosen_until_ms: u64,
}

impl Priorities {
    pub(crate) fn new(server: u16, own: u32, sync_limit_ms: u64) -> Priorities {
        Priorities {
            server,
            own,
            probation_ms: PROBATION_MS.min(sync_limit_ms),
            peers: BTreeMap::new(),
            tenure: None,
            failures: BTreeMap::new(),
            chosen_until_ms: 0,
        }
    }

    pub(crate) fn of(&self, server: u16) -> u32 {
        if server == self.server {
            self.own
        } else {
            self.peers
                .get(&server)
                .map_or(DEFAULT_PRIORITY, |peer| peer.priority)
        }
    }

    /// Whether any server is known to have a priority other than the default.
    pub(crate) fn are_used(&self) -> bool {
        self.own != DEFAULT_PRIORITY
            || self
                .peers
                .values()
                .any(|peer| peer.priority != DEFAULT_PRIORITY)
    }

    /// Whether `server` has announced that it has no link to `other`.
    pub(crate) fn lacks_link(&self, server: u16, other: u16) -> bool {
        // Without priorities, a server sends its links only when it asks to lead.
        let peer = self.peers.get(&server).filter(|_| self.are_used());
        peer.is_some_and(|peer| !peer.links.contains(&other))
    }

    pub(crate) fn on_announcement(&mut self, peer: u16, announcement: PriorityAnnouncement) {
        self.peers.insert(peer, announcement);
    }

    /// Forgets the priority of the peer's previous run.
    pub(crate) fn on_peer_up(&mut self, peer: u16) {
        self.peers.remove(&peer);
    }

    pub(crate) fn probation_ms(&self) -> u64 {
        self.probation_ms
    }

    /// Returns how long `server` must keep up before this leader transfers to it. Each failure
    /// doubles the time. A leader with priority 0 waits only for a server that has failed.
    pub(crate) fn wait_ms(&self, server: u16) -> u64 {
        let failures = self.failures.get(&server).copied().unwrap_or(0);
        (2u64.saturating_pow(failures).min(PROBATIONS_MAX) - u64::from(self.own == 0))
            * self.probation_ms
    }

    /// Notes that `leader` leads now, or has been named as the successor.
    pub(crate) fn on_leader(&mut self, leader: u16, now_ms: u64) {
        if !self.are_used() {
            return;
        }
        if let Some(ended) = self.tenure.take_if(|tenure| tenure.leader != leader) {
            if ended.until_ms >= ended.since_ms + SHORT_PROBATIONS * self.probation_ms {
                self.failures.remove(&ended.leader);
            } else if self.of(leader) <= self.of(ended.leader) {
                let failures = self.failures.entry(ended.leader).or_default();
                *failures = failures.saturating_add(1);
            }
        }
        let tenure = self.tenure.get_or_insert(Tenure {
            leader,
            since_ms: now_ms,
            until_ms: now_ms,
            is_chosen: false,
        });
        tenure.until_ms = now_ms;
        tenure.is_chosen |=
            leader == self.server && now_ms < std::mem::take(&mut self.chosen_until_ms);
    }

    /// Notes that an operator wants this server to lead. That suspends the priorities until the
    /// next change of leader.
    pub(crate) fn on_chosen(&mut self, now_ms: u64) {
        if self.are_used() && self.own > 0 {
            self.chosen_until_ms = now_ms + self.probation_ms;
        }
    }

    pub(crate) fn is_leader_chosen(&self) -> bool {
        self.tenure.as_ref().is_some_and(|tenure| tenure.is_chosen)
    }
}

impl ZabContext {
    /// Tells all peers this server's priority and links, unless every priority is the default. Call
    /// when a link opens or closes, and when priorities come into use.
    pub(crate) fn announce_priority(&mut self) {
        if self.priorities.are_used() {
            for peer in self.outbox.peers().collect::<Vec<_>>() {
                self.send_priority(peer, false);
            }
        }
    }

    pub(crate) fn send_priority(&mut self, peer: u16, asks_to_lead: bool) {
        let announcement = PriorityAnnouncement {
            priority: self.priorities.own,
            asks_to_lead,
            links: self.outbox.peers().collect(),
        };
        self.outbox
            .send(peer, &ZabMessage::LeaderPriority(announcement));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_leaderships_double_the_wait_and_a_long_one_resets_it() {
        let mut priorities = Priorities::new(1, DEFAULT_PRIORITY, 20_000);
        priorities.on_announcement(
            2,
            PriorityAnnouncement {
                priority: 5,
                asks_to_lead: false,
                links: Vec::new(),
            },
        );
        let mut now_ms = 0;
        let mut wait_s_after = |lead_ms| {
            priorities.on_leader(2, now_ms);
            now_ms += lead_ms;
            for leader in [2, 1] {
                priorities.on_leader(leader, now_ms);
            }
            priorities.wait_ms(2) / 1000
        };
        assert_eq!(
            [0, 59_000, 0, 0, 0, 0, 0, 60_000].map(&mut wait_s_after),
            [20, 40, 80, 160, 320, 600, 600, 10]
        );
        assert_eq!(
            priorities.wait_ms(1),
            10_000,
            "handing over to a preferred server is no failure"
        );
    }
}
