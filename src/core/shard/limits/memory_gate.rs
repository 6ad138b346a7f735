//! Admits requests and responses of many megabytes while the process has the memory for them.
//!
//! The only figure for memory in use is the one that the host measures. A request that is admitted
//! reserves what it has yet to allocate. Requests of all shards are admitted in arrival order, and
//! a later one passes only if the memory suffices for the earlier ones too. A request therefore
//! waits for those ahead of it and for its timeout, whatever arrives later.

use super::memory_meter::{EndlessMemory, MemoryMeter};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

/// A request loses its place if it is not retried for this long, as when its shard hangs.
const ABANDONED_MS: u64 = 1000;
/// How long the copies of a completed request may stay resident.
const COPIES_FREED_MS: u64 = 2000;

/// A request's place in the queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Ticket(u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    /// The memory is reserved until [`MemoryGate::release`].
    Granted,
    /// The caller retries with this ticket.
    Wait(Ticket),
    /// The request was first in the queue, and the memory did not become free in time.
    Rejected,
}

struct Waiter {
    bytes: u64,
    arrived_ms: u64,
    retried_ms: u64,
}

#[derive(Default)]
struct Queue {
    waiters: BTreeMap<Ticket, Waiter>,
    tickets_issued: u64,
    reserved_bytes: u64,
    /// When a reservation was last released.
    released_ms: u64,
}

/// The queue that all shards of a server share.
pub(crate) struct MemoryGate {
    limit_bytes: u64,
    meter: Arc<dyn MemoryMeter>,
    queue: Mutex<Queue>,
}

impl Default for MemoryGate {
    /// Returns a gate that admits everything.
    fn default() -> MemoryGate {
        MemoryGate::new(u64::MAX, Arc::new(EndlessMemory))
    }
}

impl MemoryGate {
    pub(crate) fn new(limit_bytes: u64, meter: Arc<dyn MemoryMeter>) -> MemoryGate {
        MemoryGate {
            limit_bytes,
            meter,
            queue: Mutex::default(),
        }
    }

    /// Tries to reserve `bytes`. `timeout_ms` counts from the later of the request's arrival and
    /// the completion of the requests ahead of it.
    pub(crate) fn reserve(
        &self,
        ticket: Option<Ticket>,
        bytes: u64,
        timeout_ms: u64,
        now_ms: u64,
    ) -> Admission {
        let mut queue = self.lock();
        let own = ticket.and_then(|ticket| queue.waiters.remove_entry(&ticket));
        let (ticket, arrived_ms) = match own {
            Some((ticket, waiter)) => (ticket, waiter.arrived_ms),
            None => (queue.issue_ticket(), now_ms),
        };
        queue
            .waiters
            .retain(|_, waiter| now_ms < waiter.retried_ms + ABANDONED_MS);
        let earlier = queue.waiters.range(..ticket);
        let earlier_bytes: u64 = earlier.map(|(_, waiter)| waiter.bytes).sum();
        let promised_bytes = queue.reserved_bytes + earlier_bytes;
        // Measured under the lock, so that a released reservation is already part of the figure.
        if self.meter.used_bytes() + promised_bytes + bytes <= self.limit_bytes {
            queue.reserved_bytes += bytes;
            return Admission::Granted;
        }
        let waited_ms = now_ms.saturating_sub(arrived_ms.max(queue.released_ms));
        if promised_bytes == 0 && waited_ms >= timeout_ms {
            return Admission::Rejected;
        }
        let waiter = Waiter {
            bytes,
            arrived_ms,
            retried_ms: now_ms,
        };
        queue.waiters.insert(ticket, waiter);
        Admission::Wait(ticket)
    }

    /// Removes a request that will not be retried, so that it delays no later one.
    pub(crate) fn cancel(&self, ticket: Ticket) {
        self.lock().waiters.remove(&ticket);
    }

    /// Ends a reservation, once its memory is allocated or no longer needed.
    pub(crate) fn release(&self, bytes: u64, now_ms: u64) {
        let mut queue = self.lock();
        queue.reserved_bytes -= bytes;
        queue.released_ms = now_ms;
    }

    /// Returns whether the copies of a large request may be resident.
    pub(crate) fn is_in_use(&self, now_ms: u64) -> bool {
        let queue = self.lock();
        let is_recent = queue.released_ms > 0 && now_ms < queue.released_ms + COPIES_FREED_MS;
        queue.reserved_bytes > 0 || is_recent
    }

    pub(crate) fn meter(&self) -> &dyn MemoryMeter {
        &*self.meter
    }

    /// Panics unless the gate has exactly these reservations, and no ticket but these.
    pub(crate) fn assert_invariants(&self, reserved_bytes: u64, tickets: &[Ticket]) {
        let queue = self.lock();
        assert_eq!(queue.reserved_bytes, reserved_bytes, "reserved bytes");
        assert!(
            queue.waiters.keys().all(|ticket| tickets.contains(ticket)),
            "a ticket has outlived its connection"
        );
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("lock poisoned")
    }
}

impl Queue {
    fn issue_ticket(&mut self) -> Ticket {
        self.tickets_issued += 1;
        Ticket(self.tickets_issued)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT_MS: u64 = 500;

    /// Returns a gate with 40 bytes free.
    fn gate() -> MemoryGate {
        MemoryGate::new(40, Arc::new(EndlessMemory))
    }

    fn must_wait(gate: &MemoryGate, ticket: Option<Ticket>, bytes: u64, now_ms: u64) -> Ticket {
        match gate.reserve(ticket, bytes, TIMEOUT_MS, now_ms) {
            Admission::Wait(ticket) => ticket,
            other => panic!("{bytes} bytes at {now_ms} ms: {other:?}"),
        }
    }

    #[test]
    fn later_requests_do_not_delay_an_earlier_one() {
        let gate = gate();
        assert_eq!(gate.reserve(None, 5, TIMEOUT_MS, 0), Admission::Granted);
        let large = must_wait(&gate, None, 40, 0);
        let small = must_wait(&gate, None, 5, 1);
        // No timeout runs while a request is in progress.
        must_wait(&gate, Some(large), 40, 900);
        gate.release(5, 900);
        must_wait(&gate, Some(small), 5, 900);
        assert_eq!(
            gate.reserve(Some(large), 40, TIMEOUT_MS, 901),
            Admission::Granted
        );
        gate.release(40, 902);
        assert_eq!(
            gate.reserve(Some(small), 5, TIMEOUT_MS, 902),
            Admission::Granted
        );
    }

    #[test]
    fn requests_that_cannot_fit_time_out_together() {
        let gate = gate();
        let tickets = [(); 3].map(|()| must_wait(&gate, None, 41, 0));
        must_wait(&gate, Some(tickets[0]), 41, TIMEOUT_MS - 1);
        for ticket in tickets {
            assert_eq!(
                gate.reserve(Some(ticket), 41, TIMEOUT_MS, TIMEOUT_MS),
                Admission::Rejected
            );
        }
    }

    #[test]
    fn an_abandoned_request_loses_its_place() {
        let gate = gate();
        must_wait(&gate, None, 41, 0);
        let next = must_wait(&gate, None, 40, ABANDONED_MS - 1);
        assert_eq!(
            gate.reserve(Some(next), 40, TIMEOUT_MS, ABANDONED_MS),
            Admission::Granted
        );
    }
}
