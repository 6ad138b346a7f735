//! The free space of the log's file system, and the part of it that snapshots need.
//!
//! Without a new snapshot no segment can be reused, so snapshots come first. Segments that only
//! keep history take what remains.

/// What the host knows about the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskRoom {
    /// Free bytes of the log's file system.
    pub free_bytes: u64,
    /// Whether the snapshots are on that file system too.
    pub holds_snapshots: bool,
}

impl Default for DiskRoom {
    fn default() -> DiskRoom {
        DiskRoom {
            free_bytes: u64::MAX,
            holds_snapshots: true,
        }
    }
}

impl DiskRoom {
    /// Returns whether `log_bytes` fit beside `snapshot_bytes` of new snapshots.
    pub(super) fn fits(self, log_bytes: u64, snapshot_bytes: u64) -> bool {
        self.free_bytes
            >= log_bytes.saturating_add(if self.holds_snapshots {
                snapshot_bytes
            } else {
                0
            })
    }
}
