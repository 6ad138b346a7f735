//! Decides which servers may have a link with this one.
//!
//! A link carries all data and allows writes in any client's name, so only an operator may admit a server. Handing it the peer secret
//! is an admission. Issuing it a certificate is not, because a CA also signs for clients and for other services. So where certificates
//! are the only credential, a peer must be in the [`Roster`], with a certificate for the address that the roster has for its id.
//!
//! There is one exception. A server with no data and no configured peer has nothing to check against, and accepts any trusted server
//! certificate. Once it has data it closes these links, except for the one to its leader and those that its membership confirms.

use super::PeerAddress;
use falconer_wire::members::Members;

/// The replication state that admission depends on, passed in once per event loop iteration.
pub(crate) struct ReplicationView<'a> {
    /// The newest membership in this server's log or snapshot, committed or not.
    pub membership: Option<&'a Members>,
    /// On the leader: the membership of an authorized reconfig request that failed because its new voters had not caught up.
    pub requested: Option<&'a Members>,
    /// The leader that this server follows.
    pub leader: Option<u16>,
    pub has_history: bool,
    /// This server leads, or has caught up with a leader.
    pub serving: bool,
}

/// The servers that an operator has named, by source.
#[derive(Default)]
pub(super) struct Roster {
    /// The peers in the committed membership, or in the configuration file until there is one.
    members: Vec<PeerAddress>,
    /// The peers in the configuration file of a server that started without data. Kept until it first serves, because it replays
    /// obsolete memberships until then.
    seeds: Vec<PeerAddress>,
    /// See [`ReplicationView::membership`].
    newest: Option<Members>,
    /// See [`ReplicationView::requested`].
    requested: Option<Members>,
    /// A membership newer than `newest`, reported by a peer.
    reported: Option<Members>,
    serving: bool,
    /// A source has changed since the last call of [`Roster::update`].
    changed: bool,
    /// A source has changed since the certificates of open links were last verified.
    verification_due: bool,
}

impl Roster {
    pub(super) fn new(seeds: Vec<PeerAddress>) -> Roster {
        Roster { seeds, ..Roster::default() }
    }

    pub(super) fn set_members(&mut self, members: Vec<PeerAddress>) {
        self.members = members;
        self.verification_due = true;
    }

    /// Records a peer's membership if it is newer than any known here. Returns true if it was.
    pub(super) fn on_report(&mut self, members: Members) -> bool {
        let is_newer = members.version > version(self.newest.as_ref()).max(version(self.reported.as_ref()));
        if is_newer {
            self.reported = Some(members);
            self.changed = true;
        }
        is_newer
    }

    /// Applies the current replication state. Returns true if [`Roster::peers`] may have changed.
    pub(super) fn update(&mut self, view: &ReplicationView<'_>) -> bool {
        self.serving = view.serving;
        if view.serving && !self.seeds.is_empty() {
            self.seeds.clear();
            self.changed = true;
        }
        if version(view.membership) != version(self.newest.as_ref()) || view.requested != self.requested.as_ref() {
            (self.newest, self.requested) = (view.membership.cloned(), view.requested.cloned());
            self.reported.take_if(|reported| reported.version <= version(view.membership));
            self.changed = true;
        }
        self.verification_due |= self.changed;
        std::mem::take(&mut self.changed)
    }

    /// Returns true once after each change. Waits until the server is serving, because catching up replays obsolete addresses.
    pub(super) fn take_verification_due(&mut self) -> bool {
        self.serving && std::mem::take(&mut self.verification_due)
    }

    pub(super) fn is_serving(&self) -> bool {
        self.serving
    }

    pub(super) fn newest(&self) -> Option<&Members> {
        self.newest.as_ref()
    }

    pub(super) fn members(&self) -> &[PeerAddress] {
        &self.members
    }

    /// Returns the servers of all sources except `own`, each with all of its addresses.
    pub(super) fn peers(&self, own: u16) -> Vec<PeerAddress> {
        let mut peers = self.members.clone();
        let named = [&self.newest, &self.reported, &self.requested].into_iter().flatten().flat_map(Members::servers);
        for server in named.filter(|server| server.id != own).map(PeerAddress::from).chain(self.seeds.iter().cloned()) {
            let Some(peer) = peers.iter_mut().find(|peer| peer.server == server.server) else {
                peers.push(server);
                continue;
            };
            for place in server.places {
                if !peer.places.contains(&place) {
                    peer.places.push(place);
                }
            }
        }
        peers
    }
}

fn version(members: Option<&Members>) -> u64 {
    members.map_or(0, |members| members.version)
}

