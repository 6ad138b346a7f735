//! Remembers the paths of recently seen parents. A lookup that finds a node below one of them need not verify its other ancestors.

const HINTS: usize = 16;
/// A longer path is not worth copying.
const PREFIX_BYTES_MAX: usize = 256;

/// A direct-mapped cache from node numbers to paths. The owner must remove a number before another node can have it.
#[derive(Default)]
pub(crate) struct ParentHints {
    /// One bit per entry in use.
    valid: u16,
    /// A parent's number, and its path with a trailing slash.
    entries: [(u32, Vec<u8>); HINTS],
}

impl ParentHints {
    pub fn clear(&mut self) {
        self.valid = 0;
    }

    pub(super) fn remove(&mut self, number: u32) {
        if self.get(number).is_some() {
            self.valid &= !(1 << (number as usize % HINTS));
        }
    }

    /// Returns the path of the node with this number, with a trailing slash.
    #[inline]
    pub(super) fn get(&self, number: u32) -> Option<&[u8]> {
        let at = number as usize % HINTS;
        (self.valid >> at & 1 == 1 && self.entries[at].0 == number).then(|| &self.entries[at].1[..])
    }

    pub(super) fn insert(&mut self, number: u32, prefix: &[u8]) {
        if prefix.len() <= PREFIX_BYTES_MAX {
            let at = number as usize % HINTS;
            self.valid |= 1 << at;
            self.entries[at].0 = number;
            prefix.clone_into(&mut self.entries[at].1);
        }
    }
}
