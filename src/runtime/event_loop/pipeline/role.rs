//! Tracks the role that the sequencer reports: logs changes, times elections, and tells other
//! threads whether clients are served.

use super::PipelineDriver;

use crate::lifecycle::LifecycleEvent;
use crate::peer::driver::PeerLinkDriver;
use crate::peer::links::PeerConnector;
use falconer_admin::obstacles::Obstacles;
use falconer_admin::status::ListChangeStatus;
use falconer_admin::{ReplicationStats, ServerMode};
use falconer_core::pipeline::{ClockReading, ServiceState};
use falconer_core::sequencer::{PendingListChange, SequencerStatus};
use falconer_core::timing::LatencyHistogram;
use falconer_zab::RoleStatus;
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
    fn on_role_change(&mut self, role: RoleStatus, now_ms: u64) {
        self.explain_ms = now_ms + EXPLAIN_AFTER_MS;
        self.last_logged = Some(role);
        self.count(role, now_ms);
        self.time_election(role, now_ms);
    }

    fn time_election(&mut self, role: RoleStatus, now_ms: u64) {
        let has_leader = matches!(
            role,
            RoleStatus::Leading {
                established: true,
                ..
            } | RoleStatus::Following { serving: true, .. }
        );
        if has_leader == self.has_leader {
            return;
        }
        if has_leader {
            self.elections.record((now_ms - self.since_ms) * 1000);
        }
        self.has_leader = has_leader;
        self.since_ms = now_ms;
    }

    fn count(&mut self, role: RoleStatus, now_ms: u64) {
        self.lookings += u64::from(role == RoleStatus::Looking);
        match role {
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
        let service = self.pipeline.service();
        let has_just_started = service.is_ready && !self.role_tracker.started;
        // Before the readiness, which depends on the lease.
        if has_just_started {
            self.open_standalone_lease(now);
        }
        self.publish_readiness(service);
        if has_just_started {
            self.announce_start();
        }
        if self.server.expects_learners {
            self.publish_leader(service);
        }
        if self.is_standalone {
            return;
        }

        let tracker = &mut self.role_tracker;
        tracker.changes_logged = self.pipeline.log_role_changes(tracker.changes_logged);
        self.log_list_change(now);
        if self.role_tracker.last_logged != Some(service.role) {
            self.role_tracker.on_role_change(service.role, now.ms);
        } else if service.role == RoleStatus::Looking {
            self.log_no_leader(now);
        }
    }

    /// The shards of a standalone server are open from the start, so none reports an opening. After
    /// a start that outlasts a lease, it would not be ready until its first renewal.
    fn open_standalone_lease(&self, now: ClockReading) {
        if self.is_standalone {
            self.server.lease.on_opened(now.ms);
        }
    }

    /// Writes only changes, because other threads read these flags often.
    fn publish_readiness(&self, service: ServiceState) {
        if service.takes_clients != self.server.is_serving() {
            self.server
                .serving
                .store(service.takes_clients, Ordering::Release);
        }
        if service.is_ready != self.server.ready.load(Ordering::Relaxed) {
            self.server.ready.store(service.is_ready, Ordering::Release);
        }
    }

    fn announce_start(&mut self) {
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

    fn log_no_leader(&mut self, now: ClockReading) {
        if now.ms < self.role_tracker.explain_ms {
            return;
        }
        self.role_tracker.explain_ms = now.ms + EXPLAIN_EVERY_MS;
        let reason = self.obstacle(&self.pipeline.status().sequencer);
        if !reason.is_empty() {
            tracing::warn!(%reason, "still no leader");
        }
    }

    fn obstacles(&self) -> Obstacles {
        let links = self.peers.as_ref().map(PeerLinkDriver::connector);
        let service = self.pipeline.service();
        Obstacles {
            refused_peers: links.map(PeerConnector::refusals).unwrap_or_default(),
            duplicate_id: links.and_then(PeerConnector::id_conflict),
            awaits_admission: service.takes_clients && !service.is_ready,
            startup: None,
        }
    }

    fn obstacle(&self, status: &SequencerStatus) -> String {
        self.obstacles()
            .describe(status.zab.no_leader_reason.clone())
    }

    /// Logs which servers still have to restart with an edited server list, whenever that changes.
    fn log_list_change(&mut self, now: ClockReading) {
        let tracker = &mut self.role_tracker;
        if now.ms < tracker.list_check_ms {
            return;
        }
        tracker.list_check_ms = now.ms + LIST_CHECK_EVERY_MS;
        let change = self.pipeline.status().sequencer.list_change;
        if change != tracker.list_change {
            if let Some(change) = &change {
                tracing::warn!(list = %change.members.in_one_line(), "{change}");
            }
            tracker.list_change = change;
        }
    }

    /// Publishes the current leader for ZooKeeper learners.
    fn publish_leader(&mut self, service: ServiceState) {
        let leader = match service.role {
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
                epoch: service.committed.epoch(),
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
    pub(super) fn replication(
        &self,
        status: &SequencerStatus,
        now: ClockReading,
    ) -> Option<ReplicationStats> {
        if self.is_standalone {
            return None;
        }
        let zab = &status.zab;
        let leader = match zab.role {
            RoleStatus::Looking => None,
            RoleStatus::Following { leader, .. } => Some(leader),
            RoleStatus::Leading { .. } => Some(self.server_id),
        };
        let observes = !zab.is_voter;
        let learner = if observes {
            ServerMode::Observer
        } else {
            ServerMode::Follower
        };
        let (mode, state) = match zab.role {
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
        let tracker = &self.role_tracker;
        let has_lost_leader = !tracker.has_leader && tracker.since_ms > 0;
        Some(ReplicationStats {
            links: self.peers.as_ref().map(PeerLinkDriver::linked),
            priority: Some(zab.priority),
            preferred_leader: zab.preferred_leader_note.clone(),
            logged_zxid: zab.appended,
            known_zxid: zab.known_commit,
            leaderless_ms: has_lost_leader.then(|| now.ms - tracker.since_ms),
            mode,
            state,
            obstacle: self.obstacle(status),
            obstacles: self.obstacles(),
            secret_differs_from: self
                .peers
                .as_ref()
                .map(PeerLinkDriver::with_other_secret)
                .unwrap_or_default(),
            data_loss: zab.conflict.map(|conflict| conflict.to_string()),
            list_change: status.list_change.as_ref().map(ListChangeStatus::from),
            leader,
            epoch: zab.epoch,
            leads_for_ms: if mode == ServerMode::Leader {
                now.ms - self.role_tracker.since_ms
            } else {
                0
            },
            barriers_waiting: status.barriers_waiting as u64,
            elections: self.role_tracker.elections.clone(),
            lookings: self.role_tracker.lookings,
            diff_syncs: zab.diff_syncs,
            syncs: self.role_tracker.syncs.clone(),
            learners: zab.learners.clone(),
        })
    }
}
