//! A set-associative cache from the path hashes of recent parents to their numbers, which saves a
//! lookup in the path index. An entry is only a guess: some number that has been assigned.

use super::nodes::ROOT;
use falconer_wire::prefetch;

/// 256 KiB. Unit tests must fill their sets.
const SETS: usize = if cfg!(test) { 2 } else { 8192 };
const PARENTS_PER_SET: usize = 4;

pub(super) struct ParentNumbers(Box<[ParentSet]>);

/// The newest entry is the first. Each has the high half of a hash, and a number as its low half.
type ParentSet = [u64; PARENTS_PER_SET];

impl Default for ParentNumbers {
    fn default() -> ParentNumbers {
        ParentNumbers(vec![[u64::from(ROOT); PARENTS_PER_SET]; SETS].into())
    }
}

impl ParentNumbers {
    #[inline]
    fn set(&self, path_hash: u64) -> &ParentSet {
        &self.0[path_hash as usize % SETS]
    }

    #[inline]
    pub(super) fn prefetch(&self, path_hash: u64) {
        prefetch::value(self.set(path_hash));
    }

    #[inline]
    pub(super) fn guess(&self, path_hash: u64) -> Option<u32> {
        let mut entries = self.set(path_hash).iter();
        let entry = entries.find(|entry| (**entry ^ path_hash) >> u32::BITS == 0)?;
        Some(*entry as u32)
    }

    #[inline]
    pub(super) fn remember(&mut self, path_hash: u64, number: u32) {
        if self.guess(path_hash) != Some(number) {
            let set = &mut self.0[path_hash as usize % SETS];
            set.rotate_right(1);
            set[0] = path_hash >> u32::BITS << u32::BITS | u64::from(number);
        }
    }
}
