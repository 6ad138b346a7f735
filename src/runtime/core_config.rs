//! Translates the server's configuration into the configuration of each state machine.

use crate::control::ServerShared;
use crate::data_dir::FileDisk;
use crate::os::sys;
use crate::resources::ResourcePlan;
use falconer_admin::fourletter;
use falconer_config::{EnsembleConfig, Settings};
use falconer_core::acl::AuthConfig;
use falconer_core::acl::schemes::AuthSchemes;
use falconer_core::feed::FeedConfig;
use falconer_core::prepare::PrepareConfig;
use falconer_core::sequencer::{LocalSessionConfig, MembersConfig, ReapConfig, SequencerConfig};
use falconer_core::shard::ShardConfig;
use falconer_core::shard::bounds::ShardLimits;
use falconer_log::LogConfig;
use falconer_log::recovery::RecoveredLog;
use falconer_tree::TreeView;
use falconer_wire::data_format;
use falconer_wire::limits::SEGMENT_BYTES;
use falconer_wire::limits::{FRAME_BYTES_BASIC_MAX, READ_WORK_MAX, TURN_WORK_MAX};
use falconer_wire::members::Members;
use falconer_zab::ZabConfig;

/// Bounds of the interval at which session activity and expiry are handled. Within them it is an
/// eighth of the tick time.
const TICK_MS: std::ops::RangeInclusive<u64> = 10..=250;

/// Covers a peer's connection attempt that times out (1 s), its pause (250 ms) and the next
/// attempt.
const BOOTSTRAP_DELAY_MS: u64 = 2000;

/// Returns the interval at which a core reports session activity.
pub(crate) fn tick_ms(config: &Settings) -> u64 {
    (u64::from(config.session.tick_time_ms) / 8).clamp(*TICK_MS.start(), *TICK_MS.end())
}

pub(crate) fn auth_config(config: &Settings) -> AuthConfig {
    AuthConfig {
        skip_acl: config.features.skip_acl,
        super_digest: config.digest_auth.super_digest.clone(),
        digest_enabled: config.digest_auth.enabled,
        digest_algorithm: config.digest_auth.algorithm,
        schemes: schemes(config),
        acl_entries_max: config.limits.acl_entries_max as usize,
        acl_bytes_max: config.limits.acl_bytes_max as usize,
    }
}

fn schemes(config: &Settings) -> AuthSchemes {
    let named = |scheme: &str| config.auth.schemes.iter().any(|named| named == scheme);
    AuthSchemes {
        x509: config.client.takes_tls() || named("x509"),
        super_certificate: config.auth.super_certificate.clone(),
        sasl: config.sasl.has_users() || named("sasl"),
        users: config.sasl.users.clone(),
        kerberos: config.sasl.kerberos.is_some(),
        super_sasl: config.sasl.super_users.clone(),
        every_sasl: config.sasl.every_user.clone(),
        keep_failed: config.sasl.keep_failed,
        required: config.auth.required.clone(),
        ensembles: config.auth.ensembles.clone(),
    }
}

/// Collects the configured membership and the one stored in the tree, which takes precedence.
fn members_config(config: &Settings, tree: &TreeView) -> MembersConfig {
    let configured = config.ensemble.as_ref().map(EnsembleConfig::members);
    let known = tree
        .members()
        .filter(|_| configured.is_some())
        .and_then(|text| Members::parse(text).ok());
    if let (Some(configured), Some(known)) = (&configured, &known)
        && config.features.reconfig
        && !configured.is_same_ensemble(known)
    {
        tracing::warn!(
            members = known.in_one_line(),
            "the configured server list differs from the membership. With reconfiguration enabled \
             the membership applies: change it with `falconer members`, and update the file"
        );
    }
    MembersConfig {
        configured,
        known,
        may_change: config.features.reconfig,
    }
}

