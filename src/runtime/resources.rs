//! The resource plan: how a server divides the descriptors, memory and disk space that the system
//! grants it.
//!
//! The plan is computed once, at startup. It first sets aside what the server needs for its own
//! work, and gives clients the rest, so that a shortage rejects a client and does not stop the
//! server.
//!
//! ```text
//! memory ── own work: threads, queues of writes, allocator and kernel overhead
//!        └─ the rest: up to 3/4 for the tree, and for clients whatever is free
//! ```

use crate::os::{memory, sys};
use crate::probe::{EXECUTOR_LOCKED_BYTES, RING_LOCKED_BYTES};
use falconer_config::placement::ThreadPlacement;
use falconer_config::{LimitsSection, Settings};
use falconer_core::feed::{ChangeFileLimits, FeedConfig};
use falconer_core::sequencer::SequencerQueueLimits;
use falconer_core::shard::{HostReserves, SESSION_BYTES, SOCKET_BYTES, SharedBudgets};
use falconer_wire::limits::{
    BLOCK_BYTES, FORWARDED_BYTES_MAX, PEER_FRAME_BYTES_MAX, PEER_HANDSHAKES_MAX,
    PROPOSED_BYTES_MAX, QUEUED_BYTES_MAX, SEGMENT_BYTES, UNPARSED_BYTES_MAX, WATCH_BYTES_MAX,
};
use std::fmt;
use std::sync::Arc;

const MIB: u64 = 1 << 20;
/// A log segment that the largest batch has extended, with its header, padding and durability mark.
const FILE_BYTES_MIN: u64 = (PEER_FRAME_BYTES_MAX + 3 * BLOCK_BYTES) as u64;
const _: () = assert!(FILE_BYTES_MIN >= SEGMENT_BYTES as u64);

/// Memory of an empty server without its cores.
const BASE_BYTES: u64 = 24 * MIB;
/// Memory of one core's rings and buffers.
const CORE_BYTES: u64 = 6 * MIB;
/// The fraction of memory that is left for fragmentation, socket buffers and dirty pages.
const OVERHEAD_DIVISOR: u64 = 16;
/// Memory of an idle connection, without and with TLS.
const CONNECTION_BYTES: u64 = 2 << 10;
const TLS_CONNECTION_BYTES: u64 = 8 << 10;
/// Address space of a thread's stack, and the number of threads besides the two of each core.
const STACK_BYTES: u64 = 2 * MIB;
const BASE_THREADS: u64 = 24;

/// Descriptors for standard streams, locks, listeners, the disk reserve and the files of the
/// background threads.
const BASE_DESCRIPTORS: u64 = 48;
/// Descriptors of a core's event loop, of its glommio executor, and of the link to one peer.
const CORE_DESCRIPTORS: u64 = 2;
const EXECUTOR_DESCRIPTORS: u64 = 8;
const PEER_DESCRIPTORS: u64 = 3;
/// Bounds on the connections of each HTTP listener, which gets a sixteenth of the descriptors.
const HTTP_CONNECTIONS: (u64, u64) = (4, 128);
/// A server does not start with descriptors for fewer clients.
const CONNECTIONS_MIN: u64 = 8;

/// Executors may take this fraction of the descriptors and of the locked memory, which all
/// processes of the user share.
const EXECUTOR_DIVISOR: u64 = 4;

/// The disk reserve is this fraction of the file system, up to the size of a log segment.
const DISK_RESERVE_DIVISOR: u64 = 32;

/// The limits that the system imposes on this process. `u64::MAX` means unlimited.
#[derive(Clone, Copy, Debug)]
pub struct SystemLimits {
    pub descriptors: u64,
    /// The machine's memory, or the cgroup's limit if that is lower.
    pub memory_bytes: u64,
    /// What the process may map in addition to what it has.
    pub mappable_bytes: u64,
    pub locked_bytes: u64,
    pub file_bytes: u64,
    /// Size of the smaller of the file systems that hold the data and the log; 0 if unknown.
    pub disk_bytes: u64,
}

