//! Remembers the recent failures of servers, so that a crash loop shows while all servers are up.
//!
//! The server that fails forgets, and leadership moves on. So the witnesses of a leader's failure
//! pass it on in their status. Restarts are not passed on: only one leader counts them, and a
//! rolling restart replaces that leader.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

const MEMORY_MS: u64 = 15 * 60_000;
/// Bounds the size of the status.
const FAILURES_MAX: usize = 16;

/// A leader that was replaced without having stepped down.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeaderFailure {
    pub server: u16,
    pub epoch: u32,
    pub ago_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerRestart {
    pub server: u16,
    pub ago_ms: u64,
}

/// The ages are those at `aged_ms`, on the server's monotonic clock.
#[derive(Default)]
pub struct FailureLog {
    aged_ms: u64,
    leaders: BTreeMap<u32, LeaderFailure>,
    /// The epoch of the last failure that this server has seen itself.
    witnessed: Option<u32>,
    restarts: VecDeque<PeerRestart>,
    instances: BTreeMap<u16, String>,
}

impl FailureLog {
    /// `failed_leader` is the id and the epoch of the last leader that this server has seen fail.
    pub fn tick(&mut self, now_ms: u64, failed_leader: Option<(u16, u32)>) {
        let elapsed_ms = now_ms - std::mem::replace(&mut self.aged_ms, now_ms);
        let is_recent = |ago_ms: &mut u64| {
            *ago_ms += elapsed_ms;
            *ago_ms < MEMORY_MS
        };
        self.leaders
            .retain(|_, failure| is_recent(&mut failure.ago_ms));
        self.restarts
            .retain_mut(|restart| is_recent(&mut restart.ago_ms));

        if let Some((server, epoch)) = failed_leader
            && self.witnessed.replace(epoch) != Some(epoch)
        {
            self.add_leader(LeaderFailure {
                server,
                epoch,
                ago_ms: 0,
            });
        }
    }

    /// Learns of the failures that a peer reported `delay_ms` ago.
    pub fn merge(&mut self, failures: &[LeaderFailure], delay_ms: u64) {
        for failure in failures {
            let ago_ms = failure.ago_ms.saturating_add(delay_ms);
            if ago_ms < MEMORY_MS {
                self.add_leader(LeaderFailure { ago_ms, ..*failure });
            }
        }
    }

    /// Counts a restart if `server` has had another instance id before.
    pub fn note_instance(&mut self, server: u16, instance: &str) {
        let previous = self.instances.insert(server, instance.into());
        if previous.is_none_or(|previous| previous == instance) {
            return;
        }

        if self.restarts.len() == FAILURES_MAX {
            self.restarts.pop_front();
        }
        self.restarts.push_back(PeerRestart { server, ago_ms: 0 });
    }

    pub fn forget_restarts(&mut self) {
        self.restarts.clear();
        self.instances.clear();
    }

    pub fn leader_failures(&self) -> Vec<LeaderFailure> {
        self.leaders.values().copied().collect()
    }

    pub fn peer_restarts(&self) -> Vec<PeerRestart> {
        self.restarts.iter().copied().collect()
    }

    fn add_leader(&mut self, failure: LeaderFailure) {
        self.leaders.entry(failure.epoch).or_insert(failure);
        if self.leaders.len() > FAILURES_MAX {
            self.leaders.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarted_server_learns_of_failures_and_all_forget_them() {
        let mut witness = FailureLog::default();
        witness.tick(1000, Some((1, 7)));
        witness.tick(9000, Some((1, 7)));
        let mut restarted = FailureLog::default();
        restarted.merge(&witness.leader_failures(), 2000);
        let expected = LeaderFailure {
            server: 1,
            epoch: 7,
            ago_ms: 10_000,
        };
        assert_eq!(restarted.leader_failures(), [expected]);

        witness.tick(1000 + MEMORY_MS, Some((1, 7)));
        assert_eq!(witness.leader_failures(), []);
    }

    #[test]
    fn only_a_new_instance_is_a_restart() {
        let mut log = FailureLog::default();
        for (instance, count) in [("a", 0), ("a", 0), ("b", 1)] {
            log.note_instance(2, instance);
            assert_eq!(log.peer_restarts().len(), count);
        }
    }
}
