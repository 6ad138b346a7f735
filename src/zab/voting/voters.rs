//! Tracks the voters across a reconfiguration (joint consensus). From the time a membership record
//! is appended until it is known to be committed, every decision needs a quorum of the old
//! membership and a quorum of the new one. Any two quorums therefore intersect, whichever servers
//! have seen the change. Only one change is in flight: a leader proposes the next only after the
//! last is committed.

use super::quorum::{Ensemble, Voter};
use falconer_wire::batch::Batch;
use falconer_wire::members::{Member, Members};
use falconer_wire::mutant;
use falconer_wire::txn::ArchivedOp;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeSet;

/// A membership and the zxid of its record; 0 for the static configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VersionedMembership {
    pub since: Zxid,
    pub ensemble: Ensemble,
}

/// The committed membership and the proposed one, if any.
#[derive(Clone, Debug)]
pub(crate) struct VoterConfig {
    settled: VersionedMembership,
    /// Appended but not known to be committed.
    proposed: Option<VersionedMembership>,
    /// The last membership record appended, with its addresses. `None` after it is truncated or a
    /// snapshot replaces the log.
    pub logged: Option<Members>,
}

impl From<&Members> for Ensemble {
    fn from(members: &Members) -> Ensemble {
        let (observers, voters): (Vec<_>, Vec<_>) =
            members.servers().iter().partition(|server| server.observer);
        let voter = |server: &&Member| Voter {
            server: server.id,
            weight: server.weight,
            group: server.group,
        };
        Ensemble::new(
            voters.iter().map(voter).collect(),
            observers.iter().map(|server| server.id).collect(),
        )
    }
}

/// Returns the membership text if `batch` is a membership record.
fn text_in(batch: &Batch) -> Option<&str> {
    let alone = batch.header().count == 1;
    match &batch.txns().next().filter(|_| alone)?.op {
        ArchivedOp::Members { text } => Some(text),
        _ => None,
    }
}

/// Whether `batch` is a membership record with an invalid membership.
pub(crate) fn has_invalid_membership(batch: &Batch) -> bool {
    text_in(batch).is_some_and(|text| Members::parse(text).is_err())
}

/// Returns the parsed membership if `batch` is a membership record.
pub fn members_in(batch: &Batch) -> Option<Members> {
    text_in(batch)
        .map(|text| Members::parse(text).expect("membership is validated before it is appended"))
}

impl VoterConfig {
    pub(crate) fn new(settled: VersionedMembership) -> VoterConfig {
        VoterConfig {
            settled,
            proposed: None,
            logged: None,
        }
    }

    /// Handles an appended batch. Its header carries the commit zxid at the time it was proposed,
    /// which may commit a pending change.
    pub(crate) fn on_append(&mut self, batch: &Batch) {
        self.settle(batch.header().committed);
        if let Some(members) = members_in(batch) {
            falconer_wire::mark!("membership record appended");
            self.proposed = Some(VersionedMembership {
                since: batch.position().zxid,
                ensemble: Ensemble::from(&members),
            });
            self.logged = Some(members);
        }
    }

    /// Handles truncation of the log after `zxid`.
    pub(crate) fn forget_after(&mut self, zxid: Zxid) {
        if self.proposed.take_if(|list| list.since > zxid).is_some() {
            falconer_wire::mark!("membership record truncated");
            self.logged = None;
        }
    }

    /// Handles a commit up to `zxid`. Returns true if a new membership takes effect.
    pub(crate) fn settle(&mut self, zxid: Zxid) -> bool {
        let committed = self.proposed.take_if(|list| list.since <= zxid);
        committed.map(|list| self.settled = list).is_some()
    }

    /// Adopts the membership of a snapshot that replaced the log.
    pub(crate) fn replace(&mut self, list: VersionedMembership) {
        self.settled = list;
        self.proposed = None;
        self.logged = None;
    }

    /// Whether a reconfiguration is in flight.
    pub(crate) fn changes(&self) -> bool {
        self.proposed.is_some()
    }

    /// Returns the zxid of the newest known membership.
    pub(crate) fn version(&self) -> Zxid {
        self.proposed
            .as_ref()
            .map_or(self.settled.since, |list| list.since)
    }

    /// Returns the zxid of the committed membership.
    pub(crate) fn settled_since(&self) -> Zxid {
        self.settled.since
    }

    /// Returns the lowest zxid that the membership after the committed one can have.
    pub(crate) fn earliest_change(&self) -> Zxid {
        self.proposed
            .as_ref()
            .map_or(self.settled.since.next(), |list| list.since)
    }

