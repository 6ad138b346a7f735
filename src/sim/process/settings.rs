//! The configuration of a simulated server, derived from the settings of its run.

use crate::model::access::{self, SUPER};
use falconer_core::acl::AuthConfig;
use falconer_core::feed::FeedConfig;
use falconer_core::keeper::{KeeperProfile, WriteRules};
use falconer_core::pipeline::{ApplyStageConfig, ApplyStageOptions, PipelineConfig};
use falconer_core::prepare::PrepareConfig;
use falconer_core::sequencer::{
    LocalSessionConfig, MembersConfig, SequencerConfig, SequencerQueueLimits,
};
use falconer_core::shard::{CreditPool, ShardConfig, WriteBudgets};
use falconer_log::LogConfig;
use falconer_tree::TreeState;
use falconer_wire::data_format;
use falconer_wire::limits::{
    COMMIT_WINDOW_US_DEFAULT, DISK_LAG_BYTES_MAX, FRAME_BYTES_MAX, LARGE_STEP_NODES,
    PEER_WINDOW_BYTES, READ_WORK_MAX, TURN_WORK_MAX,
};
use falconer_wire::members::{Member, Members};
use falconer_wire::random::SimRng;
use falconer_zab::ZabConfig;
use falconer_zab::peer::{PeerAddress, Roster};
use falconer_zab::priority::DEFAULT_PRIORITY;
use std::sync::Arc;

/// Interval of shard reports to the pipeline and of session checks.
pub(super) const TICK_MS: u64 = 50;
/// A fixed seed keeps the tree layout deterministic.
pub(super) const HASH_SEED: u64 = 0;
/// Interval between scrubs, and between digest comparisons.
pub(super) const SCRUB_INTERVAL_MS: u64 = 250;

/// A typical write costs 3,000, so a connection needs credit for its second one.
const SMALL_WRITE_BUDGETS: WriteBudgets = WriteBudgets {
    connection: 3_000,
    shard: 20_000,
    pool: 8_000,
    loan_min: 4_000,
};
/// A few requests.
pub(super) const SMALL_INPUT_SLACK_BYTES: usize = 128;

/// The settings of a server that differ between runs.
#[derive(Clone, Debug)]
pub(crate) struct ProcessSettings {
    pub server: u16,
    /// See [`ZabConfig::version`].
    pub version: u16,
    /// The configured membership; `None` for a standalone server.
    pub members: Option<Members>,
    /// Clients may reconfigure the ensemble.
    pub reconfigures: bool,
    pub shards: usize,
    /// The run has consumers, and the last shard replays watches.
    pub has_consumers: bool,
    pub election_timeout_ms: u64,
    /// `syncLimit`, and half of `initLimit`.
    pub sync_limit_ms: u64,
    pub counter_max: u32,
    pub snapshot_txns: u64,
    pub linearizable_reads: bool,
    pub local_sessions: bool,
    pub(crate) read_only: bool,
    pub(crate) priority: Option<u32>,
    pub(crate) leaderless_ms: Option<u64>,
    /// See [`ZabConfig::relays`].
    pub relays: bool,
    /// Uses very small queue limits.
    pub tight: bool,
    /// See [`crate::plan::RunPlan::sleeps`].
    pub sleeps: bool,
    /// See [`crate::plan::RunPlan::small_budgets`].
    pub small_budgets: bool,
    /// See [`crate::plan::RunPlan::small_writes`].
    pub small_writes: bool,
    /// See [`crate::plan::RunPlan::offloads`].
    pub offloads: bool,
    /// See [`crate::plan::RunPlan::tunes`].
    pub tunes: bool,
    /// See [`crate::plan::RunPlan::tree_room_bytes`].
    pub(crate) tree_room_bytes: Option<usize>,
    /// See [`crate::plan::RunPlan::client_room_bytes`].
    pub(crate) client_room_bytes: Option<u64>,
    pub(crate) log_bytes_max: Option<u64>,
    pub(crate) adaptive_window: bool,
    /// Persists watermarks frequently and retains logs for lagging peers. Otherwise more syncs use
    /// snapshots.
    pub takes_notes: bool,
    pub seed: u64,
    pub rollback_protection: bool,
    /// The run has an edited server list, so links depend on each server's roster.
    pub edits_list: bool,
    /// See [`crate::plan::RunPlan::scrubs`].
    pub scrubs: bool,
}

