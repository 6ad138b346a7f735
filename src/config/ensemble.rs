//! The configured membership of an ensemble, and its validation. Host names are not resolved here,
//! but on each connection attempt.

use crate::secret::PeerSecretConfig;
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_wire::members::{Member, Members};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

/// More voters than this slow down every write, and tolerate more simultaneous failures than are
/// likely.
const VOTERS_RECOMMENDED_MAX: usize = 7;

/// The members of an ensemble, and which of them is this server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EnsembleConfig {
    /// Sorted by ID. IDs and addresses are unique, and at least one voter has a nonzero weight.
    pub servers: Vec<Member>,
    /// Shared secret that authenticates peers. Present unless peers use certificates or are all on
    /// loopback.
    pub secret: Option<PeerSecretConfig>,
    own: usize,
    /// The list omits this server, whose entry in `servers` is made up. See [`unlisted_entry`].
    pub(crate) is_unlisted: bool,
    listen_everywhere: bool,
    /// Peers authenticate with a secret or a certificate.
    authenticates: bool,
    /// Set if reconfiguration is enabled.
    pub(crate) membership_path: Option<MembershipPath>,
}

/// Where a server saves the membership after a reconfiguration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MembershipPath {
    /// The file that `dynamicConfigFile` names.
    Dynamic(PathBuf),
    /// A file next to a configuration that lists the servers itself.
    Sidecar(PathBuf),
}

impl EnsembleConfig {
    /// Returns this server's entry.
    pub fn own(&self) -> &Member {
        &self.servers[self.own]
    }

    /// Returns all servers except this one.
    pub fn peers(&self) -> impl Iterator<Item = &Member> {
        let own = self.own().id;
        self.servers.iter().filter(move |server| server.id != own)
    }

    /// Returns the initial membership.
    pub fn members(&self) -> Members {
        let listed = if self.is_unlisted {
            self.peers().cloned().collect()
        } else {
            self.servers.clone()
        };
        Members::new(listed, 0).expect("the membership was validated on load")
    }

    pub fn membership_path(&self) -> Option<&MembershipPath> {
        self.membership_path.as_ref()
    }

    /// Returns this configuration with `members` as its servers. This server keeps its configured
    /// addresses, and is an observer if `members` does not list it. Fails with the reason if a
    /// server could not start from the result.
    pub fn with_members(&self, members: &Members) -> Result<EnsembleConfig, String> {
        let id = self.own().id;
        let (observer, weight, group) = members
            .get(id)
            .map_or((true, 1, 0), |own| (own.observer, own.weight, own.group));
        let peers = members
            .servers()
            .iter()
            .filter(|server| server.id != id)
            .cloned();
        let servers = peers
            .chain([Member {
                observer,
                weight,
                group,
                ..self.own().clone()
            }])
            .collect();
        let servers = Members::new(servers, 0)
            .map_err(|error| error.to_string())?
            .servers()
            .to_vec();
        if let Some(remote) = servers
            .iter()
            .find(|server| !self.authenticates && !is_on_loopback(server))
        {
            return Err(format!(
                "server {} is not on loopback, and peers have neither a secret nor certificates",
                remote.id
            ));
        }
        let own = servers
            .iter()
            .position(|server| server.id == id)
            .expect("it was added above");
        Ok(EnsembleConfig {
            servers,
            own,
            ..self.clone()
        })
    }

    /// Returns the hosts and ports on which this server listens for peers, its primary address
    /// first.
    pub fn listen_places(&self) -> Vec<(&str, u16)> {
        self.places_of(self.own())
    }

    /// Returns where this server also listens if its list omits it: at its `line` in the
    /// membership. Other omitted members have no other way to reach it, and an election may need
    /// all voters.
    pub fn former_places<'a>(&self, line: &'a Member) -> Vec<(&'a str, u16)> {
        if self.is_unlisted && (self.authenticates || is_on_loopback(line)) {
            self.places_of(line)
        } else {
            Vec::new()
        }
    }

    fn places_of<'a>(&self, server: &'a Member) -> Vec<(&'a str, u16)> {
        let mut places = Vec::new();
        for (host, port) in server.places() {
            let place = (
                if self.listen_everywhere {
                    "0.0.0.0"
                } else {
                    host
                },
                port,
            );
            if !places.contains(&place) {
                places.push(place);
            }
        }
        places
    }
}

