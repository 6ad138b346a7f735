//! Tests that each check accepts a correct history and rejects an incorrect one.

use super::*;
use falconer_tree::TreeState;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, BatchBuilder};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::jute::write_string;
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::record::{Acl, ConnectResponse, Stat, event};
use falconer_wire::request::opcode;
use falconer_wire::response;
use falconer_wire::txn::{AclRef, Change, Op, Txn};
use falconer_wire::zxid::Zxid;
use std::panic::{AssertUnwindSafe, catch_unwind};

const PASSWORD: [u8; 16] = *b"0123456789abcdef";
const TIME_MS: i64 = 1_000_000;

/// A checker with clients, and helpers that play the server.
struct CheckerFixture {
    checker: ClientChecker,
    links: Vec<CheckedConnId>,
    next_xid: i32,
    sequences: Vec<u32>,
    now_ms: u64,
}

fn open_acl() -> Vec<Acl> {
    vec![Acl {
        perms: 31,
        scheme: "world".into(),
        id: "anyone".into(),
    }]
}

fn create(path: &str) -> SimRequest {
    create_as(path, CreateMode::Persistent)
}

fn create_as(path: &str, mode: CreateMode) -> SimRequest {
    SimRequest::Create {
        op: opcode::CREATE,
        path: path.into(),
        data: None,
        acl: open_acl(),
        mode,
        ttl_ms: 0,
    }
}

fn set(path: &str) -> SimRequest {
    SimRequest::SetData {
        path: path.into(),
        data: None,
        version: -1,
    }
}

fn get(path: &str, watch: bool) -> SimRequest {
    SimRequest::GetData {
        path: path.into(),
        watch,
    }
}

fn created(path: &str, owner: i64, parent_creates: u32) -> Op<'_> {
    Op::Change(made(path, owner, parent_creates))
}

fn made(path: &str, owner: i64, parent_creates: u32) -> Change<'_> {
    Change::Create {
        path,
        path_hash: falconer_tree::path::hash(path),
        data: None,
        acl: None,
        owner,
        parent_creates,
        with_stat: false,
    }
}

fn was_set(path: &str, version: i32) -> Op<'_> {
    Op::Change(Change::SetData {
        path,
        path_hash: 0,
        data: None,
        version,
    })
}

impl CheckerFixture {
    fn new() -> CheckerFixture {
        let checker = ClientChecker::new(CheckerSettings::default());
        CheckerFixture {
            checker,
            links: Vec::new(),
            next_xid: 1,
            sequences: Vec::new(),
            now_ms: 0,
        }
    }

    /// Creates a fixture with one client, whose session 1 was created at zxid 1.
    fn open() -> CheckerFixture {
        let mut case = CheckerFixture::new();
        let link = case.connect(0);
        case.commit(
            link,
            1,
            Op::CreateSession {
                timeout_ms: 4000,
                password: PASSWORD,
            },
        );
        case.welcome(link, 1);
        case
    }

    fn connect(&mut self, session: i64) -> usize {
        self.connect_with_timeout(session, 4000)
    }

    fn connect_with_timeout(&mut self, session: i64, timeout_ms: i32) -> usize {
        let hello = SimHandshake {
            session,
            password_right: true,
            timeout_ms,
            last_zxid_seen: Zxid::ZERO,
            read_only_field: false,
        };
        let link = self.checker.connecting(hello, 45);
        let index = self.links.len();
        self.checker.accepted(link, CheckerFixture::key(index));
        self.checker.delivered(link, 45, self.now_ms, true);
        self.links.push(link);
        self.sequences.push(0);
        index
    }

    fn key(index: usize) -> ConnKey {
        ConnKey {
            server: 1,
            boot: 1,
            shard: 0,
            conn: index as u64,
        }
    }

    fn welcome(&mut self, link: usize, session: i64) {
        let mut frame = Vec::new();
        let timeout_ms = if session == 0 { 0 } else { 4000 };
        ConnectResponse {
            protocol_version: 0,
            timeout_ms,
            session,
            password: &PASSWORD,
            read_only: None,
        }
        .encode(&mut frame);
        self.checker
            .welcome(self.links[link], &frame[4..], self.now_ms);
    }

