//! Establishes peer links on ordinary threads: one listens, and one dials each peer. The server
//! with the higher id makes the connection. The other one dials too and is refused, which prompts
//! an immediate dial in return, so a server that starts is linked without delay. If that dial
//! fails, for example because the server has moved, its next connection is accepted. An
//! authenticated `PeerLink` is handed to the pipeline's core, which does all further I/O. Host
//! names are resolved on every attempt.
//!
//! ```text
//! listen ── accept ── handshake, one short-lived thread each ──┐
//! dial, one per peer ── resolve, connect, handshake ───────────┴──> established(PeerLink)
//!   ^── the link is lost, after 10 to 250 ms ──┘
//! ```
//! Without a peer secret or certificates, only loopback addresses are dialled or accepted,
//! regardless of the configuration.

mod admission;
mod conflicts;
mod credentials;
mod dial;
mod failure_log;
mod handshake;
mod listen;

use super::fingerprints::SecretFingerprints;
use crate::os::listener::{ListenError, TcpListenSocket};
pub(crate) use admission::LinkAdmission;
use conflicts::IdConflicts;
pub(crate) use credentials::{PeerCredentials, SharedPeerCredentials};
use dial::DiallerEvent;
pub(crate) use failure_log::{LinkFailureKind, LinkFailureSource, LinkFailureThrottle};
use falconer_admin::obstacles::{DuplicateId, RefusedPeer};
use falconer_auth::tls::{BadCertificate, PeerTlsSession};
use falconer_core::pipeline::new_data_dir::EPOCH_JUMP;
use falconer_wire::link_version;
use falconer_wire::zxid::Zxid;
pub(crate) use falconer_zab::peer::PeerAddress;
use falconer_zab::peer::{
    HandshakeRefusal, PeerHandshake, PeerHello, ReplicationView, Roster, SessionKeys,
};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// Deadline for the TLS and peer handshakes together. It doubles whenever this server's own attempt
/// is late, until a link comes up.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const HANDSHAKE_TIMEOUT_MAX: Duration = Duration::from_secs(16);

/// An authenticated connection to a peer.
pub(crate) struct PeerLink {
    pub peer: u16,
    pub socket: OwnedFd,
    pub keys: SessionKeys,
    /// The TLS session; `None` for plain text.
    pub tls: Option<Box<PeerTlsSession>>,
    /// Differs after every restart of the peer.
    pub run_id: u128,
    /// The peer's link version.
    pub version: u16,
}

/// Configuration of [`PeerConnector`].
pub(crate) struct PeerConnectorConfig {
    pub server: u16,
    pub run_id: u128,
    /// At least one address.
    pub listen: Vec<SocketAddr>,
    /// The other servers in the configuration file.
    pub peers: Vec<PeerAddress>,
    /// If these authenticate no peer, only loopback connections are allowed.
    pub credentials: Arc<SharedPeerCredentials>,
    /// `reconfigEnabled`: servers outside the membership may join, subject to admission.
    pub takes_new: bool,
    /// A link that receives nothing for this long is closed, unless the replication layer allows
    /// more.
    pub silence_ms: u64,
}

/// A failure to start listening for or dialling peers.
#[derive(Debug, thiserror::Error)]
pub enum PeerConnectorError {
    #[error("cannot listen for peers: {0} is in use by another process (`ss -ltnp` shows which)")]
    Taken(SocketAddr),
    #[error("cannot listen for peers: {}", describe_listen_error(.0))]
    Listen(ListenError),
    #[error(
        "cannot listen for peers on non-loopback address {0} without a peer secret or certificate: \
         set the same peerSecretFile on all servers"
    )]
    NoSecret(SocketAddr),
    #[error("cannot start a thread for peer links: {0}")]
    Thread(io::Error),
}

/// Replaces the remedy for the client port by that for the peer port.
fn describe_listen_error(error: &ListenError) -> String {
    match error {
        ListenError::NotOurs(address) => format!(
            "{address} is not an address of this machine; if it is translated (NAT), set \
             replication.listen_on_all_addresses (quorumListenOnAllIPs) to true"
        ),
        other => other.to_string(),
    }
}

