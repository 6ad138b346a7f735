//! A copy-on-write hash trie from path hashes to node blocks, with 32-way inner blocks and small buckets as leaves.
//!
//! It grows by splitting one bucket at a time. Consecutive versions share everything except the paths to changed entries.
//!
//! ```text
//! inner    32 links: a handle, with the top bit set if it is a bucket's; several may lead to the same bucket
//! bucket   bits that all entries share << 32 | entries   entries in order: the hash's top 28 bits, the node's handle
//! ```
//! Hashes are uniform, so a bucket is searched by interpolation and few entries are read. The trie stores no paths: the caller compares
//! them and must not insert duplicates.

use super::heap::{Handle, Heap, Mem};
use smallvec::SmallVec;

/// Hash bits consumed per inner block.
const BITS: u32 = 5;
const WAYS: usize = 1 << BITS;
const BUCKET: u64 = 1 << 63;
/// Number of entries above which a bucket splits.
const BUCKET_MAX: usize = 30;
/// Higher threshold for a split that needs a new inner block, which costs as much memory as 33 entries.
const LAST_BUCKET_MAX: usize = 46;
/// Beyond 2^24 buckets (400 million nodes), buckets grow instead of splitting, because entries store only a prefix of the hash.
const SPLIT_BITS_MAX: u32 = 24;
const TAG_BITS: u32 = 64 - Handle::BITS;
/// Number of lookups prefetched as a group: about as many cache misses as a CPU keeps in flight.
pub const TOGETHER: usize = 16;
/// Cache lines occupied by a typical bucket, and by a node with 100 bytes of data.
const BUCKET_LINES: usize = 5;
pub(super) const NODE_LINES: usize = 3;

/// The root of the trie. A copy taken when a version is published is a snapshot of that version.
#[derive(Clone, Copy)]
pub(super) struct Trie {
    root: Handle,
}

/// A bucket, its parent block and the number of hash bits consumed to reach it.
#[derive(Clone, Copy)]
struct Place {
    inner: Handle,
    taken: u32,
    bucket: Handle,
}

#[inline]
fn way(hash: u64, taken: u32) -> usize {
    (hash << taken >> (64 - BITS)) as usize
}

fn entry(hash: u64, node: Handle) -> u64 {
    hash >> Handle::BITS << Handle::BITS | node.bits()
}

fn node(entry: u64) -> Handle {
    Handle::of(entry << TAG_BITS >> TAG_BITS)
}

fn head(bits: u32, len: usize) -> u64 {
    u64::from(bits) << 32 | len as u64
}

#[inline]
fn entries(bucket: &[u64]) -> &[u64] {
    &bucket[1..1 + bucket[0] as u32 as usize]
}

fn bits(bucket: &[u64]) -> u32 {
    (bucket[0] >> 32) as u32
}

/// Returns the index at which entries with this hash prefix start or would be inserted.
#[inline]
fn rank(bucket: &[u64], hash: u64) -> usize {
    let (entries, first) = (entries(bucket), entry(hash, Handle::NONE));
    let mut at = ((hash << bits(bucket) >> 56) as usize * entries.len()) >> 8;
    while at > 0 && entries[at - 1] >= first {
        at -= 1;
    }
    while at < entries.len() && entries[at] < first {
        at += 1;
    }
    at
}

/// Returns the nodes whose stored hash prefix matches `hash`.
#[inline]
fn like(bucket: &[u64], hash: u64) -> impl Iterator<Item = Handle> {
    let from = &entries(bucket)[rank(bucket, hash)..];
    from.iter().take_while(move |entry| (**entry ^ hash) >> Handle::BITS == 0).map(|entry| node(*entry))
}

/// Returns the bucket size in words for `len` entries, with some spare capacity.
fn bucket_words(len: usize) -> usize {
    (len + 2).next_multiple_of(4) - 1
}

fn make(heap: &mut Heap, bits: u32, entries: &[u64]) -> Handle {
    let handle = heap.alloc(bucket_words(entries.len()));
    let words = heap.words_mut(handle);
    words[0] = head(bits, entries.len());
    words[1..=entries.len()].copy_from_slice(entries);
    handle
}

impl Trie {
    pub(super) fn new(heap: &mut Heap) -> Trie {
        let empty = make(heap, 0, &[]).bits() | BUCKET;
        let root = heap.alloc(WAYS);
        heap.words_mut(root)[..WAYS].fill(empty);
        Trie { root }
    }

    #[inline]
    fn bucket(self, mem: Mem<'_>, hash: u64) -> Handle {
        let (mut inner, mut taken) = (self.root, 0);
        loop {
            let link = mem.words(inner)[way(hash, taken)];
            if link & BUCKET != 0 {
                return Handle::of(link ^ BUCKET);
            }
            (inner, taken) = (Handle::of(link), taken + BITS);
        }
    }

