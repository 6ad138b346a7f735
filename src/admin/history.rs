//! Recent activity: sliding windows of ten seconds and one minute, and 15 minutes of points for
//! charts.
//!
//! The caller supplies cumulative totals and the time at every tick; this module reads no clock.

pub(crate) use super::windows::{HistoryPoint, LatencyWindow, LatencyWindows, MINUTE_MS};
pub use super::windows::{LatencyTotals, TICK_MS};

use super::stats::ServerStats;
use falconer_core::timing::LatencyHistogram;
use std::collections::VecDeque;

const TEN_SECONDS_MS: u64 = 10_000;
const CHART_MS: u64 = 15 * MINUTE_MS;

/// The totals at one tick.
#[derive(Clone, Default)]
struct HistorySample {
    at_ms: u64,
    reads: LatencyHistogram,
    writes: LatencyHistogram,
    syncs: LatencyHistogram,
}

impl HistorySample {
    fn of(at_ms: u64, totals: &LatencyTotals) -> HistorySample {
        HistorySample {
            at_ms,
            reads: totals.responses(false),
            writes: totals.responses(true),
            syncs: totals.log.syncs.clone(),
        }
    }
}

impl LatencyWindow {
    fn between(earlier: &HistorySample, now: &HistorySample) -> LatencyWindow {
        LatencyWindow {
            span_ms: now.at_ms - earlier.at_ms,
            reads: now.reads.since(&earlier.reads),
            writes: now.writes.since(&earlier.writes),
            syncs: now.syncs.since(&earlier.syncs),
        }
    }
}

/// Samples and chart points of one server.
#[derive(Default)]
pub struct StatsHistory {
    /// Oldest first, covering slightly more than a minute.
    samples: VecDeque<HistorySample>,
    points: VecDeque<HistoryPoint>,
}

impl StatsHistory {
    /// Records the current stats and drops expired entries.
    pub fn record(&mut self, stats: &ServerStats) {
        let now = HistorySample::of(stats.uptime_ms, &stats.totals);
        // Probes and four-letter commands are no clients, and they pile up while a server stalls.
        let sessionless = stats.lists.sessionless.len() as u64;
        if let Some(last) = self.samples.back() {
            self.points.push_back(HistoryPoint {
                at_ms: stats.now_ms,
                recent: LatencyWindow::between(last, &now).recent(),
                sessions: stats.tree.sessions + stats.pipeline.local_sessions,
                connections: stats.shards.connections.saturating_sub(sessionless),
                outstanding: stats.shards.outstanding,
            });
        }
        self.samples.push_back(now);
        while self
            .samples
            .get(1)
            .is_some_and(|second| second.at_ms + MINUTE_MS <= stats.uptime_ms)
        {
            self.samples.pop_front();
        }
        while self
            .points
            .front()
            .is_some_and(|first| first.at_ms + (CHART_MS as i64) < stats.now_ms)
        {
            self.points.pop_front();
        }
    }

    /// Returns the windows that end at `now_ms`.
    pub fn windows(&self, now_ms: u64, totals: &LatencyTotals) -> LatencyWindows {
        let now = HistorySample::of(now_ms, totals);
        let start = HistorySample::default();
        let window = |length_ms: u64| {
            let begin = self
                .samples
                .iter()
                .rev()
                .find(|sample| sample.at_ms + length_ms <= now_ms);
            LatencyWindow::between(begin.unwrap_or(&start), &now)
        };
        LatencyWindows {
            ten_seconds: window(TEN_SECONDS_MS),
            minute: window(MINUTE_MS),
        }
    }

    /// Returns the chart points, oldest first.
    pub fn points(&self) -> &VecDeque<HistoryPoint> {
        &self.points
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::operation::Operation;

    /// Stats of a server that has served `reads` reads of `us` microseconds each.
    fn stats(uptime_ms: u64, reads: u64, us: u64) -> ServerStats {
        let mut operations = vec![LatencyHistogram::default(); Operation::ALL.len()];
        operations[Operation::GetData as usize].record_n(us, reads);
        operations[Operation::Ping as usize].record_n(1, 1_000_000);
        let totals = LatencyTotals {
            operations,
            ..LatencyTotals::default()
        };
        ServerStats {
            uptime_ms,
            now_ms: uptime_ms as i64,
            totals,
            ..ServerStats::default()
        }
    }

    #[test]
    fn windows_exclude_older_samples() {
        let mut history = StatsHistory::default();
        let empty = history.windows(500, &stats(500, 5, 9).totals);
        assert_eq!(
            (empty.minute.span_ms, empty.minute.reads.count()),
            (500, 5),
            "the window covers the whole uptime"
        );
        // 100 reads per second, 1 ms each.
        for second in (0..=120).step_by(2) {
            history.record(&stats(second * 1000, second * 100, 1000));
        }
        let windows = history.windows(121_000, &stats(121_000, 12_100, 1000).totals);
        let minute = windows.minute.recent();
        assert!(
            (minute.reads_per_s - 100.0).abs() < 0.1 && minute.read_p99_us / 100 == 10,
            "{minute:?}"
        );
        assert!(
            (60_000..=62_000).contains(&windows.minute.span_ms)
                && (10_000..=12_000).contains(&windows.ten_seconds.span_ms)
        );
        assert_eq!(
            (history.points().len(), history.points()[7].sessions),
            (60, 0)
        );
        assert!(history.samples.len() < 35);
    }
}