/// The changing part of this server's [`PeerHello`], shared with the handshake threads.
pub(crate) struct SharedClusterState(Mutex<DurableClusterState>);

/// This server's current durable state.
#[derive(Clone, Copy)]
pub(crate) struct DurableClusterState {
    /// Changes when the server joins a cluster.
    pub cluster: u128,
    pub has_history: bool,
    /// The data format that the ensemble uses.
    pub version: u16,
}

impl SharedClusterState {
    pub(crate) fn new(state: DurableClusterState) -> SharedClusterState {
        SharedClusterState(Mutex::new(state))
    }

    pub(crate) fn set(&self, state: DurableClusterState) {
        *self.0.lock().expect("lock is not poisoned") = state;
    }

    pub(crate) fn get(&self) -> DurableClusterState {
        *self.0.lock().expect("lock is not poisoned")
    }
}

/// A refused peer dials several times per second, so it has stopped if its last refusal is older
/// than this.
const REFUSAL_KEPT: Duration = Duration::from_secs(3);

/// State shared by the listener, dialler and handshake threads.
struct ConnectorState {
    server: u16,
    run_id: u128,
    roster: Mutex<Roster>,
    /// The servers that are dialled and accepted, derived from the roster.
    peers: Mutex<Arc<Vec<PeerAddress>>>,
    /// Peers with lower ids that have dialled this server, but that it cannot reach in return.
    unreachable: Mutex<BTreeSet<u16>>,
    conflicts: Mutex<IdConflicts>,
    /// Why the last handshake with each peer was refused, and when.
    refusals: Mutex<BTreeMap<u16, (HandshakeRefusal, Instant)>>,
    takes_new: bool,
    credentials: Arc<SharedPeerCredentials>,
    silence: Duration,
    handshake_timeout: Mutex<Duration>,
    identity: Arc<SharedClusterState>,
    established: Box<dyn Fn(PeerLink) + Send + Sync>,
    superseded: Box<dyn Fn(u128, u16) + Send + Sync>,
    throttle: Mutex<LinkFailureThrottle>,
    /// Each peer's address and the channel to its dialler thread.
    diallers: Mutex<BTreeMap<u16, (PeerAddress, mpsc::Sender<DiallerEvent>)>>,
    stopped: AtomicBool,
}

impl ConnectorState {
    fn introduction(&self) -> PeerHello {
        let DurableClusterState {
            cluster,
            has_history,
            version,
        } = self.identity.get();
        PeerHello {
            server: self.server,
            cluster,
            has_history,
            run_id: self.run_id,
            uses: version,
            reads: link_version::CURRENT,
        }
    }

    /// Returns the servers that are currently dialled and accepted.
    fn peers(&self) -> Arc<Vec<PeerAddress>> {
        self.peers.lock().expect("lock is not poisoned").clone()
    }