    /// Returns the node with this `hash` that `is_it` accepts.
    #[inline]
    pub(super) fn find(self, mem: Mem<'_>, hash: u64, mut is_it: impl FnMut(Handle) -> bool) -> Option<Handle> {
        like(mem.words(self.bucket(mem, hash)), hash).find(|node| is_it(*node))
    }

    /// Prefetches the trie paths and candidate nodes of up to [`TOGETHER`] hashes. All paths descend in lockstep, so their cache misses
    /// overlap.
    pub(super) fn prefetch(self, mem: Mem<'_>, hashes: &[u64]) {
        let mut links = [self.root.bits(); TOGETHER];
        let (mut taken, mut left) = (0, hashes.len());
        while left > 0 {
            for (link, hash) in links[..hashes.len()].iter_mut().zip(hashes).filter(|(link, _)| **link & BUCKET == 0) {
                *link = mem.words(Handle::of(*link))[way(*hash, taken)];
                let next = Handle::of(*link & !BUCKET);
                if *link & BUCKET == 0 {
                    mem.prefetch_word(next, 0);
                    mem.prefetch_word(next, 1 + way(*hash, taken + BITS));
                } else {
                    mem.prefetch(next, BUCKET_LINES);
                    left -= 1;
                }
            }
            taken += BITS;
        }
        let (mut nodes, mut count) = ([Handle::NONE; TOGETHER], 0);
        for node in links.iter().zip(hashes).filter_map(|(link, hash)| like(mem.words(Handle::of(link ^ BUCKET)), *hash).next()) {
            mem.prefetch(node, NODE_LINES);
            (nodes[count], count) = (node, count + 1);
        }
        nodes[..count].iter().for_each(|node| mem.prefetch_rest(*node, NODE_LINES));
    }

    /// Returns the nodes of the bucket that covers `hash`, and the first hash of the next bucket or `None` after the last.
    pub(super) fn nodes_around(self, mem: Mem<'_>, hash: u64) -> (impl Iterator<Item = Handle> + use<'_>, Option<u64>) {
        let bucket = mem.words(self.bucket(mem, hash));
        let span = u64::MAX >> bits(bucket);
        (entries(bucket).iter().map(|entry| node(*entry)), (hash | span).checked_add(1))
    }

    /// Makes the inner blocks on the path to the bucket mutable.
    fn reach(&mut self, heap: &mut Heap, hash: u64) -> Place {
        self.root = heap.own(self.root, 0);
        let (mut inner, mut taken) = (self.root, 0);
        loop {
            let (at, link) = (way(hash, taken), heap.mem().words(inner)[way(hash, taken)]);
            taken += BITS;
            if link & BUCKET != 0 {
                return Place { inner, taken, bucket: Handle::of(link ^ BUCKET) };
            }
            let child = heap.own(Handle::of(link), 0);
            if child.bits() != link {
                heap.words_mut(inner)[at] = child.bits();
            }
            inner = child;
        }
    }

    /// Moves the bucket for `hash` and the blocks on its path out of closed chunks.
    pub(super) fn renew(&mut self, heap: &mut Heap, hash: u64) {
        let (mut at, mut taken) = (self.root, 0);
        while !heap.is_closed(at) {
            let link = heap.mem().words(at)[way(hash, taken)];
            at = Handle::of(link & !BUCKET);
            if link & BUCKET != 0 && !heap.is_closed(at) {
                return;
            }
            taken += BITS;
        }
        self.own_bucket(heap, hash, 0);
    }

    /// Points the links for all hashes that share their first `bits` with `hash` at `bucket`.
    fn lead(heap: &mut Heap, place: Place, hash: u64, bits: u32, bucket: Handle) {
        let wide = 1 << (place.taken - bits);
        let first = way(hash, place.taken - BITS) & !(wide - 1);
        heap.words_mut(place.inner)[first..first + wide].fill(bucket.bits() | BUCKET);
    }

    /// Returns the bucket for `hash`, mutable and with capacity for `more` additional entries.
    fn own_bucket(&mut self, heap: &mut Heap, hash: u64, more: usize) -> Handle {
        loop {
            let place = self.reach(heap, hash);
            let words = heap.mem().words(place.bucket);
            let (len, bits) = (entries(words).len(), bits(words));
            let most = if bits == place.taken { LAST_BUCKET_MAX } else { BUCKET_MAX };
            if len + more <= most || bits == SPLIT_BITS_MAX {
                let bucket = heap.own(place.bucket, bucket_words(len + more));
                if bucket != place.bucket {
                    Trie::lead(heap, place, hash, bits, bucket);
                }
                return bucket;
            }
            if bits == place.taken {
                let inner = heap.alloc(WAYS);
                heap.words_mut(inner)[..WAYS].fill(place.bucket.bits() | BUCKET);
                heap.words_mut(place.inner)[way(hash, place.taken - BITS)] = inner.bits();
                continue;
            }
            Trie::split(heap, place, hash, bits);
        }
    }

