//! A simulated client with real session semantics: it sends its last zxid in the handshake, pings
//! at a third of the timeout, reconnects, restores credentials and watches, and replaces an expired
//! session. Some clients misbehave: they go silent, stop reading, send partial frames, use wrong
//! passwords or take over other sessions.
//!
//! The world moves the bytes and the checker verifies the responses. An operation interrupted by a
//! disconnect is never retried.

use crate::checker::{CheckedConnId, CheckedFrame, CheckedHandshake, ClientChecker, SimHandshake};
use crate::linear::{RegisterCall, RegisterOpId};
use crate::model::access::SUPER;
use crate::plan::WorkloadFocus;
use crate::recipes::Recipe;
use crate::request::{ReconfigSpec, SimRequest, WatchLists};
use crate::workload::RequestMix;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::jute::JuteReader;
use falconer_wire::random::SimRng;
use falconer_wire::record::{ConnectRequest, event, xid as xids};
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

/// Maximum requests in flight.
const WAITING_MAX: usize = 20;
/// Number of recently created paths that a client remembers.
const RECENT_MAX: usize = 8;

/// Statistics of one client.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct SimClientStats {
    pub replies: u64,
    pub writes_acknowledged: u64,
    pub reads_checked: u64,
    pub events: u64,
    pub sessions: u64,
    pub resumed: u64,
    pub expired: u64,
    /// Requests with an unknown outcome.
    pub unknown: u64,
}

impl SimClientStats {
    pub(crate) fn add(&mut self, other: &SimClientStats) {
        self.replies += other.replies;
        self.writes_acknowledged += other.writes_acknowledged;
        self.reads_checked += other.reads_checked;
        self.events += other.events;
        self.sessions += other.sessions;
        self.resumed += other.resumed;
        self.expired += other.expired;
        self.unknown += other.unknown;
    }
}

/// The misbehaviours enabled for a client.
#[derive(Clone, Copy, Default, Debug)]
struct ClientFaults {
    falls_silent: bool,
    stops_reading: bool,
    halves_frames: bool,
    faulty_peer: bool,
    takes_over: bool,
    stays_away: bool,
}

impl ClientFaults {
    fn roll(focus: WorkloadFocus, rng: &mut SimRng) -> ClientFaults {
        let mut bad = || rng.chance(25);
        let faults = ClientFaults {
            falls_silent: bad(),
            stops_reading: bad(),
            halves_frames: bad(),
            faulty_peer: bad(),
            takes_over: bad(),
            stays_away: bad(),
        };
        match focus {
            // Recipes give no guarantees to clients that share a session.
            WorkloadFocus::Recipes => ClientFaults {
                takes_over: false,
                ..faults
            },
            WorkloadFocus::Permissions => ClientFaults {
                takes_over: true,
                ..faults
            },
            WorkloadFocus::Everything
            | WorkloadFocus::Registers
            | WorkloadFocus::Restores
            | WorkloadFocus::LargeTree => faults,
        }
    }
}

/// The watches that the client restores after a reconnect.
#[derive(Clone, Default)]
struct ClientWatches {
    data: BTreeSet<String>,
    exist: BTreeSet<String>,
    child: BTreeSet<String>,
    persistent: BTreeSet<String>,
    recursive: BTreeSet<String>,
}

/// A simulated client.
pub(crate) struct SimClient {
    /// Bytes for the server, in order; the world takes them from the front.
    pub outgoing: Vec<u8>,
    pub tally: SimClientStats,
    /// The request mix.
    pub swarm: RequestMix,
    /// Asks for the longest session timeout, so that it waits for the response to a large write.
    pub(crate) is_patient: bool,
    /// Declines a read-only session, which the checker does not model.
    pub(crate) must_write: bool,
    /// Directs some of its writes at the subtree with the quota.
    pub(crate) tests_quota: bool,
    /// Its reconfig requests name no version, so none of them confirms an edited server list.
    pub(crate) never_confirms: bool,
    id: u64,
    rng: SimRng,
    faults: ClientFaults,
    /// Reconnects at once when its connection breaks.
    eager: bool,
    /// Reads are linearizable without a preceding sync.
    linearizable_reads: bool,
    /// Only reads registers, so its requests never wait behind a write.
    only_reads: bool,
    recipe: Option<Recipe>,
    session: i64,
    password: [u8; 16],
    /// The session was taken over from another client.
    borrowed: bool,
    timeout_ms: u64,
    /// The highest zxid of any frame, for the next handshake.
    last_zxid: Zxid,
    /// The highest zxid of a response, for setWatches. Events do not count: a transaction's later
    /// events may have been lost.
    reply_zxid: Zxid,
    link: Option<CheckedConnId>,
    attached: bool,
    lied: bool,
    /// The client has sent closeSession and sends nothing more.
    closing: bool,
    waiting: usize,
    next_xid: i32,
    incoming: Vec<u8>,
    /// The unsent rest of a partly sent frame.
    stash: Vec<u8>,
    last_sent_ms: u64,
    last_received_ms: u64,
    /// When each request in flight was sent, and the last that got a response.
    sent_ms: VecDeque<u64>,
    renewed_ms: Option<u64>,
    /// On this connection the client has not kept to the timers of a stock client.
    was_paused: bool,
    next_connect_ms: u64,
    silent_until_ms: u64,
    deaf_until_ms: u64,
    credentials: Vec<Vec<u8>>,
    expected_watches: ClientWatches,
    recent: Vec<String>,
    values: u64,
}

