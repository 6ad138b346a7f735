//! Ensemble membership in ZooKeeper's format: `server.N`, `group.N` and `weight.N` lines.
//! Configuration files, `/zookeeper/config` and reconfig requests all use it.
//!
//! A [`Members`] value always has a voter with a non-zero weight. Host names are not resolved here
//! but when connecting.

use std::collections::BTreeMap;
use std::fmt;

/// Valid ids of ensemble members. A standalone server without a configured id also uses 0.
pub const IDS: std::ops::RangeInclusive<u16> = 0..=NO_SERVER - 1;
/// A value that is not the id of any server.
pub const NO_SERVER: u16 = u16::MAX;

/// Encodes an id for a field in which the stored format uses 0 for "none". Server 0 becomes
/// [`NO_SERVER`].
pub fn encode_optional_id(id: Option<u16>) -> u16 {
    id.map_or(0, |id| if id == 0 { NO_SERVER } else { id })
}

/// Reverses [`encode_optional_id`].
pub fn decode_optional_id(field: u16) -> Option<u16> {
    (field != 0).then_some(field % NO_SERVER)
}

/// One server of an ensemble.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    pub id: u16,
    /// Host name or IP address that peers connect to. An IPv6 address has no brackets.
    pub host: String,
    /// Port for peers. All traffic between two servers uses one connection.
    pub peer_port: u16,
    /// Unused, but distinct from `peer_port`: ZooKeeper's clients reject a membership in which the
    /// two are equal.
    pub election_port: u16,
    /// Additional peer addresses.
    pub others: Vec<MemberAddress>,
    /// Address for clients, if the membership gives one.
    pub client_address: Option<String>,
    pub client_port: Option<u16>,
    /// True for a server that replicates but does not vote.
    pub observer: bool,
    /// Weight of the server's vote.
    pub weight: u64,
    pub group: u64,
}

/// One peer address of a [`Member`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberAddress {
    pub host: String,
    pub peer_port: u16,
    pub election_port: u16,
}

/// A validated membership, sorted by server id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Members {
    servers: Vec<Member>,
    /// Zxid of the transaction that set this membership; 0 if it comes from a configuration file.
    pub version: u64,
}

/// Reason why a membership is invalid. Displays as a clause for use in a longer message.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MembershipError {
    #[error("{0:?} is not a server.N, group.N or weight.N line")]
    Line(String),
    #[error(
        "{0:?} is not server.ID=HOST:PORT:PORT[:participant|observer][;[ADDRESS:]CLIENTPORT] with \
         an ID from 0 to 65534"
    )]
    Server(String),
    #[error("server {0} has no client port: add one after `;`")]
    NoClientPort(u16),
    #[error("{0:?} is not a valid server id")]
    Id(String),
    #[error("server {0} is listed twice")]
    Twice(u16),
    #[error("servers {0} and {1} have the same address")]
    SameAddress(u16, u16),
    #[error("server {0} is in no group, but others are")]
    Ungrouped(u16),
    #[error("the membership has no voter with a non-zero weight")]
    NoVotes,
    #[error(
        "an ensemble with groups or weights cannot be changed incrementally: give the full \
         membership"
    )]
    Weighted,
}

impl Member {
    /// Creates a voter with weight 1, no group and no client address.
    pub fn new(id: u16, host: String, peer_port: u16) -> Member {
        let election_port = default_election_port(peer_port);
        let others = Vec::new();
        let client_address = None;
        let client_port = None;
        Member {
            id,
            host,
            peer_port,
            election_port,
            others,
            client_address,
            client_port,
            observer: false,
            weight: 1,
            group: 0,
        }
    }

