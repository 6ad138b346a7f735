//! Tracks the role that the sequencer reports: logs changes, times elections, and tells other
//! threads whether clients are served.

use super::PipelineDriver;

use crate::lifecycle::LifecycleEvent;
use crate::peer::driver::PeerLinkDriver;
use crate::peer::links::PeerConnector;
use falconer_admin::obstacles::Obstacles;
use falconer_admin::status::ListChangeStatus;
use falconer_admin::{Learner, ReplicationStats, ServerMode};
use falconer_core::pipeline::ClockReading;
use falconer_core::sequencer::{PendingListChange, SequencerStats};
use falconer_core::timing::LatencyHistogram;
use falconer_zab::{LearnerStats, RoleStatus};
use falconer_zookeeper::election::ReportedLeader;
use std::sync::atomic::Ordering;

/// Time without a leader before the reason is logged, and the interval at which it is repeated.
const EXPLAIN_AFTER_MS: u64 = 3000;
const EXPLAIN_EVERY_MS: u64 = 30_000;
const LIST_CHECK_EVERY_MS: u64 = 1000;

/// The last reported role, and election stats.
#[derive(Default)]
pub(super) struct RoleTracker {
    last_logged: Option<RoleStatus>,
    /// Number of role changes logged.
    changes_logged: u64,
    started: bool,
    /// The leader as last published to other threads.
    leader: Option<ReportedLeader>,
    /// True if a leader is established, on this server or another. `since_ms` is the time of the
    /// last change.
    has_leader: bool,
    since_ms: u64,
    /// When to log the no-leader reason next.
    explain_ms: u64,
    /// Durations from losing a leader until serving under the next one.
    elections: LatencyHistogram,
    lookings: u64,
    /// Start of the current synchronization with the leader. `syncs` holds the durations of earlier
    /// ones.
    sync_started_ms: Option<u64>,
    syncs: LatencyHistogram,
    /// The edited server list that was logged last, and when to check it next.
    list_change: Option<PendingListChange>,
    list_check_ms: u64,
}

impl RoleTracker {
    fn count(&mut self, standing: RoleStatus, now_ms: u64) {
        self.lookings += u64::from(standing == RoleStatus::Looking);
        match standing {
            RoleStatus::Following { serving: false, .. } => self.sync_started_ms = Some(now_ms),
            RoleStatus::Following { serving: true, .. } => {
                if let Some(since_ms) = self.sync_started_ms.take() {
                    self.syncs.record((now_ms - since_ms) * 1000);
                }
            }
            RoleStatus::Looking | RoleStatus::Leading { .. } => self.sync_started_ms = None,
        }
    }
}

impl PipelineDriver {
    /// Updates whether clients are served and logs role changes. Runs at the end of an iteration.
    pub(super) fn update_role(&mut self, now: ClockReading) {
        let serves = self.pipeline.sequencer().takes_clients();
        if serves != self.server.is_serving() {
            self.server.serving.store(serves, Ordering::Release);
        }
        let is_ready = self.pipeline.sequencer().has_started();
        // The shards of a standalone server are open from the start, so none reports an opening.
        // After a start that outlasts a lease, it would not be ready until its first renewal.
        if self.is_standalone && is_ready && !self.role_tracker.started {
            self.server.lease.on_opened(now.ms);
        }
        if is_ready != self.server.ready.load(Ordering::Relaxed) {
            self.server.ready.store(is_ready, Ordering::Release);
        }
        if !self.role_tracker.started && is_ready {
            self.role_tracker.started = true;
            // An id suggests that the server was meant to be a member of an ensemble.
            if self.is_standalone && self.server_id != 0 {
                tracing::info!(
                    id = self.server_id,
                    "running standalone: no other server is listed"
                );
            }
            // The main thread receives this unless startup has failed.
            let _ = self.milestones.send(LifecycleEvent::Serving);
        }
        let standing = self.pipeline.sequencer().role_status();
        if self.server.expects_learners {
            self.publish_leader(standing);
        }
        if self.is_standalone {
            return;
        }
        self.role_tracker.changes_logged = self
            .pipeline
            .sequencer()
            .log_role_changes(self.role_tracker.changes_logged);
        self.log_list_change(now);
        if standing == RoleStatus::Looking
            && now.ms >= self.role_tracker.explain_ms
            && self.role_tracker.last_logged == Some(standing)
        {
            self.role_tracker.explain_ms = now.ms + EXPLAIN_EVERY_MS;
            let reason = self.obstacle();
            if !reason.is_empty() {
                tracing::warn!(%reason, "still no leader");
            }
        }
        if self.role_tracker.last_logged == Some(standing) {
            return;
        }
        self.role_tracker.explain_ms = now.ms + EXPLAIN_AFTER_MS;
        self.role_tracker.last_logged = Some(standing);
        self.role_tracker.count(standing, now.ms);
        let is_led = matches!(
            standing,
            RoleStatus::Leading {
                established: true,
                ..
            } | RoleStatus::Following { serving: true, .. }
        );
        if is_led != std::mem::replace(&mut self.role_tracker.has_leader, is_led) {
            if is_led {
                let took_ms = now.ms - self.role_tracker.since_ms;
                self.role_tracker.elections.record(took_ms * 1000);
            }
            self.role_tracker.since_ms = now.ms;
        }
    }

