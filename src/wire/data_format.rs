//! The data format of an ensemble: which transactions it may log, and which replication messages
//! it may send.
//!
//! An ensemble uses a format that all its servers read, and never goes back
//! (`zab::replication::upgrade`). To add a transaction or a field, add a constant here, and log the
//! addition only from that format on. Existing encodings never change.
//!
//! Formats share their numbers with [link versions](crate::link_version), which is why there is no
//! format 3.

/// The format of a new data directory.
pub const FIRST: u16 = 1;
/// The format that an ensemble adopts unless its configuration needs a later one.
pub const DEFAULT: u16 = 2;
/// The newest format that this server reads.
pub const NEWEST: u16 = KEEPER_CVERSION;

/// First format whose logs may contain `Op::Identify` and `Op::Replace`.
pub const IDENTITIES_AND_TREES: u16 = 2;

/// First format in which requests may exceed `limits::FRAME_BYTES_BASIC_MAX`. A leader moves to it
/// only if its `jute.maxbuffer` needs it.
pub const LARGE_TRANSACTIONS: u16 = 4;

/// First format whose logs and snapshots may have ClickHouse Keeper's `cversion`. A leader moves to
/// it only if it stands in for Keeper, because it then starts Keeper's counts.
pub const KEEPER_CVERSION: u16 = 5;

/// Returns the newest format whose number is at most `version`.
pub fn usable_up_to(version: u16) -> u16 {
    if version >= LARGE_TRANSACTIONS {
        version.min(NEWEST)
    } else {
        version.min(DEFAULT)
    }
}
