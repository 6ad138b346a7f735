//! A weighted mix of reads and writes on pre-created keys and on nodes that each connection
//! creates. `mix_check` verifies the responses.
//!
//! Every node has a single writer, so each write's version is known in advance and stale reads are
//! detectable. A mix with both creates and deletes keeps the node count steady.

use super::op_sender::create_mode;
use super::watch_tracker::{Fired, WatchRequest, WatchTracker};
use super::{ConnectionHandle, KeyEntry, Ledger, OwnEntry, Workload};
use crate::acl::EncodedAcl;
use crate::content::{Content, NodePaths, SizeDistribution, XorShiftRng};
use crate::group::WatchKind;
use crate::operation::{OpTiming, Reply};
use crate::spec::{KeyDistribution, MixEntry, OperationKind, WatchCounts};
use crate::stats::Op;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{AclList, CreateRequest, MultiOps, Request};
use falconer_wire::response::WatchEvent;
use hashbrown::HashMap;
use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

/// Number of recent writes per watched key whose due times are kept.
const REMEMBERED: usize = 256;

/// The context of a request, used to verify its response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MixSent {
    /// The response must have at least version `floor`.
    Get {
        key: u32,
        floor: i32,
    },
    /// Reads the `sequence`-th node of connection `number`. With several servers, it need not be
    /// visible yet.
    GetCreated {
        number: u32,
        sequence: u32,
        must_exist: bool,
    },
    Exists {
        key: u32,
        floor: i32,
    },
    List {
        dir: u32,
    },
    Sync,
    /// `label` is the number embedded in the data.
    Set {
        key: u32,
        label: i32,
    },
    Create {
        sequence: u32,
    },
    CreateSequential,
    Delete {
        sequence: u32,
    },
    DeleteSequential {
        counter: u32,
    },
    /// Sets `count` of the connection's keys, starting at its `first`-th.
    MultiSet {
        first: u32,
        count: u32,
    },
    MultiCreate {
        sequence: u32,
        count: u32,
    },
    MultiDelete {
        sequence: u32,
        count: u32,
    },
    /// Reads `count` keys, starting at offset `first`.
    MultiGet {
        first: u32,
        count: u32,
    },
    /// A request that sets or checks a watch.
    Watch(WatchRequest),
}

impl MixSent {
    fn op(self) -> Op {
        match self {
            MixSent::Get { .. } | MixSent::GetCreated { .. } => Op::Get,
            MixSent::Exists { .. } => Op::Exists,
            MixSent::List { .. } => Op::List,
            MixSent::Sync => Op::Sync,
            MixSent::Set { .. } => Op::Set,
            MixSent::Create { .. } | MixSent::CreateSequential => Op::Create,
            MixSent::Delete { .. } | MixSent::DeleteSequential { .. } => Op::Delete,
            MixSent::MultiSet { .. }
            | MixSent::MultiCreate { .. }
            | MixSent::MultiDelete { .. } => Op::Multi,
            MixSent::MultiGet { .. } => Op::MultiRead,
            MixSent::Watch(_) => Op::Watch,
        }
    }
}

/// The known state of a key.
#[derive(Clone, Copy, Default)]
pub(super) struct MixKey {
    /// Label of the last set sent. It equals the version unless a set was lost.
    pub sent: i32,
    /// The highest version seen in a response, and its mzxid (0 if unknown).
    pub seen: i32,
    pub mzxid: i64,
    /// Sets lost with their connection: those known not to have been applied, and those with an
    /// unknown outcome.
    pub skew: i32,
    pub uncertain: i32,
}

impl MixKey {
    /// Returns the range of versions possible once all sent writes have completed.
    pub(crate) fn version_range(&self) -> (i32, i32) {
        (
            self.sent - self.skew - self.uncertain,
            self.sent - self.skew,
        )
    }
}

