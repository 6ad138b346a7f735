//! Drives the established peer links on the pipeline core.
//!
//! Queued messages get a MAC and are sent many per operation. Received frames are verified and delivered with their batch in place. TLS is
//! optional. An idle link sends pings; a silent link is closed so that it is redialled.
//!
//! ```text
//! add ──> Up ── messages in order ──> Down      a link's events follow those of the peer's previous link
//! ```
//!
//! A descriptor is closed only after all operations on it have completed. A link is closed if its send queue exceeds the limit.

use crate::links::{Credentials, Link, LinkAdmission, Links, PeerAddress, ReplicationView};
use crate::ring::{Event, PIECES_MAX, Piece, Ring, Token};
use falconer_auth::tls::{Channel, Failed};
use falconer_core::peer::{BadFrame, PING, Receiver, Room, Seal, frame_around};
use falconer_core::pipeline::PeerNews;
use falconer_core::zab::message::Outgoing;
use falconer_wire::limits::PEER_QUEUE_BYTES_MAX;
use slab::Slab;
use socket2::SockRef;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Shutdown};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

/// Target size of one send. A single message may exceed it.
const SEND_BYTES: usize = 1 << 20;
/// Message heads longer than this are sent in place instead of being copied.
const COPIED_BYTES_MAX: usize = 4096;
/// Interval between checks for changed certificates.
const LOOK_EVERY_MS: u64 = 1000;
/// Number of pings that an idle link sends per silence timeout.
const PINGS: u64 = 4;

struct Conn {
    peer: u16,
    admission: LinkAdmission,
    token: Token,
    socket: OwnedFd,
    seal: Seal,
    receiver: Receiver,
    /// The TLS session and its receive buffer. `seal` and `receiver` see only plaintext.
    tls: Option<(Box<Channel>, Vec<u8>)>,
    queue: VecDeque<Outgoing>,
    /// Bytes queued or being sent.
    queued_bytes: usize,
    sending_bytes: usize,
    sending: bool,
    receiving: bool,
    /// False after shutdown, while the link waits for its last completions.
    open: bool,
    /// True once the link's `Up` event was consumed; messages for the peer are then meant for this link.
    announced: bool,
    /// Number of received messages still in the event queue.
    unread: usize,
    heard: bool,
    heard_ms: u64,
    said_ms: u64,
}

/// The established links to all peers.
pub struct Peers {
    links: Links,
    conns: Slab<Conn>,
    /// Index of each peer's current link.
    current: BTreeMap<u16, usize>,
    generation: u32,
    news: VecDeque<PeerNews>,
    /// Peers whose `Down` event was consumed in this iteration. Pending effects for the old link must not reach a new one.
    fallen: BTreeSet<u16>,
    silence_ms: u64,
    now_ms: u64,
    /// The credentials that certificates were last verified against.
    judged: Option<Arc<Credentials>>,
    next_look_ms: u64,
}

impl Peers {
    pub fn new(links: Links) -> Peers {
        let silence_ms = links.silence_ms();
        Peers {
            links,
            conns: Slab::new(),
            current: BTreeMap::new(),
            generation: 0,
            news: VecDeque::new(),
            fallen: BTreeSet::new(),
            silence_ms,
            now_ms: 0,
            judged: None,
            next_look_ms: 0,
        }
    }

    // ---- inputs

