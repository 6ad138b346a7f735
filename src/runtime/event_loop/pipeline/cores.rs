//! Publishes committed batches and responses to the cores, and reclaims batch buffers.
//!
//! Cores that have something to send to a client are woken at once; the others catch up later.

use super::PipelineDriver;
use crate::channel::commit_ring::CommitProducer;
use crate::channel::mesh::{Broadcast, SlotProducer};
use crate::control::{CoreHandle, Uptime};
use crate::ring::IoRing;
use falconer_core::handoff::committed::CommittedBatch;
use falconer_core::handoff::message::FromSequencer;
use falconer_core::handoff::wake::{CommitReaders, SleepingShard, shards_to_wake};
use falconer_core::pipeline::ShardMessage;
use falconer_wire::limits::COMMIT_RING_SLOTS;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Maximum number of applied batches that are tracked for reuse while still referenced. Beyond it
/// the oldest are not recycled.
const RETIRED_MAX: usize = 64;

/// The response rings to all cores.
pub(super) struct ResponseLanes {
    rings: Vec<SlotProducer<FromSequencer>>,
    /// The cores whose rings have unpublished responses.
    unpublished: Vec<usize>,
    /// For each core, whether it is in `unpublished`.
    is_listed: Vec<bool>,
}

impl ResponseLanes {
    pub(super) fn new(rings: Vec<SlotProducer<FromSequencer>>) -> ResponseLanes {
        ResponseLanes {
            is_listed: vec![false; rings.len()],
            rings,
            unpublished: Vec::new(),
        }
    }

    /// Returns false if the core's ring is full.
    fn push(&mut self, core: usize, message: FromSequencer) -> bool {
        if !std::mem::replace(&mut self.is_listed[core], true) {
            self.unpublished.push(core);
        }
        self.rings[core].push(message).is_ok()
    }

    /// Publishes the responses to one more core, and returns that core.
    fn publish_next(&mut self) -> Option<usize> {
        let core = self.unpublished.pop()?;
        self.is_listed[core] = false;
        self.rings[core].publish();
        Some(core)
    }
}

/// The cores, after a batch has been published.
struct CoreReaders<'a> {
    commits: &'a CommitProducer<CommittedBatch>,
    cores: &'a [CoreHandle],
    published: Broadcast,
}

impl CommitReaders for CoreReaders<'_> {
    fn ring_slots(&self) -> u64 {
        COMMIT_RING_SLOTS as u64
    }

    fn unapplied_max(&self) -> u64 {
        self.commits.held()
    }

    fn unapplied(&self, shard: usize) -> u64 {
        self.commits.behind(shard)
    }

    fn sleeping(&self, shard: usize) -> Option<SleepingShard<'_>> {
        let core = &self.cores[shard];
        // The sleep flag comes first: a core that is awake may still set a watch, but then also
        // finds this batch.
        if !core.sleep.is_announced(&self.published) {
            return None;
        }
        Some(SleepingShard {
            awaits_any_commit: core.awaits_any_commit.load(Ordering::Relaxed),
            watches: core.watches.get()?,
        })
    }
}

impl PipelineDriver {
    /// Moves pending batches and responses into the cores' rings until one is full.
    #[inline]
    pub(super) fn publish_to_cores(&mut self, ring: &mut IoRing) {
        if self.pipeline.next_shard_message().is_some() {
            self.publish_shard_messages(ring);
        }
    }

    fn publish_shard_messages(&mut self, ring: &mut IoRing) {
        while let Some(message) = self.pipeline.next_shard_message().cloned() {
            let taken = match message {
                ShardMessage::Sequencer { shard, message } => {
                    self.lanes.push(shard.into(), message)
                }
                ShardMessage::Batch(committed) => self.publish(ring, committed),
            };
            if !taken {
                break;
            }
            self.pipeline.pop_shard_message();
        }
        self.publish_responses(ring);
    }

    /// Publishes pending responses and then the batch: a core that sees a batch must see all
    /// earlier responses.
    fn publish(&mut self, ring: &mut IoRing, committed: Arc<CommittedBatch>) -> bool {
        self.publish_responses(ring);
        let published = self.commits.publish(committed.clone()).is_ok();
        if published {
            self.wake_concerned(ring, &committed);
            self.catch_up.on_published(&committed);
        }
        published
    }

    fn publish_responses(&mut self, ring: &mut IoRing) {
        while let Some(core) = self.lanes.publish_next() {
            if core != self.server.pipeline {
                self.server.cores[core].wake(ring);
            }
        }
    }

    // ---- other cores

    fn others(&self) -> impl Iterator<Item = (usize, &CoreHandle)> {
        self.server
            .cores
            .iter()
            .enumerate()
            .filter(|(core, _)| *core != self.server.pipeline)
    }

    fn wake_concerned(&self, ring: &mut IoRing, committed: &CommittedBatch) {
        if self.server.cores.len() == 1 {
            return;
        }
        let readers = CoreReaders {
            commits: &self.commits,
            cores: &self.server.cores,
            published: Broadcast::published(),
        };
        let others = self.others().map(|(index, _)| index);
        for index in shards_to_wake(committed, &readers, others) {
            self.server.cores[index].wake(ring);
        }
    }

    /// Wakes the cores that have unapplied batches, if those must not wait for their next tick.
    pub(super) fn wake_lagging(&mut self, ring: &mut IoRing, now: Uptime) {
        if !self.catch_up.poll(self.commits.held(), now.ms) {
            return;
        }
        for (index, core) in self.others() {
            if self.commits.behind(index) > 0 {
                core.wake(ring);
            }
        }
    }

    /// Returns the buffers of batches that every core has applied to the sequencer.
    pub(super) fn reclaim(&mut self) {
        if self.commits.held() == 0 && self.retired.is_empty() {
            return;
        }

        let PipelineDriver {
            commits,
            retired,
            pipeline,
            ..
        } = self;
        // Take the batch only if this is the last reference to its `CommittedBatch`.
        commits.reclaim(|committed| {
            retired.extend(Arc::into_inner(committed).and_then(CommittedBatch::into_batch))
        });
        for _ in 0..retired.len() {
            match Arc::try_unwrap(retired.pop_front().expect("counted")) {
                Ok(batch) => pipeline.recycle(batch),
                Err(batch) => retired.push_back(batch),
            }
        }
        // A batch still queued for a slow peer is freed after it is sent, instead of being
        // recycled.
        let late = retired.len().saturating_sub(RETIRED_MAX);
        retired.drain(..late);
    }
}