fn zab_config(config: &Settings, members: &MembersConfig, seed: u64) -> ZabConfig {
    let replication = &config.replication;
    let (ensemble, ensemble_since) = members.at_start(config.server.id);
    let may_be_stale = |list: &Members| members.may_change || list.servers().len() == 1;
    ZabConfig {
        version: if config.keeper.enabled {
            data_format::KEEPER_CVERSION
        } else if config.client.frame_bytes_max > FRAME_BYTES_BASIC_MAX {
            data_format::LARGE_TRANSACTIONS
        } else {
            data_format::DEFAULT
        },
        ensemble_since,
        election_timeout_ms: replication.election_timeout_ms,
        heartbeat_ms: replication.heartbeat_ms,
        disk_stall_ms: replication.disk_stall_ms,
        join_stall_ms: config.ticks_ms(replication.init_limit_ticks),
        ack_stall_ms: config.ticks_ms(replication.sync_limit_ticks),
        relays: replication.feed_observers,
        bootstrap_delay_ms: if members.configured.as_ref().is_some_and(may_be_stale) {
            BOOTSTRAP_DELAY_MS
        } else {
            0
        },
        rollback_protection: replication.rollback_protection,
        priority: replication.leader_priority,
        seed,
        ..ZabConfig::new(config.server.id, ensemble)
    }
}

pub(crate) fn sequencer_config(
    config: &Settings,
    disk: &FileDisk,
    recovered: &RecoveredLog,
    tree: &TreeView,
    server: &ServerShared,
    seed: u64,
) -> SequencerConfig {
    let members = members_config(config, tree);
    SequencerConfig {
        boot: recovered.run(),
        tick_ms: u64::from(config.session.tick_time_ms),
        leaderless_ms: config.replication.leaderless_ms,
        tree_bytes_max: server.plan.tree_bytes as usize,
        peak_bytes_max: server.plan.peak_bytes() as usize,
        waiting: server.plan.write_queues,
        zab: ZabConfig {
            // A standalone server has no peer that could know of a later write.
            accept_copy_path: config
                .ensemble
                .as_ref()
                .and_then(|_| disk.accept_copy_path(recovered)),
            has_quarantine: disk.has_quarantine(),
            ..zab_config(config, &members, seed)
        },
        members,
        prepare: PrepareConfig {
            auth: auth_config(config),
            extended_types_enabled: config.features.extended_types,
            enforce_quota: config.features.enforce_quota,
            lists_members: config.ensemble.is_some(),
            rules: config.keeper_profile().rules,
        },
        zookeeper_passwords: config.session.zookeeper_passwords,
        local: LocalSessionConfig {
            enabled: has_local_sessions(config),
            upgrading: config.replication.upgrade_local_sessions,
            sessions_max: server.plan.sessions as usize,
        },
        reap: ReapConfig {
            interval_ms: config.container.check_interval_ms,
            per_minute_max: config.container.deletions_per_minute_max as usize,
            never_used_ms: config.container.never_used_ms as i64,
        },
        ..SequencerConfig::alone(config.server.id, server.cores.len())
    }
}

/// A standalone server has no local sessions: as in ZooKeeper, its sessions survive a restart.
fn has_local_sessions(config: &Settings) -> bool {
    config.replication.local_sessions && config.ensemble.is_some()
}

fn shard_limits(config: &Settings, plan: &ResourcePlan) -> ShardLimits {
    let limits = &config.limits;
    ShardLimits {
        frame_bytes_max: config.client.frame_bytes_max,
        has_zookeeper_followers: config.learners.are_expected(),
        set_watches_bytes_max: limits.set_watches_bytes_max as usize,
        requests_per_connection_max: limits.requests_per_connection_max as usize,
        held_bytes_max: limits.held_bytes_max as usize,
        output_bytes_max: limits.output_bytes_max as usize,
        multi_read_ops_max: limits.multi_read_ops_max as usize,
        multi_read_data_bytes_max: limits.multi_read_data_bytes_max as usize,
        event_bytes_max: limits.event_bytes_max as usize,
        identities_bytes_max: limits.identities_bytes_max as usize,
        unparsed_bytes_max: limits.unparsed_bytes_max as usize,
        queued_bytes_max: limits.queued_bytes_max as usize,
        watches_per_connection_max: limits.watches_per_connection_max as usize,
        watch_bytes_per_connection_max: limits.watch_bytes_per_connection_max as usize,
        watches_max: limits.watches_per_shard_max as usize,
        watch_bytes_max: limits.watch_bytes_max as usize,
        sessions_max: plan.sessions as usize,
        sessions_per_address_max: plan.sessions_per_address as usize,
    }
}

