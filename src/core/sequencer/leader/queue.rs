//! The requests that a leader has ordered and not yet given to the executor.
//!
//! They are kept in runs of limited size. The executor then reports back often enough to keep the
//! log busy, and a run's buffers stay in the CPU cache from one use to the next.

use crate::executor::OrderedRequests;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;

/// A run that has reached this size takes no further request.
const RUN_BYTES: usize = 48 << 10;
const SPARE_RUNS_MAX: usize = 8;

#[derive(Default)]
pub(super) struct OrderedQueue {
    runs: VecDeque<OrderedRequests>,
    spares: Vec<OrderedRequests>,
}

impl OrderedQueue {
    /// Returns the run for what follows the transaction `last`.
    #[inline]
    pub(super) fn tail(&mut self, last: Zxid) -> &mut OrderedRequests {
        if self.runs.back().is_none_or(|run| run.bytes() >= RUN_BYTES) {
            let run = self.empty_run(last);
            self.runs.push_back(run);
        }
        self.runs.back_mut().expect("there is a run")
    }

    fn empty_run(&mut self, last: Zxid) -> OrderedRequests {
        let mut run = self.spares.pop().unwrap_or_default();
        run.reset(last);
        run
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Returns whether the first run is complete, or has at least `bytes`.
    pub(super) fn has_run_of(&self, bytes: usize) -> bool {
        self.runs.len() > 1 || self.runs.front().is_some_and(|run| run.bytes() >= bytes)
    }

    /// Takes the first run, or else an empty one after the transaction `last`.
    pub(super) fn pop(&mut self, last: Zxid) -> OrderedRequests {
        self.runs
            .pop_front()
            .unwrap_or_else(|| self.empty_run(last))
    }

    /// Takes back a run that was executed only in part.
    pub(super) fn push_front(&mut self, run: OrderedRequests) {
        self.runs.push_front(run);
    }

    pub(super) fn recycle(&mut self, mut run: OrderedRequests) {
        if self.spares.len() < SPARE_RUNS_MAX {
            // This drops long requests, and the identities of clients, which may be large too.
            run.reset(Zxid::ZERO);
            self.spares.push(run);
        }
    }

    pub(super) fn drop_spares(&mut self) {
        self.spares = Vec::new();
    }
}
