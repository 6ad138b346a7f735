//! Takes requests from the shards' rings and prefetches the nodes that ordering them needs.
//!
//! The shards take turns. An iteration takes a bounded number of requests, however many shards
//! there are, so that log completions and peer messages do not wait long. The next iteration
//! continues with the next shard, so that backpressure delays every shard equally.

use super::iteration::Pipeline;
use crate::handoff::message::{SubmitRequest, ToSequencer};
use crate::pipeline::inputs::{ClockReading, PipelineInputs};
use crate::prepare::lookups::ShardLookups;
use crate::sequencer::SequencerMessage;
use falconer_zab::message::Decode;

/// Maximum requests in one shard's turn. Preparing one takes about a microsecond.
const REQUESTS_PER_TURN: usize = 256;
/// The same while the log is idle. A burst then starts its first write early, and the rest of it is
/// ordered while the disk works.
const REQUESTS_BEFORE_FIRST_WRITE: usize = 96;
/// An iteration starts no further turn once it has taken this many requests.
const REQUESTS_PER_ITERATION: usize = 512;
/// Requests whose nodes are prefetched together. More would not stay in the first-level cache until
/// they are ordered.
const REQUESTS_PER_PREFETCH: usize = 32;
/// Such a group ends early once its multis have this many operations.
const OPERATIONS_PER_PREFETCH: usize = 32;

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
        let mut total = 0;
        while total < most && self.sequencer.admits() {
            let wanted =
                self.prefetch_group(inputs, shard, REQUESTS_PER_PREFETCH.min(most - total));
            let count = self.take_group(inputs, shard, wanted, now);
            total += count;
            if count < wanted {
                break;
            }
        }
        total
    }

    /// Prefetches the nodes of up to `most` requests of one shard. Returns how many requests to
    /// order next.
    fn prefetch_group(&self, inputs: &mut impl PipelineInputs, shard: usize, most: usize) -> usize {
        let Some(mut prefetch) = self
            .tree
            .view()
            .prefetch()
            .filter(|_| self.sequencer.proposes())
        else {
            return most;
        };
        let mut requests = 0;
        let mut operations = 0;
        inputs.peek(shard, most, |record| {
            if operations >= OPERATIONS_PER_PREFETCH {
                return;
            }
            requests += 1;
            if let (None, record) = ShardLookups::split(record)
                && let ToSequencer::Submit(submit) = ToSequencer::decode(record)
            {
                operations += prefetch.add_write(submit.opcode, submit.body);
            }
        });
        if operations >= OPERATIONS_PER_PREFETCH {
            requests
        } else {
            most
        }
    }

    /// Orders up to `most` requests of one shard without prefetching, and returns their number.
    fn take_group(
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
        inputs.requests(shard, most, |record| {
            let (lookups, record) = ShardLookups::split(record);
            sequencer.on_shard_record(
                shard as u16,
                &ToSequencer::decode(record),
                lookups.as_ref(),
                tree.view(),
                now.ms,
                now.wall_ms,
            );
            count += 1;
            sequencer.admits()
        });
        count
    }

    /// Prefetches the nodes of the next writes that followers have forwarded. Returns how many
    /// events that covers.
    pub(super) fn prefetch_forwarded(&self, inputs: &impl PipelineInputs) -> usize {
        let Some(mut prefetch) = self
            .tree
            .view()
            .prefetch()
            .filter(|_| self.sequencer.proposes())
        else {
            return REQUESTS_PER_PREFETCH;
        };
        let mut messages = 0;
        let mut operations = 0;
        inputs.peek_messages(REQUESTS_PER_PREFETCH, |fields| {
            if operations >= OPERATIONS_PER_PREFETCH {
                return;
            }
            messages += 1;
            if let Ok(SequencerMessage::Forward { submit, .. }) = SequencerMessage::decode(fields)
                && let Some(submit) = SubmitRequest::unvalidated(submit)
            {
                operations += prefetch.add_write(submit.opcode, submit.body);
            }
        });
        messages
    }
}
