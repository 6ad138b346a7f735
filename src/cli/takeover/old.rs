//! The old ZooKeeper ensemble, as described by its zoo.cfg. Host names are resolved only when
//! connecting.

use crate::access::ClientSettings;
use crate::connection::ClientConnection;
use falconer_client::config::properties::java_properties;
use falconer_client::config::text_file;
use falconer_tree::path::CONFIG;
use falconer_wire::members::{Member, Members, bracketed, is_wildcard};
use falconer_wire::request::Request;
use falconer_wire::response::Response;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

/// ZooKeeper's default `tickTime`.
const TICK_MS: u64 = 3000;
const REQUEST_TIMEOUT_S: u32 = 3;
/// The keys whose values are read as numbers.
const NUMBERS: [&str; 10] = [
    "clientPort",
    "jute.maxbuffer",
    "maxClientCnxns",
    "maxCnxns",
    "maxSessionTimeout",
    "minSessionTimeout",
    "tickTime",
    "znode.container.checkIntervalMs",
    "znode.container.maxNeverUsedIntervalMs",
    "znode.container.maxPerMinute",
];

/// Membership and settings of the old ensemble.
pub(super) struct OldEnsemble {
    pub members: Members,
    /// The old ensemble's `tickTime`.
    pub tick_ms: u64,
    pub settings: OldZooCfg,
}

impl OldEnsemble {
    /// Reads the zoo.cfg of any old server, and its dynamic configuration file if it has one.
    pub(super) fn read(file: &Path) -> Result<OldEnsemble, String> {
        let text = read(file)
            .map_err(|error| format!("{error}; expected the zoo.cfg of one of the old servers"))?;
        let settings = OldZooCfg {
            name: file.display().to_string(),
            values: java_properties(&text),
        };
        NUMBERS
            .iter()
            .try_for_each(|key| settings.number(key).map(drop))?;
        let members = settings.members(file)?;
        settings.ensure_followable()?;
        settings.ensure_majority_quorum(&members)?;
        Ok(OldEnsemble {
            members,
            tick_ms: settings.number_or("tickTime", TICK_MS),
            settings,
        })
    }

    /// A server may list itself as `0.0.0.0`. Takes its address from the `/zookeeper/config` of the
    /// other servers, if one of them responds.
    pub(super) fn resolve_wildcards(&mut self) {
        for server in self
            .members
            .clone()
            .servers()
            .iter()
            .filter(|server| !server.has_wildcard_host())
        {
            if undialable(&self.members).next().is_some()
                && let Some(listed) = read_membership(server)
            {
                self.members = with_addresses_from(&self.members, &listed);
            }
        }
    }

    /// Returns the voters that can be dialed.
    pub(super) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.servers().iter().filter(|server| {
            !server.observer && undialable(&self.members).all(|other| other != *server)
        })
    }
}

/// Returns the servers whose address is unknown. If all have a wildcard, they run on this machine.
pub(super) fn undialable(members: &Members) -> impl Iterator<Item = &Member> {
    let is_local = members.servers().iter().all(Member::has_wildcard_host);
    members
        .servers()
        .iter()
        .filter(move |server| server.has_wildcard_host() && !is_local)
}

/// Replaces each wildcard address in `members` with that server's address in `other`.
pub(super) fn with_addresses_from(members: &Members, other: &Members) -> Members {
    let resolve = |server: &Member| match other
        .get(server.id)
        .filter(|_| server.has_wildcard_host())
        .cloned()
    {
        Some(Member {
            host,
            peer_port,
            election_port,
            others,
            ..
        }) => Member {
            host,
            peer_port,
            election_port,
            others,
            ..server.clone()
        },
        None => server.clone(),
    };
    Members::new(
        members.servers().iter().map(resolve).collect(),
        members.version,
    )
    .unwrap_or_else(|_| members.clone())
}

/// Returns the `HOST:PORT` at which a server accepts clients. The host can differ from its peers'.
pub(super) fn client_address(server: &Member) -> Option<String> {
    // Loopback on another machine cannot be reached, and here it would lead to another server.
    let is_usable =
        |host: &&str| !is_wildcard(host) && (!is_loopback(host) || is_loopback(&server.host));
    let host = server.client_address.as_deref().filter(is_usable);
    Some(host_and_port(
        host.unwrap_or(&server.host),
        server.client_port?,
    ))
}

pub(super) fn host_and_port(host: &str, port: u16) -> String {
    format!("{}:{port}", bracketed(host))
}