    /// Parses
    /// `host:quorumPort:electionPort[:role][;[address:]clientPort[;[address:]securePort]]`. Multiple addresses are separated by `|`.
    pub fn parse(id: &str, value: &str) -> Option<Member> {
        let id = id.parse().ok().filter(|&id| id <= *IDS.end())?;
        let (addresses, client) = value
            .split_once(';')
            .map_or((value, None), |(a, c)| (a.trim(), Some(c.trim())));
        let mut places = Vec::new();
        let mut observer = false;
        for address in addresses.split('|').map(str::trim) {
            let (head, tail) = address.rsplit_once(':')?;
            places.push(MemberAddress::parse(
                match tail.trim().to_ascii_lowercase().as_str() {
                    "observer" => (observer = true, head).1,
                    "participant" => head,
                    _ => address,
                },
            )?);
        }
        let MemberAddress {
            host,
            peer_port,
            election_port,
        } = places.remove(0);
        let mut server = Member {
            election_port,
            observer,
            others: places,
            ..Member::new(id, host, peer_port)
        };
        if let Some(client) = client.filter(|client| !client.is_empty()) {
            // Ignore the optional TLS address that follows.
            let plain = client.split(';').next().unwrap_or(client).trim();
            let (address, port) = plain
                .rsplit_once(':')
                .map_or((None, plain), |(a, p)| (Some(a), p));
            server.client_address = address
                .map(strip_brackets)
                .map_or(Some(None), |address| address.map(Some))?;
            server.client_port = Some(port.trim().parse().ok()?);
        }
        Some(server)
    }

    /// Returns the host and peer port of every address, primary address first.
    pub fn places(&self) -> impl Iterator<Item = (&str, u16)> {
        std::iter::once((self.host.as_str(), self.peer_port)).chain(
            self.others
                .iter()
                .map(|place| (place.host.as_str(), place.peer_port)),
        )
    }

    /// Whether every host is free of the characters that structure a server list. Otherwise the
    /// list would not read back as it was written. Parsing does not check this, because a log may
    /// hold such a list.
    pub fn has_valid_hosts(&self) -> bool {
        let mut hosts = self
            .places()
            .map(|(host, _)| host)
            .chain(self.client_address.as_deref());
        hosts.all(|host| !host.contains(['[', ']', '|', ';', ',', '=', '\\']))
    }

    /// Whether a peer address is a wildcard, on which a server can listen but which others cannot
    /// dial.
    pub fn has_wildcard_host(&self) -> bool {
        self.places().any(|(host, _)| is_wildcard(host))
    }

    /// Returns true if the two servers have a peer address in common.
    pub fn shares_place(&self, other: &Member) -> bool {
        self.places().any(|(host, port)| {
            other
                .places()
                .any(|(its, at)| port == at && host.eq_ignore_ascii_case(its))
        })
    }
}

impl MemberAddress {
    /// Parses `host:quorumPort:electionPort`.
    pub fn parse(text: &str) -> Option<MemberAddress> {
        let (rest, election) = text.rsplit_once(':')?;
        let (host, peer) = rest.rsplit_once(':')?;
        let peer_port = peer.trim().parse().ok()?;
        let election_port = election.trim().parse::<u16>().ok()?;
        let election_port = if election_port == peer_port {
            default_election_port(peer_port)
        } else {
            election_port
        };
        Some(MemberAddress {
            host: strip_brackets(host)?,
            peer_port,
            election_port,
        })
    }
}

/// Whether `host` is `0.0.0.0` or `::`.
pub fn is_wildcard(host: &str) -> bool {
    host.parse()
        .is_ok_and(|address: std::net::IpAddr| address.is_unspecified())
}

/// Derives an election port from the peer port, such as 3888 from 2888.
fn default_election_port(peer_port: u16) -> u16 {
    peer_port
        .checked_add(1000)
        .unwrap_or_else(|| peer_port - 1000)
}

/// Encloses an IPv6 address in brackets, so that a port can follow it.
pub fn bracketed(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    }
}

/// Uses the format that [`MemberAddress::parse`] reads.
impl fmt::Display for MemberAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}:{}:{}",
            bracketed(&self.host),
            self.peer_port,
            self.election_port
        )
    }
}

/// Strips the brackets from a host. Returns `None` if it is empty or contains whitespace or control
/// characters.
fn strip_brackets(host: &str) -> Option<String> {
    let host = host.trim();
    let bare = host
        .strip_prefix('[')
        .and_then(|h| h.strip_suffix(']'))
        .unwrap_or(host);
    (!bare.is_empty() && !bare.contains(|c: char| c.is_whitespace() || c.is_control()))
        .then(|| bare.to_owned())
}

/// Uses ZooKeeper's format: `server.1=host:2888:3888:participant;0.0.0.0:2181`.
impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "server.{}={}:{}:{}",
            self.id,
            bracketed(&self.host),
            self.peer_port,
            self.election_port
        )?;
        self.others
            .iter()
            .try_for_each(|place| write!(f, "|{place}"))?;
        write!(
            f,
            ":{}",
            if self.observer {
                "observer"
            } else {
                "participant"
            }
        )?;
        match (&self.client_address, self.client_port) {
            (Some(address), Some(client)) => write!(f, ";{}:{client}", bracketed(address)),
            (None, Some(client)) => write!(f, ";0.0.0.0:{client}"),
            (_, None) => Ok(()),
        }
    }
}

