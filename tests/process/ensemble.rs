//! An ensemble of server processes with a proxy on every link. Tests can kill, pause, stop, restart
//! and wipe each server, and cut each direction of a link. Dropping the ensemble kills its servers.

use super::network::Network;
use super::{SERVING, Server, WAIT_TIMEOUT, free_port};
use std::ffi::OsString;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// A server that does not respond to a four-letter command within this time is considered dead or
/// paused.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Size and configuration of an ensemble.
pub(crate) struct EnsembleSpec {
    pub voters: u16,
    pub observers: u16,
    pub shards: usize,
    /// Additional TOML sections for every server's configuration.
    pub settings: String,
    /// Additional lines for the `[data]` section.
    pub data_settings: String,
    /// Data directory of each server. The default is below the ensemble's temporary directory.
    pub data_dirs: Option<Vec<PathBuf>>,
    /// Network location of each server. The default is loopback, with proxies between the servers.
    pub placement: Option<Vec<Host>>,
    /// Whether the test cuts the power. The servers then write their zeros: a sync that changes
    /// metadata also commits the file system's journal, which could hide a missing sync.
    pub can_lose_power: bool,
}

/// A server's own address, and the command prefix that runs it there.
#[derive(Clone)]
pub(crate) struct Host {
    pub address: Ipv4Addr,
    pub prefix: Vec<String>,
}

impl Host {
    pub(crate) const LOOPBACK: Host = Host {
        address: Ipv4Addr::LOCALHOST,
        prefix: Vec::new(),
    };
}

impl EnsembleSpec {
    pub(crate) fn voters(voters: u16) -> EnsembleSpec {
        EnsembleSpec {
            voters,
            observers: 0,
            shards: 1,
            settings: String::new(),
            data_settings: String::new(),
            data_dirs: None,
            placement: None,
            can_lose_power: false,
        }
    }
}

/// A server of the ensemble, running or stopped.
pub(crate) struct Member {
    pub id: u16,
    pub client_port: u16,
    pub data_dir: PathBuf,
    host: Host,
    binary: OsString,
    config: PathBuf,
    settings: String,
    server: Option<Server>,
    can_lose_power: bool,
    paused: bool,
    /// Log output of earlier runs.
    log: String,
}

impl Member {
    fn command(&self) -> Command {
        let mut words = self
            .host
            .prefix
            .iter()
            .map(OsString::from)
            .chain([self.binary.clone(), "serve".into()]);
        let mut command = Command::new(words.next().expect("the command includes the binary"));
        command.args(words).arg(&self.config);
        if !self.can_lose_power {
            super::zeros::skip_zeros(&mut command);
        }
        command
    }
}

pub(crate) struct Ensemble {
    pub members: Vec<Member>,
    pub network: Network,
    _dir: tempfile::TempDir,
}

impl Ensemble {
    /// Starts three voters.
    pub(crate) fn start() -> Ensemble {
        Ensemble::of(&EnsembleSpec::voters(3))
    }

    /// Starts all servers and waits until each serves clients and every voter is admitted, so that
    /// any one of them may fail.
    pub(crate) fn of(spec: &EnsembleSpec) -> Ensemble {
        let mut ensemble = Ensemble::prepare(spec);
        for id in ensemble.ids() {
            ensemble.launch(id);
        }
        for id in ensemble.ids() {
            ensemble.wait_until_logged(id, SERVING);
        }
        ensemble.wait_until_all_serve();
        ensemble
    }

