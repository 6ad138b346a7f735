//! A flat hash table from path hashes to node blocks, in the heap's versioned buckets.
//!
//! Each bucket covers one prefix of the hash. The table grows by linear hashing: it splits one
//! bucket at a time, in the order of the prefixes, so growth never pauses a write.
//!
//! ```text
//! entry      the hash's top 28 bits, the node's handle
//! bucket     up to 14 entries; or 13 and the handle of an overflow list
//! overflow   length   entries                 an ordinary copy-on-write object
//! ```
//! The index stores no paths: the caller compares them and must not insert duplicates.

use super::heap::{BUCKET_SLOTS as SLOTS, Bucket, Heap, HeapHandle, HeapRef};
use smallvec::SmallVec;

/// The mean number of entries per bucket. Buckets that are about to split have up to twice as many.
const LOAD: u64 = 8;
/// In place of a bucket's length: its last slot holds an overflow list.
const OVERFLOWS: usize = SLOTS + 1;
const LAST_SLOT: usize = SLOTS - 1;
const TAG_BITS: u32 = 64 - HeapHandle::BITS;
/// Beyond this (a billion nodes) the overflow lists grow instead, because entries store only a
/// prefix of the hash.
const BUCKETS_MAX: u32 = 1 << (TAG_BITS - 1);
const BUCKETS_MIN: u32 = 2;
/// Number of lookups prefetched as a group: about as many cache misses as a CPU keeps in flight.
pub const TOGETHER: usize = 16;
/// Cache lines occupied by a node with 100 bytes of data.
pub(super) const NODE_LINES: usize = 3;

type Entries = SmallVec<u64, 48>;

/// The root of the index. A copy taken when a version is published is a snapshot of that version.
/// A heap has only one index.
#[derive(Clone, Copy)]
pub(super) struct PathIndex {
    /// The version of the heap that last changed a bucket.
    version: u64,
    len: u64,
    buckets: u32,
    /// The prefix length of the buckets that have split in this round. The others have one less.
    bits: u32,
}

/// Returns the entry for a node. Entries sort by hash.
pub(super) fn entry(hash: u64, node: HeapHandle) -> u64 {
    hash >> HeapHandle::BITS << HeapHandle::BITS | node.bits()
}

/// Returns whether the entry may be that of the node with this hash.
#[inline]
fn has_hash(entry: u64, hash: u64) -> bool {
    (entry ^ hash) >> HeapHandle::BITS == 0
}

#[inline]
fn node(entry: u64) -> HeapHandle {
    HeapHandle::of(entry << TAG_BITS >> TAG_BITS)
}

/// Returns the number of entries in the bucket itself, and its overflow list or the null handle.
#[inline(always)]
fn shape(bucket: &Bucket) -> (usize, HeapHandle) {
    match bucket.len() {
        OVERFLOWS => (LAST_SLOT, HeapHandle::of(bucket.slot(LAST_SLOT))),
        len => (len, HeapHandle::NONE),
    }
}

#[inline]
fn overflow_entries(mem: HeapRef<'_>, list: HeapHandle) -> &[u64] {
    if list.is_none() {
        return &[];
    }
    let words = mem.words(list);
    &words[1..][..words[0] as usize]
}

/// Appends an entry to an overflow list, and returns the list, which may have moved.
fn push_overflow(heap: &mut Heap, list: HeapHandle, entry: u64) -> HeapHandle {
    let len = overflow_entries(heap.mem(), list).len() + 1;
    let used = 8 * len;
    let list = heap.splice(list, used, used..used, 8, 1 + len);

    let words = heap.words_mut(list);
    words[0] = len as u64;
    words[len] = entry;
    list
}

/// Returns the bucket that splits when the one with this number is added.
fn split_for(added: u32) -> u32 {
    added >> 1 >> added.trailing_zeros()
}

impl PathIndex {
    pub(super) fn new(heap: &mut Heap) -> PathIndex {
        let mut index = PathIndex {
            version: 0,
            len: 0,
            buckets: 0,
            bits: 0,
        };
        for _ in 0..BUCKETS_MIN {
            index.add_bucket(heap);
        }
        index
    }

