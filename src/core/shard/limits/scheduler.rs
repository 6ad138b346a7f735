//! Fair scheduling of the time budgets that a shard's connections share: that of a loop iteration,
//! and that of the pipeline.
//!
//! `cost::may_take` is the admission rule. Waiting connections resume in FIFO order, in a round
//! with a budget separate from that of newly arrived requests, so that neither group starves the
//! other.

use crate::conn_id::ConnId;
use crate::cost::{self, may_take};
use crate::shard::connection::conn::{ClientConn, SubmittedRequest};
use crate::shard::connection::connection_table::ConnectionTable;
use crate::shard::write::credit::{CreditAccount, CreditPool};
use falconer_wire::limits::{SMALL_SHARE, TURN_WORK_MAX};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// Maximum number of waiting connections retried per loop iteration.
const RESUMED_PER_ITERATION: usize = 256;

/// The work after which a connection with much output yields to those that wait.
const YIELD_WORK: u64 = TURN_WORK_MAX / 8;

/// Work below `SMALL_SHARE / OVERDUE_MAX` is admitted however long the iteration has run.
pub(crate) const OVERDUE_MAX: u64 = 8;

/// The guaranteed budgets of many connections can keep the pipeline full. A larger write then needs
/// only credit, once it has waited this long.
const STARVED_US: u64 = 100_000;

/// The reason a request is delayed. It has had no effect and is retried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WaitReason {
    /// Until the next loop iteration, or until there is capacity.
    Iteration,
    /// Until this time, in ms.
    Until(u64),
    /// Until fewer handshakes are in the pipeline. Resumed sessions go before new ones.
    Handshake { is_new: bool },
    /// Until the connection's watch replay has finished, which then resumes it.
    Replay,
}

/// Budget usage and the queues of waiting connections. A waiting connection is in exactly one
/// queue.
#[derive(Default)]
pub(crate) struct Scheduler {
    /// Number of rounds, and the work done in the current one.
    round: u64,
    round_work: u64,
    /// Cost of the writes in the pipeline.
    pipeline_work: u64,
    /// The part of `pipeline_work` from closed connections: estimated completion time in ns, and
    /// cost.
    orphaned: VecDeque<(u64, u64)>,
    credit: CreditAccount,
    /// The waiting connections share a loan in this round.
    has_collected_loan: bool,
    waiting: VecDeque<ConnId>,
    /// Waiting handshakes that resume a session, and those that create one.
    handshakes: [VecDeque<ConnId>; 2],
    delayed: BTreeSet<(u64, ConnId)>,
    /// Number of node changes that this shard has applied.
    changes: u64,
    /// Number of writes that did more work than they were charged for.
    undercharged: u64,
}

/// Notes that a write finds the pipeline full. Returns whether it has done so for too long, while
/// its connection had nothing in flight.
fn is_starved(conn: &mut ClientConn, now_us: u64) -> bool {
    conn.schedule.ordered_work() == 0 && now_us >= conn.schedule.on_blocked(now_us) + STARVED_US
}

impl Scheduler {
    pub(crate) fn new(pool: Arc<CreditPool>, shard: u16) -> Scheduler {
        Scheduler {
            credit: CreditAccount::new(pool, shard),
            ..Scheduler::default()
        }
    }

    // ---- time on the shard

    pub(crate) fn begin_iteration(&mut self, now_ms: u64) {
        self.begin_round();
        while let Some((_, work)) = self
            .orphaned
            .pop_front_if(|(until_ns, _)| *until_ns <= now_ms * 1_000_000)
        {
            self.release(work);
        }
    }

    pub(crate) fn begin_round(&mut self) {
        self.round += 1;
        self.round_work = 0;
    }

    pub(crate) fn round_work(&self) -> u64 {
        self.round_work
    }

    pub(crate) fn is_round_spent(&self) -> bool {
        self.round_work >= TURN_WORK_MAX
    }

    /// Charges completed work to the connection.
    pub(crate) fn charge(&mut self, conn: &mut ClientConn, work: u64) {
        conn.schedule.charge(self.round, work);
        self.charge_shard(work);
    }

    /// Charges completed work that belongs to no connection.
    pub(crate) fn charge_shard(&mut self, work: u64) {
        self.round_work += work;
    }

    /// Returns whether this round has time for `cost` more work of the connection. The guaranteed
    /// budget shrinks as the round overruns, because the budgets of many connections add up.
    pub(crate) fn has_time(&self, conn: &ClientConn, cost: u64) -> bool {
        let overdue = (self.round_work / TURN_WORK_MAX).min(OVERDUE_MAX);
        may_take(
            self.round_work,
            TURN_WORK_MAX,
            overdue * conn.schedule.work_in(self.round),
            overdue * cost,
        )
    }

