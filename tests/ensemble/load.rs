//! Client sessions that load an ensemble during faults and record every response for `history` to
//! check. They write private nodes, create pairs of nodes in a multi, increment a shared counter,
//! use shared registers and own ephemeral nodes.

use crate::history::{History, Node, Observed, Outcome, Pair, Write};
use crate::jepsen::JepsenLoad;
use crate::process::despite_connection_loss;
use falconer_sim::linear::{RegisterCall, RegisterReply, Registers};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use zookeeper_client as zk;

/// Exceeds every outage that a test causes, so no session may expire.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of private nodes that a session keeps using.
const NODES_IN_USE: usize = 20;

/// State shared by all sessions.
struct Shared {
    started: Instant,
    stop: AtomicBool,
    next_value: AtomicU64,
    acknowledged: AtomicU64,
    /// For each session, whether its ephemeral node must exist.
    ephemerals: Vec<AtomicBool>,
    registers: Mutex<Registers>,
    /// Whether a sync precedes each register read.
    sync_first: bool,
}

impl Shared {
    fn now(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    fn value(&self) -> u64 {
        self.next_value.fetch_add(1, Ordering::Relaxed)
    }
}

/// A running set of sessions.
pub(crate) struct Load {
    shared: Arc<Shared>,
    sessions: Vec<JoinHandle<Session>>,
    jepsen: Option<JepsenLoad>,
}

/// Returns the outcome of a write that failed with `error`.
pub(crate) fn outcome(error: &zk::Error) -> Outcome {
    match error {
        zk::Error::NoNode
        | zk::Error::NodeExists
        | zk::Error::BadVersion
        | zk::Error::NotEmpty
        | zk::Error::NoChildrenForEphemerals
        | zk::Error::Throttled
        // SystemError, returned when a disk is full.
        | zk::Error::UnexpectedErrorCode(-1) => Outcome::Rejected,
        _ => Outcome::Unknown,
    }
}

pub(crate) fn persistent() -> zk::CreateOptions<'static> {
    zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_all())
}

