//! I/O driver of a shard's state machine, `Shard`.
//!
//! It moves bytes to and from client sockets, applies committed batches, and exchanges requests and
//! responses with the pipeline. It runs on every core; a core without clients only applies batches.

use crate::channel::commit_ring::CommitReader;
use crate::channel::mesh::{ByteProducer, SlotConsumer};
use crate::control::{
    CoreHandle, CoreMessage, CoreReport, FourLetterRequest, FourLetterRequester, KerberosResult,
    PipelineMessage, ServerShared, ShardSamples, TAKE, Uptime,
};
use crate::event_loop::report;
use crate::event_loop::sockets::{ClientSockets, ClosedSocket};
use crate::kerberos::{self, KerberosExchanges};
use crate::os::listener;
use crate::ring::{IoEvent, IoRing, ReceivedBuffer, SocketToken};
use crate::tls_layer::{PortTransport, TlsInput, TlsLayer};
use falconer_core::conn_id::ConnId;
use falconer_core::feed::ArchiveRead;
use falconer_core::handoff::committed::CommittedBatch;
use falconer_core::handoff::message::FromSequencer;
use falconer_core::pipeline::{ClockReading, CoreControl};
use falconer_core::shard::{AuditLines, LongRead, Shard, ShardAction};
use falconer_wire::limits::RETRY_MS;
use std::net::SocketAddr;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// Time budget for TLS handshakes per loop iteration. At least one handshake always advances.
const HANDSHAKE_BUDGET: Duration = Duration::from_millis(1);
/// Maximum wait at shutdown for clients that do not read their responses or whose requests are
/// still queued.
const DRAIN_TIMEOUT_MS: u64 = 400;

/// One core's ends of the inter-core rings, and its handles to other threads.
pub(crate) struct ShardChannels {
    pub server: Arc<ServerShared>,
    pub core: usize,
    pub commits: CommitReader<CommittedBatch>,
    pub responses: SlotConsumer<FromSequencer>,
    pub submits: ByteProducer,
    pub queries: mpsc::Sender<FourLetterRequest>,
    pub long_reads: mpsc::Sender<LongRead>,
    pub(crate) archive: mpsc::Sender<(usize, ArchiveRead)>,
    /// `None` if Kerberos is not configured.
    pub kerberos: Option<mpsc::Sender<kerberos::KerberosRequest>>,
}

/// A listener for clients.
struct ShardListener {
    listener: RawFd,
    port: PortTransport,
    accepting: bool,
}

/// Feeds one shard's state machine and carries out its actions.
pub(crate) struct ShardDriver {
    channels: ShardChannels,
    shard: Shard,
    sockets: ClientSockets,
    tls: TlsLayer,
    exchanges: KerberosExchanges,
    listeners: Vec<ShardListener>,
    /// True once new connections are no longer accepted.
    closed: bool,
    /// Time at which the pipeline began waiting for this shard's clients to get their outstanding
    /// responses.
    draining_since_ms: Option<u64>,
    next_tick_ms: u64,
    tick_ms: u64,
    /// Requests in flight as last shared with the other shards; `None` if they are not limited.
    outstanding_shared: Option<u64>,
}

impl ShardDriver {
    /// `tick_ms` is the interval for reporting session activity. `limited` is true if the number of
    /// requests in flight is limited.
    pub(crate) fn new(
        channels: ShardChannels,
        shard: Shard,
        tick_ms: u64,
        limited: bool,
    ) -> ShardDriver {
        channels.server.cores[channels.core]
            .watches
            .get_or_init(|| shard.watches().filter().clone());
        ShardDriver {
            sockets: ClientSockets::new(channels.server.receive_budget.clone()),
            channels,
            shard,
            tls: TlsLayer::default(),
            exchanges: KerberosExchanges::default(),
            listeners: Vec::new(),
            closed: false,
            draining_since_ms: None,
            next_tick_ms: 0,
            tick_ms,
            outstanding_shared: limited.then_some(0),
        }
    }

    pub(crate) fn take_audit_lines(&mut self) -> AuditLines {
        self.shard.take_compact_audit_lines()
    }

    pub(crate) fn has_responses(&self) -> bool {
        self.shard.has_responses()
    }

    fn own_core(&self) -> &CoreHandle {
        &self.channels.server.cores[self.channels.core]
    }

    // ---- transactions and responses