impl Members {
    /// Validates `servers`: ids are in range, ids and addresses are unique, and at least one vote
    /// has weight.
    pub fn new(mut servers: Vec<Member>, version: u64) -> Result<Members, MembershipError> {
        servers.sort_by_key(|server| server.id);
        for (index, server) in servers.iter().enumerate() {
            if !IDS.contains(&server.id) {
                return Err(MembershipError::Id(server.id.to_string()));
            }
            for before in &servers[..index] {
                if before.id == server.id {
                    return Err(MembershipError::Twice(server.id));
                }
                if before.shares_place(server) {
                    return Err(MembershipError::SameAddress(before.id, server.id));
                }
            }
        }
        let votes = servers
            .iter()
            .any(|server| !server.observer && server.weight > 0);
        if votes {
            Ok(Members { servers, version })
        } else {
            Err(MembershipError::NoVotes)
        }
    }

    /// Parses entries separated by newlines or, as in reconfig requests, by commas.
    pub fn parse(text: &str) -> Result<Members, MembershipError> {
        let mut servers = Vec::new();
        let mut version = 0;
        let mut groups = BTreeMap::new();
        let mut weights = BTreeMap::new();
        for line in text
            .split(['\n', ','])
            .map(str::trim)
            .filter(|line| !line.is_empty())
        {
            let bad = || MembershipError::Line(line.to_owned());
            let (key, value) = line
                .split_once('=')
                .map(|(key, value)| (key.trim(), value.trim()))
                .ok_or_else(bad)?;
            match key.split_once('.') {
                Some(("server", id)) => servers.push(
                    Member::parse(id, value)
                        .ok_or_else(|| MembershipError::Server(line.to_owned()))?,
                ),
                Some(("group", group)) => {
                    let group: u64 = group.parse().map_err(|_| bad())?;
                    for id in value.split(':') {
                        groups.insert(id.trim().parse::<u16>().map_err(|_| bad())?, group);
                    }
                }
                Some(("weight", id)) => {
                    weights.insert(
                        id.parse::<u16>().map_err(|_| bad())?,
                        u64::from(value.parse::<u32>().map_err(|_| bad())?),
                    );
                }
                None if key == "version" => {
                    version = u64::from_str_radix(value, 16).map_err(|_| bad())?
                }
                _ => return Err(bad()),
            }
        }
        for server in &mut servers {
            server.weight = weights.get(&server.id).copied().unwrap_or(1);
            match groups.get(&server.id) {
                Some(group) => server.group = *group,
                None if groups.is_empty() || server.observer => {}
                None => return Err(MembershipError::Ungrouped(server.id)),
            }
        }
        Members::new(servers, version)
    }

    /// Applies an incremental reconfig: removes the ids in `leaving` (`2,3`) and adds the servers
    /// in `joining` (`server.4=...,5=...`). A joining server replaces one with the same id.
    pub fn changed(
        &self,
        joining: Option<&str>,
        leaving: Option<&str>,
    ) -> Result<Members, MembershipError> {
        if !self.is_plain() {
            return Err(MembershipError::Weighted);
        }
        let mut servers = self.servers.clone();
        for id in entries(leaving) {
            let id: u16 = id.parse().map_err(|_| MembershipError::Id(id.to_owned()))?;
            servers.retain(|server| server.id != id);
        }
        for entry in entries(joining) {
            // As in ZooKeeper, the id is the part of the key after the last dot, if there is one.
            let parsed = entry.split_once('=').and_then(|(key, value)| {
                Member::parse(key.trim().rsplit('.').next()?, value.trim())
            });
            let server = parsed.ok_or_else(|| MembershipError::Server(entry.to_owned()))?;
            if server.client_port.is_none() {
                return Err(MembershipError::NoClientPort(server.id));
            }
            servers.retain(|before| before.id != server.id);
            servers.push(server);
        }
        Members::new(servers, 0)
    }

