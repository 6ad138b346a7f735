//! Finds the files that another program has deleted or truncated under a running server.
//!
//! The server still has their contents in memory. The `Journal` makes each of them obsolete, with a
//! snapshot if necessary, and only then creates it again. A crash before that leaves the file
//! missing, so recovery never mistakes an empty replacement for the original.

use super::segment;
use super::snapshot;
use super::superblock::{self, Superblock};
use falconer_wire::zxid::Zxid;

/// The files that a superblock requires, but that the directories lack.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MissingFiles {
    pub(super) slots: Vec<u32>,
    pub(super) snapshot: Option<Zxid>,
    pub(super) superblocks: Vec<&'static str>,
}

impl MissingFiles {
    /// `lacks` tells whether the file with a name is missing, or shorter than a length.
    pub fn find(expected: &Superblock, lacks: impl Fn(&str, u64) -> bool) -> MissingFiles {
        let lacks_slot = |slot: &u32| lacks(&segment::file_name(*slot), expected.segment_bytes);
        let snapshot = expected
            .snapshot
            .filter(|pointer| lacks(&pointer.file_name(), pointer.bytes));
        MissingFiles {
            slots: (0..expected.slots).filter(lacks_slot).collect(),
            snapshot: snapshot.map(|pointer| pointer.position.zxid),
            superblocks: superblock::FILES
                .into_iter()
                .filter(|name| lacks(name, 1))
                .collect(),
        }
    }

    pub fn names(&self) -> Vec<String> {
        let segments = self.slots.iter().copied().map(segment::file_name);
        segments
            .chain(self.snapshot.map(snapshot::file_name))
            .chain(self.superblocks.iter().map(|name| name.to_string()))
            .collect()
    }
}
