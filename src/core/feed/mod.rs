//! The history of node changes behind the change feed and watch replay. `shard::changes::feeds` and
//! `shard::changes::replay` deliver it to clients.
//!
//! The log alone cannot describe a change: a transaction holds neither the node's Stat and ACL, nor
//! the nodes that a session's end or a recursive removal deletes. They are known only while the
//! transaction is applied, so they are recorded then:
//!
//! ```text
//! pipeline: applies a batch ──> ChangeBatch ──┬──> each shard's buffer ───────────────┬──> ChangeCursor ──> ChangeAccess ──> client
//!                                             └──> FeedHub's queue ──> change files ──┘
//! ```
//! A server records nothing until its ensemble has a consumer. The first one logs a *feed mark*, a
//! multi that only checks the root and that no request waits for. Every release applies it as a
//! no-op, and every member that sees it records from then on.

mod access;
mod age_limit;
mod archive;
mod backfill;
mod batch;
mod deleted;
mod files;
mod flags;
mod history;
mod hub;
mod look_ahead;
mod opening;
mod recorder;
mod subtree;
mod watermarks;

pub(crate) use access::ChangeAccess;
pub(crate) use age_limit::AgeLimit;
pub(crate) use archive::ArchiveOutcome;
pub use archive::{ArchiveRead, ArchiveReply, ArchiveSource, FeedArchive};
pub use backfill::{Backfill, BackfillHost};
pub(crate) use batch::{ChangeBatch, RecordedChange};
pub(crate) use files::HistoryReach;
pub use files::{ChangeFileLimits, is_change_file, newest_change_file};
pub(crate) use history::{ChangeCursor, ChangeHistory, ReadCheck, ScanOutcome};
pub use hub::{FeedConfig, FeedHub, FeedStats};
pub(crate) use look_ahead::{LookAhead, ReaderScope};
pub(crate) use recorder::{ChangeRecorder, is_mark};
pub(crate) use subtree::SubtreeWalk;
pub(crate) use watermarks::Watermarks;

use falconer_wire::batch::LogPosition;
use falconer_wire::feed::FeedPosition;

fn feed_position(cluster: u128, position: LogPosition) -> FeedPosition {
    FeedPosition {
        cluster: cluster as u64,
        zxid: position.zxid,
        chain: position.chain as u64,
    }
}