/// The nodes that one connection has created. They are numbered consecutively and deleted oldest
/// first.
#[derive(Default)]
pub(super) struct OwnedNodes {
    pub oldest: u32,
    pub next: u32,
    /// Nodes whose existence is unknown after a connection loss.
    pub uncertain: BTreeSet<u32>,
    /// Sequence numbers of the existing sequential nodes, and the last one assigned.
    pub counters: VecDeque<u32>,
    pub last_counter: Option<u32>,
    /// Number of sequential creates in flight.
    pub in_flight: u32,
    /// Number of sequential creates and deletes with an unknown outcome.
    pub counters_uncertain: i64,
}

impl OwnedNodes {
    fn live(&self) -> u32 {
        self.next - self.oldest + self.counters.len() as u32 + self.in_flight
    }
}

/// An acknowledged create.
#[derive(Clone, Copy)]
pub(super) struct CreatedNode {
    pub number: u32,
    pub sequence: u32,
    /// A session that has seen this zxid must see the node.
    pub zxid: i64,
}

/// The parameters of one worker's part of the mix.
#[derive(Clone, Debug)]
pub(crate) struct MixPlan {
    pub paths: NodePaths,
    pub sizes: SizeDistribution,
    /// The keys that this worker owns, and the total across all workers.
    pub keys: Range<u32>,
    pub keys_total: u32,
    /// The global numbers of this worker's connections.
    pub numbers: Range<u32>,
    /// Initial number of nodes per connection.
    pub population: u32,
    pub operations: Vec<MixEntry>,
    pub pick: KeyDistribution,
    pub watch: WatchCounts,
    pub access: EncodedAcl,
    /// True with a single server, where a version seen by one connection must be visible to all.
    pub one_server: bool,
    pub seed: u64,
}

/// The mix workload of one worker.
pub(crate) struct Mix {
    pub(super) plan: MixPlan,
    pub(super) content: Content,
    pub(super) keys: Vec<MixKey>,
    pub(super) own: Vec<OwnedNodes>,
    pub(super) given: Vec<u32>,
    /// Oldest first. Kept only for [`KeyDistribution::Latest`].
    pub(super) created: Vec<CreatedNode>,
    pub(super) tracker: WatchTracker,
    /// By offset of a watched key, the version and the due time of its recent writes.
    watched_writes: HashMap<usize, Vec<(i64, u64)>>,
    weights: u32,
    /// True if the mix has both creates and deletes, which are then kept in balance.
    balanced: bool,
    ephemeral: bool,
    rng: XorShiftRng,
    pub(super) path: String,
    data: Vec<u8>,
}

impl Mix {
    /// Expects the keys to exist at version 0, and each connection's nodes `0..population` to
    /// exist.
    pub(crate) fn new(plan: MixPlan) -> Mix {
        let has = |wanted: fn(OperationKind) -> bool| {
            plan.operations
                .iter()
                .any(|operation| wanted(operation.kind))
        };
        let grows = has(|kind| matches!(kind, OperationKind::Create | OperationKind::MultiCreate));
        let shrinks =
            has(|kind| matches!(kind, OperationKind::Delete | OperationKind::MultiDelete));
        let watched = plan.numbers.len() * (plan.watch.data + plan.watch.persistent) as usize;
        let recent_writes = |offset| (offset, vec![(0, 0); REMEMBERED]);
        Mix {
            watched_writes: (0..watched.min(plan.keys.len()))
                .map(recent_writes)
                .collect(),
            content: Content::new(plan.sizes.clone()),
            keys: vec![MixKey::default(); plan.keys.len()],
            own: plan
                .numbers
                .clone()
                .map(|_| OwnedNodes {
                    next: plan.population,
                    ..OwnedNodes::default()
                })
                .collect(),
            given: Vec::new(),
            created: Vec::new(),
            tracker: tracker(&plan),
            weights: plan
                .operations
                .iter()
                .map(|operation| operation.weight)
                .sum(),
            balanced: grows && shrinks,
            ephemeral: plan.operations.iter().any(|operation| operation.ephemeral),
            rng: XorShiftRng::new(plan.seed ^ u64::from(plan.numbers.start) << 32),
            path: String::new(),
            data: Vec::new(),
            plan,
        }
    }

