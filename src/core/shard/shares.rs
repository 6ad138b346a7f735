//! Fair scheduling of the budgets that a shard's connections share: loop iteration time, pipeline time and memory.
//!
//! `cost::may_take` is the admission rule. Waiting connections resume in FIFO order, on a budget separate from that of newly arrived
//! requests, so that neither group starves the other. If memory stays over its limit, the connection that holds the most is closed.

use super::Shard;
use super::conn::{ClientConn, ConnPhase, SubmittedRequest};
use super::credit::{CreditAccount, CreditPool};
use super::notices::ClientLimit;
use super::rates::RateLimiter;
use crate::conn_id::ConnId;
use crate::cost::{self, may_take};
use falconer_wire::limits::{ORDERED_WORK_MAX, SMALL_SHARE, SUBMITS_BYTES_MAX, TURN_WORK_MAX};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// How long memory may stay over its limit before the largest connections are closed.
const MEMORY_GRACE_MS: u64 = 1000;

/// Maximum number of waiting connections retried per loop iteration.
const RESUMED_PER_ITERATION: usize = 256;

/// Work below `SMALL_SHARE / OVERDUE_MAX` is admitted however long the iteration has run.
pub(super) const OVERDUE_MAX: u64 = 8;

/// The reason a request is delayed. It has had no effect and is retried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WaitReason {
    /// Until the next loop iteration, or until there is capacity.
    Iteration,
    /// Waits until this time, in ms.
    Until(u64),
    /// Until fewer handshakes are in the pipeline. Resumed sessions go before new ones.
    Handshake { is_new: bool },
}

/// Budget usage and the queues of waiting connections.
#[derive(Default)]
pub(super) struct Scheduler {
    /// Number of scheduling rounds. Each starts with a fresh time budget.
    round: u64,
    pub turn_work: u64,
    /// Cost of the writes in the pipeline.
    ordered_work: u64,
    /// The part of `ordered_work` from closed connections: estimated completion time in ns, and cost.
    orphaned: VecDeque<(u64, u64)>,
    credit: CreditAccount,
    waiting: VecDeque<ConnId>,
    /// Waiting handshakes that resume a session, and those that create one.
    resume_handshakes: VecDeque<ConnId>,
    new_handshakes: VecDeque<ConnId>,
    later: BTreeSet<(u64, ConnId)>,
    memory_short_since_ms: Option<u64>,
    /// Number of node changes that this shard has applied.
    pub changes: u64,
    /// Number of writes that did more work than they were charged for.
    undercharged: u64,
}

/// Returns whether a write fits the pipeline budget that every connection is guaranteed.
fn is_small(conn: &ClientConn, price: u64) -> bool {
    conn.ordered_work + price <= SMALL_SHARE
}

impl Scheduler {
    pub fn new(pool: Arc<CreditPool>) -> Scheduler {
        Scheduler { credit: CreditAccount::new(pool), ..Scheduler::default() }
    }

    fn done(&mut self, work: u64) {
        self.ordered_work -= work;
        self.credit.done(work);
    }

    fn begin_round(&mut self) {
        self.round += 1;
        self.turn_work = 0;
    }

    /// Moves connections whose delay has ended to the waiting queue.
    fn wake(&mut self, now_ms: u64) {
        while let Some((at_ms, id)) = self.later.first().copied().filter(|(at_ms, _)| *at_ms <= now_ms) {
            self.later.remove(&(at_ms, id));
            self.waiting.push_back(id);
        }
    }

    /// Keeps accounting for the in-flight work of a closed connection until its estimated completion.
    fn orphan(&mut self, work: u64, now_ms: u64) {
        let from_ns = self.orphaned.back().map_or(0, |(until_ns, _)| *until_ns).max(now_ms * 1_000_000);
        self.orphaned.push_back((from_ns + work, work));
    }

    fn release_orphaned(&mut self, now_ms: u64) {
        while let Some((_, work)) = self.orphaned.pop_front_if(|(until_ns, _)| *until_ns <= now_ms * 1_000_000) {
            self.done(work);
        }
    }
}