    fn roster(&self) -> MutexGuard<'_, Roster> {
        self.roster.lock().expect("lock is not poisoned")
    }

    fn unreachable(&self) -> MutexGuard<'_, BTreeSet<u16>> {
        self.unreachable.lock().expect("lock is not poisoned")
    }

    fn conflicts(&self) -> MutexGuard<'_, IdConflicts> {
        self.conflicts.lock().expect("lock is not poisoned")
    }

    fn refusals(&self) -> MutexGuard<'_, BTreeMap<u16, (HandshakeRefusal, Instant)>> {
        self.refusals.lock().expect("lock is not poisoned")
    }

    fn handshake_timeout(&self) -> Duration {
        *self.handshake_timeout.lock().expect("lock is not poisoned")
    }

    fn set_handshake_timeout(&self, timeout: Duration) {
        *self.handshake_timeout.lock().expect("lock is not poisoned") =
            timeout.min(HANDSHAKE_TIMEOUT_MAX);
    }

    /// Returns true if connections with `address` are allowed.
    fn allows_address(&self, address: IpAddr) -> bool {
        address.to_canonical().is_loopback() || self.credentials.get().authenticate()
    }

    /// Logs a failure, unless the same kind was logged recently.
    fn log_failure(
        &self,
        about: LinkFailureSource,
        kind: LinkFailureKind,
        peer: Option<u16>,
        address: Option<&str>,
        error: &str,
    ) {
        let due =
            self.throttle
                .lock()
                .expect("lock is not poisoned")
                .is_due(about, kind, Instant::now());
        if due {
            tracing::warn!(peer, address = address.map(tracing::field::display), %error, "cannot establish peer link");
        }
    }

    fn reset_failure_throttle(&self, about: LinkFailureSource) {
        self.throttle
            .lock()
            .expect("lock is not poisoned")
            .forget(about);
    }

    /// Notifies the dialler thread of `peer`, if there is one.
    fn notify_dialler(&self, peer: u16, word: DiallerEvent) {
        if let Some((_, dialler)) = self
            .diallers
            .lock()
            .expect("lock is not poisoned")
            .get(&peer)
        {
            // The thread has exited if the connector is stopping.
            let _ = dialler.send(word);
        }
    }

    /// Call after each handshake.
    fn stop_if_superseded(&self, handshake: &PeerHandshake) {
        if let Some(cluster) = handshake.superseded_cluster()
            && let Some(peer) = handshake.claimed()
        {
            (self.superseded)(cluster, peer);
        }
    }

    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Passes an established link to the `established` callback.
    fn hand_over(
        &self,
        stream: TcpStream,
        established: falconer_zab::peer::HandshakeOutcome,
        tls: Option<PeerTlsSession>,
    ) {
        let peer = established.peer;
        self.reset_failure_throttle(LinkFailureSource::Server(peer.server));
        self.unreachable().remove(&peer.server);
        self.refusals().remove(&peer.server);
        self.conflicts().standby.on_unreachable(peer.server);
        self.set_handshake_timeout(HANDSHAKE_TIMEOUT);
        if self.is_stopped() {
            return;
        }
        // Clear the handshake's timeouts. This fails only on a broken socket, which the link's
        // owner will notice.
        let _ = stream
            .set_read_timeout(None)
            .and(stream.set_write_timeout(None));
        (self.established)(PeerLink {
            peer: peer.server,
            socket: stream.into(),
            keys: established.keys,
            tls: tls.map(Box::new),
            run_id: peer.run_id,
            version: peer.reads,
        });
    }
}

/// Owns the threads that establish peer links. Dropping it stops them.
pub(crate) struct PeerConnector {
    shared: Arc<ConnectorState>,
    listeners: Vec<Arc<TcpListenSocket>>,
    listening: Vec<thread::JoinHandle<()>>,
}

impl PeerConnector {
    /// Starts listening and dialling. `established` may be called on any thread. A new link
    /// replaces an existing one with the same process, which has abandoned it. `superseded` gets
    /// this server's cluster id, and a peer that has proved that its ensemble supersedes that one.
    pub(crate) fn start(
        config: PeerConnectorConfig,
        identity: Arc<SharedClusterState>,
        established: impl Fn(PeerLink) + Send + Sync + 'static,
        superseded: impl Fn(u128, u16) + Send + Sync + 'static,
    ) -> Result<PeerConnector, PeerConnectorError> {
        let exposed = config
            .listen
            .iter()
            .find(|address| !address.ip().to_canonical().is_loopback());
        if let Some(exposed) = exposed.filter(|_| !config.credentials.get().authenticate()) {
            return Err(PeerConnectorError::NoSecret(*exposed));
        }
        let refused = |error| match error {
            ListenError::Taken(address) => PeerConnectorError::Taken(address),
            other => PeerConnectorError::Listen(other),
        };
        let listener = |address: &SocketAddr| {
            let listener = TcpListenSocket::bind(*address)?;
            listener.listen(listen::BACKLOG)?;
            Ok(Arc::new(listener))
        };
        let listeners = config
            .listen
            .iter()
            .map(listener)
            .collect::<Result<Vec<_>, _>>()
            .map_err(refused)?;
        let shared = Arc::new(ConnectorState {
            server: config.server,
            run_id: config.run_id,
            roster: Mutex::new(Roster::new(
                config.server,
                config.peers,
                !config.takes_new,
                identity.get().has_history,
            )),
            peers: Mutex::default(),
            unreachable: Mutex::default(),
            conflicts: Mutex::default(),
            refusals: Mutex::default(),
            takes_new: config.takes_new,
            credentials: config.credentials,
            silence: Duration::from_millis(config.silence_ms),
            handshake_timeout: Mutex::new(HANDSHAKE_TIMEOUT),
            identity,
            established: Box::new(established),
            superseded: Box::new(superseded),
            throttle: Mutex::default(),
            diallers: Mutex::default(),
            stopped: AtomicBool::new(false),
        });
        let mut links = PeerConnector {
            shared: shared.clone(),
            listeners,
            listening: Vec::new(),
        };
        // Before the first handshake, which would otherwise take a member for a stranger.
        links
            .apply_roster(|_| false)
            .map_err(PeerConnectorError::Thread)?;
        for listener in &links.listeners {
            links.listening.push(
                listen::spawn(shared.clone(), listener.clone())
                    .map_err(PeerConnectorError::Thread)?,
            );
        }
        Ok(links)
    }

