//! Checks the history that clients observed: no acknowledged write is lost or applied twice, zxid
//! order agrees with real time, and all servers have the same state. Servers are queried only after
//! all faults are healed.

use crate::load::{connect, value_of};
use crate::process::ensemble::Ensemble;
use crate::process::{WAIT_TIMEOUT, despite_connection_loss};
use falconer_sim::linear::Registers;
use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};
use zookeeper_client as zk;

/// Outcome of a write as its client knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Done { version: i32, zxid: i64 },
    Rejected,
    Unknown,
}

/// A write by one session. Times are nanoseconds on one monotonic clock.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub session: usize,
    pub path: String,
    pub called: u64,
    pub returned: u64,
    pub outcome: Outcome,
}

impl std::fmt::Display for Write {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ms = |ns: u64| ns as f64 / 1e6;
        write!(
            f,
            "session {}'s write of {} from {:.3} to {:.3} ms",
            self.session,
            self.path,
            ms(self.called),
            ms(self.returned)
        )
    }
}

/// A node with a single writer: its last known state and the possible state after a write of
/// unknown outcome, as (version, value).
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub path: String,
    pub acknowledged: Option<(i32, u64)>,
    pub possible: Option<(i32, u64)>,
}

impl Node {
    pub(crate) fn new(path: String, state: (i32, u64), outcome: Outcome) -> Node {
        let mut node = Node {
            path,
            acknowledged: None,
            possible: None,
        };
        node.changed(state, outcome);
        node
    }

    pub(crate) fn changed(&mut self, state: (i32, u64), outcome: Outcome) {
        match outcome {
            Outcome::Done { .. } => self.acknowledged = Some(state),
            Outcome::Unknown => self.possible = Some(state),
            Outcome::Rejected => {}
        }
    }
}

/// Two nodes created in one multi.
#[derive(Clone, Debug)]
pub(crate) struct Pair {
    pub paths: [String; 2],
    pub value: u64,
    pub outcome: Outcome,
}

/// An observed version of the shared counter, and its value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observed {
    pub version: i32,
    pub value: u64,
}

#[derive(Default)]
pub(crate) struct History {
    pub writes: Vec<Write>,
    pub nodes: Vec<Node>,
    pub pairs: Vec<Pair>,
    pub counter: Vec<Observed>,
    pub registers: Registers,
    /// The sessions, which are still open.
    pub clients: Vec<(usize, zk::Client)>,
    /// Violations found so far.
    pub violations: Vec<String>,
}

impl History {
    /// Runs all checks against every running server and panics on a violation. The servers must be
    /// able to serve.
    pub(crate) async fn check(mut self, name: &str, ensemble: &mut Ensemble) {
        self.collect_violations(ensemble).await;
        let (registers, abandoned) = self.registers.windows();
        let (stall_ms, end_ms) = self.longest_stall();
        let done = self
            .writes
            .iter()
            .filter(|write| matches!(write.outcome, Outcome::Done { .. }))
            .count();
        let unknown = self
            .writes
            .iter()
            .filter(|write| write.outcome == Outcome::Unknown)
            .count();
        println!(
            "{name}: {done} writes acknowledged, {unknown} of unknown outcome, {registers} registers searched ({abandoned} abandoned), \
             longest time without an acknowledgement {stall_ms} ms, until {end_ms} ms"
        );
        let shown = self
            .violations
            .iter()
            .take(20)
            .cloned()
            .collect::<Vec<_>>()
            .join("\n");
        assert!(
            self.violations.is_empty(),
            "{} violations:\n{shown}",
            self.violations.len()
        );
        assert!(
            done > 0 && registers > 0,
            "the load produced too few writes to check"
        );
    }

    /// Runs all checks and appends their findings to `violations`.
    pub(crate) async fn collect_violations(&mut self, ensemble: &mut Ensemble) {
        ensemble.wait_until_all_serve();
        self.check_responses();
        // Panics with the register's history if it is not linearizable.
        self.registers.finish();
        self.check_same_state(ensemble);
        for id in ensemble.ids() {
            if ensemble.runs(id) {
                self.check_server(ensemble, id).await;
            }
        }
        self.check_ephemerals(ensemble).await;
    }

    /// Runs the checks that need only the recorded responses.
    pub(crate) fn check_responses(&mut self) {
        self.check_order();
        self.check_counter();
    }

    /// Returns the longest interval without an acknowledgement and the time of its end, in
    /// milliseconds.
    fn longest_stall(&self) -> (u64, u64) {
        let done = self
            .writes
            .iter()
            .filter(|write| matches!(write.outcome, Outcome::Done { .. }));
        let mut times: Vec<u64> = done.map(|write| write.returned / 1_000_000).collect();
        times.sort_unstable();
        times
            .windows(2)
            .map(|two| (two[1] - two[0], two[1]))
            .max()
            .unwrap_or_default()
    }

