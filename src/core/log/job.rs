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
}

/// A [`LogJob`] as the journal keeps it, with one variant for each kind of work.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum SpaceJob {
    /// Zero-fills a part of the file of the slot that the superblock will count next.
    Create {
        slot: u32,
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
    /// Creates the missing file of a released slot.
    Recreate {
        slot: u32,
    },
    WriteSuperblock(Box<Superblock>),
    RemoveSnapshot {
        zxid: Zxid,
    },
}

impl SpaceJob {
    pub(super) fn to_log_job(&self, segment_bytes: u64) -> LogJob {
        let prepare = |slot, bytes, part: Range<u64>| LogJob::PrepareSegment {
            slot,
            bytes,
            from: part.start,
            to: part.end,
        };
        match self.clone() {
            SpaceJob::Create { slot, part } => prepare(slot, segment_bytes, part),
            SpaceJob::Refill { slot, part } => prepare(slot, 0, part),
            SpaceJob::Release { slot } => prepare(slot, 0, 0..0),
            SpaceJob::Recreate { slot } => prepare(slot, segment_bytes, 0..0),
            SpaceJob::WriteSuperblock(superblock) => LogJob::WriteSuperblock(superblock),
            SpaceJob::RemoveSnapshot { zxid } => LogJob::RemoveSnapshot { zxid },
        }
    }

    pub(super) fn file_name(&self) -> String {
        match self {
            SpaceJob::Create { slot, .. }
            | SpaceJob::Refill { slot, .. }
            | SpaceJob::Release { slot }
            | SpaceJob::Recreate { slot } => segment::file_name(*slot),
            SpaceJob::WriteSuperblock(_) => FILE_NAME.to_string(),
            SpaceJob::RemoveSnapshot { zxid } => snapshot::file_name(*zxid),
        }
    }
}