    /// Returns whether the connection has had its turn in this round, and others wait for theirs.
    pub(crate) fn has_had_turn(&self, conn: &ClientConn) -> bool {
        self.has_waiting()
            && (conn.schedule.work_in(self.round) >= YIELD_WORK
                || conn.schedule.has_sent_long_in(self.round))
    }

    /// Counts the end of a long send as the connection's turn. Its next pipelined request would
    /// otherwise overtake the waiting ones, as if it had just arrived.
    pub(crate) fn on_sent(&self, conn: &mut ClientConn) {
        if conn.output.in_flight() as u64 > SMALL_SHARE {
            conn.schedule.on_long_send(self.round);
        }
    }

    /// Returns whether this round has time to decode a request and compute its cost.
    pub(crate) fn may_decode(&self, frame: &[u8]) -> bool {
        may_take(self.round_work, TURN_WORK_MAX, 0, frame.len() as u64)
    }

    // ---- time in the pipeline

    /// Returns whether a write fits the pipeline budget that every connection is guaranteed.
    fn is_small(&self, conn: &ClientConn, cost: u64) -> bool {
        conn.schedule.ordered_work() + cost <= self.credit.budgets().connection
    }

    /// Returns whether the pipeline has capacity for a write of this cost.
    pub(crate) fn may_submit(&mut self, conn: &mut ClientConn, cost: u64, now_us: u64) -> bool {
        if self.is_small(conn, cost) {
            return true;
        }
        let has_room = self.pipeline_work < self.credit.budgets().shard || is_starved(conn, now_us);
        let may_submit = has_room && self.credit.covers(cost, now_us);
        if !may_submit {
            conn.schedule.on_held_back(now_us);
        }
        may_submit
    }

    /// Like `may_submit`, but also spends the credit.
    pub(crate) fn try_spend(&mut self, conn: &mut ClientConn, cost: u64, now_us: u64) -> bool {
        let is_admitted = self.may_submit(conn, cost, now_us);
        if is_admitted && !self.is_small(conn, cost) {
            self.credit.spend(cost);
        }
        is_admitted
    }

    /// Counts a submitted write. Returns its [`SubmittedRequest::changes_before`].
    pub(crate) fn on_submitted(&mut self, conn: &mut ClientConn, cost: u64, bytes: usize) -> u64 {
        conn.schedule.on_submitted(cost, bytes);
        self.pipeline_work += cost;
        self.changes
    }

    pub(crate) fn on_completed(&mut self, conn: &mut ClientConn, cost: u64) {
        conn.schedule.on_completed(cost);
        self.release(cost);
    }

    fn release(&mut self, work: u64) {
        self.pipeline_work -= work;
        self.credit.on_completed(work);
    }

    /// Takes over the writes of a connection that no longer waits for them, and counts them until
    /// their estimated completion.
    pub(crate) fn orphan_writes(&mut self, conn: &mut ClientConn, now_ms: u64) {
        let work = conn.schedule.forget_writes();
        if work > 0 {
            let from_ns = self
                .orphaned
                .back()
                .map_or(0, |(until_ns, _)| *until_ns)
                .max(now_ms * 1_000_000);
            self.orphaned.push_back((from_ns + work, work));
        }
    }

    pub(crate) fn has_writes_in_flight(&self) -> bool {
        self.pipeline_work > 0
    }

    pub(crate) fn count_changes(&mut self, nodes: usize) {
        self.changes += nodes as u64;
    }

    /// Checks that a write was charged for the `nodes` it changed. Nodes created after its cost was
    /// computed were charged to their creators.
    pub(crate) fn check_charged_cost(&mut self, submitted: &SubmittedRequest, nodes: usize) {
        let charged = submitted.cost / cost::NODE + (self.changes - submitted.changes_before);
        self.undercharged += u64::from(nodes as u64 > charged);
    }

    // ---- waiting connections

    /// Queues a connection whose next request must wait.
    pub(crate) fn wait(&mut self, conn: &mut ClientConn, reason: WaitReason) {
        if reason != WaitReason::Replay && conn.schedule.begin_waiting() {
            match reason {
                WaitReason::Iteration => self.waiting.push_back(conn.id),
                WaitReason::Until(at_ms) => drop(self.delayed.insert((at_ms, conn.id))),
                WaitReason::Handshake { is_new } => {
                    self.handshakes[usize::from(is_new)].push_back(conn.id)
                }
                WaitReason::Replay => unreachable!("a replaying connection is in no queue"),
            }
        }
    }