pub(crate) fn shard_config(
    config: &Settings,
    boot: u32,
    core: usize,
    server: &ServerShared,
) -> ShardConfig {
    let mut hash_key = [0; 16];
    getrandom::fill(&mut hash_key).expect("cannot get random bytes from the kernel");
    ShardConfig {
        server: config.server.id,
        shard: core as u16,
        boot,
        auth: auth_config(config),
        session_timeout_ms_min: config.session.timeout_ms_min as i32,
        session_timeout_ms_max: config.session.timeout_ms_max as i32,
        connections_per_address_max: config.client.connections_per_address_max as usize,
        loopback_exempt: !config.client.limit_loopback,
        connections_max: server.plan.connections as usize,
        bounds: shard_limits(config, &server.plan),
        read_work_max: READ_WORK_MAX,
        event_work_max: TURN_WORK_MAX,
        credit_pool: server.credit_pool.clone(),
        slow_request_us: match config.log.slow_request_ms {
            0 => u64::MAX,
            ms => ms * 1000,
        },
        handshake_timeout_ms: config.limits.handshake_timeout_ms,
        // Do not wait for the argument of a command that will be rejected.
        word_argument: if config.admin.four_letter_words.allows(*b"stmk") {
            fourletter::argument_bytes
        } else {
            |word, rest| {
                fourletter::argument_bytes(word, rest)
                    .map(|len| if word == *b"stmk" { 0 } else { len })
            }
        },
        requests_outstanding_max: u64::from(config.client.requests_outstanding_max),
        is_standalone: config.ensemble.is_none(),
        linearizable_reads: config.replication.linearizable_reads,
        read_only_mode: config.replication.read_only_mode,
        local_sessions: has_local_sessions(config),
        membership: config
            .ensemble
            .as_ref()
            .map_or(String::new(), |ensemble| ensemble.members().to_string()),
        audit: server.audit.as_ref().map(|audit| audit.user().to_owned()),
        hash_key,
        keeper: config.keeper_profile(),
        restore_enabled: config.admin.restore_enabled,
        watch_replay: config.watch.replay,
    }
}

pub(crate) fn feed_config(config: &Settings, plan: &ResourcePlan) -> FeedConfig {
    let buffer_bytes = plan.feed_bytes as usize;
    FeedConfig {
        buffer_bytes,
        always_buffer: config.feed.always_buffer || config.watch.replay,
        is_history_open: config.feed.open_history,
    }
}

/// The log may use 1/`LOG_SPACE_DIVISOR` of its file system to reach back to the second newest
/// snapshot.
const LOG_SPACE_DIVISOR: u64 = 8;

/// As in ZooKeeper, a snapshot is due between half and all of a limit.
const EARLY_PERCENT_MAX: u64 = 50;

/// Returns the limit for which the thresholds have this mean.
fn limit_with_mean(mean: u64) -> u64 {
    mean * 100 / (100 - EARLY_PERCENT_MAX / 2)
}

pub(crate) fn log_config(config: &Settings) -> LogConfig {
    let room_bytes = sys::room(&config.data.log_dir).map_or(0, |(_, total_bytes)| total_bytes);
    let defaults = LogConfig::default();
    let payload_bytes_max = match config.data.snapshot_log_kb {
        None | Some(0) => u64::MAX,
        Some(kib) => kib.saturating_mul(1024),
    };
    LogConfig {
        snapshot_payload_bytes: limit_with_mean(defaults.snapshot_payload_bytes)
            .min(payload_bytes_max),
        payload_bytes_max,
        snapshot_txns: u64::from(config.data.snapshot_txns),
        spacing: u64::from(config.tuning.snapshot_spacing),
        early_percent_max: EARLY_PERCENT_MAX,
        snapshots_retained: config.data.snapshots_retained as usize,
        slots_for_fallback: (room_bytes / LOG_SPACE_DIVISOR / SEGMENT_BYTES as u64)
            .min(u64::from(u32::MAX)) as u32,
        ..defaults
    }
}
