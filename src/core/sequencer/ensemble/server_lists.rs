//! Reconciles the server lists in the configuration files with the replicated membership.
//!
//! Each server announces its configured list on every link. With reconfiguration disabled the lists
//! are authoritative, and the leader proposes one as the membership when
//! - a majority of the current voters that it keeps run with it, and not with the current
//!   membership,
//! - one of them started with data, because a server that has lost its disk may have lost the edits
//!   to its file too,
//! - if it takes the vote of any server, a second file has it too or an operator has confirmed it
//!   (the file of a server that it removes counts), and
//! - the servers that run with it and have caught up are a quorum of its voters.
//!
//! The first condition keeps the membership from alternating between two lists. Joint consensus
//! makes each change safe.
//!
//! A server's own line says where it listens, which is often `0.0.0.0`. Its address in the
//! membership comes from the other servers' lists.

use super::message::SequencerMessage;
use falconer_wire::members::{Member, Members};
use falconer_wire::mutant;
use falconer_zab::message::EncodedPeerMessage;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A server's configured list and the newest membership in its log. Sent when a link comes up, and
/// when either changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListAnnouncement {
    pub(crate) configured: Members,
    /// Reconfiguration is disabled on the sender, so it wants `configured` to be the membership.
    pub(crate) is_authoritative: bool,
    pub(crate) started_with_data: bool,
    pub(crate) membership: Option<Members>,
}

impl ListAnnouncement {
    fn encode(&self) -> EncodedPeerMessage {
        EncodedPeerMessage::new(&SequencerMessage::ServerList(Box::new(self.clone())))
    }
}

/// A configured server list that differs from the membership.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PendingListChange {
    pub members: Members,
    /// The servers that run with the list, as far as this server is connected to them.
    pub configured_on: Vec<u16>,
    /// The other servers in the list.
    pub waiting_for: Vec<u16>,
    approval: Approval,
}

/// How far the servers' files support a list, in ascending order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Approval {
    /// Too few of the current voters that it keeps run with it.
    Lacking,
    /// It is in one file only, and removes these voters.
    NeedsConfirmation(Vec<u16>),
    Approved,
}

impl fmt::Display for PendingListChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids = |ids: &[u16]| {
            ids.iter()
                .map(u16::to_string)
                .collect::<Vec<_>>()
                .join(", ")
        };
        write!(
            f,
            "the server list in the configuration of server {} differs from the membership",
            ids(&self.configured_on)
        )?;
        if let Approval::NeedsConfirmation(removed) = &self.approval {
            let command = format!("falconer members remove {}", ids(removed).replace(',', ""));
            return write!(
                f,
                "; no other file agrees to remove the voters {}. If that is intended, run \
                 `{command}`",
                ids(removed)
            );
        }
        match self.waiting_for.as_slice() {
            [] => write!(
                f,
                "; it takes effect once a quorum of the current voters is running and the new \
                 ones have caught up"
            ),
            waiting => write!(
                f,
                "; to apply it, start or restart these servers with the same list: {}",
                ids(waiting)
            ),
        }
    }
}

/// The configured lists of this server and its connected peers, and the membership that they are
/// compared with.
pub(crate) struct ServerLists {
    own: u16,
    /// By server, this one included. Empty on a standalone server.
    lists: BTreeMap<u16, ListAnnouncement>,
    /// The connected peers.
    peers: BTreeSet<u16>,
    /// The committed membership.
    membership: Option<Members>,
    /// Derived from `lists` and `membership`.
    pending: Option<PendingListChange>,
    /// Derived likewise: the membership with its wildcard addresses replaced, if any can be.
    repaired: Option<Members>,
    /// The newest membership that a peer has announced.
    reported: Option<Members>,
    /// This server is turning its standalone history into an ensemble, so its first list applies
    /// even with reconfiguration enabled.
    grows: bool,
    /// A new list of this server that it has not announced. It waits for the first membership.
    edited: Option<Members>,
}