    /// Checks that a write that completed before another started has the lower zxid, and that no
    /// two writes share a zxid.
    fn check_order(&mut self) {
        let mut done: Vec<(&Write, i64)> = Vec::new();
        for write in &self.writes {
            if let Outcome::Done { zxid, .. } = write.outcome {
                done.push((write, zxid));
            }
        }
        let mut by_zxid: HashMap<i64, &Write> = HashMap::new();
        let mut found = Vec::new();
        for (write, zxid) in &done {
            if let Some(other) = by_zxid.insert(*zxid, write) {
                found.push(format!(
                    "zxid {zxid:x} was given to two writes: {write} and {other}"
                ));
            }
        }
        let mut returns = done.clone();
        returns.sort_by_key(|(write, _)| write.returned);
        done.sort_by_key(|(write, _)| write.called);
        let mut returned = returns.into_iter().peekable();
        let mut latest: Option<(&Write, i64)> = None;
        for (write, zxid) in &done {
            while let Some(before) = returned.next_if(|(before, _)| before.returned < write.called)
            {
                if latest.is_none_or(|(_, highest)| before.1 > highest) {
                    latest = Some(before);
                }
            }
            if let Some((before, highest)) = latest
                && *zxid < highest
            {
                found.push(format!(
                    "{before} completed before {write} started, but has the higher zxid"
                ));
            }
        }
        self.violations.append(&mut found);
    }

    /// Checks that all observations of a counter version have the same value.
    fn check_counter(&mut self) {
        let mut values: BTreeMap<i32, u64> = BTreeMap::new();
        for Observed { version, value } in &self.counter {
            let known = *values.entry(*version).or_insert(*value);
            if known != *value {
                self.violations.push(format!(
                    "version {version} of the counter was {known} and {value}"
                ));
            }
        }
    }

    /// Checks that all servers report the same state digest.
    fn check_same_state(&mut self, ensemble: &mut Ensemble) {
        let running: Vec<u16> = ensemble
            .ids()
            .into_iter()
            .filter(|id| ensemble.runs(*id))
            .collect();
        ensemble.wait_for("all servers have the same digest", |ensemble| {
            let digests: Vec<String> = running
                .iter()
                .map(|id| ensemble.four_letters(*id, "hash"))
                .collect();
            (!digests[0].is_empty() && digests.iter().all(|digest| *digest == digests[0]))
                .then_some(())
        });
    }

    /// Checks that server `id` has every acknowledged write and no data that was never written.
    async fn check_server(&mut self, ensemble: &Ensemble, id: u16) {
        let client = connect(&ensemble.address(id)).await;
        despite_connection_loss(|| client.sync("/"))
            .await
            .expect("all faults are healed");
        let paths: Vec<&str> = self
            .nodes
            .iter()
            .map(|node| node.path.as_str())
            .chain(
                self.pairs
                    .iter()
                    .flat_map(|pair| pair.paths.iter().map(String::as_str)),
            )
            .collect();
        let mut found: HashMap<String, (i32, u64)> = HashMap::new();
        for some in paths.chunks(200) {
            let requests: Vec<_> = some.iter().map(|path| client.get_data(path)).collect();
            for (path, response) in some.iter().zip(requests) {
                let response = match response.await {
                    Err(zk::Error::ConnectionLoss | zk::Error::Custom(_)) => {
                        despite_connection_loss(|| client.get_data(path)).await
                    }
                    response => response,
                };
                match response {
                    Ok((bytes, stat)) => {
                        found.insert((*path).into(), (stat.version, value_of(&bytes)));
                    }
                    Err(zk::Error::NoNode) => {}
                    Err(error) => panic!("server {id}: {path}: {error}"),
                }
            }
        }
        let mut wrong = Vec::new();
        for node in &self.nodes {
            let now = found.get(&node.path).copied();
            if now != node.acknowledged && (node.possible.is_none() || now != node.possible) {
                wrong.push(format!(
                    "server {id}: {} is {now:?}, acknowledged was {:?}, possible was {:?}",
                    node.path, node.acknowledged, node.possible
                ));
            }
        }
        for Pair {
            paths,
            value,
            outcome,
        } in &self.pairs
        {
            let both = paths.each_ref().map(|path| found.get(path).copied());
            let fine = match outcome {
                Outcome::Done { .. } => both == [Some((0, *value)); 2],
                Outcome::Rejected => both == [None, None],
                Outcome::Unknown => both == [None, None] || both == [Some((0, *value)); 2],
            };
            if !fine {
                wrong.push(format!(
                    "server {id}: {paths:?} are {both:?} after a multi that was {outcome:?}"
                ));
            }
        }
        self.violations.append(&mut wrong);
    }

    /// Checks that each ephemeral node exists exactly as long as its session.
    async fn check_ephemerals(&mut self, ensemble: &Ensemble) {
        let client = connect(&ensemble.hosts(0)).await;
        let kept = self.clients.pop();
        let open: Vec<String> = kept.iter().map(|(number, _)| number.to_string()).collect();
        // A client that is dropped closes its session. If that request is lost, the session expires
        // before the deadline.
        self.clients.clear();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            despite_connection_loss(|| client.sync("/eph"))
                .await
                .expect("all faults are healed");
            let left = despite_connection_loss(|| client.list_children("/eph"))
                .await
                .expect("all faults are healed");
            if left == open {
                return;
            }
            let missing = open.iter().any(|name| !left.contains(name));
            if missing || Instant::now() > deadline {
                self.violations.push(format!(
                    "ephemeral nodes {left:?} exist, but those of open sessions are {open:?}"
                ));
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}