    pub(super) fn len(self) -> usize {
        self.len as usize
    }

    fn add_bucket(&mut self, heap: &mut Heap) {
        heap.add_bucket();
        self.version = heap.building();
        self.buckets += 1;
        self.bits = self.buckets.ilog2() + 1;
    }

    #[inline]
    fn is_overloaded(&self) -> bool {
        self.len > LOAD * u64::from(self.buckets) && self.buckets < BUCKETS_MAX
    }

    /// Returns the number of the bucket for `hash`.
    ///
    /// A split leaves the prefix extended by 0 in place, and gives the one extended by 1 the next
    /// number. So the number is the prefix with a 1 in front, and without its last 1 and what
    /// follows.
    #[inline(always)]
    fn number(&self, hash: u64) -> u32 {
        let prefix = 1 << self.bits | (hash >> (64 - self.bits)) as u32;
        let is_unsplit = prefix >> 1 >= self.buckets;
        let prefix = prefix & !u32::from(is_unsplit);
        prefix >> 1 >> prefix.trailing_zeros()
    }

    /// Returns the first node in the bucket itself that may have this hash. Without one, returns
    /// the overflow list or the null handle.
    #[inline(always)]
    fn probe(
        &self,
        mem: HeapRef<'_>,
        bucket: &Bucket,
        hash: u64,
    ) -> Result<HeapHandle, HeapHandle> {
        mem.buckets().read(
            bucket,
            self.version,
            #[inline(always)]
            |bucket| {
                let (len, overflow) = shape(bucket);
                let found = bucket.slots(len).find(|entry| has_hash(*entry, hash));
                found.map(node).ok_or(overflow)
            },
        )
    }

