//! Recent activity: sliding windows of ten seconds and one minute, and 15 minutes of points for charts.
//!
//! The caller supplies cumulative totals and the time at every tick; this module reads no clock.

use super::ServerStats;
use super::status::Recent;
use falconer_core::timing::Log;
use falconer_core::timing::Times;
use falconer_wire::operation::Operation;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// Interval at which the caller should call [`History::tick`].
pub const TICK_MS: u64 = 2000;
pub const MINUTE_MS: u64 = 60_000;
const TEN_SECONDS_MS: u64 = 10_000;
const CHART_MS: u64 = 15 * MINUTE_MS;

/// Cumulative stats since the server started.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Totals {
    /// Response latencies, indexed by operation. Empty unless requested.
    pub operations: Vec<Times>,
    /// Write latencies, indexed by stage. Empty unless requested.
    pub stages: Vec<Times>,
    pub log: Log,
}

impl Totals {
    /// Returns the merged latencies of all writes or of all reads. Pings are excluded.
    pub fn answers(&self, writes: bool) -> Times {
        let mut all = Times::default();
        for (operation, times) in Operation::ALL.into_iter().zip(&self.operations) {
            if operation.is_write() == writes && operation != Operation::Ping {
                all.merge(times);
            }
        }
        all
    }
}

/// Latencies recorded during one interval.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Window {
    pub span_ms: u64,
    pub reads: Times,
    pub writes: Times,
    pub syncs: Times,
}

impl Window {
    fn between(earlier: &Sample, now: &Sample) -> Window {
        Window {
            span_ms: now.at_ms - earlier.at_ms,
            reads: now.reads.since(&earlier.reads),
            writes: now.writes.since(&earlier.writes),
            syncs: now.syncs.since(&earlier.syncs),
        }
    }

    pub fn recent(&self) -> Recent {
        let per_s = |times: &Times| times.count() as f64 * 1000.0 / self.span_ms.max(1) as f64;
        Recent {
            reads_per_s: per_s(&self.reads),
            writes_per_s: per_s(&self.writes),
            read_p99_us: self.reads.quantile_us(0.99),
            write_p50_us: self.writes.quantile_us(0.5),
            write_p99_us: self.writes.quantile_us(0.99),
            sync_p99_us: self.syncs.quantile_us(0.99),
        }
    }
}

/// The last ten seconds and the last minute; shorter just after startup.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Windows {
    pub ten_seconds: Window,
    pub minute: Window,
}

/// The totals at one tick.
#[derive(Clone, Default)]
struct Sample {
    at_ms: u64,
    reads: Times,
    writes: Times,
    syncs: Times,
}

impl Sample {
    fn of(at_ms: u64, totals: &Totals) -> Sample {
        Sample { at_ms, reads: totals.answers(false), writes: totals.answers(true), syncs: totals.log.syncs.clone() }
    }
}

/// One chart point, covering the interval since the previous point.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Point {
    /// Unix time in milliseconds.
    pub at_ms: i64,
    #[serde(flatten)]
    pub recent: Recent,
    pub sessions: u64,
    pub connections: u64,
    pub outstanding: u64,
}

/// Samples and chart points of one server.
#[derive(Default)]
pub struct History {
    /// Oldest first, covering slightly more than a minute.
    samples: VecDeque<Sample>,
    points: VecDeque<Point>,
}

impl History {
    /// Records the current stats and drops expired entries.
    pub fn tick(&mut self, stats: &ServerStats) {
        let now = Sample::of(stats.uptime_ms, &stats.totals);
        if let Some(last) = self.samples.back() {
            self.points.push_back(Point {
                at_ms: stats.now_ms,
                recent: Window::between(last, &now).recent(),
                sessions: stats.session_count + stats.local_session_count,
                connections: stats.connection_count,
                outstanding: stats.outstanding,
            });
        }
        self.samples.push_back(now);
        while self.samples.get(1).is_some_and(|second| second.at_ms + MINUTE_MS <= stats.uptime_ms) {
            self.samples.pop_front();
        }
        while self.points.front().is_some_and(|first| first.at_ms + (CHART_MS as i64) < stats.now_ms) {
            self.points.pop_front();
        }
    }

    /// Returns the windows that end at `now_ms`.
    pub fn windows(&self, now_ms: u64, totals: &Totals) -> Windows {
        let now = Sample::of(now_ms, totals);
        let start = Sample::default();
        let window = |length_ms: u64| {
            let begin = self.samples.iter().rev().find(|sample| sample.at_ms + length_ms <= now_ms);
            Window::between(begin.unwrap_or(&start), &now)
        };
        Windows { ten_seconds: window(TEN_SECONDS_MS), minute: window(MINUTE_MS) }
    }

    /// Returns the chart points, oldest first.
    pub fn points(&self) -> &VecDeque<Point> {
        &self.points
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stats of a server that has served `reads` reads of `us` microseconds each.
    fn stats(uptime_ms: u64, reads: u64, us: u64) -> ServerStats {
        let mut operations = vec![Times::default(); Operation::ALL.len()];
        operations[Operation::GetData as usize].record_n(us, reads);
        operations[Operation::Ping as usize].record_n(1, 1_000_000);
        let totals = Totals { operations, ..Totals::default() };
        ServerStats { uptime_ms, now_ms: uptime_ms as i64, totals, ..ServerStats::default() }
    }

    #[test]
    fn windows_forget_what_was_before_them() {
        let mut history = History::default();
        let empty = history.windows(500, &stats(500, 5, 9).totals);
        assert_eq!((empty.minute.span_ms, empty.minute.reads.count()), (500, 5), "the window covers the whole uptime");
        // 100 reads per second, 1 ms each.
        for second in (0..=120).step_by(2) {
            history.tick(&stats(second * 1000, second * 100, 1000));
        }
        let windows = history.windows(121_000, &stats(121_000, 12_100, 1000).totals);
        let minute = windows.minute.recent();
        assert!((minute.reads_per_s - 100.0).abs() < 0.1 && minute.read_p99_us / 100 == 10, "{minute:?}");
        assert!((60_000..=62_000).contains(&windows.minute.span_ms) && (10_000..=12_000).contains(&windows.ten_seconds.span_ms));
        assert_eq!((history.points().len(), history.points()[7].sessions), (60, 0));
        assert!(history.samples.len() < 35);
    }
}
