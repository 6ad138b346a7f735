//! The history of node changes behind the change feed and watch replay. `shard::feeds` and `shard::replay` deliver it to clients.
//!
//! The log alone cannot describe a change: a transaction holds neither the node's Stat and ACL, nor the nodes that a session's end or a
//! recursive removal deletes. They are known only while the transaction is applied, so changes are always recorded from a tree:
//!
//! ```text
//! pipeline: applies a batch to the live tree ──────────> ChangeBatch ──> each shard's buffer ──┐
//! archive:  applies the log to a tree from a snapshot ──> ChangeBatch ──> temporary file ──────┴──> ChangeCursor
//! ```
//! The pipeline records only while a shard buffers, so writes cost nothing extra on a server without consumers.

mod archive;
mod batch;
mod history;
mod span;
mod subtree;
mod watermarks;

pub(crate) use archive::ArchiveOutcome;
pub use archive::{ArchiveRead, ArchiveReply, ArchiveSource, FeedArchive};
pub(crate) use batch::{ChangeBatch, ChangeRecorder, RecordedChange};
pub(crate) use history::{ChangeCursor, ChangeHistory, ScanOutcome};
pub(crate) use subtree::SubtreeWalk;
pub(crate) use watermarks::Watermarks;

use falconer_wire::batch::LogPosition;
use falconer_wire::feed::FeedPosition;
use falconer_wire::zxid::Zxid;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Settings of the buffer of recent changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FeedConfig {
    /// Memory for recent changes. All shards share the same copies.
    pub buffer_bytes: usize,
    /// Buffer changes even if the server has no consumer.
    pub always_buffer: bool,
}

impl Default for FeedConfig {
    fn default() -> FeedConfig {
        FeedConfig { buffer_bytes: 16 << 20, always_buffer: false }
    }
}

/// Statistics of one server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FeedStats {
    /// Every change after this zxid can be rebuilt from the data directory.
    pub oldest: Zxid,
    pub consumers: u64,
    /// Changes and snapshot nodes sent to consumers.
    pub changes_sent: u64,
    /// Feeds that ended with an error.
    pub errors: u64,
    /// Number of times that a snapshot was loaded to rebuild changes.
    pub rebuilds: u64,
    /// Watch replays that completed, and those for which the history was not available.
    pub replays: u64,
    pub replays_failed: u64,
}

/// The state that a server's pipeline, shards and archive share.
#[derive(Default)]
pub struct FeedHub {
    config: FeedConfig,
    buffering_shards: AtomicUsize,
    /// The position of the tree that was last loaded, at startup or from a peer's snapshot.
    loaded_at: Mutex<FeedPosition>,
    stats: Mutex<FeedStats>,
}

impl FeedHub {
    pub fn new(config: FeedConfig) -> FeedHub {
        FeedHub { config, ..FeedHub::default() }
    }

    /// Returns whether the pipeline must record changes.
    #[inline]
    pub(crate) fn is_recording(&self) -> bool {
        self.config.always_buffer || self.buffering_shards.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn set_loaded_at(&self, cluster: u128, position: LogPosition) {
        *self.loaded_at.lock().expect("lock poisoned") = feed_position(cluster, position);
    }

    fn loaded_at(&self) -> FeedPosition {
        *self.loaded_at.lock().expect("lock poisoned")
    }

    pub fn stats(&self) -> FeedStats {
        *self.stats.lock().expect("lock poisoned")
    }

    pub(crate) fn update_stats(&self, update: impl FnOnce(&mut FeedStats)) {
        update(&mut self.stats.lock().expect("lock poisoned"));
    }
}

fn feed_position(cluster: u128, position: LogPosition) -> FeedPosition {
    FeedPosition { cluster: cluster as u64, zxid: position.zxid, chain: position.chain as u64 }
}
