//! Leaving the lead to another one: because an operator wants that, because this server stops, is no voter any more, or has no room.
//! First nothing more is proposed; then somebody who has everything is named, and stands at once.
//!
//! Leading with disks that have no room: what makes the tree grow is refused when too few voters have any, and a leader
//! that has none itself lets another one lead when enough others have some. Followers say with every acknowledgement
//! whether they are full. Refuses to give leadership away when that would help nobody.

use crate::wire::zxid::Zxid;
use crate::zab::feeding::Learner;
use crate::zab::{Role, Zab};

/// Who has just been elected all the same, or has tried in vain, keeps leadership for so many election timeouts.
const KEPT_TIMEOUTS: u64 = 4;

/// What becomes of an operator's wish that another server lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandOver {
    Begun,
    /// The server has no vote, does not count, is full or has not caught up.
    Unable,
    /// This leader has just begun, or makes way already.
    TooSoon,
}

impl Zab {
    /// Whether what makes the tree grow must be refused: it would rest on disks that have no room for it. Who has not said yet
    /// whether it follows a new leader is given a timeout.
    pub fn lacks_room(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return self.full };
        if !self.full && !leader.learners.values().any(|l| l.counts && l.full) {
            return false;
        }
        let me = self.me();
        let new = self.now_ms < leader.kept_since_ms + self.config.election_timeout_ms;
        let has_room = |s: u16| if s == me { !self.full } else { leader.learners.get(&s).map_or(new, |l| l.counts && !l.full) };
        !self.electorate.is_quorum(has_room)
    }

    /// Whether others, without us, are enough, have room, and have everything up to `zxid`; or whoever shall lead next has.
    fn others_could(&self, zxid: Zxid) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let has_all = |learner: &Learner| learner.could_lead() && learner.acked >= zxid;
        match leader.successor {
            0 => self.electorate.is_quorum(|server| leader.learners.get(&server).is_some_and(has_all)),
            // This server votes for it.
            server => leader.learners.get(&server).is_some_and(has_all),
        }
    }

    /// Who could lead next: of those that have most, and room, the one with the highest id. 0: this server does not lead, or nobody
    /// could.
    pub(in crate::zab) fn heir(&self) -> u16 {
        let Role::Leader(leader) = &self.role else { return 0 };
        if leader.successor > 0 {
            return leader.successor;
        }
        let silent_ms = self.config.election_timeout_ms;
        let could = |(id, learner): &(&u16, &Learner)| {
            learner.could_lead() && self.electorate.is_voter(**id) && self.now_ms < learner.heard_ms + silent_ms
        };
        leader.learners.iter().filter(could).map(|(id, learner)| (learner.acked, *id)).max().map_or(0, |(_, id)| id)
    }

    /// An operator wants `server` to lead. If it does not have everything within an election timeout this server goes on.
    pub fn hand_over(&mut self, server: u16) -> HandOver {
        let (now_ms, timeout_ms) = (self.now_ms, self.config.election_timeout_ms);
        let (first, votes) = (Zxid::begin(self.epoch()), self.electorate.is_voter(server));
        let Some(leader) = self.leader().filter(|_| votes) else { return HandOver::Unable };
        // Two operators who want different leaders must not keep everybody from working, and the others may still be catching up.
        if leader.yielding_since_ms.is_some() || now_ms < leader.kept_since_ms + timeout_ms {
            return HandOver::TooSoon;
        }
        let able = |learner: &Learner| learner.could_lead() && learner.acked >= first;
        if !leader.learners.get(&server).is_some_and(able) {
            return HandOver::Unable;
        }
        leader.yielding_since_ms = Some(now_ms);
        leader.successor = server;
        HandOver::Begun
    }

    /// This server is going to stop. False: it does not lead, or the others are too few to go on without it.
    pub fn make_way(&mut self) -> bool {
        let (now_ms, heir, could) = (self.now_ms, self.heir(), self.others_could(Zxid::begin(self.epoch())));
        let Some(leader) = self.leader().filter(|leader| leader.established && could && heir > 0) else { return false };
        leader.yielding_since_ms.get_or_insert(now_ms);
        leader.successor = heir;
        true
    }

    /// A leader whose disk is full lets one of the others lead, if enough of them have room: otherwise who leads next would be
    /// no better off. So does one that is no voter any more, whatever its disk.
    pub(super) fn consider_yielding(&mut self) {
        let (now_ms, timeout_ms) = (self.now_ms, self.config.election_timeout_ms);
        let may = self.full && self.others_could(Zxid::begin(self.epoch()));
        let is_voted_out = self.is_voted_out();
        let Some(leader) = self.leader() else { return };
        match leader.yielding_since_ms {
            None if is_voted_out => {
                tracing::info!("this server is no voter any more: another one shall lead");
                leader.yielding_since_ms = Some(now_ms);
            }
            Some(_) if is_voted_out => {}
            None if may && leader.established && now_ms >= leader.kept_since_ms + KEPT_TIMEOUTS * timeout_ms => {
                tracing::warn!("the disk is full, and enough others have room: one of them shall lead");
                leader.yielding_since_ms = Some(now_ms);
            }
            Some(since_ms) if !may && leader.successor == 0 || now_ms >= since_ms + timeout_ms => {
                leader.yielding_since_ms = None;
                leader.successor = 0;
                leader.kept_since_ms = now_ms;
            }
            _ => {}
        }
    }

    /// Whether the leader proposes nothing more, because another one shall lead. Once everything proposed is in the log and
    /// committed [`Zab::yield_to_others`] is called.
    pub fn is_yielding(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.yielding_since_ms.is_some())
    }

    /// They look for another leader at once, if they have everything.
    pub fn yield_to_others(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        if self.is_yielding() && self.others_could(self.appended().zxid) {
            if self.is_voted_out() {
                crate::mark!("a leader that was voted out lets another one lead");
            } else if matches!(&self.role, Role::Leader(leader) if leader.successor > 0) {
                crate::mark!("a leader hands over to the server that is to lead");
            } else {
                crate::mark!("a leader without room lets another one lead");
            }
            self.look(true);
        }
    }
}
