//! The brain of one shard: its connections, its view of the tree and its watches. Reads are answered here, writes go up as submits,
//! and when their transactions come back on the commit ring, every shard applies them and exactly one replies,
//! watch events first. Refuses to order anything and to touch sockets: what the loop has to do comes out as actions.

mod answer;
mod authenticate;
mod commit;
mod connections;
mod credit;
mod deliver;
mod figures;
mod identify;
mod leaving;
mod long;
mod look;
mod notices;
mod readers;
mod route;
mod session;
mod shares;
mod unmatched;

use super::id_map::IdMap;
use crate::wire::zxid::Zxid;
pub use credit::CreditPool;
use deliver::Delivery;
pub use figures::ShardFigures;
use leaving::Leaving;
use long::LongReads;
pub use long::{LongRead, LongReply};
pub use look::{SomeWatch, WatchPage, Watcher};
use notices::{Limit, Notices};
use session::Founders;
use shares::{Shares, Wait};

use super::audit::Audit;
use super::auth::AuthConfig;
use super::bounds::Bounds;
use super::conn::{Conn, Connect, Frame, Phase, Submitted, WordArgument};
use super::guesses::Guesses;
use super::message::{Answer, ConnId, Submit, Up, goes_up, op};
use super::meter::Meter;
use super::rates::Rates;
use super::reads::Listed;
use super::sampler::Sampler;
use super::work;
use crate::limits::{HANDSHAKE_TIMEOUT_MS, READ_WORK_MAX, SUBMITS_BYTES_MAX, TURN_WORK_MAX, WRITE_WORK_MAX};
use crate::tree::{PREFETCHED_TOGETHER, View};
use crate::watch::Watches;
use crate::wire::code::Code;
use crate::wire::jute;
use crate::wire::record::ConnectRequest;
use crate::wire::request::{DecodeError, Request, leading_path, opcode};
use crate::wire::response;
use std::collections::VecDeque;
use std::sync::Arc;

/// Settings of a shard. By default those of a server of its own, without limits on connections.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    pub server: u16,
    pub shard: u16,
    pub boot: u32,
    pub auth: AuthConfig,
    pub session_timeout_ms_min: i32,
    pub session_timeout_ms_max: i32,
    /// Connections from one address, 0 for no limit; loopback may be exempt.
    pub connections_per_address_max: usize,
    pub loopback_exempt: bool,
    /// Connections of the whole server, 0 for no limit.
    pub connections_max: usize,
    pub bounds: Bounds,
    /// A list or a multiRead that takes more is answered by another thread.
    pub read_work_max: u64,
    /// Watch events that take more, in one turn, are kept for later ones.
    pub event_work_max: u64,
    /// Common to the shards of a server.
    pub credit_pool: Arc<CreditPool>,
    /// A connection without a session is closed after this.
    pub handshake_timeout_ms: u64,
    pub word_argument: WordArgument,
    /// Requests in progress on the whole server beyond which a connection that has some is not read on; 0 for no limit.
    pub requests_outstanding_max: u64,
    /// No other server can know of sessions that this one does not know.
    pub alone: bool,
    /// Reads wait for proof that they miss nothing, as if each came behind a sync.
    pub linearizable_reads: bool,
    /// Without a leader, serve clients that are content with reads.
    pub read_only_mode: bool,
    /// There may be sessions that nobody but this server knows.
    pub local_sessions: bool,
    /// The servers of the ensemble as ZooKeeper writes them, for readers of `/zookeeper/config`; empty for none.
    pub membership: String,
    /// Whether there is an audit log: as whom the server runs.
    pub audit: Option<String>,
    /// Secret and random, so that no client can choose paths that collide in the tables of this process.
    pub hash_key: [u8; 16],
}

