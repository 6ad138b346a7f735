//! Directory layout of a local ensemble: one subdirectory per server id, containing `falconer.toml`
//! and `data`.
//!
//! Configuration files are written once and never overwritten. Existing files must match the
//! requested numbers of servers and observers.

use super::Ensemble;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use falconer_config::{ConfigSources, Settings};
use falconer_runtime::data_dir::INITIALIZE;
use falconer_runtime::os::ReservedPort;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Offsets of the peer and admin ports from the client port.
const PEER_PORTS: u16 = 100;
const ADMIN_PORTS: u16 = 200;

/// One server of a local ensemble.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LocalServer {
    pub id: u16,
    pub observer: bool,
    pub client_port: u16,
    pub peer_port: u16,
    pub admin_port: u16,
    pub directory: PathBuf,
    profile: Option<String>,
}

impl LocalServer {
    /// Returns the arguments that start this server.
    pub(crate) fn arguments(&self) -> Vec<PathBuf> {
        let mut words = vec![
            "serve".into(),
            self.file(),
            "--data-dir".into(),
            self.data_dir(),
        ];
        if let Some(profile) = &self.profile {
            words.extend(["--profile".into(), profile.into()]);
        }
        words
    }

    /// Returns the command that starts this server, for display.
    pub(crate) fn command_line(&self) -> String {
        let words: Vec<String> = self
            .arguments()
            .iter()
            .map(|word| word.display().to_string())
            .collect();
        format!("falconer {}", words.join(" "))
    }

    /// Loads the settings that this server starts with.
    pub(crate) fn settings(&self) -> Result<Settings, String> {
        let sources = ConfigSources {
            file: Some(self.file()),
            profile: self.profile.clone(),
            ..ConfigSources::default()
        };
        let loaded = falconer_config::load(&sources).map_err(|error| error.to_string())?;
        let mut config = loaded.config;
        config.data.dir = self.data_dir();
        Ok(config)
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.directory.join("data")
    }

    fn file(&self) -> PathBuf {
        self.directory.join("falconer.toml")
    }
}

/// The ports of the servers.
enum Ports {
    /// They follow the client port of the first server.
    From(u16),
    /// The client, peer and admin port of each server. No other program gets them meanwhile.
    Free(Vec<[ReservedPort; 3]>),
}

impl Ports {
    /// A `base_port` of 0 selects free ports.
    fn new(base_port: u16, servers: u16) -> Result<Ports, String> {
        if base_port == 0 {
            let any = || ReservedPort::any().map_err(|error| error.to_string());
            let all = (0..servers).map(|_| Ok([any()?, any()?, any()?]));
            return all.collect::<Result<_, String>>().map(Ports::Free);
        }
        if base_port.checked_add(ADMIN_PORTS + servers).is_none() {
            return Err(format!(
                "--base-port {base_port} is too high for {servers} servers"
            ));
        }
        Ok(Ports::From(base_port))
    }

    /// Returns the client, peer and admin port of a server.
    fn of(&self, id: u16) -> [u16; 3] {
        match self {
            Ports::From(base) => [0, PEER_PORTS, ADMIN_PORTS].map(|offset| base + offset + id - 1),
            Ports::Free(all) => all[usize::from(id - 1)]
                .each_ref()
                .map(ReservedPort::number),
        }
    }
}

/// The requested layout of the ensemble. Keep it while the servers run: it holds their ports.
pub(crate) struct LocalEnsemblePlan {
    servers: u16,
    observers: u16,
    ports: Ports,
    shards: u16,
    /// Certificate directory; `None` disables TLS.
    certs: Option<PathBuf>,
    /// Applies to this run only, so it is not written to the files.
    profile: Option<String>,
    is_temporary: bool,
}

impl LocalEnsemblePlan {
    pub(crate) fn new(arguments: &Ensemble) -> Result<LocalEnsemblePlan, String> {
        let certs = arguments.certs.as_ref().map(|dir| {
            dir.canonicalize()
                .map_err(|error| format!("--certs {}: {error}", dir.display()))
        });
        Ok(LocalEnsemblePlan {
            servers: arguments.servers,
            observers: arguments.observers,
            ports: Ports::new(arguments.base_port, arguments.servers + arguments.observers)?,
            shards: arguments.shards,
            certs: certs.transpose()?,
            profile: arguments.profile.clone(),
            is_temporary: arguments.temporary,
        })
    }