impl ServerLists {
    pub(crate) fn new(
        own: u16,
        config: &crate::sequencer::MembersConfig,
        started_with_data: bool,
    ) -> ServerLists {
        let announce = |configured| {
            (
                own,
                ListAnnouncement {
                    configured,
                    is_authoritative: !config.may_change,
                    started_with_data,
                    membership: None,
                },
            )
        };
        let lists = config
            .configured
            .clone()
            .map(announce)
            .into_iter()
            .collect();
        let peers = BTreeSet::new();
        let mut lists = ServerLists {
            own,
            lists,
            peers,
            membership: None,
            pending: None,
            repaired: None,
            reported: None,
            grows: false,
            edited: None,
        };
        if let Some(known) = &config.known {
            lists.set_membership(known.clone());
        }
        lists
    }

    pub(crate) fn membership(&self) -> Option<&Members> {
        self.membership.as_ref()
    }

    pub(crate) fn pending(&self) -> Option<&PendingListChange> {
        self.pending.as_ref()
    }

    /// Returns the list that takes effect once its servers have caught up. The current members must
    /// therefore accept those servers.
    pub(crate) fn upcoming(&self) -> Option<&Members> {
        let change = self.pending.as_ref().filter(|change| {
            change.approval != Approval::Lacking && !mutant!(RejectsUpcomingServers)
        })?;
        Some(&change.members)
    }

    /// Returns the list that waits for an operator's confirmation, and the voters that it removes.
    pub(crate) fn unconfirmed(&self) -> Option<(&Members, &[u16])> {
        let PendingListChange {
            members,
            approval: Approval::NeedsConfirmation(removed),
            ..
        } = self.pending.as_ref()?
        else {
            return None;
        };
        Some((members, removed))
    }

    pub(crate) fn reported(&self) -> Option<&Members> {
        self.reported.as_ref()
    }

    pub(crate) fn set_membership(&mut self, members: Members) {
        self.grows &= members.servers().len() == 1;
        self.membership = Some(members);
        self.reconcile();
    }

    /// Replaces this server's list, as a restart with an edited file would.
    pub(crate) fn edit(&mut self, configured: Members) {
        self.edited = Some(configured);
    }

    // ---- announcements

    /// Registers a link and returns the announcement to send on it.
    pub(crate) fn on_peer_up(&mut self, peer: u16) -> Option<EncodedPeerMessage> {
        let own = self.lists.get(&self.own)?;
        self.peers.insert(peer);
        Some(own.encode())
    }

    pub(crate) fn on_peer_down(&mut self, peer: u16) {
        self.peers.remove(&peer);
        if self.lists.remove(&peer).is_some() {
            self.reconcile();
        }
    }

    pub(crate) fn on_announcement(&mut self, peer: u16, announcement: ListAnnouncement) {
        let version =
            |members: &Option<Members>| members.as_ref().map_or(0, |members| members.version);
        if version(&announcement.membership) > version(&self.reported) {
            self.reported.clone_from(&announcement.membership);
        }
        self.lists.insert(peer, announcement);
        self.reconcile();
    }

    /// Returns the announcements to send if this server's list or the newest membership has
    /// changed. `logged` is the last one in the log.
    pub(crate) fn announce(&mut self, logged: Option<&Members>) -> Vec<(u16, EncodedPeerMessage)> {
        let newest = logged.or(self.membership.as_ref());
        let version = |members: &Members| members.version;
        let edited = self.edited.take_if(|_| self.membership.is_some());
        let has_changed = |own: &&mut ListAnnouncement| {
            edited.is_some() || own.membership.as_ref().map(version) != newest.map(version)
        };
        let Some(own) = self.lists.get_mut(&self.own).filter(has_changed) else {
            return Vec::new();
        };
        own.membership = newest.cloned();
        if let Some(configured) = edited.filter(|edited| *edited != own.configured) {
            // An edit of a running server's file is no result of a lost disk.
            own.configured = configured;
            own.started_with_data = true;
            self.reconcile();
        }
        let message = self.lists[&self.own].encode();
        self.peers
            .iter()
            .map(|peer| (*peer, message.clone()))
            .collect()
    }

    // ---- on the leader

    /// Returns the first membership to log. A server that `leads_alone` on its standalone history
    /// starts with only itself, and adds the others once they have caught up.
    pub(crate) fn initial_membership(&mut self, leads_alone: bool) -> Option<Members> {
        let members = self.as_membership(self.own)?;
        self.grows = leads_alone && members.servers().len() > 1;
        if !self.grows {
            return Some(members);
        }
        Members::new(
            vec![Member {
                weight: 1,
                group: 0,
                ..members.get(self.own)?.clone()
            }],
            0,
        )
        .ok()
    }

