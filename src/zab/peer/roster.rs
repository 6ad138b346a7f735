//! Decides which servers this one dials and accepts, and at which addresses.

use falconer_wire::members::{Member, Members, is_wildcard};
use falconer_wire::mutant;

/// A peer's id and its addresses as (host, port). There is at least one address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerAddress {
    pub server: u16,
    pub places: Vec<(String, u16)>,
}

impl From<&Member> for PeerAddress {
    fn from(server: &Member) -> PeerAddress {
        PeerAddress {
            server: server.id,
            places: server
                .places()
                .map(|(host, port)| (host.to_owned(), port))
                .collect(),
        }
    }
}

/// The replication state that the roster depends on, passed in once per event loop iteration.
#[derive(Clone, Copy, Default)]
pub struct ReplicationView<'a> {
    /// The newest membership in this server's log or snapshot, committed or not.
    pub membership: Option<&'a Members>,
    /// The newest membership that a peer has announced.
    pub reported: Option<&'a Members>,
    /// A membership whose new voters must catch up first: that of an authorized reconfig request on
    /// the leader, or an edited server list that the voters which it keeps run with.
    pub requested: Option<&'a Members>,
    /// The leader that this server follows.
    pub leader: Option<u16>,
    pub has_history: bool,
    /// This server leads, or has caught up with a leader.
    pub serving: bool,
}

impl<'a> ReplicationView<'a> {
    /// Returns the line at which peers dial `server` if its own list omits it: the committed one,
    /// or else the newest in its log.
    pub fn line_of(&self, server: u16, committed: Option<&'a Members>) -> Option<&'a Member> {
        committed
            .into_iter()
            .chain(self.membership)
            .find_map(|members| members.get(server))
    }
}

/// The servers that an operator has named, by source.
pub struct Roster {
    own: u16,
    /// The peers in the configuration file.
    configured: Vec<PeerAddress>,
    /// `configured` has changed since the last update.
    is_edited: bool,
    /// Reconfiguration is disabled, so the file is current: it admits servers, and its addresses
    /// replace those of the membership.
    is_authoritative: bool,
    /// This server started without data and has not served yet. It replays obsolete memberships, so
    /// the file admits servers.
    is_joining: bool,
    /// The version of a membership that `falconer recover` may have written is below this.
    rebuilt_before: u64,
    /// The peers in the committed membership, or in the configuration file until there is one.
    members: Vec<PeerAddress>,
    /// See [`ReplicationView`]. `reported` is kept only while this server has no leader and its own
    /// membership is older.
    newest: Option<Members>,
    reported: Option<Members>,
    requested: Option<Members>,
    serving: bool,
    /// A source has changed since the certificates of open links were last verified.
    verification_due: bool,
}

impl Roster {
    pub fn new(
        own: u16,
        configured: Vec<PeerAddress>,
        is_authoritative: bool,
        has_history: bool,
    ) -> Roster {
        let members = configured.clone();
        let newest = None;
        let reported = None;
        let requested = None;
        let is_joining = !has_history;
        Roster {
            own,
            configured,
            is_edited: false,
            is_authoritative,
            is_joining,
            rebuilt_before: 0,
            members,
            newest,
            reported,
            requested,
            serving: false,
            verification_due: false,
        }
    }

    /// Sets the servers of the committed membership.
    pub fn set_members(&mut self, members: Vec<PeerAddress>) {
        self.members = members;
        self.verification_due = true;
    }

    /// Sets the peers of an edited configuration file.
    pub fn set_configured(&mut self, configured: Vec<PeerAddress>) {
        self.configured = configured;
        self.is_edited = true;
    }

    /// Says that a membership with a lower version dates from before a rebuild.
    pub fn set_rebuilt_before(&mut self, version: u64) {
        self.rebuilt_before = version;
        self.is_edited = true;
    }