    /// Returns the servers under `root`, writing their files first if they do not exist.
    pub(crate) fn write(&self, root: &Path) -> Result<Vec<LocalServer>, String> {
        fs::create_dir_all(root)
            .map_err(|error| format!("--data-dir {}: {error}", root.display()))?;
        let root = root
            .canonicalize()
            .map_err(|error| format!("--data-dir {}: {error}", root.display()))?;
        // Server 1's file is written last, so its presence means that all files exist.
        if !root.join("1").join("falconer.toml").exists() {
            let members = self.members(&root);
            let secret = if members.len() > 1 {
                Some(write_secret(&root)?)
            } else {
                None
            };
            for member in members.iter().rev() {
                let text = self.config(member, &members, secret.as_deref());
                let file = member.file();
                let data = member.data_dir();
                fs::create_dir_all(&data)
                    .and_then(|()| fs::write(data.join(INITIALIZE), ""))
                    .and_then(|()| fs::write(&file, text))
                    .map_err(|error| format!("{}: {error}", file.display()))?;
            }
        }
        self.read(&root)
    }

    /// Loads the existing configuration files and checks them against the plan.
    fn read(&self, root: &Path) -> Result<Vec<LocalServer>, String> {
        let count = self.servers + self.observers;
        let mut members = Vec::new();
        for (id, mut member) in (1..).zip(self.members(root)) {
            let config = member.settings()?;
            let (listed, observers) = match &config.ensemble {
                Some(ensemble) => (
                    ensemble.servers.len(),
                    ensemble
                        .servers
                        .iter()
                        .filter(|server| server.observer)
                        .count(),
                ),
                None => (1, 0),
            };
            if (listed, observers) != (usize::from(count), usize::from(self.observers)) {
                return Err(format!(
                    "{} lists {listed} servers ({observers} observers), but {count} ({} \
                     observers) were requested: pass --servers {} --observers {observers}, or use \
                     another directory",
                    member.file().display(),
                    self.observers,
                    listed - observers
                ));
            }
            if config.server.id != id {
                return Err(format!(
                    "{}: expected server id {id}, found {}",
                    member.file().display(),
                    config.server.id
                ));
            }
            member.client_port = config.client.port;
            member.admin_port = config.admin.port;
            if let Some(ensemble) = &config.ensemble {
                member.peer_port = ensemble.own().peer_port;
                member.observer = ensemble.own().observer;
            }
            members.push(member);
        }
        Ok(members)
    }

    fn members(&self, root: &Path) -> Vec<LocalServer> {
        let member = |id: u16| {
            let [client_port, peer_port, admin_port] = self.ports.of(id);
            LocalServer {
                id,
                observer: id > self.servers,
                client_port,
                peer_port,
                admin_port,
                directory: root.join(id.to_string()),
                profile: self.profile.clone(),
            }
        };
        (1..=self.servers + self.observers).map(member).collect()
    }

    fn config(&self, own: &LocalServer, all: &[LocalServer], secret: Option<&Path>) -> String {
        let admin_port = own.admin_port;
        let mut text = format!(
            "# Generated by `falconer ensemble`. You can edit this file; it is never \
             overwritten.\n\n\
             [server]\n\
             id = {}\n\n\
             [client]\n\
             port = {}\n\n\
             [threads]\n\
             shards = {}\n\
             # CPU pinning is off because several servers share this machine.\n\
             pinning = \"none\"\n\n\
             [admin]\n\
             four_letter_words = \"*\"\n\
             port = {admin_port}\n",
            own.id, own.client_port, self.shards
        );
        if self.is_temporary {
            text += "\n[data]\npreallocate = false\n";
        }
        if let Some(secret) = secret {
            let secret = toml::Value::from(secret.display().to_string());
            text += &format!("\n[replication]\npeer_secret_file = {secret}\n");
        }
        if let Some(dir) = &self.certs {
            let file = |name: &str| toml::Value::from(dir.join(name).display().to_string());
            let files = format!(
                "certificate = {}\ntrust = {}\n",
                file("server.pem"),
                file("ca.pem")
            );
            text = text.replacen(
                "\n[client]\n",
                "\n[client]\nplaintext = false\ntls_on_port = true\n",
                1,
            );
            text = text.replacen("\n[admin]\n", "\n[admin]\nhttps_only = true\n", 1);
            text += &format!("\n[tls]\n{files}\n[links]\n{files}");
        }
        for LocalServer {
            id,
            observer,
            client_port,
            peer_port,
            ..
        } in all
        {
            text += &format!(
                "\n[[ensemble.servers]]\n\
                 id = {id}\n\
                 host = \"127.0.0.1\"\n\
                 peer_port = {peer_port}\n\
                 observer = {observer}\n"
            );
            if *id != own.id {
                text += &format!("client_address = \"127.0.0.1\"\nclient_port = {client_port}\n");
            }
        }
        text
    }
}