impl Shard {
    pub(super) fn begin_scheduling(&mut self) {
        self.scheduler.begin_round();
        self.scheduler.release_orphaned(self.now_ms);
    }

    /// Charges completed work to the connection.
    pub(super) fn charge(&mut self, conn: &mut ClientConn, work: u64) {
        (conn.turn_work, conn.round) = (self.turn_work_of(conn) + work, self.scheduler.round);
        self.scheduler.turn_work += work;
    }

    fn turn_work_of(&self, conn: &ClientConn) -> u64 {
        if conn.round == self.scheduler.round { conn.turn_work } else { 0 }
    }

    /// Returns whether there is time to serve a local request now, and memory for its response.
    pub(super) fn may_serve(&self, conn: &ClientConn, frame: &[u8]) -> bool {
        let bounds = &self.config.bounds;
        let (turn, queued) = (self.scheduler.turn_work, self.stats.queued_bytes + conn.queued() as u64);
        if turn < TURN_WORK_MAX && queued < bounds.queued_bytes_max as u64 {
            return true;
        }
        if !self.may_decode(frame) {
            return false;
        }
        let price = cost::held_reply_bytes(&self.state, conn.session, frame, 0) as u64;
        self.has_time(conn, price) && may_take(queued, bounds.queued_bytes_max as u64, conn.queued() as u64, price)
    }

    /// Returns whether this iteration has time for `price` more work of the connection. The guaranteed budget shrinks as the iteration
    /// overruns, because the budgets of many connections add up.
    pub(super) fn has_time(&self, conn: &ClientConn, price: u64) -> bool {
        let overdue = (self.scheduler.turn_work / TURN_WORK_MAX).min(OVERDUE_MAX);
        may_take(self.scheduler.turn_work, TURN_WORK_MAX, overdue * self.turn_work_of(conn), overdue * price)
    }

    /// Returns whether this iteration has time to decode a request and compute its cost.
    pub(super) fn may_decode(&self, frame: &[u8]) -> bool {
        may_take(self.scheduler.turn_work, TURN_WORK_MAX, 0, frame.len() as u64)
    }

    /// Returns whether the pipeline has capacity for a write of this cost.
    pub(super) fn may_order(&mut self, conn: &ClientConn, price: u64) -> bool {
        is_small(conn, price) || self.scheduler.ordered_work < ORDERED_WORK_MAX && self.scheduler.credit.covers(price, self.now_us)
    }

    /// Like `may_order`, but also spends the credit.
    pub(super) fn pay(&mut self, conn: &ClientConn, price: u64) -> bool {
        let may = self.may_order(conn, price);
        if may && !is_small(conn, price) {
            self.scheduler.credit.spend(price);
        }
        may
    }

    pub(super) fn ordered(&mut self, conn: &mut ClientConn, price: u64) {
        conn.ordered_work += price;
        self.scheduler.ordered_work += price;
    }

    /// Returns whether this shard has writes in the pipeline.
    pub fn has_writes_under_way(&self) -> bool {
        self.scheduler.ordered_work > 0
    }

    /// Releases the budget of a completed write.
    pub(super) fn done(&mut self, conn: &mut ClientConn, price: u64) {
        conn.ordered_work -= price;
        self.scheduler.done(price);
    }

    /// Checks that a write was charged for the `nodes` it changed. Nodes created after its cost was computed were charged to their
    /// creators.
    pub(super) fn check_charged_cost(&mut self, submitted: &SubmittedRequest, nodes: usize) {
        let paid = submitted.price / cost::NODE + (self.scheduler.changes - submitted.changes_before);
        self.scheduler.undercharged += u64::from(nodes as u64 > paid);
    }

