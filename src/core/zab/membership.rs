//! Checks for reconfigurations, and readmission of servers with a new disk. A membership is proposed only when a quorum of its voters has
//! caught up.
//!
//! A server with a new disk may have forgotten promises and acknowledgements. It follows without a vote until it has caught up, a quorum
//! without it has committed an `Admit` record for its disk, and it has persisted that it is a member. From then on any candidate that gets
//! its vote has that record, so the old disk's promises cannot form a second quorum. A server never readmits itself, and an empty disk
//! never bootstraps where a history is known to exist.

use super::learners::Learner;
use super::quorum::Ensemble;
use super::voters::VersionedMembership;
use super::{Zab, ZabRole};
use crate::log::EpochPromise;
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;

impl Zab {
    /// Whether this server still needs a committed `Admit` record for its disk.
    pub fn awaits_admission(&self) -> bool {
        self.disk.awaits_admission()
    }

    /// Whether this server is a voter that does not count towards quorums yet.
    pub fn awaits_vote(&self) -> bool {
        self.is_voter() && !self.disk.is_member()
    }

    /// Returns this server's disk id.
    pub fn incarnation(&self) -> u128 {
        self.disk.id()
    }

    /// Whether a history is known to exist outside this log: the disk replaces a corrupt one, or this server is empty and a server outside
    /// its voters has data.
    pub(super) fn knows_of_history(&self) -> bool {
        self.disk.replaces_corrupt_disk() && !mutant!(DamagedServersFound) || self.is_empty() && self.is_history_elsewhere()
    }

    // ---- on the leader

    /// Returns the server id and disk id of a caught-up learner that needs an `Admit` record, once per sync attempt. Observers are admitted
    /// too, so that they count as soon as they are promoted.
    pub fn next_admission(&mut self) -> Option<(u16, u128)> {
        let ZabRole::Leader(leader) = &mut self.role else { return None };
        let first = Zxid::begin(leader.epoch);
        let (server, learner) = leader.learners.iter_mut().find(|(_, learner)| {
            let has_all = learner.is_in_step() && learner.acked >= first;
            !learner.counts && !learner.admission_proposed && has_all
        })?;
        learner.admission_proposed = true;
        learner.counts = mutant!(NewDiskAdmitsItself);
        Some((*server, learner.incarnation))
    }

    /// Handles a follower's notice that it has persisted its admission.
    pub(super) fn on_peer_admitted(&mut self, peer: u16, epoch: u32) {
        if let ZabRole::Leader(leader) = &mut self.role
            && leader.epoch == epoch
            && let Some(learner) = leader.learners.get_mut(&peer)
        {
            learner.counts = true;
            self.advance_commit();
        }
    }

    /// Whether a quorum of `ensemble` is admitted and caught up. Otherwise proposing it would stall writes.
    pub fn could_commit(&self, ensemble: &Ensemble) -> bool {
        ensemble.is_quorum(|server| self.has_caught_up(server))
    }

    /// Whether `server` is admitted and has this leader's history up to its epoch.
    pub(crate) fn has_caught_up(&self, server: u16) -> bool {
        let ZabRole::Leader(leader) = &self.role else { return false };
        let first = Zxid::begin(leader.epoch);
        let could = |l: &Learner| l.counts && l.is_in_step() && l.acked >= first;
        // Our own disk may be the slow one.
        let has_all = if server == self.me() { self.log.durable().zxid >= first } else { leader.learners.get(&server).is_some_and(could) };
        has_all || mutant!(VotesBeforeCaughtUp)
    }

    /// Whether `has` holds for a quorum of every membership in effect.
    pub(crate) fn is_quorum(&self, has: impl Fn(u16) -> bool) -> bool {
        self.voters.is_quorum(has)
    }

    /// Whether a reconfiguration is in flight.
    pub fn changes_members(&self) -> bool {
        self.voters.changes()
    }

    /// Returns the zxid of the newest membership in the log; 0 for the static configuration.
    pub fn members_version(&self) -> Zxid {
        self.voters.version()
    }

    /// Adopts the membership from the leader's snapshot.
    pub fn take_list(&mut self, list: VersionedMembership) {
        self.voters.replace(list);
    }

    /// Whether this server is no longer a voter. A leader in that state must transfer leadership.
    pub(super) fn is_voted_out(&self) -> bool {
        !self.voters.is_voter(self.me())
    }

    // ---- on the server with the new disk

    /// Notes that a committed record has admitted this server's disk.
    pub fn admitted(&mut self) {
        self.disk.admit(self.log.committed());
        self.persist_admission();
    }

    /// Persists that this disk is a member, once the record that admits it is durable here and no other promise is in flight.
    /// A member's log therefore never ends before its admission, which is how peers tell it from a retired disk.
    pub(super) fn persist_admission(&mut self) {
        if self.disk.is_admission_due(self.log.durable().zxid) {
            tracing::info!("caught up and readmitted to the quorum");
            falconer_wire::mark!("server with a new disk readmitted");
            self.start_promise(EpochPromise { member: true, ..self.disk.promise() });
        }
    }
}