    /// Whether this server is still alone after `falconer recover`. No operator has removed the
    /// servers in its file, and it must meet them to learn whether they were rebuilt too.
    fn is_lone_survivor(&self) -> bool {
        self.newest.as_ref().is_some_and(|members| {
            members.servers().len() == 1 && members.version < self.rebuilt_before
        })
    }

    /// Applies the current replication state. Returns true if [`Roster::peers`] may have changed.
    pub fn update(&mut self, view: &ReplicationView<'_>) -> bool {
        let version = |members: Option<&Members>| members.map_or(0, |members| members.version);
        let is_wanted = !view.serving || self.reported.is_some();
        let reported = view
            .reported
            .filter(|reported| is_wanted && reported.version > version(view.membership));
        let changed = std::mem::take(&mut self.is_edited)
            || (view.serving && self.is_joining)
            || version(view.membership) != version(self.newest.as_ref())
            || version(reported) != version(self.reported.as_ref())
            || view.requested != self.requested.as_ref();
        self.serving = view.serving;
        if changed {
            self.newest = view.membership.cloned();
            self.reported = reported.cloned();
            self.requested = view.requested.cloned();
            self.is_joining &= !view.serving;
            self.verification_due = true;
        }
        changed
    }

    /// Returns true once after each change. Waits until the server is serving, because catching up
    /// replays obsolete addresses.
    pub fn take_verification_due(&mut self) -> bool {
        self.serving && std::mem::take(&mut self.verification_due)
    }