impl SystemLimits {
    /// Reads the limits. Descriptors are given by the hard limit, to which a server raises its own.
    pub fn detect(config: &Settings) -> SystemLimits {
        let locked = sys::locked_memory().soft;
        let disks = [&config.data.dir, &config.data.log_dir]
            .into_iter()
            .filter_map(|dir| sys::room(dir).ok());
        SystemLimits {
            descriptors: sys::open_files().hard,
            memory_bytes: Some(memory::total_bytes())
                .filter(|bytes| *bytes > 0)
                .unwrap_or(u64::MAX),
            mappable_bytes: memory::mappable_bytes().unwrap_or(u64::MAX),
            // glommio checks the limit even if the process is exempt from it.
            locked_bytes: if sys::may_lock_memory() && locked >= EXECUTOR_LOCKED_BYTES {
                u64::MAX
            } else {
                locked
            },
            file_bytes: sys::file_size().soft,
            disk_bytes: disks.map(|(_, total_bytes)| total_bytes).min().unwrap_or(0),
        }
    }
}

/// A limit under which a server cannot run.
#[derive(Debug, thiserror::Error)]
pub enum ResourceError {
    #[error(
        "the limit on open files is {have}, but this server needs at least {need}: raise `ulimit \
         -Hn`, or LimitNOFILE= in the systemd unit"
    )]
    Descriptors { have: u64, need: u64 },
    #[error(
        "the file size limit is {0} KiB, but a log segment needs {need} MiB: raise `ulimit -f`, or \
         LimitFSIZE= in the systemd unit",
        need = FILE_BYTES_MIN.div_ceil(MIB)
    )]
    FileSize(u64),
    #[error(
        "the address space limit is {0} MiB too low for this server's threads: raise `ulimit -v` \
         and `ulimit -d`, or lower threads.shards"
    )]
    AddressSpace(u64),
}

/// The limits that a server runs with. They take precedence over the settings that they are derived
/// from.
#[derive(Clone, Debug)]
pub struct ResourcePlan {
    pub system: SystemLimits,
    /// The memory to divide: the system's limit, or less if address space is short or a setting
    /// says so.
    pub memory_bytes: u64,
    /// The part of it that the server needs for its own work.
    pub own_bytes: u64,
    pub tree_bytes: u64,
    pub own_descriptors: u64,
    pub connections: u64,
    /// 0 for no limit, as in the settings.
    pub sessions: u64,
    pub(crate) sessions_per_address: u64,
    client_bytes: u64,
    host_reserves: HostReserves,
    frame_bytes_max: usize,
    /// The change feed's buffer, which is part of `own_bytes`.
    pub(crate) feed_bytes: u64,
    pub(crate) is_feed_enabled: bool,
    /// The change files get less while the disk is nearly full.
    pub(crate) change_files: ChangeFileLimits,
    pub(crate) write_queues: SequencerQueueLimits,
    /// Per HTTP listener.
    pub(crate) http_connections: usize,
    /// Whether glommio hosts the io_uring event loops. Plain threads need less locked memory and
    /// fewer descriptors.
    pub(crate) has_executors: bool,
    pub disk_reserve_bytes: u64,
}