    /// Adds a link, replacing the peer's previous one.
    pub fn add(&mut self, link: Link) {
        let Link { peer, version, socket, keys, tls, incarnation, .. } = link;
        if let Some(old) = self.current.remove(&peer) {
            self.shut(old, "replaced by a new link");
        }
        tracing::info!(peer, run = format_args!("{incarnation:032x}"), "peer link up");
        self.generation = (self.generation + 1) & 0x0fff_ffff;
        let vacant = self.conns.vacant_entry();
        let token = Token { slot: vacant.key() as u32, generation: self.generation };
        self.current.insert(peer, vacant.key());
        vacant.insert(Conn {
            peer,
            admission: self.links.initial_admission(),
            token,
            socket,
            seal: keys.send,
            receiver: Receiver::new(keys.receive),
            tls: tls.map(|channel| (channel, Vec::new())),
            queue: VecDeque::new(),
            queued_bytes: 0,
            sending_bytes: 0,
            sending: false,
            receiving: false,
            open: true,
            announced: false,
            unread: 0,
            heard: true,
            heard_ms: self.now_ms,
            said_ms: self.now_ms,
        });
        self.news.push_back(PeerNews::Up { peer, version });
        // The first messages may have arrived with the end of the TLS handshake.
        if self.conn(token).tls.is_some() {
            self.take_in(token, Room::plain(Vec::new()), 0);
        }
    }

    /// Queues a message for `peer`. Drops it if there is no link or its `Up` event is unconsumed, since it was meant for an earlier link.
    pub fn send(&mut self, peer: u16, message: Outgoing) {
        let Some(&index) = self.current.get(&peer) else { return };
        let conn = &mut self.conns[index];
        if !conn.announced {
            return;
        }
        conn.queued_bytes += message.bytes();
        conn.queue.push_back(message);
        if conn.queued_bytes > PEER_QUEUE_BYTES_MAX {
            self.close(index, "send queue is full");
        }
    }

    /// Closes the link and discards its unconsumed messages.
    pub fn disconnect(&mut self, peer: u16, why: &str) {
        let Some(&index) = self.current.get(&peer) else { return };
        self.news.retain(|news| news.peer() != peer || matches!(news, PeerNews::Up { .. } | PeerNews::Down { .. }));
        self.close(index, why);
    }

    /// Handles the completion of an operation on a link.
    pub fn handle(&mut self, event: Event) {
        match event {
            Event::LinkReceived { token, room, bytes, errno } => {
                let conn = self.conn(token);
                conn.receiving = false;
                if !conn.open {
                    return self.settle(token.slot as usize);
                }
                if errno != 0 || bytes == 0 {
                    return self.close(token.slot as usize, &ended(errno));
                }
                conn.heard = true;
                self.take_in(token, room, bytes);
            }
            Event::LinkSent { token, errno } => {
                let conn = self.conn(token);
                conn.sending = false;
                conn.queued_bytes -= std::mem::take(&mut conn.sending_bytes);
                match (conn.open, errno) {
                    (false, _) => self.settle(token.slot as usize),
                    (true, 0) => {}
                    (true, errno) => self.close(token.slot as usize, &ended(errno)),
                }
            }
            other => unreachable!("not a link event: {other:?}"),
        }
    }

    /// Decodes the `bytes` received into `room` and queues the frames as events.
    fn take_in(&mut self, token: Token, room: Room, bytes: usize) {
        let conn = self.conn(token);
        let result = conn.take_in(room, bytes);
        let (peer, frames) = (conn.peer, Vec::from_iter(std::iter::from_fn(|| conn.receiver.next_frame())));
        conn.unread += frames.len();
        self.news.extend(frames.into_iter().map(|frame| PeerNews::Message { peer, frame }));
        if let Err(broken) = result {
            self.close(token.slot as usize, &broken.to_string());
        }
    }

    /// Returns the link of an operation. A link is kept until its last completion.
    fn conn(&mut self, token: Token) -> &mut Conn {
        let conn = &mut self.conns[token.slot as usize];
        assert_eq!(conn.token, token, "a link outlives its operations");
        conn
    }

