//! Who counts while the list of servers changes. A record in the log brings the new list: from the moment that it is in a
//! server's log until it is known there to be committed, whatever needs a quorum needs one of the old list and one of the new.
//! So no two quorums ever miss each other, whoever has heard of the change and whoever has not. One change at a time: who
//! proposes the next one knows that the last one is committed. Refuses to know who is alive.

use super::quorum::{Ensemble, Voter};
use crate::members::{Member, Members};
use crate::mutant;
use crate::wire::batch::Batch;
use crate::wire::txn::ArchivedOp;
use crate::wire::zxid::Zxid;

/// A list, and the zxid of the record that brought it; 0: the configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct List {
    pub since: Zxid,
    pub ensemble: Ensemble,
}

/// See the module heading.
pub(super) struct Electorate {
    settled: List,
    /// In the log, and not known to be committed.
    proposed: Option<List>,
    /// The last membership record appended, with its addresses. `None` after it is truncated or a snapshot replaces the log.
    pub logged: Option<Members>,
}

impl From<&Members> for Ensemble {
    fn from(members: &Members) -> Ensemble {
        let (observers, voters): (Vec<_>, Vec<_>) = members.servers().iter().partition(|server| server.observer);
        let voter = |server: &&Member| Voter { server: server.id, weight: server.weight, group: server.group };
        Ensemble::new(voters.iter().map(voter).collect(), observers.iter().map(|server| server.id).collect())
    }
}

/// The text of the list that a batch brings, if it is one that does.
fn text_in(batch: &Batch) -> Option<&str> {
    let alone = batch.header().count == 1;
    match &batch.txns().next().filter(|_| alone)?.op {
        ArchivedOp::Members { text } => Some(text),
        _ => None,
    }
}

/// Whether a batch brings a list by which nobody could vote.
pub(super) fn is_bad(batch: &Batch) -> bool {
    text_in(batch).is_some_and(|text| Members::parse(text).is_err())
}

/// The servers that a batch of the log names, if it is one that does.
pub fn members_in(batch: &Batch) -> Option<Members> {
    text_in(batch).map(|text| Members::parse(text).expect("whoever made or received it has looked"))
}

impl Electorate {
    pub fn new(settled: List) -> Electorate {
        Electorate { settled, proposed: None, logged: None }
    }

    /// A batch is in the log. It says what was committed when it was made.
    pub fn took(&mut self, batch: &Batch) {
        self.settle(batch.header().committed);
        if let Some(members) = members_in(batch) {
            crate::mark!("the list of servers changes");
            self.proposed = Some(List { since: batch.position().zxid, ensemble: Ensemble::from(&members) });
            self.logged = Some(members);
        }
    }

    /// What comes after `zxid` is not in the log any more.
    pub fn forget_after(&mut self, zxid: Zxid) {
        if self.proposed.take_if(|list| list.since > zxid).is_some() {
            crate::mark!("a change of the list of servers is cut");
            self.logged = None;
        }
    }

    /// The log is committed up to `zxid`. True: another list counts from here on.
    pub fn settle(&mut self, zxid: Zxid) -> bool {
        let committed = self.proposed.take_if(|list| list.since <= zxid);
        committed.map(|list| self.settled = list).is_some()
    }

    /// A snapshot took the place of the log, and this is the list that it holds.
    pub fn replace(&mut self, list: List) {
        self.settled = list;
        self.proposed = None;
        self.logged = None;
    }

    /// Whether a change is under way.
    pub fn changes(&self) -> bool {
        self.proposed.is_some()
    }

    /// The newest list that this server has heard of.
    pub fn version(&self) -> Zxid {
        self.proposed.as_ref().map_or(self.settled.since, |list| list.since)
    }

    /// The zxid since when the last committed list counts.
    pub fn settled_since(&self) -> Zxid {
        self.settled.since
    }

    fn lists(&self) -> impl Iterator<Item = &Ensemble> {
        let only_new = mutant!(NewListAloneCounts) && self.proposed.is_some();
        [Some(&self.settled).filter(|_| !only_new), self.proposed.as_ref()].into_iter().flatten().map(|list| &list.ensemble)
    }

    pub fn is_voter(&self, server: u16) -> bool {
        self.lists().any(|ensemble| ensemble.is_voter(server))
    }

    /// Voters and observers of each list.
    pub fn servers(&self) -> impl Iterator<Item = u16> + '_ {
        self.lists().flat_map(Ensemble::servers)
    }

    /// Who follows without a vote, by id.
    pub fn observers(&self) -> Vec<u16> {
        self.settled.ensemble.servers().filter(|server| !self.is_voter(*server)).collect()
    }

    pub fn is_alone(&self) -> bool {
        self.lists().all(Ensemble::is_alone)
    }

    /// Whether the voters for which `has` holds are enough.
    pub fn is_quorum(&self, has: impl Fn(u16) -> bool) -> bool {
        self.lists().all(|ensemble| ensemble.is_quorum(&has))
    }

    /// Whether it holds for every voter.
    pub fn is_unanimous(&self, has: impl Fn(u16) -> bool) -> bool {
        self.lists().flat_map(Ensemble::voters).all(has)
    }

    /// The highest value that a quorum has reached, 0 if none.
    pub fn reached<T: Ord + Copy + Default>(&self, value: impl Fn(u16) -> T) -> T {
        self.lists().map(|ensemble| ensemble.reached(&value)).min().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(since: u64, voters: std::ops::RangeInclusive<u16>) -> List {
        List { since: Zxid(since), ensemble: Ensemble::majority(voters, []) }
    }

    #[test]
    fn while_a_change_is_under_way_both_lists_count() {
        let mut electorate = Electorate::new(list(0, 1..=3));
        electorate.proposed = Some(list(7, 3..=5));
        assert!(!electorate.is_quorum(|s| s <= 3) && !electorate.is_quorum(|s| s >= 3) && electorate.is_quorum(|s| s >= 2));
        assert_eq!(electorate.reached(|s| u64::from(s) * 10), 20, "two of 1, 2 and 3 have 20");
        assert!(electorate.is_voter(1) && electorate.is_voter(5) && electorate.changes());
        assert!(!electorate.settle(Zxid(6)) && electorate.settle(Zxid(7)));
        assert!(electorate.is_quorum(|s| s >= 4) && !electorate.is_voter(1) && !electorate.changes());
        assert_eq!(electorate.version(), Zxid(7));
    }

    #[test]
    fn what_is_cut_counts_no_more() {
        let mut electorate = Electorate::new(list(3, 1..=3));
        electorate.proposed = Some(list(7, 4..=4));
        electorate.forget_after(Zxid(7));
        assert!(electorate.changes());
        electorate.forget_after(Zxid(6));
        assert!(!electorate.changes() && !electorate.is_voter(4));
    }
}
