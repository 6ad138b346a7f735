//! A shadow server's side of a switch: executes control requests, and completes a switch whose
//! coordinator can no longer reach it.

use super::channel::{ControlChannel, ControlKey, ControlRole};
use super::link::ZkLeaderLink;
use super::new::{NewEnsemble, is_served};
use super::relay::Relay;
use super::status::ShadowInspection;
use super::store::{ShadowStore, StoreResult};
use super::{CONTROL_TIMEOUT, ControlRequest, StepResponse, scan, settings};
use falconer_config::Settings;
use falconer_zookeeper::{CutoverState, ServingEnsemble};
use std::io;
use std::net::TcpStream;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::thread;
use std::time::Duration;
use tokio::sync::mpsc;

/// Interval at which full batches are appended to the log.
const LOG_INTERVAL: Duration = Duration::from_millis(10);
/// Interval at which a server without an old leader, or in a switch, checks whether the switch has
/// completed.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct ControlHandler {
    config: Settings,
    link: Arc<ZkLeaderLink>,
    relay: Arc<Relay>,
    /// Held only briefly, so that a release request never waits for the snapshot to be written.
    cutover: Mutex<CutoverState>,
    /// `None` once the server has been started on it. Lock order: `store` before `cutover`.
    store: Mutex<Option<ShadowStore>>,
    /// Passes the store to the main thread, which starts the server.
    open: mpsc::Sender<ShadowStore>,
    /// The response to [`ControlRequest::Open`].
    opened: OnceLock<StepResponse>,
}

impl ControlHandler {
    pub(super) fn new(
        config: &Settings,
        link: Arc<ZkLeaderLink>,
        relay: Arc<Relay>,
        store: ShadowStore,
        open: mpsc::Sender<ShadowStore>,
    ) -> ControlHandler {
        let cutover = store
            .sealed_attempt()
            .map_or(CutoverState::Free, CutoverState::Sealed);
        if cutover != CutoverState::Free {
            tracing::warn!(
                "this server has committed to serving; waiting for the other new servers to \
                 decide the interrupted switch"
            );
        }
        let cutover = Mutex::new(cutover);
        let store = Mutex::new(Some(store));
        ControlHandler {
            config: config.clone(),
            link,
            relay,
            cutover,
            store,
            open,
            opened: OnceLock::new(),
        }
    }

