//! Who may count: a list of servers only once enough of them have everything, and a server with a new disk only once the others
//! know of that disk.
//!
//! A server with a new disk counts again. It may have forgotten what it promised and acknowledged, so it follows without a vote
//! until it has everything, the leader proposes a record that names its disk, a quorum without it has committed that record, and
//! it has written down that it counts. From then on every quorum that needs it has a server that knows the record, and whoever
//! wants its vote must have the record too: no promise of the old disk can build a quorum beside the new one.
//! Refuses to let a server count by its own word alone, and an empty disk begin a new history where there was one.

use super::electorate::List;
use super::feeding::Learner;
use super::quorum::Ensemble;
use super::{Role, Zab};
use crate::log::Promise;
use crate::mutant;
use crate::wire::zxid::Zxid;

impl Zab {
    /// Whether this server is to count again and no committed record has named its disk yet.
    pub fn awaits_admission(&self) -> bool {
        !self.promise.member && self.admitted_at.is_none()
    }

    /// Whether this server has a vote that does not count yet.
    pub fn awaits_vote(&self) -> bool {
        self.is_voter() && !self.promise.member
    }

    /// Names this server's disk.
    pub fn incarnation(&self) -> u128 {
        self.incarnation
    }

    /// Whether the ensemble is known to have a history that this server's log does not show.
    pub(super) fn knows_of_history(&self) -> bool {
        self.after_damage && !mutant!(DamagedServersFound) || self.is_empty() && self.is_history_elsewhere()
    }

    // ---- on the leader

    /// A server with a new disk that has everything of ours: server and incarnation, for a record that admits it. Named once for
    /// each try to follow. One without a vote is admitted too, so that it counts at once when it is given one.
    pub fn next_admission(&mut self) -> Option<(u16, u128)> {
        let Role::Leader(leader) = &mut self.role else { return None };
        let first = Zxid::begin(leader.epoch);
        let (server, learner) = leader.learners.iter_mut().find(|(_, learner)| {
            let has_all = learner.is_in_step() && learner.acked >= first;
            !learner.counts && !learner.admission_proposed && has_all
        })?;
        learner.admission_proposed = true;
        learner.counts = mutant!(NewDiskAdmitsItself);
        Some((*server, learner.incarnation))
    }

    /// A follower has it on its medium that it counts.
    pub(super) fn counts(&mut self, peer: u16, epoch: u32) {
        if let Role::Leader(leader) = &mut self.role
            && leader.epoch == epoch
            && let Some(learner) = leader.learners.get_mut(&peer)
        {
            learner.counts = true;
            self.advance_commit();
        }
    }

    /// Whether a list could be put into effect now: enough of its voters have everything and count. It would be refused for
    /// as long as that takes otherwise.
    pub fn could_commit(&self, ensemble: &Ensemble) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let first = Zxid::begin(leader.epoch);
        let could = |l: &Learner| l.counts && l.is_in_step() && l.acked >= first;
        // Our own disk may be the slow one.
        let has_all =
            |server| if server == self.me() { self.durable.zxid >= first } else { leader.learners.get(&server).is_some_and(could) };
        ensemble.is_quorum(has_all) || mutant!(VotesBeforeCaughtUp)
    }

    /// Whether a change of the list of servers is under way.
    pub fn changes_members(&self) -> bool {
        self.electorate.changes()
    }

    /// The zxid of the newest list that is in the log; 0: the configuration.
    pub fn members_version(&self) -> Zxid {
        self.electorate.version()
    }

    /// The list that the leader's snapshot has brought.
    pub fn take_list(&mut self, list: List) {
        self.electorate.replace(list);
    }

    /// Whether this server leads an ensemble that it is no voter of any more: another one has to.
    pub(super) fn is_voted_out(&self) -> bool {
        !self.electorate.is_voter(self.me())
    }

    // ---- on the server with the new disk

    /// Notes that a committed record has admitted this server's disk.
    pub fn admitted(&mut self) {
        self.admitted_at.get_or_insert(self.committed);
        self.count_if_admitted();
    }

    /// Persists that this disk is a member, once the record that admits it is durable here and no other promise is in flight.
    /// A member's log therefore never ends before its admission, which is how peers tell it from a retired disk.
    pub(super) fn count_if_admitted(&mut self) {
        if self.admitted_at.is_some_and(|zxid| self.durable.zxid >= zxid) && !self.promise.member && self.promising.is_none() {
            tracing::info!("this server has caught up, and counts again from now on");
            crate::mark!("a server with a new disk counts again");
            self.start_promise(Promise { member: true, ..self.promise });
        }
    }
}
