//! Queues in memory that stand in for the submit rings of a standalone server.

use super::inputs::{PeerEvent, PipelineInputs};
use crate::handoff::long_record::LongRecord;
use crate::handoff::message::next_record;

/// One queue for each shard.
pub struct SubmitQueues(Vec<SoloSubmitQueue>);

impl SubmitQueues {
    pub fn new(shards: usize) -> SubmitQueues {
        SubmitQueues((0..shards).map(|_| SoloSubmitQueue::default()).collect())
    }

    /// Moves `records` to the end of a shard's queue.
    pub fn add(&mut self, shard: usize, records: &mut Vec<u8>) {
        self.0[shard].add(records);
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(SoloSubmitQueue::is_empty)
    }

    pub fn inputs(&mut self) -> impl PipelineInputs {
        &mut self.0[..]
    }
}

/// Records that a shard has submitted and the pipeline has not consumed.
#[derive(Default)]
struct SoloSubmitQueue {
    records: Vec<u8>,
    taken: usize,
}

impl SoloSubmitQueue {
    fn add(&mut self, records: &mut Vec<u8>) {
        if self.is_empty() {
            self.records.clear();
            self.taken = 0;
            std::mem::swap(&mut self.records, records);
        } else {
            self.records.append(records);
        }
    }

    fn is_empty(&self) -> bool {
        self.taken == self.records.len()
    }
}

/// Inputs of a standalone server, which has no peers.
impl PipelineInputs for &mut [SoloSubmitQueue] {
    fn next_peer_event(&mut self) -> Option<PeerEvent> {
        None
    }

    fn refuse(&mut self, peer: u16, _: &'static str) {
        unreachable!("no link with server {peer}");
    }

    fn requests(
        &mut self,
        shard: usize,
        max: usize,
        mut take: impl FnMut(&[u8], Option<&LongRecord>) -> bool,
    ) {
        let SoloSubmitQueue { records, taken } = &mut self[shard];
        for _ in 0..max {
            let Some((record, rest)) = next_record(&records[*taken..]) else {
                return;
            };
            *taken = records.len() - rest.len();
            if !take(record, None) {
                return;
            }
        }
    }
}