    fn cutover(&self) -> MutexGuard<'_, CutoverState> {
        self.cutover
            .lock()
            .expect("the cutover state lock is not poisoned")
    }

    fn store(&self) -> MutexGuard<'_, Option<ShadowStore>> {
        self.store.lock().expect("the store lock is not poisoned")
    }

    pub(super) fn on_connection(
        self: &Arc<Self>,
        stream: TcpStream,
        key: &ControlKey,
    ) -> io::Result<()> {
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(CONTROL_TIMEOUT))?;
        stream.set_write_timeout(Some(CONTROL_TIMEOUT))?;
        let mut channel = ControlChannel::open(stream, key, ControlRole::Server)?;
        let response = match channel.receive()? {
            ControlRequest::Status => {
                let cutover = *self.cutover();
                return channel.send(&self.link.status(cutover, self.config.client.port));
            }
            ControlRequest::Inspect => return channel.send(&self.inspect()),
            ControlRequest::Release { attempt, decided } => {
                let sent = channel.send(&self.release(attempt, decided));
                self.clean_up();
                return sent;
            }
            ControlRequest::Begin { attempt } => self.begin(attempt).map(|()| None),
            ControlRequest::Checkpoint { attempt } => self.write_checkpoint(attempt).map(Some),
            ControlRequest::Mark { mark, attempt } => self
                .link
                .mark(mark, attempt)
                .map(|()| None)
                .map_err(Into::into),
            ControlRequest::Write { attempt } => self
                .with_store(attempt, |store| store.finish_log(attempt, &self.link))
                .map(Some),
            ControlRequest::Seal { attempt, chain } => self.seal(attempt, chain).map(|()| None),
            ControlRequest::Open { attempt, chain } => {
                // This request may overtake the earlier steps on a slow server. Without a seal, it
                // fetches the data from its peers.
                let _ = self.seal(attempt, chain);
                self.start_server();
                return channel.send(self.opened.wait());
            }
        };
        channel.send::<StepResponse>(&response.map_err(|error| error.to_string()))
    }

    fn inspect(&self) -> ShadowInspection {
        let old = self.link.old();
        let mut findings = settings::compare(old, &self.config);
        match self.relay.disabled_because() {
            Some(reason) => findings.notes.push(reason),
            None => findings.warnings.extend(self.relay.blocked_because()),
        }
        let lease = self.link.with_follower(|follower| follower.lease());
        findings
            .warnings
            .extend(scan::problems(lease.tree(), &self.config));
        findings
            .warnings
            .extend(scan::quota_problem(lease.tree(), old, &self.config));
        let relayed = self.relay.sessions_on_leader();
        let relayed = lease
            .tree()
            .sessions()
            .map(|(id, _)| id)
            .filter(|id| relayed.contains(id))
            .collect();
        ShadowInspection {
            findings,
            sessions: lease.tree().sessions().len(),
            relayed,
        }
    }

    /// Runs a step of `attempt` on the store. Fails if the attempt has ended before or during the
    /// step.
    fn with_store<T>(
        &self,
        attempt: i64,
        step: impl FnOnce(&mut ShadowStore) -> StoreResult<T>,
    ) -> StoreResult<T> {
        let mut store = self.store();
        self.cutover().serves(attempt)?;
        let result = step(store.as_mut().ok_or("it is already starting to serve")?);
        self.cutover().serves(attempt)?;
        result
    }

    fn begin(&self, attempt: i64) -> StoreResult<()> {
        let mut cutover = self.cutover();
        cutover.begin(attempt)?;
        Ok(self
            .link
            .with_follower(|follower| follower.expect_checkpoint(attempt))?)
    }

    /// Writes the snapshot, and starts the thread that logs the transactions after it.
    fn write_checkpoint(self: &Arc<Self>, attempt: i64) -> StoreResult<u128> {
        let chain =
            self.with_store(attempt, |store| store.write_checkpoint(attempt, &self.link))?;
        let handler = self.clone();
        thread::Builder::new().name("log".into()).spawn(move || {
            while handler
                .with_store(
                    attempt,
                    |store| Ok(store.extend_log(attempt, &handler.link)),
                )
                .unwrap_or(false)
            {
                thread::sleep(LOG_INTERVAL);
            }
        })?;
        Ok(chain)
    }

    /// Commits to serving. Holds the `cutover` lock until the commitment is durable, so that status
    /// and release requests wait for it.
    fn seal(&self, attempt: i64, chain: u128) -> StoreResult<()> {
        self.with_store(attempt, |store| {
            store.finish_log(attempt, &self.link)?;
            let mut cutover = self.cutover();
            let sealed = cutover.sealed(attempt)?;
            store.seal(attempt, chain)?;
            *cutover = sealed;
            Ok(())
        })
    }

    fn release(&self, attempt: i64, decided: bool) -> CutoverState {
        let mut cutover = self.cutover();
        if cutover.release(attempt, decided) {
            tracing::info!("switch aborted; following the old ensemble again");
            self.link.resume();
        }
        *cutover
    }

    /// Removes the data of an aborted attempt, after waiting for any write in progress.
    fn clean_up(&self) {
        if let Some(store) = self.store().as_mut()
            && store
                .attempt()
                .is_some_and(|attempt| self.cutover().serves(attempt).is_err())
            && let Err(error) = store.reset()
        {
            tracing::error!(%error, "cannot remove the data of an aborted switch");
        }
    }

    fn start_server(&self) {
        if let Some(store) = self.store().take() {
            assert!(
                self.open.try_send(store).is_ok(),
                "the main thread waits for the store"
            );
        }
    }

    pub(super) fn on_serving(&self) {
        self.opened.get_or_init(|| Ok(None));
    }

    pub(super) fn on_slow_start(&self) {
        self.opened
            .get_or_init(|| Err("it must first load the data from its disk or its peers".into()));
    }

    /// Starts the server once a switch has passed the point of no return without this server being
    /// told: the coordinator crashed, or this server hung or restarted.
    pub(super) fn watch_for_completion(&self, new: &NewEnsemble) {
        loop {
            thread::sleep(WATCH_INTERVAL);
            if self.store().is_none() {
                return;
            }
            let cutover = *self.cutover();
            if cutover == CutoverState::Free && self.link.is_following() {
                continue;
            }
            let found = new.survey();
            // A sealed server is needed for the first election. The others can only join a leader.
            let can_join = || {
                matches!(cutover, CutoverState::Sealed(_))
                    || is_served(&new.client_addresses(&found))
            };
            if new.serving_ensemble(&found) == ServingEnsemble::New
                || (new.done(&found).is_some() && can_join())
            {
                return self.start_server();
            }
        }
    }
}