    /// Applies all published batches. Runs before the requests of the same iteration, so that a
    /// read sees every write that this server has acknowledged.
    pub(crate) fn apply(&mut self, now: Uptime) {
        self.shard.begin_iteration(now.us);
        self.share_outstanding();
        let ShardDriver {
            channels, shard, ..
        } = self;
        // Responses sent before a batch was published belong before or between its transactions. So
        // read the published index first, then take the responses, then apply up to that index.
        let published = channels.commits.published();
        channels
            .responses
            .drain(|message| shard.on_sequencer_message(message));
        let has_clients = channels.core < channels.server.shards;
        let mut unapplied = published - channels.commits.cursor();
        channels.commits.drain(published, |committed| {
            unapplied -= 1;
            if has_clients {
                shard.apply_in_sequence(committed, unapplied == 0);
            } else {
                shard.follow(committed);
            }
        });
    }

    /// Records that this iteration's responses are being sent.
    pub(crate) fn on_responses_sent(&mut self, now: Uptime) {
        self.shard.end_iteration(now.us);
    }

    /// Shares this shard's count of requests in flight and reads the others'. The result may be one
    /// iteration old.
    fn share_outstanding(&mut self) {
        let Some(shared) = &mut self.outstanding_shared else {
            return;
        };
        let ours = self.shard.report().outstanding;
        let all = &self.channels.server.outstanding;
        // A decrease wraps around, which still yields the correct sum.
        let total = match ours.wrapping_sub(*shared) {
            0 => all.load(Ordering::Relaxed),
            change => all
                .fetch_add(change, Ordering::Relaxed)
                .wrapping_add(change),
        };
        *shared = ours;
        self.shard
            .set_outstanding_elsewhere(total.saturating_sub(ours));
    }

    /// Returns true if batches, responses or credit are waiting for the next iteration.
    pub(crate) fn has_pending(&self) -> bool {
        self.channels.commits.has_pending()
            || self.channels.responses.has_pending()
            || self.shard.has_loan()
    }

    // ---- events

    /// Starts loading the state that handling `event` needs. The kernel's work on many sockets
    /// evicts it from the CPU cache.
    #[inline]
    pub(crate) fn prefetch(&self, event: &IoEvent) {
        if let IoEvent::Received { token, .. } | IoEvent::Sent { token, .. } = event {
            self.shard
                .prefetch_conn(ConnId::new(token.slot, token.generation));
        }
    }

    /// Handles one I/O completion.
    pub(crate) fn handle(&mut self, ring: &mut IoRing, event: IoEvent) {
        match event {
            IoEvent::Received { token, data, more } => self.on_received(ring, token, data, more),
            IoEvent::ReceiveEnded { token, errno } => self.sockets.receive_ended(token, errno),
            IoEvent::Sent {
                token,
                errno,
                buffer,
            } => {
                if let Some(conn) = self.sockets.sent(token, errno) {
                    self.shard.sent(conn, buffer);
                    if self.sockets.is_flushing(conn) || self.tls.has_outgoing(conn) {
                        self.flush(ring, conn);
                    }
                }
            }
            IoEvent::Accepted {
                listener,
                socket,
                more,
            } => {
                let acceptor = self.listener_mut(listener);
                acceptor.accepting = more;
                let port = acceptor.port;
                self.assign_connection(ring, socket, port);
                if let Some(budget) = &self.channels.server.receive_budget {
                    budget.size_listener(listener);
                }
            }
            IoEvent::AcceptEnded { listener, errno } => self.on_accept_ended(listener, errno),
            IoEvent::Bell | IoEvent::LinkReceived { .. } | IoEvent::LinkSent { .. } => {
                unreachable!("the event loop handles these events")
            }
        }
    }

    fn on_received(
        &mut self,
        ring: &mut IoRing,
        token: SocketToken,
        mut data: ReceivedBuffer,
        more: bool,
    ) {
        if let Some(conn) = self.sockets.received(token, more) {
            self.sockets.size_window(conn, ring.bytes(&data).len());
            if self.tls.is_plain(conn) {
                self.shard.receive(conn, ring.bytes(&data));
            } else {
                let opened = self.tls.open(conn, ring.bytes_mut(&mut data));
                deliver(&mut self.shard, conn, opened);
                if self.tls.has_outgoing(conn) {
                    self.flush(ring, conn);
                }
            }
        }
        ring.recycle(data);
    }