    /// Panics unless every write was charged for its work and the shard's totals equal the sums over its connections. For the simulator,
    /// fuzz targets and tests.
    pub fn check_accounts(&self) {
        let sum = |of: fn(&ClientConn) -> u64| self.conns().map(of).sum::<u64>();
        let orphaned: u64 = self.scheduler.orphaned.iter().map(|(_, work)| work).sum();
        assert_eq!(self.scheduler.ordered_work, sum(|conn| conn.ordered_work) + orphaned, "total cost of writes in the pipeline");
        assert!(self.scheduler.credit.under_way() <= self.scheduler.ordered_work, "credit is still held for completed writes");
        assert_eq!(self.stats.queued_bytes, sum(|conn| conn.queued() as u64), "total queued bytes");
        assert_eq!(self.scheduler.undercharged, 0, "writes did more work than they were charged for");
    }

    /// Transfers the in-flight work of a closing connection to the shard.
    pub(super) fn orphan(&mut self, conn: &ClientConn) {
        if conn.ordered_work > 0 {
            self.scheduler.orphan(conn.ordered_work, self.now_ms);
        }
    }

    // ---- rate limits

    /// Replaces the rate limits.
    pub fn set_rates(&mut self, rates: Arc<RateLimiter>) {
        self.rates = rates;
    }

    /// Delays the request if its client exceeds a rate limit.
    pub(super) fn enforce_rate_limit(&mut self, conn: &mut ClientConn, frame: &[u8]) -> Result<(), WaitReason> {
        if self.rates.is_empty() || conn.rated {
            return Ok(());
        }
        let rates = self.rates.clone();
        rates.take(&conn.ids, frame, self.now_ms).map_err(|(until_ms, rate)| {
            self.log_limit(ClientLimit::Rate, conn.peer, || format!("throttling connection: rate limit of {} exceeded", rate.whose));
            WaitReason::Until(until_ms)
        })?;
        conn.rated = true;
        Ok(())
    }

    // ---- waiting connections

    /// Queues a connection whose next request must wait.
    pub(super) fn wait(&mut self, conn: &mut ClientConn, wait: WaitReason) {
        if !std::mem::replace(&mut conn.waits, true) {
            match wait {
                WaitReason::Iteration => self.scheduler.waiting.push_back(conn.id),
                WaitReason::Until(at_ms) => drop(self.scheduler.later.insert((at_ms, conn.id))),
                WaitReason::Handshake { is_new: false } => self.scheduler.resume_handshakes.push_back(conn.id),
                WaitReason::Handshake { is_new: true } => self.scheduler.new_handshakes.push_back(conn.id),
            }
        }
    }

    /// Resumes waiting connections within this iteration's budget. Call after moving submits into the ring.
    pub fn resume(&mut self) {
        self.dismiss();
        self.scheduler.wake(self.now_ms);
        self.resume_handshakes();
        if self.has_arrears() {
            self.scheduler.begin_round();
            self.deliver_backlog();
        }
        self.scheduler.credit.claim();
        self.resume_waiting();
        self.scheduler.credit.settle();
    }

    fn resume_waiting(&mut self) {
        if self.scheduler.waiting.is_empty() {
            return;
        }
        self.scheduler.begin_round();
        for _ in 0..self.scheduler.waiting.len().min(RESUMED_PER_ITERATION) {
            if self.scheduler.turn_work >= TURN_WORK_MAX || self.submits.len() >= SUBMITS_BYTES_MAX {
                return;
            }
            let id = self.scheduler.waiting.pop_front().expect("counted");
            self.run_again(id);
        }
    }

    fn run_again(&mut self, id: ConnId) {
        self.with_conn(id, |replica, conn| {
            conn.waits = false;
            replica.run(conn);
        });
    }

    /// Resumes as many handshakes as fit. The rest cost nothing until one completes.
    fn resume_handshakes(&mut self) {
        while self.submits.len() < SUBMITS_BYTES_MAX
            && let Some(id) = self.next_handshake()
        {
            self.run_again(id);
        }
    }

    fn next_handshake(&mut self) -> Option<ConnId> {
        let returning = if self.may_attach(false) { self.scheduler.resume_handshakes.pop_front() } else { None };
        returning.or_else(|| if self.may_attach(true) { self.scheduler.new_handshakes.pop_front() } else { None })
    }

