//! Response latencies of one shard, by operation and, for writes, by stage. They never affect
//! behaviour.
//!
//! A read that completes in the loop iteration in which it arrived takes as long as that iteration,
//! so such reads are only counted until it ends. Stages shared by the writes of one batch are
//! recorded once.

use crate::handoff::committed::BatchTimes;
use crate::timing::{LatencyHistogram, QueueParts, WriteStage};
use falconer_wire::operation::Operation;

/// Whether requests are counted, timed and sampled. False only in the build that measures this
/// overhead.
pub const COUNTS: bool = !cfg!(feature = "uncounted");

/// The latency histograms of one shard.
#[derive(Clone, Default, Debug)]
pub struct LatencyMeter {
    times: [LatencyHistogram; Operation::ALL.len()],
    /// Immediate responses in this loop iteration by operation, and a bit set of the operations
    /// that have any.
    prompt: [u32; Operation::ALL.len()],
    prompt_operations: u32,
    /// The last responses of this loop iteration that were not immediate. Requests that arrive
    /// together and complete together share their latency.
    late: LateResponses,
    /// Write latencies, indexed by stage.
    stages: [LatencyHistogram; WriteStage::ALL.len()],
    /// The parts of their queue time, in the order of [`QueueParts::NAMES`].
    queue_parts: [LatencyHistogram; QueueParts::NAMES.len()],
    queued: QueuedWrites,
    /// Writes completed in the batch being applied, and in all batches of this loop iteration.
    in_batch: u32,
    in_iteration: u32,
}

/// The last writes of the batch being applied. Writes that arrive together share their times.
#[derive(Clone, Copy, Default, Debug)]
struct QueuedWrites {
    at_us: u64,
    admission_us: u32,
    queue_us: u64,
    batch_wait_us: u64,
    count: u64,
}

#[derive(Clone, Copy, Default, Debug)]
struct LateResponses {
    op: i32,
    latency_us: u64,
    count: u64,
}

impl LatencyMeter {
    /// Counts a response in the loop iteration in which its request arrived.
    #[inline]
    pub(crate) fn prompt(&mut self, op: i32) {
        let operation = Operation::of(op) as usize;
        self.prompt[operation] += 1;
        self.prompt_operations |= 1 << operation;
    }

    /// Counts a response with the given latency. It may be recorded only by [`LatencyMeter::sent`].
    #[inline]
    pub(crate) fn count_late(&mut self, op: i32, latency_us: u64) {
        if (self.late.op, self.late.latency_us) != (op, latency_us) {
            self.record_late();
        }
        self.late = LateResponses {
            op,
            latency_us,
            count: self.late.count + 1,
        };
    }

    #[inline]
    fn record_late(&mut self) {
        if self.late.count > 0 {
            let late = std::mem::take(&mut self.late);
            self.times[Operation::of(late.op) as usize].record_n(late.latency_us, late.count);
        }
    }

    /// Records a completed write that arrived at `at_us`.
    #[inline]
    pub(crate) fn written(&mut self, at_us: u64, admission_us: u32, batch: &BatchTimes) {
        if !COUNTS {
            return;
        }
        let last = &self.queued;
        if last.count == 0 || (last.at_us, last.admission_us) != (at_us, admission_us) {
            self.record_queued();
            self.queued = QueuedWrites {
                at_us,
                admission_us,
                queue_us: batch.ordered_us.saturating_sub(at_us),
                batch_wait_us: batch.log_wait_us,
                count: 0,
            };
        }
        self.queued.count += 1;
        self.in_batch += 1;
    }

    fn record_queued(&mut self) {
        let writes = std::mem::take(&mut self.queued);
        if writes.count == 0 {
            return;
        }
        self.stages[WriteStage::Queue as usize].record_n(writes.queue_us, writes.count);
        let parts = QueueParts::of(
            writes.queue_us,
            writes.admission_us.into(),
            writes.batch_wait_us,
        );
        for (times, us) in self.queue_parts.iter_mut().zip(parts.all_us()) {
            times.record_n(us, writes.count);
        }
    }