    /// Advances TLS handshakes, then re-verifies the certificates of connected clients, within this
    /// iteration's budget.
    pub(crate) fn advance_handshakes(&mut self, ring: &mut IoRing) {
        if !self.tls.are_waiting() {
            return;
        }
        let start = Instant::now();
        while let Some(conn) = self.tls.next_waiting() {
            let (name, opened) = self.tls.shake_hands(conn);
            if let Some(name) = name {
                self.shard.certified(conn, name);
            }
            deliver(&mut self.shard, conn, opened);
            if self.tls.has_outgoing(conn) {
                self.flush(ring, conn);
            }
            if start.elapsed() >= HANDSHAKE_BUDGET {
                return;
            }
        }
        while start.elapsed() < HANDSHAKE_BUDGET
            && let Some((conn, verdict)) = self.tls.reverify_next()
        {
            if let Err(error) = verdict {
                self.shard.on_tls_error(conn, &error);
            }
        }
    }

    fn listener_mut(&mut self, listener: RawFd) -> &mut ShardListener {
        self.listeners
            .iter_mut()
            .find(|acceptor| acceptor.listener == listener)
            .expect("listeners are never removed")
    }

    fn on_accept_ended(&mut self, listener: RawFd, errno: i32) {
        self.listener_mut(listener).accepting = false;
        // At shutdown the listener is closed before the cores are told.
        if !matches!(errno, libc::ECANCELED | libc::EINVAL) {
            // Rearm at the next tick: most of these errors (out of descriptors or memory) take time
            // to clear.
            let error = std::io::Error::from_raw_os_error(errno);
            tracing::warn!(%error, "cannot accept connections; retrying");
        }
    }

    fn assign_connection(&mut self, ring: &mut IoRing, socket: OwnedFd, port: PortTransport) {
        let core = self.channels.server.admission.place(self.channels.core);
        if core == self.channels.core {
            self.adopt(ring, socket, port);
        } else {
            self.channels.server.cores[core].post(CoreMessage::Adopt(socket, port));
        }
    }

    /// Takes over a connection that was assigned to this core.
    fn adopt(&mut self, ring: &mut IoRing, socket: OwnedFd, port: PortTransport) {
        match listener::welcome(&socket) {
            Some(peer) => drop(self.admit(ring, socket, port, peer)),
            None => self
                .channels
                .server
                .admission
                .leave(self.channels.core, None),
        }
    }

    /// Registers a connection. Returns `None` if a connection limit is reached.
    fn admit(
        &mut self,
        ring: &mut IoRing,
        socket: OwnedFd,
        port: PortTransport,
        peer: SocketAddr,
    ) -> Option<ConnId> {
        let admission = &self.channels.server.admission;
        let mut entropy = [0; 16];
        getrandom::fill(&mut entropy).expect("cannot get random bytes from the kernel");
        let counts = admission.enter(peer.ip());
        let Some(conn) = self.shard.accept(peer, counts, entropy) else {
            admission.leave(self.channels.core, Some(peer.ip()));
            return None;
        };
        self.tls.insert(conn, port);
        self.sockets.insert(ring, conn, socket, peer.ip());
        Some(conn)
    }

