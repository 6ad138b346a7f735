//! Connection to the old ensemble's leader. Finds the leader, moves bytes between its peer port and
//! the [`ZkFollower`] state machine, and reconnects when the connection ends. All protocol
//! decisions are the state machine's.

use super::old::{OldEnsemble, client_address, host_and_port};
use super::status::ShadowStatus;
use falconer_runtime::survey;
use falconer_wire::members::Member;
use falconer_zookeeper::{
    CutoverState, TakeoverMarker, ZkFollower, ZkInput, ZkLeaderPacket, ZkLinkError, ZkLinkPhase,
    ZkReadError, ZkReadErrorKind, ZkTreeLease, packet, read_streamed,
};
use std::cmp::Reverse;
use std::convert::Infallible;
use std::io::{self, Error, ErrorKind, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

/// Base of the server ids used towards ZooKeeper. Voter ids are lower; using one would make this
/// server's acks count towards the quorum.
const LEARNER_ID_BASE: i64 = 1 << 32;
/// Connect and handshake timeout. A non-leader refuses immediately; a hung server accepts and stays
/// silent.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay between passes over the old voters.
const DIAL_PAUSE: Duration = Duration::from_millis(50);
/// Maximum backoff for a server that accepts connections but does not respond as a leader.
const DIAL_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Read timeout during initial synchronization, in ticks of the old ensemble.
const CATCH_UP_TICKS: u32 = 20;
/// Read timeout while following, in ticks. The leader pings every half tick.
const SILENT_TICKS: u32 = 2;

/// Time allowed for the leader to commit a checkpoint's marker.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(30);
/// Time allowed for the other markers, in ticks. A leader takes one tick to notice that it has lost
/// its quorum.
const MARKER_TICKS: u32 = 2;

/// Reason why the connection to the leader ended.
#[derive(Debug, thiserror::Error)]
enum ZkLeaderLinkEnd {
    #[error(transparent)]
    Broken(#[from] ZkLinkError),
    #[error("the connection was closed or timed out")]
    Gone,
    #[error("the new servers have taken over")]
    Stopped,
    #[error(transparent)]
    Io(#[from] Error),
}

impl From<ZkReadError> for ZkLeaderLinkEnd {
    fn from(damage: ZkReadError) -> ZkLeaderLinkEnd {
        if matches!(
            damage.fault,
            ZkReadErrorKind::Early | ZkReadErrorKind::Unreadable(_)
        ) {
            ZkLeaderLinkEnd::Gone
        } else {
            ZkLeaderLinkEnd::Broken(damage.into())
        }
    }
}

/// Replication state, shared with the threads that serve control requests and relay clients.
pub(super) struct ZkLeaderLink {
    old: OldEnsemble,
    /// Id of this new server.
    server: u16,
    inner: Mutex<ZkLeaderLinkState>,
    /// Notified when a marker arrives, the connection ends, or following resumes or stops.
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
    /// True once the new servers have taken over.
    stopped: bool,
}

impl ZkLeaderLink {
    /// A server that has already committed to serving starts as `handed_over`.
    pub(super) fn new(old: OldEnsemble, server: u16, handed_over: bool) -> ZkLeaderLink {
        let inner = ZkLeaderLinkState {
            follower: ZkFollower::default(),
            socket: None,
            leader: None,
            last_received: Instant::now(),
            last_error: None,
            handed_over,
            stopped: false,
        };
        ZkLeaderLink {
            old,
            server,
            inner: Mutex::new(inner),
            changed: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, ZkLeaderLinkState> {
        self.inner.lock().expect("the link lock is not poisoned")
    }

    fn tick(&self) -> Duration {
        Duration::from_millis(self.old.tick_ms)
    }

    /// Follows the current leader of the old ensemble until [`ZkLeaderLink::stop`].
    pub(super) fn run(&self) {
        let mut voters: Vec<(&Member, DialBackoff)> = self
            .old
            .voters()
            .map(|server| (server, DialBackoff::new(Instant::now())))
            .collect();
        loop {
            thread::sleep(DIAL_PAUSE);
            for (server, backoff) in &mut voters {
                // After a hand-over, wait until the switch attempt is released.
                let is_paused = |inner: &mut ZkLeaderLinkState| !inner.stopped && inner.handed_over;
                if self
                    .changed
                    .wait_while(self.lock(), is_paused)
                    .expect("the link lock is not poisoned")
                    .stopped
                {
                    return;
                }
                if !backoff.is_due(Instant::now()) {
                    continue;
                }
                // A non-leader refuses the connection without logging it.
                let Ok(socket) = connect(server) else {
                    continue;
                };
                if self.is_past_barrier() {
                    self.revoke_barrier_if_leader(&socket);
                    continue;
                }
                let Err(end) = self.follow(server, &socket);
                let has_led = self.on_disconnect(server, &end);
                backoff.note(has_led, Instant::now());
            }
        }
    }

    fn is_past_barrier(&self) -> bool {
        let inner = self.lock();
        inner.handed_over || inner.follower.barrier().is_some()
    }

    /// A server sends its epoch only once a quorum follows it. After the barrier's link has ended,
    /// such a leader could commit writes unseen.
    fn revoke_barrier_if_leader(&self, mut socket: &TcpStream) {
        let mut greeting = Vec::new();
        packet::follower_info(self.learner_id(), 0, &mut greeting);
        if socket.write_all(&greeting).is_ok()
            && let Ok(ZkLeaderPacket::LeaderInfo { epoch }) =
                ZkLeaderPacket::read(&mut ZkInput::new(socket))
        {
            tracing::warn!(epoch, "ZooKeeper has a leader after the barrier");
            self.lock().follower.revoke_barrier();
        }
    }

    fn learner_id(&self) -> i64 {
        LEARNER_ID_BASE + i64::from(self.server)
    }

    /// Cleans up after a connection ends, and returns true if the server had acted as leader.
    fn on_disconnect(&self, server: &Member, end: &ZkLeaderLinkEnd) -> bool {
        let mut inner = self.lock();
        let has_led = inner.socket.take().is_some();
        let name = format!("server {} ({})", server.id, server.host);
        if has_led {
            tracing::warn!(
                peer = server.id,
                address = %server.host,
                error = %end,
                "connection to the ZooKeeper leader ended"
            );
            inner.last_error = Some(end.to_string());
        } else {
            inner.last_error = Some(format!(
                "old {name} accepts connections but does not respond; it may require TLS or SASL: \
                 {end}"
            ));
        }
        if inner.follower.barrier().is_none() {
            inner.follower.hang_up();
        }
        if matches!(end, ZkLeaderLinkEnd::Broken(broken) if broken.needs_new_copy()) {
            tracing::error!("discarding the replicated data and starting a new copy");
            inner.follower = ZkFollower::default();
        }
        self.changed.notify_all();
        has_led
    }

    /// Follows `server` until the connection ends.
    fn follow(
        &self,
        server: &Member,
        mut socket: &TcpStream,
    ) -> Result<Infallible, ZkLeaderLinkEnd> {
        let mut input = ZkInput::new(socket.try_clone()?);
        let mut inner = self.lock();
        inner.follower.dial(self.learner_id());
        socket.write_all(&inner.follower.outgoing())?;
        drop(inner);
        loop {
            let packet = ZkLeaderPacket::read(&mut input)?;
            let mut inner = self.lock();
            if inner.stopped {
                return Err(ZkLeaderLinkEnd::Stopped);
            }
            let before = inner.follower.phase();
            let markers = inner.follower.markers_seen();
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
            if inner.follower.markers_seen() != markers {
                self.changed.notify_all();
            }
            if input.is_drained() {
                let sent = socket.write_all(&inner.follower.outgoing());
                // After the barrier, the last packets of a stopped leader must still be read.
                if inner.follower.barrier().is_none() {
                    sent?;
                }
            }
        }
    }

    /// Updates the read timeout and status after the follower changes phase.
    fn on_phase_change(
        &self,
        inner: &mut ZkLeaderLinkState,
        server: &Member,
        socket: &TcpStream,
    ) -> io::Result<()> {
        let tick = self.tick();
        match inner.follower.phase() {
            ZkLinkPhase::CatchingUp => {
                inner.socket = Some(socket.try_clone()?);
                inner.leader = Some(server.id);
                socket.set_read_timeout(Some(tick * CATCH_UP_TICKS))
            }
            ZkLinkPhase::Following => {
                inner.last_error = None;
                let epoch = inner.follower.epoch();
                let committed = inner.follower.committed();
                tracing::info!(
                    peer = server.id,
                    address = %server.host,
                    epoch,
                    zxid = %committed,
                    "following the ZooKeeper leader"
                );
                socket.set_read_timeout(Some(tick * SILENT_TICKS))
            }
            ZkLinkPhase::Apart | ZkLinkPhase::Greeting => Ok(()),
        }
    }

    // ---- Called from other threads

    pub(super) fn old(&self) -> &OldEnsemble {
        &self.old
    }

    pub(super) fn leader(&self) -> Option<u16> {
        self.lock().leader
    }

    pub(super) fn is_following(&self) -> bool {
        self.lock().follower.phase() == ZkLinkPhase::Following
    }

    /// Runs `action`, which must be brief, because the connection waits for it.
    pub(super) fn with_follower<T>(&self, action: impl FnOnce(&mut ZkFollower) -> T) -> T {
        action(&mut self.lock().follower)
    }

    pub(super) fn status(&self, cutover: CutoverState, client_port: u16) -> ShadowStatus {
        let inner = self.lock();
        let follower = &inner.follower;
        ShadowStatus {
            cutover,
            phase: follower.phase(),
            leader: inner.leader,
            epoch: follower.epoch(),
            committed: follower.applied(),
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
            client_port,
        }
    }

    /// Sends a marker request to the old leader, and waits until `arrived` returns a result. Every
    /// new server sends each marker, so that none depends on another.
    fn send_marker<T>(
        &self,
        request: &[u8],
        timeout: Duration,
        arrived: impl Fn(&mut ZkFollower) -> Result<Option<T>, &'static str>,
    ) -> Result<T, &'static str> {
        let deadline = Instant::now() + timeout;
        let mut inner = self.lock();
        let mut unsent = Some(request);
        loop {
            if let Some(result) = arrived(&mut inner.follower)? {
                return Ok(result);
            }
            if let (Some(request), Some(mut socket)) = (unsent.take(), inner.socket.as_ref()) {
                // A failed write ends the connection, which `arrived` reports. Another server's
                // marker may still arrive before that.
                let _ = socket.write_all(request);
            }
            let left = deadline
                .checked_duration_since(Instant::now())
                .ok_or("the old leader did not respond")?;
            inner = self
                .changed
                .wait_timeout(inner, left)
                .expect("the link lock is not poisoned")
                .0;
        }
    }

    /// Returns the tree at the attempt's checkpoint.
    pub(super) fn reach_checkpoint(&self, attempt: i64) -> Result<ZkTreeLease, &'static str> {
        self.send_marker(
            &ZkFollower::checkpoint_request(attempt),
            CHECKPOINT_TIMEOUT,
            |follower| follower.checkpoint_tree(attempt),
        )
    }

    /// Waits until the marker has arrived. Fails if this server could not take over after it.
    pub(super) fn mark(&self, mark: TakeoverMarker, attempt: i64) -> Result<(), &'static str> {
        self.send_marker(
            &mark.request(attempt),
            self.tick() * MARKER_TICKS,
            |follower| {
                follower.check_log(attempt)?;
                let seen = if mark == TakeoverMarker::Proof {
                    follower.proof()
                } else {
                    follower.barrier().map(|barrier| barrier.attempt)
                };
                Ok((seen == Some(attempt)).then_some(()))
            },
        )
    }

    /// Hands over the state at this attempt's barrier. Following pauses until
    /// [`ZkLeaderLink::resume`].
    pub(super) fn hand_over(&self, attempt: i64) -> Result<ZkFollower, &'static str> {
        // Until the link has ended, a commit of the barrier may be on its way.
        let is_linked = |inner: &mut ZkLeaderLinkState| {
            inner.socket.is_some() && inner.follower.barrier().is_some()
        };
        let (mut inner, wait) = self
            .changed
            .wait_timeout_while(self.lock(), self.tick() * (SILENT_TICKS + 1), is_linked)
            .expect("the link lock is not poisoned");
        if wait.timed_out() {
            return Err("the old leader is still running");
        }
        inner.follower.check_log(attempt)?;
        if inner
            .follower
            .barrier()
            .is_none_or(|barrier| barrier.attempt != attempt)
        {
            return Err("the cutover barrier has not been received");
        }
        inner.handed_over = true;
        Ok(std::mem::take(&mut inner.follower))
    }

    /// Ends the current attempt, if any, and resumes following.
    pub(super) fn resume(&self) {
        let mut inner = self.lock();
        if let (Some(_), Some(socket)) = (inner.follower.barrier(), &inner.socket) {
            // This link has skipped the proposals after the barrier. It may have ended already.
            let _ = socket.shutdown(Shutdown::Both);
        }
        inner.follower.end_attempt();
        inner.handed_over = false;
        self.changed.notify_all();
    }

    /// Stops following for good, and frees the copy of the tree if it was not handed over.
    pub(super) fn stop(&self) {
        let mut inner = self.lock();
        inner.stopped = true;
        let follower = std::mem::take(&mut inner.follower);
        thread::spawn(move || drop(follower));
        self.changed.notify_all();
    }

    /// Returns the old servers' ids and client addresses. Those that a switch leaves serving longest
    /// come first. There are none while the leader or the tree's ACLs are unknown.
    pub(super) fn client_addresses(&self) -> Vec<(u16, String)> {
        if !self.is_following() {
            return Vec::new();
        }
        let leader = self.leader();
        let is_leader = |server: &Member| Some(server.id) == leader;
        let mut servers: Vec<&Member> = self.old.members.servers().iter().collect();
        if self.old.settings.text("leaderServes") == Some("no") {
            servers.retain(|server| !is_leader(server));
        }
        servers.sort_by_key(|server| Reverse((is_leader(server), server.observer, server.id)));
        servers
            .into_iter()
            .filter_map(|server| Some((server.id, client_address(server)?)))
            .collect()
    }
}

/// Exponential backoff for one old server. Each failed handshake adds lines to that server's log,
/// so the delay doubles every time.
struct DialBackoff {
    pause: Duration,
    next: Instant,
}

impl DialBackoff {
    fn new(now: Instant) -> DialBackoff {
        DialBackoff {
            pause: DIAL_PAUSE,
            next: now,
        }
    }

    fn is_due(&self, now: Instant) -> bool {
        now >= self.next
    }

    /// Schedules the next attempt after a connection has ended.
    fn note(&mut self, has_led: bool, now: Instant) {
        self.pause = if has_led {
            DIAL_PAUSE
        } else {
            (self.pause * 2).min(DIAL_PAUSE_MAX)
        };
        self.next = now + self.pause;
    }
}

/// Connects to the first of the server's peer addresses that accepts.
fn connect(server: &Member) -> io::Result<TcpStream> {
    let socket = server
        .places()
        .find_map(|(host, port)| survey::connect(&host_and_port(host, port), DIAL_TIMEOUT).ok())
        .ok_or(ErrorKind::NotConnected)?;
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
    fn a_silent_server_is_dialed_less_and_less_often() {
        let begin = Instant::now();
        let mut backoff = DialBackoff::new(begin);
        let mut dialed = 0;
        for now in (0..10_000).map(|ms| begin + Duration::from_millis(ms)) {
            if backoff.is_due(now) {
                dialed += 1;
                backoff.note(false, now);
            }
        }
        assert!(dialed < 10, "{dialed} times in 10 s");
        backoff.note(true, begin);
        assert!(backoff.is_due(begin + DIAL_PAUSE));
    }
}
