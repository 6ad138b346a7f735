//! Keeps a second process with a server's id from taking that server's place.
//!
//! The process that has a link holds its id until that link closes ([`IdHolders`]). A process that
//! is told that its id is in use stands by ([`IdStandby`]): it closes its links and only probes, so
//! that it cannot slip in while the holder or a peer restarts. It joins once the id has been free
//! for a while. A process is identified by the random run id in its Hello.

use falconer_wire::mutant;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A holder is alive if it still sends this long after a rival appeared. Otherwise the rival may be
/// the same server after a power loss.
const PROOF_OF_LIFE_MS: u64 = 500;
/// A rival is forgotten this long after its last attempt.
const RIVAL_KEPT_MS: u64 = 3000;
const RIVALS_MAX: usize = 8;
/// How long an id must be free before a process that stands by takes it. A holder that restarts is
/// normally back sooner.
const FREE_FOR_MS: u64 = 10_000;

/// Why an authenticated handshake results in no link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IdVerdict {
    /// No process holds the id, but the dialler only probes.
    Free = 1,
    /// Another process holds the id, and has not shown yet that it is alive.
    Held = 2,
    InUse = 3,
}

#[derive(Clone, Debug)]
struct Rival {
    address: IpAddr,
    first_ms: u64,
    last_ms: u64,
}

#[derive(Clone, Debug)]
struct Holder {
    run: u128,
    received_ms: u64,
    rivals: BTreeMap<u128, Rival>,
}

impl Holder {
    fn has_outlived(&self, rival: &Rival) -> bool {
        self.received_ms >= rival.first_ms + PROOF_OF_LIFE_MS
    }
}

/// The process at the other end of each open link, and the other processes that claim its id.
#[derive(Clone, Debug, Default)]
pub struct IdHolders {
    holders: BTreeMap<u16, Holder>,
    now_ms: u64,
}

impl IdHolders {
    pub fn on_link_up(&mut self, peer: u16, run: u128) {
        self.holders.insert(
            peer,
            Holder {
                run,
                received_ms: self.now_ms,
                rivals: BTreeMap::new(),
            },
        );
    }

    pub fn on_link_down(&mut self, peer: u16) {
        self.holders.remove(&peer);
    }

    /// Advances the time. `received` yields each peer with the time at which bytes last arrived
    /// from it.
    pub fn tick(&mut self, now_ms: u64, received: impl Iterator<Item = (u16, u64)>) {
        self.now_ms = now_ms;
        for (peer, received_ms) in received {
            let Some(holder) = self.holders.get_mut(&peer) else {
                continue;
            };
            holder.received_ms = received_ms;
            holder
                .rivals
                .retain(|_, rival| now_ms < rival.last_ms + RIVAL_KEPT_MS);
        }
    }

    /// Returns the verdict on process `run` if another one holds the id `peer`.
    pub fn verdict(&self, peer: u16, run: u128) -> Option<IdVerdict> {
        let holder = self
            .holders
            .get(&peer)
            .filter(|holder| holder.run != run && !mutant!(NewestLinkWins))?;
        Some(
            if holder
                .rivals
                .get(&run)
                .is_some_and(|rival| holder.has_outlived(rival))
            {
                IdVerdict::InUse
            } else {
                IdVerdict::Held
            },
        )
    }

    /// Records that the authenticated process `run` got no link as `peer`.
    pub fn on_rejected(&mut self, peer: u16, run: u128, address: IpAddr) {
        let Some(Holder { rivals, .. }) = self
            .holders
            .get_mut(&peer)
            .filter(|holder| holder.run != run)
        else {
            return;
        };
        if rivals.len() < RIVALS_MAX || rivals.contains_key(&run) {
            rivals
                .entry(run)
                .or_insert(Rival {
                    address,
                    first_ms: self.now_ms,
                    last_ms: 0,
                })
                .last_ms = self.now_ms;
        }
    }

    /// Returns each id that two live processes have, with the address of the rejected one.
    pub fn conflicts(&self) -> impl Iterator<Item = (u16, IpAddr)> {
        let is_confirmed = |holder: &Holder, rival: &Rival| {
            holder.has_outlived(rival) && rival.last_ms >= rival.first_ms + PROOF_OF_LIFE_MS
        };
        let rival = move |holder: &Holder| {
            Some(
                holder
                    .rivals
                    .values()
                    .find(|rival| is_confirmed(holder, rival))?
                    .address,
            )
        };
        self.holders
            .iter()
            .filter_map(move |(peer, holder)| Some((*peer, rival(holder)?)))
    }
}