impl ResourcePlan {
    /// Divides the system's limits for a server with this configuration and these threads.
    pub fn divide(
        system: SystemLimits,
        config: &Settings,
        placement: &ThreadPlacement,
    ) -> Result<ResourcePlan, ResourceError> {
        if system.file_bytes < FILE_BYTES_MIN {
            return Err(ResourceError::FileSize(system.file_bytes >> 10));
        }
        let cores = placement.cores().len() as u64;
        let servers = config
            .ensemble
            .as_ref()
            .map_or(1, |ensemble| ensemble.servers.len() as u64);

        let memory_bytes = system
            .memory_bytes
            .min(configured_memory_bytes(config))
            .min(memory_within(system.mappable_bytes, cores)?);
        let proposed_bytes = (memory_bytes / 32).clamp(MIB, PROPOSED_BYTES_MAX as u64);
        let waiting_bytes = (memory_bytes / 128).clamp(MIB, FORWARDED_BYTES_MAX as u64);
        let feed_bytes = config.feed.buffer_mb << 20;
        let feed_default = FeedConfig::default().buffer_bytes as u64;
        let feed_bytes = if feed_bytes > feed_default {
            feed_bytes
        } else {
            feed_bytes.min(memory_bytes / 32)
        };
        // Proposals count twice, because they enter the tree even if it has reached its limit in
        // the meantime.
        let own_bytes = BASE_BYTES
            + cores * CORE_BYTES
            + 2 * proposed_bytes
            + 2 * waiting_bytes
            + feed_bytes
            + memory_bytes / OVERHEAD_DIVISOR;
        let rest_bytes = memory_bytes.saturating_sub(own_bytes).max(memory_bytes / 4);
        // A snapshot is one file, and can be larger than its tree.
        let tree_share = (rest_bytes / 4 * 3).min(system.file_bytes / 2);

        let has_executors = cores * (EXECUTOR_LOCKED_BYTES + RING_LOCKED_BYTES)
            <= system.locked_bytes / EXECUTOR_DIVISOR
            && cores * EXECUTOR_DESCRIPTORS * EXECUTOR_DIVISOR
                <= system.descriptors / EXECUTOR_DIVISOR;
        let http_connections =
            (system.descriptors / 16).clamp(HTTP_CONNECTIONS.0, HTTP_CONNECTIONS.1);
        // An admin request may open a file as well.
        let probe_ports =
            u64::from(config.metrics.port > 0) + u64::from(config.keeper.control_port > 0);
        let http_descriptors =
            http_connections * (2 * u64::from(config.admin.enabled) + probe_ports);
        let handshakes = if config.ensemble.is_some() {
            http_connections.min(PEER_HANDSHAKES_MAX as u64)
        } else {
            0
        };
        let core_descriptors =
            cores * (CORE_DESCRIPTORS + u64::from(has_executors) * EXECUTOR_DESCRIPTORS);
        let own_descriptors = BASE_DESCRIPTORS
            + core_descriptors
            + http_descriptors
            + (servers - 1) * PEER_DESCRIPTORS
            + handshakes;
        if system.descriptors < own_descriptors + CONNECTIONS_MIN {
            return Err(ResourceError::Descriptors {
                have: system.descriptors,
                need: own_descriptors + CONNECTIONS_MIN,
            });
        }
        let connection_bytes = if config.client.takes_tls() {
            TLS_CONNECTION_BYTES
        } else {
            CONNECTION_BYTES
        };
        let connections = match config.client.connections_max {
            0 => (rest_bytes / (connection_bytes + SOCKET_BYTES)).max(CONNECTIONS_MIN),
            configured => u64::from(configured),
        };

        // A value above the default is deliberate. Any other is an upper bound.
        let limits = &config.limits;
        let sessions = if limits.sessions_max > LimitsSection::default().sessions_max {
            limits.sessions_max
        } else {
            limits
                .sessions_max
                .min((rest_bytes / SESSION_BYTES).max(CONNECTIONS_MIN))
        };
        let address_share = if sessions < limits.sessions_max {
            (sessions / 2 / servers).max(1)
        } else {
            u64::MAX
        };
        let configured_client_bytes = limits
            .unparsed_bytes_max
            .saturating_add(limits.queued_bytes_max)
            .saturating_add(limits.watch_bytes_max);
        let waiting_bytes = waiting_bytes as usize;
        Ok(ResourcePlan {
            system,
            memory_bytes,
            own_bytes,
            tree_bytes: if limits.tree_bytes_max == 0 {
                tree_share
            } else {
                limits.tree_bytes_max
            },
            own_descriptors,
            connections: connections.min(system.descriptors - own_descriptors),
            sessions,
            sessions_per_address: limits.sessions_per_address_max.min(address_share),
            client_bytes: configured_client_bytes.min(rest_bytes),
            host_reserves: host_reserves(config, rest_bytes),
            frame_bytes_max: config.client.frame_bytes_max,
            feed_bytes,
            is_feed_enabled: config.feed.enabled,
            change_files: change_file_limits(config, system.disk_bytes),
            write_queues: SequencerQueueLimits {
                proposed_bytes_max: proposed_bytes as usize,
                forwarded_bytes_max: waiting_bytes,
                parked_bytes_max: waiting_bytes,
            },
            http_connections: http_connections as usize,
            has_executors,
            disk_reserve_bytes: if config.data.preallocate {
                (system.disk_bytes / DISK_RESERVE_DIVISOR).min(SEGMENT_BYTES as u64)
            } else {
                0
            },
        })
    }

