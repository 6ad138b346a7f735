//! Checks every response against the order of committed transactions. Each transaction is executed
//! on the reference model and must have the same result, each response must match the model at its
//! zxid, and watch events must be exactly those due. A violation is a panic that starts with the
//! invariant's id:
//!
//! * `A7` zxids are contiguous, `B5` a server's whole state equals the model's, `B6` clients see
//!   only committed state.
//! * `E1` writes have the model's results (in real time, since transactions are observed as they
//!   are published), `E2` responses and writes are in program order, `E3` a client's view never
//!   goes back, `E4` reads are exact, `E5` a sync covers earlier acknowledged writes, `E6` clients
//!   read their own writes, `E7` a multi is atomic, `E8` only requested writes commit, at most
//!   once, `E9` every `Stat` field is exact, `F1` sequence numbers increase.
//! * `G1` an ephemeral's owner is open, `G2` ephemerals end with their session (a stale read fails
//!   as E4), `G3` no early expiry, `G4` no late expiry, `G5` a closed session stays closed, `G6`
//!   session moves, `G7` local sessions (`local`).
//! * `X1` one holder of a lock, `X2` each item once, `X3` each increment counted (`recipes`).
//! * `W1` events before data, `W2` once, `W3` none missed, `W4` exact kinds, `W5` persistent, `W6`
//!   readable, `W7` in order, `W8` a commit wakes every shard whose watches it fires.
//! * `K1` to `K5` the change feed and watch replay (`feed`).
//!
//! The checker has no clock or network: the world reports events in the order in which they
//! happened.

pub(crate) mod feed;
mod local;
mod order;
mod recovery;
mod replies;
mod sequences;
mod sessions;
#[cfg(test)]
mod tests;
mod watching;
mod whole;

pub(crate) use replies::{CheckedFrame, CheckedHandshake};

use crate::linear::{RegisterOpId, Registers};
use crate::model::{Ids, Model, ModelRequestContext};
use crate::recipes::{Recipe, Recipes};
use crate::request::SimRequest;
use falconer_wire::code::Code;
use falconer_wire::random::SimRng;
use falconer_wire::record::AuthId;
use falconer_wire::txn::{ArchivedOrigin, Origin};
use falconer_wire::zxid::Zxid;
use local::CheckedLocalSession;
use sequences::Sequences;
use sessions::CheckedSessionClock;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use watching::ExpectedWatches;

/// The server configuration and fault parameters that affect the checks.
#[derive(Clone, Debug)]
pub(crate) struct CheckerSettings {
    /// The client address as seen by the servers.
    pub peer: String,
    pub session_timeout_ms_min: i32,
    pub session_timeout_ms_max: i32,
    /// Disks may be full, so writes that grow the tree may be rejected without a transaction.
    pub refusals: bool,
    /// How much earlier than its timeout a session may expire, because touches are batched.
    pub touch_slack_ms: u64,
    /// How long after a full timeout of silence a session may still expire, because commits can be
    /// slow.
    pub expiry_slack_ms: u64,
    /// Maximum clock drift of a server, in ppm.
    pub drift_ppm: u64,
    /// Every read reflects all that any client had seen before it was sent.
    pub linearizable_reads: bool,
    /// New sessions are local to their server.
    pub local_sessions: bool,
    /// The servers form an ensemble rather than a standalone server.
    pub in_ensemble: bool,
    pub reconfigures: bool,
}

impl Default for CheckerSettings {
    fn default() -> CheckerSettings {
        CheckerSettings {
            peer: "127.0.0.1".into(),
            session_timeout_ms_min: 1000,
            session_timeout_ms_max: 20_000,
            refusals: false,
            touch_slack_ms: 0,
            expiry_slack_ms: 60_000,
            drift_ppm: 0,
            linearizable_reads: false,
            local_sessions: false,
            in_ensemble: false,
            reconfigures: false,
        }
    }
}

/// Identifies a server-side connection, as in a transaction's origin.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ConnKey {
    pub server: u16,
    pub boot: u32,
    pub shard: u16,
    pub conn: u64,
}

