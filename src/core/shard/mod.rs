//! The shard: the state machine that holds one core's connections, view of the tree and watches.
//!
//! Reads are served here and writes are submitted to the sequencer. Their transactions return on the commit ring, where every shard applies
//! them and exactly one responds, after the watch events. A shard orders no writes and does no I/O: it returns actions for the event loop.

mod answer;
pub(crate) mod audit;
mod authenticate;
pub(crate) mod backlog;
pub mod bounds;
mod commit;
pub mod conn;
mod connections;
mod credit;
mod deliver;
pub(crate) mod extension_reads;
mod figures;
pub mod guesses;
mod identify;
pub(crate) mod input;
mod leaving;
mod long;
mod look;
pub mod meter;
mod notices;
pub mod rates;
mod readers;
pub mod reads;
mod route;
pub mod sampler;
mod session;
mod shares;
mod unmatched;

use crate::id_map::IdMap;
pub use credit::CreditPool;
use deliver::WatchDelivery;
use falconer_wire::zxid::Zxid;
pub use figures::{EnsembleAuthCounts, ShardStats};
use leaving::ShardShutdown;
use long::LongReads;
pub use long::{LongRead, LongReply};
pub use look::{NodeWatcher, WatchPage, WatchSample};
use notices::{ClientLimit, LimitLogThrottle};
use session::SessionsPerAddress;
use shares::{Scheduler, WaitReason};

use crate::acl::AuthConfig;
use crate::conn_id::ConnId;
use crate::cost;
use crate::handoff::message::{SequencerResponse, SubmitRequest, ToSequencer, goes_up, op};
use crate::tree::{PREFETCHED_TOGETHER, TreeView};
use crate::watch::Watches;
use audit::ShardAuditLog;
use bounds::ShardLimits;
use conn::{ClientConn, ConnPhase, ConnectParams, FourLetterArgLen, InputFrame, SubmittedRequest};
use falconer_wire::code::Code;
use falconer_wire::jute;
use falconer_wire::limits::{HANDSHAKE_TIMEOUT_MS, READ_WORK_MAX, SUBMITS_BYTES_MAX, TURN_WORK_MAX, WRITE_WORK_MAX};
use falconer_wire::record::ConnectRequest;
use falconer_wire::request::{Request, RequestDecodeError, leading_path, opcode};
use falconer_wire::response;
use guesses::LoginThrottle;
use meter::LatencyMeter;
use rates::RateLimiter;
use reads::ChildListCache;
use sampler::RequestSampler;
use std::collections::VecDeque;
use std::sync::Arc;

/// Configuration of a shard. The default is a standalone server without connection limits.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    pub server: u16,
    pub shard: u16,
    pub boot: u32,
    pub auth: AuthConfig,
    pub session_timeout_ms_min: i32,
    pub session_timeout_ms_max: i32,
    /// Maximum connections from one address; 0 for no limit. Loopback may be exempt.
    pub connections_per_address_max: usize,
    pub loopback_exempt: bool,
    /// Maximum connections to the whole server; 0 for no limit.
    pub connections_max: usize,
    pub bounds: ShardLimits,
    /// A child list or multiRead that costs more than this is served by another thread.
    pub read_work_max: u64,
    /// Budget for watch events per loop iteration. The excess goes to the event backlog.
    pub event_work_max: u64,
    /// Shared by all shards of a server.
    pub credit_pool: Arc<CreditPool>,
    /// A connection that has no session after this long is closed.
    pub handshake_timeout_ms: u64,
    pub word_argument: FourLetterArgLen,
    /// Server-wide limit on outstanding requests, above which connections with pending requests are not read; 0 for no limit.
    pub requests_outstanding_max: u64,
    /// The server is standalone, so a session unknown here does not exist.
    pub alone: bool,
    /// Reads wait for a leadership check, as if each were preceded by a sync.
    pub linearizable_reads: bool,
    /// Serve read-only clients while there is no leader.
    pub read_only_mode: bool,
    /// Local sessions are enabled.
    pub local_sessions: bool,
    /// The membership in ZooKeeper's format, returned for `/zookeeper/config`; empty for none.
    pub membership: String,
    /// Enables the audit log. The value is the user that the server runs as.
    pub audit: Option<String>,
    /// A random secret, so that clients cannot choose paths that collide in this process's hash tables.
    pub hash_key: [u8; 16],
}