    fn send(&mut self, link: usize, request: SimRequest) -> i32 {
        let xid = self.next_xid;
        self.next_xid += 1;
        self.checker
            .sent(self.links[link], xid, Rc::new(request), 10, None);
        self.checker
            .delivered(self.links[link], 10, self.now_ms, true);
        xid
    }

    /// Commits the connection's next request as the next transaction of `session`.
    fn commit(&mut self, link: usize, session: i64, op: Op<'_>) -> Zxid {
        let sequence = self.sequences[link];
        self.sequences[link] += 1;
        self.commit_as(
            Origin {
                conn: link as u64,
                sequence,
                boot: 1,
                server: 1,
                shard: 0,
            },
            session,
            op,
        )
    }

    fn commit_as(&mut self, origin: Origin, session: i64, op: Op<'_>) -> Zxid {
        let zxid = self.checker.observed().next();
        self.commit_at(zxid, origin, session, op)
    }

    fn commit_at(&mut self, zxid: Zxid, origin: Origin, session: i64, op: Op<'_>) -> Zxid {
        self.checker.observe(
            &batch(&Txn {
                zxid,
                time_ms: TIME_MS,
                session,
                origin,
                op,
            }),
            self.now_ms,
        );
        zxid
    }

    fn reply(&mut self, link: usize, xid: i32, zxid: Zxid, err: Code, record: &[u8]) {
        let mut frame = Vec::new();
        let mark = response::begin_reply(&mut frame, xid, zxid, err);
        frame.extend_from_slice(record);
        response::end_frame(&mut frame, mark);
        self.checker.frame(self.links[link], &frame[4..]);
    }

    fn event(&mut self, link: usize, zxid: Zxid, kind: i32, path: &str) {
        let mut frame = Vec::new();
        response::watch_event(&mut frame, zxid, kind, path);
        self.checker.frame(self.links[link], &frame[4..]);
    }

    /// Client 0 creates the node and receives the response.
    fn make(&mut self, path: &str, parent_creates: u32) -> Zxid {
        let xid = self.send(0, create(path));
        let zxid = self.commit(0, 1, created(path, 0, parent_creates));
        self.reply(0, xid, zxid, Code::OK, &string(path));
        zxid
    }

    /// Client 0 changes a node, without receiving the response.
    fn change(&mut self, path: &str, version: i32) -> (i32, Zxid) {
        let xid = self.send(0, set(path));
        (xid, self.commit(0, 1, was_set(path, version)))
    }

    /// Client 0 reads at `zxid` and sets a watch.
    fn watch(&mut self, path: &str, zxid: Zxid) {
        let xid = self.send(0, get(path, true));
        let record = self
            .checker
            .model
            .read(
                zxid,
                ModelRequestContext {
                    session: 1,
                    ids: &[],
                },
                &get(path, true),
            )
            .unwrap();
        self.reply(0, xid, zxid, Code::OK, &record);
    }
}

fn batch(txn: &Txn<'_>) -> Batch {
    let mut builder = BatchBuilder::default();
    builder.push(txn).unwrap();
    builder.close(
        1,
        Zxid::ZERO,
        0,
        AlignedBuf::with_capacity(BATCH_BYTES_POOLED),
    )
}

fn string(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    write_string(&mut out, text);
    out
}

/// Asserts that `wrong` violates invariant `id`.
#[track_caller]
fn violates<T>(id: &str, case: &mut CheckerFixture, wrong: impl FnOnce(&mut CheckerFixture) -> T) {
    let complaint = catch_unwind(AssertUnwindSafe(|| drop(wrong(case)))).expect_err(id);
    let text = complaint.downcast_ref::<String>().expect("a message");
    assert!(
        text.starts_with(&format!("{id}: ")),
        "{id} was expected, not {text}"
    );
}

