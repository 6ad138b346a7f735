//! The old ZooKeeper ensemble, as described by its zoo.cfg. Host names are resolved only when connecting.

use falconer_runtime::config::{Config, java_properties};
use falconer_wire::members::{Member, Members};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// ZooKeeper's defaults.
const TICK_MS: u64 = 3000;
const FRAME_BYTES_MAX: u64 = 0xf_ffff;
/// Default maximum session timeout, in ticks.
const SESSION_MAX: u64 = 20;

/// Membership and client-visible limits of the old ensemble.
#[derive(Clone, Debug)]
pub struct OldEnsemble {
    pub members: Members,
    /// The old ensemble's `tickTime`.
    pub tick_ms: u64,
    /// True if `localSessionsEnabled` is set, so a session may exist on one server only.
    local_sessions: bool,
    frame_bytes_max: u64,
    session_ms_max: u64,
}

impl OldEnsemble {
    /// Reads the zoo.cfg of any old server, and its dynamic configuration file if it has one.
    pub fn read(file: &Path) -> Result<OldEnsemble, String> {
        let text = read(file).map_err(|error| format!("{error}; expected the zoo.cfg of one of the old servers"))?;
        let settings = OldZooCfg { name: file.display().to_string(), values: java_properties(&text) };
        let members = settings.members(file)?;
        settings.ensure_followable()?;
        let tick_ms = settings.number("tickTime")?.unwrap_or(TICK_MS);
        Ok(OldEnsemble {
            members,
            tick_ms,
            local_sessions: settings.is_on("localSessionsEnabled"),
            frame_bytes_max: settings.number("jute.maxbuffer")?.unwrap_or(FRAME_BYTES_MAX),
            session_ms_max: settings.number("maxSessionTimeout")?.unwrap_or(SESSION_MAX * tick_ms),
        })
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.servers().iter().filter(|server| !server.observer)
    }

    /// Lists what would break for clients on a server with the configuration `new`, each with its remedy.
    pub fn losses(&self, new: &Config) -> Vec<String> {
        let mut losses = Vec::new();
        if self.local_sessions {
            losses.push(
                "the old servers use local sessions, which would be lost in the switch: set \
                 localSessionsEnabled=false on them and do a rolling restart"
                    .into(),
            );
        }
        let (old, new_max) = (self.frame_bytes_max, new.client.frame_bytes_max);
        if old > new_max as u64 {
            losses.push(format!(
                "the old servers accept requests of {old} bytes, the new ones only {new_max}: set \
                 jute.maxbuffer={old} (client.frame_bytes_max) on every new server"
            ));
        }
        let (old, new_max) = (self.session_ms_max, new.session.timeout_ms_max);
        if old > u64::from(new_max) {
            losses.push(format!(
                "the old servers allow session timeouts of {old} ms, the new ones only {new_max} ms: set \
                 maxSessionTimeout={old} (session.timeout_ms_max) on every new server"
            ));
        }
        losses
    }
}

/// A parsed zoo.cfg.
struct OldZooCfg {
    name: String,
    values: BTreeMap<String, String>,
}

impl OldZooCfg {
    /// Returns `None` if the key is absent or -1, which selects the default.
    fn number(&self, key: &str) -> Result<Option<u64>, String> {
        let Some(value) = self.values.get(key).map(|value| value.trim()).filter(|value| *value != "-1") else { return Ok(None) };
        let number = value.strip_prefix("0x").map_or_else(|| value.parse(), |hex| u64::from_str_radix(hex, 16));
        number.map(Some).map_err(|_| format!("{}: {key} is not a number", self.name))
    }

    fn is_on(&self, key: &str) -> bool {
        self.values.get(key).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
    }

    /// Fails if the old servers require TLS or SASL from their followers.
    fn ensure_followable(&self) -> Result<(), String> {
        let closed = match () {
            () if self.is_on("sslQuorum") && !self.is_on("portUnification") => "sslQuorum",
            () if self.is_on("quorum.auth.serverRequireSasl") => "quorum.auth.serverRequireSasl",
            () => return Ok(()),
        };
        Err(format!("{}: cannot follow servers with {closed}=true; use `falconer import`", self.name))
    }

    fn members(&self, file: &Path) -> Result<Members, String> {
        let name = &self.name;
        let mut listed = servers(&self.values);
        if let Some(dynamic) = self.values.get("dynamicConfigFile") {
            listed.extend(servers(&java_properties(&read_beside(file, Path::new(dynamic.trim()))?)));
        }
        if listed.is_empty() {
            return Err(format!(
                "{name} lists no servers (server.N): a standalone ZooKeeper has no peer port to follow; use `falconer import`"
            ));
        }
        let members = Members::parse(&listed.join("\n")).map_err(|error| format!("{name}: {error}"))?;
        Ok(match self.number("clientPort")?.and_then(|port| u16::try_from(port).ok()) {
            // It is not known which server this zoo.cfg belongs to.
            Some(port) => members.with_client_port(0, port),
            None => members,
        })
    }
}