impl Default for ShardConfig {
    fn default() -> ShardConfig {
        ShardConfig {
            server: 1,
            shard: 0,
            boot: 1,
            auth: AuthConfig::default(),
            session_timeout_ms_min: 1000,
            session_timeout_ms_max: 20_000,
            connections_per_address_max: 0,
            loopback_exempt: true,
            connections_max: 0,
            bounds: ShardLimits::default(),
            read_work_max: READ_WORK_MAX,
            event_work_max: TURN_WORK_MAX,
            credit_pool: Arc::default(),
            handshake_timeout_ms: HANDSHAKE_TIMEOUT_MS,
            word_argument: |_, _| None,
            requests_outstanding_max: 0,
            alone: true,
            linearizable_reads: false,
            read_only_mode: false,
            local_sessions: false,
            membership: String::new(),
            audit: None,
            hash_key: [0; 16],
        }
    }
}

/// Numbers of existing connections when a new one is accepted.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConnectionCounts {
    pub from_address: usize,
    pub total: usize,
}

/// An action that the event loop must perform for a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ShardAction {
    /// The connection has output to send.
    Flush(ConnId),
    /// Send the remaining output, close the socket and call `closed`.
    Close(ConnId),
    /// Stop receiving.
    Pause(ConnId),
    /// Resume receiving.
    Resume(ConnId),
    /// Run a four-letter command with its argument, and pass the output to `four_letter_answer`.
    FourLetter(ConnId, [u8; 4], Box<[u8]>),
    /// Verify the token from `kerberos_token`, and pass the result to `kerberos_step`.
    Kerberos(ConnId),
}

/// A response waiting for earlier transactions to be applied: see `FromSequencer::Answer`.
struct DeferredResponse {
    conn: ConnId,
    sequence: u32,
    after: Zxid,
    what: SequencerResponse,
}

/// Serves the client connections of one core.
pub struct Shard {
    config: Arc<ShardConfig>,
    /// The tree as of the last batch, or of a point within the batch being applied.
    state: Arc<TreeView>,
    /// The last transaction applied.
    applied: Zxid,
    watches: Watches,
    delivery: WatchDelivery,
    children_cache: ChildListCache,
    long_reads: LongReads,
    conns: Vec<Option<Box<ClientConn>>>,
    free: Vec<u32>,
    generations: Vec<u32>,
    /// Closed connections that may still have watches to drop.
    departed: VecDeque<ConnId>,
    /// Watches dropped in this loop iteration.
    watches_dropped: usize,
    sessions: IdMap<i64, ConnId>,
    sessions_per_address: SessionsPerAddress,
    /// Handshakes in the pipeline, and how many of them resume a session.
    attaching: usize,
    resuming: usize,
    /// Connections without a session yet, in order of their deadline.
    handshaking: VecDeque<(u64, ConnId)>,
    /// Handshakes waiting for a zxid to be applied.
    parked: Vec<(Zxid, ConnId)>,
    /// Read-only connections, served while there is no leader.
    read_only_conns: Vec<ConnId>,
    touched: Vec<ConnId>,
    scheduler: Scheduler,
    rates: Arc<RateLimiter>,
    deferred: VecDeque<DeferredResponse>,
    /// Connections that received a response and resume once the view includes their write.
    resumable: Vec<ConnId>,
    /// Responses that are due once the reads before them are served. Empty between batches, like `resumable`.
    behind_reads: VecDeque<DeferredResponse>,
    /// The leader generation attached to submits, and whether the server is open to clients.
    leader_generation: u32,
    open: bool,
    /// Kerberos tokens being verified.
    tokens_in_flight: usize,
    /// Throttles super user logins.
    login_throttle: LoginThrottle,
    /// Set during shutdown.
    leaving: Option<ShardShutdown>,
    actions: VecDeque<ShardAction>,
    /// Connections with a low-priority flush pending (watch events or backlog), and the flush budget used in this iteration.
    event_flush_queue: VecDeque<ConnId>,
    event_flushes: usize,
    submits: Vec<u8>,
    spare_outputs: Vec<Vec<u8>>,
    now_ms: u64,
    /// `now_ms` in microseconds.
    now_us: u64,
    /// Number of loop iterations.
    iteration: u64,
    stats: ShardStats,
    meter: LatencyMeter,
    sampler: RequestSampler,
    notices: LimitLogThrottle,
    audit: Option<Box<ShardAuditLog>>,
    /// Outstanding requests on the other shards, as last reported.
    outstanding_elsewhere: u64,
}

