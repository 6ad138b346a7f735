//! Service discovery. Each connection is a service instance with an ephemeral node in a shared
//! directory, which it watches and lists again after every change. One operation restarts an
//! instance by deleting and recreating its node.
//!
//! Verifies that no event is unexpected, duplicated or missing, and that each instance's own node
//! exists at the end. Watching starts only once all instances have registered; otherwise the
//! initial listings would cost more than the run itself.

use super::{ConnectionHandle, Ledger, Workload};
use crate::acl::default_acl;
use crate::content::NodePaths;
use crate::operation::{OpTiming, Reply};
use crate::stats::{Op, Violation, ViolationKind};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::record::{Stat, event};
use falconer_wire::request::{CreateRequest, Request};
use falconer_wire::response::WatchEvent;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// Number of recent changes whose due times are kept.
const REMEMBERED: usize = 4096;

/// State shared by all workers: the number of instances, and the due times of directory changes.
pub(crate) struct DiscoveryShared {
    instances: u32,
    registered: AtomicU32,
    changes: AtomicU32,
    due_ns: Vec<AtomicU64>,
}

impl DiscoveryShared {
    pub(crate) fn new(instances: u32) -> Arc<DiscoveryShared> {
        let due_ns = (0..REMEMBERED).map(|_| AtomicU64::new(0)).collect();
        Arc::new(DiscoveryShared {
            instances,
            registered: AtomicU32::new(0),
            changes: AtomicU32::new(0),
            due_ns,
        })
    }

    /// Records a change's due time. Assumes that changes are rare enough for the server to apply
    /// them in the order sent.
    fn changes(&self, due_ns: u64) {
        let number = self.changes.fetch_add(1, Ordering::Relaxed);
        self.due_ns[number as usize % REMEMBERED].store(due_ns, Ordering::Relaxed);
    }

    /// Returns the due time of the change that followed the first `changes` changes.
    fn due_ns(&self, changes: i32) -> u64 {
        self.due_ns[changes as usize % REMEMBERED].load(Ordering::Relaxed)
    }
}

/// The request that a response belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DiscoveryStep {
    /// Watches for the barrier node.
    Await,
    Register,
    /// Creates the barrier node once all instances have registered.
    Begin,
    List,
    Stop,
    Start,
    /// The final listing, without a watch.
    Last,
}

/// One worker's instances.
pub(crate) struct Discovery {
    paths: NodePaths,
    numbers: Range<u32>,
    directory: Arc<DiscoveryShared>,
    /// For each connection with a pending watch, the directory's `cversion` when it was set.
    watched: Vec<Option<i32>>,
    drained: Vec<bool>,
    path: String,
}

impl Discovery {
    pub(crate) fn new(
        paths: NodePaths,
        numbers: Range<u32>,
        directory: Arc<DiscoveryShared>,
    ) -> Discovery {
        let watched = vec![None; numbers.len()];
        let drained = vec![false; numbers.len()];
        Discovery {
            paths,
            numbers,
            directory,
            watched,
            drained,
            path: String::new(),
        }
    }

    fn name(&self, index: usize) -> String {
        format!("instance-{:05}", self.numbers.start + index as u32)
    }

    fn send(
        &mut self,
        handle: &mut ConnectionHandle<'_, DiscoveryStep>,
        step: DiscoveryStep,
        timing: OpTiming,
    ) {
        // The barrier node is in a separate directory.
        self.paths.line(
            &mut self.path,
            u32::from(matches!(step, DiscoveryStep::Await | DiscoveryStep::Begin)),
        );
        match step {
            DiscoveryStep::Await | DiscoveryStep::Begin => self.path += "/all",
            DiscoveryStep::Register | DiscoveryStep::Stop | DiscoveryStep::Start => {
                self.path += &format!("/{}", self.name(handle.index))
            }
            DiscoveryStep::List | DiscoveryStep::Last => {}
        }
        let path = self.path.as_str().into();
        let create = |path, mode| {
            Request::Create(CreateRequest {
                path,
                data: None,
                acl: default_acl(),
                mode,
            })
        };
        let request = match step {
            DiscoveryStep::Await => Request::Exists { path, watch: true },
            DiscoveryStep::Begin => create(path, CreateMode::Persistent),
            DiscoveryStep::Register | DiscoveryStep::Start => create(path, CreateMode::Ephemeral),
            DiscoveryStep::Stop => Request::Delete { path, version: -1 },
            DiscoveryStep::List | DiscoveryStep::Last => Request::GetChildren2 {
                path,
                watch: step == DiscoveryStep::List,
            },
        };
        if matches!(
            step,
            DiscoveryStep::Register | DiscoveryStep::Start | DiscoveryStep::Stop
        ) {
            self.directory.changes(timing.due_ns);
        }
        handle.send(&request, step, timing);
    }