impl Default for ReplicaConfig {
    fn default() -> ReplicaConfig {
        ReplicaConfig {
            server: 1,
            shard: 0,
            boot: 1,
            auth: AuthConfig::default(),
            session_timeout_ms_min: 1000,
            session_timeout_ms_max: 20_000,
            connections_per_address_max: 0,
            loopback_exempt: true,
            connections_max: 0,
            bounds: Bounds::default(),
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

/// How many connections there are already, when a new one is accepted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Census {
    pub from_address: usize,
    pub total: usize,
}

/// What the loop has to do for a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// There is output to take and send.
    Flush(ConnId),
    /// Send what is left, then close the socket and say `closed`.
    Close(ConnId),
    /// Stop receiving.
    Pause(ConnId),
    /// Receive again.
    Resume(ConnId),
    /// Ask for the answer to a four-letter word with what follows it, and give it to `four_letter_answer`.
    FourLetter(ConnId, [u8; 4], Box<[u8]>),
    /// Have the token looked at that `kerberos_token` gives, and give what comes of it to `kerberos_step`.
    Kerberos(ConnId),
}

/// An answer that waits for transactions before it: see [`Down::Answer`].
struct Deferred {
    conn: ConnId,
    sequence: u32,
    after: Zxid,
    what: Answer,
}

/// One core's brain. See the module heading.
pub struct Replica {
    config: Arc<ReplicaConfig>,
    /// The tree as of the last batch, or of a place in the middle of the one being applied.
    state: Arc<View>,
    /// The last transaction applied.
    applied: Zxid,
    watches: Watches,
    delivery: Delivery,
    listed: Listed,
    long_reads: LongReads,
    conns: Vec<Option<Box<Conn>>>,
    free: Vec<u32>,
    generations: Vec<u32>,
    /// Connections that are gone, and some of whose watches may be left.
    departed: VecDeque<ConnId>,
    /// In this turn.
    watches_dropped: usize,
    sessions: IdMap<i64, ConnId>,
    founders: Founders,
    /// Handshakes that the pipeline is asked about, and those of them that take a session up again.
    attaching: usize,
    resuming: usize,
    /// Connections without a session yet, in order of their deadline.
    handshaking: VecDeque<(u64, ConnId)>,
    /// Handshakes that wait for a transaction, and for which one.
    parked: Vec<(Zxid, ConnId)>,
    /// Those that are served without a leader.
    readers: Vec<ConnId>,
    touched: Vec<ConnId>,
    shares: Shares,
    rates: Arc<Rates>,
    deferred: VecDeque<Deferred>,
    /// Connections that were answered and go on when the view of the tree is as new as their answers.
    may_go_on: Vec<ConnId>,
    /// Answers that are due once the reads before them are answered. Empty between batches, as is `may_go_on`.
    behind_reads: VecDeque<Deferred>,
    /// The way to a leader that submits take, and whether there is hope for one: without, nobody shakes hands.
    route: u32,
    open: bool,
    /// Tokens of Kerberos that are being looked at.
    tokens_asked: usize,
    /// Of passwords of super users.
    guesses: Guesses,
    /// The server stops.
    leaving: Option<Leaving>,
    actions: VecDeque<Action>,
    /// Connections that have nothing but watch events to hear, and how many have heard in this turn.
    hearing: VecDeque<ConnId>,
    told: usize,
    submits: Vec<u8>,
    spare_outputs: Vec<Vec<u8>>,
    now_ms: u64,
    /// The same moment.
    now_us: u64,
    /// Counts turns.
    turn: u64,
    figures: ShardFigures,
    meter: Meter,
    sampler: Sampler,
    notices: Notices,
    audit: Option<Box<Audit>>,
    /// Requests in progress on the other shards, as last heard.
    outstanding_elsewhere: u64,
}

impl Replica {
    pub fn new(config: ReplicaConfig, state: Arc<View>) -> Replica {
        Replica {
            applied: state.applied(),
            // Among others there may be a leader or not: the Node says.
            open: config.alone,
            watches: Watches::new(config.hash_key),
            delivery: Delivery::default(),
            listed: Listed::default(),
            long_reads: LongReads::default(),
            audit: config.audit.clone().map(|user| Box::new(Audit::new(user))),
            shares: Shares::new(config.credit_pool.clone()),
            config: Arc::new(config),
            state,
            conns: Vec::new(),
            free: Vec::new(),
            generations: Vec::new(),
            departed: VecDeque::new(),
            watches_dropped: 0,
            sessions: IdMap::default(),
            founders: Founders::default(),
            attaching: 0,
            resuming: 0,
            handshaking: VecDeque::new(),
            parked: Vec::new(),
            readers: Vec::new(),
            touched: Vec::new(),
            rates: Arc::default(),
            deferred: VecDeque::new(),
            may_go_on: Vec::new(),
            behind_reads: VecDeque::new(),
            route: 0,
            tokens_asked: 0,
            guesses: Guesses::default(),
            leaving: None,
            actions: VecDeque::new(),
            hearing: VecDeque::new(),
            told: 0,
            submits: Vec::new(),
            spare_outputs: Vec::new(),
            now_ms: 0,
            now_us: 0,
            turn: 0,
            figures: ShardFigures::default(),
            meter: Meter::default(),
            sampler: Sampler::default(),
            notices: Notices::default(),
            outstanding_elsewhere: 0,
        }
    }