impl From<&ArchivedOrigin> for ConnKey {
    fn from(o: &ArchivedOrigin) -> ConnKey {
        ConnKey {
            server: o.server.to_native(),
            boot: o.boot.to_native(),
            shard: o.shard.to_native(),
            conn: o.conn.to_native(),
        }
    }
}

impl From<&Origin> for ConnKey {
    fn from(o: &Origin) -> ConnKey {
        ConnKey {
            server: o.server,
            boot: o.boot,
            shard: o.shard,
            conn: o.conn,
        }
    }
}

/// Identifies a client connection in the checker. Never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct CheckedConnId(u64);

/// The fields of a `ConnectRequest`, and whether its password is correct.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SimHandshake {
    pub session: i64,
    pub password_right: bool,
    pub timeout_ms: i32,
    pub last_zxid_seen: Zxid,
    /// The request has the readOnly byte. The response must have it if and only if the request
    /// does.
    pub read_only_field: bool,
}

/// A request submitted to the sequencer by a connection.
#[derive(Clone, Debug)]
enum CheckedRequest {
    Connect(SimHandshake),
    Do(Rc<SimRequest>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum SubmitOutcome {
    Sent,
    /// Committed at this zxid, with the response that is expected.
    Committed {
        zxid: Zxid,
        err: Code,
        record: Vec<u8>,
    },
    Refused,
}

struct CheckedSubmit {
    wanted: CheckedRequest,
    ids: Ids,
    outcome: SubmitOutcome,
}

/// A request that awaits its response.
struct AwaitedResponse {
    xid: i32,
    request: Rc<SimRequest>,
    ids: Ids,
    /// Its sequence number, if it goes through the sequencer.
    sequence: Option<u32>,
    /// The highest zxid that any client had seen when this request was sent.
    after: Zxid,
    token: Option<RegisterOpId>,
}

/// The reason why a connection must receive no more frames.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ConnEndReason {
    Moved,
    Closed,
    /// The session was closed by a request of this connection.
    ClosedHere,
}

struct CheckedConn {
    live: bool,
    /// Its server has stopped.
    left_behind: bool,
    /// The server id and run that accepted the connection.
    home: (u16, u32),
    hello: SimHandshake,
    session: i64,
    /// The reply to the handshake was received.
    has_session: bool,
    /// The server has sent bytes, which the client may not have read.
    has_output: bool,
    /// Set once the server has granted a local session.
    local_password: Option<[u8; 16]>,
    /// Lower bound on the zxid of later frames.
    zxid: Zxid,
    attached: bool,
    end: Option<(Zxid, ConnEndReason)>,
    submits: VecDeque<CheckedSubmit>,
    /// The sequence number of the first entry in `submits`.
    first_sequence: u32,
    /// The sequence number after the last one that was committed.
    next_commit: u32,
    /// Upper bound on the sequence numbers used by linearizable reads.
    reads: u32,
    next_number: u32,
    waiting: VecDeque<AwaitedResponse>,
    auths: VecDeque<Ids>,
    /// The identities established by the requests sent so far.
    ids: Ids,
    watching: ExpectedWatches,
    /// End offsets of the frames sent, in bytes since the connection began.
    frame_ends: VecDeque<u64>,
    sent_bytes: u64,
    delivered_bytes: u64,
    /// Time at which the server received the handshake, which starts the session timeout.
    hello_ms: Option<u64>,
}

/// Counts of the checks performed.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct CheckCounts {
    pub txns: u64,
    pub errors: u64,
    pub multis: u64,
    pub replies: u64,
    pub reads: u64,
    pub writes: u64,
    pub syncs: u64,
    pub events: u64,
    pub catch_ups: u64,
    pub expired: u64,
    pub moved: u64,
    pub reaped: u64,
    pub sequential: u64,
    /// Writes rejected because of a full disk.
    pub refused: u64,
    /// Committed requests whose server stopped before responding.
    pub unanswered: u64,
    /// Number of register histories checked for linearizability.
    pub windows: u64,
    pub windows_unknown: u64,
    /// Lock acquisitions by recipes.
    pub held: u64,
    pub taken: u64,
    pub added: u64,
}

