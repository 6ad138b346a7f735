//! What a server offers to clients of ClickHouse Keeper: the virtual nodes that they read when they
//! connect, and the rules for writes that differ from ZooKeeper's. `shard::keeper` has their
//! connections and reads.
//!
//! The virtual nodes appear in no child list, count, digest or snapshot, and a real node at the
//! same path hides them.

use falconer_tree::{TreeView, path};
use falconer_wire::limits::{
    BULK_NODES_MAX, EPHEMERALS_PER_SESSION_MAX, FRAME_BYTES_BASIC_MAX, MULTI_OPS_MAX,
    REMOVE_NODES_MAX,
};
use falconer_wire::members::{Member, Members};
use falconer_wire::record::Stat;
use std::collections::BTreeMap;

/// For clients that predate feature flags. It covers the features up to check-not-exists.
pub const API_VERSION: &str = "3";

/// The limits and name rules that writes must meet.
#[derive(Clone, Copy, Debug)]
pub struct WriteRules {
    pub(crate) multi_ops_max: usize,
    /// A multi's transaction may be as large as that of a request of this size, even if its own
    /// request is smaller.
    pub(crate) multi_bytes: usize,
    pub(crate) removed_weight_max: usize,
    pub(crate) ephemeral_weight_max: usize,
    /// The largest counter used as a sequence suffix.
    pub(crate) sequence_max: u32,
    has_unicode_paths: bool,
}

impl Default for WriteRules {
    /// ZooKeeper's names, and transactions that every release reads.
    fn default() -> WriteRules {
        WriteRules {
            multi_ops_max: MULTI_OPS_MAX,
            multi_bytes: FRAME_BYTES_BASIC_MAX,
            removed_weight_max: REMOVE_NODES_MAX,
            ephemeral_weight_max: EPHEMERALS_PER_SESSION_MAX,
            sequence_max: i32::MAX as u32,
            has_unicode_paths: false,
        }
    }
}

impl WriteRules {
    /// Returns the rules of a server that replaces Keeper, which has none of these limits.
    pub fn keeper(frame_bytes_max: usize) -> WriteRules {
        WriteRules {
            multi_ops_max: BULK_NODES_MAX,
            multi_bytes: frame_bytes_max.max(FRAME_BYTES_BASIC_MAX),
            removed_weight_max: BULK_NODES_MAX,
            ephemeral_weight_max: BULK_NODES_MAX,
            // Sequential creates must not make the counter wrap.
            sequence_max: u32::MAX - 1,
            has_unicode_paths: true,
        }
    }

    /// Whether a node may have this path. U+FFFD is never valid, because it stands for bytes that
    /// were not UTF-8.
    #[inline]
    pub fn is_valid_path(&self, path: &str) -> bool {
        let is_beyond_zookeeper = |c: char| c >= '\u{e000}' && c != char::REPLACEMENT_CHARACTER;
        path::validate(path)
            || (self.has_unicode_paths && path::validate(&path.replace(is_beyond_zookeeper, "_")))
    }
}

/// The settings that a server announces to Keeper's clients or applies to their requests.
#[derive(Clone, Debug, Default)]
pub struct KeeperProfile {
    pub rules: WriteRules,
    pub has_ttl_nodes: bool,
    pub availability_zone: Option<String>,
    /// The configured servers, if this server stands in for Keeper.
    pub servers: Option<Vec<Member>>,
    /// The leader priorities in Keeper's configuration, by server id.
    pub priorities: BTreeMap<u16, u32>,
}

