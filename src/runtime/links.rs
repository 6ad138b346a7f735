//! Connections between servers come about here, on plain threads beside the cores: one listens, and one dials each other server.
//! The one with the lower id of two is refused, which tells the other to dial it at once: so they have one connection, and a server that
//! starts waits for nobody. What comes out is a [`Link`], its other end known and its keys made;
//! from then on it belongs to the pipeline's core. Names are resolved on every attempt: addresses change.
//!
//! ```text
//! listen ── accept ── Handshake, one short-lived thread each ──┐
//! dial, one per peer ── resolve, connect, Handshake ───────────┴──> established(Link)
//!   ^── the link is lost, after 10 to 250 ms ──┘
//! ```
//! Without a secret and certificates nothing but loopback is talked to, whatever the configuration says. Refuses to send or read
//! anything after the handshake.

mod admission;
mod complaints;
mod credentials;
mod dial;
mod discovery;
mod listen;
mod shake;

use super::listener::{ListenError, Listener};
use crate::members::Member;
use crate::peer::{Introduction, SessionKeys};
use crate::tls::{BadCertificate, Channel};
use crate::wire::version;
use admission::Roster;
pub(crate) use admission::{LinkAdmission, ReplicationView};
pub use complaints::{About, Complaints, Kind};
pub use credentials::{Credentials, Current};
use dial::Word;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// What a handshake takes, at most: both ends are on one network.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection whose other end is known.
pub struct Link {
    pub peer: u16,
    pub socket: OwnedFd,
    pub keys: SessionKeys,
    /// What everything goes through; None: it goes in plain text.
    pub tls: Option<Box<Channel>>,
    /// Of the peer: different at every start of it.
    pub incarnation: u128,
    /// That the peer belongs to, as it says.
    pub cluster: u128,
    /// The newest version that the peer reads.
    pub version: u16,
}

/// Where another server is: in one of these places, names or addresses and ports. There is one at least.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerAddress {
    pub server: u16,
    pub places: Vec<(String, u16)>,
}

impl From<&Member> for PeerAddress {
    fn from(server: &Member) -> PeerAddress {
        PeerAddress { server: server.id, places: server.places().map(|(host, port)| (host.to_owned(), port)).collect() }
    }
}

/// What links are made from.
pub struct LinksConfig {
    pub server: u16,
    pub incarnation: u128,
    /// One address at least.
    pub listen: Vec<SocketAddr>,
    /// All other servers of the ensemble.
    pub peers: Vec<PeerAddress>,
    /// If they do not authenticate, only servers on this machine are talked to.
    pub credentials: Arc<Current>,
    /// Servers that are not among the peers may join.
    pub takes_new: bool,
    /// A link on which nothing was heard for so long is closed.
    pub silence_ms: u64,
}

/// Why there can be no links.
#[derive(Debug, thiserror::Error)]
pub enum LinksError {
    #[error("servers of this ensemble cannot be listened to: {0} is taken: another process listens there (`ss -ltnp` shows which)")]
    Taken(SocketAddr),
    #[error("servers of this ensemble cannot be listened to: {0}")]
    Listen(ListenError),
    #[error(
        "{0} can be reached from other machines, and there is neither a secret nor a certificate: set peerSecretFile, the same on all servers"
    )]
    NoSecret(SocketAddr),
    #[error("a thread for links between servers cannot be started: {0}")]
    Thread(io::Error),
}

/// What handshakes say of this server.
pub struct Identity(Mutex<Standing>);

/// What is on the medium now.
#[derive(Clone, Copy)]
pub struct Standing {
    /// Changes when the server takes on a cluster.
    pub cluster: u128,
    pub has_history: bool,
    /// That its ensemble uses.
    pub version: u16,
}

impl Identity {
    pub fn new(standing: Standing) -> Identity {
        Identity(Mutex::new(standing))
    }

    pub fn set(&self, standing: Standing) {
        *self.0.lock().expect("no panic under this lock") = standing;
    }

    pub(super) fn get(&self) -> Standing {
        *self.0.lock().expect("no panic under this lock")
    }
}