    fn obstacles(&self) -> Obstacles {
        let links = self.peers.as_ref().map(PeerLinkDriver::connector);
        let sequencer = self.pipeline.sequencer();
        Obstacles {
            refused_peers: links.map(PeerConnector::refusals).unwrap_or_default(),
            duplicate_id: links.and_then(PeerConnector::id_conflict),
            awaits_admission: sequencer.takes_clients() && !sequencer.has_started(),
            startup: None,
        }
    }

    fn obstacle(&self) -> String {
        self.obstacles()
            .describe(self.pipeline.sequencer().no_leader_reason())
    }

    /// Logs which servers still have to restart with an edited server list, whenever that changes.
    fn log_list_change(&mut self, now: ClockReading) {
        let tracker = &mut self.role_tracker;
        if now.ms < tracker.list_check_ms {
            return;
        }
        tracker.list_check_ms = now.ms + LIST_CHECK_EVERY_MS;
        let change = self.pipeline.sequencer().pending_list_change();
        if change != tracker.list_change.as_ref() {
            if let Some(change) = &change {
                tracing::warn!(list = %change.members.in_one_line(), "{change}");
            }
            tracker.list_change = change.cloned();
        }
    }

    /// Publishes the current leader for ZooKeeper learners.
    fn publish_leader(&mut self, standing: RoleStatus) {
        let leader = match standing {
            RoleStatus::Leading {
                epoch,
                established: true,
            } => Some(ReportedLeader {
                server: self.server_id,
                epoch,
            }),
            RoleStatus::Following {
                leader,
                serving: true,
            } => Some(ReportedLeader {
                server: leader,
                epoch: self.pipeline.sequencer().committed().epoch(),
            }),
            _ => None,
        };
        // Everything committed before the change must be in the rings first.
        if leader != self.role_tracker.leader && self.pipeline.next_shard_message().is_none() {
            self.role_tracker.leader = leader;
            self.server.set_leader(leader);
        }
    }

    /// Returns the replication status, or `None` for a standalone server.
    pub(crate) fn replication(&self, now: ClockReading) -> Option<ReplicationStats> {
        if self.is_standalone {
            return None;
        }
        let SequencerStats {
            epoch,
            barriers_waiting,
            learners,
        } = self.pipeline.sequencer().stats();
        let leader = match self.pipeline.sequencer().role_status() {
            RoleStatus::Looking => None,
            RoleStatus::Following { leader, .. } => Some(leader),
            RoleStatus::Leading { .. } => Some(self.server_id),
        };
        let observes = !self.pipeline.sequencer().votes();
        let learner = if observes {
            ServerMode::Observer
        } else {
            ServerMode::Follower
        };
        let (mode, state) = match self.pipeline.sequencer().role_status() {
            RoleStatus::Looking => (learner, "looking - election"),
            RoleStatus::Following { serving: false, .. } if observes => {
                (learner, "observing - synchronization")
            }
            RoleStatus::Following { serving: true, .. } if observes => {
                (learner, "observing - broadcast")
            }
            RoleStatus::Following { serving: false, .. } => {
                (learner, "following - synchronization")
            }
            RoleStatus::Following { serving: true, .. } => (learner, "following - broadcast"),
            RoleStatus::Leading {
                established: false, ..
            } => (ServerMode::Leader, "leading - synchronization"),
            RoleStatus::Leading {
                established: true, ..
            } => (ServerMode::Leader, "leading - broadcast"),
        };
        let zab = self.pipeline.sequencer().zab();
        let tracker = &self.role_tracker;
        let has_lost_leader = !tracker.has_leader && tracker.since_ms > 0;
        Some(ReplicationStats {
            links: self.peers.as_ref().map(PeerLinkDriver::linked),
            priority: Some(zab.priority()),
            preferred_leader: zab.preferred_leader_note(),
            logged_zxid: zab.appended().zxid,
            known_zxid: zab.known_commit(),
            leaderless_ms: has_lost_leader.then(|| now.ms - tracker.since_ms),
            mode,
            state,
            obstacle: self.obstacle(),
            obstacles: self.obstacles(),
            secret_differs_from: self
                .peers
                .as_ref()
                .map(PeerLinkDriver::with_other_secret)
                .unwrap_or_default(),
            data_loss: self
                .pipeline
                .sequencer()
                .conflict()
                .map(|conflict| conflict.to_string()),
            list_change: self
                .pipeline
                .sequencer()
                .pending_list_change()
                .map(ListChangeStatus::from),
            leader,
            epoch,
            leads_for_ms: if mode == ServerMode::Leader {
                now.ms - self.role_tracker.since_ms
            } else {
                0
            },
            barriers_waiting: barriers_waiting as u64,
            elections: self.role_tracker.elections.clone(),
            lookings: self.role_tracker.lookings,
            diff_syncs: zab.diff_syncs(),
            syncs: self.role_tracker.syncs.clone(),
            learners: learners.iter().map(learner_status).collect(),
        })
    }
}

fn learner_status(stats: &LearnerStats) -> Learner {
    let LearnerStats {
        server,
        is_voter,
        counts,
        synced,
        behind_txns,
        in_flight_bytes,
        fed_by,
    } = *stats;
    Learner {
        server,
        is_voter,
        counts,
        synced,
        behind_txns,
        in_flight_bytes,
        fed_by,
    }
}