    /// Fills in missing client ports with `port`, the client port of server `own`. Other servers
    /// that share a host with a member are skipped, since they cannot all use the same port.
    pub fn with_client_port(mut self, own: u16, port: u16) -> Members {
        let hosts: Vec<String> = self
            .servers
            .iter()
            .map(|server| server.host.clone())
            .collect();
        for server in &mut self.servers {
            let is_alone = hosts.iter().filter(|host| **host == server.host).count() == 1;
            let common = (is_alone || server.id == own).then_some(port);
            server.client_port = server.client_port.or(common);
        }
        self
    }

    /// Returns true if no groups or weights are in use.
    pub fn is_plain(&self) -> bool {
        let mut voters = self.servers.iter().filter(|server| !server.observer);
        voters.all(|server| (server.weight, server.group) == (1, 0))
    }

    /// Returns true if ids, roles, weights, groups and peer addresses match. Client addresses are
    /// ignored.
    pub fn is_same_ensemble(&self, other: &Members) -> bool {
        let of = |members: &Members| {
            let places = |s: &Member| {
                s.places()
                    .map(|(host, port)| (host.to_ascii_lowercase(), port))
                    .collect::<Vec<_>>()
            };
            members
                .servers
                .iter()
                .map(|s| (s.id, places(s), s.observer, s.weight, s.group))
                .collect::<Vec<_>>()
        };
        of(self) == of(other)
    }

    /// Formats the membership on one line, for log messages.
    pub fn in_one_line(&self) -> String {
        self.to_string().replace('\n', ", ")
    }

    /// Returns the servers, sorted by id.
    pub fn servers(&self) -> &[Member] {
        &self.servers
    }

    /// Returns the server with this id.
    pub fn get(&self, id: u16) -> Option<&Member> {
        self.servers.iter().find(|server| server.id == id)
    }
}

fn entries(list: Option<&str>) -> impl Iterator<Item = &str> {
    list.unwrap_or_default()
        .split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty())
}

