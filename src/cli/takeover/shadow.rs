//! `falconer takeover shadow`: runs a new server from its initial copy until the switch. It handles control requests, and finally executes
//! `falconer serve`.

use super::channel::{ControlChannel, ControlKey, ControlRole};
use super::link::ZkLeaderLink;
use super::new::NewEnsemble;
use super::old::OldEnsemble;
use super::{CONTROL_TIMEOUT, ControlRequest, TakeoverFailure, failed, load, relay};
use crate::Exit;
use crate::imported::store;
use crate::new_data_dir::{NewDataDirError, UnsealedDataDir, prepare, take_back};
use clap::Args;
use falconer_core::log::recovery::{self, RecoveryError};
use falconer_core::zookeeper::{CutoverState, ZkHistory};
use falconer_runtime::logging;
use falconer_runtime::os::files::FileDisk;
use falconer_runtime::raise_open_files;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

/// Maximum number of control connections; further ones are closed.
const CONTROL_CONNECTIONS_MAX: usize = 64;

/// Replicate the old ensemble as a non-voting follower.
///
/// Keeps a copy of the data in memory and proxies clients to the old servers. Can be stopped at any time.
#[derive(Args, Debug)]
pub struct ShadowArgs {
    /// Configuration file that this server will use after the switch.
    config: PathBuf,
    /// The zoo.cfg of one of the old servers.
    #[arg(long, value_name = "ZOO_CFG")]
    from: PathBuf,
}

impl ShadowArgs {
    /// Runs the shadow server. Returns only on error.
    pub fn run(&self) -> Result<Exit, TakeoverFailure> {
        let (config, ensemble) = load(&self.config)?;
        let new = NewEnsemble::of(&config, &ensemble)?;
        let old = OldEnsemble::read(&self.from).map_err(|text| (Exit::Usage, text))?;
        logging::start(&config).map_err(|text| (Exit::Usage, text))?;
        // After the switch, this server would proxy its clients to an ensemble that has stopped.
        if let Some(done) = new.done(&new.survey()) {
            return Err(failed(format!("{done}. Run `falconer serve {}` on this machine", self.config.display())));
        }
        raise_open_files();
        let disk = empty_disk(&config.data.dir, &config.data.log_dir)?;
        let link = Arc::new(ZkLeaderLink::new(old, &config));
        let listen = ensemble.listen_places()[0];
        let listener = TcpListener::bind(listen).map_err(|error| failed(format!("cannot listen on {}:{}: {error}", listen.0, listen.1)))?;
        if config.client.uses_port() {
            let address = config.client_address();
            relay::start(address, link.clone()).map_err(|error| failed(format!("cannot listen on {address}: {error}")))?;
            tracing::info!(%address, "proxying clients to the old ensemble");
        }
        let store = Mutex::new(ShadowStore { disk, server: config.server.id, written: None });
        let desk = Arc::new(ControlHandler { link: link.clone(), config: self.config.clone(), cutover: Mutex::default(), store });
        thread::Builder::new()
            .name("questions".into())
            .spawn(move || serve_control_requests(&listener, &new.key, &desk))
            .map_err(failed)?;
        link.run()
    }
}

/// Opens and prepares an empty data directory. Locks it so that no server can start on it.
fn empty_disk(data_dir: &Path, log_dir: &Path) -> Result<FileDisk, TakeoverFailure> {
    let disk = FileDisk::open(data_dir, log_dir).map_err(failed)?;
    match recovery::inspect(&disk) {
        Err(RecoveryError::Unformatted { .. } | RecoveryError::Unfinished { .. }) => {
            prepare(&disk).map_err(failed)?;
            Ok(disk)
        }
        Err(error) => Err(failed(error)),
        Ok(_) => {
            let dir = data_dir.display();
            Err(failed(format!(
                "{dir} already contains data: run `falconer serve` if this server has taken over, otherwise move the data away"
            )))
        }
    }
}

fn serve_control_requests(listener: &TcpListener, key: &ControlKey, desk: &Arc<ControlHandler>) {
    let asking = Arc::new(AtomicUsize::new(0));
    for stream in listener.incoming().flatten() {
        if asking.load(Ordering::Relaxed) >= CONTROL_CONNECTIONS_MAX {
            continue;
        }
        asking.fetch_add(1, Ordering::Relaxed);
        let (key, desk, asking) = (key.clone(), desk.clone(), asking.clone());
        thread::spawn(move || {
            if let Err(error) = desk.on_request(stream, &key) {
                tracing::debug!(%error, "control request failed");
            }
            asking.fetch_sub(1, Ordering::Relaxed);
        });
    }
}

/// Handles control requests.
struct ControlHandler {
    link: Arc<ZkLeaderLink>,
    config: PathBuf,
    /// Held only briefly, so that a release request never waits for the snapshot to be written.
    cutover: Mutex<CutoverState>,
    /// Lock order: `store` before `vow`.
    store: Mutex<ShadowStore>,
}

