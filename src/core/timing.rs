//! Latency and size statistics: minimum, maximum and sum where ZooKeeper reports those, and latency
//! histograms in microseconds.
//!
//! Callers supply the measurements. This module reads no clock and stores no individual samples.

use hdrhistogram::Histogram;

/// Latency summary in whole milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Latency {
    /// 0 if there are no samples.
    pub min_ms: u64,
    pub max_ms: u64,
    pub sum_ms: u64,
    pub count: u64,
}

impl Latency {
    pub fn record(&mut self, ms: u64) {
        self.min_ms = if self.count == 0 {
            ms
        } else {
            self.min_ms.min(ms)
        };
        self.max_ms = self.max_ms.max(ms);
        self.sum_ms += ms;
        self.count += 1;
    }

    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: Latency) {
        self.min_ms = match (self.count, other.count) {
            (0, _) => other.min_ms,
            (_, 0) => self.min_ms,
            _ => self.min_ms.min(other.min_ms),
        };
        self.max_ms = self.max_ms.max(other.max_ms);
        self.sum_ms += other.sum_ms;
        self.count += other.count;
    }

    /// Returns the mean, or 0 if there are no samples.
    pub fn average_ms(&self) -> f64 {
        if self.count == 0 {
            0.0
        } else {
            self.sum_ms as f64 / self.count as f64
        }
    }
}

/// Count and latency of responses. Responses faster than a millisecond, which include nearly all
/// reads, are only counted.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ResponseStats {
    count: u64,
    late: Latency,
}

impl ResponseStats {
    #[inline]
    pub(crate) fn prompt(&mut self) {
        self.count += 1;
    }

    pub fn late(&mut self, ms: u64) {
        self.count += 1;
        if ms > 0 {
            self.late.record(ms);
        }
    }

    /// Adds the samples of `other`.
    pub(crate) fn merge(&mut self, other: ResponseStats) {
        self.count += other.count;
        self.late.merge(other.late);
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn latency(&self) -> Latency {
        let min_ms = if self.late.count < self.count {
            0
        } else {
            self.late.min_ms
        };
        Latency {
            min_ms,
            count: self.count,
            ..self.late
        }
    }
}

/// Last, smallest and largest recorded size in bytes. All are 0 before the first sample.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SizeStats {
    pub last: u64,
    pub min: u64,
    pub max: u64,
}

impl SizeStats {
    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: SizeStats) {
        self.last = if other.last > 0 {
            other.last
        } else {
            self.last
        };
        self.min = if self.min == 0 || other.min == 0 {
            self.min.max(other.min)
        } else {
            self.min.min(other.min)
        };
        self.max = self.max.max(other.max);
    }

    pub fn record(&mut self, bytes: u64) {
        self.last = bytes;
        self.min = if self.min == 0 {
            bytes
        } else {
            self.min.min(bytes)
        };
        self.max = self.max.max(bytes);
    }
}

/// A stage of a write, between the arrival of the request and the sending of the response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteStage {
    /// The request is forwarded to the leader, validated and queued for the log.
    Queue,
    /// The transaction becomes durable on this server.
    Log,
    /// The transaction becomes durable on a quorum.
    Quorum,
    /// The transaction is applied to the tree and reaches the client's shard.
    Apply,
    /// The shard sends the response.
    Send,
}

impl WriteStage {
    /// All stages in order, indexed by discriminant.
    pub const ALL: [WriteStage; 5] = [
        WriteStage::Queue,
        WriteStage::Log,
        WriteStage::Quorum,
        WriteStage::Apply,
        WriteStage::Send,
    ];

    pub fn name(self) -> &'static str {
        match self {
            WriteStage::Queue => "queue",
            WriteStage::Log => "log",
            WriteStage::Quorum => "quorum",
            WriteStage::Apply => "apply",
            WriteStage::Send => "send",
        }
    }
}

