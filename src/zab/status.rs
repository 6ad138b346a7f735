//! The state of replication as it is reported to operators. No decision depends on it.

use super::role::ZabRole;
use super::{HistoryConflict, LearnerStats, RoleStatus, Zab};
use falconer_log::repair::MissingBatch;
use falconer_wire::zxid::Zxid;

/// See [`Zab::status`].
#[derive(Clone, Debug)]
pub struct ZabStatus {
    pub role: RoleStatus,
    /// The current leader's epoch, or else the last promised one.
    pub epoch: u32,
    pub is_voter: bool,
    pub priority: u32,
    /// An operator has chosen this leader, which overrides the priorities.
    pub is_chosen_leader: bool,
    /// On a leader, why a voter with a higher priority does not lead.
    pub preferred_leader_note: Option<String>,
    /// Why there is no leader, if this server knows.
    pub no_leader_reason: Option<String>,
    /// The id and the epoch of the last leader that this server has seen replaced because it
    /// crashed, hung or was cut off.
    pub failed_leader: Option<(u16, u32)>,
    /// The committed writes that this server has and the ensemble has lost.
    pub conflict: Option<HistoryConflict>,
    /// The end of the log, which may not be durable yet.
    pub appended: Zxid,
    /// The highest zxid that this server knows to be committed, which its log may lack.
    pub known_commit: Zxid,
    /// The log has a corrupt range that must first be repaired from other servers.
    pub is_repairing: bool,
    /// The next batch that the repair needs.
    pub missing: Option<MissingBatch>,
    /// The learners of a leader, or the observers of a relay.
    pub learners: Vec<LearnerStats>,
    /// How often this server has synchronized a learner without a snapshot.
    pub diff_syncs: u64,
}

impl Zab {
    /// Builds the status. It allocates, so it is not meant for every loop iteration.
    pub fn status(&self) -> ZabStatus {
        let Zab { role, cx } = self;
        ZabStatus {
            role: role.status(),
            epoch: self.epoch(),
            is_voter: cx.is_voter(),
            priority: cx.priorities.of(cx.me()),
            is_chosen_leader: cx.priorities.is_leader_chosen(),
            preferred_leader_note: role
                .leader()
                .and_then(|leader| leader.preferred_leader_note(cx)),
            no_leader_reason: self.no_leader_reason(),
            failed_leader: cx.transitions.failed_leader(),
            conflict: cx.conflict,
            appended: cx.log.appended().zxid,
            known_commit: cx.log.committed().max(cx.watermarks.highest()),
            is_repairing: role.repair().is_some(),
            missing: role.repair().and_then(|repair| repair.missing()),
            learners: role
                .learners()
                .map_or_else(Vec::new, |learners| learners.stats(cx)),
            diff_syncs: cx.diff_syncs,
        }
    }

    fn no_leader_reason(&self) -> Option<String> {
        match &self.role {
            ZabRole::Repairing(repair) => Some(repair.to_string()),
            _ if let Some(conflict) = self.cx.conflict => Some(conflict.to_string()),
            ZabRole::Looking(looking) => looking.no_leader_reason(&self.cx),
            ZabRole::Candidate(_) | ZabRole::Leader(_) | ZabRole::Follower(_) => None,
        }
    }
}