    /// Writes the configuration files without starting any server.
    pub(crate) fn prepare(spec: &EnsembleSpec) -> Ensemble {
        let dir = super::data_dir();
        let ids: Vec<u16> = (1..=spec.voters + spec.observers).collect();
        let peers: Vec<(u16, u16)> = ids.iter().map(|id| (*id, free_port())).collect();
        let network = Network::new(if spec.placement.is_some() {
            &[]
        } else {
            &peers
        });
        let here = Host::LOOPBACK;
        let host = |id: u16| {
            spec.placement
                .as_ref()
                .map_or(&here, |placement| &placement[usize::from(id) - 1])
        };
        let secret = dir.path().join("peer.secret");
        std::fs::write(&secret, "the peer secret of servers outside loopback\n")
            .expect("the target folder is writable");
        std::fs::set_permissions(&secret, std::fs::Permissions::from_mode(0o600))
            .expect("the file is writable");
        let mut members = Vec::new();
        for &(id, own_port) in &peers {
            let home = dir.path().join(id.to_string());
            std::fs::create_dir_all(&home).expect("the target folder is writable");
            let data_dir = match &spec.data_dirs {
                Some(dirs) => dirs[usize::from(id) - 1].clone(),
                None => home.join("data"),
            };
            let client_port = free_port();
            let mut text = format!(
                "[server]\nid = {id}\n[client]\nport = {client_port}\naddress = \"{}\"\n[data]\ndir = {data_dir:?}\n{}\n\
                 [threads]\nshards = {}\npinning = \"none\"\n[admin]\nfour_letter_words = \"*\"\n{}\n",
                host(id).address,
                spec.data_settings,
                spec.shards,
                spec.settings
            );
            if !host(id).address.is_loopback() {
                text += &format!("[replication]\npeer_secret_file = {secret:?}\n");
            }
            for &other in &ids {
                let port = match (other == id, &spec.placement) {
                    (true, _) => own_port,
                    (false, None) => network.port(id, other),
                    (false, Some(_)) => peers[usize::from(other) - 1].1,
                };
                let host = host(other).address;
                let observer = other > spec.voters;
                text += &format!(
                    "[[ensemble.servers]]\nid = {other}\nhost = \"{host}\"\npeer_port = {port}\nobserver = {observer}\n"
                );
            }
            let config = home.join("falconer.toml");
            std::fs::write(&config, text).expect("the target folder is writable");
            members.push(Member {
                id,
                client_port,
                data_dir,
                host: host(id).clone(),
                binary: super::binary(),
                config,
                settings: spec.settings.clone(),
                server: None,
                can_lose_power: spec.can_lose_power,
                paused: false,
                log: String::new(),
            });
        }
        Ensemble {
            members,
            network,
            _dir: dir,
        }
    }

    // ---- queries

    pub(crate) fn ids(&self) -> Vec<u16> {
        self.members.iter().map(|member| member.id).collect()
    }

    pub(crate) fn others(&self, than: u16) -> Vec<u16> {
        self.ids().into_iter().filter(|id| *id != than).collect()
    }