#[test]
fn transaction_order_is_checked() {
    let mut case = CheckerFixture::open();
    violates("A7", &mut case, |c| {
        c.commit_at(Zxid(3), Origin::default(), 0, Op::NewEpoch { leader: 1 })
    });
    let mut case = CheckerFixture::open();
    case.commit_at(
        Zxid::begin(1),
        Origin::default(),
        0,
        Op::NewEpoch { leader: 1 },
    );
    violates("E8", &mut case, |c| {
        c.commit_as(Origin::default(), 1, created("/a", 0, 1))
    });
    let mut case = CheckerFixture::open();
    let xid = case.send(0, get("/", false));
    violates("B6", &mut case, |c| c.reply(0, xid, Zxid(2), Code::OK, b""));
}

#[test]
fn the_whole_state_is_compared_with_the_model() {
    let mut case = CheckerFixture::open();
    case.make("/a", 1);
    let state_with = |path: &str| {
        let mut state = TreeState::new(false);
        let session = Op::CreateSession {
            timeout_ms: 4000,
            password: PASSWORD,
        };
        let made = Op::Change(made(path, 0, 1));
        for (zxid, op) in (1..).map(Zxid).zip([session, made]) {
            let txn = Txn {
                zxid,
                time_ms: TIME_MS,
                session: 1,
                origin: Origin::default(),
                op,
            };
            for txn in batch(&txn).txns() {
                state.apply(txn, &mut Default::default(), Default::default());
            }
        }
        state
    };
    case.checker.same_state(&state_with("/a"));
    violates("B5", &mut case, |c| c.checker.same_state(&state_with("/b")));
}

#[test]
fn write_results_are_checked() {
    let mut case = CheckerFixture::open();
    case.send(0, create("/a"));
    violates("E1", &mut case, |c| {
        c.commit(
            0,
            1,
            Op::Error {
                code: Code::NO_NODE,
            },
        )
    });
    let mut case = CheckerFixture::open();
    case.send(0, create("/a"));
    violates("E1", &mut case, |c| c.commit(0, 1, created("/a", 0, 2)));
    let mut case = CheckerFixture::open();
    let requests = || vec![create("/a"), set("/b")];
    case.send(0, SimRequest::Multi(requests()));
    violates("E7", &mut case, |c| {
        c.commit(0, 1, Op::Multi(vec![made("/a", 0, 1)]))
    });
    let mut case = CheckerFixture::open();
    let xid = case.send(0, SimRequest::Multi(requests()));
    let zxid = case.commit(
        0,
        1,
        Op::MultiError {
            codes: vec![Code::OK, Code::NO_NODE],
        },
    );
    violates("E1", &mut case, |c| {
        c.reply(0, xid, zxid, Code::NO_NODE, b"")
    });
    let mut case = CheckerFixture::open();
    case.make("/a", 1);
    let (xid, zxid) = case.change("/a", 1);
    let mut record = Vec::new();
    Stat {
        czxid: 2,
        mzxid: zxid.into(),
        version: 1,
        ..Stat::default()
    }
    .encode(&mut record);
    violates("E9", &mut case, |c| {
        c.reply(0, xid, zxid, Code::OK, &record)
    });
}

#[test]
fn fifo_client_order_is_checked() {
    let mut case = CheckerFixture::open();
    let first = case.send(0, create("/a"));
    let second = case.send(0, create("/b"));
    case.commit(0, 1, created("/a", 0, 1));
    let zxid = case.commit(0, 1, created("/b", 0, 2));
    assert_ne!(first, second);
    violates("E2", &mut case, |c| {
        c.reply(0, second, zxid, Code::OK, &string("/b"))
    });
    let mut case = CheckerFixture::open();
    case.send(0, create("/a"));
    case.send(0, create("/b"));
    case.sequences[0] += 1;
    violates("E2", &mut case, |c| c.commit(0, 1, created("/b", 0, 1)));
    let mut case = CheckerFixture::open();
    let zxid = case.make("/a", 1);
    let xid = case.send(0, get("/a", false));
    violates("E3", &mut case, |c| {
        c.reply(0, xid, zxid.previous(), Code::NO_NODE, b"")
    });
}

