//! Slow disk work that the `Journal` delegates to a background thread, one job at a time.
//!
//! A promise may have to wait for the running job, so jobs are short: a segment is prepared in
//! slices.

use super::disk::{Disk, Errno};
use super::release;
use super::segment;
use super::snapshot;
use super::superblock::{FILE_NAME, Superblock};
use falconer_wire::zxid::Zxid;
use std::ops::Range;

/// The bulk writes that the host may slow down in favour of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeferrableWrites {
    pub snapshot: bool,
    /// The zero-filling of a segment.
    pub segment: bool,
}

/// A background job of the `Journal`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogJob {
    /// Zero-fills a part of the file of the slot that the superblock will count next, and
    /// whose length will be `bytes`. The first part creates the file.
    Create {
        slot: u32,
        bytes: u64,
        part: Range<u64>,
    },
    /// Allocates a part of a released slot again.
    Refill {
        slot: u32,
        part: Range<u64>,
    },
    /// Returns a slot's disk space to the file system.
    Release {
        slot: u32,
    },
    /// Creates the missing file of a released slot, without its disk space.
    Recreate {
        slot: u32,
        bytes: u64,
    },
    WriteSuperblock(Box<Superblock>),
    RemoveSnapshot {
        zxid: Zxid,
    },
}

impl LogJob {
    /// Runs the job to completion.
    pub fn run<D: Disk>(&self, disk: &D) -> Result<(), Errno> {
        match self {
            LogJob::Create { slot, bytes, part } => {
                segment::prepare_slice(disk, *slot, *bytes, part.clone())
            }
            LogJob::Refill { slot, part } => release::refill(disk, *slot, part.clone()),
            LogJob::Release { slot } => release::release(disk, *slot),
            LogJob::Recreate { slot, bytes } => release::recreate(disk, *slot, *bytes),
            LogJob::WriteSuperblock(superblock) => superblock.write(disk, 1),
            LogJob::RemoveSnapshot { zxid } => {
                disk.remove(&snapshot::file_name(*zxid))?;
                disk.sync_names()
            }
        }
    }

    pub(super) fn file_name(&self) -> String {
        match self {
            LogJob::Create { slot, .. }
            | LogJob::Refill { slot, .. }
            | LogJob::Release { slot }
            | LogJob::Recreate { slot, .. } => segment::file_name(*slot),
            LogJob::WriteSuperblock(_) => FILE_NAME.to_string(),
            LogJob::RemoveSnapshot { zxid } => snapshot::file_name(*zxid),
        }
    }
}