/// The errors that are correct if servers have little memory for their trees.
#[derive(Clone, Copy, Default)]
pub(crate) struct MemoryErrors {
    /// A restored tree may not fit beside the current one.
    pub(crate) may_refuse_restores: bool,
    /// A server may need the memory that the snapshot of a feed holds.
    pub(crate) may_end_snapshots: bool,
}

/// Checks client-visible behaviour against the reference model.
pub(crate) struct ClientChecker {
    settings: CheckerSettings,
    pub(crate) memory_errors: MemoryErrors,
    /// False until a standalone server has become an ensemble.
    has_membership: bool,
    model: Model,
    conns: BTreeMap<CheckedConnId, CheckedConn>,
    keys: BTreeMap<ConnKey, CheckedConnId>,
    next_link: u64,
    consumer_conns: BTreeSet<ConnKey>,
    /// The unknown session that the last transaction identified. It must be a consumer's local
    /// session, which is not modelled.
    identified: Option<i64>,
    keeps_history: bool,
    /// The owner and last activity of each open session.
    clocks: BTreeMap<i64, CheckedSessionClock>,
    /// Local sessions.
    locals: BTreeMap<i64, CheckedLocalSession>,
    forgetful: BTreeSet<u16>,
    /// Start time of the last epoch. A new leader gives every session a full timeout.
    epoch_ms: u64,
    /// The leader of each epoch.
    leaders: BTreeMap<u32, u16>,
    sequences: Sequences,
    /// Registers checked for linearizability without relying on zxids.
    pub registers: Registers,
    /// Shared state of the recipe checks.
    pub recipes: Recipes,
    acknowledged: Zxid,
    /// The transaction that created each session.
    created: BTreeMap<i64, Zxid>,
    shown: Zxid,
    first_ids: Ids,
    /// The zxid of the last `forget` call.
    forgot_at: Zxid,
    judged: CheckCounts,
}

pub(crate) fn violated(id: &str, what: std::fmt::Arguments<'_>) -> ! {
    panic!("{id}: {what}")
}

impl ClientChecker {
    pub(crate) fn new(settings: CheckerSettings) -> ClientChecker {
        let first_ids = Ids::from([AuthId {
            scheme: "ip".into(),
            id: settings.peer.clone(),
        }]);
        let mut model = Model::new();
        model.in_ensemble = settings.in_ensemble;
        model.reconfigures = settings.reconfigures;
        ClientChecker {
            settings,
            memory_errors: MemoryErrors::default(),
            model,
            conns: BTreeMap::new(),
            keys: BTreeMap::new(),
            next_link: 0,
            consumer_conns: BTreeSet::new(),
            identified: None,
            keeps_history: false,
            has_membership: false,
            clocks: BTreeMap::new(),
            locals: BTreeMap::new(),
            forgetful: BTreeSet::new(),
            epoch_ms: 0,
            leaders: BTreeMap::new(),
            sequences: Sequences::default(),
            registers: Registers::default(),
            recipes: Recipes::default(),
            acknowledged: Zxid::ZERO,
            created: BTreeMap::new(),
            shown: Zxid::ZERO,
            first_ids,
            forgot_at: Zxid::ZERO,
            judged: CheckCounts::default(),
        }
    }

    /// Returns the highest zxid of an acknowledged write.
    pub(crate) fn acknowledged(&self) -> Zxid {
        self.acknowledged
    }

    /// Returns the zxid of the last observed transaction.
    #[cfg(test)]
    pub(crate) fn observed(&self) -> Zxid {
        self.model.zxid()
    }

    pub(crate) fn judged(&self) -> CheckCounts {
        let (windows, windows_unknown) = self.registers.windows();
        let (held, taken, added) = self.recipes.stats();
        CheckCounts {
            windows,
            windows_unknown,
            held,
            taken,
            added,
            ..self.judged
        }
    }

