//! Per-batch timestamps, from which the fsync, quorum and commit latency metrics are derived.

use crate::handoff::committed::BatchTimes;
use crate::timing::Log;
use falconer_wire::batch::Batch;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;

/// Maximum number of in-flight batches that are timed. Further ones are not.
const BATCHES_MAX: usize = 8192;

/// Tracks batches from ordering to commit.
#[derive(Default)]
pub struct BatchTimeline {
    /// Start time of the log write in flight.
    writing_us: Option<u64>,
    log: Log,
    /// Since when the transactions up to each zxid have waited for the log.
    waiting: VecDeque<(Zxid, u64)>,
    in_flight: VecDeque<BatchTimes>,
}

impl BatchTimeline {
    pub(crate) fn write_begins(&mut self, now_us: u64) {
        self.writing_us = Some(now_us);
    }

    /// Returns the start of the log write in flight.
    pub(crate) fn write_began_us(&self) -> Option<u64> {
        self.writing_us
    }

    pub(crate) fn write_ended(&mut self, now_us: u64) {
        if let Some(began_us) = self.writing_us.take() {
            self.log.syncs.record(now_us - began_us);
        }
    }

    /// Records that the batch was passed to the log. `leads`: this server proposed it.
    pub(crate) fn ordered(&mut self, batch: &Batch, leads: bool, now_us: u64) {
        let txns = batch.txns().len() as u64;
        *(if leads {
            &mut self.log.proposed
        } else {
            &mut self.log.received
        }) += txns;
        self.log.sizes.record(batch.frame().len() as u64);
        self.begin(batch.position().zxid, now_us);
    }

    /// Records that the transactions up to `last` are ready for a log that ends at `appended`.
    #[inline]
    pub(crate) fn waits_for_log(&mut self, last: Zxid, appended: Zxid, now_us: u64) {
        if last <= appended {
            // A snapshot or a new leader may have made the waiting ones obsolete.
            self.waiting.clear();
        } else if self.waiting.len() < BATCHES_MAX
            && self.waiting.back().is_none_or(|(known, _)| *known < last)
        {
            self.waiting.push_back((last, now_us));
        }
    }

    fn begin(&mut self, zxid: Zxid, now_us: u64) {
        let since_us = self
            .waiting
            .front()
            .map_or(now_us, |(_, since_us)| *since_us);
        while self
            .waiting
            .pop_front_if(|(last, _)| *last <= zxid)
            .is_some()
        {}
        if self.in_flight.len() < BATCHES_MAX {
            self.in_flight.push_back(BatchTimes {
                zxid,
                ordered_us: now_us,
                log_wait_us: now_us - since_us,
                ..BatchTimes::default()
            });
        }
    }

    pub(crate) fn durable(&mut self, zxid: Zxid, now_us: u64) {
        let fresh = self
            .in_flight
            .iter_mut()
            .rev()
            .skip_while(|batch| batch.zxid > zxid)
            .take_while(|batch| batch.durable_us == 0);
        for batch in fresh {
            batch.durable_us = now_us;
        }
    }

    /// Records the commit and returns the batch's times, if known. `leads`: this server proposed
    /// it.
    pub(crate) fn committed(
        &mut self,
        batch: &Batch,
        leads: bool,
        now_us: u64,
    ) -> Option<BatchTimes> {
        *(if leads {
            &mut self.log.committed
        } else {
            &mut self.log.learned
        }) += batch.txns().len() as u64;
        self.end(batch.position().zxid, now_us)
    }

    fn end(&mut self, zxid: Zxid, now_us: u64) -> Option<BatchTimes> {
        let mut last = None;
        while let Some(mut batch) = self.in_flight.pop_front_if(|batch| batch.zxid <= zxid) {
            batch.committed_us = now_us;
            // A quorum of other servers may have been faster than the local disk.
            if batch.durable_us > 0 {
                self.log.quorums.record(now_us - batch.durable_us);
            }
            self.log.commits.record(now_us - batch.ordered_us);
            last = Some(batch);
        }
        let logged = last.filter(|batch| batch.zxid == zxid);
        logged.or_else(|| self.times_ahead_of_log(zxid, now_us))
    }

    /// Returns the times of a batch that other servers have committed while it waited for the log.
    fn times_ahead_of_log(&self, zxid: Zxid, now_us: u64) -> Option<BatchTimes> {
        let index = self.waiting.partition_point(|(last, _)| *last < zxid);
        let (_, since_us) = self.waiting.get(index)?;
        Some(BatchTimes {
            zxid,
            ordered_us: now_us,
            log_wait_us: now_us - since_us,
            durable_us: 0,
            committed_us: now_us,
        })
    }

    pub(crate) fn set_writing_snapshot(&mut self, is_writing: bool) {
        self.log.is_writing_snapshot = is_writing;
    }

    /// Records a snapshot that has been written.
    pub(crate) fn snapshot(&mut self, took_ms: u64, bytes: u64) {
        self.log.snapshots.record(took_ms * 1000);
        self.log.snapshot_bytes += bytes;
    }

    /// Counts a snapshot sent to a lagging server.
    pub(crate) fn snapshot_sent(&mut self) {
        self.log.snapshots_sent += 1;
    }

    /// Returns the statistics since startup.
    pub fn log(&self) -> &Log {
        &self.log
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_waits_for_the_log_from_its_first_transaction() {
        let mut timeline = BatchTimeline::default();
        for (last, now_us) in [(3, 10), (3, 12), (5, 20), (8, 30)] {
            timeline.waits_for_log(Zxid(last), Zxid(1), now_us);
        }
        for (zxid, now_us) in [(5, 50), (8, 90), (9, 95)] {
            timeline.begin(Zxid(zxid), now_us);
        }
        let waits = [5, 8, 9].map(|zxid| timeline.end(Zxid(zxid), 100).unwrap().log_wait_us);
        assert_eq!(waits, [40, 60, 0]);
    }

    #[test]
    fn a_batch_that_commits_ahead_of_the_log_has_waited_for_it() {
        let mut timeline = BatchTimeline::default();
        timeline.waits_for_log(Zxid(3), Zxid(1), 10);
        timeline.waits_for_log(Zxid(5), Zxid(1), 30);
        let waits = [3, 5].map(|zxid| timeline.end(Zxid(zxid), 100).unwrap().log_wait_us);
        assert_eq!(waits, [90, 70]);
    }

    #[test]
    fn each_batch_has_its_times() {
        let mut timeline = BatchTimeline::default();
        timeline.write_begins(10);
        for (zxid, now_us) in [(1, 10), (5, 11), (9, 30)] {
            timeline.begin(Zxid(zxid), now_us);
        }
        timeline.write_ended(50);
        timeline.durable(Zxid(5), 50);
        let times = |zxid, ordered_us, durable_us| BatchTimes {
            zxid: Zxid(zxid),
            ordered_us,
            log_wait_us: 0,
            durable_us,
            committed_us: 90,
        };
        let ended = [1, 5, 9, 10].map(|zxid| timeline.end(Zxid(zxid), 90));
        assert_eq!(
            ended,
            [
                Some(times(1, 10, 50)),
                Some(times(5, 11, 50)),
                Some(times(9, 30, 0)),
                None
            ]
        );
        assert_eq!(
            [times(5, 11, 50), times(9, 30, 0)].map(|batch| batch.log_and_quorum_us()),
            [(39, 40), (60, 0)]
        );
        let log = timeline.log();
        assert_eq!(
            (
                log.syncs.count(),
                log.syncs.sum_us(),
                log.quorums.sum_us(),
                log.commits.sum_us()
            ),
            (1, 40, 80, 219)
        );
    }
}