pub(super) fn roster(
    settings: &ProcessSettings,
    loaded_line: Option<&Member>,
    has_history: bool,
) -> Option<(Roster, (String, u16))> {
    let own = settings.server;
    let members = settings.members.as_ref().filter(|_| settings.edits_list)?;
    let peers = members
        .servers()
        .iter()
        .filter(|server| server.id != own)
        .map(PeerAddress::from)
        .collect();
    let line = members
        .get(own)
        .or(loaded_line.filter(|_| !falconer_wire::mutant!(RemovedServerDoesNotListen)));
    // A server without a line listens on a port that no peer knows.
    Some((
        Roster::new(own, peers, true, has_history),
        (format!("s{own}"), line.map_or(0, |line| line.peer_port)),
    ))
}

fn auth_config() -> AuthConfig {
    AuthConfig {
        digest_enabled: true,
        super_digest: Some(access::digest_id(SUPER)),
        ..AuthConfig::default()
    }
}

/// Enables the apply stage in one run in three, and the group-commit window in one in five.
pub(super) fn pipeline_config(settings: &ProcessSettings, boot: u32) -> PipelineConfig {
    // The same for all servers of a run.
    let run_seed = settings.seed ^ u64::from(settings.server) << 32;
    let mut rng = SimRng::new(run_seed ^ 0x57a6);
    let has_apply_stage = settings.tunes && rng.chance(33);
    let stage_from_bytes = if has_apply_stage {
        200 + rng.below(400)
    } else {
        200
    };
    let has_commit_window = settings.tunes && rng.chance(20);
    let mut apply_stage = ApplyStageOptions {
        has_core: has_apply_stage,
        ..ApplyStageOptions::default()
    };
    // Without a core, the stage only serves to catch up. Its default thresholds are too high for the
    // batches of a run.
    if has_apply_stage || (settings.tunes && rng.chance(50)) {
        apply_stage.config = ApplyStageConfig {
            batch_bytes_min: stage_from_bytes,
            backlog_bytes_max: 4 << 10,
        };
    }

    PipelineConfig {
        boot,
        server: settings.server,
        cores: settings.shards,
        is_standalone: settings.members.is_none(),
        tick_ms: TICK_MS,
        hash_seed: HASH_SEED,
        large_step_nodes: settings.offloads.then_some(1),
        commit_window_us: if has_commit_window {
            1000
        } else if settings.adaptive_window {
            COMMIT_WINDOW_US_DEFAULT.into()
        } else {
            0
        },
        apply_stage,
    }
}

fn write_rules(settings: &ProcessSettings) -> WriteRules {
    if settings.version >= data_format::KEEPER_CVERSION {
        WriteRules::keeper(FRAME_BYTES_MAX)
    } else {
        WriteRules::default()
    }
}

/// Most servers have a very small buffer, so that consumers often read from the archive.
pub(super) fn feed_config(settings: &ProcessSettings) -> FeedConfig {
    let mut rng = SimRng::new(settings.seed ^ 0xfeed);
    FeedConfig {
        buffer_bytes: *rng.pick(&[0, 4 << 10, 32 << 10, 16 << 20]),
        always_buffer: settings.has_consumers && rng.chance(60),
        // The checker expects that only a lack of history ends a feed as too old.
        is_history_open: true,
    }
}

pub(super) fn log_config(settings: &ProcessSettings) -> LogConfig {
    let defaults = LogConfig::default();
    LogConfig {
        slots: 3,
        slots_for_peers: if settings.takes_notes {
            defaults.slots_for_peers
        } else {
            3
        },
        write_bytes_max: if settings.small_writes {
            0
        } else {
            defaults.write_bytes_max
        },
        snapshot_payload_bytes: 1 << 30,
        payload_bytes_max: settings.log_bytes_max.unwrap_or(u64::MAX),
        snapshot_txns: settings.snapshot_txns,
        ..defaults
    }
}