    /// Records the stages shared by the batch's writes, which completed in the loop iteration that
    /// began at `now_us`.
    pub(crate) fn passed(&mut self, batch: &BatchTimes, now_us: u64) {
        if !COUNTS {
            return;
        }
        self.record_queued();
        let count = std::mem::take(&mut self.in_batch);
        if count == 0 {
            return;
        }
        let (log_us, quorum_us) = batch.log_and_quorum_us();
        let apply_us = now_us.saturating_sub(batch.committed_us);
        for (stage, us) in [
            (WriteStage::Log, log_us),
            (WriteStage::Quorum, quorum_us),
            (WriteStage::Apply, apply_us),
        ] {
            self.stages[stage as usize].record_n(us, u64::from(count));
        }
        self.in_iteration += count;
    }

    /// Records that the responses of a loop iteration lasting `iteration_us` have been sent.
    #[inline]
    pub(crate) fn sent(&mut self, iteration_us: u64) {
        self.record_late();
        if self.in_iteration > 0 {
            self.stages[WriteStage::Send as usize].record_n(
                iteration_us,
                u64::from(std::mem::take(&mut self.in_iteration)),
            );
        }
        while self.prompt_operations != 0 {
            let operation = self.prompt_operations.trailing_zeros() as usize;
            self.prompt_operations &= self.prompt_operations - 1;
            self.times[operation].record_n(
                iteration_us,
                u64::from(std::mem::take(&mut self.prompt[operation])),
            );
        }
    }

    /// Returns whether [`LatencyMeter::sent`] has anything to record.
    pub(crate) fn has_unsent(&self) -> bool {
        self.prompt_operations != 0 || self.in_iteration > 0 || self.late.count > 0
    }

    /// Returns the latencies, indexed by operation.
    pub fn times(&self) -> &[LatencyHistogram; Operation::ALL.len()] {
        &self.times
    }

    /// Returns the write latencies, indexed by stage.
    pub fn stages(&self) -> &[LatencyHistogram; WriteStage::ALL.len()] {
        &self.stages
    }

    /// Returns the parts of the queue time, in the order of [`QueueParts::NAMES`].
    pub fn queue_parts(&self) -> &[LatencyHistogram; QueueParts::NAMES.len()] {
        &self.queue_parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::request::opcode;
    use falconer_wire::zxid::Zxid;

    #[test]
    fn read_latency_is_that_of_the_loop_iteration() {
        let mut meter = LatencyMeter::default();
        meter.prompt(opcode::EXISTS);
        meter.count_late(opcode::CREATE, 60);
        assert!(meter.has_unsent());
        meter.sent(9);
        meter.sent(50);
        let sums = [Operation::Exists, Operation::Create]
            .map(|operation| meter.times()[operation as usize].sum_us());
        assert_eq!((sums, meter.has_unsent()), ([9, 60], false));
    }

    #[test]
    fn writes_of_a_batch_have_all_but_the_queue_in_common() {
        let mut meter = LatencyMeter::default();
        let batch = BatchTimes {
            zxid: Zxid(1),
            ordered_us: 100,
            log_wait_us: 4,
            durable_us: 130,
            committed_us: 180,
        };
        for (at_us, admission_us) in [(95, 2), (93, 0)] {
            meter.written(at_us, admission_us, &batch);
        }
        meter.passed(&batch, 181);
        // This batch has no writes from this shard.
        meter.passed(&batch, 300);
        assert!(meter.has_unsent());
        meter.sent(20);
        assert_eq!(
            WriteStage::ALL.map(|stage| meter.stages()[stage as usize].sum_us()),
            [12, 60, 100, 2, 40]
        );
        let parts = meter.queue_parts().each_ref().map(LatencyHistogram::sum_us);
        assert_eq!(parts, [2, 3, 7]);
        assert!(meter.stages().iter().all(|times| times.count() == 2) && !meter.has_unsent());
    }

    #[test]
    fn every_late_response_keeps_its_operation_and_latency() {
        let mut meter = LatencyMeter::default();
        let (set, create) = (opcode::SET_DATA, opcode::CREATE);
        for (op, latency_us) in [(set, 5), (set, 5), (create, 5), (set, 5), (set, 7)] {
            meter.count_late(op, latency_us);
        }
        assert!(meter.has_unsent());
        meter.sent(1);

        let totals = [Operation::SetData, Operation::Create].map(|operation| {
            let times = &meter.times()[operation as usize];
            (times.count(), times.sum_us())
        });
        assert_eq!((totals, meter.has_unsent()), ([(4, 22), (1, 5)], false));
    }
}
