//! A slab of fixed-size entries addressed by `u32` slots.
//!
//! Entries are stored in chunks, so growth never moves an entry and an emptied chunk frees its
//! memory. Insertion takes the lowest free slot, so numbering depends only on the current contents:
//! a server that loaded a snapshot assigns the same slots as one that did not. Accessing a free
//! slot is a bug and may panic.

/// Entries per chunk. With 64-byte entries a chunk stays just below 32 KiB, a common allocator size
/// class.
pub(crate) const CHUNK_ENTRIES: usize = 508;
const CHUNK_WORDS: usize = CHUNK_ENTRIES.div_ceil(64);
/// Exclusive upper bound of slots. Larger numbers are free for use as sentinels.
pub(crate) const SLOTS_MAX: u32 = u32::MAX / CHUNK_ENTRIES as u32 * CHUNK_ENTRIES as u32;

/// Bitmap of the occupied entries of a chunk.
#[derive(Default)]
struct SlabOccupancy {
    words: [u64; CHUNK_WORDS],
    count: u16,
}

impl SlabOccupancy {
    fn has(&self, at: usize) -> bool {
        self.words[at / 64] >> (at % 64) & 1 == 1
    }

    fn set(&mut self, at: usize) {
        assert!(!self.has(at), "entry {at} is already occupied");
        self.words[at / 64] |= 1 << (at % 64);
        self.count += 1;
    }

    fn clear(&mut self, at: usize) {
        assert!(self.has(at), "entry {at} is already free");
        self.words[at / 64] &= !(1 << (at % 64));
        self.count -= 1;
    }

    fn lowest_free(&self) -> usize {
        debug_assert!(!self.is_full());
        let word = self
            .words
            .iter()
            .position(|w| *w != u64::MAX)
            .expect("the chunk is not full");
        word * 64 + self.words[word].trailing_ones() as usize
    }

    fn is_full(&self) -> bool {
        self.count as usize == CHUNK_ENTRIES
    }
}

struct SlabChunk<T> {
    taken: SlabOccupancy,
    entries: [T; CHUNK_ENTRIES],
}

/// Bitmap of the chunks that are not full, including unallocated ones.
#[derive(Default)]
struct NonFullChunks {
    words: Vec<u64>,
    /// All words before this index are zero, so searches start here.
    from: usize,
}

impl NonFullChunks {
    fn insert(&mut self, chunk: usize) {
        if self.words.len() <= chunk / 64 {
            self.words.resize(chunk / 64 + 1, 0);
        }
        self.words[chunk / 64] |= 1 << (chunk % 64);
        self.from = self.from.min(chunk / 64);
    }

    fn remove(&mut self, chunk: usize) {
        self.words[chunk / 64] &= !(1 << (chunk % 64));
    }

    fn lowest(&mut self) -> Option<usize> {
        let skipped = self.words[self.from..].iter().position(|w| *w != 0)?;
        self.from += skipped;
        Some(self.from * 64 + self.words[self.from].trailing_zeros() as usize)
    }
}

/// Entries of one type. A free entry is `T::default()`.
pub struct Slab<T> {
    chunks: Vec<Option<Box<SlabChunk<T>>>>,
    non_full: NonFullChunks,
    /// The only chunk that may be allocated although it is empty.
    spare: Option<usize>,
}

impl<T: Default> Default for Slab<T> {
    fn default() -> Slab<T> {
        Slab::new()
    }
}

impl<T: Default> Slab<T> {
    pub fn new() -> Slab<T> {
        Slab {
            chunks: Vec::new(),
            non_full: NonFullChunks::default(),
            spare: None,
        }
    }

    /// Counts the occupied slots, chunk by chunk.
    pub fn count(&self) -> usize {
        self.chunks
            .iter()
            .flatten()
            .map(|chunk| usize::from(chunk.taken.count))
            .sum()
    }

    /// Returns the number of slots that take memory.
    pub fn capacity(&self) -> usize {
        self.chunks.iter().flatten().count() * CHUNK_ENTRIES
    }

    /// Returns the highest occupied slot below `end`.
    pub fn last_below(&self, end: u32) -> Option<u32> {
        let (end_chunk, end_at) = split(end);
        let candidates = &self.chunks[..self.chunks.len().min(end_chunk + 1)];
        candidates
            .iter()
            .enumerate()
            .rev()
            .find_map(|(number, chunk)| {
                let taken = &chunk.as_ref()?.taken;
                let end_at = if number == end_chunk {
                    end_at
                } else {
                    CHUNK_ENTRIES
                };
                let at = (0..end_at).rfind(|at| taken.has(*at))?;
                Some((number * CHUNK_ENTRIES + at) as u32)
            })
    }

    fn chunk(&self, slot: u32) -> Option<&SlabChunk<T>> {
        self.chunks.get(split(slot).0).and_then(Option::as_deref)
    }

    pub fn contains(&self, slot: u32) -> bool {
        self.chunk(slot).is_some_and(|c| c.taken.has(split(slot).1))
    }

    pub fn get(&self, slot: u32) -> &T {
        let (chunk, at) = split(slot);
        let chunk = self.chunks[chunk]
            .as_deref()
            .expect("the chunk of an occupied slot is allocated");
        debug_assert!(chunk.taken.has(at));
        &chunk.entries[at]
    }