    /// Returns a connect string with all client addresses, rotated to start at index `first`.
    pub(crate) fn hosts(&self, first: usize) -> String {
        let count = self.members.len();
        let address = |index: usize| self.address(self.members[(first + index) % count].id);
        (0..count).map(address).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn address(&self, id: u16) -> String {
        let member = self.member(id);
        format!("{}:{}", member.host.address, member.client_port)
    }

    fn member(&self, id: u16) -> &Member {
        &self.members[usize::from(id) - 1]
    }

    fn member_mut(&mut self, id: u16) -> &mut Member {
        &mut self.members[usize::from(id) - 1]
    }

    pub(crate) fn data_dir(&self, id: u16) -> PathBuf {
        self.member(id).data_dir.clone()
    }

    pub(crate) fn runs(&self, id: u16) -> bool {
        self.member(id).server.is_some()
    }

    /// Returns the response to a four-letter command, or an empty string if there is none.
    pub(crate) fn four_letters(&self, id: u16, word: &str) -> String {
        let address = SocketAddr::from((self.member(id).host.address, self.member(id).client_port));
        let request = || -> std::io::Result<String> {
            let mut stream = TcpStream::connect_timeout(&address, RESPONSE_TIMEOUT)?;
            stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
            stream.write_all(word.as_bytes())?;
            let mut response = String::new();
            stream.read_to_string(&mut response)?;
            Ok(response)
        };
        if self.member(id).server.is_none() || self.member(id).paused {
            String::new()
        } else {
            request().unwrap_or_default()
        }
    }

    /// Returns `leader`, `follower` or `observer`, or an empty string while the server does not
    /// serve clients.
    pub(crate) fn mode(&self, id: u16) -> String {
        let response = self.four_letters(id, "srvr");
        response
            .lines()
            .find_map(|line| line.strip_prefix("Mode: "))
            .unwrap_or_default()
            .to_owned()
    }

    /// Returns the server that reports being leader. If two do, returns the one with the newer
    /// epoch.
    pub(crate) fn leader(&self) -> Option<u16> {
        self.ids()
            .into_iter()
            .filter(|id| self.mode(*id) == "leader")
            .max_by_key(|id| self.zxid(*id))
    }

    /// Returns the last zxid that the server has applied, or 0 if it does not report one.
    pub(crate) fn zxid(&self, id: u16) -> u64 {
        let response = self.four_letters(id, "srvr");
        let hex = response
            .lines()
            .find_map(|line| line.strip_prefix("Zxid: 0x"));
        hex.and_then(|hex| u64::from_str_radix(hex, 16).ok())
            .unwrap_or(0)
    }

    pub(crate) fn wait_for_leader(&mut self) -> u16 {
        self.wait_for("a leader", |ensemble| ensemble.leader())
    }

    /// Waits until a server is a follower and returns its id.
    pub(crate) fn wait_for_follower(&mut self) -> u16 {
        self.wait_for("a follower", |ensemble| {
            ensemble
                .ids()
                .into_iter()
                .find(|id| ensemble.mode(*id) == "follower")
        })
    }

    pub(crate) fn wait_until_serving(&mut self, id: u16) {
        self.wait_for(&format!("server {id} serves"), |ensemble| {
            (!ensemble.mode(id).is_empty()).then_some(())
        });
    }

    /// Waits until there is a leader and every running server serves clients.
    pub(crate) fn wait_until_all_serve(&mut self) {
        self.wait_for_leader();
        for id in self
            .ids()
            .into_iter()
            .filter(|id| self.runs(*id))
            .collect::<Vec<_>>()
        {
            self.wait_until_serving(id);
        }
    }

    /// Waits until every voter has caught up and is admitted.
    pub(crate) fn wait_until_all_admitted(&mut self) {
        self.wait_for("every voter is admitted", |ensemble| {
            let metrics = ensemble.four_letters(ensemble.leader()?, "mntr");
            let metric = |name: &str| {
                metrics
                    .lines()
                    .find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok())
            };
            (metric("zk_synced_followers\t")? + 1 == metric("zk_quorum_size\t")?).then_some(())
        });
    }

    /// Waits until the log of the server's current run contains `text`.
    pub(crate) fn wait_until_logged(&mut self, id: u16, text: &str) {
        self.wait_for(&format!("server {id} logs {text:?}"), |ensemble| {
            ensemble.log(id).contains(text).then_some(())
        });
    }

    /// Waits until every server has applied what the leader had applied at the time of the call.
    pub(crate) fn wait_until_caught_up(&mut self) {
        let zxid = self.wait_for("the leader's zxid", |ensemble| {
            Some(ensemble.zxid(ensemble.leader()?)).filter(|zxid| *zxid > 0)
        });
        for id in self.ids() {
            self.wait_for(&format!("server {id} applies {zxid:#x}"), |ensemble| {
                (ensemble.zxid(id) >= zxid).then_some(())
            });
        }
    }