    /// Moves connections whose delay has ended to the waiting queue.
    pub(crate) fn wake_delayed(&mut self, now_ms: u64) {
        while let Some((at_ms, id)) = self
            .delayed
            .first()
            .copied()
            .filter(|(at_ms, _)| *at_ms <= now_ms)
        {
            self.delayed.remove(&(at_ms, id));
            self.waiting.push_back(id);
        }
    }

    /// Pops the next handshake that `may_attach` admits, given whether its session is new.
    pub(crate) fn pop_handshake(&mut self, may_attach: impl Fn(bool) -> bool) -> Option<ConnId> {
        [false, true]
            .into_iter()
            .filter(|is_new| may_attach(*is_new))
            .find_map(|is_new| self.handshakes[usize::from(is_new)].pop_front())
    }

    /// Collects credit for the waiting connections and starts their round. Returns how many to retry
    /// before [`Scheduler::end_resuming`].
    pub(crate) fn begin_resuming(&mut self) -> usize {
        self.has_collected_loan = self.credit.collect_loan();
        if self.has_waiting() {
            self.begin_round();
        }
        self.waiting.len().min(RESUMED_PER_ITERATION)
    }

    /// Pops the next waiting connection, unless the round's budget is spent.
    pub(crate) fn pop_waiting(&mut self) -> Option<ConnId> {
        if self.is_round_spent() {
            None
        } else {
            self.waiting.pop_front()
        }
    }

    pub(crate) fn end_resuming(&mut self) {
        // A connection that pipelines its writes would otherwise take every loan, because it stays
        // first.
        if self.has_collected_loan && self.has_waiting() {
            self.waiting.rotate_left(1);
        }
        self.credit.return_unused();
    }

    pub(crate) fn has_loan(&self) -> bool {
        self.credit.has_loan()
    }

    /// Returns another shard to which this one has passed credit.
    pub(crate) fn next_to_wake(&mut self) -> Option<u16> {
        self.credit.next_to_wake()
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the connections that wait, except for handshakes.
    pub(crate) fn waiting_conns(&self) -> impl Iterator<Item = ConnId> {
        self.waiting.iter().copied().chain(self.delayed_conns())
    }

    /// Returns the connections that wait until a certain time.
    pub(crate) fn delayed_conns(&self) -> impl Iterator<Item = ConnId> {
        self.delayed.iter().map(|(_, id)| *id)
    }

    /// Returns the time in ms at which the shard must next wake up for a delayed connection or for
    /// credit.
    pub(crate) fn wake_ms(&self, now_ms: u64) -> Option<u64> {
        // No commit returns the credit of a closed connection, and other shards may wait for it.
        let blocks_others = self.credit.in_flight() > 0 && !self.orphaned.is_empty();
        if blocks_others {
            Some(now_ms + 1)
        } else {
            self.delayed.first().map(|(at_ms, _)| *at_ms)
        }
    }

    pub(crate) fn assert_invariants(&self, conns: &ConnectionTable) {
        let orphaned = self.orphaned.iter().map(|(_, work)| *work);
        assert_eq!(
            self.pipeline_work,
            conns
                .iter()
                .map(|conn| conn.schedule.ordered_work())
                .chain(orphaned)
                .sum::<u64>(),
            "cost of writes in flight"
        );
        assert!(
            self.credit.in_flight() <= self.pipeline_work,
            "credit is still held for completed writes"
        );
        assert_eq!(
            self.undercharged, 0,
            "writes did more work than they were charged for"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::limits::ORDERED_WORK_MAX;

    #[test]
    fn small_writes_of_many_connections_do_not_starve_a_larger_one() {
        let conn = || ClientConn::new(ConnId::new(0, 0), ([127, 0, 0, 1], 1).into(), [0; 16], 0);
        let mut scheduler = Scheduler::default();
        for _ in 0..=ORDERED_WORK_MAX / SMALL_SHARE {
            let mut busy = conn();
            assert!(scheduler.try_spend(&mut busy, SMALL_SHARE, 0));
            scheduler.on_submitted(&mut busy, SMALL_SHARE, 0);
        }
        let mut writer = conn();
        assert!(!scheduler.try_spend(&mut writer, 2 * SMALL_SHARE, 0));
        assert!(!scheduler.try_spend(&mut writer, 2 * SMALL_SHARE, STARVED_US - 1));
        assert!(scheduler.try_spend(&mut writer, 2 * SMALL_SHARE, STARVED_US));

        assert_eq!(writer.schedule.held_back_us(), Some(0));
        writer.on_executed();
        assert_eq!(writer.schedule.held_back_us(), None);
    }
}