    /// Returns whether connections are waiting for capacity.
    pub fn is_stalled(&self) -> bool {
        !self.scheduler.waiting.is_empty()
    }

    /// Returns whether work remains that did not fit in this loop iteration.
    pub fn has_more(&self) -> bool {
        let has_events = self.watches.arrears_bytes() > 0 || !self.delivery.unmatched.is_empty() || !self.event_flush_queue.is_empty();
        self.is_stalled() && self.scheduler.turn_work >= TURN_WORK_MAX || !self.departed.is_empty() || has_events
    }

    /// Returns the time in ms at which the shard must next wake up for a delayed connection or for credit.
    pub fn wake_ms(&self) -> Option<u64> {
        let Scheduler { later, credit, orphaned, .. } = &self.scheduler;
        // Other shards may be waiting for its credit.
        let is_needed = credit.is_in_line() || credit.under_way() > 0 && !orphaned.is_empty();
        if is_needed { Some(self.now_ms + 1) } else { later.first().map(|(at_ms, _)| *at_ms) }
    }

    /// Touches the sessions of waiting connections, whose pings may be queued behind the delayed request.
    pub(super) fn touch_waiting(&mut self) {
        let later = self.scheduler.later.iter().map(|(_, id)| *id);
        let ids: Vec<ConnId> = self.scheduler.waiting.iter().copied().chain(later).chain(self.long_reads.waiting_conns()).collect();
        for id in ids {
            self.with_conn(id, |replica, conn| {
                if conn.phase == ConnPhase::Open {
                    replica.touch(conn);
                }
            });
        }
    }

    // ---- memory

    /// Enforces the shared limit on partially received requests by closing the connection with the largest.
    pub(super) fn bound_unparsed(&mut self, conn: &mut ClientConn) {
        let all = self.stats.unparsed_bytes + conn.unparsed() as u64;
        let most = self.config.bounds.unparsed_bytes_max;
        if all <= most as u64 || conn.unparsed() as u64 <= SMALL_SHARE || conn.paused {
            return;
        }
        let close = |replica: &mut Shard, conn: &mut ClientConn| {
            replica.stats.partial_requests_closed += 1;
            let own = conn.unparsed();
            replica.log_limit(ClientLimit::Unparsed, conn.peer, || {
                format!("closing connection: partial request of {own} bytes; the total of {all} exceeds unparsed_bytes_max ({most})")
            });
            replica.close(conn);
        };
        match self.largest(ClientConn::unparsed).filter(|(bytes, _)| *bytes > conn.unparsed()) {
            Some((_, id)) => self.with_conn(id, close),
            None => close(self, conn),
        }
    }

    /// Enforces the shared limit on unread responses. If it stays exceeded for `MEMORY_GRACE_MS`, closes the largest connections.
    pub(super) fn bound_queued(&mut self) {
        let most = self.config.bounds.queued_bytes_max as u64;
        let mut all = self.stats.queued_bytes;
        if all < most {
            self.scheduler.memory_short_since_ms = None;
            return;
        }
        if self.now_ms - *self.scheduler.memory_short_since_ms.get_or_insert(self.now_ms) < MEMORY_GRACE_MS {
            return;
        }
        self.scheduler.memory_short_since_ms = None;
        while all > most / 8 * 7
            && let Some((own, id)) = self.largest(ClientConn::queued).filter(|(own, _)| *own as u64 > SMALL_SHARE)
        {
            all -= own as u64;
            self.stats.readers_closed += 1;
            self.with_conn(id, |replica, conn| {
                replica.log_limit(ClientLimit::Queued, conn.peer, || {
                    format!("closing connection: {own} bytes unread; the total exceeds queued_bytes_max ({most})")
                });
                replica.close(conn);
            });
        }
    }

    /// Returns the connection that holds the most bytes, in linear time.
    fn largest(&self, bytes: fn(&ClientConn) -> usize) -> Option<(usize, ConnId)> {
        self.conns().filter(|conn| conn.phase != ConnPhase::Closing).map(|conn| (bytes(conn), conn.id)).max()
    }
}