    /// Handles a control message addressed to the shard.
    pub(crate) fn on_message(&mut self, ring: &mut IoRing, message: CoreMessage) {
        match message {
            CoreMessage::Certificates(acceptor) => self.tls.set_acceptor(acceptor),
            CoreMessage::Serve(listener, port) => {
                self.listeners.push(ShardListener {
                    listener,
                    port,
                    accepting: false,
                });
                self.accept(ring);
            }
            CoreMessage::Adopt(socket, port) => self.adopt(ring, socket, port),
            CoreMessage::FourLetterResponse(conn, text) => {
                self.shard.four_letter_response(conn, text)
            }
            CoreMessage::LongReply(reply) => self.shard.long_reply(reply),
            CoreMessage::Archive(reply) => self.shard.archive_reply(reply),
            CoreMessage::Kerberos(KerberosResult {
                conn,
                step,
                exchange,
            }) => {
                if self.shard.kerberos_step(conn, step) {
                    self.exchanges.keep(conn, exchange);
                }
            }
            // The requester may be gone.
            CoreMessage::Look { frame, ids, to } => drop(to.send(self.shard.inspect(&frame, ids))),
            CoreMessage::Watchers { path, most, to } => {
                drop(to.send(self.shard.watchers(&path, most)))
            }
            CoreMessage::DataWatches { from, to } => drop(to.send(self.shard.data_watches(from))),
            CoreMessage::Shed { percentage, to } => drop(to.send(self.shard.shed(percentage))),
            CoreMessage::View(to) => drop(to.send(self.shard.state().clone())),
            CoreMessage::Admit { socket, peer, ids } => {
                if let Some(conn) = self.admit(ring, socket, PortTransport::Plain, peer) {
                    self.tls.mark_internal(conn);
                    if ids.is_empty() {
                        self.shard.anonymize(conn)
                    } else {
                        self.shard.identified(conn, ids)
                    }
                }
            }
            CoreMessage::Order(CoreControl::Evict) => {
                self.shard.evict();
                self.channels.server.post_pipeline(PipelineMessage::Evicted);
            }
            CoreMessage::Order(CoreControl::Swap(view)) => {
                self.shard.replace_state(view);
                self.channels.server.post_pipeline(PipelineMessage::Swapped);
            }
            CoreMessage::Rates(rates) => self.shard.set_rates(rates),
            CoreMessage::Order(CoreControl::Leave) => {
                self.stop_accepting(ring);
                self.shard.leave();
                self.draining_since_ms = Some(self.channels.server.now().ms);
            }
            CoreMessage::Report { .. } | CoreMessage::Pipeline(_) | CoreMessage::Exit => {
                unreachable!("the event loop handles these messages")
            }
        }
    }

    fn stop_accepting(&mut self, ring: &mut IoRing) {
        self.closed = true;
        for acceptor in self.listeners.iter().filter(|acceptor| acceptor.accepting) {
            ring.cancel_accept(acceptor.listener);
        }
    }

    // ---- requests and responses

    /// Runs the periodic work if it is due.
    pub(crate) fn tick(&mut self, ring: &mut IoRing, now: Uptime) {
        if now.ms < self.next_tick_ms {
            return;
        }
        // All shards and the pipeline tick at the same times, so that an idle thread wakes once for
        // them.
        self.next_tick_ms = (now.ms + 1).next_multiple_of(self.tick_ms);
        self.sockets
            .check_paused(|conn| self.shard.on_client_progress(conn));
        self.shard.on_output_read(self.sockets.check_long_sends());
        self.shard
            .check_unread_output(|conn| self.sockets.has_unsent_output(conn));
        self.shard.tick();
        self.sockets.expire(now.ms);
        self.sockets.review_windows(now.ms);
        self.accept(ring);
    }

    fn accept(&mut self, ring: &mut IoRing) {
        for acceptor in self
            .listeners
            .iter_mut()
            .filter(|acceptor| !acceptor.accepting && !self.closed)
        {
            acceptor.accepting = true;
            ring.accept(acceptor.listener);
        }
    }

    /// Moves requests into the pipeline's ring, and resumes connections that were waiting for
    /// space.
    pub(crate) fn submit(&mut self, ring: &mut IoRing) {
        if self.shard.has_submits() {
            self.send_submits(ring);
        }
        self.shard.resume();
        if self.shard.has_submits() {
            self.send_submits(ring);
        }
    }

    fn send_submits(&mut self, ring: &mut IoRing) {
        let mut has_sent = false;
        while !self.shard.submits().is_empty()
            && self.channels.submits.push_all(self.shard.submits()) > 0
        {
            has_sent = true;
        }
        if has_sent && self.channels.core != self.channels.server.pipeline {
            self.channels.server.pipeline_core().wake(ring);
        }
    }

    /// Carries out the state machine's actions, arms receives, and cleans up closed sockets.
    pub(crate) fn perform_actions(&mut self, ring: &mut IoRing, now: Uptime) {
        loop {
            while let Some(action) = self.shard.next_action() {
                self.perform(ring, action, now);
            }
            if !self.sockets.has_deferred_work() {
                break;
            }
            self.sockets.end_iteration(ring);
            let closed = self.sockets.take_closed();
            if closed.is_empty() {
                break;
            }
            for closed in closed {
                self.on_socket_closed(closed);
            }
        }
        if let Some(read) = self.shard.next_long_read() {
            self.channels
                .long_reads
                .send(read)
                .expect("the long-read thread outlives the core");
        }
        if let Some(read) = self.shard.next_archive_read() {
            self.channels
                .archive
                .send((self.channels.core, read))
                .expect("the archive thread outlives the core");
        }
        let is_over = |since_ms| {
            now.ms >= since_ms + DRAIN_TIMEOUT_MS
                && self.shard.is_draining_all()
                && !self.shard.has_writes_in_flight()
        };
        if self
            .draining_since_ms
            .is_some_and(|since_ms| self.sockets.are_all_flushed() || is_over(since_ms))
        {
            self.draining_since_ms = None;
            self.channels
                .server
                .post_pipeline(PipelineMessage::ShardDrained);
        }
        let awaits_any_commit = self.shard.awaits_any_commit();
        if awaits_any_commit != self.own_core().awaits_any_commit.load(Ordering::Relaxed) {
            self.own_core()
                .awaits_any_commit
                .store(awaits_any_commit, Ordering::Relaxed);
        }
    }