    /// Returns an open session, chosen by `pick`, for a client to take over.
    pub(crate) fn some_session(&self, pick: u64) -> Option<(i64, [u8; 16])> {
        let is_of_client = |id: &i64| {
            self.clocks
                .get(id)
                .is_none_or(|clock| clock.owner != feed::CONSUMER)
        };
        let open = self
            .model
            .open_sessions()
            .filter(|(id, _)| is_of_client(id))
            .map(|(id, session)| (id, session.password));
        let all: Vec<_> = open
            .chain(self.locals.iter().map(|(id, local)| (*id, local.password)))
            .collect();
        let (session, password) = all[pick.checked_rem(all.len() as u64)? as usize];
        // The model knows a session before the shards do, and so before any client could have its
        // password. Only a standalone server answers from the shard's view.
        let created = self.created.get(&session);
        let is_known =
            self.has_membership || created.is_some_and(|zxid| *zxid <= self.acknowledged);
        is_known.then_some((session, password))
    }

    /// Registers a new client connection and its handshake of `bytes` bytes.
    pub(crate) fn connecting(&mut self, hello: SimHandshake, bytes: usize) -> CheckedConnId {
        let link = CheckedConnId(self.next_link);
        self.next_link += 1;
        let mut conn = CheckedConn {
            live: true,
            left_behind: false,
            home: (0, 0),
            hello,
            session: hello.session,
            has_session: false,
            has_output: false,
            local_password: None,
            zxid: hello.last_zxid_seen,
            attached: false,
            end: None,
            submits: VecDeque::new(),
            first_sequence: 0,
            next_commit: 0,
            reads: 0,
            next_number: 0,
            waiting: VecDeque::new(),
            auths: VecDeque::new(),
            ids: self.first_ids.clone(),
            watching: ExpectedWatches::new(self.first_ids.clone()),
            frame_ends: VecDeque::new(),
            sent_bytes: 0,
            delivered_bytes: 0,
            hello_ms: None,
        };
        conn.submits.push_back(CheckedSubmit {
            wanted: CheckedRequest::Connect(hello),
            ids: conn.ids.clone(),
            outcome: SubmitOutcome::Sent,
        });
        conn.grew(bytes);
        self.conns.insert(link, conn);
        link
    }

    /// Reports that a server accepted the connection. Call before delivering any of its bytes.
    pub(crate) fn accepted(&mut self, link: CheckedConnId, key: ConnKey) {
        assert!(
            self.keys.insert(key, link).is_none(),
            "{key:?} must identify only one connection"
        );
        self.conns
            .get_mut(&link)
            .expect("the connection is registered")
            .home = (key.server, key.boot);
    }

    /// Reports a request sent on the connection. `bytes` is the length of its frame.
    pub(crate) fn sent(
        &mut self,
        link: CheckedConnId,
        xid: i32,
        request: Rc<SimRequest>,
        bytes: usize,
        token: Option<RegisterOpId>,
    ) {
        let after = self.shown;
        let conn = self.conns.get_mut(&link).expect("a live connection");
        conn.grew(bytes);
        if let SimRequest::Auth { credentials } = &*request {
            conn.ids = crate::model::access::authenticated(&conn.ids, credentials).into();
            return conn.auths.push_back(conn.ids.clone());
        }
        if let Some(local) = self.locals.get_mut(&conn.session) {
            local.closing |= matches!(*request, SimRequest::CloseSession);
        }
        let ids = conn.ids.clone();
        let ordered = request.is_ordered();
        conn.reads += u32::from(!ordered);
        let sequence = ordered.then(|| conn.first_sequence + conn.submits.len() as u32);
        if ordered {
            conn.submits.push_back(CheckedSubmit {
                wanted: CheckedRequest::Do(request.clone()),
                ids: ids.clone(),
                outcome: SubmitOutcome::Sent,
            });
        }
        conn.waiting.push_back(AwaitedResponse {
            xid,
            request,
            ids,
            sequence,
            after,
            token,
        });
    }