    pub fn get_mut(&mut self, slot: u32) -> &mut T {
        let (chunk, at) = split(slot);
        let chunk = self.chunks[chunk]
            .as_deref_mut()
            .expect("the chunk of an occupied slot is allocated");
        debug_assert!(chunk.taken.has(at));
        &mut chunk.entries[at]
    }

    /// Stores `entry` in the lowest free slot.
    pub fn insert(&mut self, entry: T) -> u32 {
        let chunk = match self.non_full.lowest() {
            Some(chunk) => chunk,
            None => self.add_chunk(),
        };
        let at = self.chunks[chunk]
            .as_ref()
            .map_or(0, |c| c.taken.lowest_free());
        let slot = (chunk * CHUNK_ENTRIES + at) as u32;
        self.insert_at(slot, entry);
        slot
    }

    /// Stores `entry` in `slot`, which must be free and below [`SLOTS_MAX`]. Lower slots may be
    /// free.
    pub(crate) fn insert_at(&mut self, slot: u32, entry: T) {
        let (at_chunk, at) = split(slot);
        while self.chunks.len() <= at_chunk {
            self.add_chunk();
        }
        let chunk = self.chunks[at_chunk].get_or_insert_with(SlabChunk::empty);
        chunk.taken.set(at);
        chunk.entries[at] = entry;
        if chunk.taken.is_full() {
            self.non_full.remove(at_chunk);
        }
    }

    /// Frees `slot` and returns its entry.
    pub fn remove(&mut self, slot: u32) -> T {
        let (at_chunk, at) = split(slot);
        let chunk = self.chunks[at_chunk]
            .as_deref_mut()
            .expect("the chunk of an occupied slot is allocated");
        chunk.taken.clear(at);
        let entry = std::mem::take(&mut chunk.entries[at]);
        let empty = chunk.taken.count == 0;
        self.non_full.insert(at_chunk);
        if empty {
            self.on_emptied(at_chunk);
        }
        entry
    }

    /// Keeps the chunk that is filled next, or alternating inserts and removals would allocate each
    /// time.
    fn on_emptied(&mut self, chunk: usize) {
        if self.non_full.lowest() != Some(chunk) {
            self.chunks[chunk] = None;
        } else if let Some(previous) = self.spare.replace(chunk)
            && previous != chunk
        {
            self.chunks[previous].take_if(|spare| spare.taken.count == 0);
        }
    }

    fn add_chunk(&mut self) -> usize {
        let chunk = self.chunks.len();
        assert!(
            chunk < SLOTS_MAX as usize / CHUNK_ENTRIES,
            "more than 4 billion entries"
        );
        self.chunks.push(None);
        self.non_full.insert(chunk);
        chunk
    }
}

impl<T: Default> SlabChunk<T> {
    fn empty() -> Box<SlabChunk<T>> {
        Box::new(SlabChunk {
            taken: SlabOccupancy::default(),
            entries: std::array::from_fn(|_| T::default()),
        })
    }
}

fn split(slot: u32) -> (usize, usize) {
    (slot as usize / CHUNK_ENTRIES, slot as usize % CHUNK_ENTRIES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_slot_is_reused_first() {
        let mut slab = Slab::new();
        for i in 0..2000u64 {
            assert_eq!(u64::from(slab.insert(i)), i);
        }
        assert_eq!(
            (slab.remove(1500), slab.remove(3), slab.remove(700)),
            (1500, 3, 700)
        );
        assert!(!slab.contains(3) && slab.contains(4));
        assert_eq!(
            [
                slab.insert(0),
                slab.insert(0),
                slab.insert(0),
                slab.insert(0)
            ],
            [3, 700, 1500, 2000]
        );
        assert_eq!(slab.count(), 2001);
    }

    #[test]
    fn empty_chunks_give_their_memory_back() {
        let mut slab = Slab::new();
        for i in 0..5000u64 {
            slab.insert(i);
        }
        for slot in 0..5000 {
            slab.remove(slot);
        }
        assert_eq!(
            (
                slab.count(),
                slab.chunks.iter().filter(|c| c.is_some()).count()
            ),
            (0, 1)
        );
        assert_eq!(slab.insert(1), 0);
    }

    #[test]
    fn a_slab_that_is_emptied_from_the_top_keeps_one_chunk() {
        let mut slab = Slab::new();
        for i in 0..5000u64 {
            slab.insert(i);
        }
        for slot in (0..5000).rev() {
            assert_eq!(slab.last_below(u32::MAX), Some(slot));
            slab.remove(slot);
        }
        assert_eq!(slab.capacity(), CHUNK_ENTRIES);
    }

    #[test]
    fn filling_by_slot_leaves_the_same_numbering() {
        let mut slab = Slab::new();
        for slot in [9000, 0, 2] {
            slab.insert_at(slot, u64::from(slot));
        }
        assert_eq!([slab.insert(7), slab.insert(7)], [1, 3]);
        assert_eq!((*slab.get(9000), slab.contains(8999)), (9000, false));
    }
}
