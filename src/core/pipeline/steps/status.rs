//! What an I/O driver may ask the pipeline. It needs to know neither the sequencer nor the journal.

use super::iteration::Pipeline;
use crate::sequencer::SequencerStatus;
use falconer_log::superblock::Superblock;
use falconer_wire::positions::DurablePosition;
use falconer_wire::zxid::Zxid;
use falconer_zab::RoleStatus;
use falconer_zab::peer::ReplicationView;

/// How far this server is in service. Cheap enough for every loop iteration.
#[derive(Clone, Copy, Debug)]
pub struct ServiceState {
    pub role: RoleStatus,
    pub committed: Zxid,
    /// Client connections are accepted.
    pub takes_clients: bool,
    /// Its disk is admitted too, so it no longer replays past memberships.
    pub has_caught_up: bool,
    /// The ensemble can also rely on it if another server fails.
    pub is_ready: bool,
}

/// The state for a report to an operator.
#[derive(Clone, Debug)]
pub struct PipelineStatus {
    pub sequencer: SequencerStatus,
    pub is_disk_full: bool,
}

impl Pipeline {
    pub fn service(&self) -> ServiceState {
        ServiceState {
            role: self.sequencer.zab().role_status(),
            committed: self.sequencer.zab().committed(),
            takes_clients: self.sequencer.takes_clients(),
            has_caught_up: self.sequencer.has_caught_up(),
            is_ready: self.sequencer.has_started(),
        }
    }

    /// Builds the status. It allocates, so it is not meant for every loop iteration.
    pub fn status(&self) -> PipelineStatus {
        PipelineStatus {
            sequencer: self.sequencer.status(),
            is_disk_full: self.journal.space_low(),
        }
    }

    /// Returns each session with the monotonic time at which it expires unless it is touched. Only
    /// the leader knows this for global sessions.
    pub fn session_expiries(&self) -> impl Iterator<Item = (i64, u64)> {
        self.sequencer.session_expiries()
    }

    /// Logs the role changes after the first `logged` with their causes, and returns the total.
    pub fn log_role_changes(&self, logged: u64) -> u64 {
        self.sequencer.zab().log_role_changes(logged)
    }

    /// Returns whether the last iteration has left work for the next one.
    pub fn has_more(&self) -> bool {
        self.next_shard_message().is_some() || self.sequencer.has_more()
    }

    // ---- for the data directory

    pub fn superblock(&self) -> &Superblock {
        self.journal.superblock()
    }

    pub fn durable(&self) -> DurablePosition {
        self.journal.durable()
    }

    // ---- for peer links

    /// Returns the state that decides which peers this server links with.
    pub fn replication_view(&self) -> ReplicationView<'_> {
        self.sequencer
            .replication_view(self.durable().zxid() > Zxid::ZERO)
    }

    /// Returns how long a peer link may receive nothing before it is closed.
    pub fn link_timeout_ms(&self) -> u64 {
        self.sequencer.zab().link_timeout_ms()
    }
}