impl SimClient {
    /// Creates a client with a random behaviour and workload. `id` must be unique.
    pub(crate) fn new(
        id: u64,
        focus: WorkloadFocus,
        linearizable_reads: bool,
        rng: &mut SimRng,
    ) -> SimClient {
        let mut rng = SimRng::new(rng.roll() ^ id);
        let restores = focus == WorkloadFocus::Restores && id == 0;
        SimClient {
            outgoing: Vec::new(),
            tally: SimClientStats::default(),
            swarm: RequestMix::roll(focus, id, &mut rng),
            is_patient: false,
            must_write: false,
            tests_quota: false,
            never_confirms: false,
            id,
            faults: ClientFaults::roll(focus, &mut rng),
            linearizable_reads,
            eager: focus == WorkloadFocus::Registers,
            only_reads: focus == WorkloadFocus::Registers && id % 2 == 1,
            recipe: (focus == WorkloadFocus::Recipes).then(|| Recipe::roll(id, &mut rng)),
            rng,
            session: 0,
            borrowed: false,
            password: [0; 16],
            timeout_ms: 4000,
            last_zxid: Zxid::ZERO,
            reply_zxid: Zxid::ZERO,
            link: None,
            attached: false,
            lied: false,
            closing: false,
            waiting: 0,
            next_xid: 1,
            incoming: Vec::new(),
            stash: Vec::new(),
            last_sent_ms: 0,
            last_received_ms: 0,
            sent_ms: VecDeque::new(),
            renewed_ms: None,
            was_paused: false,
            next_connect_ms: 0,
            silent_until_ms: 0,
            deaf_until_ms: 0,
            credentials: restores.then(|| SUPER.to_vec()).into_iter().collect(),
            expected_watches: ClientWatches::default(),
            recent: Vec::new(),
            values: 0,
        }
    }

    /// Makes this client an operator, which mostly reconfigures the ensemble.
    pub(crate) fn operate(&mut self) {
        self.swarm = RequestMix::of_operator(self.swarm.servers);
        self.recipe = None;
        self.credentials.push(SUPER.to_vec());
    }

    /// Disables all misbehaviour.
    pub(crate) fn behave(&mut self) {
        self.faults = ClientFaults::default();
        self.silent_until_ms = 0;
        self.deaf_until_ms = 0;
        self.next_connect_ms = 0;
    }

    /// Returns the checker's id of the current connection.
    pub(crate) fn link(&self) -> Option<CheckedConnId> {
        self.link
    }

    /// Whether the client is disconnected and ready to connect.
    pub(crate) fn wants_connection(&self, now_ms: u64) -> bool {
        self.link.is_none() && now_ms >= self.next_connect_ms
    }

    /// Whether the client is reading. If not, bytes wait in the network.
    pub(crate) fn reads(&self, now_ms: u64) -> bool {
        now_ms >= self.deaf_until_ms
    }

    /// Whether the read timeout has expired, in which case the world closes the connection.
    pub(crate) fn gives_up(&self, now_ms: u64) -> bool {
        self.link.is_some()
            && self.reads(now_ms)
            && now_ms > self.last_received_ms + self.timeout_ms * 2 / 3
    }

    pub(crate) fn session(&self) -> i64 {
        self.session
    }

    pub(crate) fn has_borrowed_session(&self) -> bool {
        self.borrowed
    }

