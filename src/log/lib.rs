//! On-disk storage: the superblock, the write-ahead log and snapshot files.
//! `docs/internals/data-files.md` specifies the formats.
//!
//! ```text
//! superblock            server identity, promise, current snapshot, number of segments
//! log.0000 .. log.NNNN  segments: fixed-size files, reused in a ring and ordered by sequence number
//! snapshot.<zxid>       the state at one batch boundary
//! ```
//! Segments are never removed. One is reused once it lies entirely before the superblock's
//! snapshot, or releases its disk space if a snapshot needs that. A snapshot is removed when enough
//! newer ones are complete, or at the next startup if the superblock never referenced it. The log
//! can be truncated to match a leader's or replaced by a peer's snapshot; neither operation
//! modifies it in place.
//!
//! Recovery scans the log from the newest valid snapshot, verifying each frame's checksum,
//! generation and hash chain. The point at which no valid frame follows is classified as:
//! - continued, if the next segment starts from it. The rest of the segment is ignored.
//! - clean, if it holds zeros or a frame of an older generation.
//! - torn, if it holds anything else. This write was in flight during a crash and was never
//!   acknowledged, so it is truncated.
//! - corrupt, if the missing data was durable. The evidence is a frame of the same generation at or
//!   after that point, even a misdirected one, that says so, or a next segment that starts from a
//!   later batch. A standalone server then refuses to start.
//!
//! In an ensemble, `repair` replaces corrupt batches with those of peers. `staleness` detects
//! intact files from different points in time. `newest`, `missing`, `continuation` and `salvage`
//! deal with files that another program has deleted or moved.
//!
//! One write is in flight at a time. It may hold several frames, and a crash may leave any subset
//! of them; recovery truncates at the first missing one.
//!
//! `recovery` and `load` run at startup and `Journal` runs afterwards. `reader`, `outgoing` and
//! `incoming` exchange data with peers on a background thread. Transactions and snapshot contents
//! are opaque to this module.

mod config;
pub mod continuation;
mod corrupt_range;
mod directory;
pub mod disk;
mod error;
mod format;
pub mod incoming;
pub mod initial;
pub mod inspect;
mod job;
pub mod journal;
mod kept_snapshots;
mod load;
pub mod loss;
pub mod missing;
pub mod newest;
pub mod outgoing;
pub mod reader;
pub mod recovery;
mod release;
pub mod repair;
mod room;
pub mod salvage;
mod scan;
mod scanned;
mod schedule;
pub mod segment;
mod slot_table;
mod slots;
pub mod snapshot;
pub mod space;
mod staleness;
pub mod superblock;
pub mod testing;
pub mod verdict;
mod verify;
mod write_buffer;

#[cfg(test)]
mod tests;

pub use config::LogConfig;
pub use directory::{is_data_file, is_in_log_dir};
pub use job::DeferrableWrites;
pub use job::LogJob;
pub use journal::{DiskFailure, Journal, JournalEffect, LogWriteBuffer, LogWriteId};
pub use room::DiskRoom;
pub use scanned::ScannedBatches;
pub use superblock::{AckWatermark, EpochPromise};
