//! Rounds of digest queries, and what their replies prove.
//!
//! Only replies to the current round count. Each was therefore sent after the round began, which
//! keeps two corrupt servers from relying on each other: the one that found its corruption first
//! abstains in the round of the other.

use super::{DigestMessage, DigestReply};
use falconer_wire::batch::LogPosition;

use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, BTreeSet};

/// Tests whether the servers that satisfy a predicate include a quorum of the voters.
type QuorumTest<'a> = &'a dyn Fn(&dyn Fn(u16) -> bool) -> bool;

#[derive(Default)]
pub(crate) struct DigestPoll {
    /// The connected peers.
    peers: BTreeSet<u16>,
    round: u64,
    /// The zxid of the current round and this server's digest there, unless the round only asks who
    /// holds the log.
    own: Option<(Zxid, u128)>,
    awaited: BTreeSet<u16>,
    /// The peers that replied with [`DigestReply::Holds`] in the current round.
    holders: BTreeMap<u16, Option<u128>>,
    differing: BTreeSet<u16>,
    /// Each peer's latest query, until this server can reply.
    queries: BTreeMap<u16, (u64, LogPosition)>,
}

impl DigestPoll {
    pub(crate) fn on_peer_up(&mut self, peer: u16) {
        self.on_peer_down(peer);
        self.peers.insert(peer);
    }

    pub(crate) fn on_peer_down(&mut self, peer: u16) {
        self.peers.remove(&peer);
        self.awaited.remove(&peer);
        self.holders.remove(&peer);
        self.differing.remove(&peer);
        self.queries.remove(&peer);
    }

    // ---- asking

    /// Starts a round and returns the queries to send. `digest` is this server's at `position`.
    pub(crate) fn ask(
        &mut self,
        position: LogPosition,
        digest: Option<u128>,
    ) -> impl Iterator<Item = (u16, DigestMessage)> {
        self.round += 1;
        self.own = digest.map(|digest| (position.zxid, digest));
        self.awaited.clone_from(&self.peers);
        self.holders.clear();
        let query = DigestMessage::Query {
            round: self.round,
            position,
        };
        self.peers.iter().map(move |peer| (*peer, query))
    }

    /// Records a reply. Returns true if it shows that the peer's digest has begun to differ.
    pub(crate) fn on_reply(&mut self, peer: u16, round: u64, reply: DigestReply) -> bool {
        if round != self.round || !self.awaited.remove(&peer) {
            return false;
        }
        let DigestReply::Holds(digest) = reply else {
            return false;
        };
        self.holders.insert(peer, digest);
        match (self.own, digest) {
            (Some((_, own)), Some(digest)) if own != digest => return self.differing.insert(peer),
            (Some(_), Some(_)) => self.differing.retain(|other| *other != peer),
            _ => {}
        }
        false
    }