    fn perform(&mut self, ring: &mut IoRing, action: ShardAction, now: Uptime) {
        match action {
            ShardAction::Flush(conn) => self.flush(ring, conn),
            ShardAction::Close(conn) if self.shard.is_aborted(conn) => self.sockets.close_now(conn),
            ShardAction::Close(conn) => {
                self.sockets.close(conn, now.ms);
                self.flush(ring, conn);
            }
            ShardAction::Pause(conn) => self.sockets.pause(ring, conn),
            ShardAction::Resume(conn) => self.sockets.resume(conn),
            ShardAction::WakeShard(core) => {
                self.channels.server.cores[usize::from(core)].wake(ring)
            }
            ShardAction::FourLetter(conn, word, argument) => {
                self.sockets.on_four_letter_command(conn);
                let address = self.shard.address_of(conn);
                let query = FourLetterRequest {
                    asker: FourLetterRequester::Client {
                        core: self.channels.core,
                        conn,
                        address,
                    },
                    word,
                    argument,
                };
                // The admin thread outlives this one.
                let _ = self.channels.queries.send(query);
            }
            ShardAction::Kerberos(conn) => {
                let token = self.shard.kerberos_token(conn);
                let to = self
                    .channels
                    .kerberos
                    .as_ref()
                    .expect("tokens are requested only if Kerberos is configured");
                self.exchanges.ask(to, self.channels.core, conn, token);
            }
        }
    }

    /// Sends the connection's output unless a send is in flight. Shuts down a closing connection
    /// that has sent everything.
    fn flush(&mut self, ring: &mut IoRing, conn: ConnId) {
        if self.sockets.may_send(conn) {
            let mut output = self.shard.take_output(conn);
            let last = self.sockets.is_flushing(conn) && !self.shard.has_output(conn);
            if !self.tls.is_plain(conn) {
                output = self.tls.seal(conn, output, last);
            }
            if !output.is_empty() {
                self.sockets.send(ring, conn, output);
            } else if last {
                self.sockets.flushed(conn);
            }
        }
    }

    fn on_socket_closed(&mut self, closed: ClosedSocket) {
        self.shard.closed(closed.conn);
        self.tls.remove(closed.conn);
        self.exchanges.remove(closed.conn);
        self.channels
            .server
            .admission
            .leave(self.channels.core, Some(closed.address));
    }

    /// Returns how long this shard may sleep, in ms.
    pub(crate) fn idle_ms(&self) -> u64 {
        if self.tls.are_waiting() {
            return 0;
        }
        let idle_ms = self.shard.idle_ms(self.next_tick_ms);
        match self.draining_since_ms {
            Some(_) => idle_ms.min(RETRY_MS),
            None => idle_ms,
        }
    }

    // ---- stats

    /// Executes the command's side effects and returns this core's report.
    pub(crate) fn report(&mut self, word: [u8; 4], now: ClockReading) -> CoreReport {
        match &word {
            b"srst" => self.shard.reset_stats(),
            b"crst" => self.shard.reset_conn_stats(),
            _ => {}
        }
        let mut report = report::of(self.channels.core, &self.shard, &self.tls, word, now);
        if word == TAKE {
            let (requests, slowest) = self.shard.take_samples();
            report.samples = ShardSamples {
                requests,
                slowest,
                slow_clients: self.shard.take_slow_clients(),
            };
        }
        report
    }
}

/// Passes the output of the TLS layer to the state machine.
fn deliver(shard: &mut Shard, conn: ConnId, opened: TlsInput<'_>) {
    match opened {
        TlsInput::Text([]) => {}
        TlsInput::Text(text) => shard.receive(conn, text),
        TlsInput::Failed(failed) => shard.on_tls_error(conn, &failed),
    }
}