/// Uses the format of `/zookeeper/config`.
impl fmt::Display for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.servers
            .iter()
            .try_for_each(|server| writeln!(f, "{server}"))?;
        if !self.is_plain() {
            let voters = || self.servers.iter().filter(|server| !server.observer);
            let mut groups: BTreeMap<u64, Vec<String>> = BTreeMap::new();
            for server in voters() {
                groups
                    .entry(server.group)
                    .or_default()
                    .push(server.id.to_string())
            }
            groups
                .iter()
                .try_for_each(|(group, ids)| writeln!(f, "group.{group}={}", ids.join(":")))?;
            voters()
                .try_for_each(|server| writeln!(f, "weight.{}={}", server.id, server.weight))?;
        }
        write!(f, "version={:x}", self.version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(value: &str) -> Option<Member> {
        Member::parse("1", value)
    }

    #[test]
    fn server_lines_are_parsed() {
        let plain = Member::new(1, "host".into(), 2888);
        assert_eq!(plain.election_port, 3888);
        assert_eq!(parse("host:2888:3888").as_ref(), Some(&plain));
        assert_eq!(
            parse("[::1]:2888:3888:participant"),
            Some(Member {
                host: "::1".into(),
                ..plain.clone()
            })
        );
        assert_eq!(
            parse("host:2888:3888;2181"),
            Some(Member {
                client_port: Some(2181),
                ..plain.clone()
            })
        );
        let full = Member::parse("1", "a:1:2:observer|b:3:4:observer;[::1]:2181;2182");
        let want = Member {
            observer: true,
            client_address: Some("::1".into()),
            client_port: Some(2181),
            election_port: 2,
            others: vec![MemberAddress {
                host: "b".into(),
                peer_port: 3,
                election_port: 4,
            }],
            ..Member::new(1, "a".into(), 1)
        };
        assert_eq!(full, Some(want));
        for bad in [
            "",
            "host",
            "host:1",
            "host:1:2:leader",
            ":1:2",
            "a b:1:2",
            "host:1:2;x",
            "host:1:99999",
            "host:1:2;:",
            "host:1:2;:3",
        ] {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
        assert_eq!(Member::parse("65535", "h:1:2"), None);
    }

    #[test]
    fn optional_ids_keep_the_encoding_of_the_first_release() {
        for (id, field) in [
            (None, 0),
            (Some(1), 1),
            (Some(254), 254),
            (Some(65534), 65534),
            (Some(0), 65535),
        ] {
            assert_eq!(
                (encode_optional_id(id), decode_optional_id(field)),
                (field, id)
            );
        }
    }

    #[test]
    fn servers_are_written_as_zookeeper_writes_them() {
        for line in [
            "host:2888:3888:participant",
            "[::1]:1:2:observer;[::1]:2181",
            "host:1:2:participant;0.0.0.0:2181",
            "a:1:2|[::1]:3:4:participant",
        ] {
            assert_eq!(parse(line).unwrap().to_string(), format!("server.1={line}"));
        }
        assert_eq!(
            parse("host:1:2;2181").unwrap().to_string(),
            "server.1=host:1:2:participant;0.0.0.0:2181"
        );
        // Clients reject a membership in which the two ports are equal.
        assert_eq!(
            parse("host:1:1").unwrap().to_string(),
            "server.1=host:1:1001:participant"
        );
        assert_eq!(
            parse("host:65535:65535").unwrap().to_string(),
            "server.1=host:65535:64535:participant"
        );
    }

    const THREE: &str = "server.1=a:1:2:participant;0.0.0.0:9\n\
                         server.2=b:1:2:participant;0.0.0.0:9\nserver.3=c:1:2:observer;0.0.0.0:9\n\
                         version=100000001";

    #[test]
    fn memberships_round_trip_and_invalid_ones_are_rejected() {
        let grouped = "server.1=a:1:2:participant\nserver.2=b:1:2:participant\n\
                       server.3=c:1:2:observer\ngroup.7=1:2\nweight.1=1\nweight.2=3\nversion=0";
        for text in [THREE, grouped] {
            assert_eq!(Members::parse(text).unwrap().to_string(), text);
        }
        let commas = Members::parse(&THREE.replace('\n', ",")).unwrap();
        assert_eq!((commas.version, commas.servers().len()), (0x1_0000_0001, 3));
        let refused = |text: &str| Members::parse(text).unwrap_err();
        assert_eq!(
            refused("server.1=a:1:2\nserver.1=b:1:2"),
            MembershipError::Twice(1)
        );
        assert_eq!(
            refused("server.1=a:1:2\nserver.2=A:1:3"),
            MembershipError::SameAddress(1, 2)
        );
        assert_eq!(
            refused("server.1=a:1:2|b:1:2\nserver.2=c:1:2|B:1:3"),
            MembershipError::SameAddress(1, 2)
        );
        assert_eq!(
            Members::new(vec![Member::new(NO_SERVER, "a".into(), 1)], 0),
            Err(MembershipError::Id("65535".into()))
        );
        assert_eq!(refused("server.1=a:1:2:observer"), MembershipError::NoVotes);
        assert_eq!(
            refused("server.1=a:1:2\nserver.2=b:1:2\ngroup.1=1"),
            MembershipError::Ungrouped(2)
        );
        assert_eq!(
            refused("clientPort=1"),
            MembershipError::Line("clientPort=1".into())
        );
        assert_eq!(refused(""), MembershipError::NoVotes);
    }

    #[test]
    fn incremental_changes_add_and_remove_servers() {
        let three = Members::parse(THREE).unwrap();
        let ids = |members: &Members| {
            members
                .servers()
                .iter()
                .map(|server| server.id)
                .collect::<Vec<_>>()
        };
        let changed = three
            .changed(Some("server.4=d:1:2;9, server.1=e:1:2;9"), Some("2,9"))
            .unwrap();
        assert_eq!(
            (ids(&changed), changed.get(1).unwrap().host.as_str()),
            (vec![1, 3, 4], "e")
        );
        assert_eq!(
            three.changed(None, Some("x")),
            Err(MembershipError::Id("x".into()))
        );
        assert_eq!(
            three.changed(Some("server.4=d:1:2"), None),
            Err(MembershipError::NoClientPort(4))
        );
        assert_eq!(
            ids(&three.changed(Some("4=d:1:2;9"), None).unwrap()),
            [1, 2, 3, 4]
        );
        assert_eq!(
            three.changed(Some("d:1:2;9"), None),
            Err(MembershipError::Server("d:1:2;9".into()))
        );
        assert_eq!(
            three.changed(None, Some("1,2")),
            Err(MembershipError::NoVotes)
        );
        let weighted = Members::parse("server.1=a:1:2\nweight.1=2").unwrap();
        assert_eq!(weighted.changed(None, None), Err(MembershipError::Weighted));
    }
}
