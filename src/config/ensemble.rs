//! The servers of an ensemble: what every one of them must know of the others, and what must hold between them.
//! Refuses to look anything up: a name is resolved when somebody connects to it.

use super::error::{ConfigError, Place};
use super::secret::Secret;
pub use crate::members::Member as ServerConfig;
use crate::members::{IDS, Members};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

/// More voters than this make every write wait for more disks, and hardly anybody has so many failures at once.
const VOTERS_SENSIBLE: usize = 7;

/// An ensemble of more than one server, and which of them this is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EnsembleConfig {
    /// By id, no id and no address twice. At least one voter has weight.
    pub servers: Vec<ServerConfig>,
    /// What servers prove with that they belong here; always there unless they have certificates, or all of them are on loopback addresses.
    pub secret: Option<Secret>,
    own: usize,
    listen_everywhere: bool,
    /// Peers authenticate with a secret or a certificate.
    authenticates: bool,
    /// Set if reconfiguration is enabled.
    pub(super) membership_path: Option<MembershipPath>,
}

/// Where a server saves the membership after a reconfiguration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum MembershipPath {
    /// The file that `dynamicConfigFile` names.
    Dynamic(PathBuf),
    /// A file next to a configuration that lists the servers itself.
    Sidecar(PathBuf),
}

impl EnsembleConfig {
    /// This server.
    pub fn own(&self) -> &ServerConfig {
        &self.servers[self.own]
    }

    /// All but this one.
    pub fn peers(&self) -> impl Iterator<Item = &ServerConfig> {
        let own = self.own().id;
        self.servers.iter().filter(move |server| server.id != own)
    }

    /// The list that an ensemble begins with.
    pub fn members(&self) -> Members {
        Members::new(self.servers.clone(), 0).expect("it was checked when it was read")
    }

    pub(crate) fn membership_path(&self) -> Option<&MembershipPath> {
        self.membership_path.as_ref()
    }

    /// Returns this configuration with `members` as its servers. This server keeps its configured addresses, and is an observer
    /// if `members` does not list it. Fails with the reason if a server could not start from the result.
    pub(crate) fn with_members(&self, members: &Members) -> Result<EnsembleConfig, String> {
        let id = self.own().id;
        let (observer, weight, group) = members.get(id).map_or((true, 1, 0), |own| (own.observer, own.weight, own.group));
        let peers = members.servers().iter().filter(|server| server.id != id).cloned();
        let servers = peers.chain([ServerConfig { observer, weight, group, ..self.own().clone() }]).collect();
        let servers = Members::new(servers, 0).map_err(|error| error.to_string())?.servers().to_vec();
        if let Some(remote) = servers.iter().find(|server| !self.authenticates && !is_on_loopback(server)) {
            return Err(format!("server {} is not on loopback, and peers have neither a secret nor certificates", remote.id));
        }
        let own = servers.iter().position(|server| server.id == id).expect("it was added above");
        Ok(EnsembleConfig { servers, own, ..self.clone() })
    }

    /// Where this server listens for the others: names or addresses, and ports. Its first address is the first one.
    pub fn listen_places(&self) -> Vec<(&str, u16)> {
        let mut places = Vec::new();
        for (host, port) in self.own().places() {
            let place = (if self.listen_everywhere { "0.0.0.0" } else { host }, port);
            if !places.contains(&place) {
                places.push(place);
            }
        }
        places
    }
}

/// Whether only processes of this machine can reach it. A name other than localhost may lead anywhere.
fn is_on_loopback(server: &ServerConfig) -> bool {
    let is_local = |host: &str| host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
    server.places().all(|(host, _)| is_local(host))
}

/// A server as it was listed.
#[derive(Debug)]
pub(super) struct Listed {
    pub place: Place,
    pub server: ServerConfig,
    /// The group it was put into, if any.
    pub group: Option<u64>,
}

/// Which of the listed servers this is, where `own_id` was said at `said_at`.
pub(super) fn find_own(listed: &[Listed], own_id: u16, said_at: &str) -> Result<usize, ConfigError> {
    listed.iter().position(|l| l.server.id == own_id).ok_or_else(|| {
        let ids: Vec<String> = listed.iter().map(|l| l.server.id.to_string()).collect();
        let place = listed[0].place.clone();
        ConfigError::Refused { place, what: format!("{said_at} says that this is server {own_id}, but the servers are {}", ids.join(", ")) }
    })
}