    fn next_operation(&mut self) -> MixEntry {
        let operations = &self.plan.operations;
        operations[self
            .rng
            .weighted(self.weights, operations.iter().map(|entry| entry.weight))]
    }

    /// Turns a create into a delete if the connection has too many nodes, and a delete into a
    /// create if it has too few.
    fn keep_balance(&self, operation: MixEntry, index: usize) -> OperationKind {
        let live = self.own[index].live();
        let population = self.plan.population;
        let slack = (population / 10).max(4 * operation.ops[1]).max(8);
        match operation.kind {
            OperationKind::Delete if live == 0 => OperationKind::Create,
            OperationKind::MultiDelete if live < operation.ops[1] => OperationKind::MultiCreate,
            OperationKind::Churn if live > population => OperationKind::Delete,
            OperationKind::Churn => OperationKind::Create,
            kind if !self.balanced => kind,
            OperationKind::Create if live > population + slack => OperationKind::Delete,
            OperationKind::Delete if live + slack <= population => OperationKind::Create,
            OperationKind::MultiCreate if live > population + slack => OperationKind::MultiDelete,
            OperationKind::MultiDelete if live + slack <= population => OperationKind::MultiCreate,
            kind => kind,
        }
    }

    /// Draws a number below `count` from the key distribution.
    fn pick(&mut self, count: u32) -> u32 {
        match self.plan.pick {
            KeyDistribution::Uniform => self.rng.below(count),
            KeyDistribution::One => 0,
            KeyDistribution::Zipf(skew) | KeyDistribution::Latest(skew) => {
                self.rng.zipf(count, skew)
            }
        }
    }

    /// Returns true if connection `index` is the writer of the key at `offset`.
    fn is_owner(&self, offset: usize, index: usize) -> bool {
        offset % self.own.len() == index
    }

    /// Returns the lowest version that a read on this connection may return.
    fn floor(&self, offset: usize, index: usize, last_zxid: i64) -> i32 {
        let known = &self.keys[offset];
        if self.is_owner(offset, index) {
            known.version_range().0
        } else if self.plan.one_server || known.mzxid <= last_zxid {
            known.seen
        } else {
            0
        }
    }

    fn send_read(
        &mut self,
        handle: &mut ConnectionHandle<'_, MixSent>,
        timing: OpTiming,
        data: bool,
    ) {
        let count = self.keys.len() + self.created.len();
        let rank = self.pick(count as u32) as usize;
        let offset = if matches!(self.plan.pick, KeyDistribution::Latest(_)) {
            count - 1 - rank
        } else {
            rank
        };
        if let Some(at) = offset.checked_sub(self.keys.len()) {
            let CreatedNode {
                number,
                sequence,
                zxid,
            } = self.created[at];
            let must_exist = self.plan.one_server || zxid <= handle.session.ticket().last_zxid;
            self.plan.paths.own(&mut self.path, number, sequence);
            let request = Request::GetData {
                path: self.path.as_str().into(),
                watch: false,
            };
            return handle.send(
                &request,
                MixSent::GetCreated {
                    number,
                    sequence,
                    must_exist,
                },
                timing,
            );
        }
        let key = self.plan.keys.start + offset as u32;
        let floor = self.floor(offset, handle.index, handle.session.ticket().last_zxid);
        self.plan.paths.key(&mut self.path, key);
        let path = self.path.as_str().into();
        if data {
            handle.send(
                &Request::GetData { path, watch: false },
                MixSent::Get { key, floor },
                timing,
            )
        } else {
            handle.send(
                &Request::Exists { path, watch: false },
                MixSent::Exists { key, floor },
                timing,
            )
        }
    }