/// What the peers say about this process's own id, and whether it must leave that id to another
/// process.
#[derive(Debug, Default)]
pub struct IdStandby {
    /// Each peer's last verdict, and since when it has given it.
    verdicts: BTreeMap<u16, (IdVerdict, u64)>,
    is_active: bool,
}

impl IdStandby {
    /// Whether this process must have no links, and only probe.
    pub fn is_active(&self) -> bool {
        self.is_active && !mutant!(DuplicateKeepsDialling)
    }

    pub fn on_verdict(&mut self, peer: u16, verdict: IdVerdict, now_ms: u64) {
        if self
            .verdicts
            .get(&peer)
            .is_none_or(|(last, _)| *last != verdict)
        {
            self.verdicts.insert(peer, (verdict, now_ms));
        }
    }

    /// Forgets the verdict of a peer that has given none at the last attempt.
    pub fn on_unreachable(&mut self, peer: u16) {
        self.verdicts.remove(&peer);
    }

    /// Returns the peers at which another live process holds the id.
    pub(crate) fn in_use_at(&self) -> impl Iterator<Item = u16> {
        self.verdicts
            .iter()
            .filter(|(_, (verdict, _))| *verdict == IdVerdict::InUse)
            .map(|(peer, _)| *peer)
    }

    /// Starts or ends the standby. If two processes each have some of the links, the one that
    /// serves clients or has more of them stays.
    pub fn review(&mut self, links: usize, is_serving: bool, now_ms: u64) {
        let in_use = self.in_use_at().count();
        let is_free = |(verdict, since_ms): &&(IdVerdict, u64)| {
            *verdict == IdVerdict::Free && now_ms >= since_ms + FREE_FOR_MS
        };
        let taken = self
            .verdicts
            .values()
            .filter(|(verdict, _)| *verdict != IdVerdict::Free)
            .count();
        if !self.is_active {
            self.is_active = in_use > 0 && in_use >= links && !is_serving;
        } else if self.verdicts.values().filter(is_free).count() > taken {
            *self = IdStandby::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_in_use_only_if_its_holder_keeps_sending() {
        let mut holders = IdHolders::default();
        let address = IpAddr::from([127, 0, 0, 9]);
        holders.on_link_up(3, 7);
        assert_eq!(
            [(3, 7), (3, 8), (2, 8)].map(|(peer, run)| holders.verdict(peer, run)),
            [None, Some(IdVerdict::Held), None]
        );
        holders.on_rejected(3, 8, address);
        holders.tick(1000, [(3, 10)].into_iter());
        holders.on_rejected(3, 8, address);
        assert_eq!(
            (holders.verdict(3, 8), holders.conflicts().next()),
            (Some(IdVerdict::Held), None),
            "the holder has lost power"
        );
        holders.tick(1100, [(3, 1100)].into_iter());
        assert_eq!(
            (holders.verdict(3, 8), holders.conflicts().next()),
            (Some(IdVerdict::InUse), Some((3, address)))
        );
        holders.on_link_down(3);
        assert_eq!(holders.verdict(3, 8), None);
    }

    #[test]
    fn a_duplicate_stands_by_until_most_peers_have_missed_the_holder_for_a_while() {
        let mut standby = IdStandby::default();
        standby.on_verdict(1, IdVerdict::InUse, 0);
        let mut is_active = |verdict: Option<(u16, IdVerdict)>, links, is_serving, now_ms| {
            if let Some((peer, verdict)) = verdict {
                standby.on_verdict(peer, verdict, now_ms);
            }
            standby.review(links, is_serving, now_ms);
            standby.is_active()
        };
        assert!(
            !is_active(None, 1, true, 0)
                && !is_active(None, 2, false, 0)
                && is_active(None, 1, false, 0)
        );
        assert!(is_active(Some((2, IdVerdict::Free)), 0, false, 0));
        assert!(
            is_active(None, 0, false, FREE_FOR_MS),
            "the holder is still connected to server 1"
        );
        assert!(!is_active(
            Some((1, IdVerdict::Free)),
            0,
            false,
            FREE_FOR_MS
        ));
    }
}
