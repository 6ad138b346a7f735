//! Wakes the shards of a simulated server by the rules of `falconer_core::handoff::wake`.

use super::{ProcessEffect, SimProcess};
use crate::checker::violated;
use falconer_core::handoff::committed::CommittedBatch;
use falconer_core::handoff::wake::{CommitReaders, SleepingShard, shards_to_wake};
use falconer_core::pipeline::ClockReading;
use std::sync::Arc;

impl CommitReaders for SimProcess {
    fn ring_slots(&self) -> u64 {
        self.ring_slots as u64
    }

    fn unapplied_max(&self) -> u64 {
        let unapplied = (0..self.shards.len()).map(|k| self.unapplied(k));
        unapplied.max().expect("a server has a shard")
    }

    fn unapplied(&self, k: usize) -> u64 {
        (self.published.len() - self.shards[k].applied) as u64
    }

    /// A turn takes no time, so every shard is between two of them.
    fn sleeping(&self, k: usize) -> Option<SleepingShard<'_>> {
        let shard = &self.shards[k].shard;
        Some(SleepingShard {
            awaits_any_commit: shard.awaits_any_commit(),
            watches: shard.watches().filter(),
        })
    }
}

impl SimProcess {
    pub(super) fn publish(&mut self, committed: Arc<CommittedBatch>) {
        let earlier = self.published.len();
        self.published.push(committed.clone());
        self.catch_up.on_published(&committed);

        let woken: Vec<usize> = shards_to_wake(&committed, self, 0..self.shards.len()).collect();
        for (k, host) in self.shards.iter_mut().enumerate() {
            let was_asleep = host.applied + host.slept_through == earlier;
            host.slept_through += usize::from(was_asleep && !woken.contains(&k));
        }
        self.woken.extend(woken);
        // It runs on the pipeline's thread.
        self.woken.insert(0);
    }

    pub(super) fn wake_lagging(&mut self, now_ms: u64) {
        if self.catch_up.poll(self.unapplied_max(), now_ms) {
            let shards = 0..self.shards.len();
            let lagging: Vec<usize> = shards.filter(|k| self.unapplied(*k) > 0).collect();
            self.woken.extend(lagging);
        }
    }

    /// Like [`SimProcess::check_sleep`], for the pipeline, whose last iteration was at `then`.
    pub(crate) fn check_pipeline_sleep(&mut self, then: ClockReading) {
        let earlier = self.outs.len();
        self.run_pipeline(then);
        for out in &self.outs[earlier..] {
            let (work, batch) = match out {
                ProcessEffect::Took(batch) => ("log", batch),
                ProcessEffect::Published(batch) => ("publish", batch),
                _ => continue,
            };
            let zxid = batch.position().zxid;
            violated(
                "L11",
                format_args!("the pipeline waits for a timer to {work} {zxid}"),
            );
        }
    }

    /// Returns how long the pipeline may sleep after an iteration at `now`.
    pub(crate) fn pipeline_idle_ms(&self, now: ClockReading) -> u64 {
        let has_requests = self.requests.iter().any(|ring| !ring.is_empty());
        let has_input = self.links.has_pending() || (has_requests && self.pipeline.admits());
        if has_input && !self.pipeline.is_busy() {
            return 0;
        }
        let catch_up_ms = self.catch_up.deadline_ms().unwrap_or(u64::MAX);
        let wake_ms = self.pipeline.wake_ms(now).min(catch_up_ms);
        wake_ms.saturating_sub(now.ms)
    }
}
