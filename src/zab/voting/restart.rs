//! Restricts the vote of a server that has just started, because its disk may be an old copy.
//!
//! * Until it has had a leader, the server gives the other voters one election timeout to respond
//!   before it campaigns. When all servers start from volume snapshots taken at different times,
//!   the newest one therefore wins.
//! * With rollback protection, it first hears from enough voters to overlap every quorum, or from
//!   an established leader. One of them holds every write that this server helped to commit, so it
//!   votes only for logs that are as long as theirs.

use super::voters::VoterConfig;
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
pub(crate) struct RestartGuard {
    grace: Grace,
    /// Where the log of each peer ended when it was first heard.
    reports: BTreeMap<u16, Zxid>,
    /// The peers in `reports` that are no longer voters, with the lowest zxid that their removal
    /// can have.
    removals: BTreeMap<u16, Zxid>,
    /// `reports` covers every write that this server can have acknowledged before it started.
    is_complete: bool,
}

/// Why rollback protection rejects a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RestartBlock {
    TooFewReports,
    /// This peer has reported the longest log.
    LongerLog(u16),
    /// This peer has reported the longest log, but cannot lead. The rejected log lacks its removal.
    MissingRemoval(u16),
}

#[derive(Clone, Copy, Debug)]
enum Grace {
    NotStarted,
    Until(u64),
    Over,
}

impl RestartGuard {
    pub(crate) fn new(protects: bool) -> RestartGuard {
        RestartGuard {
            grace: Grace::NotStarted,
            reports: BTreeMap::new(),
            removals: BTreeMap::new(),
            is_complete: !protects || mutant!(RestartedServerVotesAtOnce),
        }
    }

    /// Whether to wait for a voter that may have a longer log. The wait starts with the first call.
    pub(crate) fn is_in_grace_period(&mut self, now_ms: u64, length_ms: u64) -> bool {
        if let Grace::NotStarted = self.grace {
            self.grace = Grace::Until(now_ms + length_ms);
        }
        matches!(self.grace, Grace::Until(end_ms) if now_ms < end_ms)
    }

    pub(crate) fn has_started_grace_period(&self) -> bool {
        !matches!(self.grace, Grace::NotStarted)
    }

    pub(crate) fn end_grace_period(&mut self) {
        self.grace = Grace::Over;
    }

    /// Notes where the log of a voter or a leader ends. A shorter log replaces an earlier report:
    /// the peer has dropped the rest.
    pub(crate) fn on_report(&mut self, peer: u16, last: Zxid, is_leader: bool) {
        if let Some(reported) = self.reports.get_mut(&peer) {
            *reported = last.min(*reported);
        } else if !self.is_complete {
            self.reports.insert(peer, last);
        }
        if is_leader && !self.is_complete {
            self.reports = BTreeMap::from([(peer, last)]);
            self.removals.clear();
            self.is_complete = true;
        }
    }

    /// Notes that a membership at or after `earliest` has removed `peer`. That peer never leads, so
    /// no candidate could catch up with the end of its log. A candidate that has logged the removal
    /// does not have to.
    pub(crate) fn on_removed(&mut self, peer: u16, earliest: Zxid) {
        if self.reports.contains_key(&peer) {
            self.removals.entry(peer).or_insert(earliest);
        }
    }

    /// Completes the reports if they overlap every quorum.
    pub(crate) fn check_overlap(&mut self, voters: &VoterConfig, own: u16) {
        self.is_complete = self.is_complete
            || voters.overlaps_every_quorum(own, |peer| self.reports.contains_key(&peer));
    }

    /// Checks whether this server may vote for a log that ends at `last`, its own included.
    /// `members` is the membership version of that log.
    pub(crate) fn check(&self, last: Zxid, members: Zxid) -> Result<(), RestartBlock> {
        let has_logged_removal = |peer: &u16| {
            self.removals
                .get(peer)
                .is_some_and(|removal| members >= *removal)
        };
        match self
            .reports
            .iter()
            .filter(|(peer, reported)| **reported > last && !has_logged_removal(peer))
            .max_by_key(|(_, reported)| **reported)
        {
            _ if !self.is_complete => Err(RestartBlock::TooFewReports),
            Some((peer, _)) if self.removals.contains_key(peer) => {
                Err(RestartBlock::MissingRemoval(*peer))
            }
            Some((peer, _)) => Err(RestartBlock::LongerLog(*peer)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::voting::quorum::Ensemble;
    use crate::voting::voters::VersionedMembership;

    /// Returns the guard of server 1 after the given peers have reported logs that end at their own
    /// ids.
    fn after_hearing(voters: u16, peers: &[u16]) -> RestartGuard {
        let voters = VoterConfig::new(VersionedMembership {
            since: Zxid::ZERO,
            ensemble: Ensemble::majority(1..=voters, []),
        });
        let mut guard = RestartGuard::new(true);
        for peer in peers {
            guard.on_report(*peer, Zxid(u64::from(*peer)), false);
        }
        guard.check_overlap(&voters, 1);
        guard
    }

    #[test]
    fn the_reporting_peers_must_overlap_every_quorum() {
        let cases: [(u16, &[u16], bool); 6] = [
            (1, &[], true),
            (2, &[2], true),
            (3, &[3], false),
            (3, &[2, 3], true),
            (5, &[2, 3], false),
            (5, &[2, 3, 4], true),
        ];
        for (voters, peers, votes) in cases {
            assert_eq!(
                after_hearing(voters, peers)
                    .check(Zxid(9), Zxid::ZERO)
                    .is_ok(),
                votes,
                "{peers:?} of {voters}"
            );
        }
    }

    #[test]
    fn a_vote_requires_the_highest_zxid_that_peers_first_reported() {
        let mut guard = after_hearing(3, &[2, 3]);
        guard.on_report(2, Zxid(8), false);
        assert_eq!(
            [3, 2].map(|last| guard.check(Zxid(last), Zxid::ZERO)),
            [Ok(()), Err(RestartBlock::LongerLog(3))]
        );
        guard.on_report(3, Zxid::ZERO, false);
        assert_eq!(
            guard.check(Zxid(2), Zxid::ZERO),
            Ok(()),
            "server 3 has lost its disk"
        );
    }

    #[test]
    fn a_report_from_an_established_leader_is_enough() {
        let mut guard = after_hearing(5, &[]);
        guard.on_report(2, Zxid(7), true);
        assert_eq!(
            [7, 6].map(|last| guard.check(Zxid(last), Zxid::ZERO)),
            [Ok(()), Err(RestartBlock::LongerLog(2))]
        );
    }
}
