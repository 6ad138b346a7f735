//! Starts a worker's operations: on each completion in a closed loop, and on schedule in an open
//! loop.
//!
//! A due operation waits in the backlog until a connection has capacity or its phase ends.

use super::Worker;
use crate::meter::RunPhase;
use crate::operation::OpTiming;
use crate::workload::{NextOperation, Workload};

impl<W: Workload> Worker<W> {
    /// Starts the operations that are due, as far as connection capacity allows.
    pub(super) fn begin_due(&mut self, now_ns: u64) {
        let Some(pace) = &mut self.pace else { return };
        while pace.next_ns() <= now_ns {
            self.meter.record_lag(pace.next_ns(), now_ns);
            self.backlog.push_back(pace.next_ns());
            pace.advance();
        }
        self.spread_backlog(now_ns);
    }

    /// Starts the due operations of a workload with its own schedule.
    pub(super) fn begin_own_due(&mut self, now_ns: u64) {
        self.own_due_ns = None;
        while self.run_phase == RunPhase::Measure && !self.finished {
            match self.workload.next_operation(now_ns) {
                NextOperation::At { due_ns, index } if due_ns <= now_ns => {
                    self.begin(
                        index,
                        OpTiming {
                            due_ns,
                            begun_ns: now_ns,
                        },
                        now_ns,
                    );
                    self.dirty.push(index);
                }
                NextOperation::At { due_ns, .. } => return self.own_due_ns = Some(due_ns),
                NextOperation::AfterResponse => return,
                NextOperation::Finished => self.finished = true,
            }
        }
    }

    pub(super) fn start_load(&mut self, index: usize, now_ns: u64) {
        let mut handle = self.links[index].handle(index, &mut self.meter, now_ns);
        self.workload.start_load(&mut handle);
        self.refill(index, now_ns);
    }

    /// Continues the operations whose pauses are over. The drain waits for no pause.
    pub(super) fn end_pauses(&mut self, now_ns: u64) {
        while let Some((wake_ns, index)) = self.workload.next_wake()
            && (wake_ns <= now_ns || self.run_phase == RunPhase::Drain)
        {
            let mut handle = self.links[index].handle(index, &mut self.meter, now_ns);
            self.workload.wake(&mut handle);
            self.after_replies(index, now_ns);
            self.dirty.push(index);
        }
    }

    /// Distributes the backlog round-robin over the connections with capacity.
    pub(super) fn spread_backlog(&mut self, now_ns: u64) {
        let mut full = 0;
        let active = self.active().min(self.links.len());
        while !self.backlog.is_empty() && full < active && !self.finished {
            let index = self.next_link;
            self.next_link = (index + 1) % active;
            if !self.has_capacity(index) {
                full += 1;
                continue;
            }
            full = 0;
            let due_ns = self.backlog.pop_front().expect("the backlog is not empty");
            self.begin(
                index,
                OpTiming {
                    due_ns,
                    begun_ns: now_ns,
                },
                now_ns,
            );
            self.dirty.push(index);
        }
    }

    pub(super) fn has_capacity(&self, index: usize) -> bool {
        let link = &self.links[index];
        index < self.active()
            && link.session.is_open()
            && (link.running as usize) < self.settings.outstanding
    }

    pub(super) fn begin(&mut self, index: usize, timing: OpTiming, now_ns: u64) {
        let link = &mut self.links[index];
        link.running += 1;
        link.last_operation = timing;
        let mut handle = link.handle(index, &mut self.meter, now_ns);
        if !self.workload.issue(&mut handle, timing) {
            self.links[index].running -= 1;
            self.finished = true;
        }
    }

    /// Starts operations until the connection is at capacity.
    pub(super) fn refill(&mut self, index: usize, now_ns: u64) {
        if self.settings.schedule.is_none() && !W::HAS_OWN_SCHEDULE {
            while !self.finished && self.has_capacity(index) {
                self.begin(index, OpTiming::at(now_ns), now_ns);
            }
            return;
        }
        while !self.finished && self.has_capacity(index) {
            let Some(due_ns) = self.backlog.pop_front() else {
                break;
            };
            self.begin(
                index,
                OpTiming {
                    due_ns,
                    begun_ns: now_ns,
                },
                now_ns,
            );
        }
    }

    pub(super) fn close_if_idle(&mut self, index: usize, now_ns: u64) {
        let link = &mut self.links[index];
        if link.session.is_open() && link.running == 0 && link.session.outstanding() == 0 {
            let mut handle = link.handle(index, &mut self.meter, now_ns);
            if self.workload.drain_checks(&mut handle) {
                link.session.close(now_ns);
            }
        }
    }
}