/// Whether all addresses of `server` are loopback. Host names other than `localhost` are assumed
/// not to be.
pub(crate) fn is_on_loopback(server: &Member) -> bool {
    let is_local = |host: &str| {
        host.eq_ignore_ascii_case("localhost")
            || host
                .parse()
                .is_ok_and(|address: IpAddr| address.is_loopback())
    };
    server.places().all(|(host, _)| is_local(host))
}

/// A server entry and its location in the configuration.
#[derive(Debug)]
pub(crate) struct ListedMember {
    pub place: ConfigLocation,
    pub server: Member,
    /// Its group in a hierarchical quorum, if any.
    pub group: Option<u64>,
    /// `[ADDRESS:]PORT` for TLS clients, which ZooKeeper 3.10 allows at the end of a `server.N` line.
    pub tls_listener: Option<String>,
}

/// Returns the index of this server in `listed`. `defined_at` is the source of `own_id`, for the
/// error message.
pub(crate) fn find_own(
    listed: &[ListedMember],
    own_id: u16,
    defined_at: &str,
) -> Result<usize, ConfigError> {
    listed
        .iter()
        .position(|l| l.server.id == own_id)
        .ok_or_else(|| {
            let ids: Vec<String> = listed.iter().map(|l| l.server.id.to_string()).collect();
            let place = listed[0].place.clone();
            ConfigError::Refused {
                place,
                what: format!(
                    "{defined_at} sets the server ID to {own_id}, but the listed servers are {}",
                    ids.join(", ")
                ),
            }
        })
}

/// Returns an entry for a member that the list removes. It runs on until the removal is committed,
/// because its vote and its agreement may be needed. The list no longer says where it listens, so
/// it takes any port, and later its [`EnsembleConfig::former_places`].
pub(crate) fn unlisted_entry(listed: &[ListedMember], own_id: u16) -> ListedMember {
    let host = if listed.iter().all(|l| is_on_loopback(&l.server)) {
        "127.0.0.1"
    } else {
        "0.0.0.0"
    };
    let server = Member {
        observer: true,
        ..Member::new(own_id, host.into(), 0)
    };
    ListedMember {
        place: listed[0].place.clone(),
        server,
        group: None,
        tls_listener: None,
    }
}

/// Validates and sorts the membership. `certified` is true if peers must present certificates.
pub(crate) fn validate(
    mut listed: Vec<ListedMember>,
    own_id: u16,
    listen_everywhere: bool,
    secret: Option<PeerSecretConfig>,
    certified: bool,
) -> Result<EnsembleConfig, ConfigError> {
    check_unique(&listed)?;
    check_votes(&listed)?;
    let authenticates = secret.is_some() || certified;
    if !authenticates {
        check_loopback(&listed, listen_everywhere)?;
    }
    listed.sort_by_key(|l| l.server.id);
    let servers: Vec<Member> = listed
        .into_iter()
        .map(|l| Member {
            group: l.group.unwrap_or(0),
            ..l.server
        })
        .collect();
    let own = servers
        .iter()
        .position(|server| server.id == own_id)
        .expect("find_own checked that this server is listed");
    Ok(EnsembleConfig {
        servers,
        secret,
        own,
        is_unlisted: false,
        listen_everywhere,
        authenticates,
        membership_path: None,
    })
}

