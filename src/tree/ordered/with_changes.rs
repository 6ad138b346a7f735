//! Reads a set as it will be once some changes are [merged](super::merge) into it. The changes are
//! of distinct keys, and in ascending order.

use super::block::{BLOCK_LINES, BTreeBlock, BTreeEntry};
use super::{BTreeIter, HeapBTree, SetChange};
use crate::heap::{HeapHandle, HeapRef};
use falconer_wire::jute;
use std::cmp::Ordering::{Equal, Greater, Less};
use std::iter::Peekable;
use std::ops::Range;

/// Iterator returned by [`HeapBTree::keys_with`].
pub(crate) struct KeysWithChanges<'a> {
    stored: Peekable<BTreeIter<'a, false>>,
    changes: std::vec::IntoIter<SetChange<'a>>,
}

impl<'a> Iterator for KeysWithChanges<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        while let Some(&change) = self.changes.as_slice().first() {
            let key = change.key.bytes;
            let order = self.stored.peek().map(|(stored, _)| (*stored).cmp(key));
            if order == Some(Less) {
                break;
            }

            self.changes.next();
            if change.is_insert {
                return Some(key);
            }
            // The key is missing only if memory is corrupt, which a scrub must live to report.
            if order == Some(Equal) {
                self.stored.next();
            }
        }
        self.stored.next().map(|(key, _)| key)
    }
}

/// Appends keys as jute strings.
struct KeyEncoder<'c, 'k, 'o> {
    /// The changes whose keys follow those in `out`.
    changes: &'c [SetChange<'k>],
    out: &'o mut Vec<u8>,
    len_max: usize,
}

impl HeapBTree<false> {
    /// Returns the keys in order, starting after `after` if it is given.
    pub(crate) fn keys_with<'a>(
        self,
        mem: HeapRef<'a>,
        mut changes: Vec<SetChange<'a>>,
        after: Option<&[u8]>,
    ) -> KeysWithChanges<'a> {
        let stored = match after {
            Some(after) => {
                changes.retain(|change| change.key.bytes > after);
                self.iter_after(mem, after)
            }
            None => self.iter(mem),
        };
        KeysWithChanges {
            stored: stored.peekable(),
            changes: changes.into_iter(),
        }
    }

    /// Appends the keys as jute strings. May stop early once `out` is longer than `len_max`.
    pub(crate) fn encode_with(
        self,
        mem: HeapRef<'_>,
        changes: &[SetChange<'_>],
        out: &mut Vec<u8>,
        len_max: usize,
    ) {
        let mut encoder = KeyEncoder {
            changes,
            out,
            len_max,
        };
        if !self.top.is_none() && !encoder.subtree(mem, self.top) {
            return;
        }
        // These are insertions after the last stored key.
        for change in encoder.changes {
            jute::write_buffer(encoder.out, Some(change.key.bytes));
        }
    }
}

impl KeyEncoder<'_, '_, '_> {
    /// Returns false once the output is too long.
    fn subtree(&mut self, mem: HeapRef<'_>, handle: HeapHandle) -> bool {
        let block = BTreeBlock::read::<false>(mem, handle);
        if block.level == 0 {
            self.leaf(&block);
            return self.out.len() <= self.len_max;
        }

        let ends = || block.starts().skip(1).chain([block.entries.len()]);
        for end in ends() {
            mem.prefetch(block.child(end), BLOCK_LINES);
        }
        ends().all(|end| self.subtree(mem, block.child(end)))
    }

    #[inline]
    fn leaf(&mut self, leaf: &BTreeBlock<'_>) {
        let mut at = 0;
        while let Some((change, later)) = self.changes.split_first()
            && matches!(leaf.compare(leaf.last, change.key).0, Equal | Greater)
        {
            let (Ok(end) | Err(end)) = leaf.seek_from(at, change.key);
            if end > at {
                self.entries(leaf, at..end);
            }
            if change.is_insert {
                jute::write_buffer(self.out, Some(change.key.bytes));
                at = end;
            } else {
                at = leaf.entry(end).next;
            }
            self.changes = later;
        }
        self.entries(leaf, at..leaf.entries.len());
    }

    /// Appends the keys in this byte range of a leaf.
    #[inline(always)]
    fn entries(&mut self, leaf: &BTreeBlock<'_>, range: Range<usize>) {
        let out = &mut *self.out;
        let start = out.len();
        out.resize(start + range.len() * 3 / 2 + 16, 0);

        // Short keys are copied with a fixed length, which needs no call. A key's length byte
        // becomes the last byte of its jute length.
        let mut at = range.start;
        let mut room = &mut out[start..];
        while at < range.end
            && let Some(entry @ &[len @ ..24, ..]) = leaf.padded[at..].first_chunk::<24>()
            && let Some(string) = room.first_chunk_mut::<27>()
        {
            string[..4].fill(0);
            string[3..].copy_from_slice(entry);
            at += 1 + usize::from(len);
            room = &mut room[4 + usize::from(len)..];
        }
        let unused = room.len();
        out.truncate(out.len() - unused);

        while at < range.end && out.len() <= self.len_max {
            let BTreeEntry { key, next, .. } = leaf.entry(at);
            jute::write_buffer(out, Some(key));
            at = next;
        }
    }
}