/// What all threads know.
struct Shared {
    server: u16,
    incarnation: u128,
    roster: Mutex<Roster>,
    /// The servers that are dialled and accepted, derived from the roster.
    peers: Mutex<Arc<Vec<PeerAddress>>>,
    /// Held by the thread that is asking peers for their membership.
    discovery: Mutex<()>,
    takes_new: bool,
    credentials: Arc<Current>,
    silence: Duration,
    identity: Arc<Identity>,
    established: Box<dyn Fn(Link) + Send + Sync>,
    complaints: Mutex<Complaints>,
    /// By peer: where it is, and the thread that dials it.
    diallers: Mutex<BTreeMap<u16, (PeerAddress, mpsc::Sender<Word>)>>,
    stopped: AtomicBool,
}

impl Shared {
    fn introduction(&self) -> Introduction {
        let Standing { cluster, has_history, version } = self.identity.get();
        Introduction { server: self.server, cluster, has_history, incarnation: self.incarnation, uses: version, reads: version::NEWEST }
    }

    /// The other servers of the ensemble, as far as this one knows.
    fn peers(&self) -> Arc<Vec<PeerAddress>> {
        self.peers.lock().expect("no panic under this lock").clone()
    }

    fn roster(&self) -> MutexGuard<'_, Roster> {
        self.roster.lock().expect("no panic under this lock")
    }

    /// Whether the other end may be talked to at all.
    fn trusts(&self, address: IpAddr) -> bool {
        address.to_canonical().is_loopback() || self.credentials.get().authenticate()
    }

    /// Says what went wrong, unless that was said lately.
    fn complain(&self, about: About, kind: Kind, what: &str) {
        let due = self.complaints.lock().expect("no panic under this lock").is_due(about, kind, Instant::now());
        if due {
            tracing::warn!("no link with {what}");
        }
    }

    fn forget_complaints(&self, about: About) {
        self.complaints.lock().expect("no panic under this lock").forget(about);
    }

    /// Tells the thread that dials this peer, if it still does.
    fn tell(&self, peer: u16, word: Word) {
        if let Some((_, dialler)) = self.diallers.lock().expect("no panic under this lock").get(&peer) {
            // The thread ends when this is dropped, or when the peer dials us.
            let _ = dialler.send(word);
        }
    }

    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Hands a link over, ready to be used.
    fn hand_over(&self, stream: TcpStream, established: crate::peer::Established, tls: Option<Channel>) {
        let peer = established.peer;
        self.forget_complaints(About::Server(peer.server));
        if self.is_stopped() {
            return;
        }
        // The timeouts of the handshake end with it. It fails only on a socket that is broken, which its user will see.
        let _ = stream.set_read_timeout(None).and(stream.set_write_timeout(None));
        (self.established)(Link {
            peer: peer.server,
            socket: stream.into(),
            keys: established.keys,
            tls: tls.map(Box::new),
            incarnation: peer.incarnation,
            cluster: peer.cluster,
            version: peer.reads,
        });
    }
}

/// Links as they come; when it is dropped no more come. See the module heading.
pub struct Links {
    shared: Arc<Shared>,
    listeners: Vec<Arc<Listener>>,
    listening: Vec<thread::JoinHandle<()>>,
}

impl Links {
    /// Listens, and dials. `established` is called on any thread; a link for a peer that has one
    /// replaces it: that peer has started again, or has given the old one up.
    pub fn start(
        config: LinksConfig,
        identity: Arc<Identity>,
        established: impl Fn(Link) + Send + Sync + 'static,
    ) -> Result<Links, LinksError> {
        let exposed = config.listen.iter().find(|address| !address.ip().to_canonical().is_loopback());
        if let Some(exposed) = exposed.filter(|_| !config.credentials.get().authenticate()) {
            return Err(LinksError::NoSecret(*exposed));
        }
        let refused = |error| match error {
            ListenError::Taken(address) => LinksError::Taken(address),
            other => LinksError::Listen(other),
        };
        let listener = |address: &SocketAddr| {
            let listener = Listener::bind(*address)?;
            listener.listen(listen::BACKLOG)?;
            Ok(Arc::new(listener))
        };
        let listeners = config.listen.iter().map(listener).collect::<Result<Vec<_>, _>>().map_err(refused)?;
        let shared = Arc::new(Shared {
            server: config.server,
            incarnation: config.incarnation,
            roster: Mutex::default(),
            peers: Mutex::default(),
            discovery: Mutex::default(),
            takes_new: config.takes_new,
            credentials: config.credentials,
            silence: Duration::from_millis(config.silence_ms),
            identity,
            established: Box::new(established),
            complaints: Mutex::default(),
            diallers: Mutex::default(),
            stopped: AtomicBool::new(false),
        });
        let mut links = Links { shared: shared.clone(), listeners, listening: Vec::new() };
        for listener in &links.listeners {
            links.listening.push(listen::spawn(shared.clone(), listener.clone()).map_err(LinksError::Thread)?);
        }
        links.keep(config.peers, |_| false).map_err(LinksError::Thread)?;
        Ok(links)
    }