/// The parts of [`WriteStage::Queue`], in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueueParts {
    /// The shard holds the write back until the pipeline has room.
    pub admission_us: u64,
    /// The write travels to the leader, is ordered there, and returns in a batch.
    pub leader_us: u64,
    /// Its batch waits for this server's log, which is busy with earlier ones.
    pub log_wait_us: u64,
}

impl QueueParts {
    pub const NAMES: [&'static str; 3] = ["admission", "leader", "log_wait"];

    /// Divides a write's `queue_us`. Its batch may have waited for the log before the write joined.
    pub fn of(queue_us: u64, admission_us: u64, batch_wait_us: u64) -> QueueParts {
        let admission_us = admission_us.min(queue_us);
        let log_wait_us = batch_wait_us.min(queue_us - admission_us);
        QueueParts {
            admission_us,
            leader_us: queue_us - admission_us - log_wait_us,
            log_wait_us,
        }
    }

    /// In the order of [`QueueParts::NAMES`].
    pub fn all_us(&self) -> [u64; 3] {
        [self.admission_us, self.leader_us, self.log_wait_us]
    }
}

/// Longer durations are clamped to this value.
const LONGEST_US: u64 = 60_000_000;

/// A latency histogram. It is updated for every request, so it trades precision for size: quantiles
/// are accurate to 6%.
#[derive(Clone, PartialEq, Debug)]
pub struct LatencyHistogram {
    counts: Histogram<u64>,
    sum_us: u64,
    /// Exact minimum and maximum, as in [`Latency`].
    shortest_us: u64,
    longest_us: u64,
}

impl Default for LatencyHistogram {
    fn default() -> LatencyHistogram {
        LatencyHistogram {
            counts: Histogram::new_with_bounds(1, LONGEST_US, 1).expect("valid bounds"),
            sum_us: 0,
            shortest_us: u64::MAX,
            longest_us: 0,
        }
    }
}

impl LatencyHistogram {
    pub fn record(&mut self, us: u64) {
        self.record_n(us, 1);
    }

    /// Records `count` samples of the same duration.
    pub fn record_n(&mut self, us: u64, count: u64) {
        if count == 0 {
            return;
        }
        let us = us.min(LONGEST_US);
        self.counts.saturating_record_n(us, count);
        self.sum_us += us * count;
        self.shortest_us = self.shortest_us.min(us);
        self.longest_us = self.longest_us.max(us);
    }

    pub fn count(&self) -> u64 {
        self.counts.len()
    }

    pub fn sum_us(&self) -> u64 {
        self.sum_us
    }

    /// Returns the given quantile (0 to 1, where 1 is the maximum), or 0 if there are no samples.
    pub fn quantile_us(&self, quantile: f64) -> u64 {
        if self.count() == 0 {
            0
        } else {
            self.counts.value_at_quantile(quantile)
        }
    }

    /// Returns the number of samples at or below each of `bounds_us`, which must be ascending.
    pub fn counts_up_to<const N: usize>(&self, bounds_us: [u64; N]) -> [u64; N] {
        let mut counts = [0; N];
        for step in self.counts.iter_recorded() {
            let first = bounds_us.partition_point(|bound| *bound < step.value_iterated_to());
            for count in &mut counts[first..] {
                *count += step.count_at_value();
            }
        }
        counts
    }

    /// Returns a summary in whole milliseconds, rounded down.
    pub fn latency(&self) -> Latency {
        let min_ms = if self.count() == 0 {
            0
        } else {
            self.shortest_us / 1000
        };
        Latency {
            min_ms,
            max_ms: self.longest_us / 1000,
            sum_ms: self.sum_us / 1000,
            count: self.count(),
        }
    }

    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: &LatencyHistogram) {
        self.counts
            .add(&other.counts)
            .expect("both have the same bounds");
        self.sum_us += other.sum_us;
        self.shortest_us = self.shortest_us.min(other.shortest_us);
        self.longest_us = self.longest_us.max(other.longest_us);
    }