    /// Returns when the client sent its last request that got a response on this connection.
    pub(crate) fn renewed_ms(&self) -> Option<u64> {
        self.renewed_ms.filter(|_| !self.was_paused)
    }

    /// Whether a stock client would now act on its locks.
    pub(crate) fn believes_connected(&self, now_ms: u64) -> bool {
        self.attached && !self.closing && !self.was_paused && !self.gives_up(now_ms)
    }

    /// Whether the client is connected, and has heard from its server so recently that its session
    /// is in no danger.
    pub(crate) fn can_wait(&self, now_ms: u64) -> bool {
        // A server waits for half the timeout, less the interval of its checks and the drift.
        let patience_ms = (self.timeout_ms * 48 / 100).saturating_sub(150);
        self.believes_connected(now_ms) && now_ms < self.last_received_ms + patience_ms
    }

    /// Describes the client's state for a violation report.
    pub(crate) fn describe(&self) -> String {
        let SimClient {
            session,
            attached,
            closing,
            waiting,
            stash,
            outgoing,
            ..
        } = self;
        let stash = stash.len();
        let outgoing = outgoing.len();
        let last_zxid = self.last_zxid;
        let timeout_ms = self.timeout_ms;
        format!(
            "timeout {timeout_ms} seen {last_zxid} session 0x{session:x} attached {attached} \
             closing {closing} waiting {waiting} stash {stash} outgoing {outgoing}"
        )
    }