    #[inline(always)]
    fn bucket<'a>(&self, mem: HeapRef<'a>, hash: u64) -> &'a Bucket {
        mem.buckets().current(self.number(hash))
    }

    /// Appends all entries of a bucket to `out`, and returns its overflow list.
    #[inline(never)]
    fn load(&self, mem: HeapRef<'_>, number: u32, out: &mut Entries) -> HeapHandle {
        let bucket = mem.buckets().current(number);
        let ((len, overflow), slots) = mem.buckets().read(bucket, self.version, |bucket| {
            let slots: [u64; SLOTS] = std::array::from_fn(|at| bucket.slot(at));
            (shape(bucket), slots)
        });
        out.extend_from_slice_copy(&slots[..len]);
        out.extend_from_slice_copy(overflow_entries(mem, overflow));
        overflow
    }

    /// Overwrites a bucket. The caller retires its old overflow list.
    fn store(&mut self, heap: &mut Heap, number: u32, entries: &[u64]) {
        let overflow = (entries.len() > SLOTS).then(|| {
            let rest = &entries[LAST_SLOT..];
            let list = heap.alloc(1 + rest.len());
            let words = heap.words_mut(list);
            words[0] = rest.len() as u64;
            words[1..=rest.len()].copy_from_slice(rest);
            list
        });

        self.version = heap.building();
        let bucket = heap.bucket_mut(number);
        bucket.set_len(entries.len().min(OVERFLOWS));
        for (at, entry) in entries.iter().take(SLOTS).enumerate() {
            bucket.set_slot(at, *entry);
        }
        if let Some(list) = overflow {
            bucket.set_slot(LAST_SLOT, list.bits());
        }
    }

    /// Changes a bucket as a whole. This is the slow way, for overflows and splits.
    #[inline(never)]
    fn rewrite(&mut self, heap: &mut Heap, number: u32, change: impl FnOnce(&mut Entries)) {
        let mut entries = Entries::new();
        let overflow = self.load(heap.mem(), number, &mut entries);
        if !overflow.is_none() {
            heap.retire(overflow);
        }

        change(&mut entries);
        self.store(heap, number, &entries);
    }

    /// Fills a new index with sorted entries.
    pub(super) fn fill(&mut self, heap: &mut Heap, entries: &[u64]) {
        assert_eq!(self.len, 0, "the index is new");
        self.len = entries.len() as u64;
        while self.is_overloaded() {
            self.add_bucket(heap);
        }

        let layout = *self;
        for run in entries.chunk_by(|one, next| layout.number(*one) == layout.number(*next)) {
            self.store(heap, layout.number(run[0]), run);
        }
    }

    /// Returns the node with this `hash` that `is_it` accepts.
    #[inline]
    pub(super) fn find(
        &self,
        mem: HeapRef<'_>,
        hash: u64,
        mut is_it: impl FnMut(HeapHandle) -> bool,
    ) -> Option<HeapHandle> {
        let mut candidate = match self.probe(mem, self.bucket(mem, hash), hash) {
            Ok(candidate) => candidate,
            Err(overflow) => candidates(overflow_entries(mem, overflow), hash).next()?,
        };

        let mut rejected = 0;
        while !is_it(candidate) {
            rejected += 1;
            candidate = self.nth_candidate(mem, hash, rejected)?;
        }
        Some(candidate)
    }

    #[cold]
    fn nth_candidate(&self, mem: HeapRef<'_>, hash: u64, nth: usize) -> Option<HeapHandle> {
        let mut entries = Entries::new();
        self.load(mem, self.number(hash), &mut entries);
        candidates(&entries, hash).nth(nth)
    }

    /// Prefetches the buckets and candidate nodes of up to [`TOGETHER`] hashes, in stages, so that
    /// their cache misses overlap. Returns the first candidate for each hash, or the null handle.
    pub(super) fn prefetch(&self, mem: HeapRef<'_>, hashes: &[u64]) -> [HeapHandle; TOGETHER] {
        let hashes = &hashes[..hashes.len().min(TOGETHER)];
        let mut buckets = [mem.buckets().current(0); TOGETHER];
        for (bucket, hash) in buckets.iter_mut().zip(hashes) {
            *bucket = self.bucket(mem, *hash);
            bucket.prefetch();
        }

        let mut nodes = [HeapHandle::NONE; TOGETHER];
        let mut overflows = SmallVec::<(usize, HeapHandle), TOGETHER>::new();
        for (at, hash) in hashes.iter().enumerate() {
            match self.probe(mem, buckets[at], *hash) {
                Ok(node) => {
                    mem.prefetch(node, NODE_LINES);
                    nodes[at] = node;
                }
                Err(HeapHandle::NONE) => {}
                Err(list) => {
                    mem.prefetch(list, 2);
                    overflows.push((at, list));
                }
            }
        }

        for &(at, list) in &overflows {
            if let Some(node) = candidates(overflow_entries(mem, list), hashes[at]).next() {
                mem.prefetch(node, NODE_LINES);
                nodes[at] = node;
            }
        }

        for node in nodes[..hashes.len()].iter().filter(|node| !node.is_none()) {
            mem.prefetch_rest(*node, NODE_LINES);
        }
        nodes
    }

    /// Prefetches the buckets and overflow lists for hashes that are expected to be absent. Only
    /// the writer may call this.
    pub(super) fn prefetch_absent(&self, mem: HeapRef<'_>, hashes: &[u64]) {
        let buckets = hashes.iter().map(|hash| self.bucket(mem, *hash));
        let buckets: SmallVec<&Bucket, { 2 * TOGETHER }> = buckets.collect();
        for bucket in &buckets {
            bucket.prefetch();
        }
        for bucket in buckets {
            let (_, overflow) = shape(bucket);
            if !overflow.is_none() {
                mem.prefetch(overflow, 2);
            }
        }
    }

    pub(super) fn prefetch_buckets(&self, mem: HeapRef<'_>, hashes: &[u64]) {
        for hash in hashes {
            self.bucket(mem, *hash).prefetch();
        }
    }

    /// Call before [`PathIndex::prefetch`] in an old version. Its buckets are then mostly copies,
    /// each of which would be a cache miss of its own.
    pub(super) fn prefetch_copies(&self, mem: HeapRef<'_>, hashes: &[u64]) {
        self.prefetch_buckets(mem, hashes);
        for hash in hashes {
            mem.buckets()
                .prefetch_copy(self.bucket(mem, *hash), self.version);
        }
    }

    /// Returns the two to four buckets of the part that covers `hash`, and the first hash of the
    /// next part. The table never shrinks, so that hash starts a part in all later versions too.
    fn part(&self, hash: u64) -> (SmallVec<u32, 4>, Option<u64>) {
        let span = u64::MAX >> (self.bits - 2);
        let mut numbers: SmallVec<u32, 4> = (0..4)
            .map(|quarter| self.number(hash & !span | quarter << (64 - self.bits)))
            .collect();
        numbers.dedup();
        (numbers, (hash | span).checked_add(1))
    }

    /// Returns the nodes of the part that covers `hash`, and the first hash of the next part or
    /// `None` after the last.
    pub(super) fn nodes_around(
        &self,
        mem: HeapRef<'_>,
        hash: u64,
    ) -> (impl Iterator<Item = HeapHandle> + use<>, Option<u64>) {
        let (numbers, next) = self.part(hash);
        let mut entries = Entries::new();
        for number in numbers {
            self.load(mem, number, &mut entries);
        }
        (entries.into_iter().map(node), next)
    }

    /// Returns the nodes that only this index has, and those that only `earlier` has.
    pub(super) fn difference(
        &self,
        mem: HeapRef<'_>,
        earlier: &PathIndex,
    ) -> (Vec<HeapHandle>, Vec<HeapHandle>) {
        let mut now = Entries::new();
        let mut then = Entries::new();
        for number in 0..self.buckets {
            if mem.buckets().current(number).changed_in() > earlier.version {
                self.load(mem, number, &mut now);
                if number < earlier.buckets {
                    earlier.load(mem, number, &mut then);
                }
            }
        }

        // A split moves entries, so they are compared across buckets.
        now.sort_unstable();
        then.sort_unstable();
        let only_in = |one: &[u64], other: &[u64]| {
            let entries = one
                .iter()
                .filter(|entry| other.binary_search(entry).is_err());
            entries.copied().map(node).collect()
        };
        (only_in(&now, &then), only_in(&then, &now))
    }

    /// Moves the overflow lists of the part that covers `hash` out of closed chunks.
    pub(super) fn compact_part(&mut self, heap: &mut Heap, hash: u64) {
        for number in self.part(hash).0 {
            let buckets = heap.mem().buckets();
            let (_, overflow) = buckets.read(buckets.current(number), self.version, shape);
            if heap.is_closed(overflow) {
                self.rewrite(heap, number, |_| ());
            }
        }
    }

    /// Adds a bucket, which takes the upper half of the next prefix.
    #[inline(never)]
    fn split(&mut self, heap: &mut Heap) {
        let added = self.buckets;
        let upper_bit = 1 << (64 - self.bits);
        self.add_bucket(heap);

        let mut upper = Entries::new();
        self.rewrite(heap, split_for(added), |entries| {
            upper.extend(
                entries
                    .iter()
                    .copied()
                    .filter(|entry| entry & upper_bit != 0),
            );
            entries.retain(|entry| *entry & upper_bit == 0);
        });
        self.store(heap, added, &upper);

        // The next splits are a few inserts away, and their buckets are scattered.
        let mem = heap.mem();
        let [next, later] = [1, 2].map(|ahead| mem.buckets().current(split_for(added + ahead)));
        let (_, overflow) = shape(next);
        mem.prefetch(overflow, 2);
        later.prefetch();
    }

    pub(super) fn insert(&mut self, heap: &mut Heap, hash: u64, node: HeapHandle) {
        let number = self.number(hash);
        self.version = heap.building();
        if !heap.append_to_bucket(number, entry(hash, node)) {
            self.insert_into_full(heap, number, entry(hash, node));
        }

        self.len += 1;
        if self.is_overloaded() {
            self.split(heap);
        }
    }

    fn insert_into_full(&mut self, heap: &mut Heap, number: u32, entry: u64) {
        let (_, list) = shape(&heap.bucket_mut(number));
        if list.is_none() {
            return self.rewrite(heap, number, |entries| entries.push(entry));
        }
        let list = push_overflow(heap, list, entry);
        heap.bucket_mut(number).set_slot(LAST_SLOT, list.bits());
    }

    /// Replaces a node, which must be present.
    pub(super) fn replace(&mut self, heap: &mut Heap, hash: u64, old: HeapHandle, new: HeapHandle) {
        let number = self.number(hash);
        let old = entry(hash, old);
        self.version = heap.building();
        let bucket = heap.bucket_mut(number);
        match slot_of(&bucket, old) {
            Some(at) => bucket.set_slot(at, entry(hash, new)),
            // The entry moves into the bucket itself, because a node that changes is likely to
            // change again.
            None => self.rewrite(heap, number, |entries| {
                entries.swap_remove(position(entries, old));
                entries.insert(0, entry(hash, new));
            }),
        }
    }

    /// Removes a node, which must be present.
    pub(super) fn remove(&mut self, heap: &mut Heap, hash: u64, node: HeapHandle) {
        let number = self.number(hash);
        let old = entry(hash, node);
        self.version = heap.building();
        let bucket = heap.bucket_mut(number);
        match bucket.len() {
            OVERFLOWS => self.rewrite(heap, number, |entries| {
                entries.swap_remove(position(entries, old));
            }),
            len => {
                let at = slot_of(&bucket, old).expect("every node is indexed");
                bucket.set_slot(at, bucket.slot(len - 1));
                bucket.set_len(len - 1);
            }
        }
        self.len -= 1;
    }
}