impl KeeperProfile {
    /// Returns Keeper's feature flags in the order of their bits, and whether each is announced.
    pub fn features(&self) -> [(&'static str, bool); 16] {
        [
            ("filtered_list", true),
            ("multi_read", true),
            ("check_not_exists", true),
            ("create_if_not_exists", true),
            ("remove_recursive", true),
            ("multi_watches", true),
            ("check_stat", true),
            ("persistent_watches", true),
            ("create_with_stats", true),
            ("try_remove", true),
            ("list_with_stat_and_data", true),
            ("get_children_recursive", true),
            ("create_ttl", self.has_ttl_nodes),
            ("create_container", false),
            ("max_request_size", true),
            ("list_with_options", false),
        ]
    }

    /// Returns the data and Stat of the virtual node at `path`. The Stat is zero except for the
    /// data length.
    pub(crate) fn read(
        &self,
        path: &str,
        frame_bytes_max: usize,
        tree: &TreeView,
    ) -> Option<(Vec<u8>, Stat)> {
        let data: Vec<u8> = match VirtualNode::at(path)? {
            VirtualNode::FeatureFlags => self
                .features()
                .iter()
                .fold(0, |bits, (_, on)| bits << 1 | u16::from(*on))
                .to_be_bytes()
                .into(),
            VirtualNode::ApiVersion => API_VERSION.into(),
            VirtualNode::MaxRequestSize => frame_bytes_max.to_string().into(),
            VirtualNode::Config => {
                let configured = self.servers.as_deref()?;
                let logged = tree.members().and_then(|text| Members::parse(text).ok());
                config_text(
                    logged.as_ref().map_or(configured, Members::servers),
                    &self.priorities,
                )
                .into()
            }
            VirtualNode::AvailabilityZone => self.availability_zone.clone()?.into(),
        };
        let stat = Stat {
            data_length: data.len() as i32,
            ..Stat::default()
        };
        Some((data, stat))
    }
}

/// Formats a membership as Keeper does. The last field is the priority.
fn config_text(servers: &[Member], priorities: &BTreeMap<u16, u32>) -> String {
    let line = |Member {
                    id,
                    host,
                    peer_port,
                    observer,
                    ..
                }: &Member| {
        format!(
            "server.{id}={host}:{peer_port};{};{}",
            if *observer { "learner" } else { "participant" },
            priorities.get(id).unwrap_or(&1)
        )
    };
    servers.iter().map(line).collect::<Vec<_>>().join("\n")
}

pub(crate) enum VirtualNode {
    FeatureFlags,
    ApiVersion,
    MaxRequestSize,
    AvailabilityZone,
    Config,
}

impl VirtualNode {
    #[inline]
    pub(crate) fn at(path: &str) -> Option<VirtualNode> {
        match path.strip_prefix("/keeper/")? {
            "feature_flags" => Some(VirtualNode::FeatureFlags),
            "api_version" => Some(VirtualNode::ApiVersion),
            "max_request_size" => Some(VirtualNode::MaxRequestSize),
            "availability_zone" => Some(VirtualNode::AvailabilityZone),
            "config" => Some(VirtualNode::Config),
            _ => None,
        }
    }

    /// Whether a client that reads this path is taken for one of Keeper's.
    #[inline]
    pub(crate) fn identifies_client(path: &str) -> bool {
        matches!(
            VirtualNode::at(path),
            Some(VirtualNode::FeatureFlags | VirtualNode::ApiVersion)
        )
    }
}

/// Returns whether `stat` equals `wanted`, in which -1 matches any value.
pub(crate) fn stat_matches(stat: &Stat, wanted: &Stat) -> bool {
    let long = |is: i64, wanted: i64| wanted == -1 || wanted == is;
    let int = |is: i32, wanted: i32| wanted == -1 || wanted == is;
    long(stat.czxid, wanted.czxid)
        && long(stat.mzxid, wanted.mzxid)
        && long(stat.ctime, wanted.ctime)
        && long(stat.mtime, wanted.mtime)
        && int(stat.version, wanted.version)
        && int(stat.cversion, wanted.cversion)
        && int(stat.aversion, wanted.aversion)
        && long(stat.ephemeral_owner, wanted.ephemeral_owner)
        && int(stat.data_length, wanted.data_length)
        && int(stat.num_children, wanted.num_children)
        && long(stat.pzxid, wanted.pzxid)
}
