//! I/O driver of a shard's state machine, `Replica`.
//!
//! It moves bytes to and from client sockets, applies committed batches, and exchanges requests and responses with the pipeline. It runs on
//! every core; a core without clients only applies batches.

use crate::commit_ring::CommitReader;
use crate::control::{Core, CoreReport, KerberosResult, Mail, PipelineMail, Server, TAKE};
use crate::kerberos::{self, Exchanges};
use crate::mesh::{ByteProducer, SlotConsumer};
use crate::os::listener;
use crate::questions::{Asker, Question};
use crate::report;
use crate::ring::{Event, Filled, Ring, Token};
use crate::shields::{Opened, Port, Shields};
use crate::sockets::{Gone, Sockets};
use falconer_core::conn_id::ConnId;
use falconer_core::handoff::committed::Committed;
use falconer_core::handoff::message::Down;
use falconer_core::pipeline::{Now, Order};
use falconer_core::shard::{Action, LongRead, Replica};
use std::net::SocketAddr;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// Time budget for TLS handshakes per loop iteration. At least one handshake always advances.
const HANDSHAKES: Duration = Duration::from_millis(1);
/// Retry interval while the ring to the pipeline is full.
const RETRY_MS: u64 = 1;
/// Maximum wait at shutdown for clients that do not read their responses or whose requests are still queued.
const READERS_MS: u64 = 400;

/// One core's ends of the inter-core rings, and its handles to other threads.
pub struct ShardEnds {
    pub server: Arc<Server>,
    pub core: usize,
    pub commits: CommitReader<Committed>,
    pub downs: SlotConsumer<Down>,
    pub up: ByteProducer,
    pub questions: mpsc::Sender<Question>,
    pub long_reads: mpsc::Sender<LongRead>,
    /// `None` if Kerberos is not configured.
    pub kerberos: Option<mpsc::Sender<kerberos::Token>>,
}

/// A listener for clients.
struct Door {
    listener: RawFd,
    port: Port,
    accepting: bool,
}

/// Feeds one shard's state machine and carries out its actions.
pub struct Shard {
    links: ShardEnds,
    replica: Replica,
    sockets: Sockets,
    shields: Shields,
    exchanges: Exchanges,
    doors: Vec<Door>,
    /// True once new connections are no longer accepted.
    closed: bool,
    /// Time at which the pipeline began waiting for this shard's clients to get their outstanding responses.
    parting_ms: Option<u64>,
    /// True if some requests did not fit in the ring to the pipeline.
    stuck: bool,
    next_tick_ms: u64,
    tick_ms: u64,
    /// Requests in flight as last shared with the other shards; `None` if they are not limited.
    outstanding_told: Option<u64>,
}

impl Shard {
    /// `tick_ms` is the interval for reporting session activity. `limited` is true if the number of requests in flight is limited.
    pub fn new(links: ShardEnds, replica: Replica, tick_ms: u64, limited: bool) -> Shard {
        Shard {
            links,
            replica,
            sockets: Sockets::default(),
            shields: Shields::default(),
            exchanges: Exchanges::default(),
            doors: Vec::new(),
            closed: false,
            parting_ms: None,
            stuck: false,
            next_tick_ms: 0,
            tick_ms,
            outstanding_told: limited.then_some(0),
        }
    }