    fn lists(&self) -> impl Iterator<Item = &Ensemble> {
        let only_new = mutant!(NewListAloneCounts) && self.proposed.is_some();
        [(!only_new).then_some(&self.settled), self.proposed.as_ref()]
            .into_iter()
            .flatten()
            .map(|list| &list.ensemble)
    }

    pub(crate) fn is_voter(&self, server: u16) -> bool {
        self.lists().any(|ensemble| ensemble.is_voter(server))
    }

    /// Returns the voters and observers of both memberships.
    pub(crate) fn servers(&self) -> impl Iterator<Item = u16> + '_ {
        self.lists().flat_map(Ensemble::servers)
    }

    /// Returns the observers, sorted by id.
    pub(crate) fn observers(&self) -> Vec<u16> {
        self.settled
            .ensemble
            .servers()
            .filter(|server| !self.is_voter(*server))
            .collect()
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.lists().all(Ensemble::is_alone)
    }

    /// Whether the voters that satisfy `has` form a quorum.
    pub(crate) fn is_quorum(&self, has: impl Fn(u16) -> bool) -> bool {
        self.lists().all(|ensemble| ensemble.is_quorum(&has))
    }

    /// Whether the servers that satisfy `has` include, for every quorum, one of its servers other
    /// than `own`, as far as there are any.
    pub(crate) fn overlaps_every_quorum(&self, own: u16, has: impl Fn(u16) -> bool) -> bool {
        let has_all =
            |ensemble: &Ensemble| ensemble.voters().all(|server| server == own || has(server));
        self.lists().all(|ensemble| {
            has_all(ensemble) || !ensemble.is_quorum(|server| server == own || !has(server))
        })
    }

    /// Returns the voters of both memberships, sorted by id.
    pub(crate) fn voters(&self) -> BTreeSet<u16> {
        self.lists().flat_map(Ensemble::voters).collect()
    }

    /// Whether the log has never named a voter other than `server`, so the configured voters have
    /// not been agreed on.
    pub(crate) fn has_logged_only(&self, server: u16) -> bool {
        self.settled.since == Zxid::ZERO
            && self
                .proposed
                .as_ref()
                .is_none_or(|list| list.ensemble == Ensemble::alone(server))
    }

    /// Replaces the configured voters by `server` alone.
    pub(crate) fn start_alone(&mut self, server: u16) {
        assert!(
            self.has_logged_only(server),
            "a logged membership changes only by joint consensus"
        );
        self.settled.ensemble = Ensemble::alone(server);
    }

    /// Whether every voter satisfies `has`.
    pub(crate) fn is_unanimous(&self, has: impl Fn(u16) -> bool) -> bool {
        self.lists().flat_map(Ensemble::voters).all(has)
    }

    /// Returns the highest value that a quorum of each membership has reached, or the default if
    /// there is none.
    pub(crate) fn reached<T: Ord + Copy + Default>(&self, value: impl Fn(u16) -> T) -> T {
        self.lists()
            .map(|ensemble| ensemble.reached(&value))
            .min()
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(since: u64, voters: std::ops::RangeInclusive<u16>) -> VersionedMembership {
        VersionedMembership {
            since: Zxid(since),
            ensemble: Ensemble::majority(voters, []),
        }
    }

    #[test]
    fn a_reconfiguration_needs_quorums_of_both_memberships() {
        let mut voters = VoterConfig::new(list(0, 1..=3));
        voters.proposed = Some(list(7, 3..=5));
        assert!(
            !voters.is_quorum(|s| s <= 3)
                && !voters.is_quorum(|s| s >= 3)
                && voters.is_quorum(|s| s >= 2)
        );
        assert_eq!(
            voters.reached(|s| u64::from(s) * 10),
            20,
            "two of 1, 2 and 3 have 20"
        );
        assert!(voters.is_voter(1) && voters.is_voter(5) && voters.changes());
        assert!(!voters.settle(Zxid(6)) && voters.settle(Zxid(7)));
        assert!(voters.is_quorum(|s| s >= 4) && !voters.is_voter(1) && !voters.changes());
        assert_eq!(voters.version(), Zxid(7));
    }

    #[test]
    fn a_truncated_membership_no_longer_applies() {
        let mut voters = VoterConfig::new(list(3, 1..=3));
        voters.proposed = Some(list(7, 4..=4));
        voters.forget_after(Zxid(7));
        assert!(voters.changes());
        voters.forget_after(Zxid(6));
        assert!(!voters.changes() && !voters.is_voter(4));
    }
}