    /// Returns the number of keys that the connection writes.
    fn owned(&self, index: usize) -> u32 {
        (self.keys.len() - index).div_ceil(self.own.len()) as u32
    }

    /// Returns the offset of the `nth` key that the connection writes.
    pub(super) fn owned_offset(&self, index: usize, nth: u32) -> usize {
        index + self.own.len() * nth as usize
    }

    /// Increments the key's label and generates its path and data. Returns the key and the label.
    fn next_data(&mut self, offset: usize, timing: OpTiming) -> (u32, i32) {
        let key = self.plan.keys.start + offset as u32;
        let known = &mut self.keys[offset];
        known.sent = known.sent.wrapping_add(1);
        let label = known.sent;
        if let Some(writes) = self.watched_writes.get_mut(&offset) {
            let version = known.version_range().1;
            writes[version as usize % REMEMBERED] = (version.into(), timing.due_ns);
        }
        self.plan.paths.key(&mut self.path, key);
        self.content.write(key, label, &mut self.data);
        (key, label)
    }

    /// Returns the due time of the write that produced a version of the key at `offset`.
    fn due_ns(&self, (offset, version): (usize, i64)) -> Option<u64> {
        let (written, due_ns) = self.watched_writes.get(&offset)?[version as usize % REMEMBERED];
        // A later write may have taken its place.
        (written == version).then_some(due_ns)
    }

    fn send_set(&mut self, handle: &mut ConnectionHandle<'_, MixSent>, timing: OpTiming) {
        let owned = self.owned(handle.index);
        let offset =
            self.owned_offset(handle.index, 0) + self.own.len() * self.pick(owned) as usize;
        let (key, label) = self.next_data(offset, timing);
        let request = Request::SetData {
            path: self.path.as_str().into(),
            data: Some(&self.data),
            version: -1,
        };
        handle.send(&request, MixSent::Set { key, label }, timing);
    }

    fn send_create(
        &mut self,
        handle: &mut ConnectionHandle<'_, MixSent>,
        timing: OpTiming,
        operation: MixEntry,
    ) {
        let number = self.plan.numbers.start + handle.index as u32;
        let own = &mut self.own[handle.index];
        let sent = if operation.sequential {
            own.in_flight += 1;
            self.plan.paths.line(&mut self.path, 0);
            self.path.push_str("/s-");
            self.content.write(number, 0, &mut self.data);
            MixSent::CreateSequential
        } else {
            let sequence = own.next;
            own.next += 1;
            self.plan.paths.own(&mut self.path, number, sequence);
            self.content.write(number ^ sequence, 0, &mut self.data);
            MixSent::Create { sequence }
        };
        let create = CreateRequest {
            path: self.path.as_str().into(),
            data: Some(&self.data),
            acl: self.plan.access.list(),
            mode: create_mode(operation.ephemeral, operation.sequential),
        };
        handle.send(&Request::Create(create), sent, timing);
    }

    fn send_delete(
        &mut self,
        handle: &mut ConnectionHandle<'_, MixSent>,
        timing: OpTiming,
        operation: MixEntry,
    ) {
        let own = &mut self.own[handle.index];
        let sent = if let Some(counter) = own.counters.pop_front() {
            self.plan.paths.line(&mut self.path, 0);
            self.path += &format!("/s-{counter:010}");
            MixSent::DeleteSequential { counter }
        } else if own.oldest < own.next {
            let sequence = own.oldest;
            own.oldest += 1;
            self.plan.paths.own(
                &mut self.path,
                self.plan.numbers.start + handle.index as u32,
                sequence,
            );
            MixSent::Delete { sequence }
        } else {
            // The only nodes are sequential creates still in flight, so there is nothing to delete
            // yet.
            return self.send_create(handle, timing, operation);
        };
        handle.send(
            &Request::Delete {
                path: self.path.as_str().into(),
                version: -1,
            },
            sent,
            timing,
        );
    }

