//! Drives the established peer links on the pipeline core.
//!
//! Queued messages get a MAC and are sent many per operation. Received frames are verified and
//! delivered with their batch in place. TLS is optional. An idle link sends pings; a silent link is
//! closed so that it is redialled.
//!
//! ```text
//! add ──> Up ── messages in order ──> Down      a link's events follow those of the peer's previous link
//! ```
//!
//! A descriptor is closed only after all operations on it have completed. A link is closed if its
//! send queue exceeds the limit. Under load, large sends run on the `send_thread`.

use crate::peer::links::{LinkAdmission, PeerAddress, PeerConnector, PeerCredentials, PeerLink};
use crate::peer::queries::{IncomingQuery, LinkQueries, QueryAction};
use crate::peer::sealer::SharedSealer;
use crate::peer::send_thread::{SendJob, SendResult, SendThread};
use crate::ring::{IoEvent, IoRing, PIECES_MAX, SocketToken};
use falconer_auth::tls::TlsSessionError;
use falconer_core::pipeline::PeerEvent;
use falconer_wire::limits::PEER_QUEUE_BYTES_MAX;
use falconer_zab::message::EncodedPeerMessage;
use falconer_zab::peer::{
    FrameReceiver, PeerFrame, PeerFrameError, Reassembly, ReceiveBuffers, ReplicationView,
    SendQueue,
};
use slab::Slab;
use socket2::SockRef;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

/// Unsent bytes that the kernel may buffer for a link. Heartbeats cannot overtake these.
const UNSENT_BYTES_MAX: u32 = 128 << 10;
/// The messages of one send. Each may need four buffers.
const SEND_MESSAGES_MAX: usize = PIECES_MAX / 4 - 1;
/// A smaller send costs less than waking the send thread for it.
const THREAD_SEND_BYTES_MIN: usize = 16 << 10;
/// Interval between checks for changed certificates.
const CERTIFICATE_CHECK_INTERVAL_MS: u64 = 1000;
/// Interval between checks for duplicate server ids.
const ID_CHECK_INTERVAL_MS: u64 = 250;
/// Number of pings that an idle link sends per silence timeout.
const PINGS_PER_TIMEOUT: u64 = 4;

struct PeerConn {
    peer: u16,
    admission: LinkAdmission,
    queries: LinkQueries,
    token: SocketToken,
    socket: Arc<OwnedFd>,
    sealer: SharedSealer,
    receiver: FrameReceiver,
    /// The buffer for received TLS records, if the link uses TLS. `receiver` sees only plaintext.
    records: Option<Vec<u8>>,
    queue: SendQueue,
    fragments: Reassembly,
    sending_bytes: usize,
    sending: bool,
    /// The send thread has a job of this link, and may hold the lock of `sealer`.
    is_on_send_thread: bool,
    receiving: bool,
    /// A completed receive that waits for the send thread, because it needs the TLS session.
    deferred_receive: Option<IoEvent>,
    /// False after shutdown, while the link waits for its last completions.
    open: bool,
    /// True once the link's `Up` event was consumed; messages for the peer are then meant for this
    /// link.
    announced: bool,
    /// Number of received messages still in the event queue.
    unread: usize,
    received: bool,
    /// Part of a message has arrived since the pipeline was last told.
    has_partial_message: bool,
    last_received_ms: u64,
    last_sent_ms: u64,
}

/// The established links to all peers.
pub(crate) struct PeerLinkDriver {
    links: PeerConnector,
    conns: Slab<PeerConn>,
    /// Index of each peer's current link.
    current: BTreeMap<u16, usize>,
    generation: u32,
    events: VecDeque<PeerEvent>,
    incoming_queries: Vec<IncomingQuery>,
    last_query_id: u64,
    /// Peers whose `Down` event was consumed in this iteration. Pending effects for the old link
    /// must not reach a new one.
    down_this_iteration: BTreeSet<u16>,
    /// The current link timeout, and the ping interval, which follows the configured one.
    silence_ms: u64,
    ping_ms: u64,
    now_ms: u64,
    /// The credentials that certificates were last verified against.
    verified_with: Option<Arc<PeerCredentials>>,
    next_certificate_check_ms: u64,
    next_id_check_ms: u64,
    send_thread: Option<SendThread>,
    /// Large sends go to `send_thread`.
    is_under_load: bool,
}

