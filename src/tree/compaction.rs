//! Heap compaction, which returns memory to the operating system after many nodes have been
//! deleted.
//!
//! Live objects are copied out of sparse chunks. One pass visits the whole tree in small parts,
//! interleaved with other work. Only memory locations change: readers see the same contents, and
//! older versions keep their own copies.

use super::TreeState;
use super::block::{NONE, NodeBlock};
use super::owner::NodeOwner;

/// Budget of name and path bytes per part. With longer paths, a call processes fewer parts.
const PART_BYTES: usize = 8 << 10;
/// Bytes of ACLs that take about as long to free as one part takes to compact.
const ACL_BYTES_PER_PART: usize = 64 << 10;

/// Parts compacted with each batch: about 10 us.
const PARTS_PER_BATCH: usize = 2;

/// The position at which a compaction pass resumes.
#[derive(Clone, Copy)]
pub(super) enum CompactionCursor {
    /// The part of the tree that starts at this position.
    Nodes(u64),
    /// The sessions after this id.
    Sessions(Option<i64>),
}

impl TreeState {
    /// Compacts up to `parts` parts of about 30 nodes at most. Returns false if there was nothing
    /// to do. The memory is released once a new version is published and the older ones are no
    /// longer read.
    pub fn tidy(&mut self, parts: usize) -> bool {
        self.compact(parts, true)
    }

    /// Does the share of the compaction that falls to one batch of writes.
    pub fn compact_for_batch(&mut self) {
        self.compact(PARTS_PER_BATCH, false);
    }

    /// Like [`TreeState::tidy`], but tolerates more waste unless the server `is_idle`.
    pub fn compact(&mut self, parts: usize, is_idle: bool) -> bool {
        if self.compaction.is_none() && self.heap.close_sparse_chunks(is_idle) {
            self.compaction = Some(CompactionCursor::Nodes(0));
        }
        let continues = self
            .acls
            .free_unused(&mut self.view.acls, parts * ACL_BYTES_PER_PART)
            || self.compaction.is_some();
        let mut read_bytes = 0;
        for _ in 0..parts {
            let Some(next) = self.compaction.filter(|_| read_bytes < parts * PART_BYTES) else {
                break;
            };
            self.compaction = match next {
                CompactionCursor::Nodes(at) => Some(
                    self.compact_nodes(at, &mut read_bytes)
                        .map_or(CompactionCursor::Sessions(None), CompactionCursor::Nodes),
                ),
                CompactionCursor::Sessions(after) => {
                    let (heap, root) = self.parts();
                    root.sessions
                        .compact_next(heap, after)
                        .map(|id| CompactionCursor::Sessions(Some(id)))
                }
            };
        }
        continues
    }

    /// Releases the empty chunks that are kept for future writes. Call when the server is idle.
    pub fn drop_spares(&mut self) {
        self.heap.free_recent();
        self.heap.release_spare();
    }