    /// Sends a watch request. An exists watch first moves to the node that its neighbour will
    /// create next.
    fn send_watch_request(
        &mut self,
        handle: &mut ConnectionHandle<'_, MixSent>,
        watch_request: WatchRequest,
    ) {
        if let WatchRequest::Set(slot) = watch_request {
            let paths = &self.plan.paths;
            let first = self.plan.numbers.start;
            let own = &self.own;
            let watch = self.tracker.watch(handle.index, slot);
            if watch.kind == WatchKind::Exist {
                paths.own(&mut watch.path, first + watch.at as u32, own[watch.at].next);
            }
        }
        self.tracker
            .send_request(handle, watch_request, MixSent::Watch(watch_request));
    }

    fn send_multi(
        &mut self,
        handle: &mut ConnectionHandle<'_, MixSent>,
        timing: OpTiming,
        kind: OperationKind,
        count: u32,
    ) {
        let index = handle.index;
        let number = self.plan.numbers.start + handle.index as u32;
        let mut parts: Vec<(String, Vec<u8>)> = Vec::new();
        let sent = match kind {
            OperationKind::MultiSet => {
                let owned = self.owned(index);
                let count = count.min(owned);
                let first = self.rng.below(owned - count + 1);
                for nth in first..first + count {
                    self.next_data(self.owned_offset(index, nth), timing);
                    parts.push((self.path.clone(), self.data.clone()));
                }
                MixSent::MultiSet { first, count }
            }
            OperationKind::MultiGet => {
                let total = self.keys.len() as u32;
                let count = count.min(total);
                let first = self.rng.below(total - count + 1);
                for offset in first..first + count {
                    self.plan
                        .paths
                        .key(&mut self.path, self.plan.keys.start + offset);
                    parts.push((self.path.clone(), Vec::new()));
                }
                MixSent::MultiGet { first, count }
            }
            _ => {
                let own = &mut self.own[index];
                let creates = kind == OperationKind::MultiCreate;
                let at = if creates {
                    &mut own.next
                } else {
                    &mut own.oldest
                };
                let sequence = *at;
                *at += count;
                for sequence in sequence..sequence + count {
                    self.plan.paths.own(&mut self.path, number, sequence);
                    self.content.write(number ^ sequence, 0, &mut self.data);
                    parts.push((self.path.clone(), self.data.clone()));
                }
                if creates {
                    MixSent::MultiCreate { sequence, count }
                } else {
                    MixSent::MultiDelete { sequence, count }
                }
            }
        };
        let ops: Vec<Request<'_>> = parts
            .iter()
            .map(|(path, data)| part_of_multi(sent, path, data, self.plan.access.list()))
            .collect();
        let raw = MultiOps::encode_ops(&ops);
        let ops = MultiOps::from_encoded(&raw).expect("just encoded");
        let request = if kind == OperationKind::MultiGet {
            Request::MultiRead(ops)
        } else {
            Request::Multi(ops)
        };
        handle.send(&request, sent, timing);
    }
}