/// Returns the nodes whose stored hash prefix matches `hash`.
#[inline]
fn candidates(entries: &[u64], hash: u64) -> impl Iterator<Item = HeapHandle> {
    entries
        .iter()
        .filter(move |entry| has_hash(**entry, hash))
        .map(|entry| node(*entry))
}

#[inline]
fn slot_of(bucket: &Bucket, entry: u64) -> Option<usize> {
    bucket.slots(shape(bucket).0).position(|slot| slot == entry)
}

fn position(entries: &[u64], wanted: u64) -> usize {
    entries
        .iter()
        .position(|entry| *entry == wanted)
        .expect("every node is indexed")
}

#[cfg(test)]
mod tests {
    use super::super::heap::HeapReader;
    use super::*;

    fn hash(i: u64) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&i.to_le_bytes())
    }

    fn all(index: PathIndex, mem: HeapRef<'_>) -> Vec<u64> {
        let mut found = Vec::new();
        let mut next = Some(0);
        while let Some(at) = next {
            let (nodes, beyond) = index.nodes_around(mem, at);
            found.extend(nodes.map(HeapHandle::bits));
            next = beyond;
        }
        found.sort_unstable();
        found
    }

    #[test]
    fn nodes_are_found_through_all_splits_and_in_old_versions() {
        let mut heap = Heap::new();
        let mut index = PathIndex::new(&mut heap);
        for i in 1..=50_000 {
            index.insert(&mut heap, hash(i), HeapHandle::of(i));
        }
        let old = heap.publish();
        let then = index;
        for i in (1..=50_000).step_by(3) {
            index.remove(&mut heap, hash(i), HeapHandle::of(i));
        }
        for i in (2..=50_000).step_by(3) {
            index.replace(
                &mut heap,
                hash(i),
                HeapHandle::of(i),
                HeapHandle::of(i + 100_000),
            );
        }
        for i in 1..=50_000 {
            let now = [Some(i), None, Some(i + 100_000)][(i % 3) as usize].map(HeapHandle::of);
            assert_eq!(
                index.find(heap.mem(), hash(i), |node| Some(node) == now),
                now
            );
            assert_eq!(
                then.find(old.mem(), hash(i), |node| node == HeapHandle::of(i)),
                Some(HeapHandle::of(i))
            );
        }
        assert!(all(then, old.mem()).into_iter().eq(1..=50_000));
        assert_eq!(all(index, heap.mem()).len(), 33_333);
    }

    /// Version `v` maps each of the first `10 * v` hashes to a handle that tells its last change.
    #[test]
    fn readers_see_their_versions_while_the_table_changes_and_grows() {
        let handle = |key: u64, version: u64| {
            let last_change = version - version % (1 + key % 7);
            HeapHandle::of(last_change << 16 | key)
        };
        let check = |(reader, index, version): &(HeapReader, PathIndex, u64)| {
            for key in 1..=10 * version + 10 {
                let expected = (key <= 10 * version).then(|| handle(key, *version));
                let is_it = |node: HeapHandle| node.bits() % (1 << 16) == key;
                assert_eq!(index.find(reader.mem(), hash(key), is_it), expected);
            }
            assert_eq!(all(*index, reader.mem()).len() as u64, 10 * version);
        };

        let mut heap = Heap::new();
        let mut index = PathIndex::new(&mut heap);
        std::thread::scope(|scope| {
            let (sender, views) = std::sync::mpsc::sync_channel(2);
            scope.spawn(move || {
                // Views of three ages are dropped out of order.
                let mut held = [None, None, None];
                for (view, count) in views.iter().zip(1u32..) {
                    held[(count.trailing_zeros() as usize / 3).min(2)] = Some(view);
                    held.iter().flatten().for_each(check);
                }
            });

            for version in 1..=300 {
                for key in 1..=10 * version {
                    let (old, new) = (handle(key, version - 1), handle(key, version));
                    if key > 10 * (version - 1) {
                        index.insert(&mut heap, hash(key), new);
                    } else if old != new {
                        index.replace(&mut heap, hash(key), old, new);
                    }
                }
                sender.send((heap.publish(), index, version)).unwrap();
            }
        });
    }

    #[test]
    fn held_versions_see_no_later_insert_whatever_follows_it() {
        let mut random = falconer_wire::random::SimRng::new(1);
        let mut heap = Heap::new();
        let mut index = PathIndex::new(&mut heap);
        let mut keys = Vec::new();
        let mut held = Vec::new();

        for key in 1..3000 {
            index.insert(&mut heap, hash(key), HeapHandle::of(key));
            keys.push(key);
            if random.chance(33) {
                let removed = keys.remove(random.below(keys.len()));
                index.remove(&mut heap, hash(removed), HeapHandle::of(removed));
            }
            if random.chance(12) {
                held.push((heap.publish(), index, keys.clone()));
            }
            if held.len() > 3 {
                let (reader, then, keys) = held.remove(random.below(held.len()));
                assert_eq!(all(then, reader.mem()), keys);
            }
        }
    }

    #[test]
    fn an_insert_into_an_unchanged_bucket_saves_no_copy() {
        let mut heap = Heap::new();
        let mut index = PathIndex::new(&mut heap);
        let old = (heap.publish(), index);

        index.insert(&mut heap, hash(1), HeapHandle::of(1));
        assert_eq!(heap.garbage_bytes(), 0);
        assert!(all(old.1, old.0.mem()).is_empty());
    }

    #[test]
    fn an_old_version_retains_one_copy_of_each_bucket_and_returns_its_memory() {
        const KEYS: u64 = 20_000;
        let mut heap = Heap::new();
        let mut index = PathIndex::new(&mut heap);
        for key in 1..=KEYS {
            index.insert(&mut heap, hash(key), HeapHandle::of(key));
        }
        let old = heap.publish();
        let index_bytes = heap.used_bytes();

        for key in (1..=KEYS).cycle().take(3 * KEYS as usize) {
            index.replace(
                &mut heap,
                hash(key),
                HeapHandle::of(key),
                HeapHandle::of(key),
            );
            heap.publish();
        }
        // A few buckets are empty, and so unchanged.
        assert!((index_bytes * 99 / 100..=index_bytes).contains(&heap.garbage_bytes()));

        let peak_bytes = heap.resident_bytes();
        drop(old);
        for _ in 0..10 {
            heap.publish();
        }
        assert_eq!(
            (heap.used_bytes(), heap.has_garbage()),
            (index_bytes, false)
        );
        assert!(heap.resident_bytes() < peak_bytes - index_bytes / 2);
    }

    #[test]
    fn equal_hashes_share_an_overflow_list() {
        let mut heap = Heap::new();
        let mut index = PathIndex::new(&mut heap);
        for i in 1..=3000 {
            index.insert(&mut heap, 7, HeapHandle::of(i));
        }
        assert_eq!(
            index.find(heap.mem(), 7, |node| node == HeapHandle::of(2999)),
            Some(HeapHandle::of(2999))
        );
        assert_eq!(all(index, heap.mem()).len(), 3000);
    }
}