    /// Returns the samples recorded since the copy `earlier` was taken, or all samples if the
    /// histogram was reset in between. The minimum and maximum still cover all samples.
    pub fn since(&self, earlier: &LatencyHistogram) -> LatencyHistogram {
        let mut counts = self.counts.clone();
        match counts.subtract(&earlier.counts) {
            Ok(()) => {
                let LatencyHistogram {
                    shortest_us,
                    longest_us,
                    ..
                } = *self;
                LatencyHistogram {
                    counts,
                    sum_us: self.sum_us - earlier.sum_us,
                    shortest_us,
                    longest_us,
                }
            }
            Err(_) => self.clone(),
        }
    }
}

/// Transaction log stats since startup.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Log {
    /// Latency of durable writes (fsync).
    pub syncs: LatencyHistogram,
    /// Time from durable locally until durable on a quorum.
    pub quorums: LatencyHistogram,
    /// Time from proposal (on a follower, from receipt) until commit.
    pub commits: LatencyHistogram,
    /// Transactions proposed as leader, and transactions received from a leader.
    pub proposed: u64,
    pub received: u64,
    /// Batch sizes.
    pub sizes: SizeStats,
    /// Time taken to write each snapshot.
    pub snapshots: LatencyHistogram,
    /// Their total size.
    pub snapshot_bytes: u64,
    pub is_writing_snapshot: bool,
    /// Committed transactions: those proposed by this server, and those proposed by another.
    pub committed: u64,
    pub learned: u64,
    /// Snapshots sent to lagging servers.
    pub snapshots_sent: u64,
    /// Sessions that this server expired as leader.
    pub sessions_expired: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_latency_sample_sets_the_minimum() {
        let mut answers = ResponseStats::default();
        assert_eq!(answers.latency(), Latency::default());
        for ms in [5, 2, 9] {
            answers.late(ms);
        }
        assert_eq!(
            answers.latency(),
            Latency {
                min_ms: 2,
                max_ms: 9,
                sum_ms: 16,
                count: 3
            }
        );
        answers.prompt();
        assert_eq!(
            answers.latency(),
            Latency {
                min_ms: 0,
                max_ms: 9,
                sum_ms: 16,
                count: 4
            }
        );
    }

    #[test]
    fn per_core_latencies_are_merged() {
        let mut all = Latency::default();
        all.merge(Latency {
            min_ms: 2,
            max_ms: 4,
            sum_ms: 6,
            count: 2,
        });
        all.merge(Latency::default());
        all.merge(Latency {
            min_ms: 1,
            max_ms: 1,
            sum_ms: 1,
            count: 1,
        });
        assert_eq!(
            all,
            Latency {
                min_ms: 1,
                max_ms: 4,
                sum_ms: 7,
                count: 3
            }
        );
    }

    #[test]
    fn quantiles_are_accurate_and_a_window_excludes_earlier_samples() {
        let mut times = LatencyHistogram::default();
        assert_eq!((times.count(), times.quantile_us(0.99)), (0, 0));
        for us in 1..=1000 {
            times.record(us);
        }
        let earlier = times.clone();
        for (quantile, us) in [(0.5, 500.0), (0.99, 990.0), (1.0, 1000.0)] {
            assert!(
                (times.quantile_us(quantile) as f64 / us - 1.0).abs() < 0.07,
                "{quantile}: {}",
                times.quantile_us(quantile)
            );
        }
        times.record_n(5_000_000, 10);
        let window = times.since(&earlier);
        assert_eq!((window.count(), window.sum_us()), (10, 50_000_000));
        assert!(window.quantile_us(0.5) > 4_700_000);
        assert_eq!(
            earlier.since(&times),
            earlier,
            "after a reset every sample is new"
        );
        assert_eq!(times.counts_up_to([100_000, 10_000_000]), [1000, 1010]);
        times.record(u64::MAX / 2);
        assert!(times.quantile_us(1.0) >= LONGEST_US);
    }
}
