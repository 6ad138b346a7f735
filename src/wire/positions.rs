//! The three positions that a server has in its history. Each has its own type, so that no reader
//! takes one for another.
//!
//! Executed is never behind applied, and only on a leader ahead of it. Durable may be anywhere.
//! A server applies what a quorum has logged, so its own log may end before its view. Its log may
//! also go on with batches that are never committed.

use crate::batch::LogPosition;
use crate::zxid::Zxid;

/// The last transaction in the mutable tree. On a leader it may never be committed, so only the
/// validation of later writes may depend on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExecutedZxid(pub Zxid);

/// The end of the last batch that is committed and in the published view. Reads, watches, snapshots,
/// the change feed, backups and digests are as of this position.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AppliedPosition(pub LogPosition);

/// The end of the last batch that this server's log has on disk. Only batches up to it can be read
/// back or acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DurablePosition(pub LogPosition);

impl ExecutedZxid {
    /// Returns whether the tree has writes that no reader may see.
    pub fn is_ahead_of(self, applied: AppliedPosition) -> bool {
        self.0 > applied.zxid()
    }
}

impl AppliedPosition {
    pub fn zxid(self) -> Zxid {
        self.0.zxid
    }
}

impl DurablePosition {
    pub fn zxid(self) -> Zxid {
        self.0.zxid
    }

    /// Returns whether the log has every batch of that view.
    pub fn covers(self, applied: AppliedPosition) -> bool {
        self.zxid() >= applied.zxid()
    }
}
