//! What the connections of a shard have in common, and who has to wait for it: the time of a turn, the time of the pipeline,
//! and memory. `work::may_take` is the rule. Who waits goes on in the order in which they came, counted apart from those who
//! have just sent something, so that neither keep the others from their turn.
//! Refuses to let memory stay short: when it does, the connection that holds most of it has to go.

use super::super::conn::{Conn, Phase, Submitted};
use super::super::message::ConnId;
use super::super::rates::Rates;
use super::super::work::{self, may_take};
use super::Replica;
use super::credit::{Credit, CreditPool};
use super::notices::Limit;
use crate::limits::{ORDERED_WORK_MAX, SMALL_SHARE, SUBMITS_BYTES_MAX, TURN_WORK_MAX};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// When memory has been short for longer, who holds most of it is closed; then again after as long.
const SHORT_MS: u64 = 1000;

/// Connections that are asked in one turn whether they can go on now.
const RESUMED_PER_TURN: usize = 256;

/// What is this many times smaller than a small share is done however long the turn has been.
pub(super) const OVERDUE_MAX: u64 = 8;

/// Why a request is not executed now. Nothing has happened then, and it comes again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wait {
    /// For the next turn, or for room.
    Turn,
    /// Until this time, in ms.
    Until(u64),
    /// Until fewer handshakes are with the pipeline. New sessions come after those that are taken up again.
    Handshake { is_new: bool },
}

/// What is taken of the common goods, and who waits.
#[derive(Default)]
pub(super) struct Shares {
    /// Counts stretches of work: each begins with nothing taken.
    round: u64,
    pub turn_work: u64,
    /// Of writes that are with the pipeline.
    ordered_work: u64,
    /// The part of it whose connections are gone: until when it is done (in ns), and how much it is.
    orphaned: VecDeque<(u64, u64)>,
    credit: Credit,
    waiting: VecDeque<ConnId>,
    /// Handshakes with a session to take up again, and without.
    returning: VecDeque<ConnId>,
    founding: VecDeque<ConnId>,
    later: BTreeSet<(u64, ConnId)>,
    memory_short_since_ms: Option<u64>,
    /// Changes of nodes that this shard has passed.
    pub changes: u64,
    /// Writes that have done more than they were charged for.
    undercharged: u64,
}

/// Whether a write stays within what its connection may always have with the pipeline.
fn is_small(conn: &Conn, price: u64) -> bool {
    conn.ordered_work + price <= SMALL_SHARE
}

impl Shares {
    pub fn new(pool: Arc<CreditPool>) -> Shares {
        Shares { credit: Credit::new(pool), ..Shares::default() }
    }

    fn done(&mut self, work: u64) {
        self.ordered_work -= work;
        self.credit.done(work);
    }

    fn begin_round(&mut self) {
        self.round += 1;
        self.turn_work = 0;
    }

    /// Those who are due join those who wait for their turn.
    fn wake(&mut self, now_ms: u64) {
        while let Some((at_ms, id)) = self.later.first().copied().filter(|(at_ms, _)| *at_ms <= now_ms) {
            self.later.remove(&(at_ms, id));
            self.waiting.push_back(id);
        }
    }

    /// Work of a connection that is gone still has to be done.
    fn orphan(&mut self, work: u64, now_ms: u64) {
        let from_ns = self.orphaned.back().map_or(0, |(until_ns, _)| *until_ns).max(now_ms * 1_000_000);
        self.orphaned.push_back((from_ns + work, work));
    }

    fn settle_orphaned(&mut self, now_ms: u64) {
        while let Some((_, work)) = self.orphaned.pop_front_if(|(until_ns, _)| *until_ns <= now_ms * 1_000_000) {
            self.done(work);
        }
    }
}

impl Replica {
    pub(super) fn begin_shares(&mut self) {
        self.shares.begin_round();
        self.shares.settle_orphaned(self.now_ms);
    }

    /// Counts work that was done for the connection.
    pub(super) fn charge(&mut self, conn: &mut Conn, work: u64) {
        (conn.turn_work, conn.round) = (self.turn_work_of(conn) + work, self.shares.round);
        self.shares.turn_work += work;
    }

    fn turn_work_of(&self, conn: &Conn) -> u64 {
        if conn.round == self.shares.round { conn.turn_work } else { 0 }
    }

    /// Whether what is answered here may be answered now: there is time for it, and memory for its reply.
    pub(super) fn may_answer(&self, conn: &Conn, frame: &[u8]) -> bool {
        let bounds = &self.config.bounds;
        let (turn, queued) = (self.shares.turn_work, self.figures.queued_bytes + conn.queued() as u64);
        if turn < TURN_WORK_MAX && queued < bounds.queued_bytes_max as u64 {
            return true;
        }
        if !self.may_decode(frame) {
            return false;
        }
        let price = work::held_reply_bytes(&self.state, conn.session, frame, 0) as u64;
        self.has_time(conn, price) && may_take(queued, bounds.queued_bytes_max as u64, conn.queued() as u64, price)
    }