/// Checks the list and puts it in order. There are at least two servers. `certified`: they need certificates to get in.
pub(super) fn settle(
    mut listed: Vec<Listed>,
    own_id: u16,
    listen_everywhere: bool,
    secret: Option<Secret>,
    certified: bool,
) -> Result<EnsembleConfig, ConfigError> {
    check_unique(&listed)?;
    check_votes(&listed)?;
    let authenticates = secret.is_some() || certified;
    if !authenticates {
        check_loopback(&listed, listen_everywhere)?;
    }
    listed.sort_by_key(|l| l.server.id);
    let servers: Vec<ServerConfig> = listed.into_iter().map(|l| ServerConfig { group: l.group.unwrap_or(0), ..l.server }).collect();
    let own = servers.iter().position(|server| server.id == own_id).expect("find_own came first");
    Ok(EnsembleConfig { servers, secret, own, listen_everywhere, authenticates, membership_path: None })
}

fn check_unique(listed: &[Listed]) -> Result<(), ConfigError> {
    let refuse = |l: &Listed, what: String| Err(ConfigError::Refused { place: l.place.clone(), what });
    for (index, l) in listed.iter().enumerate() {
        let ServerConfig { id, host, peer_port, .. } = &l.server;
        if !IDS.contains(id) {
            return refuse(l, format!("server {id}: in an ensemble servers have numbers from {} to {}", IDS.start(), IDS.end()));
        }
        if !l.server.has_valid_hosts() {
            return refuse(l, format!("server {id} has an address that is neither a host name nor an IP address"));
        }
        for before in &listed[..index] {
            if before.server.id == *id {
                return refuse(l, format!("server {id} is listed twice, first at {}", before.place));
            }
            if before.server.shares_place(&l.server) {
                return refuse(l, format!("server {id} has the address {host}:{peer_port} of server {}", before.server.id));
            }
        }
    }
    Ok(())
}

/// Every voter counts in exactly one way, and some vote does.
fn check_votes(listed: &[Listed]) -> Result<(), ConfigError> {
    let voters = || listed.iter().filter(|l| !l.server.observer);
    let place = || listed[0].place.clone();
    if voters().next().is_none() {
        return Err(ConfigError::Refused { place: place(), what: "all servers are observers, nobody votes".into() });
    }
    if voters().any(|l| l.group.is_some())
        && let Some(left_out) = voters().find(|l| l.group.is_none())
    {
        let what = format!("server {} is in no group, but others are: every server that votes needs one", left_out.server.id);
        return Err(ConfigError::Refused { place: left_out.place.clone(), what });
    }
    if voters().all(|l| l.server.weight == 0) {
        return Err(ConfigError::Refused { place: place(), what: "all servers that vote have weight 0: no vote would ever count".into() });
    }
    Ok(())
}

/// Who can reach a port can speak on it, so servers that can be reached from elsewhere need a secret.
fn check_loopback(listed: &[Listed], listen_everywhere: bool) -> Result<(), ConfigError> {
    let exposed = listed.iter().find(|l| listen_everywhere || !is_on_loopback(&l.server));
    let Some(l) = exposed else { return Ok(()) };
    let where_it_is =
        if listen_everywhere { "listens on all addresses".into() } else { format!("is at {}, not on loopback", l.server.host) };
    let what = format!(
        "server {} {where_it_is}, and there is no peerSecretFile (replication.peer_secret_file), by which servers know each other: \
         make one with `(umask 077; head -c 32 /dev/urandom | base64 > FILE)`, copy it to every server and name it there, or give \
         them certificates (links.certificate, links.trust)",
        l.server.id
    );
    Err(ConfigError::Refused { place: l.place.clone(), what })
}

/// What works, and probably is not what was meant.
pub(super) fn warnings(ensemble: &EnsembleConfig) -> Vec<String> {
    let voters: Vec<&ServerConfig> = ensemble.servers.iter().filter(|server| !server.observer).collect();
    let plain = voters.iter().all(|v| (v.weight, v.group) == (1, voters[0].group));
    let mut found = Vec::new();
    if voters.len() > VOTERS_SENSIBLE {
        found.push(format!("{} servers vote: more than {VOTERS_SENSIBLE} slow every write down; others can be observers", voters.len()));
    }
    match voters.len() {
        1 => found.push("one server votes: nothing can be written while it is down; three tolerate the loss of one".into()),
        2 => found.push("two servers vote: nothing can be written while one of them is down; three tolerate the loss of one".into()),
        count if plain && count % 2 == 0 => {
            found.push(format!("{count} servers vote, which tolerates no more failures than {}", count - 1));
        }
        _ => {}
    }
    let groups: BTreeSet<u64> = voters.iter().filter(|v| v.weight > 0).map(|v| v.group).collect();
    if groups.len() == 2 {
        found.push("there are two groups with votes: both are needed for every write, three would tolerate the loss of one".into());
    }
    found
}