#[test]
fn reads_are_exact() {
    let mut case = CheckerFixture::open();
    let zxid = case.make("/a", 1);
    let xid = case.send(0, get("/a", false));
    violates("E4", &mut case, |c| {
        c.reply(0, xid, zxid, Code::NO_NODE, b"")
    });
    let mut case = CheckerFixture::open();
    case.make("/a", 1);
    let xid = case.send(
        0,
        SimRequest::GetChildren {
            path: "/".into(),
            watch: false,
        },
    );
    let children = [&1i32.to_be_bytes()[..], &string("zookeeper")].concat();
    violates("E4", &mut case, |c| {
        c.reply(0, xid, Zxid(2), Code::OK, &children)
    });
    // A lagging client must see exactly the state at its zxid.
    let mut case = CheckerFixture::open();
    let other = case.connect(0);
    case.commit(
        other,
        2,
        Op::CreateSession {
            timeout_ms: 4000,
            password: PASSWORD,
        },
    );
    case.welcome(other, 2);
    let zxid = case.make("/a", 1);
    let xid = case.send(other, get("/a", false));
    case.reply(other, xid, zxid.previous(), Code::NO_NODE, b"");
    let xid = case.send(other, SimRequest::Sync { path: "/a".into() });
    violates("E5", &mut case, |c| {
        c.reply(other, xid, zxid.previous(), Code::OK, &string("/a"))
    });
}

#[test]
fn a_write_commits_at_most_once() {
    let mut case = CheckerFixture::open();
    case.send(0, create("/a"));
    let zxid = case.commit(0, 1, created("/a", 0, 1));
    case.sequences[0] -= 1;
    violates("E8", &mut case, |c| {
        c.commit(
            0,
            1,
            Op::Error {
                code: Code::NODE_EXISTS,
            },
        )
    });
    let mut case = CheckerFixture::open();
    let xid = case.send(0, create("/a"));
    violates("E8", &mut case, |c| {
        c.reply(0, xid, zxid.previous(), Code::OK, &string("/a"))
    });
    let mut case = CheckerFixture::open();
    violates("E8", &mut case, |c| c.commit(0, 1, created("/a", 0, 1)));
    // A request rejected without a transaction must never commit.
    let mut case = CheckerFixture::open();
    case.checker.settings.refusals = true;
    let xid = case.send(0, create("/a"));
    case.reply(0, xid, Zxid(1), Code::SYSTEM_ERROR, b"");
    violates("E8", &mut case, |c| c.commit(0, 1, created("/a", 0, 1)));
}

#[test]
fn sequential_names_are_checked() {
    let sequential = |case: &mut CheckerFixture, name: &str, creates| {
        case.send(0, create_as("/s-", CreateMode::PersistentSequential));
        case.commit(0, 1, created(name, 0, creates));
    };
    let mut case = CheckerFixture::open();
    sequential(&mut case, "/s-0000000000", 1);
    violates("F1", &mut case, |c| sequential(c, "/s-0000000000", 2));
    violates("F1", &mut CheckerFixture::open(), |c| {
        sequential(c, "/s-1", 1)
    });
    // The number increases but does not match the parent's counter.
    violates("E1", &mut CheckerFixture::open(), |c| {
        sequential(c, "/s-0000000007", 1)
    });
}