    /// Whether this turn has time for so much more of the connection's. The longer it is overdue the less counts as small: the small shares of
    /// a crowd add up.
    pub(super) fn has_time(&self, conn: &Conn, price: u64) -> bool {
        let overdue = (self.shares.turn_work / TURN_WORK_MAX).min(OVERDUE_MAX);
        may_take(self.shares.turn_work, TURN_WORK_MAX, overdue * self.turn_work_of(conn), overdue * price)
    }

    /// Whether this turn has time to find the price of a request.
    pub(super) fn may_decode(&self, frame: &[u8]) -> bool {
        may_take(self.shares.turn_work, TURN_WORK_MAX, 0, frame.len() as u64)
    }

    /// Whether the pipeline has time for a write of this price.
    pub(super) fn may_order(&mut self, conn: &Conn, price: u64) -> bool {
        is_small(conn, price) || self.shares.ordered_work < ORDERED_WORK_MAX && self.shares.credit.covers(price, self.now_us)
    }

    /// The same, and if so the write takes that time.
    pub(super) fn pay(&mut self, conn: &Conn, price: u64) -> bool {
        let may = self.may_order(conn, price);
        if may && !is_small(conn, price) {
            self.shares.credit.spend(price);
        }
        may
    }

    pub(super) fn ordered(&mut self, conn: &mut Conn, price: u64) {
        conn.ordered_work += price;
        self.shares.ordered_work += price;
    }

    /// Whether the pipeline has any of this shard's.
    pub fn has_writes_under_way(&self) -> bool {
        self.shares.ordered_work > 0
    }

    /// A write has come back.
    pub(super) fn done(&mut self, conn: &mut Conn, price: u64) {
        conn.ordered_work -= price;
        self.shares.done(price);
    }

    /// A write has changed so many nodes. Those that have come since its price was found were paid for by whoever made them.
    pub(super) fn compare_with_price(&mut self, submitted: &Submitted, nodes: usize) {
        let paid = submitted.price / work::NODE + (self.shares.changes - submitted.changes_before);
        self.shares.undercharged += u64::from(nodes as u64 > paid);
    }

    /// For the simulator, fuzz targets and tests: panics unless every write was charged for what it did, and what is counted for all is
    /// what is counted for each.
    pub fn check_accounts(&self) {
        let sum = |of: fn(&Conn) -> u64| self.conns().map(of).sum::<u64>();
        let orphaned: u64 = self.shares.orphaned.iter().map(|(_, work)| work).sum();
        assert_eq!(self.shares.ordered_work, sum(|conn| conn.ordered_work) + orphaned, "work that is with the pipeline");
        assert!(self.shares.credit.under_way() <= self.shares.ordered_work, "credit for work that is done");
        assert_eq!(self.figures.queued_bytes, sum(|conn| conn.queued() as u64), "bytes that are queued");
        assert_eq!(self.shares.undercharged, 0, "writes that have done more than they were charged for");
    }

    /// The connection will not hear of its writes any more.
    pub(super) fn orphan(&mut self, conn: &Conn) {
        if conn.ordered_work > 0 {
            self.shares.orphan(conn.ordered_work, self.now_ms);
        }
    }

    // ---- rates

    /// From now on these hold.
    pub fn set_rates(&mut self, rates: Arc<Rates>) {
        self.rates = rates;
    }

    /// Who is over a rate waits.
    pub(super) fn keep_rate(&mut self, conn: &mut Conn, frame: &[u8]) -> Result<(), Wait> {
        if self.rates.is_empty() || conn.rated {
            return Ok(());
        }
        let rates = self.rates.clone();
        rates.take(&conn.ids, frame, self.now_ms).map_err(|(until_ms, rate)| {
            self.notice(Limit::Rate, conn.peer, || format!("waits, over the rate of {}", rate.whose));
            Wait::Until(until_ms)
        })?;
        conn.rated = true;
        Ok(())
    }

    // ---- who waits

    /// The connection's next request has to wait.
    pub(super) fn wait(&mut self, conn: &mut Conn, wait: Wait) {
        if !std::mem::replace(&mut conn.waits, true) {
            match wait {
                Wait::Turn => self.shares.waiting.push_back(conn.id),
                Wait::Until(at_ms) => drop(self.shares.later.insert((at_ms, conn.id))),
                Wait::Handshake { is_new: false } => self.shares.returning.push_back(conn.id),
                Wait::Handshake { is_new: true } => self.shares.founding.push_back(conn.id),
            }
        }
    }

    /// Continues connections that had to wait, as far as there is time in this turn. Call after moving submits into the ring.
    pub fn resume(&mut self) {
        self.dismiss();
        self.shares.wake(self.now_ms);
        self.resume_handshakes();
        if self.has_arrears() {
            self.shares.begin_round();
            self.deliver_arrears();
        }
        self.shares.credit.claim();
        self.resume_waiting();
        self.shares.credit.settle();
    }

