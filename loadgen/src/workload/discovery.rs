//! Service discovery. Each connection is a service instance with an ephemeral node in a shared directory, which it watches and lists again
//! after every change. One operation restarts an instance by deleting and recreating its node.
//!
//! Verifies that no event is unexpected, duplicated or missing, and that each instance's own node exists at the end. Watching starts only
//! once all instances have registered; otherwise the initial listings would cost more than the run itself.

use super::{Ledger, Port, Workload};
use crate::content::Paths;
use crate::session::{Reply, Span};
use crate::tally::{Miss, Op, Violation};
use falconer::wire::code::Code;
use falconer::wire::create_mode::CreateMode;
use falconer::wire::jute::{Malformed, Reader};
use falconer::wire::record::{Stat, event};
use falconer::wire::request::{Create, OPEN_ACL, Request};
use falconer::wire::response::WatchEvent;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// Number of recent changes whose due times are kept.
const REMEMBERED: usize = 4096;

/// State shared by all workers: the number of instances, and the due times of directory changes.
pub struct Directory {
    instances: u32,
    registered: AtomicU32,
    changes: AtomicU32,
    due_ns: Vec<AtomicU64>,
}

impl Directory {
    pub fn new(instances: u32) -> Arc<Directory> {
        let due_ns = (0..REMEMBERED).map(|_| AtomicU64::new(0)).collect();
        Arc::new(Directory { instances, registered: AtomicU32::new(0), changes: AtomicU32::new(0), due_ns })
    }

    /// Records a change's due time. Assumes that changes are rare enough for the server to apply them in the order sent.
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
pub enum Step {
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
pub struct Discovery {
    paths: Paths,
    numbers: Range<u32>,
    directory: Arc<Directory>,
    /// For each connection with a pending watch, the directory's `cversion` when it was set.
    watched: Vec<Option<i32>>,
    settled: Vec<bool>,
    path: String,
}

impl Discovery {
    pub fn new(paths: Paths, numbers: Range<u32>, directory: Arc<Directory>) -> Discovery {
        let (watched, settled) = (vec![None; numbers.len()], vec![false; numbers.len()]);
        Discovery { paths, numbers, directory, watched, settled, path: String::new() }
    }

    fn name(&self, index: usize) -> String {
        format!("instance-{:05}", self.numbers.start + index as u32)
    }

    fn send(&mut self, port: &mut Port<'_, Step>, step: Step, span: Span) {
        // The barrier node is in a separate directory.
        self.paths.line(&mut self.path, u32::from(matches!(step, Step::Await | Step::Begin)));
        match step {
            Step::Await | Step::Begin => self.path += "/all",
            Step::Register | Step::Stop | Step::Start => self.path += &format!("/{}", self.name(port.index)),
            Step::List | Step::Last => {}
        }
        let path = self.path.as_str().into();
        let create = |path, mode| Request::Create(Create { path, data: None, acl: OPEN_ACL, mode });
        let request = match step {
            Step::Await => Request::Exists { path, watch: true },
            Step::Begin => create(path, CreateMode::Persistent),
            Step::Register | Step::Start => create(path, CreateMode::Ephemeral),
            Step::Stop => Request::Delete { path, version: -1 },
            Step::List | Step::Last => Request::GetChildren2 { path, watch: step == Step::List },
        };
        if matches!(step, Step::Register | Step::Start | Step::Stop) {
            self.directory.changes(span.due_ns);
        }
        port.send(&request, step, span);
    }

    /// Sends an unscheduled request.
    fn ask(&mut self, port: &mut Port<'_, Step>, step: Step) {
        *port.running += 1;
        self.send(port, step, Span { due_ns: port.now_ns, begun_ns: port.now_ns });
    }

    fn listed(&mut self, index: usize, step: Step, body: &[u8]) -> Result<(), Violation> {
        let malformed = |_: Malformed| Violation::new(Miss::Malformed, "malformed instance list");
        let mut reader = Reader::new(body);
        let (count, own) = (reader.vector(4).map_err(malformed)?.unwrap_or(0), self.name(index));
        let mut is_there = false;
        for _ in 0..count {
            is_there |= reader.utf8().map_err(malformed)? == own;
        }
        let changes = Stat::decode(&mut reader).map_err(malformed)?.cversion;
        if step == Step::Last && !is_there {
            return Err(Violation::new(Miss::LostWrite, format!("{own} is not in the list of instances")));
        }
        if let Some(seen) = self.watched[index]
            && changes > seen
        {
            return Err(Violation::new(Miss::LostEvent, format!("{own}: watched after {seen} changes, now {changes}, and no event")));
        }
        if step == Step::List {
            self.watched[index] = Some(changes);
        }
        Ok(())
    }
}

impl Workload for Discovery {
    type Sent = Step;

    fn opened(&mut self, port: &mut Port<'_, Step>) {
        self.ask(port, Step::Await);
        self.ask(port, Step::Register);
    }

    fn issue(&mut self, port: &mut Port<'_, Step>, span: Span) -> bool {
        self.send(port, Step::Stop, span);
        true
    }

    fn reply(&mut self, port: &mut Port<'_, Step>, reply: &Reply<'_, Step>) {
        let (step, span) = (reply.what, reply.span);
        let result = match (step, reply.header.err) {
            (Step::Await, Code::NO_NODE) | (Step::Register | Step::Begin | Step::Start, Code::OK) => Ok(()),
            (Step::Stop, Code::OK) => return self.send(port, Step::Start, span),
            (Step::List | Step::Last, Code::OK) => self.listed(port.index, step, reply.body),
            (_, code) => Err(port.bad_code(&format!("{step:?}"), code)),
        };
        let op = match step {
            Step::Await => Op::Watch,
            Step::List | Step::Last => Op::List,
            _ => Op::Create,
        };
        port.ended(op, span, result);
        if step == Step::Register && self.directory.registered.fetch_add(1, Ordering::Relaxed) + 1 == self.directory.instances {
            self.ask(port, Step::Begin);
        }
    }

    fn event(&mut self, port: &mut Port<'_, Step>, told: &WatchEvent<'_>) {
        if told.kind == event::NODE_CHILDREN_CHANGED {
            let Some(seen) = self.watched[port.index].take() else {
                let text = format!("{}: unexpected or duplicate event", self.name(port.index));
                return port.meter.violation(Violation::new(Miss::DuplicateEvent, text));
            };
            let due_ns = self.directory.due_ns(seen);
            port.meter.done(Op::Notify, port.server, Span { due_ns, begun_ns: due_ns }, port.now_ns);
        }
        // A closing session sends no more requests.
        if port.session.is_open() {
            self.ask(port, Step::List);
        }
    }

    fn settle(&mut self, port: &mut Port<'_, Step>) -> bool {
        if std::mem::replace(&mut self.settled[port.index], true) {
            return true;
        }
        self.ask(port, Step::Last);
        false
    }

    fn usual_op(&self) -> Op {
        Op::Create
    }

    fn ledger(self) -> Ledger {
        Ledger::default()
    }
}