/// How far the admission of an open link is established.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LinkAdmission {
    /// Not yet checked against the roster of a server with data. The roster may have changed since the handshake.
    Provisional,
    /// The peer is in the roster, which may be stale.
    Listed,
    /// Final. A server that is removed from the membership later keeps its link, so that its clients can move at leisure.
    Confirmed,
}

impl LinkAdmission {
    /// Advances the state. Returns false if the link must be closed. `is_listed` checks the peer's id and certificate against the roster.
    pub(crate) fn review(&mut self, peer: u16, view: &ReplicationView<'_>, is_listed: impl FnOnce() -> bool) -> bool {
        let is_due = match self {
            LinkAdmission::Provisional => view.has_history || view.serving,
            LinkAdmission::Listed => view.serving,
            LinkAdmission::Confirmed => false,
        };
        if !is_due {
            return true;
        }
        if is_listed() {
            *self = if view.serving { LinkAdmission::Confirmed } else { LinkAdmission::Listed };
            return true;
        }
        // The record that adds the leader may still be ahead in the log that it is sending.
        view.leader == Some(peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: ReplicationView<'static> =
        ReplicationView { membership: None, requested: None, leader: None, has_history: false, serving: false };

    fn members(text: &str) -> Members {
        Members::parse(text).unwrap()
    }

    fn hosts(roster: &Roster) -> Vec<(u16, String)> {
        roster.peers(1).into_iter().map(|peer| (peer.server, peer.places.into_iter().map(|(host, _)| host).collect())).collect()
    }

    #[test]
    fn only_a_newer_report_counts_and_only_until_the_log_has_caught_up() {
        let (own, newer) = (members("server.1=a:1:2,server.2=b:1:2,version=5"), members("server.1=a:1:2,server.4=d:1:2,version=6"));
        let mut roster = Roster::default();
        assert!(roster.update(&ReplicationView { membership: Some(&own), ..EMPTY }));
        assert!(!roster.on_report(members("server.1=a:1:2,server.3=c:1:2,version=4")), "server 3 was removed");
        assert!(roster.on_report(newer));
        assert!(roster.update(&ReplicationView { membership: Some(&own), ..EMPTY }));
        assert_eq!(hosts(&roster), [(2, "b".into()), (4, "d".into())]);
        roster.update(&ReplicationView { membership: Some(&members("server.1=a:1:2,server.5=e:1:2,version=7")), ..EMPTY });
        assert_eq!(hosts(&roster), [(5, "e".into())]);
    }

    #[test]
    fn the_configuration_file_counts_until_an_empty_server_has_caught_up() {
        let replayed = members("server.1=a:1:2,server.2=b:1:2,version=1");
        let mut roster = Roster::new(vec![PeerAddress { server: 4, places: vec![("d".into(), 1)] }]);
        roster.update(&ReplicationView { membership: Some(&replayed), has_history: true, ..EMPTY });
        assert_eq!(hosts(&roster), [(2, "b".into()), (4, "d".into())]);
        assert!(roster.update(&ReplicationView { membership: Some(&replayed), has_history: true, serving: true, ..EMPTY }));
        assert_eq!(hosts(&roster), [(2, "b".into())]);
    }

    #[test]
    fn a_request_names_servers_until_it_lapses() {
        let (own, requested) = (members("server.1=a:1:2,server.2=b:1:2,version=5"), members("server.2=x:1:2,server.3=c:1:2"));
        let mut roster = Roster::default();
        roster.update(&ReplicationView { membership: Some(&own), requested: Some(&requested), ..EMPTY });
        assert_eq!(hosts(&roster), [(2, "bx".into()), (3, "c".into())]);
        assert!(!roster.take_verification_due(), "not while catching up");
        let serving = ReplicationView { membership: Some(&own), serving: true, ..EMPTY };
        assert!(roster.update(&serving) && !roster.update(&serving));
        assert_eq!(hosts(&roster), [(2, "b".into())]);
        assert!(roster.take_verification_due() && !roster.take_verification_due());
    }

    #[test]
    fn an_unlisted_peer_loses_its_link_once_there_is_data() {
        let catching_up = ReplicationView { has_history: true, leader: Some(3), ..EMPTY };
        let serving = ReplicationView { serving: true, ..catching_up };
        assert!(LinkAdmission::Provisional.review(9, &EMPTY, || false));
        assert!(!LinkAdmission::Provisional.review(9, &catching_up, || false));
        assert!(LinkAdmission::Provisional.review(3, &catching_up, || false), "the leader");
        assert!(LinkAdmission::Listed.review(9, &catching_up, || false));
        assert!(!LinkAdmission::Listed.review(9, &serving, || false), "listed by a stale source only");
        let mut member = LinkAdmission::Provisional;
        assert!(member.review(2, &serving, || true));
        assert!(member.review(2, &serving, || false), "a removed member keeps its link");
    }
}