    /// Returns the membership that should be proposed, if any. `is_caught_up` tells whether a
    /// server could acknowledge it.
    pub(crate) fn next_membership(&self, is_caught_up: impl Fn(u16) -> bool) -> Option<&Members> {
        let approved = self
            .pending
            .as_ref()
            .filter(|change| change.approval == Approval::Approved && !mutant!(IgnoresEditedList));
        match approved {
            Some(change) => is_quorum(&change.members, |server| {
                change.configured_on.contains(&server) && is_caught_up(server)
            }),
            None => is_quorum(self.repaired.as_ref()?, is_caught_up),
        }
    }

    // ---- comparison

    fn reconcile(&mut self) {
        let Some(current) = &self.membership else {
            return;
        };
        // The list of a server outside the membership changes nothing until a member has it too.
        let differing = current
            .servers()
            .iter()
            .map(|server| server.id)
            .filter(|id| {
                self.lists.contains_key(id)
                    && self.wants_own_list(*id)
                    && !self.runs_with(*id, current)
            });
        let changes =
            differing.filter_map(|id| Some(self.change_to(self.as_membership(id)?, current)));
        self.pending =
            changes.max_by_key(|change| (change.approval.clone(), change.configured_on.len()));
        let servers: Vec<Member> = current
            .servers()
            .iter()
            .map(|server| self.with_dialable_address(server))
            .collect();
        self.repaired = (servers != current.servers())
            .then(|| Members::new(servers, 0).ok())
            .flatten();
    }

    fn change_to(&self, members: Members, current: &Members) -> PendingListChange {
        let ids = members.servers().iter().map(|server| server.id);
        let wants = |id: &u16| self.wants_own_list(*id) && self.runs_with(*id, &members);
        let (mut configured_on, mut waiting_for): (Vec<u16>, Vec<u16>) = ids.partition(wants);
        let leaving = current
            .servers()
            .iter()
            .map(|server| server.id)
            .filter(|id| members.get(*id).is_none());
        configured_on.extend(leaving.filter(|id| wants(id) && !mutant!(RemovedServerCannotAgree)));
        let voters = current
            .servers()
            .iter()
            .filter(|server| !server.observer)
            .map(|server| server.id);
        let (kept, removed): (Vec<u16>, Vec<u16>) =
            voters.partition(|id| members.get(*id).is_some());
        let is_majority =
            |has: &dyn Fn(u16) -> bool| 2 * kept.iter().filter(|id| has(**id)).count() > kept.len();
        let is_intended = kept
            .iter()
            .any(|id| configured_on.contains(id) && self.lists[id].started_with_data);
        if !is_intended && waiting_for.is_empty() {
            waiting_for.clone_from(&kept);
        }
        // A server whose own address is the only difference runs with both lists, and abstains. One
        // that is down may have either list.
        let is_for = |id: &&u16| {
            configured_on.contains(id)
                && (!self.runs_with(**id, current) || mutant!(MovedServerBreaksTie))
        };
        let prevails = kept.iter().filter(is_for).count()
            > kept.iter().filter(|id| !configured_on.contains(id)).count();
        let is_wanted = is_intended && prevails && !is_majority(&|id| self.runs_with(id, current));
        let approval = if mutant!(AdoptsAnyList) {
            Approval::Approved
        } else if !is_wanted {
            Approval::Lacking
        } else if configured_on.len() == 1 && !removed.is_empty() && !mutant!(OneFileTakesVotes) {
            Approval::NeedsConfirmation(removed)
        } else {
            Approval::Approved
        };
        PendingListChange {
            members,
            configured_on,
            waiting_for,
            approval,
        }
    }

    fn wants_own_list(&self, server: u16) -> bool {
        self.grows
            || self
                .lists
                .get(&server)
                .is_some_and(|list| list.is_authoritative)
    }

    /// Whether the configured list of `server` describes `members`.
    fn runs_with(&self, server: u16, members: &Members) -> bool {
        let Some(list) = self
            .lists
            .get(&server)
            .map(|list| list.configured.servers())
        else {
            return false;
        };
        let describes = |(line, member): (&Member, &Member)| {
            let is_listen_address =
                line.id == server && (list.len() > 1 || line.has_wildcard_host());
            let role = |server: &Member| (server.id, server.observer, server.weight, server.group);
            role(line) == role(member) && (is_listen_address || has_addresses_of(line, member))
        };
        list.len() == members.servers().len() && list.iter().zip(members.servers()).all(describes)
    }