    /// Returns the limit on partial requests, queued requests and responses, and watches together.
    /// Clients reach it only while the tree is small.
    pub(crate) fn client_bytes(&self) -> u64 {
        self.client_bytes
    }

    /// Returns the limit on the old and the new tree together while one replaces the other, which
    /// may use all free memory.
    pub(crate) fn peak_bytes(&self) -> u64 {
        self.memory_bytes
            .saturating_sub(self.own_bytes)
            .max(self.tree_bytes)
    }

    /// Creates the pool that clients draw on.
    pub(crate) fn budgets(&self) -> SharedBudgets {
        let process_bytes = self.usable_bytes().max(self.tree_bytes);
        SharedBudgets::with_memory(
            self.memory_bytes,
            process_bytes,
            self.frame_bytes_max,
            self.host_reserves,
            Arc::new(memory::ProcessMeter),
        )
    }

    /// Returns the size to which a tree of `tree_bytes` may grow in a process that has
    /// `resident_bytes`. This catches memory that the plan does not count, such as the allocator's
    /// fragmentation.
    pub(crate) fn tree_budget(&self, tree_bytes: u64, resident_bytes: u64) -> u64 {
        self.usable_bytes()
            .saturating_sub(resident_bytes.saturating_sub(tree_bytes))
    }

    fn usable_bytes(&self) -> u64 {
        self.memory_bytes - self.memory_bytes / OVERHEAD_DIVISOR
    }

    /// Returns whether the limits add up to more memory than there is, because of the settings or
    /// the number of threads.
    pub fn is_overcommitted(&self) -> bool {
        self.own_bytes.saturating_add(self.tree_bytes) > self.memory_bytes
    }
}

pub(crate) fn configured_memory_bytes(config: &Settings) -> u64 {
    match config.limits.memory_bytes_max {
        0 => u64::MAX,
        bytes => bytes,
    }
}

/// Divides the quarter of `rest_bytes` that the tree never takes: an eighth of it each for partial
/// requests, connections and sessions, two for responses and three for watches.
fn host_reserves(config: &Settings, rest_bytes: u64) -> HostReserves {
    let eighth = rest_bytes / 4 / 8;
    let frames_bytes = 2 * (config.client.frame_bytes_max as u64 + 1);

    // A limit that an operator has set above the largest share is deliberate.
    let limits = &config.limits;
    let defaults = LimitsSection::default();
    let reserve = |share: u64, share_max: usize, of: fn(&LimitsSection) -> u64| {
        if of(limits) != of(&defaults) && of(limits) > share_max as u64 {
            of(limits)
        } else {
            share.min(share_max as u64)
        }
    };
    let requests = reserve(eighth.max(frames_bytes), UNPARSED_BYTES_MAX, |limits| {
        limits.unparsed_bytes_max
    });
    let responses = reserve((2 * eighth).max(frames_bytes), QUEUED_BYTES_MAX, |limits| {
        limits.queued_bytes_max
    });

    let connections = (eighth / CONNECTION_BYTES).max(config.client.connections_max.into());
    let sessions = if limits.sessions_max > defaults.sessions_max {
        limits.sessions_max
    } else {
        0
    };
    HostReserves {
        buffer_bytes: requests + responses,
        watch_bytes: reserve(3 * eighth, WATCH_BYTES_MAX, |limits| limits.watch_bytes_max),
        socket_bytes: (connections * SOCKET_BYTES).max(sessions * SESSION_BYTES),
    }
}

/// By default the change files take at most a sixteenth of the disk. A retention time is
/// deliberate, and lifts that limit, as does a consumer that needs older changes.
fn change_file_limits(config: &Settings, disk_bytes: u64) -> ChangeFileLimits {
    let bytes_kept = ChangeFileLimits::default().bytes_kept.min(disk_bytes / 16);
    let keep_ms = config.feed.retention_s * 1000;
    ChangeFileLimits {
        bytes_max: (config.feed.retention_mb << 20).max(if keep_ms > 0 { 0 } else { bytes_kept }),
        bytes_kept,
        keep_ms,
    }
}