    /// Sends an unscheduled request.
    fn send_unscheduled(
        &mut self,
        handle: &mut ConnectionHandle<'_, DiscoveryStep>,
        step: DiscoveryStep,
    ) {
        *handle.running += 1;
        self.send(
            handle,
            step,
            OpTiming {
                due_ns: handle.now_ns,
                begun_ns: handle.now_ns,
            },
        );
    }

    fn on_list(&mut self, index: usize, step: DiscoveryStep, body: &[u8]) -> Result<(), Violation> {
        let malformed =
            |_: Malformed| Violation::new(ViolationKind::Malformed, "malformed instance list");
        let mut reader = JuteReader::new(body);
        let count = reader.vector(4).map_err(malformed)?.unwrap_or(0);
        let own = self.name(index);
        let mut is_listed = false;
        for _ in 0..count {
            is_listed |= reader.utf8().map_err(malformed)? == own;
        }
        let changes = Stat::decode(&mut reader).map_err(malformed)?.cversion;
        if step == DiscoveryStep::Last && !is_listed {
            return Err(Violation::new(
                ViolationKind::LostWrite,
                format!("{own} is not in the list of instances"),
            ));
        }
        if let Some(seen) = self.watched[index]
            && changes > seen
        {
            return Err(Violation::new(
                ViolationKind::LostEvent,
                format!("{own}: watched after {seen} changes, now {changes}, and no event"),
            ));
        }
        if step == DiscoveryStep::List {
            self.watched[index] = Some(changes);
        }
        Ok(())
    }
}

impl Workload for Discovery {
    type Sent = DiscoveryStep;

    fn opened(&mut self, handle: &mut ConnectionHandle<'_, DiscoveryStep>) {
        self.send_unscheduled(handle, DiscoveryStep::Await);
        self.send_unscheduled(handle, DiscoveryStep::Register);
    }

    fn issue(
        &mut self,
        handle: &mut ConnectionHandle<'_, DiscoveryStep>,
        timing: OpTiming,
    ) -> bool {
        self.send(handle, DiscoveryStep::Stop, timing);
        true
    }

    fn reply(
        &mut self,
        handle: &mut ConnectionHandle<'_, DiscoveryStep>,
        reply: &Reply<'_, DiscoveryStep>,
    ) {
        let step = reply.context;
        let timing = reply.timing;
        let result = match (step, reply.err) {
            (DiscoveryStep::Await, Code::NO_NODE)
            | (DiscoveryStep::Register | DiscoveryStep::Begin | DiscoveryStep::Start, Code::OK) => {
                Ok(())
            }
            (DiscoveryStep::Stop, Code::OK) => {
                return self.send(handle, DiscoveryStep::Start, timing);
            }
            (DiscoveryStep::List | DiscoveryStep::Last, Code::OK) => {
                self.on_list(handle.index, step, reply.body)
            }
            (_, code) => Err(handle.bad_code(&format!("{step:?}"), code)),
        };
        let op = match step {
            DiscoveryStep::Await => Op::Watch,
            DiscoveryStep::List | DiscoveryStep::Last => Op::List,
            _ => Op::Create,
        };
        handle.ended(op, timing, result);
        if step == DiscoveryStep::Register
            && self.directory.registered.fetch_add(1, Ordering::Relaxed) + 1
                == self.directory.instances
        {
            self.send_unscheduled(handle, DiscoveryStep::Begin);
        }
    }

    fn event(
        &mut self,
        handle: &mut ConnectionHandle<'_, DiscoveryStep>,
        notification: &WatchEvent<'_>,
    ) {
        if notification.kind == event::NODE_CHILDREN_CHANGED {
            let Some(seen) = self.watched[handle.index].take() else {
                let text = format!("{}: unexpected or duplicate event", self.name(handle.index));
                return handle
                    .meter
                    .violation(Violation::new(ViolationKind::DuplicateEvent, text));
            };
            let due_ns = self.directory.due_ns(seen);
            handle.meter.done(
                Op::Notify,
                handle.server,
                OpTiming {
                    due_ns,
                    begun_ns: due_ns,
                },
                handle.now_ns,
            );
        }
        // A closing session sends no more requests.
        if handle.session.is_open() {
            self.send_unscheduled(handle, DiscoveryStep::List);
        }
    }

    fn drain_checks(&mut self, handle: &mut ConnectionHandle<'_, DiscoveryStep>) -> bool {
        if std::mem::replace(&mut self.drained[handle.index], true) {
            return true;
        }
        self.send_unscheduled(handle, DiscoveryStep::Last);
        false
    }

    fn ledger(self) -> Ledger {
        Ledger::default()
    }
}