pub(super) fn is_loopback(host: &str) -> bool {
    host == "localhost"
        || host
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

fn read_membership(server: &Member) -> Option<Members> {
    let settings = ClientSettings {
        server: client_address(server)?,
        ..ClientSettings::default()
    };
    let mut connection = ClientConnection::open(&settings, REQUEST_TIMEOUT_S).ok()?;
    let reply = connection.call(
        &Request::GetData {
            path: CONFIG.into(),
            watch: false,
        },
        CONFIG,
    );
    connection.close();
    let reply = reply.ok()?;
    let Response::Data(Some(text), _) = reply.response().ok()? else {
        return None;
    };
    Members::parse(&String::from_utf8_lossy(text)).ok()
}

/// A parsed zoo.cfg. It may contain secrets.
pub(super) struct OldZooCfg {
    name: String,
    values: BTreeMap<String, String>,
}

impl OldZooCfg {
    /// Returns a value that is not empty. The key may have the prefix `zookeeper.`, as in an option
    /// copied from the JVM's command line.
    pub(super) fn text(&self, key: &str) -> Option<&str> {
        let value = self
            .values
            .get(key)
            .or_else(|| self.values.get(&format!("zookeeper.{key}")))?;
        Some(value.trim()).filter(|value| !value.is_empty())
    }

    /// Returns the entries of a comma-separated value.
    pub(super) fn list(&self, key: &str) -> Vec<String> {
        self.text(key)
            .into_iter()
            .flat_map(|value| value.split(','))
            .map(|entry| entry.trim().to_owned())
            .collect()
    }

    /// Returns the values of `key` and of every `key.N`.
    pub(super) fn numbered<'c>(&'c self, key: &'c str) -> impl Iterator<Item = &'c str> {
        let matches = move |name: &str| {
            name.strip_prefix("zookeeper.")
                .unwrap_or(name)
                .split('.')
                .next()
                == Some(key)
        };
        self.values
            .iter()
            .filter(move |(name, value)| matches(name) && !value.is_empty())
            .map(|(_, value)| value.trim())
    }

    pub(super) fn number_or(&self, key: &str, default: u64) -> u64 {
        assert!(
            NUMBERS.contains(&key),
            "{key} is validated when the file is read"
        );
        self.number(key).ok().flatten().unwrap_or(default)
    }

    pub(super) fn skips_acl(&self) -> bool {
        self.text("skipACL") == Some("yes")
    }

    pub(super) fn has_digest_auth(&self) -> bool {
        self.text("DigestAuthenticationProvider.enabled")
            .is_none_or(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Returns the schemes of which clients need one. Keys with a prefix do not count, because
    /// ZooKeeper ignores them in a zoo.cfg.
    pub(super) fn required_schemes(&self) -> Vec<String> {
        let is_enforced = |key| self.values.contains_key(key) && self.is_on(key);
        if is_enforced("sessionRequireClientSASLAuth") {
            vec!["sasl".into()]
        } else if is_enforced("enforce.auth.enabled") {
            self.list("enforce.auth.schemes")
        } else {
            Vec::new()
        }
    }

    /// Returns `None` if the key is absent or -1, which selects the default.
    fn number(&self, key: &str) -> Result<Option<u64>, String> {
        let Some(value) = self.text(key).filter(|value| *value != "-1") else {
            return Ok(None);
        };
        let number = value
            .strip_prefix("0x")
            .map_or_else(|| value.parse(), |hex| u64::from_str_radix(hex, 16));
        number
            .map(Some)
            .map_err(|_| format!("{}: {key} is not a number", self.name))
    }

    pub(super) fn is_on(&self, key: &str) -> bool {
        self.text(key)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Fails if the old servers require TLS or SASL from their followers.
    fn ensure_followable(&self) -> Result<(), String> {
        let (key, remedy) = if self.is_on("sslQuorum") && !self.is_on("portUnification") {
            ("sslQuorum", "portUnification=true")
        } else if self.is_on("quorum.auth.serverRequireSasl") {
            ("quorum.auth.serverRequireSasl", "it to false")
        } else {
            return Ok(());
        };
        Err(format!(
            "{}: cannot follow servers with {key}=true; set {remedy} with a rolling restart, or \
             use `falconer import`",
            self.name
        ))
    }

    /// Fails if the old leader could commit alone, because the switch relies on taking its majority
    /// away. ZooKeeper consults the oracle only in an ensemble of two voters.
    fn ensure_majority_quorum(&self, members: &Members) -> Result<(), String> {
        let voters = members.servers().iter().filter(|server| !server.observer);
        if self.text("oraclePath").is_none() || voters.count() > 2 {
            return Ok(());
        }
        Err(format!(
            "{}: with oraclePath, the old leader keeps committing during the switch; remove it \
             with a rolling restart, or use `falconer import`",
            self.name
        ))
    }

    fn members(&self, file: &Path) -> Result<Members, String> {
        let name = &self.name;
        let mut listed = servers(&self.values);
        if let Some(dynamic) = self.values.get("dynamicConfigFile") {
            listed.extend(servers(&java_properties(&read_beside(
                file,
                Path::new(dynamic.trim()),
            )?)));
        }
        if listed.is_empty() {
            return Err(format!(
                "{name} lists no servers (server.N): a standalone ZooKeeper has no peer port to \
                 follow; use `falconer import`"
            ));
        }
        let members =
            Members::parse(&listed.join("\n")).map_err(|error| format!("{name}: {error}"))?;
        Ok(
            match self
                .number("clientPort")?
                .and_then(|port| u16::try_from(port).ok())
            {
                // It is not known which server this zoo.cfg belongs to.
                Some(port) => members.with_client_port(0, port),
                None => members,
            },
        )
    }
}

fn read(file: &Path) -> Result<String, String> {
    text_file::read(file).map_err(|error| error.to_string())
}

/// Reads the file `named` by the zoo.cfg `file`. Also looks next to `file`, in case both were
/// copied from another machine.
fn read_beside(file: &Path, named: &Path) -> Result<String, String> {
    let dir = file.parent().unwrap_or(Path::new("."));
    let copied = dir.join(named.file_name().unwrap_or_default());
    read(&dir.join(named)).or_else(|error| {
        read(&copied).map_err(|_| format!("{error}; copy it to {}", copied.display()))
    })
}

fn servers(values: &BTreeMap<String, String>) -> Vec<String> {
    let of_servers = |key: &str| {
        ["server.", "group.", "weight."]
            .iter()
            .any(|start| key.starts_with(start))
    };
    values
        .iter()
        .filter(|(key, _)| of_servers(key))
        .map(|(key, value)| format!("{key}={value}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(text: &str, dynamic: &str) -> Result<OldEnsemble, String> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("zoo.cfg");
        std::fs::write(&file, text).unwrap();
        std::fs::write(dir.path().join("list"), dynamic).unwrap();
        OldEnsemble::read(&file)
    }

    #[test]
    fn servers_come_from_the_file_or_the_dynamic_file() {
        let one = read_text(
            "# old\nclientPort = 2191\nserver.1=zk1:2888:3888\n\
             server.2=zk2:2888:3888:observer;2192\n",
            "",
        )
        .unwrap();
        let ports: Vec<_> = one
            .members
            .servers()
            .iter()
            .map(|server| server.client_port)
            .collect();
        assert_eq!(
            (ports, one.tick_ms, one.voters().count()),
            (vec![Some(2191), Some(2192)], 3000, 1)
        );
        let other = read_text(
            "tickTime=500\ndynamicConfigFile=list\n",
            "server.7=zk7:1:2;2181\n",
        )
        .unwrap();
        assert_eq!((other.members.servers()[0].id, other.tick_ms), (7, 500));
        let copied = read_text(
            "dynamicConfigFile=/etc/not/here/list\n",
            "server.7=zk7:1:2;2181\n",
        )
        .unwrap();
        assert_eq!(copied.members, other.members);
    }

    #[test]
    fn servers_on_one_host_do_not_share_the_client_port() {
        let text = "clientPort=2181\nserver.1=zk1:1:2\nserver.2=zk1:3:4\nserver.3=zk1:5:6;2183\nserver.4=zk4:1:2\n";
        let ports: Vec<_> = read_text(text, "")
            .unwrap()
            .members
            .servers()
            .iter()
            .map(|server| server.client_port)
            .collect();
        assert_eq!(ports, [None, None, Some(2183), Some(2181)]);
    }

    #[test]
    fn unusable_configurations_are_rejected() {
        let secured = |text: &str| read_text(&format!("server.1=zk1:1:2\n{text}"), "");
        assert!(
            secured("sslQuorum=true\n")
                .err()
                .unwrap()
                .contains("sslQuorum")
        );
        assert!(secured("sslQuorum=true\nportUnification=true\n").is_ok());
        assert!(
            secured("quorum.auth.serverRequireSasl=true\n")
                .err()
                .unwrap()
                .contains("serverRequireSasl")
        );
        assert!(
            OldEnsemble::read(Path::new("zk1,zk2,zk3"))
                .err()
                .unwrap()
                .contains("the zoo.cfg of one of the old servers")
        );
        assert!(
            read_text("clientPort=2181\n", "")
                .err()
                .unwrap()
                .contains("falconer import")
        );
        assert!(
            read_text("server.1=zk1\n", "")
                .err()
                .unwrap()
                .contains("server.1=zk1")
        );
        assert!(
            read_text("tickTime=soon\nserver.1=zk1:1:2\n", "")
                .err()
                .unwrap()
                .contains("tickTime")
        );
    }
}