#[test]
fn an_ended_session_stays_ended() {
    let expired = |case: &mut CheckerFixture| {
        case.now_ms = 10_000;
        case.commit_as(Origin::default(), 1, Op::CloseSession)
    };
    let mut case = CheckerFixture::open();
    case.send(0, create_as("/e", CreateMode::Ephemeral));
    expired(&mut case);
    violates("G1", &mut case, |c| c.commit(0, 1, created("/e", 1, 1)));
    let mut case = CheckerFixture::open();
    case.send(0, create_as("/e", CreateMode::Ephemeral));
    expired(&mut case);
    case.commit(
        0,
        1,
        Op::Error {
            code: Code::SESSION_EXPIRED,
        },
    );
    let mut case = CheckerFixture::open();
    case.send(0, set("/"));
    expired(&mut case);
    violates("G5", &mut case, |c| c.commit(0, 1, was_set("/", 1)));
    let mut case = CheckerFixture::open();
    let xid = case.send(0, SimRequest::Ping);
    let zxid = expired(&mut case);
    violates("G5", &mut case, |c| c.reply(0, xid, zxid, Code::OK, b""));
    let mut case = CheckerFixture::open();
    expired(&mut case);
    let link = case.connect(1);
    violates("G5", &mut case, |c| {
        c.commit(link, 1, Op::AttachSession { timeout_ms: 4000 })
    });
    let mut case = CheckerFixture::open();
    let link = case.connect(1);
    violates("G5", &mut case, |c| c.welcome(link, 0));
    let mut case = CheckerFixture::open();
    let link = case.connect(1);
    violates("G5", &mut case, |c| c.welcome(link, 2));
    let mut case = CheckerFixture::open();
    let link = case.connect(1);
    case.commit(link, 1, Op::AttachSession { timeout_ms: 4000 });
    case.checker
        .conns
        .get_mut(&case.links[link])
        .unwrap()
        .hello
        .read_only_field = true;
    violates("G5", &mut case, |c| c.welcome(link, 1));
    let mut case = CheckerFixture::open();
    let link = case.connect(0);
    violates("G5", &mut case, |c| {
        c.commit(
            link,
            1,
            Op::CreateSession {
                timeout_ms: 4000,
                password: PASSWORD,
            },
        )
    });
}

#[test]
fn sessions_expire_neither_early_nor_late() {
    let mut case = CheckerFixture::open();
    case.now_ms = 3000;
    case.send(0, SimRequest::Ping);
    case.now_ms = 6999;
    violates("G3", &mut case, |c| {
        c.commit_as(Origin::default(), 1, Op::CloseSession)
    });
    // The client is heard again after a full timeout, when expiry was already decided.
    let mut case = CheckerFixture::open();
    case.now_ms = 4000;
    case.send(0, SimRequest::Ping);
    case.now_ms = 4100;
    case.commit_as(Origin::default(), 1, Op::CloseSession);
    let mut case = CheckerFixture::open();
    case.checker.none_overdue(5000, 1000);
    violates("G4", &mut case, |c| c.checker.none_overdue(5001, 1000));
    // A new leader restarts the timeout.
    let mut case = CheckerFixture::open();
    case.now_ms = 2000;
    case.commit_at(
        Zxid::begin(1),
        Origin::default(),
        0,
        Op::NewEpoch { leader: 1 },
    );
    case.checker.none_overdue(7000, 1000);
    violates("G4", &mut case, |c| c.checker.none_overdue(7001, 1000));
    let mut case = CheckerFixture::new();
    let link = case.connect(0);
    violates("G4", &mut case, |c| {
        c.commit(
            link,
            1,
            Op::CreateSession {
                timeout_ms: 40_000,
                password: PASSWORD,
            },
        )
    });
}

#[test]
fn only_in_an_ensemble_does_a_move_keep_the_earlier_timeout() {
    for (in_ensemble, due_ms) in [(false, 1500), (true, 4500)] {
        let mut case = CheckerFixture::open();
        case.checker.settings.in_ensemble = in_ensemble;
        case.now_ms = 500;
        let link = case.connect_with_timeout(1, 1000);
        case.commit(link, 1, Op::AttachSession { timeout_ms: 1000 });

        case.checker.none_overdue(due_ms, 0);
        violates("G4", &mut case, |c| c.checker.none_overdue(due_ms + 1, 0));
    }
}

#[test]
fn a_second_move_keeps_the_first_timeout_only_while_that_may_run() {
    // After a move at 500 ms, the timeout of 4 s and its lease of 5 s end at 9500 ms.
    for (second_move_ms, due_ms) in [(9499, 9499 + 4000), (9500, 9500 + 1000)] {
        let mut case = CheckerFixture::open();
        case.checker.settings.in_ensemble = true;
        for now_ms in [500, second_move_ms] {
            case.now_ms = now_ms;
            let link = case.connect_with_timeout(1, 1000);
            case.commit(link, 1, Op::AttachSession { timeout_ms: 1000 });
        }

        case.checker.none_overdue(due_ms, 0);
        violates("G4", &mut case, |c| c.checker.none_overdue(due_ms + 1, 0));
    }
}