    pub(crate) fn awaits_replies(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(crate) fn differing(&self) -> impl Iterator<Item = u16> {
        self.differing.iter().copied()
    }

    /// Returns the round's zxid if server `me` and the peers that share its digest are a quorum.
    pub(crate) fn confirmed(&self, me: u16, is_quorum: QuorumTest<'_>) -> Option<Zxid> {
        let (zxid, own) = self.own?;
        is_quorum(&|server| server == me || self.has_reported(server, own)).then_some(zxid)
    }

    /// Returns the round's zxid if a quorum agrees on a digest other than this server's.
    pub(crate) fn outvoted(&self, is_quorum: QuorumTest<'_>) -> Option<Zxid> {
        let (zxid, own) = self.own?;
        let mut others = self
            .holders
            .values()
            .flatten()
            .filter(|digest| **digest != own);
        others
            .any(|digest| is_quorum(&|server| self.has_reported(server, *digest)))
            .then_some(zxid)
    }

    fn has_reported(&self, peer: u16, digest: u128) -> bool {
        self.holders.get(&peer) == Some(&Some(digest))
    }

    /// Returns whether a quorum of peers holds the log up to the round's position, or `None` while
    /// that depends on outstanding replies.
    pub(crate) fn quorum_holds_log(&self, is_quorum: QuorumTest<'_>) -> Option<bool> {
        let holds = is_quorum(&|server| self.holders.contains_key(&server));
        let may_hold = is_quorum(&|server| {
            self.holders.contains_key(&server) || self.awaited.contains(&server)
        });
        (holds == may_hold).then_some(holds)
    }

    // ---- replying

    pub(crate) fn on_query(&mut self, peer: u16, round: u64, position: LogPosition) {
        self.queries.insert(peer, (round, position));
    }

    /// Removes one query for which `reply` has a reply now, and returns the message to send.
    pub(crate) fn next_reply(
        &mut self,
        reply: impl Fn(LogPosition) -> Option<DigestReply>,
    ) -> Option<(u16, DigestMessage)> {
        let (peer, round, reply) = self
            .queries
            .iter()
            .find_map(|(peer, (round, position))| Some((*peer, *round, reply(*position)?)))?;
        self.queries.remove(&peer);
        Some((peer, DigestMessage::Reply { round, reply }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use DigestReply::{Abstains, Holds};

    const AT: LogPosition = LogPosition {
        zxid: Zxid(9),
        chain: 1,
    };

    /// Returns what server 1, whose digest is 5, concludes from the replies of servers 2 and up:
    /// confirmed, outvoted, log held.
    fn verdict(voters: u16, replies: &[DigestReply]) -> (bool, bool, Option<bool>) {
        let is_quorum = |has: &dyn Fn(u16) -> bool| {
            (1..=voters).filter(|server| has(*server)).count() > usize::from(voters / 2)
        };
        let mut poll = DigestPoll::default();
        for peer in 2..=5 {
            poll.on_peer_up(peer);
        }
        assert_eq!(poll.ask(AT, Some(5)).count(), 4);
        for (peer, reply) in (2..).zip(replies) {
            poll.on_reply(peer, 1, *reply);
        }
        (
            poll.confirmed(1, &is_quorum).is_some(),
            poll.outvoted(&is_quorum).is_some(),
            poll.quorum_holds_log(&is_quorum),
        )
    }

    #[test]
    fn only_a_quorum_with_one_digest_outvotes() {
        let [five, six, seven] = [5, 6, 7].map(|digest| Holds(Some(digest)));
        assert_eq!(verdict(3, &[six, six]), (false, true, Some(true)));
        assert_eq!(verdict(3, &[six, five]), (true, false, Some(true)));
        assert_eq!(verdict(3, &[six, seven]), (false, false, Some(true)));
        assert_eq!(verdict(3, &[six, Holds(None)]), (false, false, Some(true)));
        assert_eq!(verdict(3, &[six]), (false, false, None));
        assert_eq!(
            verdict(3, &[six, Abstains, six, six]),
            (false, false, Some(false)),
            "observers do not count"
        );
        assert_eq!(verdict(2, &[six]), (false, false, Some(false)));
        assert_eq!(
            verdict(4, &[six, six, five]),
            (false, false, Some(true)),
            "a tie"
        );
        assert_eq!(
            verdict(5, &[six, six, five, six]),
            (false, true, Some(true))
        );
    }

    #[test]
    fn stale_replies_are_ignored() {
        let mut poll = DigestPoll::default();
        poll.on_peer_up(3);
        for _ in 0..2 {
            assert_eq!(
                poll.ask(AT, Some(5))
                    .map(|(peer, _)| peer)
                    .collect::<Vec<_>>(),
                [3]
            );
        }
        assert!(
            !poll.on_reply(3, 1, Holds(Some(6)))
                && !poll.on_reply(2, 2, Holds(Some(6)))
                && poll.awaits_replies()
        );
        assert!(poll.on_reply(3, 2, Holds(Some(6))) && poll.differing().eq([3]));
        poll.on_peer_down(3);
        assert_eq!(
            (
                poll.differing().count(),
                poll.quorum_holds_log(&|has| has(3))
            ),
            (0, Some(false))
        );
    }
}
