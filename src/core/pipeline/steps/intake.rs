//! Takes requests from the shards' rings.
//!
//! The shards take turns. An iteration takes a bounded number of requests, however many shards
//! there are, so that log completions and peer messages do not wait long. The next iteration
//! continues with the next shard, so that backpressure delays every shard equally.

use super::iteration::Pipeline;
use crate::handoff::message::ToSequencer;
use crate::pipeline::inputs::{ClockReading, PipelineInputs};

/// Maximum requests in one shard's turn. Ordering and executing one takes about a microsecond.
const REQUESTS_PER_TURN: usize = 256;
/// The same while the log is idle. A burst then starts its first write early, and the rest of it is
/// ordered while the disk works.
const REQUESTS_BEFORE_FIRST_WRITE: usize = 96;
/// An iteration starts no further turn once it has taken this many requests.
const REQUESTS_PER_ITERATION: usize = 512;

impl Pipeline {
    /// Gives each shard at most one turn.
    pub(super) fn take_requests(&mut self, inputs: &mut impl PipelineInputs, now: ClockReading) {
        if !self.shard_messages.is_empty() {
            return;
        }
        let is_log_idle = self.journal.ready() && self.sequencer.open_txns() == 0;
        let turn_max = if is_log_idle {
            REQUESTS_BEFORE_FIRST_WRITE
        } else {
            REQUESTS_PER_TURN
        };
        let first = std::mem::take(&mut self.first_shard);
        let mut total = 0;
        for shard in (first..self.config.cores).chain(0..first) {
            if !inputs.has_requests(shard) {
                continue;
            }
            if total >= REQUESTS_PER_ITERATION || !self.sequencer.admits() {
                self.first_shard = shard;
                return;
            }
            total += self.take_turn(inputs, shard, turn_max, now);
        }
    }

    /// Orders up to `most` requests of one shard, and returns their number.
    fn take_turn(
        &mut self,
        inputs: &mut impl PipelineInputs,
        shard: usize,
        most: usize,
        now: ClockReading,
    ) -> usize {
        let Pipeline {
            sequencer, tree, ..
        } = self;
        let mut count = 0;
        inputs.requests(shard, most, |record, buffer| {
            let message = ToSequencer::decode(record).in_buffer(buffer);
            sequencer.on_shard_message(shard as u16, &message, tree.view(), now.ms, now.wall_ms);
            count += 1;
            sequencer.admits()
        });
        count
    }
}