    /// Returns the next event. An `Up` that follows a `Down` of the same peer is held until the next iteration.
    pub fn next_news(&mut self) -> Option<PeerNews> {
        let fallen = &mut self.fallen;
        let news = self.news.pop_front_if(|news| !matches!(news, PeerNews::Up { peer, .. } if fallen.contains(peer)))?;
        if let PeerNews::Down { peer, .. } = news {
            fallen.insert(peer);
        }
        if let Some(conn) = self.current.get(&news.peer()).map(|index| &mut self.conns[*index]) {
            match news {
                PeerNews::Up { .. } => conn.announced = true,
                // The message may be from the peer's previous link.
                PeerNews::Message { .. } => conn.unread = conn.unread.saturating_sub(1),
                PeerNews::Down { .. } => {}
            }
        }
        Some(news)
    }

    /// Returns true if there are unconsumed events.
    pub fn has_news(&self) -> bool {
        !self.news.is_empty()
    }

    // ---- once per loop iteration

    /// Starts sends and receives, pings idle links and closes silent ones. Call at the end of an iteration, after events are consumed and
    /// messages are queued.
    pub fn tick(&mut self, ring: &mut Ring, now_ms: u64) {
        // Time during which this core was stalled does not count as a peer's silence.
        let slept_ms = now_ms.saturating_sub(self.now_ms);
        let forgiven_ms = if slept_ms > self.silence_ms / 2 { slept_ms } else { 0 };
        self.now_ms = now_ms;
        self.fallen.clear();
        let mut silent = Vec::new(); // does not allocate while empty
        for index in self.current.values().copied() {
            let conn = &mut self.conns[index];
            conn.heard_ms = if std::mem::take(&mut conn.heard) { now_ms } else { (conn.heard_ms + forgiven_ms).min(now_ms) };
            if now_ms >= conn.heard_ms + self.silence_ms {
                silent.push(index);
                continue;
            }
            conn.flush(ring, now_ms, self.silence_ms / PINGS);
            if !conn.receiving && conn.unread == 0 {
                conn.receiving = true;
                let room = match &mut conn.tls {
                    Some((_, memory)) => Room::plain(std::mem::take(memory)),
                    None => conn.receiver.room(),
                };
                ring.link_receive(conn.socket.as_raw_fd(), conn.token, room);
            }
        }
        silent.into_iter().for_each(|index| self.close(index, "timed out waiting for data"));
        if now_ms >= self.next_look_ms {
            self.next_look_ms = now_ms + LOOK_EVERY_MS;
            if self.links.have_changed(&mut self.judged) {
                self.judge_again();
            }
        }
    }

    /// Closes the links of peers that are not admitted. Must run before [`Peers::tick`] sends them what is queued.
    pub(crate) fn enforce_admission(&mut self, view: &ReplicationView<'_>) {
        if self.links.update_roster(view, |peer| self.current.contains_key(&peer)) {
            self.judge_again();
        }
        let mut rejected = Vec::new();
        for (&peer, &index) in &self.current {
            let Conn { admission, tls, .. } = &mut self.conns[index];
            if !admission.review(peer, view, || self.links.is_listed(peer, tls.as_ref().map(|(channel, _)| &**channel))) {
                rejected.push(peer);
            }
        }
        for peer in rejected {
            self.disconnect(peer, "it is not in the membership; to admit it, run `falconer members add` or reconfig");
        }
    }

    /// Closes the links whose certificates fail against the current trust store and membership.
    fn judge_again(&mut self) {
        for (peer, index) in self.current.clone() {
            let verdict = self.conns[index].tls.as_ref().map_or(Ok(()), |(channel, _)| self.links.judge_again(peer, channel));
            if let Err(bad) = verdict {
                self.close(index, &bad.to_string());
            }
        }
    }

    /// Returns the time by which [`Peers::tick`] must run again.
    pub fn deadline_ms(&self) -> u64 {
        let deadlines = self.current.values().map(|index| {
            let conn = &self.conns[*index];
            let ping_ms = if conn.sending { u64::MAX } else { conn.said_ms + self.silence_ms / PINGS };
            ping_ms.min(conn.heard_ms + self.silence_ms)
        });
        deadlines.min().unwrap_or(u64::MAX)
    }

