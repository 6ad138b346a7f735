//! Latencies and rates over an interval of time. `history` computes them.

use falconer_core::shard::meter::LatencyMeter;
use falconer_core::timing::{LatencyHistogram, Log, QueueParts, WriteStage};
use falconer_wire::operation::Operation;
use serde::{Deserialize, Serialize};

/// Interval at which the caller should call `StatsHistory::record`.
pub const TICK_MS: u64 = 2000;
pub(crate) const MINUTE_MS: u64 = 60_000;

/// Cumulative stats since the server started.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct LatencyTotals {
    /// Response latencies, indexed by operation. Empty unless requested.
    pub operations: Vec<LatencyHistogram>,
    /// Write latencies, indexed by stage. Empty unless requested.
    pub stages: Vec<LatencyHistogram>,
    /// The parts of their queue time, in the order of `QueueParts::NAMES`.
    pub queue_parts: Vec<LatencyHistogram>,
    pub log: Log,
}

impl LatencyTotals {
    /// Returns totals with an empty histogram for each operation, stage and part of the queue.
    pub fn with_log(log: Log) -> LatencyTotals {
        let empty = |count| vec![LatencyHistogram::default(); count];
        LatencyTotals {
            operations: empty(Operation::ALL.len()),
            stages: empty(WriteStage::ALL.len()),
            queue_parts: empty(QueueParts::NAMES.len()),
            log,
        }
    }

    pub fn of_shard(meter: &LatencyMeter) -> LatencyTotals {
        LatencyTotals {
            operations: meter.times().to_vec(),
            stages: meter.stages().to_vec(),
            queue_parts: meter.queue_parts().to_vec(),
            log: Log::default(),
        }
    }

    /// Adds the latencies of a shard's requests.
    pub fn add_shard(&mut self, shard: &LatencyTotals) {
        let merge = |sums: &mut [LatencyHistogram], added: &[LatencyHistogram]| {
            for (sum, histogram) in sums.iter_mut().zip(added) {
                sum.merge(histogram);
            }
        };
        merge(&mut self.operations, &shard.operations);
        merge(&mut self.stages, &shard.stages);
        merge(&mut self.queue_parts, &shard.queue_parts);
    }

    /// Returns the merged latencies of all writes or of all reads. Pings are excluded.
    pub fn responses(&self, writes: bool) -> LatencyHistogram {
        let mut all = LatencyHistogram::default();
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
pub struct LatencyWindow {
    pub span_ms: u64,
    pub reads: LatencyHistogram,
    pub writes: LatencyHistogram,
    pub syncs: LatencyHistogram,
}

impl LatencyWindow {
    pub(crate) fn recent(&self) -> RecentStats {
        let per_s =
            |times: &LatencyHistogram| times.count() as f64 * 1000.0 / self.span_ms.max(1) as f64;
        RecentStats {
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
pub struct LatencyWindows {
    pub ten_seconds: LatencyWindow,
    pub minute: LatencyWindow,
}

/// One chart point, covering the interval since the previous point.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct HistoryPoint {
    /// Unix time in milliseconds.
    pub at_ms: i64,
    #[serde(flatten)]
    pub recent: RecentStats,
    pub sessions: u64,
    pub connections: u64,
    pub outstanding: u64,
}

/// Rates and latencies over a recent window.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RecentStats {
    pub reads_per_s: f64,
    pub writes_per_s: f64,
    pub read_p99_us: u64,
    pub write_p50_us: u64,
    pub write_p99_us: u64,
    /// p99 latency of durable log writes.
    pub sync_p99_us: u64,
}