    /// Splits a bucket on the next hash bit.
    fn split(heap: &mut Heap, place: Place, hash: u64, bits: u32) {
        let next = 1 << (63 - bits);
        let entries: SmallVec<[u64; LAST_BUCKET_MAX]> = SmallVec::from_slice(entries(heap.mem().words(place.bucket)));
        let (low, high) = entries.split_at(entries.partition_point(|entry| entry & next == 0));
        for (half, entries) in [(0, low), (next, high)] {
            let bucket = make(heap, bits + 1, entries);
            Trie::lead(heap, place, hash & !next | half, bits + 1, bucket);
        }
        heap.give_up(place.bucket);
    }

    pub(super) fn insert(&mut self, heap: &mut Heap, hash: u64, node: Handle) {
        let bucket = self.own_bucket(heap, hash, 1);
        let words = heap.words_mut(bucket);
        let (at, len) = (rank(words, hash) + 1, entries(words).len());
        words.copy_within(at..=len, at + 1);
        words[at] = entry(hash, node);
        words[0] += 1;
    }

    /// Replaces a node, which must be present.
    pub(super) fn replace(&mut self, heap: &mut Heap, hash: u64, old: Handle, new: Handle) {
        let bucket = self.own_bucket(heap, hash, 0);
        let words = heap.words_mut(bucket);
        let at = position(words, hash, old);
        words[at] = entry(hash, new);
    }

    /// Removes a node, which must be present.
    pub(super) fn remove(&mut self, heap: &mut Heap, hash: u64, node: Handle) {
        let bucket = self.own_bucket(heap, hash, 0);
        let words = heap.words_mut(bucket);
        let (at, len) = (position(words, hash, node), entries(words).len());
        words.copy_within(at + 1..=len, at);
        words[0] -= 1;
    }
}

fn position(bucket: &[u64], hash: u64, node: Handle) -> usize {
    let (wanted, first) = (entry(hash, node), rank(bucket, hash));
    let further = entries(bucket)[first..].iter().position(|entry| *entry == wanted);
    first + further.expect("every node is indexed") + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(i: u64) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&i.to_le_bytes())
    }

    fn all(trie: Trie, mem: Mem<'_>) -> Vec<u64> {
        let (mut found, mut next) = (Vec::new(), Some(0));
        while let Some(at) = next {
            let (nodes, beyond) = trie.nodes_around(mem, at);
            found.extend(nodes.map(Handle::bits));
            next = beyond;
        }
        found.sort_unstable();
        found
    }

    #[test]
    fn nodes_are_found_through_all_splits_and_in_old_versions() {
        let mut heap = Heap::new();
        let mut trie = Trie::new(&mut heap);
        for i in 1..=50_000 {
            trie.insert(&mut heap, hash(i), Handle::of(i));
        }
        let (old, then) = (heap.publish(), trie);
        for i in (1..=50_000).step_by(3) {
            trie.remove(&mut heap, hash(i), Handle::of(i));
        }
        for i in (2..=50_000).step_by(3) {
            trie.replace(&mut heap, hash(i), Handle::of(i), Handle::of(i + 100_000));
        }
        for i in 1..=50_000 {
            let now = [Some(i), None, Some(i + 100_000)][(i % 3) as usize].map(Handle::of);
            assert_eq!(trie.find(heap.mem(), hash(i), |node| Some(node) == now), now);
            assert_eq!(then.find(old.mem(), hash(i), |node| node == Handle::of(i)), Some(Handle::of(i)));
        }
        assert!(all(then, old.mem()).into_iter().eq(1..=50_000));
        assert_eq!(all(trie, heap.mem()).len(), 33_333);
    }

    #[test]
    fn equal_hashes_do_not_split_for_ever() {
        let mut heap = Heap::new();
        let mut trie = Trie::new(&mut heap);
        for i in 1..=3000 {
            trie.insert(&mut heap, 7, Handle::of(i));
        }
        assert_eq!(trie.find(heap.mem(), 7, |node| node == Handle::of(2999)), Some(Handle::of(2999)));
        assert_eq!(all(trie, heap.mem()).len(), 3000);
    }
}