    /// Returns the IP addresses of the connected peers.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let address = |index: &usize| SockRef::from(&self.conns[*index].socket).peer_addr().ok()?.as_socket();
        self.current.values().filter_map(address).map(|address| address.ip().to_canonical()).collect()
    }

    /// Replaces the set of peers to maintain links with.
    pub fn keep(&self, peers: Vec<PeerAddress>) -> std::io::Result<()> {
        self.links.keep(peers, |peer| self.current.contains_key(&peer))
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
        conn.queue.clear();
        // This fails only if the connection is already closed, which also ends the operations.
        let _ = SockRef::from(&conn.socket).shutdown(Shutdown::Both);
        self.news.push_back(PeerNews::Down { peer: conn.peer, why: why.to_string() });
        self.settle(index);
    }

    /// Closes the descriptor if the link is shut down and has no operation in flight.
    fn settle(&mut self, index: usize) {
        let conn = &self.conns[index];
        if !conn.open && !conn.sending && !conn.receiving {
            self.conns.remove(index);
        }
    }
}

fn ended(errno: i32) -> String {
    if errno == 0 { "connection closed by the peer".to_string() } else { std::io::Error::from_raw_os_error(errno).to_string() }
}

/// A fatal decoding error on a link.
#[derive(Debug, thiserror::Error)]
enum Broken {
    #[error(transparent)]
    Frame(#[from] BadFrame),
    #[error(transparent)]
    Tls(#[from] Failed),
}

impl Conn {
    fn take_in(&mut self, room: Room, bytes: usize) -> Result<(), Broken> {
        let Some((channel, memory)) = &mut self.tls else { return Ok(self.receiver.filled(room, bytes)?) };
        *memory = room.into_plain();
        channel.open(&memory[..bytes], |text| Ok(self.receiver.take(text)?))
    }

    /// Sends the queued messages, or a ping if nothing was sent for `idle_ms`.
    fn flush(&mut self, ring: &mut Ring, now_ms: u64, idle_ms: u64) {
        if self.sending || (self.queue.is_empty() && now_ms < self.said_ms + idle_ms) {
            return;
        }
        let mut pieces = if self.queue.is_empty() { vec![self.ping()] } else { self.gather() };
        if let Some((channel, _)) = &mut self.tls {
            pieces = vec![Piece::Own(channel.seal(pieces.iter().map(Piece::bytes)))];
        }
        self.sending = true;
        self.said_ms = now_ms;
        ring.link_send(self.socket.as_raw_fd(), self.token, pieces);
    }

    fn ping(&mut self) -> Piece {
        let (before, mac) = frame_around(&mut self.seal, PING, &[]);
        Piece::Own([&before, PING, &mac].concat())
    }

    /// Frames queued messages and adds their MACs. Small parts are coalesced; batches are not copied.
    fn gather(&mut self) -> Vec<Piece> {
        let (mut pieces, mut run, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < SEND_BYTES
            && pieces.len() + 4 < PIECES_MAX
            && let Some(message) = self.queue.pop_front()
        {
            let (before, mac) = frame_around(&mut self.seal, &message.head, message.batch_bytes());
            bytes += message.bytes();
            run.extend_from_slice(&before);
            if message.head.len() <= COPIED_BYTES_MAX {
                run.extend_from_slice(&message.head);
            } else {
                pieces.extend([Piece::Own(std::mem::take(&mut run)), Piece::Shared(message.head)]);
            }
            if let Some(batch) = message.batch {
                pieces.extend([Piece::Own(std::mem::take(&mut run)), Piece::Batch(batch)]);
            }
            run.extend_from_slice(&mac);
        }
        pieces.push(Piece::Own(run));
        self.sending_bytes = bytes;
        pieces
    }
}

#[cfg(test)]
#[path = "peers_tests.rs"]
mod tests;