impl Shard {
    pub fn new(config: ShardConfig, state: Arc<TreeView>) -> Shard {
        Shard {
            applied: state.applied(),
            // In an ensemble, the sequencer reports when there is a leader.
            open: config.alone,
            watches: Watches::new(config.hash_key),
            delivery: WatchDelivery::default(),
            children_cache: ChildListCache::default(),
            long_reads: LongReads::default(),
            audit: config.audit.clone().map(|user| Box::new(ShardAuditLog::new(user))),
            scheduler: Scheduler::new(config.credit_pool.clone()),
            config: Arc::new(config),
            state,
            conns: Vec::new(),
            free: Vec::new(),
            generations: Vec::new(),
            departed: VecDeque::new(),
            watches_dropped: 0,
            sessions: IdMap::default(),
            sessions_per_address: SessionsPerAddress::default(),
            attaching: 0,
            resuming: 0,
            handshaking: VecDeque::new(),
            parked: Vec::new(),
            read_only_conns: Vec::new(),
            touched: Vec::new(),
            rates: Arc::default(),
            deferred: VecDeque::new(),
            resumable: Vec::new(),
            behind_reads: VecDeque::new(),
            leader_generation: 0,
            tokens_in_flight: 0,
            login_throttle: LoginThrottle::default(),
            leaving: None,
            actions: VecDeque::new(),
            event_flush_queue: VecDeque::new(),
            event_flushes: 0,
            submits: Vec::new(),
            spare_outputs: Vec::new(),
            now_ms: 0,
            now_us: 0,
            iteration: 0,
            stats: ShardStats::default(),
            meter: LatencyMeter::default(),
            sampler: RequestSampler::default(),
            notices: LimitLogThrottle::default(),
            outstanding_elsewhere: 0,
        }
    }

    /// Starts a loop iteration at the monotonic time `now_us`.
    pub fn begin_turn(&mut self, now_us: u64) {
        (self.now_us, self.now_ms) = (now_us, now_us / 1000);
        self.iteration += 1;
        self.begin_scheduling();
        (self.watches_dropped, self.delivery.work) = (0, 0);
        self.drop_watches();
    }

    /// Returns whether this iteration produced responses whose latency [`Shard::end_turn`] must record.
    pub fn has_answered(&self) -> bool {
        self.meter.has_news() || self.sampler.is_open()
    }

    /// Ends a loop iteration after its responses have been sent.
    pub fn end_turn(&mut self, now_us: u64) {
        self.meter.sent(now_us.saturating_sub(self.now_us));
        self.sampler.sent(now_us);
    }

    pub fn state(&self) -> &Arc<TreeView> {
        &self.state
    }

    /// Takes the audit log lines written since the last call.
    pub fn take_audit_lines(&mut self) -> String {
        self.audit.as_mut().map(|audit| audit.take_lines()).unwrap_or_default()
    }

    pub fn watches(&self) -> &Watches {
        &self.watches
    }

    pub fn applied(&self) -> Zxid {
        self.applied
    }

    /// Returns how long a connection may stay open without a session.
    pub fn handshake_timeout_ms(&self) -> u64 {
        self.config.handshake_timeout_ms
    }

