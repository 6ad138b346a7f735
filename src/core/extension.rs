//! Extensions to ZooKeeper: ClickHouse Keeper's operations, paged child lists, and the two virtual nodes that Keeper clients use for
//! feature discovery. `docs/reference/extensions.md` describes each and its differences from Keeper.
//!
//! The virtual nodes appear in no child list, count, digest or snapshot, and a real node at the same path hides them.

use falconer_wire::record::Stat;

/// The supported Keeper features, one bit each from the top bit of the first byte: filtered list, multiRead, check-not-exists,
/// create-if-not-exists, remove-recursive, watches in a multiRead (off: ZooKeeper ignores them), check-stat, persistent watches (off:
/// Falconer has ZooKeeper's), create with Stat, try-remove, list with Stats and data.
const FEATURES: [u8; 2] = [0b1111_1010, 0b1110_0000];

/// Returns the data of a virtual node, which Keeper clients read when they connect. Clients that predate feature flags read an API version
/// instead; the last version is 3, which covers the features up to check-not-exists.
pub(crate) fn virtual_node(path: &str) -> Option<&'static [u8]> {
    match path {
        "/keeper/feature_flags" => Some(&FEATURES),
        "/keeper/api_version" => Some(b"3"),
        _ => None,
    }
}

/// Returns the Stat of a virtual node, which is zero except for the data length.
pub(crate) fn virtual_stat(data: &[u8]) -> Stat {
    Stat { data_length: data.len() as i32, ..Stat::default() }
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
