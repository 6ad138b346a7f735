//! Hash index of slot numbers, using extendible hashing.
//!
//! The index grows by splitting one small table (at most `PART_ENTRIES_MAX` entries, measured at
//! 60-80 us) and never rehashes everything. It stores neither keys nor hashes: the caller compares
//! keys, supplies the hash of a slot on request, and must not insert duplicates.

use hashbrown::HashTable;

/// Number of entries at which a table splits: the capacity of 2048 buckets.
const PART_ENTRIES_MAX: usize = 1792;
/// Beyond 2^20 tables (1.8 billion entries), tables grow instead of splitting.
const DIRECTORY_BITS_MAX: u32 = 20;

struct SlotIndexPart {
    /// Number of leading hash bits that all entries share.
    bits: u32,
    table: HashTable<u32>,
}

/// An index of slots by 32-bit hash. The leading bits of the hash select the table.
pub struct SlotIndex {
    directory: Vec<u32>,
    bits: u32,
    parts: Vec<SlotIndexPart>,
}

/// Spreads a 32-bit hash so that the table's tag (top bits) differs from its bucket (low bits).
fn spread(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

impl Default for SlotIndex {
    fn default() -> SlotIndex {
        SlotIndex::new()
    }
}

impl SlotIndex {
    pub fn new() -> SlotIndex {
        SlotIndex {
            directory: vec![0],
            bits: 0,
            parts: vec![SlotIndexPart {
                bits: 0,
                table: HashTable::new(),
            }],
        }
    }

    fn part(&self, hash: u32) -> usize {
        self.directory[(u64::from(hash) >> (32 - self.bits)) as usize] as usize
    }

    /// Returns the slot with this `hash` that `is_it` accepts.
    pub fn find(&self, hash: u32, mut is_it: impl FnMut(u32) -> bool) -> Option<u32> {
        self.parts[self.part(hash)]
            .table
            .find(spread(hash), |slot| is_it(*slot))
            .copied()
    }

    /// Returns all slots in arbitrary order.
    pub(super) fn slots(&self) -> impl Iterator<Item = u32> {
        self.parts
            .iter()
            .flat_map(|part| part.table.iter().copied())
    }

    /// Adds `slot`, which must not be present. `hash_of` returns the hash of an indexed slot.
    pub fn insert(&mut self, hash: u32, slot: u32, hash_of: impl Fn(u32) -> u32) {
        loop {
            let at = self.part(hash);
            let part = &mut self.parts[at];
            if part.table.len() < PART_ENTRIES_MAX || part.bits == DIRECTORY_BITS_MAX {
                part.table
                    .insert_unique(spread(hash), slot, |s| spread(hash_of(*s)));
                return;
            }
            self.split(at, hash, &hash_of);
        }
    }

    /// Removes `slot`, which must be present.
    pub fn remove(&mut self, hash: u32, slot: u32) {
        let at = self.part(hash);
        match self.parts[at]
            .table
            .find_entry(spread(hash), |s| *s == slot)
        {
            Ok(entry) => drop(entry.remove()),
            Err(_) => panic!("slot {slot} is not indexed"),
        }
    }

    /// Frees the unused capacity of one table. Returns its number of entries, or `None` if `at` is
    /// beyond the last table.
    pub fn shrink_part(&mut self, at: usize, hash_of: impl Fn(u32) -> u32) -> Option<usize> {
        let table = &mut self.parts.get_mut(at)?.table;
        table.shrink_to_fit(|slot| spread(hash_of(*slot)));
        Some(table.len())
    }

    /// Splits table `at`, to which `hash` belongs, on the next hash bit.
    fn split(&mut self, at: usize, hash: u32, hash_of: &impl Fn(u32) -> u32) {
        let bits = self.parts[at].bits + 1;
        if bits > self.bits {
            self.directory = self
                .directory
                .iter()
                .flat_map(|part| [*part, *part])
                .collect();
            self.bits = bits;
        }
        let old = std::mem::take(&mut self.parts[at].table);
        let mut low = Vec::with_capacity(PART_ENTRIES_MAX);
        let mut high = Vec::with_capacity(PART_ENTRIES_MAX);
        for slot in old {
            let hash = hash_of(slot);
            let side = if hash >> (32 - bits) & 1 == 0 {
                &mut low
            } else {
                &mut high
            };
            side.push((spread(hash), slot));
        }
        self.parts[at] = SlotIndexPart {
            bits,
            table: table_of(&low),
        };
        self.parts.push(SlotIndexPart {
            bits,
            table: table_of(&high),
        });
        // Point the upper half of the old table's directory entries at the new table.
        let span = 1 << (self.bits - bits);
        let prefix = (u64::from(hash) >> (32 - bits) | 1) as usize;
        self.directory[prefix * span..(prefix + 1) * span].fill(self.parts.len() as u32 - 1);
    }
}

fn table_of(entries: &[(u64, u32)]) -> HashTable<u32> {
    let mut table = HashTable::with_capacity(entries.len());
    for (spread, slot) in entries {
        // The table has capacity for all entries, so it never rehashes.
        table.insert_unique(*spread, *slot, |_| {
            unreachable!("the table has capacity for all entries")
        });
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_found_through_all_splits() {
        let hash_of = |slot: u32| xxhash_rust::xxh3::xxh3_64(&slot.to_le_bytes()) as u32;
        let mut index = SlotIndex::new();
        for slot in 0..100_000 {
            index.insert(hash_of(slot), slot, hash_of);
        }
        assert!(
            index.parts.len() > 50
                && index
                    .parts
                    .iter()
                    .all(|p| p.table.len() <= PART_ENTRIES_MAX)
        );
        for slot in (0..100_000).step_by(3) {
            index.remove(hash_of(slot), slot);
        }
        for slot in 0..100_000 {
            let found = index.find(hash_of(slot), |s| s == slot);
            assert_eq!(found, (slot % 3 != 0).then_some(slot));
        }
        assert_eq!(
            index.parts.iter().map(|p| p.table.len()).sum::<usize>(),
            66_666
        );
    }

    #[test]
    fn equal_hashes_do_not_split_for_ever() {
        let mut index = SlotIndex::new();
        for slot in 0..3000 {
            index.insert(7, slot, |_| 7);
        }
        assert_eq!(index.find(7, |s| s == 2999), Some(2999));
    }
}