/// Returns the memory that can be used within `mappable_bytes` of address space. The tree's heap
/// and the allocator both keep the addresses of freed memory, so each may come to hold as many as
/// all memory in use.
fn memory_within(mappable_bytes: u64, cores: u64) -> Result<u64, ResourceError> {
    let stack_bytes = (BASE_THREADS + 2 * cores) * STACK_BYTES;
    match (stack_bytes + 2 * (BASE_BYTES + cores * CORE_BYTES)).saturating_sub(mappable_bytes) {
        0 => Ok((mappable_bytes - stack_bytes) / 2),
        missing_bytes => Err(ResourceError::AddressSpace(missing_bytes.div_ceil(MIB))),
    }
}

impl fmt::Display for ResourcePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [memory, own, tree] =
            [self.memory_bytes, self.own_bytes, self.tree_bytes].map(|bytes| bytes / MIB);
        write!(
            f,
            "{memory} MiB, of which up to {tree} for the tree and {own} for the server's own work; \
             clients share what is free"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_host::machine::Machine;

    const AMPLE: SystemLimits = SystemLimits {
        descriptors: 100_000,
        memory_bytes: 64 << 30,
        mappable_bytes: u64::MAX,
        locked_bytes: u64::MAX,
        file_bytes: u64::MAX,
        disk_bytes: 1 << 40,
    };

    fn plan(
        system: SystemLimits,
        edit: impl FnOnce(&mut Settings),
    ) -> Result<ResourcePlan, ResourceError> {
        let mut config = Settings::default();
        config.threads.shards = Some(2);
        config.tuning.apply = falconer_config::PipelinePlacement::Shared;
        edit(&mut config);
        ResourcePlan::divide(
            system,
            &config,
            &ThreadPlacement::plan(&Machine::detect(), &config),
        )
    }

    #[test]
    fn a_large_machine_keeps_the_defaults() {
        let plan = plan(AMPLE, |_| ()).unwrap();
        let defaults = LimitsSection::default();
        assert_eq!(
            (plan.sessions, plan.sessions_per_address),
            (defaults.sessions_max, defaults.sessions_per_address_max)
        );
        assert!(plan.has_executors && plan.connections > 99_000);
    }

    #[test]
    fn the_budgets_fit_in_any_memory_size() {
        for memory_bytes in (7..20).map(|bits| MIB << bits) {
            let plan = plan(
                SystemLimits {
                    memory_bytes,
                    ..AMPLE
                },
                |_| (),
            )
            .unwrap();
            assert!(
                !plan.is_overcommitted() && plan.tree_bytes > memory_bytes / 3,
                "{plan}"
            );
            assert!(plan.sessions_per_address <= plan.sessions / 2);
        }
    }

    #[test]
    fn explicit_settings_are_kept_but_the_descriptor_limit_always_applies() {
        let plan = plan(
            SystemLimits {
                memory_bytes: 256 * MIB,
                descriptors: 256,
                ..AMPLE
            },
            |config| {
                config.limits.tree_bytes_max = 3 << 30;
                config.limits.sessions_max = 0;
                config.client.connections_max = 1000;
            },
        );
        let plan = plan.unwrap();
        assert_eq!(
            (
                plan.tree_bytes,
                plan.sessions,
                plan.connections + plan.own_descriptors
            ),
            (3 << 30, 0, 256)
        );
        assert!(plan.is_overcommitted());
    }

    #[test]
    fn insufficient_limits_are_rejected_with_a_remedy() {
        let cases = [
            (
                SystemLimits {
                    descriptors: 32,
                    ..AMPLE
                },
                "ulimit -Hn",
            ),
            (
                SystemLimits {
                    file_bytes: MIB,
                    ..AMPLE
                },
                "ulimit -f",
            ),
            (
                SystemLimits {
                    mappable_bytes: 50 * MIB,
                    ..AMPLE
                },
                "ulimit -v",
            ),
        ];
        for (system, remedy) in cases {
            assert!(
                plan(system, |_| ())
                    .unwrap_err()
                    .to_string()
                    .contains(remedy)
            );
        }
    }
}