/// Assigns watches on consecutive keys and neighbours, so that no connection watches the same
/// target twice.
fn tracker(plan: &MixPlan) -> WatchTracker {
    let WatchCounts {
        data,
        persistent,
        child,
        exist,
        recursive,
    } = plan.watch;
    let kinds = |list: &[(WatchKind, u32)]| {
        list.iter()
            .flat_map(|&(kind, count)| (0..count).map(move |_| kind))
            .collect::<Vec<_>>()
    };
    let of_keys = kinds(&[(WatchKind::Data, data), (WatchKind::Persistent, persistent)]);
    let of_neighbours = kinds(&[
        (WatchKind::Child, child),
        (WatchKind::Exist, exist),
        (WatchKind::Recursive, recursive),
    ]);
    let connections = plan.numbers.len();
    let watches_of = |index: usize| {
        let key = |(nth, kind): (usize, &WatchKind)| {
            let at = (index * of_keys.len() + nth) % plan.keys.len();
            let mut path = String::new();
            plan.paths.key(&mut path, plan.keys.start + at as u32);
            (*kind, at, path)
        };
        let neighbour = |(nth, kind): (usize, &WatchKind)| {
            let at = (index + 1 + nth) % connections;
            let mut path = String::new();
            // An exists watch moves into this directory when it is set.
            plan.paths
                .own_dir(&mut path, plan.numbers.start + at as u32);
            (*kind, at, path)
        };
        of_keys
            .iter()
            .enumerate()
            .map(key)
            .chain(of_neighbours.iter().enumerate().map(neighbour))
            .collect()
    };
    WatchTracker::new((0..connections).map(watches_of).collect())
}

/// Builds one operation of a multi.
fn part_of_multi<'a>(
    sent: MixSent,
    path: &'a str,
    data: &'a [u8],
    acl: AclList<'a>,
) -> Request<'a> {
    let path = Cow::Borrowed(path);
    match sent {
        MixSent::MultiSet { .. } => Request::SetData {
            path,
            data: Some(data),
            version: -1,
        },
        MixSent::MultiCreate { .. } => Request::Create(CreateRequest {
            path,
            data: Some(data),
            acl,
            mode: CreateMode::Persistent,
        }),
        MixSent::MultiDelete { .. } => Request::Delete { path, version: -1 },
        _ => Request::GetData { path, watch: false },
    }
}

impl Workload for Mix {
    type Sent = MixSent;

    fn issue(&mut self, handle: &mut ConnectionHandle<'_, MixSent>, timing: OpTiming) -> bool {
        let operation = self.next_operation();
        let count = operation.ops[0] + self.rng.below(operation.ops[1] - operation.ops[0] + 1);
        match self.keep_balance(operation, handle.index) {
            OperationKind::Get => self.send_read(handle, timing, true),
            OperationKind::Exists => self.send_read(handle, timing, false),
            OperationKind::List => {
                let dirs = self.plan.paths.directories.count(self.plan.keys_total);
                let dir = self.pick(dirs);
                self.plan.paths.dir(&mut self.path, dir);
                let request = Request::GetChildren2 {
                    path: self.path.as_str().into(),
                    watch: false,
                };
                handle.send(&request, MixSent::List { dir }, timing);
            }
            OperationKind::Sync => handle.send(
                &Request::Sync {
                    path: self.plan.paths.root.as_str().into(),
                },
                MixSent::Sync,
                timing,
            ),
            OperationKind::Set => self.send_set(handle, timing),
            OperationKind::Create | OperationKind::Churn => {
                self.send_create(handle, timing, operation)
            }
            OperationKind::Delete => self.send_delete(handle, timing, operation),
            kind => self.send_multi(handle, timing, kind, count),
        }
        true
    }

    fn reply(&mut self, handle: &mut ConnectionHandle<'_, MixSent>, reply: &Reply<'_, MixSent>) {
        let result = self.check(handle, reply);
        handle.ended(reply.context.op(), reply.timing, result);
    }

    fn opened(&mut self, handle: &mut ConnectionHandle<'_, MixSent>) {
        let mut requests = self
            .tracker
            .opened(handle.index, handle.session.is_resumed());
        requests.extend(self.tracker.unset(handle.index));
        for request in requests {
            self.send_watch_request(handle, request);
        }
    }

