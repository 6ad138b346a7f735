//! The links of this server on its pipeline's core: what is queued goes out sealed, many messages in one operation, and what
//! comes in is verified and handed on with its batch in place; between them stands TLS, if there is any. An idle link says that it is alive; a silent one is closed,
//! so that it is dialled again.
//!
//! ```text
//! add ──> Up ── messages in order ──> Down      as news, each link's after those of the one before it
//! ```
//! A descriptor is closed only after the last completion of every operation on it. Refuses to know what messages say, and
//! to queue without end: a peer that does not take what it is sent loses its link.

use super::links::{Credentials, Link, LinkAdmission, Links, PeerAddress, ReplicationView};
use super::ring::{Event, PIECES_MAX, Piece, Ring, Token};
use crate::limits::PEER_QUEUE_BYTES_MAX;
use crate::peer::{BadFrame, PING, Receiver, Room, Seal, frame_around};
use crate::server::PeerNews;
use crate::tls::{Channel, Failed};
use crate::zab::message::Outgoing;
use slab::Slab;
use socket2::SockRef;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Shutdown};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

/// Sealed and sent in one operation; one message may be longer.
const SEND_BYTES: usize = 1 << 20;
/// Longer heads are sent from where they are.
const COPIED_BYTES_MAX: usize = 4096;
/// How often it is seen whether certificates have changed.
const LOOK_EVERY_MS: u64 = 1000;
/// An idle link is heard from so many times before it would count as silent.
const PINGS: u64 = 4;

struct Conn {
    peer: u16,
    admission: LinkAdmission,
    token: Token,
    socket: OwnedFd,
    seal: Seal,
    receiver: Receiver,
    /// With it the two above see plain text only, and its records are received into this memory.
    tls: Option<(Box<Channel>, Vec<u8>)>,
    queue: VecDeque<Outgoing>,
    /// In the queue and with the kernel.
    queued_bytes: usize,
    sending_bytes: usize,
    sending: bool,
    receiving: bool,
    /// False: shut down, and kept for its last completions.
    open: bool,
    /// Its Up was taken: what is sent to the peer is meant for this link.
    announced: bool,
    /// Messages that are among the news.
    unread: usize,
    heard: bool,
    heard_ms: u64,
    said_ms: u64,
}

/// See the module heading.
pub struct Peers {
    links: Links,
    conns: Slab<Conn>,
    /// The link that counts.
    current: BTreeMap<u16, usize>,
    generation: u32,
    news: VecDeque<PeerNews>,
    /// Whose Down was taken in this turn: what is still to be done about the old link must not meet a new one.
    fallen: BTreeSet<u16>,
    silence_ms: u64,
    now_ms: u64,
    /// By what certificates were judged, and when it is seen whether that has changed.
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

    /// A new link. It takes the place of the one that its peer had.
    pub fn add(&mut self, link: Link) {
        let Link { peer, version, socket, keys, tls, incarnation, .. } = link;
        if let Some(old) = self.current.remove(&peer) {
            self.shut(old, "a new link has taken its place");
        }
        tracing::info!("link with server {peer} (run {incarnation:032x}) is up");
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
        // The first words may have come with the end of the handshake.
        if self.conn(token).tls.is_some() {
            self.take_in(token, Room::plain(Vec::new()), 0);
        }
    }

    /// The next message for that peer. Without a link, or before its Up was taken, it is for a link that is gone.
    pub fn send(&mut self, peer: u16, message: Outgoing) {
        let Some(&index) = self.current.get(&peer) else { return };
        let conn = &mut self.conns[index];
        if !conn.announced {
            return;
        }
        conn.queued_bytes += message.bytes();
        conn.queue.push_back(message);
        if conn.queued_bytes > PEER_QUEUE_BYTES_MAX {
            self.close(index, "it does not take what is sent to it");
        }
    }

    /// Closes the link; what it has brought and was not taken yet is forgotten.
    pub fn disconnect(&mut self, peer: u16, why: &str) {
        let Some(&index) = self.current.get(&peer) else { return };
        self.news.retain(|news| news.peer() != peer || matches!(news, PeerNews::Up { .. } | PeerNews::Down { .. }));
        self.close(index, why);
    }