    /// These are the other servers from now on. Links that are there stay; who left is not dialled any more. `has_link`: with whom
    /// there is one now.
    pub fn keep(&self, peers: Vec<PeerAddress>, has_link: impl Fn(u16) -> bool) -> io::Result<()> {
        self.shared.roster().set_members(peers);
        self.apply_roster(has_link)
    }

    /// Passes the replication state to the roster. Returns true if the certificates of open links must be verified again.
    pub(crate) fn update_roster(&self, view: &ReplicationView<'_>, has_link: impl Fn(u16) -> bool) -> bool {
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
        if self.shared.credentials.get().are_certificates_only() { LinkAdmission::Provisional } else { LinkAdmission::Confirmed }
    }

    /// Returns true if `peer` is in the roster and presented a certificate for its address.
    pub(crate) fn is_listed(&self, peer: u16, channel: Option<&Channel>) -> bool {
        self.shared.peers().iter().any(|known| known.server == peer)
            && channel.is_some_and(|channel| self.judge_again(peer, channel).is_ok())
    }

    /// Derives the peers from the roster, and starts and stops diallers to match.
    fn apply_roster(&self, has_link: impl Fn(u16) -> bool) -> io::Result<()> {
        // With other credentials, servers outside the committed membership are accepted when they dial.
        let peers = match self.shared.credentials.get().are_certificates_only() {
            true => self.shared.roster().peers(self.shared.server),
            false => self.shared.roster().members().to_vec(),
        };
        *self.shared.peers.lock().expect("no panic under this lock") = Arc::new(peers.clone());
        let mut diallers = self.shared.diallers.lock().expect("no panic under this lock");
        diallers.retain(|_, (address, _)| peers.contains(address));
        for peer in peers {
            if let Entry::Vacant(vacant) = diallers.entry(peer.server) {
                let dialler = dial::spawn(self.shared.clone(), peer.clone(), has_link(peer.server))?;
                vacant.insert((peer, dialler));
            }
        }
        Ok(())
    }

    /// Where it listens first, the port chosen by the kernel included.
    pub fn address(&self) -> SocketAddr {
        self.listeners[0].address()
    }

    pub fn silence_ms(&self) -> u64 {
        self.shared.silence.as_millis() as u64
    }

    /// Whether certificates or the secret have changed since `judged`, which is what is now after this.
    pub fn have_changed(&self, judged: &mut Option<Arc<Credentials>>) -> bool {
        let now = self.shared.credentials.get();
        let before = judged.replace(now.clone());
        before.is_some_and(|before| !Arc::ptr_eq(&before, &now))
    }

    /// Whether the other end of a link would still be taken for `peer` by its certificate.
    pub fn judge_again(&self, peer: u16, channel: &Channel) -> Result<(), BadCertificate> {
        let peers = self.shared.peers();
        let named = peers.iter().filter(|known| known.server == peer);
        let Some(within) = self.shared.credentials.get().within(channel, named) else { return Ok(()) };
        // Where a server that is not in the list yet should be nobody has said.
        let is_new = peers.iter().all(|known| known.server != peer);
        if within.vouched?.contains(&peer) || is_new { Ok(()) } else { Err(BadCertificate::Name) }
    }

    /// The link with `peer` is gone: it is dialled again, if that is ours to do.
    pub fn lost(&self, peer: u16) {
        self.shared.tell(peer, Word::Lost);
    }
}

impl Drop for Links {
    /// Diallers end by themselves, at the latest when the attempt they are in does.
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::Release);
        self.shared.diallers.lock().expect("no panic under this lock").clear();
        self.listeners.iter().for_each(|listener| listener.interrupt());
        for listening in self.listening.drain(..) {
            // It has nothing to say but that it is over.
            let _ = listening.join();
        }
    }
}

#[cfg(test)]
mod tests;