    /// Sets the number of outstanding requests on the other shards. Only relevant if there is a limit.
    pub fn set_outstanding_elsewhere(&mut self, requests: u64) {
        self.outstanding_elsewhere = requests;
    }

    pub fn conns(&self) -> impl Iterator<Item = &ClientConn> {
        self.conns.iter().flatten().map(|conn| &**conn)
    }

    /// Returns the encoded `ToSequencer` records for the ring. Records that do not fit stay here; above a limit, no request is executed.
    pub fn submits(&mut self) -> &mut Vec<u8> {
        &mut self.submits
    }

    /// Returns the next action, or `None` if there is no more for this loop iteration.
    pub fn next_action(&mut self) -> Option<ShardAction> {
        self.actions.pop_front().or_else(|| self.next_event_flush())
    }

    /// Handles bytes received from a socket.
    pub fn receive(&mut self, id: ConnId, bytes: &[u8]) {
        self.with_conn(id, |replica, conn| {
            if conn.phase == ConnPhase::Closing {
                return;
            }
            if conn.input.is_empty() {
                let used = replica.execute(conn, bytes);
                conn.input.add(&bytes[used..]);
            } else {
                conn.input.add(bytes);
            }
            replica.run(conn);
            replica.bound_unparsed(conn);
        });
    }

    /// Serves the connection's held requests and executes its buffered input, as far as limits allow.
    fn run(&mut self, conn: &mut ClientConn) {
        self.serve_held(conn);
        if !conn.input.is_empty() && conn.phase != ConnPhase::Closing {
            let mut input = std::mem::take(&mut conn.input);
            let used = self.execute(conn, input.waiting());
            input.advance(used);
            conn.input = input;
        }
        if self.is_dismissed(conn) {
            return self.close_if_drained(conn);
        }
        let may_execute = self.may_execute(conn);
        match conn.pause_change(may_execute) {
            Some(true) => {
                self.stats.receive_pauses += 1;
                let (waiting, unread) = (conn.pending.len(), conn.unsent());
                self.log_limit(ClientLimit::Pause, conn.peer, || {
                    format!("pausing connection: {waiting} requests pending, {unread} bytes unread")
                });
                self.actions.push_back(ShardAction::Pause(conn.id));
            }
            Some(false) => self.actions.push_back(ShardAction::Resume(conn.id)),
            None => {}
        }
    }

    /// Executes the complete frames at the start of `bytes`. Returns the number of bytes consumed.
    fn execute(&mut self, conn: &mut ClientConn, bytes: &[u8]) -> usize {
        let (mut used, before) = (0, conn.figures.received);
        self.attach_output_buffer(conn);
        if !self.try_catch_up(conn) {
            return 0;
        }
        let mut prefetched = 0;
        while self.may_execute(conn) {
            match conn.frame(&bytes[used..], &self.config.bounds, self.config.word_argument) {
                InputFrame::Whole(frame) => {
                    if used >= prefetched && used + 4 + frame.len() < bytes.len() {
                        prefetched = used + self.prefetch(&bytes[used..]);
                    }
                    if let Err(wait) = self.on_frame(conn, frame) {
                        self.charge(conn, cost::REQUEST);
                        self.wait(conn, wait);
                        break;
                    }
                    self.charge(conn, cost::REQUEST + frame.len() as u64);
                    used += 4 + frame.len();
                    (conn.rated, conn.next_price) = (false, 0);
                    conn.figures.received += 1;
                }
                InputFrame::Partial => break,
                InputFrame::FourLetter(word, argument) => {
                    conn.phase = ConnPhase::FourLetter;
                    conn.figures.received += 1;
                    used += 4;
                    self.actions.push_back(ShardAction::FourLetter(conn.id, word, argument.into()));
                }
                InputFrame::TooLong { len, xid } => {
                    self.too_long(conn, len, xid);
                }
            }
        }
        self.received(conn.figures.received - before, used);
        if matches!(conn.phase, ConnPhase::Closing | ConnPhase::FourLetter) { bytes.len() } else { used }
    }