    pub fn take_audit_lines(&mut self) -> String {
        self.replica.take_audit_lines()
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    fn own_core(&self) -> &Core {
        &self.links.server.cores[self.links.core]
    }

    // ---- transactions and responses

    /// Applies all published batches. Runs before the requests of the same iteration, so that a read sees every write that this server has
    /// acknowledged.
    pub fn apply(&mut self, now: Now) {
        self.replica.begin_turn(now.us);
        self.share_outstanding();
        let Shard { links, replica, .. } = self;
        // Responses sent before a batch was published belong before or between its transactions. So read the published index first, then
        // take the responses, then apply up to that index.
        let published = links.commits.published();
        links.downs.drain(|message| replica.down(message));
        links.commits.drain(published, |committed| replica.apply(committed));
    }

    /// Records that this iteration's responses are being sent.
    pub fn answers_leave(&mut self, now: Now) {
        self.replica.end_turn(now.us);
    }

    /// Shares this shard's count of requests in flight and reads the others'. The result may be one iteration old.
    fn share_outstanding(&mut self) {
        let Some(told) = &mut self.outstanding_told else { return };
        let (ours, all) = (self.replica.figures().outstanding, &self.links.server.outstanding);
        // A decrease wraps around, which still yields the correct sum.
        let everywhere = match ours.wrapping_sub(*told) {
            0 => all.load(Ordering::Relaxed),
            change => all.fetch_add(change, Ordering::Relaxed).wrapping_add(change),
        };
        *told = ours;
        self.replica.set_outstanding_elsewhere(everywhere.saturating_sub(ours));
    }

    /// Returns true if batches or responses are waiting for the next iteration.
    pub fn has_news(&self) -> bool {
        self.links.commits.has_news() || self.links.downs.has_news()
    }

    // ---- events

    /// Handles one I/O completion.
    pub fn handle(&mut self, ring: &mut Ring, event: Event) {
        match event {
            Event::Received { token, data, more } => self.received(ring, token, data, more),
            Event::ReceiveEnded { token, errno } => self.sockets.receive_ended(token, errno),
            Event::Sent { token, errno, buffer } => {
                if let Some(conn) = self.sockets.sent(token, errno) {
                    self.replica.sent(conn, buffer);
                    if self.sockets.is_flushing(conn) || self.shields.has_outgoing(conn) {
                        self.flush(ring, conn);
                    }
                }
            }
            Event::Accepted { listener, socket, more } => {
                let door = self.door(listener);
                door.accepting = more;
                let port = door.port;
                self.place(ring, socket, port);
            }
            Event::AcceptEnded { listener, errno } => self.accept_ended(listener, errno),
            Event::Bell | Event::LinkReceived { .. } | Event::LinkSent { .. } => unreachable!("the event loop handles these events"),
        }
    }

    fn received(&mut self, ring: &mut Ring, token: Token, mut data: Filled, more: bool) {
        if let Some(conn) = self.sockets.received(token, more) {
            if self.shields.is_plain(conn) {
                self.replica.receive(conn, ring.bytes(&data));
            } else {
                let opened = self.shields.open(conn, ring.bytes_mut(&mut data));
                take_in(&mut self.replica, conn, opened);
                if self.shields.has_outgoing(conn) {
                    self.flush(ring, conn);
                }
            }
        }
        ring.give_back(data);
    }

    /// Advances TLS handshakes, then re-verifies the certificates of connected clients, within this iteration's budget.
    pub fn shake_hands(&mut self, ring: &mut Ring) {
        if !self.shields.are_waiting() {
            return;
        }
        let start = Instant::now();
        while let Some(conn) = self.shields.next_waiting() {
            let (name, opened) = self.shields.shake_hands(conn);
            if let Some(name) = name {
                self.replica.certified(conn, name);
            }
            take_in(&mut self.replica, conn, opened);
            if self.shields.has_outgoing(conn) {
                self.flush(ring, conn);
            }
            if start.elapsed() >= HANDSHAKES {
                return;
            }
        }
        while start.elapsed() < HANDSHAKES
            && let Some((conn, verdict)) = self.shields.judge_next()
        {
            if let Err(why) = verdict {
                self.replica.refuse(conn, &why);
            }
        }
    }

    fn door(&mut self, listener: RawFd) -> &mut Door {
        self.doors.iter_mut().find(|door| door.listener == listener).expect("listeners are never removed")
    }

    fn accept_ended(&mut self, listener: RawFd, errno: i32) {
        self.door(listener).accepting = false;
        // At shutdown the listener is closed before the cores are told.
        if !matches!(errno, libc::ECANCELED | libc::EINVAL) {
            // Rearm at the next tick: most of these errors (out of descriptors or memory) take time to clear.
            let error = std::io::Error::from_raw_os_error(errno);
            tracing::warn!(%error, "cannot accept connections; retrying");
        }
    }

    fn place(&mut self, ring: &mut Ring, socket: OwnedFd, port: Port) {
        let core = self.links.server.admission.place(self.links.core);
        if core == self.links.core {
            self.adopt(ring, socket, port);
        } else {
            self.links.server.cores[core].post(Mail::Adopt(socket, port));
        }
    }

    /// Takes over a connection that was assigned to this core.
    fn adopt(&mut self, ring: &mut Ring, socket: OwnedFd, port: Port) {
        match listener::welcome(&socket) {
            Some(peer) => drop(self.admit(ring, socket, port, peer)),
            None => self.links.server.admission.leave(self.links.core, None),
        }
    }

    /// Registers a connection. Returns `None` if a connection limit is reached.
    fn admit(&mut self, ring: &mut Ring, socket: OwnedFd, port: Port, peer: SocketAddr) -> Option<ConnId> {
        let admission = &self.links.server.admission;
        let mut entropy = [0; 16];
        getrandom::fill(&mut entropy).expect("cannot get random bytes from the kernel");
        let census = admission.enter(peer.ip());
        let Some(conn) = self.replica.accept(peer, census, entropy) else {
            admission.leave(self.links.core, Some(peer.ip()));
            return None;
        };
        self.shields.insert(conn, port);
        self.sockets.insert(ring, conn, socket, peer.ip());
        Some(conn)
    }

    /// Handles a control message addressed to the shard.
    pub fn mail(&mut self, ring: &mut Ring, mail: Mail) {
        match mail {
            Mail::Certificates(acceptor) => self.shields.set_acceptor(acceptor),
            Mail::Serve(listener, port) => {
                self.doors.push(Door { listener, port, accepting: false });
                self.accept(ring);
            }
            Mail::Adopt(socket, port) => self.adopt(ring, socket, port),
            Mail::Answer(conn, text) => self.replica.four_letter_answer(conn, text),
            Mail::LongReply(reply) => self.replica.long_reply(reply),
            Mail::Kerberos(KerberosResult { conn, step, exchange }) => {
                if self.replica.kerberos_step(conn, step) {
                    self.exchanges.keep(conn, exchange);
                }
            }
            // The requester may be gone.
            Mail::Look { frame, ids, to } => drop(to.send(self.replica.look(&frame, ids))),
            Mail::Watchers { path, most, to } => drop(to.send(self.replica.watchers(&path, most))),
            Mail::DataWatches { from, to } => drop(to.send(self.replica.data_watches(from))),
            Mail::Shed { percentage, to } => drop(to.send(self.replica.shed(percentage))),
            Mail::View(to) => drop(to.send(self.replica.state().clone())),
            Mail::Admit { socket, peer, ids } => {
                if let Some(conn) = self.admit(ring, socket, Port::Plain, peer) {
                    self.replica.identified(conn, ids);
                }
            }
            Mail::Order(Order::Evict) => {
                self.replica.evict();
                self.links.server.post_pipeline(PipelineMail::Evicted);
            }
            Mail::Order(Order::Swap(view)) => {
                self.replica.replace_state(view);
                self.links.server.post_pipeline(PipelineMail::Swapped);
            }
            Mail::Rates(rates) => self.replica.set_rates(rates),
            Mail::Order(Order::Leave) => {
                self.stop_accepting(ring);
                self.replica.leave();
                self.parting_ms = Some(self.links.server.now().ms);
            }
            Mail::Report { .. } | Mail::Pipeline(_) | Mail::Exit => unreachable!("the event loop handles these messages"),
        }
    }

    fn stop_accepting(&mut self, ring: &mut Ring) {
        self.closed = true;
        self.doors.iter().filter(|door| door.accepting).for_each(|door| ring.cancel_accept(door.listener));
    }

    // ---- requests and responses

    /// Runs the periodic work if it is due.
    pub fn tick(&mut self, ring: &mut Ring, now: Now) {
        if now.ms < self.next_tick_ms {
            return;
        }
        self.next_tick_ms = now.ms + self.tick_ms;
        self.replica.tick();
        self.sockets.expire(now.ms);
        self.accept(ring);
    }

    fn accept(&mut self, ring: &mut Ring) {
        for door in self.doors.iter_mut().filter(|door| !door.accepting && !self.closed) {
            door.accepting = true;
            ring.accept(door.listener);
        }
    }

    /// Moves requests into the pipeline's ring, and resumes connections that were waiting for space.
    pub fn submit(&mut self, ring: &mut Ring) {
        self.push_up(ring);
        self.replica.resume();
        self.push_up(ring);
        self.stuck = self.replica.is_stalled() || !self.replica.submits().is_empty();
    }

    fn push_up(&mut self, ring: &mut Ring) {
        let records = self.replica.submits();
        if !records.is_empty() && self.links.up.push_all(records) > 0 && self.links.core != self.links.server.pipeline {
            self.links.server.pipeline_core().wake(ring);
        }
    }

    /// Carries out the state machine's actions, arms receives, and cleans up closed sockets.
    pub fn act(&mut self, ring: &mut Ring, now: Now) {
        loop {
            while let Some(action) = self.replica.next_action() {
                self.perform(ring, action, now);
            }
            self.sockets.settle_turn(ring);
            let gone = self.sockets.take_gone();
            if gone.is_empty() {
                break;
            }
            gone.into_iter().for_each(|gone| self.forget(gone));
        }
        if let Some(read) = self.replica.next_long_read() {
            self.links.long_reads.send(read).expect("the long-read thread outlives the core");
        }
        let is_over =
            |since_ms| now.ms >= since_ms + READERS_MS && self.replica.has_dismissed_all() && !self.replica.has_writes_under_way();
        if self.parting_ms.is_some_and(|since_ms| self.sockets.have_said_all() || is_over(since_ms)) {
            self.parting_ms = None;
            self.links.server.post_pipeline(PipelineMail::Answered);
        }
        let watching = !self.replica.watches().is_empty();
        if watching != self.own_core().watching.load(Ordering::Relaxed) {
            self.own_core().watching.store(watching, Ordering::Relaxed);
        }
    }

    fn perform(&mut self, ring: &mut Ring, action: Action, now: Now) {
        match action {
            Action::Flush(conn) => self.flush(ring, conn),
            Action::Close(conn) => {
                self.sockets.close(conn, now.ms);
                self.flush(ring, conn);
            }
            Action::Pause(conn) => self.sockets.pause(ring, conn),
            Action::Resume(conn) => self.sockets.resume(conn),
            Action::FourLetter(conn, word, argument) => {
                self.sockets.asked(conn);
                let address = self.replica.address_of(conn);
                let question = Question { asker: Asker::Client { core: self.links.core, conn, address }, word, argument };
                // The admin thread outlives this one.
                let _ = self.links.questions.send(question);
            }
            Action::Kerberos(conn) => {
                let token = self.replica.kerberos_token(conn);
                let to = self.links.kerberos.as_ref().expect("tokens are requested only if Kerberos is configured");
                self.exchanges.ask(to, self.links.core, conn, token);
            }
        }
    }

    /// Sends the connection's output unless a send is in flight. Shuts down a closing connection that has sent everything.
    fn flush(&mut self, ring: &mut Ring, conn: ConnId) {
        if self.sockets.may_send(conn) {
            let mut output = self.replica.take_output(conn);
            let last = self.sockets.is_flushing(conn) && !self.replica.has_output(conn);
            if !self.shields.is_plain(conn) {
                output = self.shields.seal(conn, output, last);
            }
            if !output.is_empty() {
                self.sockets.send(ring, conn, output);
            } else if last {
                self.sockets.flushed(conn);
            }
        }
    }

    fn forget(&mut self, gone: Gone) {
        self.replica.closed(gone.conn);
        self.shields.remove(gone.conn);
        self.exchanges.remove(gone.conn);
        self.links.server.admission.leave(self.links.core, Some(gone.address));
    }

    /// Returns how long this shard may sleep, in ms.
    pub fn idle_ms(&self, now: Now) -> u64 {
        if self.shields.are_waiting() || self.replica.has_more() {
            return 0;
        }
        if self.stuck || self.parting_ms.is_some() {
            return RETRY_MS;
        }
        let wake_ms = self.replica.wake_ms().unwrap_or(u64::MAX);
        wake_ms.min(self.next_tick_ms).saturating_sub(now.ms)
    }

    // ---- stats

    /// Executes the command's side effects and returns this core's report.
    pub fn report(&mut self, word: [u8; 4], now: Now) -> CoreReport {
        match &word {
            b"srst" => self.replica.reset_figures(),
            b"crst" => self.replica.reset_conn_figures(),
            _ => {}
        }
        let mut report = report::of(self.links.core, &self.replica, &self.shields, word, now);
        if word == TAKE {
            (report.samples, report.slowest) = self.replica.take_samples();
        }
        report
    }
}

/// Passes the output of the TLS layer to the state machine.
fn take_in(replica: &mut Replica, conn: ConnId, opened: Opened<'_>) {
    match opened {
        Opened::Text([]) => {}
        Opened::Text(text) => replica.receive(conn, text),
        Opened::Failed(failed) => replica.refuse(conn, &failed),
    }
}
