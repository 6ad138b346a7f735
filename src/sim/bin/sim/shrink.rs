//! Shrinks a failing plan by removing faults, clients and other load while it still fails. Each
//! attempt runs in its own process. Stops after one minute.

use super::SimArgs;
use falconer_sim::plan::SimPlan;
use falconer_sim::regressions::Regression;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

const SHRINK_FOR: Duration = Duration::from_secs(60);

struct PlanShrinker<'a> {
    args: &'a SimArgs,
    /// The invariant id at the start of the violation report.
    promise: &'a str,
    best: SimPlan,
    file: PathBuf,
    until: Instant,
}

/// Returns the shortest plan found that violates the same invariant as the report `what`.
pub(crate) fn shrink(args: &SimArgs, plan: SimPlan, what: &str) -> SimPlan {
    let file = std::env::temp_dir().join(format!("falconer-sim-{}.toml", std::process::id()));
    let promise = what.split(':').next().unwrap_or_default();
    let mut shrink = PlanShrinker {
        args,
        promise,
        best: plan,
        file,
        until: Instant::now() + SHRINK_FOR,
    };
    shrink.leave_faults_out();
    shrink.simplify();
    shrink.leave_faults_out();
    // A leftover temporary file is harmless.
    let _ = std::fs::remove_file(&shrink.file);
    shrink.best
}

impl PlanShrinker<'_> {
    /// Keeps `candidate` if it still fails. Returns false if it passes or time is up.
    fn take(&mut self, candidate: SimPlan) -> bool {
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
            if self.take(SimPlan {
                clients,
                ..self.best.clone()
            }) {
                break;
            }
        }
        self.take(SimPlan {
            observers: 0,
            ..self.best.clone()
        });
        self.take(SimPlan {
            shards: 1,
            ..self.best.clone()
        });
        self.take(SimPlan {
            drift_ppm: 0,
            ..self.best.clone()
        });
        for part in [2, 4, 8, 16] {
            let last_ms = self.best.faults.last().map_or(0, |(at_ms, _)| *at_ms);
            let duration_ms = self.best.duration_ms
                - (self.best.duration_ms - last_ms.min(self.best.duration_ms)) / part;
            self.take(SimPlan {
                duration_ms,
                ..self.best.clone()
            });
            self.take(SimPlan {
                events_max: self.best.events_max / 2,
                ..self.best.clone()
            });
        }
    }

    fn fails(&self, candidate: &SimPlan) -> bool {
        let kept = Regression {
            what: String::new(),
            mutant: None,
            plan: candidate.clone(),
        };
        if kept.write(&self.file).is_err() {
            return false;
        }
        let mut command = Command::new(std::env::current_exe().expect("it runs"));
        command.arg("--no-shrink").arg("--plan").arg(&self.file);
        command.args(self.args.mutant.iter().flat_map(|name| ["--mutant", name]));
        command.args(
            self.args
                .events
                .iter()
                .flat_map(|n| ["--events".to_string(), n.to_string()]),
        );
        let printed = |output: std::process::Output| {
            String::from_utf8_lossy(&output.stderr)
                .lines()
                .any(|line| line.starts_with(self.promise))
        };
        command.output().is_ok_and(printed)
    }
}