    pub(crate) fn wait_for<T>(&mut self, what: &str, probe: impl Fn(&Ensemble) -> Option<T>) -> T {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some(found) = probe(self) {
                return found;
            }
            self.check_alive();
            assert!(
                Instant::now() < deadline,
                "not within {WAIT_TIMEOUT:?}: {what}"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Panics if a server has exited without being stopped by the test.
    pub(crate) fn check_alive(&mut self) {
        for index in 0..self.members.len() {
            let ended = self.members[index]
                .server
                .as_mut()
                .and_then(|server| server.exit_status());
            assert!(
                ended.is_none(),
                "server {} exited unexpectedly ({ended:?})",
                self.members[index].id
            );
        }
    }

    /// Returns the log of a running server's current run.
    pub(crate) fn log(&self, id: u16) -> String {
        self.member(id)
            .server
            .as_ref()
            .expect("the server runs")
            .output()
    }

    /// Returns the last lines of every server's log.
    pub(crate) fn logs(&self) -> String {
        let mut all = String::new();
        for member in &self.members {
            let now = member
                .server
                .as_ref()
                .map(|server| server.output())
                .unwrap_or_default();
            let text = format!("{}{now}", member.log);
            let lines: Vec<&str> = text.lines().collect();
            all += &format!(
                "---- server {}\n{}\n",
                member.id,
                lines[lines.len().saturating_sub(40)..].join("\n")
            );
        }
        all
    }

    // ---- faults and restarts

    /// Starts a server without waiting for it to serve.
    pub(crate) fn launch(&mut self, id: u16) {
        let member = self.member_mut(id);
        assert!(member.server.is_none(), "server {id} runs");
        let mut command = member.command();
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        member.server = Some(Server::launch(command, member.client_port));
    }

    /// Kills a server with SIGKILL.
    pub(crate) fn kill(&mut self, id: u16) {
        let server = self.take(id);
        server.kill();
    }

    /// Waits until a server exits by itself, and returns its exit status and log.
    pub(crate) fn wait_for_exit(&mut self, id: u16) -> (ExitStatus, String) {
        let status = self
            .member_mut(id)
            .server
            .as_mut()
            .expect("the server runs")
            .wait();
        (status, self.take(id).complete_output())
    }

    /// Kills a server unless it has already exited.
    pub(crate) fn end(&mut self, id: u16) {
        drop(self.take(id));
    }

    /// Sends SIGTERM, and returns the exit status and the duration of the shutdown.
    pub(crate) fn terminate(&mut self, id: u16) -> (ExitStatus, Duration) {
        let server = self.take(id);
        server.terminate()
    }

    fn take(&mut self, id: u16) -> Server {
        let member = self.member_mut(id);
        member.paused = false;
        let server = member.server.take().expect("the server runs");
        member.log += &format!("{}(that run ended here)\n", server.output());
        server
    }

    pub(crate) fn signal(&self, id: u16, signal: &str) {
        self.member(id)
            .server
            .as_ref()
            .expect("the server runs")
            .signal(signal);
    }

    /// Replaces [`EnsembleSpec::settings`] for this server's later starts.
    pub(crate) fn rewrite_settings(&mut self, id: u16, settings: &str) {
        let old = std::mem::replace(&mut self.member_mut(id).settings, settings.to_owned());
        let text =
            std::fs::read_to_string(&self.member(id).config).expect("the configuration exists");
        std::fs::write(
            &self.member(id).config,
            text.replacen(&format!("\n{old}\n"), &format!("\n{settings}\n"), 1),
        )
        .expect("the file is writable");
    }

    /// Sets the binary for this server's later starts.
    pub(crate) fn use_binary(&mut self, id: u16, binary: OsString) {
        self.member_mut(id).binary = binary;
    }

    pub(crate) fn pause(&mut self, id: u16) {
        let member = self.member_mut(id);
        member
            .server
            .as_ref()
            .expect("the server runs")
            .signal("-STOP");
        member.paused = true;
    }

    pub(crate) fn resume(&mut self, id: u16) {
        let member = self.member_mut(id);
        member
            .server
            .as_ref()
            .expect("the server runs")
            .signal("-CONT");
        member.paused = false;
    }

    /// Deletes the data of a stopped server.
    pub(crate) fn wipe(&mut self, id: u16) {
        let member = self.member(id);
        assert!(member.server.is_none(), "server {id} runs");
        remove_contents(&member.data_dir);
    }

    /// Starts a server that is expected to fail, and returns its exit code and log.
    pub(crate) fn fails_to_start(&mut self, id: u16) -> (Option<i32>, String) {
        let output = self
            .member(id)
            .command()
            .output()
            .expect("the server binary starts");
        (
            output.status.code(),
            String::from_utf8_lossy(&output.stderr).into_owned(),
        )
    }
}

impl Drop for Ensemble {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
    }
}

fn remove_contents(dir: &Path) {
    for entry in std::fs::read_dir(dir).expect("a data directory").flatten() {
        let path = entry.path();
        let removed = if path.is_dir() {
            std::fs::remove_dir_all(&path)
        } else {
            std::fs::remove_file(&path)
        };
        removed.expect("a server's file can be removed");
    }
}