    /// Returns the peers of all sources, each with all of its addresses. A wildcard address is kept
    /// only if there is no other.
    pub fn peers(&self) -> Vec<PeerAddress> {
        let logged = [&self.newest, &self.reported, &self.requested]
            .into_iter()
            .flatten()
            .flat_map(Members::servers);
        let mut peers: Vec<PeerAddress> = Vec::new();
        for server in self
            .members
            .iter()
            .cloned()
            .chain(logged.map(PeerAddress::from))
            .filter(|server| server.server != self.own)
        {
            add(&mut peers, server);
        }
        for server in self
            .configured
            .iter()
            .filter(|_| !mutant!(DialsOldAddresses))
        {
            if self.is_authoritative {
                peers.retain(|peer| peer.server != server.server);
            }
            if self.is_authoritative
                || self.is_joining
                || self.is_lone_survivor()
                || peers.iter().any(|peer| peer.server == server.server)
            {
                add(&mut peers, server.clone());
            }
        }
        for peer in peers
            .iter_mut()
            .filter(|peer| peer.places.iter().any(|(host, _)| !is_wildcard(host)))
        {
            peer.places.retain(|(host, _)| !is_wildcard(host));
        }
        peers.sort_by_key(|peer| peer.server);
        peers
    }
}

fn add(peers: &mut Vec<PeerAddress>, server: PeerAddress) {
    let Some(peer) = peers.iter_mut().find(|peer| peer.server == server.server) else {
        return peers.push(server);
    };
    for place in server.places {
        if !peer.places.contains(&place) {
            peer.places.push(place);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(text: &str) -> Members {
        Members::parse(text).unwrap()
    }

    /// Returns the roster of server 1 with the given peers in its file, and `membership` committed.
    fn roster(
        file: &[(u16, &str)],
        is_authoritative: bool,
        has_history: bool,
        membership: &Members,
    ) -> Roster {
        let file = file.iter().map(|(server, host)| PeerAddress {
            server: *server,
            places: vec![((*host).into(), 1)],
        });
        let mut roster = Roster::new(1, file.collect(), is_authoritative, has_history);
        roster.set_members(membership.servers().iter().map(PeerAddress::from).collect());
        roster
    }

    fn hosts(roster: &Roster) -> String {
        let peer = |peer: PeerAddress| {
            format!(
                "{}={}",
                peer.server,
                peer.places
                    .into_iter()
                    .map(|(host, _)| host)
                    .collect::<String>()
            )
        };
        roster
            .peers()
            .into_iter()
            .map(peer)
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn an_authoritative_file_admits_servers_and_replaces_addresses() {
        let file = [(2, "x"), (4, "d")];
        let current = members("server.1=a:1:2,server.2=b:1:2,server.3=c:1:2,version=5");
        assert_eq!(hosts(&roster(&file, true, true, &current)), "2=x 3=c 4=d");
        assert_eq!(hosts(&roster(&file, false, true, &current)), "2=bx 3=c");
    }

    #[test]
    fn a_sole_member_dials_the_servers_in_its_file_only_after_a_rebuild() {
        let alone = members("server.1=a:1:2,version=5");
        let mut roster = roster(&[(2, "b")], false, true, &alone);
        roster.update(&ReplicationView {
            membership: Some(&alone),
            ..ReplicationView::default()
        });
        assert_eq!(hosts(&roster), "");
        roster.set_rebuilt_before(6);
        assert_eq!(hosts(&roster), "2=b");
    }

    #[test]
    fn a_wildcard_address_is_the_last_resort() {
        let current = members("server.1=a:1:2,server.2=0.0.0.0:1:2,server.3=[::]:1:2,version=5");
        assert_eq!(
            hosts(&roster(&[(2, "b")], false, true, &current)),
            "2=b 3=::"
        );
    }

    #[test]
    fn a_reported_membership_applies_only_if_newer_and_until_the_log_catches_up() {
        let own = members("server.1=a:1:2,server.2=b:1:2,version=5");
        let older = members("server.1=a:1:2,server.3=c:1:2,version=4");
        let newer = members("server.1=a:1:2,server.4=d:1:2,version=6");
        let mut roster = roster(&[], false, true, &own);
        let view = ReplicationView {
            membership: Some(&own),
            ..ReplicationView::default()
        };
        roster.update(&ReplicationView {
            reported: Some(&older),
            ..view
        });
        assert_eq!(hosts(&roster), "2=b", "server 3 was removed");
        assert!(
            !roster.update(&ReplicationView {
                reported: Some(&newer),
                serving: true,
                ..view
            }),
            "this server has a leader"
        );
        assert!(roster.update(&ReplicationView {
            reported: Some(&newer),
            ..view
        }));
        assert_eq!(hosts(&roster), "2=b 4=d");
        let newest = members("server.1=a:1:2,server.5=e:1:2,version=7");
        roster.update(&ReplicationView {
            membership: Some(&newest),
            reported: Some(&newer),
            ..view
        });
        assert_eq!(hosts(&roster), "2=b 5=e");
    }

    #[test]
    fn the_configuration_file_applies_until_an_empty_server_has_caught_up() {
        let replayed = members("server.1=a:1:2,server.2=b:1:2,version=1");
        let mut roster = roster(&[(4, "d")], false, false, &replayed);
        let view = ReplicationView {
            membership: Some(&replayed),
            has_history: true,
            ..ReplicationView::default()
        };
        roster.update(&view);
        assert_eq!(hosts(&roster), "2=b 4=d");
        assert!(roster.update(&ReplicationView {
            serving: true,
            ..view
        }));
        assert_eq!(hosts(&roster), "2=b");
    }

    #[test]
    fn a_requested_membership_adds_peers_until_it_lapses() {
        let own = members("server.1=a:1:2,server.2=b:1:2,version=5");
        let requested = members("server.2=x:1:2,server.3=c:1:2");
        let mut roster = roster(&[], false, true, &own);
        let view = ReplicationView {
            membership: Some(&own),
            ..ReplicationView::default()
        };
        roster.update(&ReplicationView {
            requested: Some(&requested),
            ..view
        });
        assert_eq!(hosts(&roster), "2=bx 3=c");
        assert!(!roster.take_verification_due(), "not while catching up");
        let serving = ReplicationView {
            serving: true,
            ..view
        };
        assert!(roster.update(&serving) && !roster.update(&serving));
        assert_eq!(hosts(&roster), "2=b");
        assert!(roster.take_verification_due() && !roster.take_verification_due());
    }
}
