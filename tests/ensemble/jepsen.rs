//! Workloads for checkers that this project did not write. With `FALCONER_HISTORIES=DIR`, every
//! load also runs them, and writes their histories to that directory in Jepsen's format, one JSON
//! object per line. `tests/histories` checks the files.

use crate::history::Outcome;
use crate::load::{connect, ensure, outcome, persistent};
use crate::process::ensemble::Ensemble;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use zookeeper_client as zk;

const SESSIONS: u64 = 4;
/// Operations after which the sessions move on to a new node. The cost of a check grows quickly
/// with the operations on one node.
const OPERATIONS_PER_KEY: u64 = 60;
const LISTS_IN_USE: u64 = 4;

fn directory() -> Option<PathBuf> {
    std::env::var_os("FALCONER_HISTORIES").map(PathBuf::from)
}

pub(crate) fn missing() -> Option<String> {
    directory()
        .is_none()
        .then(|| "set FALCONER_HISTORIES".into())
}

/// The invocations and completions of one workload, in real-time order.
#[derive(Default)]
struct Recorder(Mutex<Vec<Value>>);

/// What the sessions of one load share.
struct Shared {
    /// The parent of all nodes. Several loads may use one ensemble in turn.
    root: String,
    started: Instant,
    stop: AtomicBool,
    /// The source of values and process numbers.
    next_number: AtomicU64,
    registers: Recorder,
    lists: Recorder,
}

/// The running workloads.
pub(crate) struct JepsenLoad {
    shared: Arc<Shared>,
    sessions: Vec<JoinHandle<()>>,
}

struct Session {
    client: zk::Client,
    shared: Arc<Shared>,
    /// Changes after an unknown outcome, because that operation never ends.
    process: u64,
    random: SmallRng,
    created: BTreeSet<String>,
}

impl Recorder {
    fn events(&self) -> std::sync::MutexGuard<'_, Vec<Value>> {
        self.0.lock().expect("no session panicked")
    }

    fn current_key(&self) -> u64 {
        self.events().len() as u64 / 2 / OPERATIONS_PER_KEY
    }

    /// Writes the history to the first unused file `NAME-N.WORKLOAD.jsonl`.
    fn save(&self, name: &str, workload: &str) {
        let directory = directory().expect("histories were requested");
        std::fs::create_dir_all(&directory).expect("the directory can be created");
        let path = (1..)
            .map(|number| directory.join(format!("{name}-{number}.{workload}.jsonl")))
            .find(|path| !path.exists());
        let text: String = self
            .events()
            .iter()
            .map(|event| format!("{event}\n"))
            .collect();
        std::fs::write(path.expect("the numbers do not end"), text)
            .expect("the history can be written");
    }
}

impl Shared {
    fn new() -> Arc<Shared> {
        let (registers, lists) = Default::default();
        let root = format!("/jepsen-{:x}", rand::random::<u64>());
        Arc::new(Shared {
            root,
            started: Instant::now(),
            stop: AtomicBool::new(false),
            next_number: AtomicU64::new(1),
            registers,
            lists,
        })
    }

    fn number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }
}

impl JepsenLoad {
    /// Starts the workloads if histories are requested. Without `sync_first`, the servers must have
    /// linearizable reads.
    pub(crate) async fn start(
        hosts: &str,
        pause: Duration,
        seed: u64,
        sync_first: bool,
    ) -> Option<JepsenLoad> {
        directory()?;
        let shared = Shared::new();
        let mut sessions = Vec::new();
        for number in 0..SESSIONS {
            let mut session = Session::open(hosts, &shared, seed * SESSIONS + number).await;
            sessions.push(tokio::spawn(async move {
                while !session.shared.stop.load(Ordering::Relaxed) {
                    match session.random.random_range(0..6) {
                        0 => session.read(sync_first).await,
                        1 => session.write().await,
                        2 => session.compare_and_set().await,
                        _ => session.transact(true).await,
                    }
                    tokio::time::sleep(pause).await;
                }
            }));
        }
        Some(JepsenLoad { shared, sessions })
    }

    pub(crate) async fn stop(self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for session in self.sessions {
            session.await.expect("the session task did not panic");
        }
        self.shared.registers.save("faults", "register");
        self.shared.lists.save("faults", "list-append");
    }
}

/// Decodes node data, which is JSON, or empty in a new node.
fn decode(data: &[u8]) -> Value {
    if data.is_empty() {
        Value::Null
    } else {
        serde_json::from_slice(data).expect("the workloads write JSON")
    }
}

fn failure(error: &zk::Error) -> &'static str {
    if outcome(error) == Outcome::Rejected {
        "fail"
    } else {
        "info"
    }
}

impl Session {
    async fn open(hosts: &str, shared: &Arc<Shared>, seed: u64) -> Session {
        let client = connect(hosts).await;
        let process = shared.number();
        ensure(&client, &shared.root).await;
        let client = client.chroot(&*shared.root).expect("a valid path");
        Session {
            client,
            shared: shared.clone(),
            process,
            random: SmallRng::seed_from_u64(seed),
            created: BTreeSet::new(),
        }
    }

    /// Returns the path of a node, or `None` if it is unknown whether the node exists.
    async fn node(&mut self, kind: &str, key: u64) -> Option<String> {
        let path = format!("/{kind}{key}");
        if !self.created.contains(&path)
            && matches!(
                self.client.create(&path, b"", &persistent()).await,
                Ok(_) | Err(zk::Error::NodeExists)
            )
        {
            self.created.insert(path.clone());
        }
        self.created.get(&path).cloned()
    }

