//! The settings that [`Config`] has no field for. Programs construct that type, so it cannot grow,
//! and newer settings go here.

use crate::Config;
use crate::keeper::KeeperFiles;
use falconer_core::keeper::{KeeperProfile, WriteRules};
use falconer_core::zab::priority::DEFAULT_PRIORITY;
use falconer_host::machine::Machine;
use falconer_wire::members::Member;
use std::collections::BTreeMap;

/// The result of [`load_full`](super::load_full).
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct FullConfig {
    pub config: Config,
    pub extra: ExtraConfig,
    /// Warnings for the operator, one line each.
    pub warnings: Vec<String>,
}

/// The settings outside [`Config`].
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct ExtraConfig {
    /// Has no effect.
    pub(crate) apply_threads: usize,
    /// `data.snapshot_log_kb` is set and not 0. Only then does it limit the log of a large tree.
    pub has_log_limit: bool,
    pub is_feed_enabled: bool,
    /// `threads.cpus`. 0: no limit.
    pub cpus: usize,
    pub leader_priority: u32,
    pub keeper: KeeperConfig,
}

/// The `keeper` section.
#[derive(Clone, Debug)]
pub struct KeeperConfig {
    pub enabled: bool,
    pub availability_zone: Option<String>,
    /// 0: disabled.
    pub control_port: u16,
    pub ready_path: String,
    pub metrics_path: String,
    /// The servers of `raft_configuration`, which a standalone server has nowhere else.
    pub(crate) servers: Vec<Member>,
    /// The priorities that `raft_configuration` gives them.
    pub(crate) priorities: BTreeMap<u16, u32>,
    /// Set if the configuration is in Keeper's format.
    pub files: Option<KeeperFiles>,
}

impl Default for ExtraConfig {
    fn default() -> ExtraConfig {
        let (ready_path, metrics_path) = ("/ready".into(), "/metrics".into());
        let keeper = KeeperConfig {
            enabled: false,
            availability_zone: None,
            control_port: 0,
            ready_path,
            metrics_path,
            servers: Vec::new(),
            priorities: BTreeMap::new(),
            files: None,
        };
        ExtraConfig {
            apply_threads: 1,
            has_log_limit: false,
            is_feed_enabled: true,
            cpus: 0,
            leader_priority: DEFAULT_PRIORITY,
            keeper,
        }
    }
}

impl ExtraConfig {
    /// Returns this machine, as far as the server may use it.
    pub fn machine(&self) -> Machine {
        Machine::detect().with_share(self.cpus)
    }
}

impl KeeperConfig {
    pub fn profile(&self, config: &Config) -> KeeperProfile {
        KeeperProfile {
            rules: if self.enabled {
                WriteRules::keeper(config.client.frame_bytes_max)
            } else {
                WriteRules::default()
            },
            has_ttl_nodes: config.features.extended_types,
            availability_zone: self.availability_zone.clone(),
            priorities: self.priorities.clone(),
            servers: self.enabled.then(|| {
                config
                    .ensemble
                    .as_ref()
                    .map_or(self.servers.clone(), |listed| {
                        listed.members().servers().into()
                    })
            }),
        }
    }
}