pub(crate) async fn connect(hosts: &str) -> zk::Client {
    // Tolerates servers that are partitioned or paused.
    let connector = || {
        zk::Client::connector()
            .with_session_timeout(SESSION_TIMEOUT)
            .with_connection_timeout(Duration::from_secs(3))
    };
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match connector().connect(hosts).await {
            Ok(client) => return client,
            Err(error) => assert!(
                Instant::now() < deadline,
                "no session with {hosts}: {error}"
            ),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Creates a node unless it exists, retrying until that succeeds.
pub(crate) async fn ensure(client: &zk::Client, path: &str) {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match client.create(path, b"", &persistent()).await {
            Ok(_) | Err(zk::Error::NodeExists) => return,
            Err(error) => assert!(Instant::now() < deadline, "{path}: {error}"),
        }
    }
}

impl Load {
    /// Starts sessions that connect to any of `hosts` and wait for `pause` between requests.
    pub(crate) async fn start(hosts: &str, sessions: usize, pause: Duration, seed: u64) -> Load {
        Load::begin(hosts, sessions, pause, seed, true).await
    }

    /// Like `start`, but reads registers without a sync. For servers with linearizable reads.
    pub(crate) async fn without_sync(
        hosts: &str,
        sessions: usize,
        pause: Duration,
        seed: u64,
    ) -> Load {
        Load::begin(hosts, sessions, pause, seed, false).await
    }

    async fn begin(
        hosts: &str,
        sessions: usize,
        pause: Duration,
        seed: u64,
        sync_first: bool,
    ) -> Load {
        let client = connect(hosts).await;
        for path in ["/load", "/eph", "/counter"] {
            ensure(&client, path).await;
        }
        let shared = Arc::new(Shared {
            started: Instant::now(),
            stop: AtomicBool::new(false),
            next_value: AtomicU64::new(1),
            acknowledged: AtomicU64::new(0),
            ephemerals: (0..sessions).map(|_| AtomicBool::new(false)).collect(),
            registers: Mutex::default(),
            sync_first,
        });
        let mut opened = Vec::new();
        for number in 0..sessions {
            opened.push(Session::open(hosts, number, shared.clone(), seed).await);
        }
        let mut running = Vec::new();
        for session in opened {
            // Each session expects the ephemeral nodes of all others, which its server may not have
            // applied yet.
            despite_connection_loss(|| session.client.sync("/eph"))
                .await
                .expect("no fault has been injected yet");
            running.push(tokio::spawn(session.work(pause)));
        }
        Load {
            shared,
            sessions: running,
            jepsen: JepsenLoad::start(hosts, pause, seed, sync_first).await,
        }
    }

    /// Returns the milliseconds since the load started.
    pub(crate) fn now_ms(&self) -> u64 {
        self.shared.now() / 1_000_000
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Waits until `more` additional writes are acknowledged.
    pub(crate) async fn wait_for_writes(&self, more: u64) {
        let target = self.acknowledged() + more;
        let deadline = Instant::now() + Duration::from_secs(60);
        while self.acknowledged() < target {
            assert!(
                Instant::now() < deadline,
                "{} of {more} more writes acknowledged within a minute",
                more + self.acknowledged() - target
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Stops the load and waits for requests in flight, which needs a serving ensemble. Panics if a
    /// session panicked.
    pub(crate) async fn stop(self) -> History {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(jepsen) = self.jepsen {
            jepsen.stop().await;
        }
        let mut history = History::default();
        for session in self.sessions {
            let mut session = session.await.expect("the session task did not panic");
            history.writes.append(&mut session.writes);
            history.nodes.append(&mut session.nodes);
            history.pairs.append(&mut session.pairs);
            history.counter.append(&mut session.counter);
            history.violations.append(&mut session.violations);
            history.clients.push((session.number, session.client));
        }
        let registers =
            std::mem::take(&mut *self.shared.registers.lock().expect("no session panicked"));
        history.registers = registers;
        history
    }
}

/// One client and its recorded observations.
struct Session {
    number: usize,
    client: zk::Client,
    shared: Arc<Shared>,
    random: SmallRng,
    writes: Vec<Write>,
    nodes: Vec<Node>,
    pairs: Vec<Pair>,
    counter: Vec<Observed>,
    /// The highest version of the counter that this session has seen.
    counter_seen: i32,
    violations: Vec<String>,
}

impl Session {
    async fn open(hosts: &str, number: usize, shared: Arc<Shared>, seed: u64) -> Session {
        let client = connect(hosts).await;
        ensure(&client, &format!("/load/{number}")).await;
        let ephemeral = zk::CreateMode::Ephemeral.with_acls(zk::Acls::anyone_all());
        let path = format!("/eph/{number}");
        let created = despite_connection_loss(|| client.create(&path, b"", &ephemeral)).await;
        assert!(
            matches!(created, Ok(_) | Err(zk::Error::NodeExists)),
            "{path}: {created:?}"
        );
        shared.ephemerals[number].store(true, Ordering::SeqCst);
        Session {
            number,
            client,
            shared,
            random: SmallRng::seed_from_u64(seed.wrapping_mul(1000) + number as u64),
            writes: Vec::new(),
            nodes: Vec::new(),
            pairs: Vec::new(),
            counter: Vec::new(),
            counter_seen: 0,
            violations: Vec::new(),
        }
    }

    async fn work(mut self, pause: Duration) -> Session {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let alive = match self.random.random_range(0..100) {
                0..30 => self.create().await,
                30..55 => self.set().await,
                55..65 => self.read_own().await,
                65..73 => self.create_two().await,
                73..83 => self.increment_counter().await,
                83..95 => self.use_register().await,
                _ => self.check_ephemeral().await,
            };
            if !alive {
                self.shared.ephemerals[self.number].store(false, Ordering::SeqCst);
                self.violations.push(format!(
                    "session {} was lost at {} ms",
                    self.number,
                    self.shared.now() / 1_000_000
                ));
                break;
            }
            tokio::time::sleep(pause).await;
        }
        self
    }

    /// Records a response. Returns the outcome of the write, and false if the session has ended.
    fn note(
        &mut self,
        path: &str,
        called: u64,
        response: Result<(i32, i64), zk::Error>,
    ) -> (Outcome, bool) {
        let returned = self.shared.now();
        let (outcome, alive) = match &response {
            Ok((version, zxid)) => (
                Outcome::Done {
                    version: *version,
                    zxid: *zxid,
                },
                true,
            ),
            Err(error) => (outcome(error), !is_session_lost(error)),
        };
        // Only the counter has competing writers. A full disk can cause any write to be rejected.
        if let Err(error) = &response
            && outcome == Outcome::Rejected
            && path != "/counter"
            && !matches!(
                error,
                zk::Error::UnexpectedErrorCode(_) | zk::Error::Throttled
            )
        {
            self.violations.push(format!(
                "session {} alone writes {path}, and got the error: {error}",
                self.number
            ));
        }
        if matches!(outcome, Outcome::Done { .. }) {
            self.shared.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        self.writes.push(Write {
            session: self.number,
            path: path.into(),
            called,
            returned,
            outcome,
        });
        (outcome, alive)
    }

    async fn create(&mut self) -> bool {
        let value = self.shared.value();
        let called = self.shared.now();
        let path = format!("/load/{}/{value}", self.number);
        let response = self
            .client
            .create(&path, data(value).as_bytes(), &persistent())
            .await;
        let (outcome, alive) = self.note(
            &path,
            called,
            response.map(|(stat, _)| (stat.version, stat.czxid)),
        );
        self.nodes.push(Node::new(path, (0, value), outcome));
        alive
    }

    /// Sets a private node whose version is known.
    async fn set(&mut self) -> bool {
        let Some(index) = self.random_node() else {
            return true;
        };
        let path = self.nodes[index].path.clone();
        let (version, _) = self.nodes[index]
            .acknowledged
            .expect("an acknowledged node");
        let value = self.shared.value();
        let called = self.shared.now();
        let response = self
            .client
            .set_data(&path, data(value).as_bytes(), Some(version))
            .await;
        let (outcome, alive) = self.note(
            &path,
            called,
            response.map(|stat| (stat.version, stat.mzxid)),
        );
        self.nodes[index].changed((version + 1, value), outcome);
        alive
    }

    fn random_node(&mut self) -> Option<usize> {
        let from = self.nodes.len().saturating_sub(NODES_IN_USE);
        let acknowledged: Vec<usize> = (from..self.nodes.len())
            .filter(|i| self.nodes[*i].acknowledged.is_some() && self.nodes[*i].possible.is_none())
            .collect();
        (!acknowledged.is_empty())
            .then(|| acknowledged[self.random.random_range(0..acknowledged.len())])
    }

    /// Checks that the session reads its own writes on whichever server it is connected to.
    async fn read_own(&mut self) -> bool {
        let Some(index) = self.random_node() else {
            return true;
        };
        let path = self.nodes[index].path.clone();
        let acknowledged = self.nodes[index]
            .acknowledged
            .expect("an acknowledged node");
        match self.client.get_data(&path).await {
            Ok((bytes, stat)) if (stat.version, value_of(&bytes)) == acknowledged => true,
            Ok((bytes, stat)) => {
                let found = (stat.version, value_of(&bytes));
                self.violations.push(format!(
                    "session {} wrote {path} as {acknowledged:?} and read {found:?}",
                    self.number
                ));
                true
            }
            Err(zk::Error::NoNode) => {
                self.violations.push(format!(
                    "session {} wrote {path} as {acknowledged:?} and then did not find it",
                    self.number
                ));
                true
            }
            Err(error) => !is_session_lost(&error),
        }
    }

    /// Creates two nodes in one multi.
    async fn create_two(&mut self) -> bool {
        let value = self.shared.value();
        let called = self.shared.now();
        let paths = [
            format!("/load/{}/{value}a", self.number),
            format!("/load/{}/{value}b", self.number),
        ];
        let mut multi = self.client.new_multi_writer();
        for path in &paths {
            multi
                .add_create(path, data(value).as_bytes(), &persistent())
                .expect("a valid path");
        }
        let response = match multi.commit().await {
            Ok(results) => match results.last() {
                Some(zk::MultiWriteResult::Create { stat, .. }) => Ok((stat.version, stat.czxid)),
                other => panic!("unexpected response to a multi of two creates: {other:?}"),
            },
            Err(zk::MultiWriteError::RequestFailed { source }) => Err(source),
            Err(zk::MultiWriteError::OperationFailed { source, .. }) => Err(source),
        };
        let (outcome, alive) = self.note(&paths[1], called, response);
        self.pairs.push(Pair {
            paths,
            value,
            outcome,
        });
        alive
    }

    /// Increments the shared counter by compare-and-set, so each version has one writer.
    async fn increment_counter(&mut self) -> bool {
        let version = match self.client.get_data("/counter").await {
            Ok((bytes, stat)) => {
                self.observe_counter(stat.version, value_of(&bytes));
                stat.version
            }
            Err(error) => return !is_session_lost(&error),
        };
        let value = self.shared.value();
        let called = self.shared.now();
        let response = self
            .client
            .set_data("/counter", data(value).as_bytes(), Some(version))
            .await;
        let (outcome, alive) = self.note(
            "/counter",
            called,
            response.map(|stat| (stat.version, stat.mzxid)),
        );
        if let Outcome::Done { version: now, .. } = outcome {
            if now != version + 1 {
                self.violations.push(format!(
                    "the counter was set at version {version} and became {now}"
                ));
            }
            self.observe_counter(now, value);
        }
        alive
    }

    fn observe_counter(&mut self, version: i32, value: u64) {
        if version < self.counter_seen {
            let seen = self.counter_seen;
            self.violations.push(format!(
                "session {} saw the counter at version {seen}, then at {version}",
                self.number
            ));
        }
        self.counter_seen = self.counter_seen.max(version);
        self.counter.push(Observed { version, value });
    }

    /// Performs an operation on a shared register and records it for the linearizability check.
    async fn use_register(&mut self) -> bool {
        let value = self.shared.value();
        let call = match self.random.random_range(0..10) {
            0..3 => RegisterCall::Create(value),
            3..6 => RegisterCall::Set(value),
            6 => RegisterCall::Delete,
            _ => RegisterCall::Read,
        };
        let (path, token) = {
            let mut registers = self.shared.registers.lock().expect("no session panicked");
            (registers.path(), registers.call(call))
        };
        let response = match call {
            RegisterCall::Create(_) => self
                .client
                .create(&path, data(value).as_bytes(), &persistent())
                .await
                .map(|_| RegisterReply::Done),
            RegisterCall::Set(_) => self
                .client
                .set_data(&path, data(value).as_bytes(), None)
                .await
                .map(|_| RegisterReply::Done),
            RegisterCall::Delete => self
                .client
                .delete(&path, None)
                .await
                .map(|()| RegisterReply::Done),
            RegisterCall::Read => self.read_register(&path).await,
        };
        let mut registers = self.shared.registers.lock().expect("no session panicked");
        match &response {
            Ok(reply) => registers.complete(token, Some(*reply)),
            Err(zk::Error::NoNode | zk::Error::NodeExists) => {
                registers.complete(token, Some(RegisterReply::Failed))
            }
            Err(error) if outcome(error) == Outcome::Rejected => registers.complete(token, None),
            Err(_) => registers.unknown(token),
        }
        !response.is_err_and(|error| is_session_lost(&error))
    }

    async fn read_register(&self, path: &str) -> Result<RegisterReply, zk::Error> {
        if self.shared.sync_first {
            self.client.sync(path).await?;
        }
        match self.client.get_data(path).await {
            Ok((bytes, _)) => Ok(RegisterReply::Value(Some(value_of(&bytes)))),
            Err(zk::Error::NoNode) => Ok(RegisterReply::Value(None)),
            Err(error) => Err(error),
        }
    }

    /// Checks that another session's ephemeral node exists while that session is open.
    async fn check_ephemeral(&mut self) -> bool {
        let other = self.random.random_range(0..self.shared.ephemerals.len());
        let must_be = || self.shared.ephemerals[other].load(Ordering::SeqCst);
        if !must_be() {
            return true;
        }
        let path = format!("/eph/{other}");
        match self.client.check_stat(&path).await {
            Ok(Some(_)) => true,
            Ok(None) if must_be() => {
                self.violations.push(format!(
                    "session {} saw that {path} is gone, but its session is open",
                    self.number
                ));
                true
            }
            Ok(None) => true,
            Err(error) => !is_session_lost(&error),
        }
    }
}

fn is_session_lost(error: &zk::Error) -> bool {
    matches!(
        error,
        zk::Error::SessionExpired
            | zk::Error::ClientClosed
            | zk::Error::NoHosts
            | zk::Error::AuthFailed
    )
}

/// Encodes a value as node data. Some values are padded so that batch sizes vary.
pub(crate) fn data(value: u64) -> String {
    format!("{value} {}", "x".repeat((value % 7 * 100) as usize))
}

pub(crate) fn value_of(data: &[u8]) -> u64 {
    let text = std::str::from_utf8(data).unwrap_or_default();
    text.split(' ')
        .next()
        .and_then(|number| number.parse().ok())
        .unwrap_or(0)
}