#[test]
fn a_moved_session_is_not_served_on_its_old_connection() {
    let moved = |case: &mut CheckerFixture| {
        let link = case.connect(1);
        let zxid = case.commit(link, 1, Op::AttachSession { timeout_ms: 4000 });
        case.welcome(link, 1);
        zxid
    };
    let mut case = CheckerFixture::open();
    case.send(0, create("/a"));
    moved(&mut case);
    violates("G6", &mut case, |c| c.commit(0, 1, created("/a", 0, 1)));
    let mut case = CheckerFixture::open();
    let xid = case.send(0, SimRequest::Ping);
    let zxid = moved(&mut case);
    violates("G6", &mut case, |c| c.reply(0, xid, zxid, Code::OK, b""));
    let mut case = CheckerFixture::open();
    let hello = SimHandshake {
        session: 1,
        password_right: false,
        timeout_ms: 4000,
        last_zxid_seen: Zxid::ZERO,
        read_only_field: false,
    };
    let link = case.checker.connecting(hello, 45);
    case.checker.accepted(link, CheckerFixture::key(1));
    case.sequences.push(0);
    violates("G6", &mut case, |c| {
        c.commit(1, 1, Op::AttachSession { timeout_ms: 4000 })
    });
}

#[test]
fn one_shot_watch_events_are_checked() {
    let watched = || {
        let mut case = CheckerFixture::open();
        let zxid = case.make("/a", 1);
        case.watch("/a", zxid);
        let (xid, zxid) = case.change("/a", 1);
        (case, xid, zxid)
    };
    let (mut case, xid, zxid) = watched();
    violates("W1", &mut case, |c| c.reply(0, xid, zxid, Code::OK, b""));
    let (mut case, _, zxid) = watched();
    violates("W3", &mut case, |c| c.checker.caught_up(c.links[0], zxid));
    let (mut case, _, zxid) = watched();
    violates("W4", &mut case, |c| {
        c.event(0, zxid, event::NODE_DELETED, "/a")
    });
    let (mut case, _, zxid) = watched();
    case.event(0, zxid, event::NODE_DATA_CHANGED, "/a");
    violates("W2", &mut case, |c| {
        c.event(0, zxid, event::NODE_DATA_CHANGED, "/a")
    });
    let (mut case, _, zxid) = watched();
    case.event(0, zxid, event::NODE_DATA_CHANGED, "/a");
    let (_, zxid) = case.change("/a", 2);
    violates("W2", &mut case, |c| {
        c.event(0, zxid, event::NODE_DATA_CHANGED, "/a")
    });
}

#[test]
fn persistent_watch_events_are_checked() {
    let watched = |mode| {
        let mut case = CheckerFixture::open();
        let zxid = case.make("/a", 1);
        let xid = case.send(
            0,
            SimRequest::AddWatch {
                path: "/".into(),
                mode,
            },
        );
        case.reply(0, xid, zxid, Code::OK, &[0; 4]);
        let first = case.change("/a", 1).1;
        let second = case.change("/a", 2).1;
        (case, first, second)
    };
    let (mut case, first, second) = watched(1);
    case.event(0, first, event::NODE_DATA_CHANGED, "/a");
    case.event(0, second, event::NODE_DATA_CHANGED, "/a");
    violates("W2", &mut case, |c| {
        c.event(0, second, event::NODE_DATA_CHANGED, "/a")
    });
    let (mut case, _, second) = watched(1);
    violates("W4", &mut case, |c| {
        c.event(0, second, event::NODE_DATA_CHANGED, "/a")
    });
    // A non-recursive watch fires for a child's creation but not for its data.
    let (mut case, first, _) = watched(0);
    violates("W2", &mut case, |c| {
        c.event(0, first, event::NODE_DATA_CHANGED, "/a")
    });
    let (mut case, ..) = watched(0);
    case.send(0, create("/b"));
    let zxid = case.commit(0, 1, created("/b", 0, 2));
    case.event(0, zxid, event::NODE_CHILDREN_CHANGED, "/");
    let (mut case, first, second) = watched(1);
    case.event(0, first, event::NODE_DATA_CHANGED, "/a");
    case.event(0, second, event::NODE_DATA_CHANGED, "/a");
    case.send(0, create("/b"));
    let zxid = case.commit(0, 1, created("/b", 0, 2));
    case.send(
        0,
        SimRequest::Delete {
            path: "/b".into(),
            version: -1,
        },
    );
    case.commit(
        0,
        1,
        Op::Change(Change::Delete {
            path: "/b",
            path_hash: 0,
        }),
    );
    violates("W7", &mut case, |c| {
        c.event(0, zxid.next(), event::NODE_DELETED, "/a")
    });
}