    /// Reports bytes received by the server. `in_touch` means that the server can reach the leader.
    pub(crate) fn delivered(
        &mut self,
        link: CheckedConnId,
        bytes: usize,
        now_ms: u64,
        in_touch: bool,
    ) {
        let Some(conn) = self.conns.get_mut(&link) else {
            return;
        };
        conn.delivered_bytes += bytes as u64;
        let mut whole = false;
        while conn
            .frame_ends
            .pop_front_if(|end| *end <= conn.delivered_bytes)
            .is_some()
        {
            whole = true;
            conn.hello_ms.get_or_insert(now_ms);
        }
        let local = self
            .locals
            .get_mut(&conn.session)
            .map(|local| &mut local.clock);
        if let Some(clock) = self.clocks.get_mut(&conn.session).or(local)
            && whole
            && clock.owner == link
        {
            clock.heard(now_ms, in_touch);
        }
    }

    /// Reports that the connection's server stopped. Call before [`ClientChecker::broken`]. A
    /// client whose session has already ended expects no responses.
    pub(crate) fn left_behind(&mut self, link: CheckedConnId) {
        let Some(conn) = self.conns.get_mut(&link).filter(|conn| conn.end.is_none()) else {
            return;
        };
        conn.left_behind = true;
        let first = conn.first_sequence;
        let submits = conn.waiting.iter().filter_map(|waiting| {
            conn.submits
                .get(waiting.sequence?.checked_sub(first)? as usize)
        });
        self.judged.unanswered += submits
            .filter(|submit| matches!(submit.outcome, SubmitOutcome::Committed { .. }))
            .count() as u64;
    }

    /// Reports that the client lost the connection. Requests in flight have an unknown outcome.
    pub(crate) fn broken(&mut self, link: CheckedConnId) {
        let Some(conn) = self.conns.get_mut(&link) else {
            return;
        };
        conn.live = false;
        conn.watching = ExpectedWatches::new(self.first_ids.clone());
        for waiting in conn.waiting.drain(..) {
            if let Some(token) = waiting.token {
                self.registers.unknown(token);
            }
        }
    }

    /// Passes a response to a recipe: session, request, error code and record.
    pub(crate) fn follow_recipe(
        &mut self,
        recipe: &mut Recipe,
        heard: (i64, &SimRequest, Code, &[u8]),
        rng: &mut SimRng,
    ) {
        let (session, request, err, record) = heard;
        recipe.heard(
            session,
            request,
            (err, record),
            &mut self.recipes,
            &self.model,
            rng,
        );
    }

    /// Runs the end-of-run checks.
    pub(crate) fn finish(&mut self) {
        self.registers.finish();
        self.recipes.finish(&self.model);
    }

    /// Checks a connection whose server has applied everything up to `applied` and whose output has
    /// all been received.
    pub(crate) fn caught_up(&mut self, link: CheckedConnId, applied: Zxid) {
        let Some(conn) = self
            .conns
            .get_mut(&link)
            .filter(|c| c.live && c.has_session && c.end.is_none())
        else {
            return;
        };
        conn.watching.advance(&self.model, applied);
        conn.watching.none_due("W3", applied);
    }

    /// Drops model history that no future frame can refer to, as bounded by the slowest live
    /// connection.
    fn forget(&mut self) {
        // A new local session may see an older state than any other connection.
        if self.settings.local_sessions || self.keeps_history {
            return;
        }
        let floor = self
            .conns
            .values()
            .filter(|c| c.live && c.attached)
            .map(|c| c.zxid)
            .min();
        self.model.forget(floor.unwrap_or(self.model.zxid()));
        // Requests of a broken connection can still commit, unless its session ended long ago.
        let long_ago = std::mem::replace(&mut self.forgot_at, self.model.zxid());
        self.conns.retain(|_, conn| {
            let may_commit = conn.end.is_none_or(|(at, _)| at >= long_ago)
                && conn
                    .submits
                    .iter()
                    .any(|s| s.outcome == SubmitOutcome::Sent);
            conn.live || may_commit
        });
        self.keys.retain(|_, link| self.conns.contains_key(link));
    }

    fn requester<'a>(session: i64, ids: &'a Ids) -> ModelRequestContext<'a> {
        ModelRequestContext { session, ids }
    }
}

impl CheckedConn {
    fn grew(&mut self, bytes: usize) {
        self.sent_bytes += bytes as u64;
        self.frame_ends.push_back(self.sent_bytes);
    }
}