    /// Sets the peers of the committed membership. Removed peers are no longer dialled, but keep
    /// their open links. `has_link` reports whether a peer is currently connected.
    pub(crate) fn keep(
        &self,
        peers: Vec<PeerAddress>,
        has_link: impl Fn(u16) -> bool,
    ) -> io::Result<()> {
        self.shared.roster().set_members(peers);
        self.apply_roster(has_link)
    }

    /// Sets the peers of an edited configuration file. The next update of the roster dials them.
    pub(crate) fn set_server_list(&self, list: &falconer_wire::members::Members) {
        let peers = list
            .servers()
            .iter()
            .filter(|server| server.id != self.shared.server);
        self.shared
            .roster()
            .set_configured(peers.map(PeerAddress::from).collect());
    }

    /// Takes the epoch that this server has promised. A rebuild leaps over many epochs, and leaves
    /// its membership behind in the old one.
    pub(crate) fn set_start_epoch(&self, epoch: u32) {
        let first_skipped = Zxid::begin(epoch.saturating_sub(EPOCH_JUMP - 1));
        self.shared.roster().set_rebuilt_before(first_skipped.0);
    }

    /// Passes the replication state to the roster. Returns true if the certificates of open links
    /// must be verified again.
    pub(crate) fn update_roster(
        &self,
        view: &ReplicationView<'_>,
        has_link: impl Fn(u16) -> bool,
    ) -> bool {
        let (changed, verification_due) = {
            let mut roster = self.shared.roster();
            (roster.update(view), roster.take_verification_due())
        };
        if changed && let Err(error) = self.apply_roster(has_link) {
            tracing::error!(%error, "cannot start a thread to dial a peer; restart this server");
        }
        verification_due
    }

    /// Returns the admission state of a new link.
    pub(crate) fn initial_admission(&self) -> LinkAdmission {
        if self.shared.credentials.get().are_certificates_only() {
            LinkAdmission::Provisional
        } else {
            LinkAdmission::Confirmed
        }
    }

    /// Returns true if `peer` is in the roster and presented a certificate for its address.
    pub(crate) fn is_listed(&self, peer: u16, channel: Option<&PeerTlsSession>) -> bool {
        self.shared.peers().iter().any(|known| known.server == peer)
            && channel.is_some_and(|channel| self.reverify(peer, channel).is_ok())
    }

    /// Derives the peers from the roster, and starts and stops diallers to match.
    fn apply_roster(&self, has_link: impl Fn(u16) -> bool) -> io::Result<()> {
        let peers = self.shared.roster().peers();
        *self.shared.peers.lock().expect("lock is not poisoned") = Arc::new(peers.clone());
        let mut diallers = self.shared.diallers.lock().expect("lock is not poisoned");
        diallers.retain(|_, (address, _)| peers.contains(address));
        self.shared
            .refusals()
            .retain(|peer, _| diallers.contains_key(peer));
        for peer in peers {
            if let Entry::Vacant(vacant) = diallers.entry(peer.server) {
                let dialler =
                    dial::spawn(self.shared.clone(), peer.clone(), has_link(peer.server))?;
                vacant.insert((peer, dialler));
            }
        }
        Ok(())
    }

