//! Limits the write work that all shards together have in the pipeline.
//!
//! A small write waits for everything already in the pipeline. To keep that delay independent of
//! the number of shards, writes beyond a connection's small budget need *credit*, which shards
//! borrow from one pool in FIFO order. For an *expensive* write, one that uses a shard's whole
//! budget, the shard reserves a time slot instead. Small writes never touch the shared state.
//!
//! A shard that returns credit passes it straight to those in the queue, and has them woken. The
//! queue is therefore empty whenever the pool has credit, however slowly those shards react.

use falconer_wire::limits::{LENT_WORK_MAX, ORDERED_WORK_MAX, SMALL_SHARE};
use std::collections::VecDeque;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

/// The write work that may be in the pipeline.
#[derive(Clone, Copy, Debug)]
pub struct WriteBudgets {
    /// What every connection may have there without credit.
    pub connection: u64,
    /// Above this, a shard submits only small writes.
    pub shard: u64,
    /// Above this, the pool lends nothing.
    pub pool: u64,
    /// The least that a shard borrows at a time.
    pub loan_min: u64,
}

impl Default for WriteBudgets {
    fn default() -> WriteBudgets {
        WriteBudgets {
            connection: SMALL_SHARE,
            shard: ORDERED_WORK_MAX,
            pool: LENT_WORK_MAX,
            // A few hundred small writes.
            loan_min: 500_000,
        }
    }
}

/// A shard's place in the queue for credit.
#[derive(Default, Debug)]
struct LoanRequest {
    shard: u16,
    /// Enough for the largest write that waits.
    wanted: AtomicU64,
    /// Credit that the shard has been lent and has not collected.
    granted: AtomicU64,
}

/// Pipeline time shared by the shards of a server. The atomics protect no memory; they only decide
/// which shard waits.
///
/// A shard that queues writes `has_queue` and then reads `lent`, and one that repays does the
/// reverse. Both use `SeqCst`, so at least one of them sees that the queue can be served.
#[derive(Default, Debug)]
pub struct CreditPool {
    budgets: WriteBudgets,
    lent: AtomicU64,
    /// Locked only while shards wait.
    queue: Mutex<VecDeque<Arc<LoanRequest>>>,
    has_queue: AtomicBool,
    reserved_until_us: AtomicU64,
}

impl CreditPool {
    pub fn new(budgets: WriteBudgets) -> CreditPool {
        CreditPool {
            budgets,
            ..CreditPool::default()
        }
    }

    /// Lends `work`, unless the pool is exhausted or other shards wait.
    fn try_lend(&self, work: u64) -> bool {
        !self.has_queue.load(SeqCst) && self.lend(work)
    }

    fn lend(&self, work: u64) -> bool {
        let more = |lent| (lent < self.budgets.pool).then_some(lent + work);
        self.lent.try_update(SeqCst, SeqCst, more).is_ok()
    }

    fn enqueue(&self, request: Arc<LoanRequest>, served: &mut Vec<u16>) {
        let mut queue = self.queue.lock().expect("lock poisoned");
        queue.push_back(request);
        self.has_queue.store(true, SeqCst);
        self.serve(&mut queue, served);
    }

    fn repay(&self, work: u64, served: &mut Vec<u16>) {
        self.lent.fetch_sub(work, SeqCst);
        if self.has_queue.load(SeqCst) {
            self.serve(&mut self.queue.lock().expect("lock poisoned"), served);
        }
    }

    /// Lends to the shards in the queue while there is credit, and adds them to `served`.
    fn serve(&self, queue: &mut VecDeque<Arc<LoanRequest>>, served: &mut Vec<u16>) {
        while let Some(request) = queue.front() {
            let work = request.wanted.load(Relaxed);
            if !self.lend(work) {
                return;
            }
            request.granted.store(work, SeqCst);
            served.push(request.shard);
            queue.pop_front();
        }
        self.has_queue.store(false, SeqCst);
    }
}

/// The credit account of one shard.
#[derive(Default)]
pub(crate) struct CreditAccount {
    pool: Arc<CreditPool>,
    /// Credit not yet returned: `unspent`, `in_flight` and that of completed writes.
    borrowed: u64,
    unspent: u64,
    in_flight: u64,
    request: Arc<LoanRequest>,
    /// `request` is in the queue, or its loan has not been collected.
    is_queued: bool,
    /// The shards whose requests this one has served, and which its host has yet to wake.
    served: Vec<u16>,
    /// Start of the time slot reserved for a waiting expensive write.
    slot_start_us: Option<u64>,
}

impl CreditAccount {
    pub(crate) fn new(pool: Arc<CreditPool>, shard: u16) -> CreditAccount {
        CreditAccount {
            pool,
            request: Arc::new(LoanRequest {
                shard,
                ..LoanRequest::default()
            }),
            ..CreditAccount::default()
        }
    }

    pub(crate) fn budgets(&self) -> &WriteBudgets {
        &self.pool.budgets
    }

    /// Returns whether a write of this cost may be submitted now. If not, the shard joins the
    /// queue.
    pub(crate) fn covers(&mut self, cost: u64, now_us: u64) -> bool {
        if cost >= self.budgets().shard {
            return self.has_slot(cost, now_us);
        }
        if self.unspent < cost {
            self.borrow(cost.max(self.budgets().loan_min));
        }
        self.unspent >= cost
    }