#[test]
fn watch_events_need_read_permission() {
    let mut case = CheckerFixture::open();
    let zxid = case.checker.observed();
    let xid = case.send(
        0,
        SimRequest::AddWatch {
            path: "/".into(),
            mode: 1,
        },
    );
    case.reply(0, xid, zxid, Code::OK, &[0; 4]);
    let acl = vec![Acl {
        perms: 30,
        scheme: "world".into(),
        id: "anyone".into(),
    }];
    case.send(
        0,
        SimRequest::Create {
            op: opcode::CREATE,
            path: "/a".into(),
            data: None,
            acl,
            mode: CreateMode::Persistent,
            ttl_ms: 0,
        },
    );
    let acl = Some(vec![AclRef {
        perms: 30,
        scheme: "world",
        id: "anyone",
    }]);
    let change = Change::Create {
        path: "/a",
        path_hash: 0,
        data: None,
        acl,
        owner: 0,
        parent_creates: 1,
        with_stat: false,
    };
    let zxid = case.commit(0, 1, Op::Change(change));
    violates("W6", &mut case, |c| {
        c.event(0, zxid, event::NODE_CREATED, "/a")
    });
}

#[test]
fn watches_survive_a_reconnect() {
    let again = || {
        let mut case = CheckerFixture::open();
        let seen = case.make("/a", 1);
        case.change("/a", 1);
        case.checker.broken(case.links[0]);
        let link = case.connect(1);
        let zxid = case.commit(link, 1, Op::AttachSession { timeout_ms: 4000 });
        case.welcome(link, 1);
        let lists = crate::request::WatchLists {
            relative_zxid: seen,
            data: vec!["/a".into()],
            ..Default::default()
        };
        let xid = case.send(link, SimRequest::SetWatches(lists));
        (case, link, xid, zxid)
    };
    let (mut case, link, xid, zxid) = again();
    case.event(link, Zxid::MAX, event::NODE_DATA_CHANGED, "/a");
    case.reply(link, xid, zxid, Code::OK, b"");
    let (mut case, link, xid, zxid) = again();
    violates("W3", &mut case, |c| c.reply(link, xid, zxid, Code::OK, b""));
    let (mut case, link, xid, zxid) = again();
    case.event(link, Zxid::MAX, event::NODE_DELETED, "/a");
    violates("W3", &mut case, |c| c.reply(link, xid, zxid, Code::OK, b""));
    let (mut case, link, _, _) = again();
    case.event(link, Zxid::MAX, event::NODE_DATA_CHANGED, "/a");
    violates("E2", &mut case, |c| {
        c.reply(link, 0, Zxid(4), Code::OK, b"")
    });
}

#[test]
fn removed_watches_are_gone() {
    let mut case = CheckerFixture::open();
    let zxid = case.make("/a", 1);
    case.watch("/a", zxid);
    let remove = || SimRequest::RemoveWatches {
        path: "/a".into(),
        kind: 2,
    };
    let xid = case.send(0, remove());
    case.reply(0, xid, zxid, Code::OK, b"");
    let xid = case.send(0, remove());
    violates("W2", &mut case, |c| c.reply(0, xid, zxid, Code::OK, b""));
}