    /// Returns the configured list of `server`, with the address under which the other servers know
    /// it.
    fn as_membership(&self, server: u16) -> Option<Members> {
        let list = &self.lists.get(&server)?.configured;
        let Some(own) = list
            .get(server)
            .filter(|_| !mutant!(ReplicatesListenAddress))
        else {
            return Some(list.clone());
        };
        let with = |line: Member| {
            let others = list
                .servers()
                .iter()
                .filter(|other| other.id != server)
                .cloned();
            Members::new(others.chain([line]).collect(), 0).ok()
        };
        let agreed = self.lines_of(server).find_map(|(peer, line)| {
            with(at_address_of(own, line)).filter(|list| self.runs_with(peer, list))
        });
        agreed
            .or_else(|| with(self.with_dialable_address(own)))
            .or_else(|| Some(list.clone()))
    }

    /// Like [`Self::with_dialable_address`], but changes only the hosts, so that a reconfig can
    /// change a port.
    pub(crate) fn with_dialable_peer_address(&self, member: &Member) -> Member {
        let Member { host, others, .. } = self.with_dialable_address(member);
        Member {
            host,
            others,
            ..member.clone()
        }
    }

    /// Replaces a wildcard address by the one in the membership or in another server's list.
    fn with_dialable_address(&self, member: &Member) -> Member {
        let current = self
            .membership
            .as_ref()
            .and_then(|members| members.get(member.id));
        let mut known = current
            .into_iter()
            .chain(self.lines_of(member.id).map(|(_, line)| line));
        match known.find(|line| {
            member.has_wildcard_host()
                && !line.has_wildcard_host()
                && !mutant!(ReplicatesListenAddress)
        }) {
            Some(line) => at_address_of(member, line),
            None => member.clone(),
        }
    }

    /// Returns the line for `server` in the list of each other server.
    fn lines_of(&self, server: u16) -> impl Iterator<Item = (u16, &Member)> {
        let others = self.lists.iter().filter(move |(peer, _)| **peer != server);
        others.filter_map(move |(peer, list)| Some((*peer, list.configured.get(server)?)))
    }
}

fn is_quorum(members: &Members, has: impl Fn(u16) -> bool) -> Option<&Members> {
    falconer_zab::quorum::Ensemble::from(members)
        .is_quorum(has)
        .then_some(members)
}

/// Whether a configured `line` has the addresses of `member`. A line may leave out the client
/// address.
fn has_addresses_of(line: &Member, member: &Member) -> bool {
    at_address_of(member, line)
        .to_string()
        .eq_ignore_ascii_case(&member.to_string())
}