fn check_unique(listed: &[ListedMember]) -> Result<(), ConfigError> {
    let refuse = |l: &ListedMember, what: String| {
        Err(ConfigError::Refused {
            place: l.place.clone(),
            what,
        })
    };
    for (index, l) in listed.iter().enumerate() {
        let Member {
            id,
            host,
            peer_port,
            ..
        } = &l.server;
        if !l.server.has_valid_hosts() {
            return refuse(
                l,
                format!("server {id} has an address that is neither a host name nor an IP address"),
            );
        }
        for before in &listed[..index] {
            if before.server.id == *id {
                return refuse(
                    l,
                    format!("server {id} is listed twice, first at {}", before.place),
                );
            }
            if before.server.shares_place(&l.server) {
                return refuse(
                    l,
                    format!(
                        "server {id} has the same address, {host}:{peer_port}, as server {}",
                        before.server.id
                    ),
                );
            }
        }
    }
    Ok(())
}

/// Checks that a quorum is possible, and that either all voters are in groups or none is.
fn check_votes(listed: &[ListedMember]) -> Result<(), ConfigError> {
    let voters = || listed.iter().filter(|l| !l.server.observer);
    let place = || listed[0].place.clone();
    if voters().next().is_none() {
        return Err(ConfigError::Refused {
            place: place(),
            what: "all servers are observers; at least one must vote".into(),
        });
    }
    if voters().any(|l| l.group.is_some())
        && let Some(left_out) = voters().find(|l| l.group.is_none())
    {
        let what = format!(
            "server {} is in no group; if groups are used, every voter must be in one",
            left_out.server.id
        );
        return Err(ConfigError::Refused {
            place: left_out.place.clone(),
            what,
        });
    }
    if voters().all(|l| l.server.weight == 0) {
        return Err(ConfigError::Refused {
            place: place(),
            what: "all voters have weight 0, so no quorum is possible".into(),
        });
    }
    Ok(())
}

/// Rejects unauthenticated peer ports that are reachable from other hosts.
fn check_loopback(listed: &[ListedMember], listen_everywhere: bool) -> Result<(), ConfigError> {
    let exposed = listed
        .iter()
        .find(|l| listen_everywhere || !is_on_loopback(&l.server));
    let Some(l) = exposed else { return Ok(()) };
    let where_it_is = if listen_everywhere {
        "listens on all addresses".into()
    } else {
        format!("is at {}, not on loopback", l.server.host)
    };
    let what = format!(
        "server {} {where_it_is}, so peers must authenticate, but there is no peerSecretFile \
         (replication.peer_secret_file): create one with `(umask 077; head -c 32 /dev/urandom | \
         base64 > FILE)` and configure a copy on every server, or use certificates \
         (links.certificate, links.trust)",
        l.server.id
    );
    Err(ConfigError::Refused {
        place: l.place.clone(),
        what,
    })
}

/// Returns warnings about memberships that are valid but probably unintended.
pub(crate) fn warnings(ensemble: &EnsembleConfig) -> Vec<String> {
    let voters: Vec<&Member> = ensemble
        .servers
        .iter()
        .filter(|server| !server.observer)
        .collect();
    let plain = voters
        .iter()
        .all(|v| (v.weight, v.group) == (1, voters[0].group));
    let mut found = Vec::new();
    if voters.len() > VOTERS_RECOMMENDED_MAX {
        found.push(format!(
            "{} voters: more than {VOTERS_RECOMMENDED_MAX} slow down every write; make the others \
             observers",
            voters.len()
        ));
    }
    match voters.len() {
        1 => found
            .push("1 voter: writes stop while it is down; 3 voters tolerate one failure".into()),
        2 => found.push(
            "2 voters: writes stop while either is down; 3 voters tolerate one failure".into(),
        ),
        count if plain && count % 2 == 0 => {
            found.push(format!(
                "{count} voters tolerate no more failures than {}",
                count - 1
            ));
        }
        _ => {}
    }
    let groups: BTreeSet<u64> = voters
        .iter()
        .filter(|v| v.weight > 0)
        .map(|v| v.group)
        .collect();
    if groups.len() == 2 {
        found.push(
            "2 voting groups: every write needs both; 3 groups tolerate the loss of one".into(),
        );
    }
    found
}