impl PeerLinkDriver {
    pub(crate) fn new(links: PeerConnector) -> PeerLinkDriver {
        let silence_ms = links.silence_ms();
        PeerLinkDriver {
            links,
            conns: Slab::new(),
            current: BTreeMap::new(),
            generation: 0,
            events: VecDeque::new(),
            incoming_queries: Vec::new(),
            last_query_id: 0,
            down_this_iteration: BTreeSet::new(),
            silence_ms,
            ping_ms: silence_ms / PINGS_PER_TIMEOUT,
            now_ms: 0,
            verified_with: None,
            next_certificate_check_ms: 0,
            next_id_check_ms: 0,
            send_thread: None,
            is_under_load: false,
        }
    }

    /// Sets the thread for large sends under load. Pass its results to
    /// [`PeerLinkDriver::on_thread_sent`].
    pub(crate) fn set_send_thread(&mut self, thread: SendThread) {
        self.send_thread = Some(thread);
    }

    /// Reports whether this core's time limits the write rate. Otherwise, a thread switch would
    /// only add latency.
    pub(crate) fn set_under_load(&mut self, is_under_load: bool) {
        self.is_under_load = is_under_load;
    }

    // ---- inputs

    /// Adds a link, replacing a previous one with the same process. Drops it if another process has
    /// a link as that peer.
    pub(crate) fn add(&mut self, link: PeerLink) {
        let PeerLink {
            peer,
            version,
            socket,
            keys,
            tls,
            run_id,
            ..
        } = link;
        if !self.links.take_link(peer, run_id) {
            return;
        }
        if let Some(old) = self.current.remove(&peer) {
            self.shut(old, "replaced by a new link");
        }
        tracing::info!(peer, run = format_args!("{run_id:032x}"), "peer link up");
        if let Err(error) = SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX) {
            tracing::debug!(peer, %error, "cannot limit the send buffer of a peer link");
        }
        self.generation = (self.generation + 1) & 0x0fff_ffff;
        let vacant = self.conns.vacant_entry();
        let token = SocketToken {
            slot: vacant.key() as u32,
            generation: self.generation,
        };
        self.current.insert(peer, vacant.key());
        vacant.insert(PeerConn {
            peer,
            admission: self.links.initial_admission(),
            queries: LinkQueries::new(peer),
            token,
            socket: Arc::new(socket),
            records: tls.is_some().then(Vec::new),
            sealer: SharedSealer::new(keys.send, tls),
            receiver: FrameReceiver::new(keys.receive),
            queue: SendQueue::default(),
            fragments: Reassembly::default(),
            sending_bytes: 0,
            sending: false,
            is_on_send_thread: false,
            receiving: false,
            deferred_receive: None,
            open: true,
            announced: false,
            unread: 0,
            received: true,
            has_partial_message: false,
            last_received_ms: self.now_ms,
            last_sent_ms: self.now_ms,
        });
        self.events.push_back(PeerEvent::Up { peer, version });
        // The first messages may have arrived with the end of the TLS handshake.
        if self.conn(token).records.is_some() {
            self.on_received(token, ReceiveBuffers::plain(Vec::new()), 0);
        }
    }

    /// Queues a message for `peer`. Drops it if there is no link or its `Up` event is unconsumed,
    /// since it was meant for an earlier link.
    pub(crate) fn send(&mut self, peer: u16, message: EncodedPeerMessage) {
        self.enqueue(peer, |queue| queue.push(message));
    }

    fn enqueue(&mut self, peer: u16, push: impl FnOnce(&mut SendQueue)) {
        let Some(&index) = self.current.get(&peer) else {
            return;
        };
        let conn = &mut self.conns[index];
        if !conn.announced {
            return;
        }
        push(&mut conn.queue);
        if conn.queue.bytes() + conn.sending_bytes > PEER_QUEUE_BYTES_MAX {
            self.close(index, "send queue is full");
        }
    }

    /// Sends a query to all peers, or the response to a peer's query.
    pub(crate) fn query(&mut self, action: QueryAction) {
        let messages: Vec<_> = match action {
            QueryAction::Ask { command, to } => {
                self.last_query_id += 1;
                let ask = |(peer, index): (&u16, &usize)| {
                    Some((
                        *peer,
                        self.conns[*index]
                            .queries
                            .ask(self.last_query_id, &command, &to)?,
                    ))
                };
                self.current.iter().filter_map(ask).collect()
            }
            QueryAction::Respond { peer, id, text } => self
                .current
                .get(&peer)
                .and_then(|index| Some((peer, self.conns[*index].queries.respond(id, &text)?)))
                .into_iter()
                .collect(),
        };
        for (peer, message) in messages {
            self.enqueue(peer, |queue| queue.push_urgent(message));
        }
    }

    /// Returns the peers that have a link.
    pub(crate) fn linked(&self) -> Vec<u16> {
        self.current.keys().copied().collect()
    }

    /// Takes the queries that peers have sent.
    pub(crate) fn take_queries(&mut self) -> Vec<IncomingQuery> {
        std::mem::take(&mut self.incoming_queries)
    }

    /// Closes the link and discards its unconsumed messages.
    pub(crate) fn disconnect(&mut self, peer: u16, why: &str) {
        let Some(&index) = self.current.get(&peer) else {
            return;
        };
        self.events.retain(|event| {
            event.peer() != peer || matches!(event, PeerEvent::Up { .. } | PeerEvent::Down { .. })
        });
        self.close(index, why);
    }

    /// Handles the completion of an operation on a link.
    pub(crate) fn handle(&mut self, event: IoEvent) {
        match event {
            IoEvent::LinkReceived { token, .. } if self.conn(token).is_tls_in_use() => {
                self.conn(token).deferred_receive = Some(event);
            }
            IoEvent::LinkReceived {
                token,
                room,
                bytes,
                errno,
            } => {
                let conn = self.conn(token);
                conn.receiving = false;
                if !conn.open {
                    return self.release_if_idle(token.slot as usize);
                }
                if errno != 0 || bytes == 0 {
                    return self.close(token.slot as usize, &close_reason(errno));
                }
                conn.received = true;
                self.on_received(token, room, bytes);
            }
            IoEvent::LinkSent { token, errno } => {
                let conn = self.conn(token);
                conn.sending = false;
                conn.sending_bytes = 0;
                match (conn.open, errno) {
                    (false, _) => self.release_if_idle(token.slot as usize),
                    (true, 0) => {}
                    (true, errno) => self.close(token.slot as usize, &close_reason(errno)),
                }
            }
            other => unreachable!("not a link event: {other:?}"),
        }
    }

    /// Completes a send that the send thread has started.
    pub(crate) fn on_thread_sent(&mut self, ring: &mut IoRing, result: SendResult) {
        let SendResult { token, unsent } = result;
        let conn = self.conn(token);
        conn.is_on_send_thread = false;
        // The unfinished send keeps the link from being released here.
        if let Some(event) = conn.deferred_receive.take() {
            self.handle(event);
        }
        if unsent.is_empty() {
            self.handle(IoEvent::LinkSent { token, errno: 0 });
        } else {
            ring.link_send(self.conn(token).socket.as_raw_fd(), token, unsent);
        }
    }

    /// Decodes the `bytes` received into `room` and queues the frames as events.
    fn on_received(&mut self, token: SocketToken, room: ReceiveBuffers, bytes: usize) {
        let mut result = self.conn(token).on_received(room, bytes);
        let conn = &mut self.conns[token.slot as usize];
        while let Some(frame) = conn.receiver.next_frame() {
            let deliver = |frame: PeerFrame| {
                if let Some(address) = LinkQueries::duplicate_in(&frame.fields) {
                    self.links.on_duplicate_notice(address);
                } else if LinkQueries::is_query(&frame.fields) {
                    self.incoming_queries
                        .extend(conn.queries.on_frame(&frame.fields));
                } else {
                    conn.unread += 1;
                    self.events.push_back(PeerEvent::Message {
                        peer: conn.peer,
                        frame,
                    });
                }
            };
            match conn.fragments.on_frame(frame, deliver) {
                Ok(is_whole) => conn.has_partial_message |= !is_whole,
                Err(bad) => {
                    result = Err(bad.into());
                    break;
                }
            }
        }
        if let Err(broken) = result {
            self.close(token.slot as usize, &broken.to_string());
        }
    }

    /// Returns the link of an operation. A link is kept until its last completion.
    fn conn(&mut self, token: SocketToken) -> &mut PeerConn {
        let conn = &mut self.conns[token.slot as usize];
        assert_eq!(conn.token, token, "a link outlives its operations");
        conn
    }

    /// Returns the next event. An `Up` that follows a `Down` of the same peer is held until the
    /// next iteration.
    pub(crate) fn next_peer_event(&mut self) -> Option<PeerEvent> {
        let went_down = &mut self.down_this_iteration;
        let event = self.events.pop_front_if(
            |event| !matches!(event, PeerEvent::Up { peer, .. } if went_down.contains(peer)),
        )?;
        if let PeerEvent::Down { peer, .. } = event {
            went_down.insert(peer);
        }
        if let Some(conn) = self
            .current
            .get(&event.peer())
            .map(|index| &mut self.conns[*index])
        {
            match event {
                PeerEvent::Up { .. } => conn.announced = true,
                // The message may be from the peer's previous link.
                PeerEvent::Message { .. } => conn.unread = conn.unread.saturating_sub(1),
                PeerEvent::Down { .. } => {}
            }
        }
        Some(event)
    }

    /// Returns a peer from which part of a message has arrived since it was last returned.
    pub(crate) fn next_receiving(&mut self) -> Option<u16> {
        self.conns.iter_mut().find_map(|(_, conn)| {
            (std::mem::take(&mut conn.has_partial_message) && conn.open).then_some(conn.peer)
        })
    }

    /// Sets how long a link may receive nothing before it is closed.
    pub(crate) fn set_link_timeout(&mut self, silence_ms: u64) {
        self.silence_ms = silence_ms;
    }

    /// Returns true if there are unconsumed events.
    pub(crate) fn has_pending(&self) -> bool {
        !self.events.is_empty()
    }

    // ---- once per loop iteration

    /// Starts sends and receives, pings idle links and closes silent ones. Call at the end of an
    /// iteration, after events are consumed and messages are queued.
    pub(crate) fn tick(&mut self, ring: &mut IoRing, now_ms: u64) {
        // Time during which this core was stalled does not count as a peer's silence.
        let slept_ms = now_ms.saturating_sub(self.now_ms);
        let forgiven_ms = if slept_ms > self.silence_ms / 2 {
            slept_ms
        } else {
            0
        };
        self.now_ms = now_ms;
        if !self.down_this_iteration.is_empty() {
            self.down_this_iteration.clear();
        }
        // These do not allocate while they are empty.
        let mut silent = Vec::new();
        let mut jobs = Vec::new();
        let send_thread = self.send_thread.as_ref().filter(|_| self.is_under_load);
        for (index, conn) in self.conns.iter_mut().filter(|(_, conn)| conn.open) {
            // A link with unconsumed messages is not being read, so it cannot be silent.
            let is_alive = std::mem::take(&mut conn.received) || conn.unread > 0;
            conn.last_received_ms = if is_alive {
                now_ms
            } else {
                (conn.last_received_ms + forgiven_ms).min(now_ms)
            };
            if now_ms >= conn.last_received_ms + self.silence_ms {
                silent.push(index);
                continue;
            }
            if let Some(messages) = conn.begin_send(now_ms, self.ping_ms) {
                if send_thread.is_some() && conn.sending_bytes >= THREAD_SEND_BYTES_MIN {
                    jobs.push(conn.job_for(messages));
                } else {
                    let pieces = conn.sealer.lock().seal(messages);
                    ring.link_send(conn.socket.as_raw_fd(), conn.token, pieces);
                }
            }
            if !conn.receiving && conn.unread == 0 {
                conn.receiving = true;
                let room = match &mut conn.records {
                    Some(memory) => ReceiveBuffers::plain(std::mem::take(memory)),
                    None => conn.receiver.room(),
                };
                ring.link_receive(conn.socket.as_raw_fd(), conn.token, room);
            }
        }
        if let Some(thread) = send_thread
            && !jobs.is_empty()
        {
            thread.submit(jobs);
        }
        for index in silent {
            self.close(index, "timed out waiting for data");
        }
        if now_ms >= self.next_certificate_check_ms {
            self.next_certificate_check_ms = now_ms + CERTIFICATE_CHECK_INTERVAL_MS;
            if self.links.have_changed(&mut self.verified_with) {
                self.reverify_certificates();
            }
        }
    }

    /// Closes the links of peers that are not admitted. Must run before [`PeerLinkDriver::tick`]
    /// sends them what is queued.
    pub(crate) fn enforce_admission(&mut self, view: &ReplicationView<'_>) {
        if self
            .links
            .update_roster(view, |peer| self.current.contains_key(&peer))
        {
            self.reverify_certificates();
        }
        if self.now_ms >= self.next_id_check_ms {
            self.next_id_check_ms = self.now_ms + ID_CHECK_INTERVAL_MS;
            self.check_ids(view.serving);
            self.announce_secrets();
        }
        let mut rejected = Vec::new();
        for (_, conn) in self.conns.iter_mut().filter(|(_, conn)| conn.open) {
            let peer = conn.peer;
            let PeerConn {
                admission, sealer, ..
            } = conn;
            if !admission.review(peer, view, || {
                self.links.is_listed(peer, sealer.lock().tls.as_deref())
            }) {
                rejected.push(peer);
            }
        }
        for peer in rejected {
            self.disconnect(
                peer,
                "it is not in the membership; to admit it, run `falconer members add` or reconfig",
            );
        }
    }

    /// Notifies the peers that have a duplicate, or closes all links if this process is one.
    fn check_ids(&mut self, is_serving: bool) {
        let received = self
            .current
            .iter()
            .map(|(peer, index)| (*peer, self.conns[*index].last_received_ms));
        let Some(duplicates) = self.links.review_ids(is_serving, received, self.now_ms) else {
            return self
                .current
                .clone()
                .into_keys()
                .for_each(|peer| self.disconnect(peer, "another process has this server's id"));
        };
        for (peer, address) in duplicates {
            let notice = LinkQueries::duplicate_notice(address);
            self.enqueue(peer, |queue| queue.push_urgent(notice));
        }
    }

    fn announce_secrets(&mut self) {
        let Some(own) = self.links.secret_fingerprints() else {
            return;
        };
        for (peer, index) in self.current.clone() {
            if let Some(notice) = self.conns[index].queries.secrets_notice(own) {
                self.enqueue(peer, |queue| queue.push_urgent(notice));
            }
        }
    }

    /// Returns the linked peers that no longer share a secret with this server.
    pub(crate) fn with_other_secret(&self) -> Vec<u16> {
        self.current
            .iter()
            .filter(|(_, index)| self.conns[**index].queries.has_other_secret())
            .map(|(peer, _)| *peer)
            .collect()
    }

    pub(crate) fn connector(&self) -> &PeerConnector {
        &self.links
    }

    /// Closes the links whose certificates fail against the current trust store and membership.
    fn reverify_certificates(&mut self) {
        for (peer, index) in self.current.clone() {
            let verdict = self.conns[index]
                .sealer
                .lock()
                .tls
                .as_ref()
                .map_or(Ok(()), |session| self.links.reverify(peer, session));
            if let Err(bad) = verdict {
                self.close(index, &bad.to_string());
            }
        }
    }

    /// Returns whether [`PeerLinkDriver::tick`] has a send or a receive to start, or a deadline to
    /// handle.
    pub(crate) fn is_tick_due(&self, now_ms: u64) -> bool {
        self.open_links().any(|conn| {
            let can_send = !conn.sending && !conn.queue.is_empty();
            can_send || !conn.receiving || now_ms >= self.deadline_of(conn)
        })
    }

    /// Returns the time by which [`PeerLinkDriver::tick`] must run again.
    pub(crate) fn deadline_ms(&self) -> u64 {
        self.open_links().fold(u64::MAX, |first_ms, conn| {
            first_ms.min(self.deadline_of(conn))
        })
    }

    /// Returns when the link is due for a ping, or times out.
    fn deadline_of(&self, conn: &PeerConn) -> u64 {
        let ping_ms = if conn.sending {
            u64::MAX
        } else {
            conn.last_sent_ms + self.ping_ms
        };
        ping_ms.min(conn.last_received_ms + self.silence_ms)
    }

    /// Returns the links in `current`. Every loop iteration asks, and that map is slower to walk.
    fn open_links(&self) -> impl Iterator<Item = &PeerConn> {
        let conns = self.conns.iter().map(|(_, conn)| conn);
        conns.filter(|conn| conn.open)
    }

    pub(crate) fn last_tick_ms(&self) -> u64 {
        self.now_ms
    }

    /// Replaces the set of peers to maintain links with.
    pub(crate) fn keep(&self, peers: Vec<PeerAddress>) -> std::io::Result<()> {
        self.links
            .keep(peers, |peer| self.current.contains_key(&peer))
    }

    // ---- closing a link

    fn close(&mut self, index: usize, why: &str) {
        let peer = self.conns[index].peer;
        self.current.remove(&peer);
        self.shut(index, why);
        self.links.lost(peer);
    }

    /// Shuts the socket down, which makes its pending operations complete with errors.
    fn shut(&mut self, index: usize, why: &str) {
        let conn = &mut self.conns[index];
        tracing::warn!(peer = conn.peer, error = %why, "peer link down");
        conn.open = false;
        conn.queue = SendQueue::default();
        conn.fragments = Reassembly::default();
        // This fails only if the connection is already closed, which also ends the operations.
        let _ = SockRef::from(&*conn.socket).shutdown(Shutdown::Both);
        self.events.push_back(PeerEvent::Down {
            peer: conn.peer,
            why: why.to_string(),
        });
        self.release_if_idle(index);
    }

    /// Closes the descriptor if the link is shut down and has no operation in flight.
    fn release_if_idle(&mut self, index: usize) {
        let conn = &self.conns[index];
        if !conn.open && !conn.sending && !conn.receiving {
            self.conns.remove(index);
        }
    }
}