    /// Prefetches the nodes that the next few frames read. Returns the total size of those frames.
    fn prefetch(&self, bytes: &[u8]) -> usize {
        let Some(mut prefetch) = self.state.prefetch() else { return bytes.len() };
        let mut frames = jute::JuteReader::new(bytes);
        let requests = std::iter::from_fn(|| split_header(frames.buffer().ok()??)).take(PREFETCHED_TOGETHER);
        requests.filter(|(_, op, _)| !goes_up(*op)).filter_map(|(_, op, body)| leading_path(op, body)).for_each(|path| prefetch.add(path));
        bytes.len() - frames.rest().len()
    }

    fn may_execute(&mut self, conn: &mut ClientConn) -> bool {
        // The shard's total excludes the connection being processed.
        let output_bytes = self.config.bounds.output_bytes(self.stats.queued_bytes + conn.queued() as u64);
        if conn.waits
            || !matches!(conn.phase, ConnPhase::Handshake | ConnPhase::Open)
            || !conn.may_execute(&self.config.bounds, output_bytes)
        {
            return false;
        }
        // The connection needs no wakeup: the response to a pending request resumes it.
        let max = self.config.requests_outstanding_max;
        if max > 0 && !conn.pending.is_empty() && self.stats.outstanding + self.outstanding_elsewhere >= max {
            return false;
        }
        if self.submits.len() >= SUBMITS_BYTES_MAX {
            self.wait(conn, WaitReason::Iteration);
            return false;
        }
        true
    }

    /// Rejects an oversized frame. ZooKeeper just closes the connection; an error on the request's xid tells the client not to retry.
    fn too_long(&mut self, conn: &mut ClientConn, len: i32, xid: Option<i32>) {
        let most = self.config.bounds.frame_bytes_max;
        self.stats.large_requests_rejected += 1;
        let other = if conn.phase == ConnPhase::Handshake { notices::other_protocol(len.to_be_bytes()) } else { None };
        self.log_limit(ClientLimit::Frame, conn.peer, || match other {
            Some(other) => format!("closing connection: {other}"),
            None => format!("closing connection: frame of {len} bytes exceeds jute.maxbuffer ({most})"),
        });
        if let Some(xid) = xid.filter(|_| conn.pending.is_empty()) {
            response::reply(&mut conn.output, xid, self.applied, Code::BAD_ARGUMENTS);
        }
        self.close(conn);
    }

    /// Executes one request. On `Err` the request has had no effect and is retried later.
    fn on_frame(&mut self, conn: &mut ClientConn, frame: &[u8]) -> Result<(), WaitReason> {
        if conn.phase == ConnPhase::Handshake {
            let request = ConnectRequest::decode(frame);
            if let Some(is_new) = request.as_ref().ok().map(|request| request.session == 0).filter(|is_new| !self.may_attach(*is_new)) {
                return Err(WaitReason::Handshake { is_new });
            }
            self.stats.connection_requests += 1;
            match request {
                Ok(request) if self.open => self.connect(conn, ConnectParams::of(&request)),
                Ok(request) if self.config.read_only_mode && request.read_only == Some(true) => {
                    self.accept_read_only(conn, &ConnectParams::of(&request))
                }
                // Close without a response, as ZooKeeper does, so that the client tries another server.
                Ok(_) | Err(_) => self.close(conn),
            }
            return Ok(());
        }
        self.touch(conn);
        self.enforce_rate_limit(conn, frame)?;
        let Some((xid, op, body)) = split_header(frame) else {
            self.close(conn);
            return Ok(());
        };
        match op {
            opcode::AUTH | opcode::SASL => self.identify(conn, frame),
            _ if !self.is_authenticated(conn, xid) => Ok(()),
            _ if goes_up(op) && conn.reader_heard_ms.is_some() => {
                self.refuse_write(conn, xid, op);
                Ok(())
            }
            _ if goes_up(op) => self.write(conn, xid, op, body, frame),
            _ => self.read(conn, op, frame),
        }
    }

