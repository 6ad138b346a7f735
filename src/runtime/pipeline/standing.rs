//! Tracks the role that the sequencer reports: logs changes, times elections, and tells other threads whether clients are served.

use super::Pipeline;
use crate::admin::{Learner, Mode, Replication};
use crate::lifecycle::Milestone;
use falconer_core::pipeline::Now;
use falconer_core::sequencer::NodeFigures;
use falconer_core::timing::Times;
use falconer_core::zab::{LearnerFigures, Standing};
use falconer_core::zookeeper::election::Leader;
use std::sync::atomic::Ordering;

/// Time without a leader before the reason is logged, and the interval at which it is repeated.
const EXPLAIN_AFTER_MS: u64 = 3000;
const EXPLAIN_EVERY_MS: u64 = 30_000;

/// The last reported role, and election stats.
#[derive(Default)]
pub(super) struct Record {
    said: Option<Standing>,
    started: bool,
    /// The leader as last published to other threads.
    leader: Option<Leader>,
    /// True if a leader is established, on this server or another. `since_ms` is the time of the last change.
    is_led: bool,
    since_ms: u64,
    /// When to log the no-leader reason next.
    explain_ms: u64,
    /// Durations from losing a leader until serving under the next one.
    elections: Times,
    lookings: u64,
    /// Start of the current synchronization with the leader. `syncs` holds the durations of earlier ones.
    catching_up_ms: Option<u64>,
    syncs: Times,
}

impl Record {
    fn count(&mut self, standing: Standing, now_ms: u64) {
        self.lookings += u64::from(standing == Standing::Looking);
        match standing {
            Standing::Following { serving: false, .. } => self.catching_up_ms = Some(now_ms),
            Standing::Following { serving: true, .. } => {
                if let Some(since_ms) = self.catching_up_ms.take() {
                    self.syncs.record((now_ms - since_ms) * 1000);
                }
            }
            Standing::Looking | Standing::Leading { .. } => self.catching_up_ms = None,
        }
    }
}

impl Pipeline {
    /// Updates whether clients are served and logs role changes. Runs at the end of an iteration.
    pub(super) fn keep_standing(&mut self, now: Now) {
        let serves = self.brain.node().takes_clients();
        if serves != self.server.is_serving() {
            self.server.serving.store(serves, Ordering::Release);
        }
        if !self.record.started && self.brain.node().has_started() {
            self.record.started = true;
            // The main thread receives this unless startup has failed.
            let _ = self.milestones.send(Milestone::Serving);
        }
        let standing = self.brain.node().standing();
        if self.server.expects_learners {
            self.tell_leader(standing);
        }
        if self.alone {
            return;
        }
        if standing == Standing::Looking && now.ms >= self.record.explain_ms && self.record.said == Some(standing) {
            self.record.explain_ms = now.ms + EXPLAIN_EVERY_MS;
            self.brain.node().obstacle().iter().for_each(|reason| tracing::warn!(%reason, "still no leader"));
        }
        if self.record.said == Some(standing) {
            return;
        }
        self.record.explain_ms = now.ms + EXPLAIN_AFTER_MS;
        self.record.said = Some(standing);
        self.record.count(standing, now.ms);
        match standing {
            Standing::Looking => tracing::info!("looking for a leader"),
            Standing::Following { leader, serving: false } => tracing::info!(peer = leader, "synchronizing with the leader"),
            Standing::Following { leader, serving: true } => tracing::info!(peer = leader, "following the leader"),
            Standing::Leading { epoch, established: false } => tracing::info!(epoch, "elected leader"),
            Standing::Leading { epoch, established: true } => tracing::info!(epoch, "leading"),
        }
        let is_led = matches!(standing, Standing::Leading { established: true, .. } | Standing::Following { serving: true, .. });
        if is_led != std::mem::replace(&mut self.record.is_led, is_led) {
            if is_led {
                let took_ms = now.ms - self.record.since_ms;
                self.record.elections.record(took_ms * 1000);
            }
            self.record.since_ms = now.ms;
        }
    }

    /// Publishes the current leader for ZooKeeper learners.
    fn tell_leader(&mut self, standing: Standing) {
        let leader = match standing {
            Standing::Leading { epoch, established: true } => Some(Leader { server: self.identity.1, epoch }),
            Standing::Following { leader, serving: true } => Some(Leader { server: leader, epoch: self.brain.node().committed().epoch() }),
            _ => None,
        };
        // Everything committed before the change must be in the rings first.
        if leader != self.record.leader && self.brain.tiding().is_none() {
            self.record.leader = leader;
            self.server.set_leader(leader);
        }
    }

    /// Returns the replication status, or `None` for a standalone server.
    pub fn replication(&self, now: Now) -> Option<Replication> {
        if self.alone {
            return None;
        }
        let NodeFigures { epoch, barriers_waiting, learners } = self.brain.node().figures();
        let leader = match self.brain.node().standing() {
            Standing::Looking => None,
            Standing::Following { leader, .. } => Some(leader),
            Standing::Leading { .. } => Some(self.identity.1),
        };
        let observes = !self.brain.node().votes();
        let learner = if observes { Mode::Observer } else { Mode::Follower };
        let (mode, state) = match self.brain.node().standing() {
            Standing::Looking => (learner, "looking - election"),
            Standing::Following { serving: false, .. } if observes => (learner, "observing - synchronization"),
            Standing::Following { serving: true, .. } if observes => (learner, "observing - broadcast"),
            Standing::Following { serving: false, .. } => (learner, "following - synchronization"),
            Standing::Following { serving: true, .. } => (learner, "following - broadcast"),
            Standing::Leading { established: false, .. } => (Mode::Leader, "leading - synchronization"),
            Standing::Leading { established: true, .. } => (Mode::Leader, "leading - broadcast"),
        };
        Some(Replication {
            mode,
            state,
            obstacle: self.brain.node().obstacle().unwrap_or_default(),
            leader,
            epoch,
            leads_for_ms: if mode == Mode::Leader { now.ms - self.record.since_ms } else { 0 },
            barriers_waiting: barriers_waiting as u64,
            elections: self.record.elections.clone(),
            lookings: self.record.lookings,
            syncs: self.record.syncs.clone(),
            learners: learners.iter().map(as_shown).collect(),
        })
    }
}

fn as_shown(figures: &LearnerFigures) -> Learner {
    let LearnerFigures { server, is_voter, counts, synced, behind_txns, in_flight_bytes, fed_by } = *figures;
    Learner { server, is_voter, counts, synced, behind_txns, in_flight_bytes, fed_by }
}
