//! Shrinks a failing plan by removing faults, clients and other load while it still fails. Each
//! attempt runs in its own process. Stops after one minute.

use super::{SimArgs, trial};
use falconer_sim::plan::RunPlan;
use std::time::{Duration, Instant};

const SHRINK_FOR: Duration = Duration::from_secs(60);

struct PlanShrinker<'a> {
    args: &'a SimArgs,
    /// The invariant id at the start of the violation report.
    promise: &'a str,
    best: RunPlan,
    until: Instant,
}

/// Returns the shortest plan found that violates the same invariant as the report `what`.
pub(crate) fn shrink(args: &SimArgs, plan: RunPlan, what: &str) -> RunPlan {
    let promise = what.split(':').next().unwrap_or_default();
    let mut shrink = PlanShrinker {
        args,
        promise,
        best: plan,
        until: Instant::now() + SHRINK_FOR,
    };
    shrink.leave_faults_out();
    shrink.simplify();
    shrink.leave_faults_out();
    shrink.best
}

impl PlanShrinker<'_> {
    /// Keeps `candidate` if it still fails. Returns false if it passes or time is up.
    fn take(&mut self, candidate: RunPlan) -> bool {
        let better =
            candidate != self.best && Instant::now() < self.until && self.fails(&candidate);
        if better {
            self.best = candidate;
        }
        better
    }

    /// Removes faults in chunks, starting with half of them.
    fn leave_faults_out(&mut self) {
        let mut chunk = self.best.faults.len().div_ceil(2).max(1);
        loop {
            let mut start = 0;
            while start < self.best.faults.len() {
                let mut candidate = self.best.clone();
                candidate
                    .faults
                    .drain(start..(start + chunk).min(candidate.faults.len()));
                if !self.take(candidate) {
                    start += chunk;
                }
            }
            if chunk == 1 {
                return;
            }
            chunk = chunk.div_ceil(2);
        }
    }

    fn simplify(&mut self) {
        for clients in 1..self.best.clients {
            if self.take(RunPlan {
                clients,
                ..self.best.clone()
            }) {
                break;
            }
        }
        self.take(RunPlan {
            observers: 0,
            ..self.best.clone()
        });
        self.take(RunPlan {
            shards: 1,
            ..self.best.clone()
        });
        self.take(RunPlan {
            drift_ppm: 0,
            ..self.best.clone()
        });
        self.take(RunPlan {
            keeper_mode: false,
            ..self.best.clone()
        });
        self.take(RunPlan {
            priorities: false,
            ..self.best.clone()
        });
        self.take(RunPlan {
            client_room_bytes: None,
            ..self.best.clone()
        });
        for part in [2, 4, 8, 16] {
            let last_ms = self.best.faults.last().map_or(0, |(at_ms, _)| *at_ms);
            let duration_ms = self.best.duration_ms
                - (self.best.duration_ms - last_ms.min(self.best.duration_ms)) / part;
            self.take(RunPlan {
                duration_ms,
                ..self.best.clone()
            });
            self.take(RunPlan {
                events_max: self.best.events_max / 2,
                ..self.best.clone()
            });
        }
    }

    fn fails(&self, candidate: &RunPlan) -> bool {
        trial::violation(candidate, self.args.mutant.as_deref())
            .is_some_and(|what| what.starts_with(self.promise))
    }
}
