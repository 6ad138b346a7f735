//! Describes a corrupt part of the log and the batches that it held. `repair` finds and fills it.

use super::disk::Errno;
use super::error::DiskFailure;
use super::segment::{SegmentHeader, file_name};
use falconer_wire::batch::{BatchHeader, LogPosition};
use falconer_wire::zxid::Zxid;
use std::fmt;

/// Identifies a missing batch: the last one before zxid `before`, with chain hash `chain`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MissingBatch {
    pub before: Zxid,
    pub chain: u128,
}

impl MissingBatch {
    pub(super) fn last_of(position: LogPosition) -> MissingBatch {
        MissingBatch {
            before: position.zxid.next(),
            chain: position.chain,
        }
    }

    /// Identifies the predecessor of `batch`.
    pub fn before(batch: &BatchHeader) -> MissingBatch {
        MissingBatch {
            before: batch.first_zxid,
            chain: batch.prev_chain,
        }
    }

    /// Returns whether the missing batch comes after `position`, a batch boundary of the same log.
    pub(super) fn is_after(&self, position: LogPosition) -> bool {
        position.zxid < self.before && position.chain != self.chain
    }
}

/// A range of a segment that was durable and is now corrupt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CorruptRange {
    pub(super) segment: SegmentHeader,
    pub(super) from: u64,
    pub(super) to: u64,
    /// True if the log continues at `to`. Otherwise it continues in the next segment, and the rest
    /// of this one is irrelevant.
    pub(super) log_continues: bool,
    /// The last batch before the range.
    pub after: LogPosition,
    /// The last batch in the range, or the preceding batch if the range held none.
    pub last: MissingBatch,
}

impl CorruptRange {
    /// Returns an upper bound of the log space that the missing batches occupied.
    pub fn bytes(&self) -> u64 {
        self.to - self.from
    }

    /// Returns the failure to report if writing the repair fails.
    pub fn failure(&self, errno: Errno) -> DiskFailure {
        DiskFailure {
            file: file_name(self.segment.slot),
            offset: self.from,
            errno,
        }
    }
}

impl fmt::Display for CorruptRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CorruptRange {
            segment,
            from,
            after,
            last,
            ..
        } = self;
        write!(
            f,
            "{} is corrupt at byte {from}: the transactions after zxid {} and before {} are missing",
            file_name(segment.slot),
            after.zxid,
            last.before
        )
    }
}