    /// Makes the following reads wait until the leader confirms that this server has every acknowledged write. Reads received in one loop
    /// iteration share a barrier, because the pipeline sees it only after all of them have arrived.
    fn put_barrier(&mut self, conn: &mut ClientConn) {
        if std::mem::replace(&mut conn.barrier_turn, self.iteration) != self.iteration {
            self.submit(conn, 0, op::BARRIER, &[], &[], cost::REQUEST);
        }
    }

    fn touch(&mut self, conn: &mut ClientConn) {
        if let Some(heard_ms) = &mut conn.reader_heard_ms {
            *heard_ms = self.now_ms;
        } else if !conn.touched {
            conn.touched = true;
            self.touched.push(conn.id);
        }
    }

    /// Submits a write. A malformed one gets a local error response, in request order.
    fn write(&mut self, conn: &mut ClientConn, xid: i32, op: i32, body: &[u8], frame: &[u8]) -> Result<(), WaitReason> {
        // closeSession waits for pending requests that may upgrade a local session, and for long reads, whose responses would be lost.
        if op == opcode::CLOSE_SESSION && (self.config.local_sessions && !conn.pending.is_empty() || self.may_read_long(conn)) {
            return Err(WaitReason::Iteration);
        }
        // Check the cost from the previous attempt first, to avoid decoding a waiting request repeatedly.
        if !self.may_decode(frame) || !self.may_order(conn, conn.next_price.max(body.len() as u64)) {
            return Err(WaitReason::Iteration);
        }
        self.charge(conn, body.len() as u64 * cost::BYTE_DECODED);
        let request = match Request::decode(op, body) {
            Ok(request) => request,
            Err(RequestDecodeError::Malformed | RequestDecodeError::Unimplemented) => {
                self.serve_or_hold(conn, frame);
                return Ok(());
            }
        };
        // An ACL with the `auth` scheme expands to all of the connection's identities.
        let price = cost::of_write(&self.state, conn.session, &request, body.len() + conn.ids.encoded().len());
        let price = (price + conn.told as u64 * cost::EVENT).min(WRITE_WORK_MAX);
        if !self.pay(conn, price) {
            conn.next_price = price;
            return Err(WaitReason::Iteration);
        }
        let mut echo = Vec::new();
        if let Request::Sync { path } = &request {
            jute::write_string(&mut echo, path);
        }
        self.submit(conn, xid, op, body, &echo, price);
        self.sample(conn, &conn.ids, frame, 0, price, self.now_us);
        Ok(())
    }

    fn submit(&mut self, conn: &mut ClientConn, xid: i32, op: i32, body: &[u8], echo: &[u8], price: u64) {
        let (sequence, route) = (conn.take_sequence(), self.leader_generation);
        let is_news = conn.phase == ConnPhase::Open && conn.ids_told.replace(route) != Some(route);
        let ids = is_news.then(|| conn.ids.encoded());
        let price = price + ids.map_or(0, |ids| ids.len() as u64 * cost::IDENTITIES_BYTE);
        let submit = SubmitRequest { conn: conn.id, sequence, route, opcode: op, session: conn.session, local: None, ids, body };
        if let Some(audit) = &mut self.audit {
            audit.asks(conn, &submit, self.now_ms);
        }
        ToSequencer::Submit(submit).encode(&mut self.submits);
        conn.write_bytes_max = if conn.ordered_work == 0 { body.len() } else { conn.write_bytes_max.max(body.len()) };
        let (at_us, changes_before) = (self.now_us, self.scheduler.changes);
        let submitted = SubmittedRequest { sequence, xid, opcode: op, at_us, echo_bytes: echo.len(), price, changes_before };
        conn.submitted(submitted, echo);
        self.ordered(conn, price);
        self.stats.outstanding += 1;
    }
}

/// Splits a request frame into xid, opcode and body.
fn split_header(frame: &[u8]) -> Option<(i32, i32, &[u8])> {
    let (xid, rest) = frame.split_first_chunk::<4>()?;
    let (op, body) = rest.split_first_chunk::<4>()?;
    Some((i32::from_be_bytes(*xid), i32::from_be_bytes(*op), body))
}
