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

/// The bulk writes that the host may slow down in favour of the log.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeferrableWrites {
    pub snapshot: bool,
    /// The zero-filling of a segment.
    pub segment: bool,
}

/// A background job of the `Journal`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogJob {
    /// Writes zeros to the range `from..to` of a new segment file of length `bytes`. Creates the
    /// file if `from` is 0. An empty range creates it without its disk space.
    ///
    /// If `bytes` is 0, the slot exists already: an empty range releases its disk space, and any
    /// other allocates that part again.
    PrepareSegment {
        slot: u32,
        bytes: u64,
        from: u64,
        to: u64,
    },
    WriteSuperblock(Box<Superblock>),
    RemoveSnapshot {
        zxid: Zxid,
    },
}

impl LogJob {
    pub(super) fn release(slot: u32) -> LogJob {
        LogJob::PrepareSegment {
            slot,
            bytes: 0,
            from: 0,
            to: 0,
        }
    }

    pub(super) fn recreate(slot: u32, bytes: u64) -> LogJob {
        LogJob::PrepareSegment {
            slot,
            bytes,
            from: 0,
            to: 0,
        }
    }

    /// Runs the job to completion.
    pub fn run<D: Disk>(&self, disk: &D) -> Result<(), Errno> {
        match self {
            LogJob::PrepareSegment {
                slot,
                bytes: 0,
                to: 0,
                ..
            } => release::release(disk, *slot),
            LogJob::PrepareSegment {
                slot, bytes, to: 0, ..
            } => release::recreate(disk, *slot, *bytes),
            LogJob::PrepareSegment {
                slot,
                bytes: 0,
                from,
                to,
            } => release::refill(disk, *slot, *from..*to),
            LogJob::PrepareSegment {
                slot,
                bytes,
                from,
                to,
            } => segment::prepare_slice(disk, *slot, *bytes, *from..*to),
            LogJob::WriteSuperblock(superblock) => superblock.write(disk, 1),
            LogJob::RemoveSnapshot { zxid } => {
                disk.remove(&snapshot::file_name(*zxid))?;
                disk.sync_names()
            }
        }
    }

    pub(super) fn file_name(&self) -> String {
        match self {
            LogJob::PrepareSegment { slot, .. } => segment::file_name(*slot),
            LogJob::WriteSuperblock(_) => FILE_NAME.to_string(),
            LogJob::RemoveSnapshot { zxid } => snapshot::file_name(*zxid),
        }
    }
}