fn close_reason(errno: i32) -> String {
    if errno == 0 {
        "connection closed by the peer".to_string()
    } else {
        std::io::Error::from_raw_os_error(errno).to_string()
    }
}

/// A fatal decoding error on a link.
#[derive(Debug, thiserror::Error)]
enum PeerLinkError {
    #[error(transparent)]
    Frame(#[from] PeerFrameError),
    #[error(transparent)]
    Tls(#[from] TlsSessionError),
}

impl PeerConn {
    /// Returns whether decrypting would have to wait for the send thread.
    fn is_tls_in_use(&self) -> bool {
        self.is_on_send_thread && self.records.is_some()
    }

    fn on_received(&mut self, room: ReceiveBuffers, bytes: usize) -> Result<(), PeerLinkError> {
        let mut is_within_record = self.records.is_some() && bytes > 0;
        if let Some(memory) = &mut self.records {
            *memory = room.into_plain();
            let mut sealer = self.sealer.lock();
            let session = sealer.tls.as_mut().expect("the link uses TLS");
            session.open(&memory[..bytes], |text| {
                is_within_record = false;
                self.receiver.take(text).map_err(PeerLinkError::from)
            })?;
        } else {
            self.receiver.filled(room, bytes)?;
        }
        self.has_partial_message |= is_within_record || self.receiver.is_within_frame();
        Ok(())
    }

    /// Takes the messages for the next send, if one is due. After `idle_ms` without a send, one
    /// is due even without messages.
    fn begin_send(&mut self, now_ms: u64, idle_ms: u64) -> Option<Vec<EncodedPeerMessage>> {
        if self.sending {
            self.queue.on_send_pending(now_ms);
            return None;
        }
        let messages = if !self.queue.is_empty() {
            self.queue.take(SEND_MESSAGES_MAX, now_ms)
        } else if now_ms >= self.last_sent_ms + idle_ms {
            Vec::new()
        } else {
            return None;
        };
        self.sending = true;
        self.sending_bytes = messages.iter().map(EncodedPeerMessage::bytes).sum();
        self.last_sent_ms = now_ms;
        Some(messages)
    }

    fn job_for(&mut self, messages: Vec<EncodedPeerMessage>) -> SendJob {
        self.is_on_send_thread = true;
        SendJob {
            token: self.token,
            socket: self.socket.clone(),
            sealer: self.sealer.clone(),
            messages,
        }
    }
}

#[cfg(test)]
mod tests;
