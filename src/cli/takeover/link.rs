//! Connection to the old ensemble's leader. Finds the leader, moves bytes between its peer port and the [`ZkFollower`] state machine, and
//! reconnects when the connection ends. All protocol decisions are the state machine's.

use super::old::OldEnsemble;
use super::standing::ShadowStatus;
use falconer_core::zookeeper::{
    CutoverState, TakeoverMarker, ZkFollower, ZkInput, ZkLeaderPacket, ZkLinkError, ZkLinkPhase, ZkReadError, ZkReadErrorKind,
    read_streamed,
};
use falconer_runtime::config::Config;
use falconer_wire::members::Member;
use std::convert::Infallible;
use std::io::{self, Error, ErrorKind, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

/// Base of the server ids used towards ZooKeeper. Voter ids end at 255; using one would make this server's acks count towards the quorum.
const LEARNER_ID_BASE: i64 = 1 << 32;
/// Connect and handshake timeout. A non-leader refuses immediately; a hung server accepts and stays silent.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay between passes over the old voters.
const DIAL_PAUSE: Duration = Duration::from_millis(50);
/// Maximum backoff for a server that accepts connections but does not respond as a leader.
const DIAL_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Read timeout during initial synchronization, in ticks of the old ensemble.
const CATCH_UP_TICKS: u32 = 20;
/// Read timeout while following, in ticks. The leader pings every half tick.
const SILENT_TICKS: u32 = 2;

/// Reason why the connection to the leader ended.
#[derive(Debug, thiserror::Error)]
enum ZkLeaderLinkEnd {
    #[error(transparent)]
    Broken(#[from] ZkLinkError),
    #[error("the connection was closed or timed out")]
    Gone,
    #[error("the cutover barrier was reached")]
    Barrier,
    #[error(transparent)]
    Io(#[from] Error),
}

impl From<ZkReadError> for ZkLeaderLinkEnd {
    fn from(damage: ZkReadError) -> ZkLeaderLinkEnd {
        if matches!(damage.fault, ZkReadErrorKind::Early | ZkReadErrorKind::Unreadable(_)) {
            ZkLeaderLinkEnd::Gone
        } else {
            ZkLeaderLinkEnd::Broken(damage.into())
        }
    }
}

/// Replication state, shared with the threads that serve control requests and relay clients.
pub struct ZkLeaderLink {
    old: OldEnsemble,
    /// Id of this new server.
    server: u16,
    client_port: u16,
    /// Settings of this server that would break the old ensemble's clients.
    incompatibilities: Vec<String>,
    inner: Mutex<ZkLeaderLinkState>,
    changed: Condvar,
}

struct ZkLeaderLinkState {
    follower: ZkFollower,
    socket: Option<TcpStream>,
    /// The old server that is, or was last, followed.
    leader: Option<u16>,
    last_received: Instant,
    last_error: Option<String>,
    /// True after the replicated state has been handed over; following is paused.
    handed_over: bool,
}

impl ZkLeaderLink {
    /// `config` is the configuration of this new server.
    pub fn new(old: OldEnsemble, config: &Config) -> ZkLeaderLink {
        let inner = ZkLeaderLinkState {
            follower: ZkFollower::default(),
            socket: None,
            leader: None,
            last_received: Instant::now(),
            last_error: None,
            handed_over: false,
        };
        let (server, client_port, losses) = (config.server.id, config.client.port, old.losses(config));
        ZkLeaderLink { old, server, client_port, incompatibilities: losses, inner: Mutex::new(inner), changed: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, ZkLeaderLinkState> {
        self.inner.lock().expect("the link lock is not poisoned")
    }

    /// Follows the current leader of the old ensemble. Never returns.
    pub fn run(&self) -> ! {
        let mut doors: Vec<(&Member, DialBackoff)> = self.old.voters().map(|server| (server, DialBackoff::new(Instant::now()))).collect();
        loop {
            thread::sleep(DIAL_PAUSE);
            for (server, pace) in &mut doors {
                if !pace.is_due(Instant::now()) {
                    continue;
                }
                // A non-leader refuses the connection without logging it.
                let Ok(socket) = connect(server) else { continue };
                let Err(end) = self.follow(server, &socket);
                let has_led = self.on_disconnect(server, &end);
                pace.note(has_led, Instant::now());
            }
        }
    }

    /// Cleans up after a connection ends, and returns true if the server had acted as leader. After a barrier, blocks until the switch
    /// attempt is released.
    fn on_disconnect(&self, server: &Member, end: &ZkLeaderLinkEnd) -> bool {
        let mut inner = self.lock();
        inner.socket = None;
        let has_led = inner.follower.phase() > ZkLinkPhase::Greeting;
        let name = format!("server {} ({})", server.id, server.host);
        if has_led {
            tracing::warn!(peer = server.id, address = %server.host, error = %end, "connection to the ZooKeeper leader ended");
            inner.last_error = Some(end.to_string());
        } else {
            inner.last_error = Some(format!("old {name} accepts connections but does not respond; it may require TLS or SASL: {end}"));
        }
        if inner.follower.barrier().is_none() {
            inner.follower.hang_up();
        }
        if matches!(end, ZkLeaderLinkEnd::Broken(broken) if broken.needs_new_copy()) {
            tracing::error!("discarding the replicated data and starting a new copy");
            inner.follower = ZkFollower::default();
        }
        let ended = |inner: &mut ZkLeaderLinkState| inner.handed_over || inner.follower.barrier().is_some();
        drop(self.changed.wait_while(inner, ended).expect("the link lock is not poisoned"));
        has_led
    }

    /// Follows `server` until the connection ends or a barrier is reached.
    fn follow(&self, server: &Member, mut socket: &TcpStream) -> Result<Infallible, ZkLeaderLinkEnd> {
        let mut input = ZkInput::new(socket.try_clone()?);
        let mut inner = self.lock();
        inner.follower.dial(LEARNER_ID_BASE + i64::from(self.server));
        socket.write_all(&inner.follower.outgoing())?;
        drop(inner);
        loop {
            let packet = ZkLeaderPacket::read(&mut input)?;
            let mut inner = self.lock();
            let before = inner.follower.phase();
            if let Some(zxid) = inner.follower.take(packet)? {
                drop(inner);
                let tree = read_streamed(&mut input)?;
                inner = self.lock();
                inner.follower.install(tree, zxid);
            }
            inner.last_received = Instant::now();
            if inner.follower.phase() != before {
                self.on_phase_change(&mut inner, server, socket)?;
            }
            if input.is_drained() {
                socket.write_all(&inner.follower.outgoing())?;
            }
            if inner.follower.barrier().is_some() {
                return Err(ZkLeaderLinkEnd::Barrier);
            }
        }
    }

    /// Updates the read timeout and status after the follower changes phase.
    fn on_phase_change(&self, inner: &mut ZkLeaderLinkState, server: &Member, socket: &TcpStream) -> io::Result<()> {
        let tick = Duration::from_millis(self.old.tick_ms);
        match inner.follower.phase() {
            ZkLinkPhase::CatchingUp => {
                (inner.leader, inner.socket) = (Some(server.id), Some(socket.try_clone()?));
                socket.set_read_timeout(Some(tick * CATCH_UP_TICKS))
            }
            ZkLinkPhase::Following => {
                inner.last_error = None;
                let (epoch, committed) = (inner.follower.epoch(), inner.follower.committed());
                tracing::info!(peer = server.id, address = %server.host, epoch, zxid = %committed, "following the ZooKeeper leader");
                socket.set_read_timeout(Some(tick * SILENT_TICKS))
            }
            ZkLinkPhase::Apart | ZkLinkPhase::Greeting => Ok(()),
        }
    }

    // ---- Called from other threads

    /// Returns this server's status, given its cutover state `vow`.
    pub fn standing(&self, vow: CutoverState) -> ShadowStatus {
        let inner = self.lock();
        let follower = &inner.follower;
        ShadowStatus {
            vow,
            phase: follower.phase(),
            leader: inner.leader,
            epoch: follower.epoch(),
            committed: follower.committed(),
            behind: follower.behind(),
            silent_ms: inner.last_received.elapsed().as_millis() as u64,
            checked: follower.checked(),
            digest: follower.tree().digest(),
            nodes: follower.tree().nodes().len(),
            sessions: follower.tree().sessions().len(),
            trouble: inner.last_error.clone(),
            old: self.old.members.to_string(),
            listed: String::from_utf8_lossy(follower.members()).into_owned(),
            tick_ms: self.old.tick_ms,
            client_port: self.client_port,
            losses: self.incompatibilities.clone(),
            proof: follower.proof(),
            barrier: follower.barrier(),
        }
    }

    /// Sends a marker request to the old leader.
    pub fn request(&self, mark: TakeoverMarker, attempt: i64) -> Result<(), String> {
        let inner = self.lock();
        let socket = inner.socket.as_ref().filter(|_| inner.follower.phase() == ZkLinkPhase::Following).ok_or("not following a leader")?;
        { socket }.write_all(&mark.request(attempt)).map_err(|error| error.to_string())
    }

    /// Hands over the state at this attempt's barrier. Following pauses until [`ZkLeaderLink::resume`].
    pub fn take_over(&self, attempt: i64) -> Result<ZkFollower, String> {
        let mut inner = self.lock();
        if inner.follower.barrier().is_none_or(|barrier| barrier.attempt != attempt) {
            return Err("the cutover barrier has not been received".into());
        }
        inner.handed_over = true;
        Ok(std::mem::take(&mut inner.follower))
    }

    /// Ends the current attempt, if any, and resumes following.
    pub fn resume(&self) {
        let mut inner = self.lock();
        inner.follower.end_attempt();
        inner.handed_over = false;
        self.changed.notify_all();
    }

    /// Returns the old servers' client addresses. The leader comes first, because it keeps running until the barrier.
    pub fn client_addresses(&self) -> Vec<(String, u16)> {
        let leader = self.lock().leader;
        let mut servers: Vec<&Member> = self.old.members.servers().iter().collect();
        servers.sort_by_key(|server| Some(server.id) != leader);
        servers.into_iter().filter_map(|server| Some((server.host.clone(), server.client_port?))).collect()
    }
}

/// Exponential backoff for one old server. Each failed handshake adds lines to that server's log, so the delay doubles every time.
struct DialBackoff {
    pause: Duration,
    next: Instant,
}

impl DialBackoff {
    fn new(now: Instant) -> DialBackoff {
        DialBackoff { pause: DIAL_PAUSE, next: now }
    }

    fn is_due(&self, now: Instant) -> bool {
        now >= self.next
    }

    /// Schedules the next attempt after a connection has ended.
    fn note(&mut self, has_led: bool, now: Instant) {
        self.pause = if has_led { DIAL_PAUSE } else { (self.pause * 2).min(DIAL_PAUSE_MAX) };
        self.next = now + self.pause;
    }
}

fn connect(server: &Member) -> io::Result<TcpStream> {
    let address = (server.host.as_str(), server.peer_port).to_socket_addrs()?.next().ok_or(ErrorKind::NotFound)?;
    let socket = TcpStream::connect_timeout(&address, DIAL_TIMEOUT)?;
    // On the same machine, connecting to a closed port can result in a TCP self-connect.
    if socket.local_addr()? == socket.peer_addr()? {
        return Err(ErrorKind::ConnectionRefused.into());
    }
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(DIAL_TIMEOUT))?;
    socket.set_write_timeout(Some(DIAL_TIMEOUT))?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_does_not_answer_is_left_alone() {
        let begin = Instant::now();
        let (mut pace, mut dialed) = (DialBackoff::new(begin), 0);
        for now in (0..10_000).map(|ms| begin + Duration::from_millis(ms)) {
            if pace.is_due(now) {
                dialed += 1;
                pace.note(false, now);
            }
        }
        assert!(dialed < 10, "{dialed} times in 10 s");
        pace.note(true, begin);
        assert!(pace.is_due(begin + DIAL_PAUSE));
    }
}
