//! Three-way merge of tries. Only the blocks that both sides have changed are visited.

use super::{BUCKET, BUCKET_LINES, LAST_BUCKET_MAX, Trie, entries, node};
use crate::tree::heap::{Heap, HeapHandle, HeapMerge, PAGE_WORDS};
use smallvec::SmallVec;

type BucketEntries = SmallVec<[u64; LAST_BUCKET_MAX]>;

impl Trie {
    /// Returns whether the trie has changed since the last version was published.
    pub(in crate::tree) fn is_new(self, heap: &Heap) -> bool {
        heap.is_new(self.root)
    }

    /// Adds the changes that lead from the published `base` to `fork`. They must concern other nodes than this trie's own changes.
    pub(in crate::tree) fn merge(&mut self, merge: &mut HeapMerge<'_>, base: Trie, fork: Trie) {
        if self.root == base.root {
            *self = fork;
        } else if fork.root != base.root {
            self.merge_inner(merge, [base.root, self.root, fork.root]);
        }
    }

    fn merge_inner(&mut self, merge: &mut HeapMerge<'_>, blocks: [HeapHandle; 3]) {
        let [base, own, fork] = blocks.map(|block| *merge.heap.mem().page(block));
        let (merged, mut conflicts) = (merge.heap.page_mut(blocks[1]), 0u32);
        for at in 0..PAGE_WORDS {
            merged[at] = if own[at] == base[at] { fork[at] } else { own[at] };
            conflicts |= u32::from((own[at] != base[at]) & (fork[at] != base[at])) << at;
        }
        merge.replaced_twice(blocks[0]);
        merge.heap.retire(blocks[2]);
        // Adjacent links may lead to one bucket, and then change together.
        let firsts = set_bits(conflicts).filter(|at| *at == 0 || base[at - 1] != base[*at]);
        let blocks_at = |at: usize| [base[at], own[at], fork[at]].map(|link| HeapHandle::of(link & !BUCKET));
        firsts.clone().flat_map(blocks_at).for_each(|block| merge.heap.mem().prefetch(block, BUCKET_LINES));
        for at in firsts {
            if base[at] & BUCKET == 0 {
                self.merge_inner(merge, blocks_at(at));
            } else {
                let width = base[at..].iter().take_while(|link| **link == base[at]).count();
                self.merge_bucket(merge, blocks_at(at)[0], &fork[at..at + width]);
            }
        }
    }

    /// Repeats the fork's changes to the bucket `base`, which either side may have split.
    fn merge_bucket(&mut self, merge: &mut HeapMerge<'_>, base: HeapHandle, fork: &[u64]) {
        let (before, mut after) = (BucketEntries::from_slice(entries(merge.heap.mem().words(base))), BucketEntries::new());
        merge.replaced_twice(base);
        take_entries(merge.heap, fork, &mut after);
        // Entries keep their relative order.
        let mut rest = &after[..];
        for old in before {
            let Some(kept) = rest.iter().position(|entry| *entry == old) else {
                self.remove(merge.heap, old, node(old));
                continue;
            };
            rest[..kept].iter().for_each(|new| self.insert(merge.heap, *new, node(*new)));
            rest = &rest[kept + 1..];
        }
        rest.iter().for_each(|new| self.insert(merge.heap, *new, node(*new)));
    }
}

fn set_bits(mut mask: u32) -> impl Iterator<Item = usize> + Clone {
    std::iter::from_fn(move || {
        let rest = mask & mask.checked_sub(1)?;
        Some(std::mem::replace(&mut mask, rest).trailing_zeros() as usize)
    })
}

/// Appends the entries below `links`, and frees their blocks.
fn take_entries(heap: &mut Heap, links: &[u64], out: &mut BucketEntries) {
    for same in links.chunk_by(u64::eq) {
        let block = HeapHandle::of(same[0] & !BUCKET);
        match same[0] & BUCKET {
            0 => take_entries(heap, &{ *heap.mem().page(block) }, out),
            _ => out.extend_from_slice(entries(heap.mem().words(block))),
        }
        debug_assert!(heap.is_new(block), "a changed bucket leaves no published block");
        heap.retire(block);
    }
}