    /// Monotonic time, read once per turn.
    pub fn begin_turn(&mut self, now_us: u64) {
        (self.now_us, self.now_ms) = (now_us, now_us / 1000);
        self.turn += 1;
        self.begin_shares();
        (self.watches_dropped, self.delivery.work) = (0, 0);
        self.drop_watches();
    }

    /// Whether something was answered in this turn whose time ends with it, so that [`Replica::end_turn`] has something to do.
    pub fn has_answered(&self) -> bool {
        self.meter.has_news() || self.sampler.is_open()
    }

    /// The answers of this turn are on their way.
    pub fn end_turn(&mut self, now_us: u64) {
        self.meter.sent(now_us.saturating_sub(self.now_us));
        self.sampler.sent(now_us);
    }

    pub fn state(&self) -> &Arc<View> {
        &self.state
    }

    /// Lines for the audit log, since the last time.
    pub fn take_audit_lines(&mut self) -> String {
        self.audit.as_mut().map(|audit| audit.take_lines()).unwrap_or_default()
    }

    pub fn watches(&self) -> &Watches {
        &self.watches
    }

    pub fn applied(&self) -> Zxid {
        self.applied
    }

    /// A connection without a session is closed after this.
    pub fn handshake_timeout_ms(&self) -> u64 {
        self.config.handshake_timeout_ms
    }

    /// How many requests are in progress on the other shards; only matters when there is a limit.
    pub fn set_outstanding_elsewhere(&mut self, requests: u64) {
        self.outstanding_elsewhere = requests;
    }

    pub fn conns(&self) -> impl Iterator<Item = &Conn> {
        self.conns.iter().flatten().map(|conn| &**conn)
    }

    /// Encoded `Up` records for the ring. What the ring does not take stays; beyond a bound no request is executed.
    pub fn submits(&mut self) -> &mut Vec<u8> {
        &mut self.submits
    }

    /// None: nothing more in this turn.
    pub fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front().or_else(|| self.next_to_hear())
    }

