//! The state of the sequencer as it is reported to operators. No decision depends on it.

use super::{PendingListChange, Sequencer};
use falconer_wire::members::Members;
use falconer_wire::zxid::Zxid;
use falconer_zab::ZabStatus;
use std::collections::BTreeMap;

/// See [`Sequencer::status`].
#[derive(Clone, Debug)]
pub struct SequencerStatus {
    pub zab: ZabStatus,
    /// Responses waiting for a quorum to confirm that this server is still the leader.
    pub barriers_waiting: usize,
    pub queues: SequencerQueueStats,
    pub local_sessions: usize,
    /// The sessions that this server has expired since startup, as leader or as owner of a local
    /// session.
    pub sessions_expired: u64,
    /// The writes that quotas have rejected here since startup, by first path component.
    pub quota_refusals: BTreeMap<String, u64>,
    /// Writes that could grow the tree are rejected for lack of memory on some member.
    pub is_tree_full: bool,
    /// An edited server list that has not taken effect.
    pub list_change: Option<PendingListChange>,
}

/// Current sizes of the sequencer's queues, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SequencerQueueStats {
    pub proposed_bytes: usize,
    pub forwarded_bytes: usize,
    /// Size of the largest forwarded request.
    pub longest_bytes: usize,
    pub parked_bytes: usize,
    /// How long the leader has been waiting for its own disk to confirm a write.
    pub lag_ms: u64,
}

impl Sequencer {
    /// Builds the status. It allocates, so it is not meant for every loop iteration.
    pub fn status(&self) -> SequencerStatus {
        let mut zab = self.cx.zab.status();
        zab.no_leader_reason = self.no_leader_reason(&zab);
        SequencerStatus {
            zab,
            barriers_waiting: self
                .leader
                .as_deref()
                .map_or(0, |leader| leader.barriers.len()),
            queues: self.waits(),
            local_sessions: self.local.len(),
            sessions_expired: self.cx.expired,
            quota_refusals: self.cx.quota_refusals.clone(),
            is_tree_full: self.cx.memory.is_full(),
            list_change: self.cx.lists.pending().cloned(),
        }
    }

    /// Returns the current queue sizes.
    pub fn waits(&self) -> SequencerQueueStats {
        SequencerQueueStats {
            proposed_bytes: self.cx.proposals.unpublished_bytes(),
            forwarded_bytes: self.cx.in_flight.forwarded.bytes(),
            longest_bytes: self.cx.in_flight.forwarded.longest_bytes(),
            parked_bytes: self.cx.parked.bytes(),
            lag_ms: self.cx.zab.leader_disk_wait_ms(),
        }
    }

    /// Adds what the server lists explain to the reason that replication gives.
    fn no_leader_reason(&self, zab: &ZabStatus) -> Option<String> {
        let obstacle = zab.no_leader_reason.clone()?;
        let is_new = |members: &&Members| {
            members.get(self.cx.server()).is_none() && zab.appended == Zxid::ZERO
        };
        if let Some(members) = self.cx.lists.reported().filter(is_new) {
            let ids: Vec<String> = members
                .servers()
                .iter()
                .map(|server| server.id.to_string())
                .collect();
            return Some(format!(
                "this new server waits for the leader of the current members, servers {}. A \
                 quorum of them must be running, and must admit this server by an edited server \
                 list or `falconer members add`",
                ids.join(", ")
            ));
        }
        Some(
            match self.cx.lists.pending().filter(|_| zab.conflict.is_none()) {
                Some(_) => format!(
                    "{obstacle}. The edited server list needs a quorum of the current voters too. \
                     If they are gone for good, rebuild the ensemble with `falconer recover \
                     --from-this-server`"
                ),
                None => obstacle,
            },
        )
    }
}