impl ControlHandler {
    fn cutover(&self) -> MutexGuard<'_, CutoverState> {
        self.cutover.lock().expect("the cutover state lock is not poisoned")
    }

    fn store(&self) -> MutexGuard<'_, ShadowStore> {
        self.store.lock().expect("the store lock is not poisoned")
    }

    fn on_request(&self, stream: TcpStream, key: &ControlKey) -> io::Result<()> {
        stream.set_read_timeout(Some(CONTROL_TIMEOUT))?;
        stream.set_write_timeout(Some(CONTROL_TIMEOUT))?;
        let mut channel = ControlChannel::open(stream, key, ControlRole::Answering)?;
        match channel.receive()? {
            ControlRequest::Standing => channel.send(&self.link.standing(*self.cutover())),
            ControlRequest::Begin { attempt } => channel.send(&self.cutover().begin(attempt).map_err(|refused| refused.to_string())),
            ControlRequest::Mark { mark, attempt } => channel.send(&self.link.request(mark, attempt)),
            ControlRequest::Write { attempt } => channel.send(&self.write(attempt)),
            ControlRequest::Seal { attempt } => channel.send(&self.seal(attempt)),
            ControlRequest::Open { attempt } => {
                let ready = self.make_ready(attempt);
                channel.send(&ready)?;
                if ready.is_ok() { Err(self.serve()) } else { Ok(()) }
            }
            ControlRequest::Release { attempt, decided } => {
                let told = channel.send(&self.release(attempt, decided));
                self.clean_up();
                told
            }
        }
    }

    /// Writes the state at the barrier to disk. It takes effect only with `seal`.
    fn write(&self, attempt: i64) -> Result<(), String> {
        let mut store = self.store();
        self.check(attempt)?;
        let history = self.link.take_over(attempt)?.take_over().map_err(|error| error.to_string())?;
        if let Some(doubt) = history.doubts.first() {
            return Err(doubt.to_string());
        }
        store.write(attempt, &history)?;
        // The attempt may have been aborted during the write.
        self.check(attempt)
    }

    fn check(&self, attempt: i64) -> Result<(), String> {
        self.cutover().serves(attempt).map_err(|refused| refused.to_string())
    }

    /// Commits to serving. Holds the `vow` lock until the commitment is durable, so that status and release requests wait for it.
    fn seal(&self, attempt: i64) -> Result<(), String> {
        let store = self.store();
        let mut vow = self.cutover();
        let sealed = vow.sealed(attempt).map_err(|refused| refused.to_string())?;
        store.seal(attempt)?;
        *vow = sealed;
        Ok(())
    }

    /// Prepares to serve. A server that has not committed starts with an empty directory and gets its data from its peers.
    fn make_ready(&self, attempt: i64) -> Result<(), String> {
        let mut store = self.store();
        self.check(attempt)?;
        if *self.cutover() == CutoverState::Bound(attempt) { store.clear().map_err(|error| error.to_string()) } else { Ok(()) }
    }

    fn release(&self, attempt: i64, decided: bool) -> CutoverState {
        let mut vow = self.cutover();
        if vow.release(attempt, decided) {
            tracing::info!("switch aborted; following the old ensemble again");
            self.link.resume();
        }
        *vow
    }

    /// Removes the data of an aborted attempt, after waiting for any write in progress.
    fn clean_up(&self) {
        let mut store = self.store();
        let is_stale = store.written.as_ref().is_some_and(|(attempt, _)| self.check(*attempt).is_err());
        if is_stale && let Err(error) = store.clear() {
            tracing::error!(%error, "cannot remove the data of an aborted switch");
        }
    }

    /// Replaces this process with `falconer serve`. Returns only if that fails.
    fn serve(&self) -> io::Error {
        tracing::info!("the old ensemble has stopped; starting the server");
        let program = std::env::current_exe().unwrap_or_else(|_| "falconer".into());
        let error = Command::new(program).arg("serve").arg(&self.config).exec();
        tracing::error!(path = %self.config.display(), %error, "cannot start `falconer serve`");
        error
    }
}

/// The new server's data directory.
struct ShadowStore {
    disk: FileDisk,
    server: u16,
    /// The attempt whose snapshot is on disk, and that snapshot.
    written: Option<(i64, UnsealedDataDir)>,
}

impl ShadowStore {
    fn write(&mut self, attempt: i64, history: &ZkHistory) -> Result<(), String> {
        self.clear().map_err(|error| error.to_string())?;
        let (contents, stored) = store(&self.disk, self.server, history).map_err(|error| {
            let left = take_back(&self.disk).map_or_else(|errno| format!("; cannot remove the partial data: {errno}"), |()| String::new());
            format!("{error}{left}")
        })?;
        self.written = Some((attempt, stored));
        tracing::info!(nodes = contents.nodes, sessions = contents.sessions, zxid = %history.last, "snapshot written");
        Ok(())
    }

    fn seal(&self, attempt: i64) -> Result<(), String> {
        let written = self.written.as_ref().filter(|(of, _)| *of == attempt);
        written.ok_or("no snapshot was written for this switch")?.1.seal(&self.disk).map_err(|error| error.to_string())
    }

    /// Removes the written snapshot, if any.
    fn clear(&mut self) -> Result<(), NewDataDirError> {
        if self.written.take().is_some() { take_back(&self.disk) } else { Ok(()) }
    }
}