    /// Reserves a slot twice as long as the write's cost, so that the pipeline is free of expensive
    /// writes half of the time.
    fn has_slot(&mut self, cost: u64, now_us: u64) -> bool {
        let reserve = || {
            self.pool
                .reserved_until_us
                .update(Relaxed, Relaxed, |until_us| {
                    until_us.max(now_us) + 2 * cost / 1000
                })
        };
        *self.slot_start_us.get_or_insert_with(reserve) <= now_us
    }

    fn borrow(&mut self, work: u64) {
        if self.is_queued {
            self.request.wanted.fetch_max(work, Relaxed);
            return;
        }
        self.return_unused();
        if self.pool.try_lend(work) {
            return self.add(work);
        }
        falconer_wire::mark!("shard queues for write credit");
        self.request.wanted.store(work, Relaxed);
        self.is_queued = true;
        self.pool.enqueue(self.request.clone(), &mut self.served);
        self.collect_loan();
    }

    fn add(&mut self, work: u64) {
        self.borrowed += work;
        self.unspent += work;
    }

    /// Spends the credit for a write that `covers` allowed.
    pub(crate) fn spend(&mut self, cost: u64) {
        if cost >= self.budgets().shard {
            self.slot_start_us = None;
        } else {
            self.unspent -= cost;
            self.in_flight += cost;
        }
    }

    /// Records the completion of any write. Writes complete roughly in order, so it hardly matters
    /// which of them used credit.
    pub(crate) fn on_completed(&mut self, cost: u64) {
        self.in_flight = self.in_flight.saturating_sub(cost);
    }

    /// Returns whether a loan waits to be collected. The shard must do so even if its writer is
    /// gone, because the others cannot use that credit meanwhile.
    pub(crate) fn has_loan(&self) -> bool {
        self.is_queued && self.request.granted.load(SeqCst) > 0
    }

    /// Returns false if there is no loan.
    pub(crate) fn collect_loan(&mut self) -> bool {
        let has_loan = self.has_loan();
        if has_loan {
            self.is_queued = false;
            self.add(self.request.granted.swap(0, SeqCst));
        }
        has_loan
    }

    /// Returns all credit that is not in flight to the pool.
    pub(crate) fn return_unused(&mut self) {
        if self.borrowed > self.in_flight {
            self.pool
                .repay(self.borrowed - self.in_flight, &mut self.served);
            self.borrowed = self.in_flight;
            self.unspent = 0;
        }
    }

    /// Returns another shard to which this one has passed credit.
    pub(crate) fn next_to_wake(&mut self) -> Option<u16> {
        let mut served = std::iter::from_fn(|| self.served.pop());
        served.find(|shard| {
            *shard != self.request.shard && !falconer_wire::mutant!(CreditWaitsForTimer)
        })
    }

    pub(crate) fn in_flight(&self) -> u64 {
        self.in_flight
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COST: u64 = ORDERED_WORK_MAX - 1;

    fn accounts(pool: &Arc<CreditPool>) -> [CreditAccount; 16] {
        std::array::from_fn(|shard| CreditAccount::new(pool.clone(), shard as u16))
    }

    fn iterate(shard: &mut CreditAccount, cost: u64) -> bool {
        shard.collect_loan();
        let writes = shard.covers(cost, 0);
        if writes {
            shard.spend(cost);
        }
        shard.return_unused();
        writes
    }

    #[test]
    fn busy_shards_get_equal_shares_of_the_pool() {
        let pool = Arc::<CreditPool>::default();
        let mut shards = accounts(&pool);
        let mut written = [0; 16];
        let mut in_flight = VecDeque::new();
        for _ in 0..3200 {
            in_flight.extend((0..16).filter(|k| iterate(&mut shards[*k], COST)));
            assert!(in_flight.len() as u64 * COST < LENT_WORK_MAX + COST);
            if let Some(k) = in_flight.pop_front() {
                shards[k].on_completed(COST);
                written[k] += 1;
            }
        }
        assert!(
            written.iter().all(|count| (190..=210).contains(count)),
            "{written:?}"
        );
        // The writers disconnect while their shards are queued.
        for k in in_flight {
            shards[k].on_completed(COST);
        }
        for k in (0..16).cycle().take(16 * 17) {
            shards[k].collect_loan();
            shards[k].return_unused();
        }
        assert!(shards.iter().all(|shard| !shard.is_queued) && pool.lent.load(Relaxed) == 0);
    }

    #[test]
    fn the_end_of_a_burst_serves_the_whole_queue_at_once() {
        const SMALLER_COST: u64 = 100_000;
        let pool = Arc::<CreditPool>::default();
        let [mut bursting, mut newcomer, mut waiting @ ..] = accounts(&pool);
        assert!(iterate(&mut bursting, COST) && iterate(&mut bursting, COST));
        assert!(
            waiting
                .iter_mut()
                .all(|shard| !iterate(shard, SMALLER_COST))
        );

        bursting.on_completed(2 * COST);
        bursting.return_unused();
        let mut woken: Vec<u16> = std::iter::from_fn(|| bursting.next_to_wake()).collect();
        woken.sort_unstable();
        assert_eq!(woken, Vec::from_iter(2..16));
        assert!(
            iterate(&mut newcomer, SMALLER_COST),
            "nobody waits for a shard that is slow to wake"
        );
        assert!(waiting.iter_mut().all(|shard| iterate(shard, SMALLER_COST)));
    }
}
