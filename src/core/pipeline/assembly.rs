//! Assembles a server from its state machines. The real server, the simulator, tests and fuzz
//! targets all do it here, so that they run the same composition.

use super::steps::apply_stage::ApplyStageOptions;
use super::steps::iteration::{Pipeline, PipelineConfig};
use super::tree::AppliedTree;
use super::work::LoadPermit;
use crate::feed::FeedHub;
use crate::handoff::lease::ServerLease;
use crate::integrity::IntegrityConfig;
use crate::keeper::KeeperProfile;
use crate::log::disk::Disk;
use crate::log::recovery::{RecoveredLog, RecoveryError};
use crate::log::{Journal, LogConfig};
use crate::sequencer::{Sequencer, SequencerConfig};
use crate::shard::{Shard, ShardConfig, SharedBudgets};
use crate::tree::TreeView;
use crate::zab::ZabStartState;
use crate::zab::positions::Positions;
use crate::zab::priority::DEFAULT_PRIORITY;
use std::sync::Arc;

/// The options of one server that the released configuration structs have no fields for. It has no
/// `Default`, so a new field does not compile until the server and the simulator have both chosen a
/// value.
#[derive(Clone)]
pub struct ServerOptions {
    pub keeper: KeeperProfile,
    pub leader_priority: u32,
    /// Limit on the old and the new tree together, while one replaces the other.
    pub peak_bytes_max: usize,
    /// A snapshot is due after this much logged payload, whatever the size of the tree.
    pub log_bytes_max: Option<u64>,
    /// How long a small batch may wait for more transactions.
    pub commit_window_us: u64,
    /// If the stage has a core, the sequencer is the limit, so the shards also do its lookups.
    pub apply_stage: ApplyStageOptions,
    pub restore_enabled: bool,
    pub watch_replay: bool,
    pub feed: Arc<FeedHub>,
    pub load_permit: LoadPermit,
    pub lease: Arc<ServerLease>,
}

/// The configuration and the recovered state from which a pipeline starts.
pub struct PipelineParts<'a> {
    pub config: PipelineConfig,
    pub sequencer: SequencerConfig,
    pub log: LogConfig,
    pub integrity: IntegrityConfig,
    pub recovered: &'a RecoveredLog,
    pub start: ZabStartState,
    pub tree: AppliedTree,
    /// Random bits for the journal.
    pub seed: u128,
}

impl ServerOptions {
    /// Returns the options of a test server without optional features.
    pub fn for_tests() -> ServerOptions {
        ServerOptions {
            keeper: KeeperProfile::default(),
            leader_priority: DEFAULT_PRIORITY,
            peak_bytes_max: usize::MAX,
            log_bytes_max: None,
            commit_window_us: 0,
            apply_stage: ApplyStageOptions::default(),
            restore_enabled: true,
            watch_replay: false,
            feed: Arc::default(),
            load_permit: LoadPermit::default(),
            lease: Arc::default(),
        }
    }

    /// Builds the server's pipeline, with its sequencer and journal.
    pub fn pipeline(&self, parts: PipelineParts<'_>, now_ms: u64) -> Pipeline {
        let sequencer = self.sequencer(parts.sequencer, parts.start, now_ms);
        let mut journal = Journal::new(parts.recovered, parts.log, parts.seed);
        if let Some(bytes) = self.log_bytes_max {
            journal.limit_payload_between_snapshots(bytes);
        }
        let mut pipeline = Pipeline::new(parts.config, parts.tree, sequencer, journal);
        pipeline.set_commit_window(self.commit_window_us);
        pipeline.set_apply_stage_options(self.apply_stage);
        pipeline.enable_integrity_checks(parts.integrity, now_ms);
        pipeline.set_feed(self.feed.clone());
        pipeline.set_load_permit(self.load_permit.clone());
        pipeline
    }

    /// Builds only the sequencer, for a caller that plays the log and the tree itself.
    pub fn sequencer(
        &self,
        config: SequencerConfig,
        start: ZabStartState,
        now_ms: u64,
    ) -> Sequencer {
        let mut sequencer = Sequencer::new(config, start, now_ms);
        sequencer.set_write_rules(self.keeper.rules);
        sequencer.set_leader_priority(self.leader_priority);
        sequencer.set_peak_bytes_max(self.peak_bytes_max);
        sequencer.set_lease(self.lease.clone());
        sequencer
    }

    /// Builds one shard. The real server calls this on the shard's own thread.
    pub fn shard(
        &self,
        config: ShardConfig,
        view: Arc<TreeView>,
        budgets: Arc<SharedBudgets>,
    ) -> Shard {
        let mut shard = Shard::with_budgets(config, view, budgets);
        shard.set_keeper_profile(self.keeper.clone());
        shard.set_restore_enabled(self.restore_enabled);
        shard.set_watch_replay(self.watch_replay);
        shard.set_feed(self.feed.clone());
        shard.set_lease(self.lease.clone());
        if self.apply_stage.has_core {
            shard.enable_write_lookups();
        }
        shard
    }
}

/// Reads ZAB's initial state from stable storage. Batches not known to be committed are published
/// once an epoch is established.
pub fn read_start_state(
    disk: &impl Disk,
    recovered: &RecoveredLog,
) -> Result<ZabStartState, RecoveryError> {
    let pending = recovered.pending(disk, recovered.committed)?;
    Ok(ZabStartState {
        promise: recovered.promise(),
        positions: Positions::new(recovered.positions().iter().copied()),
        committed: recovered.committed,
        pending: pending.into_iter().map(Arc::new).collect(),
        snapshot: recovered.snapshot,
        incarnation: recovered.superblock.incarnation,
        after_damage: recovered.superblock.after_damage,
        founds: recovered.superblock.founds,
        hole: recovered.hole.clone(),
        seen: recovered.superblock.seen.to_vec(),
    })
}