    fn event(
        &mut self,
        handle: &mut ConnectionHandle<'_, MixSent>,
        event: &WatchEvent<'_>,
        _zxid: i64,
    ) {
        let fired = match self
            .tracker
            .on_event(handle.index, event, handle.session.is_resumed())
        {
            Ok(fired) => fired,
            Err(violation) => return handle.meter.violation(violation),
        };
        for Fired { change, renewal } in fired {
            if let Some(due_ns) = change.and_then(|change| self.due_ns(change)) {
                handle.meter.done(
                    Op::Notify,
                    handle.server,
                    OpTiming::at(due_ns),
                    handle.now_ns,
                );
            }
            // A closing session sends no more requests.
            if let Some(request) = renewal.filter(|_| handle.session.is_open()) {
                self.send_watch_request(handle, request);
            }
        }
    }

    fn drain_checks(&mut self, handle: &mut ConnectionHandle<'_, MixSent>) -> bool {
        for request in self.tracker.drain_checks(handle.index).unwrap_or_default() {
            self.send_watch_request(handle, request);
        }
        *handle.running == 0
    }

    fn lost(&mut self, index: usize, context: MixSent) {
        match context {
            MixSent::Set { key, .. } => {
                self.keys[(key - self.plan.keys.start) as usize].uncertain += 1
            }
            MixSent::MultiSet { first, count } => {
                for nth in first..first + count {
                    let offset = self.owned_offset(index, nth);
                    self.keys[offset].uncertain += 1;
                }
            }
            MixSent::Create { sequence } | MixSent::Delete { sequence } => {
                self.own[index].uncertain.insert(sequence);
            }
            MixSent::MultiCreate { sequence, count } | MixSent::MultiDelete { sequence, count } => {
                self.own[index].uncertain.extend(sequence..sequence + count);
            }
            MixSent::CreateSequential => {
                self.own[index].in_flight -= 1;
                self.own[index].counters_uncertain += 1;
            }
            MixSent::DeleteSequential { .. } => self.own[index].counters_uncertain += 1,
            MixSent::Get { .. } | MixSent::Exists { .. } | MixSent::List { .. } | MixSent::Sync => {
            }
            MixSent::GetCreated { .. } | MixSent::MultiGet { .. } | MixSent::Watch(_) => {}
        }
    }

    fn expired(&mut self, index: usize) {
        if self.ephemeral {
            let own = &mut self.own[index];
            own.oldest = own.next;
            own.counters.clear();
        }
    }

    fn ledger(self) -> Ledger {
        let mut ledger = Ledger::default();
        for (at, known) in self.keys.iter().enumerate() {
            let (version_min, version_max) = known.version_range();
            ledger.keys.push(KeyEntry {
                key: self.plan.keys.start + at as u32,
                version_min,
                version_max,
                label: known.sent,
            });
        }
        let mut path = String::new();
        let mut counted = 0;
        let mut uncertain = 0;
        for (own, number) in self.own.into_iter().zip(self.plan.numbers) {
            let live = if self.ephemeral {
                0
            } else {
                i64::from(own.next - own.oldest)
            };
            if own.next == 0 && own.uncertain.is_empty() {
                // The connection never had its own nodes, so its directory may not exist.
                counted += own.counters.len() as i64 * i64::from(!self.ephemeral);
                uncertain += own.counters_uncertain;
                continue;
            }
            let doubtful = own.uncertain.len() as i64;
            self.plan.paths.own_dir(&mut path, number);
            // A node with an unknown outcome may be missing although created, or present although
            // deleted.
            ledger
                .children
                .insert(path.clone(), ((live - doubtful).max(0), live + doubtful));
            counted += if self.ephemeral {
                0
            } else {
                own.counters.len() as i64
            };
            uncertain += own.counters_uncertain;
            if !self.ephemeral {
                ledger.own.push(OwnEntry {
                    number,
                    sequences: own.oldest..own.next,
                    uncertain: own.uncertain,
                });
            }
        }
        if !self.given.is_empty() {
            self.plan.paths.line(&mut path, 0);
            ledger
                .children
                .insert(path.clone(), (counted - uncertain, counted + uncertain));
            ledger.sequences.insert(path, self.given);
        }
        ledger
    }
}
