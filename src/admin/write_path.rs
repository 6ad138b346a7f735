//! Measures where a server's writes have recently spent their time. `findings::slowness` compares
//! the servers and names the cause.
//!
//! Each tick is judged by itself. One pause, such as an election, spoils only one or two ticks, and
//! the many writes of a fast tick cannot hide the few of a slow one.

use crate::threads::ThreadLoads;
use crate::windows::{LatencyTotals, MINUTE_MS};
use falconer_core::timing::{LatencyHistogram, WriteStage};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

const WINDOW_MS: u64 = 20_000;
/// Above the two round trips between continents that a follower's write can need.
const SLOW_MEDIAN_MS: u64 = 500;
const SLOW_TICKS_MIN: usize = 3;
const SATURATED_PERCENT: f64 = 85.0;
/// The p99 latency of log writes above which a disk is slow.
pub(crate) const SYNC_SLOW_US: u64 = 50_000;
const REPORT_INTERVAL_MS: u64 = 10_000;

/// The figures are the second highest of the window's ticks, so they outlast the slowness that they
/// explain.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WritePath {
    /// Set while the writes of this server's clients are slow.
    pub slow: Option<SlowWrites>,
    pub log_write_ms: u64,
    pub quorum_wait_ms: u64,
    pub saturated_thread: Option<SaturatedThread>,
    /// Whether log writes were slow beside a snapshot in the last minute.
    pub was_beside_snapshot: bool,
    /// For how long log writes have been fast again.
    pub recovered_for_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlowWrites {
    pub median_ms: u64,
    /// The name of the [`WriteStage`] that takes longest.
    pub stage: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SaturatedThread {
    pub name: String,
    /// The thread waits for a CPU for longer than it works.
    pub lacks_cpu: bool,
}

/// The log writes of a tick in which they were slow.
pub struct SlowSyncs {
    pub p99_ms: u64,
    pub is_beside_snapshot: bool,
}

#[derive(Default)]
struct Totals {
    writes: LatencyHistogram,
    stages: Vec<LatencyHistogram>,
    syncs: LatencyHistogram,
    quorums: LatencyHistogram,
    snapshots: u64,
    is_writing_snapshot: bool,
}

struct Tick {
    at_ms: u64,
    /// `None` if no write has completed.
    median_ms: Option<u64>,
    stages_us: Vec<u64>,
    log_write_ms: u64,
    quorum_wait_ms: u64,
    saturated_thread: Option<SaturatedThread>,
}

#[derive(Default)]
pub struct WritePathWindow {
    last: Totals,
    ticks: VecDeque<Tick>,
    /// The last tick with slow log writes, and the last that also had a snapshot.
    slow_sync_ms: Option<u64>,
    slow_snapshot_ms: Option<u64>,
    /// When slow log writes are next reported.
    next_report_ms: u64,
    /// The last tick with log writes.
    synced_ms: u64,
}

impl WritePathWindow {
    /// Returns slow log writes for the server's log, at most once in [`REPORT_INTERVAL_MS`].
    pub fn record(
        &mut self,
        now_ms: u64,
        totals: &LatencyTotals,
        threads: &ThreadLoads,
    ) -> Option<SlowSyncs> {
        let now = Totals {
            writes: totals.responses(true),
            stages: totals.stages.clone(),
            syncs: totals.log.syncs.clone(),
            quorums: totals.log.quorums.clone(),
            snapshots: totals.log.snapshots.count(),
            is_writing_snapshot: totals.log.is_writing_snapshot,
        };
        let last = &self.last;
        let writes = now.writes.since(&last.writes);
        let stages = now.stages.iter().zip(&last.stages);
        let mean_ms = |times: LatencyHistogram| times.sum_us() / times.count().max(1) / 1000;

        let syncs = now.syncs.since(&last.syncs);
        if syncs.count() > 0 {
            self.synced_ms = now_ms;
        }
        let slow_syncs = (syncs.quantile_us(0.99) > SYNC_SLOW_US).then(|| SlowSyncs {
            p99_ms: syncs.quantile_us(0.99) / 1000,
            is_beside_snapshot: now.is_writing_snapshot
                || last.is_writing_snapshot
                || now.snapshots != last.snapshots,
        });
        if let Some(slow) = &slow_syncs {
            self.slow_sync_ms = Some(now_ms);
            if slow.is_beside_snapshot {
                self.slow_snapshot_ms = Some(now_ms);
            }
        }

        self.ticks.retain(|tick| tick.at_ms + WINDOW_MS > now_ms);
        self.ticks.push_back(Tick {
            at_ms: now_ms,
            median_ms: (writes.count() > 0).then(|| writes.quantile_us(0.5) / 1000),
            stages_us: stages.map(|(now, last)| now.since(last).sum_us()).collect(),
            log_write_ms: mean_ms(syncs),
            quorum_wait_ms: mean_ms(now.quorums.since(&last.quorums)),
            saturated_thread: saturated_thread(threads),
        });
        self.last = now;

        let due = slow_syncs.filter(|_| now_ms >= self.next_report_ms)?;
        self.next_report_ms = now_ms + REPORT_INTERVAL_MS;
        Some(due)
    }

    pub fn recent(&self) -> WritePath {
        let second_highest = |figure: fn(&Tick) -> u64| {
            let mut figures: Vec<u64> = self.ticks.iter().map(figure).collect();
            figures.sort_unstable();
            figures.into_iter().nth_back(1).unwrap_or(0)
        };
        let mut saturated = self
            .ticks
            .iter()
            .filter_map(|tick| tick.saturated_thread.as_ref());
        WritePath {
            slow: self.slow_writes(),
            log_write_ms: second_highest(|tick| tick.log_write_ms),
            quorum_wait_ms: second_highest(|tick| tick.quorum_wait_ms),
            saturated_thread: saturated.nth_back(1).cloned(),
            was_beside_snapshot: self
                .slow_snapshot_ms
                .is_some_and(|at_ms| self.synced_ms < at_ms + MINUTE_MS),
            recovered_for_ms: self.slow_sync_ms.map_or(0, |at_ms| self.synced_ms - at_ms),
        }
    }

    fn slow_writes(&self) -> Option<SlowWrites> {
        let (mut slow, fast): (Vec<&Tick>, Vec<&Tick>) = self
            .ticks
            .iter()
            .filter(|tick| tick.median_ms.is_some())
            .partition(|tick| tick.median_ms >= Some(SLOW_MEDIAN_MS));
        if slow.len() < SLOW_TICKS_MIN.max(fast.len()) {
            return None;
        }

        let time_us = |stage: &WriteStage| -> u64 {
            slow.iter()
                .filter_map(|tick| tick.stages_us.get(*stage as usize))
                .sum()
        };
        let stage = WriteStage::ALL.into_iter().max_by_key(time_us)?;
        slow.sort_by_key(|tick| tick.median_ms);
        Some(SlowWrites {
            median_ms: slow[slow.len() / 2].median_ms?,
            stage: stage.name().into(),
        })
    }
}

fn saturated_thread(threads: &ThreadLoads) -> Option<SaturatedThread> {
    let busiest = threads
        .iter()
        .max_by(|a, b| a.percent().total_cmp(&b.percent()))?;
    (busiest.percent() >= SATURATED_PERCENT).then_some(SaturatedThread {
        lacks_cpu: busiest.waiting_percent > busiest.busy_percent,
        name: busiest.name,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::operation::Operation;

    /// Records one tick for each number of writes and their latency, all of it in the quorum stage.
    fn after(ticks: &[(u64, u64)]) -> Option<SlowWrites> {
        let mut now_ms = 0;
        let mut totals = LatencyTotals {
            operations: vec![LatencyHistogram::default(); Operation::ALL.len()],
            stages: vec![LatencyHistogram::default(); WriteStage::ALL.len()],
            ..LatencyTotals::default()
        };
        let mut window = WritePathWindow::default();
        for (count, ms) in ticks {
            now_ms += 2000;
            totals.operations[Operation::Create as usize].record_n(ms * 1000, *count);
            totals.stages[WriteStage::Quorum as usize].record_n(ms * 1000, *count);
            window.record(now_ms, &totals, &ThreadLoads::default());
        }
        window.recent().slow
    }

    #[test]
    fn lasting_slowness_is_reported_and_a_pause_is_not() {
        let fast = (10_000, 1);
        let slow = (3, 700);
        assert_eq!(
            after(&[fast, fast, slow, slow, slow]).unwrap().stage,
            "quorum"
        );
        assert_eq!(after(&[(0, 0), (500, 3000), (500, 900), (0, 0)]), None);
        assert_eq!(after(&[slow, slow, slow, fast, fast, fast, fast]), None);
    }
}