    fn compact_nodes(&mut self, at: u64, read_bytes: &mut usize) -> Option<u64> {
        let (heap, root) = self.parts();
        let (nodes, next) = root.nodes.compact_part(heap, at, read_bytes);
        for number in nodes.into_iter().filter(|number| *number != NONE) {
            root.child_sets.compact(heap, number);
            let node = root.nodes.numbered(heap.mem(), number);
            let owner = NodeBlock::at(heap.mem(), node).owner();
            if let NodeOwner::Session(id) = NodeOwner::of(owner) {
                root.sessions.compact_nodes(heap, id, number);
            }
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::super::model::{OwnedChange, OwnedOp, batch_of};
    use super::super::{ApplyOptions, ApplyOutput, TreeState};
    use falconer_wire::zxid::Zxid;

    fn apply(state: &mut TreeState, op: &OwnedOp) {
        let batch = batch_of(state.applied().max(Zxid::begin(1)).next(), op);
        for txn in batch.txns() {
            state.apply(txn, &mut ApplyOutput::default(), ApplyOptions::default());
        }
    }

    fn path(i: u32) -> String {
        format!("/{}/node-{i:08}", i % 7)
    }

    #[test]
    fn chunks_that_are_emptied_one_after_the_other_go_back() {
        let mut heap = super::super::heap::Heap::new();
        let objects: Vec<_> = (0..10_000).map(|_| heap.alloc(400)).collect();
        let full_bytes = heap.resident_bytes();
        for object in objects {
            heap.retire(object);
        }
        heap.publish();
        assert!(
            heap.resident_bytes() > full_bytes / 10 * 9,
            "chunks are released gradually"
        );
        while heap.has_garbage() {
            heap.publish();
        }
        assert!(
            heap.resident_bytes() < full_bytes / 4,
            "{} of {full_bytes}",
            heap.resident_bytes()
        );
        heap.free_recent();
        for _ in 0..6 {
            heap.release_spare();
        }
        assert!(
            heap.resident_bytes() <= 128 << 10,
            "{} bytes without any object",
            heap.resident_bytes()
        );
    }

    #[test]
    fn moderate_waste_is_compacted_only_when_the_server_is_idle() {
        let sparse_heap = |objects: usize| {
            let mut heap = super::super::heap::Heap::new();
            let all: Vec<_> = (0..objects).map(|_| heap.alloc(127)).collect();
            for object in all.into_iter().step_by(2) {
                heap.retire(object);
            }
            heap
        };
        let mut wastes_5_mib = sparse_heap(10 << 10);
        assert!(
            !wastes_5_mib.close_sparse_chunks(false) && !wastes_5_mib.close_sparse_chunks(false)
        );
        assert!(wastes_5_mib.close_sparse_chunks(true));
        assert!(
            !wastes_5_mib.close_sparse_chunks(true),
            "one pass is enough"
        );
        assert!(sparse_heap(40 << 10).close_sparse_chunks(false));
    }

    /// Creates many nodes of different sizes, some of them ephemeral, then deletes all but a few.
    #[test]
    fn memory_of_deleted_nodes_comes_back_and_nothing_else_changes() {
        const COUNT: u32 = 60_000;
        let mut state = TreeState::new(true);
        apply(&mut state, &OwnedOp::CreateSession(0x77));
        let create = |path, len, owner, parent_creates| OwnedChange::Create {
            path,
            data: Some(vec![7; len]),
            acl: 0,
            owner,
            parent_creates,
        };
        apply(
            &mut state,
            &OwnedOp::Multi(
                (0..7)
                    .map(|i| create(format!("/{i}"), 0, 0, i + 1))
                    .collect(),
            ),
        );
        for first in (0..COUNT).step_by(500) {
            let owner = |i| if i % 3 == 0 { 0x77 } else { 0 };
            let changes = (first..first + 500)
                .map(|i| create(path(i), 500 + i as usize % 3 * 100, owner(i), i / 7 + 1))
                .collect();
            apply(&mut state, &OwnedOp::Multi(changes));
            state.publish();
        }
        let before = state.resident_bytes();
        for first in (0..COUNT).step_by(500) {
            let removed = (first..first + 500).filter(|i| i % 50 != 0);
            apply(
                &mut state,
                &OwnedOp::Multi(
                    removed
                        .map(|i| OwnedChange::Delete { path: path(i) })
                        .collect(),
                ),
            );
            state.publish();
        }
        for _ in 0..50 {
            state.publish();
        }
        let held = state.publish();
        let mut steps = 0;
        while state.tidy(10) {
            state.publish();
            steps += 1;
        }
        assert!(steps > 10, "compaction took several steps");
        let digest = held.digest();
        assert_eq!(
            (Some(held.compute_digest()), held.scrub(), state.scrub()),
            (digest, Ok(()), Ok(()))
        );
        drop(held);
        for _ in 0..50 {
            state.publish();
        }
        assert!(
            state.resident_bytes() < before / 3,
            "{} of {before} bytes",
            state.resident_bytes()
        );
        assert_eq!(
            (state.digest(), Some(state.compute_digest())),
            (digest, digest)
        );
        assert_eq!(
            state.ephemerals(0x77).len(),
            (0..COUNT).filter(|i| i % 150 == 0).count()
        );
        apply(&mut state, &OwnedOp::Close(0x77));
        for i in (0..COUNT).filter(|i| i % 50 == 0 && i % 3 != 0) {
            assert!(state.find(&path(i)).is_some());
        }
        assert_eq!(state.digest(), Some(state.compute_digest()));
    }
}