/// Generates the peer secret and returns its path. Without a secret, any local user could join the
/// ensemble as a server.
fn write_secret(root: &Path) -> Result<PathBuf, String> {
    let file = root.join("peer.secret");
    let failed = |error: io::Error| format!("{}: {error}", file.display());
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| failed(io::Error::other(error.to_string())))?;
    // Remove a file left by a failed attempt or planted by another user.
    match fs::remove_file(&file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    let mut created = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&file)
        .map_err(failed)?;
    writeln!(created, "{}", STANDARD.encode(bytes)).map_err(failed)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn plan(servers: u16, observers: u16, base_port: u16) -> LocalEnsemblePlan {
        LocalEnsemblePlan {
            profile: None,
            servers,
            observers,
            ports: Ports::new(base_port, servers + observers).unwrap(),
            shards: 1,
            certs: None,
            is_temporary: false,
        }
    }

    #[test]
    fn an_ensemble_is_written_once_and_then_read() {
        let dir = tempfile::tempdir().unwrap();
        let members = plan(2, 1, 3000).write(dir.path()).unwrap();
        let ports: Vec<_> = members
            .iter()
            .map(|m| (m.id, m.client_port, m.peer_port, m.observer))
            .collect();
        assert_eq!(
            ports,
            [
                (1, 3000, 3100, false),
                (2, 3001, 3101, false),
                (3, 3002, 3102, true)
            ]
        );
        assert_eq!(
            plan(2, 1, 4000).write(dir.path()).unwrap(),
            members,
            "the original ports are kept"
        );
        let config = |id: &str| {
            falconer_config::load(&ConfigSources {
                file: Some(dir.path().join(id).join("falconer.toml")),
                ..ConfigSources::default()
            })
        };
        let secret = |id| {
            config(id)
                .unwrap()
                .config
                .replication
                .peer_secret_file
                .unwrap()
        };
        assert_eq!(
            (
                secret("1"),
                fs::metadata(secret("3")).unwrap().permissions().mode() & 0o777
            ),
            (secret("2"), 0o600)
        );
        let text = plan(3, 0, 3000).write(dir.path()).unwrap_err();
        assert!(
            text.contains(
                "lists 3 servers (1 observers), but 3 (0 observers) were requested: pass --servers \
                 2 --observers 1"
            ),
            "{text}"
        );
        let file = dir.path().join("2").join("falconer.toml");
        let changed = fs::read_to_string(&file)
            .unwrap()
            .replace("port = 3001\n", "port = 3009\n");
        fs::write(&file, changed).unwrap();
        assert_eq!(
            plan(2, 1, 3000).write(dir.path()).unwrap()[1].client_port,
            3009,
            "the user's edit is kept"
        );
    }

    #[test]
    fn free_ports_are_distinct_and_can_be_listened_on() {
        let dir = tempfile::tempdir().unwrap();
        let plan = plan(3, 0, 0);
        let members = plan.write(dir.path()).unwrap();
        let ports = members
            .iter()
            .flat_map(|m| [m.client_port, m.peer_port, m.admin_port]);
        let listeners: Vec<_> = ports
            .map(|port| falconer_runtime::os::bind_tcp(([127, 0, 0, 1], port).into()).unwrap())
            .collect();
        assert_eq!(listeners.len(), 9);
    }

    #[test]
    fn a_single_server_has_no_peers() {
        let dir = tempfile::tempdir().unwrap();
        let members = plan(1, 0, 3000).write(dir.path()).unwrap();
        assert_eq!((members.len(), members[0].client_port), (1, 3000));
        assert_eq!(plan(1, 0, 3000).write(dir.path()).unwrap(), members);
    }
}