    /// Bytes from a socket.
    pub fn receive(&mut self, id: ConnId, bytes: &[u8]) {
        self.with_conn(id, |replica, conn| {
            if conn.phase == Phase::Closing {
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

    /// Answers what is held and executes what is waiting in the connection's input, as far as limits allow.
    fn run(&mut self, conn: &mut Conn) {
        self.answer_held(conn);
        if !conn.input.is_empty() && conn.phase != Phase::Closing {
            let mut input = std::mem::take(&mut conn.input);
            let used = self.execute(conn, input.waiting());
            input.advance(used);
            conn.input = input;
        }
        if self.is_dismissed(conn) {
            return self.part_if_answered(conn);
        }
        let may_execute = self.may_execute(conn);
        match conn.pause_change(may_execute) {
            Some(true) => {
                self.figures.receive_pauses += 1;
                let (waiting, unread) = (conn.pending.len(), conn.unsent());
                self.notice(Limit::Pause, conn.peer, || format!("not read on: {waiting} requests wait, {unread} bytes of output unread"));
                self.actions.push_back(Action::Pause(conn.id));
            }
            Some(false) => self.actions.push_back(Action::Resume(conn.id)),
            None => {}
        }
    }

    /// Executes whole frames at the start of `bytes`; returns how many bytes they took.
    fn execute(&mut self, conn: &mut Conn, bytes: &[u8]) -> usize {
        let (mut used, before) = (0, conn.figures.received);
        self.lend_output(conn);
        if !self.catches_up(conn) {
            return 0;
        }
        let mut prefetched = 0;
        while self.may_execute(conn) {
            match conn.frame(&bytes[used..], &self.config.bounds, self.config.word_argument) {
                Frame::Whole(frame) => {
                    if used >= prefetched && used + 4 + frame.len() < bytes.len() {
                        prefetched = used + self.prefetch(&bytes[used..]);
                    }
                    if let Err(wait) = self.frame(conn, frame) {
                        self.charge(conn, work::REQUEST);
                        self.wait(conn, wait);
                        break;
                    }
                    self.charge(conn, work::REQUEST + frame.len() as u64);
                    used += 4 + frame.len();
                    (conn.rated, conn.next_price) = (false, 0);
                    conn.figures.received += 1;
                }
                Frame::Partial => break,
                Frame::FourLetter(word, argument) => {
                    conn.phase = Phase::FourLetter;
                    conn.figures.received += 1;
                    used += 4;
                    self.actions.push_back(Action::FourLetter(conn.id, word, argument.into()));
                }
                Frame::TooLong { len, xid } => {
                    self.too_long(conn, len, xid);
                }
            }
        }
        self.received(conn.figures.received - before, used);
        if matches!(conn.phase, Phase::Closing | Phase::FourLetter) { bytes.len() } else { used }
    }

    /// Asks the processor for the nodes that the next few frames read; returns how many bytes these take.
    fn prefetch(&self, bytes: &[u8]) -> usize {
        let Some(mut prefetch) = self.state.prefetch() else { return bytes.len() };
        let mut frames = jute::Reader::new(bytes);
        let requests = std::iter::from_fn(|| split_header(frames.buffer().ok()??)).take(PREFETCHED_TOGETHER);
        requests.filter(|(_, op, _)| !goes_up(*op)).filter_map(|(_, op, body)| leading_path(op, body)).for_each(|path| prefetch.add(path));
        bytes.len() - frames.rest().len()
    }

    fn may_execute(&mut self, conn: &mut Conn) -> bool {
        // The sum is without a connection that is being worked on.
        let output_bytes = self.config.bounds.output_bytes(self.figures.queued_bytes + conn.queued() as u64);
        if conn.waits || !matches!(conn.phase, Phase::Handshake | Phase::Open) || !conn.may_execute(&self.config.bounds, output_bytes) {
            return false;
        }
        // Every answer to this connection comes back here, so it goes on by itself.
        let max = self.config.requests_outstanding_max;
        if max > 0 && !conn.pending.is_empty() && self.figures.outstanding + self.outstanding_elsewhere >= max {
            return false;
        }
        if self.submits.len() >= SUBMITS_BYTES_MAX {
            self.wait(conn, Wait::Turn);
            return false;
        }
        true
    }

    /// ZooKeeper closes without a word; an error on the request's xid tells the client not to try again.
    fn too_long(&mut self, conn: &mut Conn, len: i32, xid: Option<i32>) {
        let most = self.config.bounds.frame_bytes_max;
        self.figures.large_requests_rejected += 1;
        let other = if conn.phase == Phase::Handshake { notices::other_protocol(len.to_be_bytes()) } else { None };
        self.notice(Limit::Frame, conn.peer, || match other {
            Some(other) => format!("{other}, closed"),
            None => format!("a frame of {len} bytes is beyond jute.maxbuffer ({most}), closed"),
        });
        if let Some(xid) = xid.filter(|_| conn.pending.is_empty()) {
            response::reply(&mut conn.output, xid, self.applied, Code::BAD_ARGUMENTS);
        }
        self.close(conn);
    }

    /// Executes one request. Err: not now; nothing has happened then.
    fn frame(&mut self, conn: &mut Conn, frame: &[u8]) -> Result<(), Wait> {
        if conn.phase == Phase::Handshake {
            let request = ConnectRequest::decode(frame);
            if let Some(is_new) = request.as_ref().ok().map(|request| request.session == 0).filter(|is_new| !self.may_attach(*is_new)) {
                return Err(Wait::Handshake { is_new });
            }
            self.figures.connection_requests += 1;
            match request {
                Ok(request) if self.open => self.connect(conn, Connect::of(&request)),
                Ok(request) if self.config.read_only_mode && request.read_only == Some(true) => {
                    self.admit_reader(conn, &Connect::of(&request))
                }
                // As ZooKeeper: without a word, so that the client tries another server.
                Ok(_) | Err(_) => self.close(conn),
            }
            return Ok(());
        }
        self.touch(conn);
        self.keep_rate(conn, frame)?;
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

    /// Makes what follows wait until a leader has proved that nothing acknowledged is missing here. What came in one turn
    /// shares a barrier: the pipeline gets to it only after all of that had come.
    fn put_barrier(&mut self, conn: &mut Conn) {
        if std::mem::replace(&mut conn.barrier_turn, self.turn) != self.turn {
            self.submit(conn, 0, op::BARRIER, &[], &[], work::REQUEST);
        }
    }

    fn touch(&mut self, conn: &mut Conn) {
        if let Some(heard_ms) = &mut conn.reader_heard_ms {
            *heard_ms = self.now_ms;
        } else if !conn.touched {
            conn.touched = true;
            self.touched.push(conn.id);
        }
    }

    /// A write goes up if it parses; what does not is answered here, in its turn.
    fn write(&mut self, conn: &mut Conn, xid: i32, op: i32, body: &[u8], frame: &[u8]) -> Result<(), Wait> {
        // Who ends a session has to know what was made of it, and no reply is waited for behind its end.
        if op == opcode::CLOSE_SESSION && (self.config.local_sessions && !conn.pending.is_empty() || self.may_read_long(conn)) {
            return Err(Wait::Turn);
        }
        // What has waited before is not looked at again and again.
        if !self.may_decode(frame) || !self.may_order(conn, conn.next_price.max(body.len() as u64)) {
            return Err(Wait::Turn);
        }
        self.charge(conn, body.len() as u64 * work::BYTE_DECODED);
        let request = match Request::decode(op, body) {
            Ok(request) => request,
            Err(DecodeError::Malformed | DecodeError::Unimplemented) => {
                self.local(conn, frame);
                return Ok(());
            }
        };
        // A list of all its identities is as long as they are.
        let price = work::of_write(&self.state, conn.session, &request, body.len() + conn.ids.encoded().len());
        let price = (price + conn.told as u64 * work::EVENT).min(WRITE_WORK_MAX);
        if !self.pay(conn, price) {
            conn.next_price = price;
            return Err(Wait::Turn);
        }
        let mut echo = Vec::new();
        if let Request::Sync { path } = &request {
            jute::write_string(&mut echo, path);
        }
        self.submit(conn, xid, op, body, &echo, price);
        self.sample(conn, &conn.ids, frame, 0, price, self.now_us);
        Ok(())
    }

    fn submit(&mut self, conn: &mut Conn, xid: i32, op: i32, body: &[u8], echo: &[u8], price: u64) {
        let (sequence, route) = (conn.take_sequence(), self.route);
        let is_news = conn.phase == Phase::Open && conn.ids_told.replace(route) != Some(route);
        let ids = is_news.then(|| conn.ids.encoded());
        let price = price + ids.map_or(0, |ids| ids.len() as u64 * work::IDENTITIES_BYTE);
        let submit = Submit { conn: conn.id, sequence, route, opcode: op, session: conn.session, local: None, ids, body };
        if let Some(audit) = &mut self.audit {
            audit.asks(conn, &submit, self.now_ms);
        }
        Up::Submit(submit).encode(&mut self.submits);
        conn.write_bytes_max = if conn.ordered_work == 0 { body.len() } else { conn.write_bytes_max.max(body.len()) };
        let (at_us, changes_before) = (self.now_us, self.shares.changes);
        let submitted = Submitted { sequence, xid, opcode: op, at_us, echo_bytes: echo.len(), price, changes_before };
        conn.submitted(submitted, echo);
        self.ordered(conn, price);
        self.figures.outstanding += 1;
    }
}

/// xid, opcode and record of a request frame.
fn split_header(frame: &[u8]) -> Option<(i32, i32, &[u8])> {
    let (xid, rest) = frame.split_first_chunk::<4>()?;
    let (op, body) = rest.split_first_chunk::<4>()?;
    Some((i32::from_be_bytes(*xid), i32::from_be_bytes(*op), body))
}