    /// Whether no request is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting == 0
    }

    /// Sends the handshake on a new connection. Returns the checker's id for it.
    pub(crate) fn connect(&mut self, checker: &mut ClientChecker, now_ms: u64) -> CheckedConnId {
        assert!(self.link.is_none(), "one connection at a time");
        if self.faults.stays_away && self.rng.chance(20) {
            self.forget_session(checker);
        }
        if self.borrowed && !self.faults.takes_over {
            // Keeps two well-behaved clients from competing for a session forever.
            self.forget_session(checker);
        }
        if self.faults.takes_over && self.rng.chance(30) {
            self.take_over(checker);
        }
        self.lied = self.session != 0 && self.faults.faulty_peer && self.rng.chance(30);
        let mut password = self.password;
        password[3] ^= u8::from(self.lied);
        let timeout_ms = if self.is_patient {
            60_000
        } else {
            *self.rng.pick(&[4000, 4000, 2500, 100, 60_000])
        };
        let read_only = *self.rng.pick(&[None, Some(false), Some(!self.must_write)]);
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: self.last_zxid.into(),
            timeout_ms,
            session: self.session,
            password: &password,
            read_only,
        };
        request.encode(&mut self.outgoing);
        let hello = SimHandshake {
            session: self.session,
            password_right: !self.lied,
            timeout_ms,
            last_zxid_seen: self.last_zxid,
            read_only_field: read_only.is_some(),
        };
        let link = checker.connecting(hello, self.outgoing.len());
        self.link = Some(link);
        self.sent_ms.clear();
        self.renewed_ms = None;
        self.was_paused = now_ms < self.silent_until_ms.max(self.deaf_until_ms);
        self.last_sent_ms = now_ms;
        self.last_received_ms = now_ms;
        link
    }

    fn take_over(&mut self, checker: &mut ClientChecker) {
        if let Some((session, password)) = checker.some_session(self.rng.roll())
            && session != self.session
        {
            self.forget_session(checker);
            self.session = session;
            self.password = password;
            self.borrowed = true;
        }
    }

    pub(crate) fn forget_session(&mut self, checker: &mut ClientChecker) {
        if let Some(recipe) = &mut self.recipe {
            recipe.session_lost(&mut checker.recipes);
        }
        self.session = 0;
        self.password = [0; 16];
        self.last_zxid = Zxid::ZERO;
        self.reply_zxid = Zxid::ZERO;
        self.borrowed = false;
        self.expected_watches = ClientWatches::default();
        self.credentials.clear();
    }

    /// Handles a lost connection and abandons the requests in flight.
    pub(crate) fn disconnected(&mut self, checker: &mut ClientChecker, now_ms: u64) {
        if let Some(link) = self.link.take() {
            checker.broken(link);
        }
        self.tally.unknown += self.waiting as u64;
        if let Some(recipe) = &mut self.recipe {
            recipe.unknown(&mut checker.recipes);
        }
        if self.closing && self.waiting > 0 {
            // Whether the session was closed is unknown; the next handshake will tell.
            self.closing = false;
        }
        self.attached = false;
        self.closing = false;
        self.waiting = 0;
        self.outgoing.clear();
        self.incoming.clear();
        self.stash.clear();
        let away_ms = if self.eager {
            10
        } else if self.faults.stays_away && self.rng.chance(20) {
            self.timeout_ms * 2
        } else {
            self.timeout_ms / 10
        };
        self.next_connect_ms = now_ms + self.rng.below(away_ms as usize + 1) as u64;
    }

    /// Sends one random request, if the client's state allows it.
    pub(crate) fn act(&mut self, rng: &mut SimRng, checker: &mut ClientChecker, now_ms: u64) {
        if !self.attached
            || self.closing
            || self.waiting >= WAITING_MAX
            || now_ms < self.silent_until_ms
        {
            return;
        }
        if self.faults.falls_silent && rng.chance(1) {
            self.silent_until_ms = now_ms + self.timeout_ms * 2;
        }
        if self.faults.stops_reading && rng.chance(2) {
            self.deaf_until_ms = now_ms + rng.below(self.timeout_ms as usize) as u64;
        }
        self.was_paused |= now_ms < self.silent_until_ms.max(self.deaf_until_ms);
        if let Some(recipe) = &mut self.recipe {
            if let Some(request) = recipe.next(&mut checker.recipes) {
                self.request(request, None, checker, now_ms);
            }
            return;
        }
        if self.tests_quota && rng.chance(40) {
            return self.request(crate::model::quota::write(rng), None, checker, now_ms);
        }
        let class = self.swarm.pick(rng);
        match self.swarm.ask(class, rng, &self.recent) {
            Some(SimRequest::Reconfig(spec)) if self.never_confirms => self.request(
                SimRequest::Reconfig(ReconfigSpec {
                    version: -1,
                    ..spec
                }),
                None,
                checker,
                now_ms,
            ),
            Some(request) => self.request(request, None, checker, now_ms),
            None => self.use_register(rng, checker, now_ms),
        }
    }

    /// Sends the request that sets the quota, unless another is in flight.
    pub(crate) fn set_quota(&mut self, checker: &mut ClientChecker, now_ms: u64) {
        if self.attached && !self.closing && self.is_idle() {
            self.request(crate::model::quota::request(), None, checker, now_ms);
        }
    }

    /// Creates a node with a request of `frame_bytes`. Returns false if the client cannot send one
    /// now.
    pub(crate) fn create_large(
        &mut self,
        frame_bytes: usize,
        checker: &mut ClientChecker,
        now_ms: u64,
    ) -> bool {
        if !self.attached || self.closing {
            return false;
        }
        let create = |bytes| SimRequest::Create {
            op: falconer_wire::request::opcode::CREATE,
            path: format!("/large-{}", self.id),
            data: Some(vec![7; bytes]),
            acl: vec![falconer_wire::record::Acl {
                perms: 31,
                scheme: "world".into(),
                id: "anyone".into(),
            }],
            mode: CreateMode::Persistent,
            ttl_ms: 0,
        };
        let mut empty = Vec::new();
        create(0).encode_frame(0, &mut empty);
        let request = create(frame_bytes + 4 - empty.len());
        self.request(request, None, checker, now_ms);
        true
    }

    /// Sends one operation on the current register.
    fn use_register(&mut self, rng: &mut SimRng, checker: &mut ClientChecker, now_ms: u64) {
        let path = checker.registers.path();
        self.values += 1;
        let value = self.id << 32 | self.values;
        let data = Some(value.to_be_bytes().to_vec());
        match if self.only_reads { 9 } else { rng.below(10) } {
            0..2 => {
                let token = checker.registers.call(RegisterCall::Create(value));
                let acl = vec![falconer_wire::record::Acl {
                    perms: 31,
                    scheme: "world".into(),
                    id: "anyone".into(),
                }];
                let create = SimRequest::Create {
                    op: falconer_wire::request::opcode::CREATE,
                    path,
                    data,
                    acl,
                    mode: CreateMode::Persistent,
                    ttl_ms: 0,
                };
                self.request(create, Some(token), checker, now_ms);
            }
            2..5 => {
                let token = checker.registers.call(RegisterCall::Set(value));
                self.request(
                    SimRequest::SetData {
                        path,
                        data,
                        version: -1,
                    },
                    Some(token),
                    checker,
                    now_ms,
                );
            }
            5 => {
                let token = checker.registers.call(RegisterCall::Delete);
                self.request(
                    SimRequest::Delete { path, version: -1 },
                    Some(token),
                    checker,
                    now_ms,
                );
            }
            _ => {
                let token = checker.registers.call(RegisterCall::Read);
                if !self.linearizable_reads {
                    self.request(
                        SimRequest::Sync { path: path.clone() },
                        None,
                        checker,
                        now_ms,
                    );
                }
                self.request(
                    SimRequest::GetData { path, watch: false },
                    Some(token),
                    checker,
                    now_ms,
                );
            }
        }
    }

    /// Sends a ping if one is due, and the rest of a partial frame.
    pub(crate) fn tick(&mut self, checker: &mut ClientChecker, now_ms: u64) {
        if !self.attached || now_ms < self.silent_until_ms {
            return;
        }
        if self.rng.chance(50) {
            self.outgoing.append(&mut self.stash);
        }
        if !self.closing && now_ms >= self.last_sent_ms + self.timeout_ms / 3 {
            self.request(SimRequest::Ping, None, checker, now_ms);
        }
    }

    fn request(
        &mut self,
        request: SimRequest,
        token: Option<RegisterOpId>,
        checker: &mut ClientChecker,
        now_ms: u64,
    ) {
        let xid = match request {
            SimRequest::Ping => xids::PING,
            SimRequest::Auth { .. } => xids::AUTH,
            SimRequest::SetWatches(_) => xids::SET_WATCHES,
            _ => self.next_xid,
        };
        self.next_xid += 1;
        self.outgoing.append(&mut self.stash);
        let start = self.outgoing.len();
        request.encode_frame(xid, &mut self.outgoing);
        let len = self.outgoing.len() - start;
        if self.faults.halves_frames && self.rng.chance(5) {
            self.stash = self.outgoing.split_off(start + self.rng.below(len));
        }
        self.closing = matches!(request, SimRequest::CloseSession);
        if let SimRequest::Auth { credentials } = &request {
            if !self.credentials.contains(credentials) {
                self.credentials.push(credentials.clone());
            }
        } else {
            self.waiting += 1;
            self.sent_ms.push_back(now_ms);
        }
        self.last_sent_ms = now_ms;
        checker.sent(
            self.link.expect("the client has a session"),
            xid,
            Rc::new(request),
            len,
            token,
        );
    }

    /// Handles bytes from the server.
    pub(crate) fn receive(&mut self, bytes: &[u8], checker: &mut ClientChecker, now_ms: u64) {
        if self.link.is_none() {
            return;
        }
        self.last_received_ms = now_ms;
        self.incoming.extend_from_slice(bytes);
        let incoming = std::mem::take(&mut self.incoming);
        let mut rest = &incoming[..];
        while let Some((len, tail)) = rest.split_first_chunk::<4>() {
            let Some((frame, tail)) = tail.split_at_checked(u32::from_be_bytes(*len) as usize)
            else {
                break;
            };
            if self.attached {
                self.frame(frame, checker)
            } else {
                self.welcome(frame, checker, now_ms)
            }
            rest = tail;
        }
        self.incoming = rest.to_vec();
    }

    fn welcome(&mut self, frame: &[u8], checker: &mut ClientChecker, now_ms: u64) {
        match checker.welcome(self.link.expect("it receives"), frame, now_ms) {
            // The wrong password was rejected; the session is still valid.
            CheckedHandshake::Expired if self.lied => {}
            CheckedHandshake::Expired => {
                self.forget_session(checker);
                self.tally.expired += 1;
            }
            CheckedHandshake::Open {
                session,
                timeout_ms,
                password,
            } => {
                if self.session == session {
                    self.tally.resumed += 1
                } else {
                    self.tally.sessions += 1
                }
                self.session = session;
                self.password = password;
                self.timeout_ms = timeout_ms as u64;
                self.attached = true;
                // It has waited for the handshake as long as its previous timeout allowed.
                self.was_paused |= now_ms > self.last_sent_ms + self.timeout_ms * 2 / 3;
                for credentials in std::mem::take(&mut self.credentials) {
                    self.request(SimRequest::Auth { credentials }, None, checker, now_ms);
                }
                self.watch_again(checker, now_ms);
            }
        }
    }

    fn watch_again(&mut self, checker: &mut ClientChecker, now_ms: u64) {
        let list = |set: &BTreeSet<String>| set.iter().cloned().collect();
        let lists = WatchLists {
            relative_zxid: self.reply_zxid,
            data: list(&self.expected_watches.data),
            exist: list(&self.expected_watches.exist),
            child: list(&self.expected_watches.child),
            persistent: list(&self.expected_watches.persistent),
            recursive: list(&self.expected_watches.recursive),
        };
        if lists
            != (WatchLists {
                relative_zxid: self.reply_zxid,
                ..WatchLists::default()
            })
        {
            self.request(SimRequest::SetWatches(lists), None, checker, now_ms);
        }
    }

    fn frame(&mut self, frame: &[u8], checker: &mut ClientChecker) {
        match checker.frame(self.link.expect("it receives"), frame) {
            CheckedFrame::Authenticated => {}
            CheckedFrame::Event { kind, path, zxid } => {
                self.tally.events += 1;
                self.last_zxid = self.last_zxid.max(zxid.unwrap_or_default());
                self.expected_watches.on_watch_event(kind, &path);
            }
            CheckedFrame::Reply {
                ask: request,
                zxid,
                err,
                record,
            } => {
                self.waiting -= 1;
                self.renewed_ms = self.sent_ms.pop_front();
                self.tally.replies += 1;
                // A ping that overtakes other requests shows no zxid.
                if zxid != Zxid::ZERO {
                    self.last_zxid = zxid;
                    self.reply_zxid = zxid;
                }
                if request.is_write() {
                    self.tally.writes_acknowledged += 1
                } else {
                    self.tally.reads_checked += 1
                }
                self.learn(&request, err, &record, checker);
            }
        }
    }

    fn learn(
        &mut self,
        request: &SimRequest,
        err: Code,
        record: &[u8],
        checker: &mut ClientChecker,
    ) {
        self.expected_watches.learn(request, err);
        if let Some(recipe) = &mut self.recipe {
            checker.follow_recipe(recipe, (self.session, request, err, record), &mut self.rng);
        }
        match request {
            SimRequest::CloseSession if err == Code::OK => self.forget_session(checker),
            // Other requests must not touch registers or the large subtree.
            SimRequest::Create { path, .. }
                if err == Code::OK
                    && !path.starts_with("/register-")
                    && !path.starts_with(crate::large_tree::TOP) =>
            {
                if self.recent.len() >= RECENT_MAX {
                    self.recent.remove(0);
                }
                let path = JuteReader::new(record)
                    .required()
                    .map(|path| path.into_owned());
                self.recent
                    .push(path.expect("the checker has validated the response"));
            }
            _ => {}
        }
    }
}