pub(super) fn shard_config(settings: &ProcessSettings, boot: u32) -> ShardConfig {
    let is_standalone = settings.members.is_none();
    let ProcessSettings {
        server,
        linearizable_reads,
        local_sessions,
        ..
    } = *settings;
    let (read_work_max, event_work_max) = if settings.offloads {
        (0, 0)
    } else {
        (READ_WORK_MAX, TURN_WORK_MAX)
    };
    let budgets = if settings.small_budgets {
        SMALL_WRITE_BUDGETS
    } else {
        WriteBudgets::default()
    };
    ShardConfig {
        credit_pool: Arc::new(CreditPool::new(budgets)),
        server,
        boot,
        is_standalone,
        read_work_max,
        event_work_max,
        auth: auth_config(),
        linearizable_reads,
        local_sessions,
        read_only_mode: settings.read_only,
        keeper: KeeperProfile {
            rules: write_rules(settings),
            ..KeeperProfile::default()
        },
        ..ShardConfig::default()
    }
}

/// See [`ProcessSettings::tight`].
pub(crate) fn waiting_config(tight: bool) -> SequencerQueueLimits {
    if tight {
        SequencerQueueLimits {
            proposed_bytes_max: 32 << 10,
            forwarded_bytes_max: 400,
            parked_bytes_max: 2 << 10,
        }
    } else {
        SequencerQueueLimits::default()
    }
}

fn zab_config(settings: &ProcessSettings, boot: u32, members: &MembersConfig) -> ZabConfig {
    let election_timeout_ms = settings.election_timeout_ms;
    let (ensemble, ensemble_since) = members.at_start(settings.server);
    ZabConfig {
        version: settings.version,
        ensemble_since,
        seed: settings.seed ^ u64::from(boot),
        election_timeout_ms,
        heartbeat_ms: election_timeout_ms / 6,
        persist_watermarks_ms: if settings.takes_notes { 150 } else { 10_000 },
        join_stall_ms: 2 * settings.sync_limit_ms,
        ack_stall_ms: settings.sync_limit_ms,
        relays: settings.relays,
        relay_seats: 1,
        priority: settings.priority.unwrap_or(DEFAULT_PRIORITY),
        rollback_protection: settings.rollback_protection,
        // Only where it matters: runs are short.
        bootstrap_delay_ms: if settings
            .members
            .as_ref()
            .is_some_and(|members| members.servers().len() == 1)
        {
            400
        } else {
            0
        },
        disk_lag_bytes_max: if settings.tight {
            64 << 10
        } else {
            DISK_LAG_BYTES_MAX
        },
        peer_window_bytes: if settings.tight {
            8 << 10
        } else {
            PEER_WINDOW_BYTES
        },
        ..ZabConfig::new(settings.server, ensemble)
    }
}

pub(super) fn sequencer_config(
    settings: &ProcessSettings,
    boot: u32,
    known: Option<Members>,
) -> SequencerConfig {
    let members = MembersConfig {
        configured: settings.members.clone(),
        known,
        may_change: settings.reconfigures,
    };
    let lists_members = settings.members.is_some() || settings.edits_list;
    let defaults = SequencerConfig::alone(settings.server, settings.shards);
    SequencerConfig {
        boot,
        leaderless_ms: settings.leaderless_ms.unwrap_or(defaults.leaderless_ms),
        counter_max: settings.counter_max,
        large_step_nodes: if settings.offloads {
            1
        } else {
            LARGE_STEP_NODES
        },
        waiting: waiting_config(settings.tight),
        peak_bytes_max: settings.tree_room_bytes.map_or(usize::MAX, |room| {
            TreeState::new(true).memory_bytes().saturating_add(room)
        }),
        local: LocalSessionConfig {
            enabled: settings.local_sessions,
            upgrading: true,
            sessions_max: 0,
        },
        prepare: PrepareConfig {
            auth: auth_config(),
            extended_types_enabled: true,
            enforce_quota: true,
            lists_members,
            rules: write_rules(settings),
        },
        zab: zab_config(settings, boot, &members),
        members,
        ..defaults
    }
}
