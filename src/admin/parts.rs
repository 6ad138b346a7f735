//! The statistics of a server's tree, watches and pipeline. Each travels whole from the core that
//! owns it to [`ServerStats`](crate::ServerStats).

use falconer_core::sequencer::SequencerQueueStats;
use falconer_core::watch::Watches;
use falconer_tree::TreeView;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;

/// Statistics of one version of the tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TreeStats {
    pub zxid: Zxid,
    pub nodes: u64,
    pub ephemerals: u64,
    /// Global sessions.
    pub sessions: u64,
    /// Total size of all paths and data.
    pub data_bytes: u64,
    /// Committed changes that were skipped because they were inconsistent with the tree.
    pub skipped_changes: u64,
    /// The memory of old versions of the tree.
    pub pinned_bytes: u64,
}

impl TreeStats {
    pub fn of(view: &TreeView) -> TreeStats {
        TreeStats {
            zxid: view.applied(),
            nodes: view.node_count() as u64,
            ephemerals: view.ephemeral_count() as u64,
            sessions: view.session_count() as u64,
            data_bytes: view.data_bytes(),
            skipped_changes: view.skipped_changes(),
            pinned_bytes: view.pinned_bytes() as u64,
        }
    }
}

/// Statistics of the watches of one shard, or the sum of several.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WatchStats {
    pub count: u64,
    pub memory_bytes: u64,
    pub data_watches: u64,
    /// The connections and the distinct paths that have a data watch.
    pub data_connections: u64,
    pub data_paths: u64,
}

impl WatchStats {
    pub fn of(watches: &Watches) -> WatchStats {
        let data = watches.data_watches();
        WatchStats {
            count: watches.watch_count() as u64,
            memory_bytes: watches.memory_bytes() as u64,
            data_watches: data.watches as u64,
            data_connections: data.conns as u64,
            data_paths: data.paths as u64,
        }
    }

    /// Adds the statistics of another shard.
    pub fn merge(&mut self, other: &WatchStats) {
        let WatchStats {
            count,
            memory_bytes,
            data_watches,
            data_connections,
            data_paths,
        } = *other;
        self.count += count;
        self.memory_bytes += memory_bytes;
        self.data_watches += data_watches;
        self.data_connections += data_connections;
        self.data_paths += data_paths;
    }
}

/// Statistics that only the pipeline's core has.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PipelineStats {
    /// The memory of nodes and sessions.
    pub tree_bytes: u64,
    /// The tree has reached the memory limit of this server or another member.
    pub is_tree_full: bool,
    /// The log cannot get another segment.
    pub is_log_full: bool,
    /// `None` until the pipeline has reported.
    pub queues: Option<SequencerQueueStats>,
    /// The age of the oldest log write in flight.
    pub log_wait_ms: u64,
    pub snapshots_failed: u64,
    pub local_sessions: u64,
    /// The id and the epoch of the last leader that was replaced because it failed.
    pub failed_leader: Option<(u16, u32)>,
    /// Writes that the leader rejected for exceeding a quota, by top-level path component.
    pub quota_refusals: BTreeMap<String, u64>,
}