    /// Returns the first listening address, including a port assigned by the kernel.
    #[cfg(test)]
    pub(crate) fn address(&self) -> SocketAddr {
        self.listeners[0].address()
    }

    pub(crate) fn silence_ms(&self) -> u64 {
        self.shared.silence.as_millis() as u64
    }

    /// Returns true if the credentials differ from `verified_with`, and sets `verified_with` to the
    /// current ones.
    pub(crate) fn have_changed(&self, verified_with: &mut Option<Arc<PeerCredentials>>) -> bool {
        let now = self.shared.credentials.get();
        let before = verified_with.replace(now.clone());
        before.is_some_and(|before| !Arc::ptr_eq(&before, &now))
    }

    /// Verifies the certificate of an open link against the current trust store and the address of
    /// `peer`.
    pub(crate) fn reverify(
        &self,
        peer: u16,
        channel: &PeerTlsSession,
    ) -> Result<(), BadCertificate> {
        let peers = self.shared.peers();
        let named = peers.iter().filter(|known| known.server == peer);
        let Some(within) = self.shared.credentials.get().within(channel, named) else {
            return Ok(());
        };
        // An unlisted server has no address to compare with.
        let is_new = peers.iter().all(|known| known.server != peer);
        if within.vouched?.contains(&peer) || is_new {
            Ok(())
        } else {
            Err(BadCertificate::Name)
        }
    }

    /// Returns false if a new link with process `run` must be dropped. Otherwise it is in use from
    /// now on, and `peer` is not dialled.
    pub(crate) fn take_link(&self, peer: u16, run: u128) -> bool {
        let mut conflicts = self.shared.conflicts();
        if conflicts.holders.verdict(peer, run).is_some() {
            return false;
        }
        conflicts.holders.on_link_up(peer, run);
        drop(conflicts);
        self.shared.notify_dialler(peer, DiallerEvent::Linked);
        true
    }

    /// Passes on when each open link last received bytes. Returns the peers that have a duplicate,
    /// each with the duplicate's address, or `None` if this process is the duplicate and must close
    /// its links.
    pub(crate) fn review_ids(
        &self,
        is_serving: bool,
        received: impl ExactSizeIterator<Item = (u16, u64)>,
        now_ms: u64,
    ) -> Option<Vec<(u16, IpAddr)>> {
        let mut conflicts = self.shared.conflicts();
        conflicts.tick(self.shared.server, is_serving, received, now_ms);
        (!conflicts.standby.is_active()).then(|| conflicts.holders.conflicts().collect())
    }

    /// Handles a peer's notice that it rejects a second process with this server's id.
    pub(crate) fn on_duplicate_notice(&self, address: IpAddr) {
        self.shared.conflicts().on_notice(address);
    }

    pub(crate) fn id_conflict(&self) -> Option<DuplicateId> {
        self.shared.conflicts().duplicate(self.shared.server)
    }

    pub(crate) fn secret_fingerprints(&self) -> Option<SecretFingerprints> {
        self.shared.credentials.fingerprints()
    }

    /// Returns the running peers with which the handshake fails.
    pub(crate) fn refusals(&self) -> Vec<RefusedPeer> {
        let mut refusals = self.shared.refusals();
        refusals.retain(|_, (_, at)| at.elapsed() < REFUSAL_KEPT);
        refusals
            .iter()
            .map(|(peer, (why, _))| RefusedPeer::new(*peer, *why))
            .collect()
    }

    /// Reports that the link with `peer` is closed, so that it is dialled again.
    pub(crate) fn lost(&self, peer: u16) {
        self.shared.conflicts().holders.on_link_down(peer);
        self.shared.notify_dialler(peer, DiallerEvent::Lost);
    }
}

impl Drop for PeerConnector {
    /// Waits for the listeners only. Each dialler exits by itself after its current attempt.
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::Release);
        self.shared
            .diallers
            .lock()
            .expect("lock is not poisoned")
            .clear();
        for listener in &self.listeners {
            listener.interrupt();
        }
        for listening in self.listening.drain(..) {
            // The thread returns no result.
            let _ = listening.join();
        }
    }
}

#[cfg(test)]
mod tests;