    fn resume_waiting(&mut self) {
        if self.shares.waiting.is_empty() {
            return;
        }
        self.shares.begin_round();
        for _ in 0..self.shares.waiting.len().min(RESUMED_PER_TURN) {
            if self.shares.turn_work >= TURN_WORK_MAX || self.submits.len() >= SUBMITS_BYTES_MAX {
                return;
            }
            let id = self.shares.waiting.pop_front().expect("counted");
            self.run_again(id);
        }
    }

    fn run_again(&mut self, id: ConnId) {
        self.with_conn(id, |replica, conn| {
            conn.waits = false;
            replica.run(conn);
        });
    }

    /// As many as have room now. The others cost nothing until a handshake ends.
    fn resume_handshakes(&mut self) {
        while self.submits.len() < SUBMITS_BYTES_MAX
            && let Some(id) = self.next_handshake()
        {
            self.run_again(id);
        }
    }

    fn next_handshake(&mut self) -> Option<ConnId> {
        let returning = if self.may_attach(false) { self.shares.returning.pop_front() } else { None };
        returning.or_else(|| if self.may_attach(true) { self.shares.founding.pop_front() } else { None })
    }

    /// Whether connections wait for room.
    pub fn is_stalled(&self) -> bool {
        !self.shares.waiting.is_empty()
    }

    /// Whether there is something left to do for which this turn had no time.
    pub fn has_more(&self) -> bool {
        let has_events = self.watches.arrears_bytes() > 0 || !self.delivery.unmatched.is_empty() || !self.hearing.is_empty();
        self.is_stalled() && self.shares.turn_work >= TURN_WORK_MAX || !self.departed.is_empty() || has_events
    }

    /// When somebody who has to wait until then goes on, in ms.
    pub fn wake_ms(&self) -> Option<u64> {
        let Shares { later, credit, orphaned, .. } = &self.shares;
        // Other shards may be waiting for its credit.
        let is_needed = credit.is_in_line() || credit.under_way() > 0 && !orphaned.is_empty();
        if is_needed { Some(self.now_ms + 1) } else { later.first().map(|(at_ms, _)| *at_ms) }
    }

    /// Who waits here is alive as far as anybody knows: its signs of life may stand behind what waits.
    pub(super) fn touch_waiting(&mut self) {
        let later = self.shares.later.iter().map(|(_, id)| *id);
        let ids: Vec<ConnId> = self.shares.waiting.iter().copied().chain(later).chain(self.long_reads.askers()).collect();
        for id in ids {
            self.with_conn(id, |replica, conn| {
                if conn.phase == Phase::Open {
                    replica.touch(conn);
                }
            });
        }
    }

    // ---- memory

    /// Long requests that do not come to their end have a budget in common: beyond it the longest has to go.
    pub(super) fn bound_unparsed(&mut self, conn: &mut Conn) {
        let all = self.figures.unparsed_bytes + conn.unparsed() as u64;
        let most = self.config.bounds.unparsed_bytes_max;
        if all <= most as u64 || conn.unparsed() as u64 <= SMALL_SHARE || conn.paused {
            return;
        }
        let close = |replica: &mut Replica, conn: &mut Conn| {
            replica.figures.partial_requests_closed += 1;
            let own = conn.unparsed();
            replica.notice(Limit::Unparsed, conn.peer, || {
                format!("has {own} bytes of an unfinished request, closed: all have {all}, beyond unparsed_bytes_max ({most})")
            });
            replica.close(conn);
        };
        match self.largest(Conn::unparsed).filter(|(bytes, _)| *bytes > conn.unparsed()) {
            Some((_, id)) => self.with_conn(id, close),
            None => close(self, conn),
        }
    }

    /// Replies that are not read have one, too. Others wait for it, but not for long.
    pub(super) fn bound_queued(&mut self) {
        let most = self.config.bounds.queued_bytes_max as u64;
        let mut all = self.figures.queued_bytes;
        if all < most {
            self.shares.memory_short_since_ms = None;
            return;
        }
        if self.now_ms - *self.shares.memory_short_since_ms.get_or_insert(self.now_ms) < SHORT_MS {
            return;
        }
        self.shares.memory_short_since_ms = None;
        while all > most / 8 * 7
            && let Some((own, id)) = self.largest(Conn::queued).filter(|(own, _)| *own as u64 > SMALL_SHARE)
        {
            all -= own as u64;
            self.figures.readers_closed += 1;
            self.with_conn(id, |replica, conn| {
                replica.notice(Limit::Queued, conn.peer, || {
                    format!("has not read {own} bytes, closed: all together are beyond queued_bytes_max ({most})")
                });
                replica.close(conn);
            });
        }
    }

    /// Who holds most. Looks at all connections.
    fn largest(&self, bytes: fn(&Conn) -> usize) -> Option<(usize, ConnId)> {
        self.conns().filter(|conn| conn.phase != Phase::Closing).map(|conn| (bytes(conn), conn.id)).max()
    }
}