fn read(file: &Path) -> Result<String, String> {
    fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))
}

/// Reads the file `named` by the zoo.cfg `file`. Also looks next to `file`, in case both were copied from another machine.
fn read_beside(file: &Path, named: &Path) -> Result<String, String> {
    let dir = file.parent().unwrap_or(Path::new("."));
    let copied = dir.join(named.file_name().unwrap_or_default());
    read(&dir.join(named)).or_else(|error| read(&copied).map_err(|_| format!("{error}; copy it to {}", copied.display())))
}

fn servers(values: &BTreeMap<String, String>) -> Vec<String> {
    let of_servers = |key: &str| ["server.", "group.", "weight."].iter().any(|start| key.starts_with(start));
    values.iter().filter(|(key, _)| of_servers(key)).map(|(key, value)| format!("{key}={value}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_runtime::config;

    fn read_text(text: &str, dynamic: &str) -> Result<OldEnsemble, String> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("zoo.cfg");
        fs::write(&file, text).unwrap();
        fs::write(dir.path().join("list"), dynamic).unwrap();
        OldEnsemble::read(&file)
    }

    #[test]
    fn a_list_in_the_file_or_beside_it() {
        let one = read_text("# old\nclientPort = 2191\nserver.1=zk1:2888:3888\nserver.2=zk2:2888:3888:observer;2192\n", "").unwrap();
        let ports: Vec<_> = one.members.servers().iter().map(|server| server.client_port).collect();
        assert_eq!((ports, one.tick_ms, one.voters().count()), (vec![Some(2191), Some(2192)], 3000, 1));
        let other = read_text("tickTime=500\ndynamicConfigFile=list\n", "server.7=zk7:1:2;2181\n").unwrap();
        assert_eq!((other.members.servers()[0].id, other.tick_ms), (7, 500));
        let copied = read_text("dynamicConfigFile=/etc/not/here/list\n", "server.7=zk7:1:2;2181\n").unwrap();
        assert_eq!(copied.members, other.members);
    }

    #[test]
    fn the_port_of_one_server_is_not_that_of_its_neighbour() {
        let text = "clientPort=2181\nserver.1=zk1:1:2\nserver.2=zk1:3:4\nserver.3=zk1:5:6;2183\nserver.4=zk4:1:2\n";
        let ports: Vec<_> = read_text(text, "").unwrap().members.servers().iter().map(|server| server.client_port).collect();
        assert_eq!(ports, [None, None, Some(2183), Some(2181)]);
    }

    #[test]
    fn what_clients_would_miss() {
        let servers = "tickTime=2000\nserver.1=zk1:1:2\nserver.2=zk2:1:2\n";
        let losses = |text: &str, new: &str| {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("new.cfg");
            fs::write(&file, format!("dataDir={}\n{new}", dir.path().display())).unwrap();
            let new = config::load(&config::ConfigSources { file: Some(file), ..Default::default() }).unwrap().config;
            read_text(&format!("{servers}{text}"), "").unwrap().losses(&new)
        };
        assert_eq!(losses("", "tickTime=2000\n"), [""; 0]);
        let old = "localSessionsEnabled=true\njute.maxbuffer=0x400000\nmaxSessionTimeout=90000\n";
        let named = losses(old, "tickTime=2000\n");
        assert!(named[0].contains("localSessionsEnabled=false"), "{named:?}");
        assert!(named[1].contains("jute.maxbuffer=4194304") && named[2].contains("maxSessionTimeout=90000"), "{named:?}");
        assert_eq!(losses(old, "jute.maxbuffer=4194304\nmaxSessionTimeout=90000\n").len(), 1);
    }

    #[test]
    fn what_cannot_be_followed() {
        let secured = |text: &str| read_text(&format!("server.1=zk1:1:2\n{text}"), "");
        assert!(secured("sslQuorum=true\n").unwrap_err().contains("sslQuorum"));
        assert!(secured("sslQuorum=true\nportUnification=true\n").is_ok());
        assert!(secured("quorum.auth.serverRequireSasl=true\n").unwrap_err().contains("serverRequireSasl"));
        assert!(OldEnsemble::read(Path::new("zk1,zk2,zk3")).unwrap_err().contains("the zoo.cfg of one of the old servers"));
        assert!(read_text("clientPort=2181\n", "").unwrap_err().contains("falconer import"));
        assert!(read_text("server.1=zk1\n", "").unwrap_err().contains("server.1=zk1"));
        assert!(read_text("tickTime=soon\nserver.1=zk1:1:2\n", "").unwrap_err().contains("tickTime"));
    }
}