    /// The end of an operation on a link.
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
            other => unreachable!("not of a link: {other:?}"),
        }
    }

    /// So many bytes of the room were filled: what they say is news.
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

    /// The link an operation was on: it is kept until its last completion.
    fn conn(&mut self, token: Token) -> &mut Conn {
        let conn = &mut self.conns[token.slot as usize];
        assert_eq!(conn.token, token, "a link outlives its operations");
        conn
    }

    /// What has happened, in order. An Up that follows a Down of the same peer waits for the next turn.
    pub fn next_news(&mut self) -> Option<PeerNews> {
        let fallen = &mut self.fallen;
        let news = self.news.pop_front_if(|news| !matches!(news, PeerNews::Up { peer, .. } if fallen.contains(peer)))?;
        if let PeerNews::Down { peer, .. } = news {
            fallen.insert(peer);
        }
        if let Some(conn) = self.current.get(&news.peer()).map(|index| &mut self.conns[*index]) {
            match news {
                PeerNews::Up { .. } => conn.announced = true,
                // It may have come on the link before this one.
                PeerNews::Message { .. } => conn.unread = conn.unread.saturating_sub(1),
                PeerNews::Down { .. } => {}
            }
        }
        Some(news)
    }

    /// Whether something has happened that was not taken.
    pub fn has_news(&self) -> bool {
        !self.news.is_empty()
    }

    // ---- once per turn

    /// At the end of a turn, when its news was taken and everything was queued: starts sends and receives, says that we are
    /// alive, and closes links that have fallen silent.
    pub fn tick(&mut self, ring: &mut Ring, now_ms: u64) {
        // Time in which this core did nothing is nobody's silence.
        let slept_ms = now_ms.saturating_sub(self.now_ms);
        let forgiven_ms = if slept_ms > self.silence_ms / 2 { slept_ms } else { 0 };
        self.now_ms = now_ms;
        self.fallen.clear();
        let mut silent = Vec::new(); // takes no memory as long as nobody is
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
        silent.into_iter().for_each(|index| self.close(index, "nothing was heard for too long"));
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

    /// When [`Peers::tick`] has something to do at the latest.
    pub fn deadline_ms(&self) -> u64 {
        let deadlines = self.current.values().map(|index| {
            let conn = &self.conns[*index];
            let ping_ms = if conn.sending { u64::MAX } else { conn.said_ms + self.silence_ms / PINGS };
            ping_ms.min(conn.heard_ms + self.silence_ms)
        });
        deadlines.min().unwrap_or(u64::MAX)
    }

    /// From where the other servers speak.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let address = |index: &usize| SockRef::from(&self.conns[*index].socket).peer_addr().ok()?.as_socket();
        self.current.values().filter_map(address).map(|address| address.ip().to_canonical()).collect()
    }

    /// These are the other servers from now on.
    pub fn keep(&self, peers: Vec<PeerAddress>) -> std::io::Result<()> {
        self.links.keep(peers, |peer| self.current.contains_key(&peer))
    }

    // ---- the end of a link

    fn close(&mut self, index: usize, why: &str) {
        let peer = self.conns[index].peer;
        self.current.remove(&peer);
        self.shut(index, why);
        self.links.lost(peer);
    }

    /// Ends every operation on the link. Their completions come with errors.
    fn shut(&mut self, index: usize, why: &str) {
        let conn = &mut self.conns[index];
        tracing::warn!("link with server {} is gone: {why}", conn.peer);
        conn.open = false;
        conn.queue.clear();
        // It fails only if the connection is gone: then the operations end by themselves.
        let _ = SockRef::from(&conn.socket).shutdown(Shutdown::Both);
        self.news.push_back(PeerNews::Down { peer: conn.peer, why: why.to_string() });
        self.settle(index);
    }

    /// Closes the descriptor if nothing is left to wait for.
    fn settle(&mut self, index: usize) {
        let conn = &self.conns[index];
        if !conn.open && !conn.sending && !conn.receiving {
            self.conns.remove(index);
        }
    }
}

fn ended(errno: i32) -> String {
    if errno == 0 { "the peer has closed it".to_string() } else { std::io::Error::from_raw_os_error(errno).to_string() }
}

/// Why nothing more can be understood on a link.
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

    /// Sends what is queued, or that we are alive if nothing was said for `idle_ms`.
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

    /// Seals messages from the queue: small parts run together, batches stay where they are.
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
