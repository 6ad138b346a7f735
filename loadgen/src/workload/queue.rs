//! The queue recipe. Even connections enqueue sequential nodes; odd ones list the queue and delete
//! one of the first items. A producer also consumes when its queue is long, which bounds the
//! length.
//!
//! Verifies that no item is dequeued twice and that the right number of items remains at the end.

use super::{ConnectionHandle, Ledger, Workload, sequence_numbers};
use crate::acl::default_acl;
use crate::content::{Content, NodePaths, SizeDistribution, XorShiftRng};
use crate::operation::{OpTiming, Reply};
use crate::stats::{Op, Violation};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{CreateRequest, Request};
use std::ops::Range;

const NAME: &str = "/item-";
/// Consumers pick at random among this many first items, to reduce contention.
const AMONG_FIRST: u32 = 20;
/// Queue length at which a producer switches to consuming.
const LENGTH_MAX: usize = 500;

/// The request that a response belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum QueueStep {
    Put,
    List,
    Take(u32),
}

/// The queue workload of one worker. Each queue is a directory.
pub(crate) struct Queue {
    paths: NodePaths,
    numbers: Range<u32>,
    queues: u32,
    content: Content,
    /// Last known length of each connection's queue.
    seen_length: Vec<usize>,
    /// Enqueues minus dequeues, by queue.
    balance: Vec<i64>,
    /// Dequeued items, by queue.
    taken: Vec<Vec<u32>>,
    rng: XorShiftRng,
    path: String,
    data: Vec<u8>,
}

impl Queue {
    pub(crate) fn new(
        paths: NodePaths,
        sizes: SizeDistribution,
        numbers: Range<u32>,
        queues: u32,
        seed: u64,
    ) -> Queue {
        Queue {
            paths,
            queues,
            content: Content::new(sizes),
            seen_length: vec![0; numbers.len()],
            balance: vec![0; queues as usize],
            taken: vec![Vec::new(); queues as usize],
            rng: XorShiftRng::new(seed ^ u64::from(numbers.start) << 32),
            numbers,
            path: String::new(),
            data: Vec::new(),
        }
    }

    /// Returns the connection's queue. Each producer-consumer pair shares one.
    fn queue_of(&self, index: usize) -> u32 {
        ((self.numbers.start + index as u32) / 2) % self.queues
    }

    fn put(&mut self, handle: &mut ConnectionHandle<'_, QueueStep>, timing: OpTiming) {
        let queue = self.queue_of(handle.index);
        self.paths.line(&mut self.path, queue);
        self.path += NAME;
        self.content
            .write(self.numbers.start + handle.index as u32, 0, &mut self.data);
        let path = self.path.as_str().into();
        let create = CreateRequest {
            path,
            data: Some(&self.data),
            acl: default_acl(),
            mode: CreateMode::PersistentSequential,
        };
        handle.send(&Request::Create(create), QueueStep::Put, timing);
    }

    fn list(&mut self, handle: &mut ConnectionHandle<'_, QueueStep>, timing: OpTiming) {
        let queue = self.queue_of(handle.index);
        self.paths.line(&mut self.path, queue);
        handle.send(
            &Request::GetChildren {
                path: self.path.as_str().into(),
                watch: false,
            },
            QueueStep::List,
            timing,
        );
    }

    fn step(
        &mut self,
        handle: &mut ConnectionHandle<'_, QueueStep>,
        reply: &Reply<'_, QueueStep>,
    ) -> Result<(), Violation> {
        let queue = self.queue_of(handle.index) as usize;
        match (reply.context, reply.err) {
            (QueueStep::Put, Code::OK) => {
                self.balance[queue] += 1;
                self.seen_length[handle.index] += 1;
                handle.done(Op::Enqueue, reply.timing);
            }
            (QueueStep::List, Code::OK) => {
                let malformed = |_| Violation::malformed("queue: list");
                let mut items = sequence_numbers(reply.body).map_err(malformed)?;
                self.seen_length[handle.index] = items.len();
                if items.is_empty() {
                    // The queue is empty, so enqueue instead.
                    self.put(handle, reply.timing);
                    return Ok(());
                }
                items.sort_unstable();
                let item = items[self.rng.below(AMONG_FIRST.min(items.len() as u32)) as usize];
                self.paths.line(&mut self.path, queue as u32);
                self.path += &format!("{NAME}{item:010}");
                handle.send(
                    &Request::Delete {
                        path: self.path.as_str().into(),
                        version: -1,
                    },
                    QueueStep::Take(item),
                    reply.timing,
                );
            }
            (QueueStep::Take(item), Code::OK) => {
                self.balance[queue] -= 1;
                self.taken[queue].push(item);
                self.seen_length[handle.index] = self.seen_length[handle.index].saturating_sub(1);
                handle.done(Op::Dequeue, reply.timing);
            }
            // Another consumer took the item first.
            (QueueStep::Take(_), Code::NO_NODE) => self.list(handle, reply.timing),
            (step, code) => return Err(handle.bad_code(&format!("queue {queue}: {step:?}"), code)),
        }
        Ok(())
    }
}

impl Workload for Queue {
    type Sent = QueueStep;

    fn issue(&mut self, handle: &mut ConnectionHandle<'_, QueueStep>, timing: OpTiming) -> bool {
        let produces = (self.numbers.start + handle.index as u32).is_multiple_of(2);
        if produces && self.seen_length[handle.index] < LENGTH_MAX {
            self.put(handle, timing)
        } else {
            self.list(handle, timing)
        }
        true
    }

    fn reply(
        &mut self,
        handle: &mut ConnectionHandle<'_, QueueStep>,
        reply: &Reply<'_, QueueStep>,
    ) {
        if let Err(violation) = self.step(handle, reply) {
            handle.failed(violation);
        }
    }

    fn ledger(self) -> Ledger {
        let mut ledger = Ledger::default();
        for (queue, (balance, taken)) in self.balance.into_iter().zip(self.taken).enumerate() {
            let mut path = String::new();
            self.paths.line(&mut path, queue as u32);
            ledger.children.insert(path.clone(), (balance, balance));
            // An item dequeued twice shows up as a duplicate sequence number.
            ledger.sequences.insert(path, taken);
        }
        ledger
    }
}