impl ClientWatches {
    /// Records the watch that a response registered.
    fn learn(&mut self, request: &SimRequest, err: Code) {
        let ok = err == Code::OK;
        match request {
            SimRequest::GetData { path, watch: true } if ok => drop(self.data.insert(path.clone())),
            SimRequest::Exists { path, watch: true } if ok => drop(self.data.insert(path.clone())),
            SimRequest::Exists { path, watch: true } if err == Code::NO_NODE => {
                self.exist.insert(path.clone());
            }
            SimRequest::GetChildren { path, watch: true }
            | SimRequest::GetChildren2 { path, watch: true }
                if ok =>
            {
                self.child.insert(path.clone());
            }
            SimRequest::AddWatch { path, mode } if ok => match mode {
                0 => drop(self.persistent.insert(path.clone())),
                _ => drop(self.recursive.insert(path.clone())),
            },
            SimRequest::RemoveWatches { path, kind } if ok => {
                if matches!(kind, 2 | 3) {
                    self.data.remove(path);
                    self.exist.remove(path);
                }
                for (named, set) in [
                    (1, &mut self.child),
                    (4, &mut self.persistent),
                    (5, &mut self.recursive),
                ] {
                    if *kind == named || *kind == 3 {
                        set.remove(path);
                    }
                }
            }
            _ => {}
        }
    }

    /// Removes the watches that an event consumed.
    fn on_watch_event(&mut self, kind: i32, path: &str) {
        if kind != event::NODE_CHILDREN_CHANGED {
            self.data.remove(path);
            self.exist.remove(path);
        }
        if matches!(kind, event::NODE_CHILDREN_CHANGED | event::NODE_DELETED) {
            self.child.remove(path);
        }
    }
}