/// Returns `member` with the peer addresses of `line`, and with its client address if it has one.
fn at_address_of(member: &Member, line: &Member) -> Member {
    let client = if line.client_port.is_some() {
        line
    } else {
        member
    };
    let client_address = client.client_address.clone();
    let client_port = client.client_port;
    Member {
        observer: member.observer,
        weight: member.weight,
        group: member.group,
        client_address,
        client_port,
        ..line.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sequencer::MembersConfig;
    use falconer_zab::message::Decode;

    /// Builds a list from one host per server, numbered from 1. `*` is the wildcard address, and
    /// `-` leaves the server out.
    fn list(hosts: &str) -> Members {
        let lines = hosts.chars().zip(1..).filter(|(host, _)| *host != '-');
        let line = |(host, id): (char, u16)| {
            format!(
                "server.{id}={}:1:2",
                host.to_string().replace('*', "0.0.0.0")
            )
        };
        Members::parse(&lines.map(line).collect::<Vec<_>>().join(",")).unwrap()
    }

    /// Returns the view of server 1, given the membership and the file of each server. An empty
    /// file is a server that is down.
    fn view(membership: &str, files: &[&str], may_change: bool) -> ServerLists {
        let known = (!membership.is_empty()).then(|| list(membership));
        let mut lists = ServerLists::new(
            1,
            &MembersConfig {
                configured: Some(list(files[0])),
                known,
                may_change,
            },
            true,
        );
        for (file, peer) in files
            .iter()
            .zip(1..)
            .skip(1)
            .filter(|(file, _)| !file.is_empty())
        {
            let sent = ListAnnouncement {
                configured: list(file),
                is_authoritative: !may_change,
                started_with_data: true,
                membership: None,
            };
            lists.on_announcement(peer, sent);
        }
        lists
    }

    #[test]
    fn a_list_takes_effect_once_enough_servers_run_with_it() {
        let cases: [(&str, &[&str], Option<&str>); 21] = [
            ("abc", &["abc", "abc", "abc"], None),
            ("abc", &["abcde", "abc", "abc", "abcde", "abcde"], None),
            ("abc", &["abcde", "abcde", "abc"], None),
            ("abc", &["abcde", "abcde", "abc", "abcde"], Some("abcde")),
            ("abcde", &["abcde", "abcde", "abc", "abcde"], None),
            (
                "abcde",
                &["abc", "abc", "abcde", "abcde", "abcde"],
                Some("abc"),
            ),
            ("abc", &["a", "abc", "abc"], None),
            ("ab", &["a", "ab"], None),
            ("abc", &["a", "a", "abc"], Some("a")),
            ("abc", &["abc", "a", "a"], None),
            ("abc", &["a", "-b", "abc"], None),
            ("ab", &["a", "ab", "a"], None),
            ("abc", &["a--de", "abc", "abc"], None),
            ("abc", &["a--de", "abc", "abc", "a--de"], Some("a--de")),
            ("a", &["a", "abc", "abc"], None),
            ("a", &["abc", "abc"], Some("abc")),
            ("abc", &["xyz", "xyz", "abc"], Some("xyz")),
            ("abc", &["*bc", "x*c", "ab*"], None),
            ("abc", &["*bc", "x*c", "xb*"], Some("xbc")),
            ("xbc", &["*bc", "x*c", "ab*"], None),
            ("a", &["x"], Some("x")),
        ];
        for (membership, files, expected) in cases {
            let lists = view(membership, files, false);
            assert_eq!(
                lists.next_membership(|_| true),
                expected.map(list).as_ref(),
                "{membership} with the files {files:?}"
            );
            assert_eq!(lists.next_membership(|_| false), None);
            assert_eq!(
                view(membership, files, true).next_membership(|_| true),
                None,
                "reconfiguration is enabled"
            );
        }
    }

    #[test]
    fn a_pending_change_names_the_servers_to_restart() {
        let lists = view("abc", &["abc", "abcde", "abc", "abcde"], false);
        assert_eq!(
            lists
                .pending()
                .map(|change| (&change.configured_on[..], &change.waiting_for[..])),
            Some((&[2, 4][..], &[1, 3, 5][..]))
        );
        assert_eq!(
            view("ab", &["ab", "ab", "abc"], false).pending(),
            None,
            "server 3 was removed"
        );
    }

    #[test]
    fn a_list_in_one_file_names_the_command_that_confirms_it() {
        let lists = view("abc", &["a", "abc", "abc"], false);
        assert_eq!(lists.unconfirmed(), Some((&list("a"), &[2, 3][..])));
        assert!(
            lists
                .pending()
                .unwrap()
                .to_string()
                .ends_with("run `falconer members remove 2 3`")
        );
    }

    #[test]
    fn the_file_of_an_empty_server_does_not_shrink_the_ensemble() {
        let lists = ServerLists::new(
            1,
            &MembersConfig {
                configured: Some(list("a")),
                known: Some(list("abc")),
                may_change: false,
            },
            false,
        );
        assert_eq!(
            (
                lists.next_membership(|_| true),
                lists.pending().map(|change| &change.waiting_for[..])
            ),
            (None, Some(&[1][..]))
        );
    }

    #[test]
    fn an_edit_at_run_time_is_announced_once_there_is_a_membership() {
        let mut lists = view("", &["abc", "ab"], false);
        lists.on_peer_up(2);
        lists.edit(list("ab"));
        assert!(lists.announce(None).is_empty());
        lists.set_membership(list("abc"));
        let (_, sent) = &lists.announce(None)[0];
        let Ok(SequencerMessage::ServerList(sent)) = SequencerMessage::decode(&sent.head[4..])
        else {
            panic!("the announcement is a server list");
        };
        assert_eq!(sent.configured, list("ab"));
    }
}