    /// Records an event. `version` is the node's version after a successful register operation.
    fn record(&mut self, kind: &str, function: &str, value: &Value, version: Option<i32>) {
        let mut events = if function == "txn" {
            self.shared.lists.events()
        } else {
            self.shared.registers.events()
        };
        let index = events.len();
        let time = self.shared.started.elapsed().as_nanos() as u64;
        events.push(
            json!({"index": index, "time": time, "process": self.process, "type": kind, "f": function, "value": value, "version": version}),
        );
        if kind == "info" {
            self.process = self.shared.number();
        }
    }

    async fn read(&mut self, sync_first: bool) {
        let key = self.shared.registers.current_key();
        let Some(path) = self.node("register", key).await else {
            return;
        };
        self.record("invoke", "read", &json!([key, null]), None);
        let synced = if sync_first {
            self.client.sync(&path).await
        } else {
            Ok(())
        };
        match async { synced.map(|()| self.client.get_data(&path))?.await }.await {
            Ok((data, stat)) => self.record(
                "ok",
                "read",
                &json!([key, decode(&data)]),
                Some(stat.version),
            ),
            Err(_) => self.record("fail", "read", &json!([key, null]), None),
        }
    }

    async fn write(&mut self) {
        let key = self.shared.registers.current_key();
        let new = self.shared.number();
        let Some(path) = self.node("register", key).await else {
            return;
        };
        self.set(&path, "write", json!([key, new]), new, None).await;
    }

    /// Sets with a version. Values are unique, so the history names the value that had this
    /// version.
    async fn compare_and_set(&mut self) {
        let key = self.shared.registers.current_key();
        let new = self.shared.number();
        let Some(path) = self.node("register", key).await else {
            return;
        };
        let Ok((old, stat)) = self.client.get_data(&path).await else {
            return;
        };
        self.set(
            &path,
            "cas",
            json!([key, [decode(&old), new]]),
            new,
            Some(stat.version),
        )
        .await;
    }

    async fn set(
        &mut self,
        path: &str,
        function: &str,
        value: Value,
        new: u64,
        version: Option<i32>,
    ) {
        self.record("invoke", function, &value, None);
        match self
            .client
            .set_data(path, new.to_string().as_bytes(), version)
            .await
        {
            Ok(stat) => self.record("ok", function, &value, Some(stat.version)),
            Err(error) => self.record(failure(&error), function, &value, None),
        }
    }

    /// Reads some lists, and commits reads and appends in one multi that `checks_versions` of all
    /// those lists.
    async fn transact(&mut self, checks_versions: bool) {
        let first = self.shared.lists.current_key();
        let mut paths = BTreeMap::new();
        let mut steps = Vec::new();
        for _ in 0..self.random.random_range(1..=4) {
            let key = first + self.random.random_range(0..LISTS_IN_USE);
            let Some(path) = self.node("list", key).await else {
                return;
            };
            paths.insert(key, path);
            steps.push((
                key,
                self.random.random_bool(0.5).then(|| self.shared.number()),
            ));
        }
        let step = |key, appended: Option<u64>, read: Value| {
            appended.map_or(json!(["r", key, read]), |new| json!(["append", key, new]))
        };
        let invoked: Value = steps
            .iter()
            .map(|(key, appended)| step(*key, *appended, Value::Null))
            .collect();
        self.record("invoke", "txn", &invoked, None);
        let mut lists = BTreeMap::new();
        for (key, path) in &paths {
            let Ok((data, stat)) = self.client.get_data(path).await else {
                return self.record("fail", "txn", &invoked, None);
            };
            lists.insert(
                *key,
                (
                    decode(&data).as_array().cloned().unwrap_or_default(),
                    stat.version,
                ),
            );
        }
        let mut completed = Vec::new();
        for (key, appended) in &steps {
            let (list, _) = lists.get_mut(key).expect("every list was read");
            list.extend(appended.map(Value::from));
            completed.push(step(*key, *appended, json!(list)));
        }
        let mut multi = self.client.new_multi_writer();
        for (key, (list, version)) in lists {
            let version = if checks_versions { version } else { -1 };
            let added = if steps
                .iter()
                .any(|(other, appended)| *other == key && appended.is_some())
            {
                multi.add_set_data(
                    &paths[&key],
                    json!(list).to_string().as_bytes(),
                    Some(version),
                )
            } else {
                multi.add_check_version(&paths[&key], version)
            };
            added.expect("a valid path");
        }
        match multi.commit().await.map_err(zk::Error::from) {
            Ok(_) => self.record("ok", "txn", &completed.into(), None),
            Err(error) => self.record(failure(&error), "txn", &invoked, None),
        }
    }
}

/// Records two histories that the checkers must reject: a plain read from an isolated follower, and
/// multis without version checks.
pub(crate) async fn bad_histories() {
    let mut ensemble = Ensemble::start();
    let shared = Shared::new();
    let leader = ensemble.wait_for_leader();
    let follower = ensemble.wait_for_follower();
    let mut writer = Session::open(&ensemble.address(leader), &shared, 1).await;
    let mut reader = Session::open(&ensemble.address(follower), &shared, 2).await;
    tokio::join!(
        transact_unchecked(&mut writer),
        transact_unchecked(&mut reader)
    );
    shared.lists.save("bad", "list-append");

    reader.read(true).await;
    ensemble
        .network
        .isolate(follower, ensemble.others(follower));
    writer.write().await;
    reader.read(false).await;
    shared.registers.save("bad", "register");
    assert_eq!(
        shared
            .registers
            .events()
            .iter()
            .filter(|event| event["type"] == "ok")
            .count(),
        3,
        "the isolated follower still serves reads"
    );
}

async fn transact_unchecked(session: &mut Session) {
    for _ in 0..200 {
        session.transact(false).await;
    }
}
