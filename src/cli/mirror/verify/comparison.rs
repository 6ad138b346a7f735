//! Classifies every node of the source and the target as equal, different or excluded. Performs no
//! I/O.

use super::census::{Census, CensusNode};
use super::reaped::ReapedNodes;
use crate::path::{ROOT, below};
use crate::subtree::walk::{QUOTA_ROOT, SYSTEM};
use falconer_tree::owner::NodeOwner;
use falconer_tree::path::CONFIG;
use std::ops::Bound;
use xxhash_rust::xxh3::xxh3_128;

/// Clients take a server with one of these nodes for Keeper.
const KEEPER_MARKS: [&str; 2] = ["/keeper/api_version", "/keeper/feature_flags"];
const KEEPER_SETTINGS: [&str; 3] = [
    "/keeper/availability_zone",
    "/keeper/config",
    "/keeper/max_request_size",
];

#[derive(Default)]
pub(super) struct Comparison {
    pub equal: usize,
    /// Paths with descriptions.
    pub differences: Vec<(String, String)>,
    pub exclusions: Vec<(String, String)>,
}

impl Comparison {
    pub(super) fn of(source: &Census, target: &Census, reaped: &ReapedNodes) -> Comparison {
        let mut result = Comparison::default();
        let mut other_cversions = 0;
        let mut other_usage = Vec::new();
        for (path, node) in &source.nodes {
            match (target.nodes.get(path), source.why_not_copied(path, node)) {
                _ if &**path == CONFIG => {
                    result.exclude(path, "each ensemble has its own membership")
                }
                (None, Some(reason)) => result.exclude(path, reason),
                (None, None) if reaped.contains(path) => result.exclude(
                    path,
                    "an empty container or TTL node that the target has deleted",
                ),
                (None, None) => result
                    .differences
                    .push((path.to_string(), "only in the source".into())),
                (Some(copy), _) => match differing_fields(node, copy, source.is_keeper)[..] {
                    [] if node.is_ancestor => result.exclude(
                        path,
                        "an ancestor, of which only the data and the ACL were compared",
                    ),
                    [] => {
                        result.equal += 1;
                        other_cversions += usize::from(node.stat.cversion != copy.stat.cversion);
                    }
                    ["zxids"] if reaped.has_child_of(path) && has_same_own_zxids(node, copy) => {
                        result.exclude(
                            path,
                            "pzxid and cversion, because a server has deleted a child",
                        )
                    }
                    ["data"]
                        if quota_of_usage(path).is_some_and(|top| {
                            reaped.paths().any(|gone| below(top, gone).is_some())
                        }) =>
                    {
                        result.exclude(
                            path,
                            "the quota's usage, because a server has deleted a node",
                        )
                    }
                    ["data"] if let Some(top) = quota_of_usage(path) => {
                        if is_recounted(top, copy, source, target) {
                            result.exclude(
                                path,
                                "the quota's usage was recounted without ephemeral nodes",
                            )
                        } else {
                            other_usage
                                .push((path.to_string(), "differs in the quota's usage".into()))
                        }
                    }
                    ref fields => result.differences.push((
                        path.to_string(),
                        format!("differs in {}", fields.join(", ")),
                    )),
                },
            }
        }
        for (path, node) in target
            .nodes
            .iter()
            .filter(|(path, _)| !source.nodes.contains_key(*path))
        {
            match &**path {
                CONFIG => result.exclude(path, "each ensemble has its own membership"),
                SYSTEM | QUOTA_ROOT if node.stat.czxid == 0 => {
                    result.exclude(path, "the source has no such system node")
                }
                _ if reaped.contains(path) => result.exclude(
                    path,
                    "an empty container or TTL node that the source has deleted",
                ),
                _ => result
                    .differences
                    .push((path.to_string(), "only in the target".into())),
            }
        }
        // Otherwise the usage only repeats the other differences.
        if result.differences.is_empty() {
            result.differences = other_usage;
        }
        let top = &source.top;
        if top != ROOT {
            result.exclude(ROOT, &format!("everything outside {top} and its quotas"));
        }
        if other_cversions > 0 {
            result.exclude(
                top,
                &format!(
                    "cversion differs in {other_cversions} of the nodes; their sequence counters \
                     are not lower"
                ),
            );
        }
        if !source.reports_types() || !target.reports_types() {
            result.exclude(top, "container and TTL types, which only Falconer reports");
        }
        result
    }

    fn exclude(&mut self, path: &str, reason: &str) {
        self.exclusions.push((path.into(), reason.into()));
    }
}

impl Census {
    fn why_not_copied(&self, path: &str, node: &CensusNode) -> Option<&'static str> {
        let is_within = |tops: &[&str]| tops.iter().any(|top| below(top, path).is_some());
        let has_marks = || {
            KEEPER_MARKS
                .iter()
                .any(|mark| self.nodes.contains_key(*mark))
        };
        if is_ephemeral(node) {
            return Some("an ephemeral node");
        }
        let is_keepers = (path == "/keeper" && node.stat.czxid == 0)
            || is_within(&KEEPER_MARKS)
            || (is_within(&KEEPER_SETTINGS) && has_marks());
        is_keepers.then_some("describes the server to ClickHouse; the target has its own")
    }

    fn subtree<'c>(&'c self, top: &'c str) -> impl Iterator<Item = &'c CensusNode> {
        let from = self
            .nodes
            .range::<str, _>((Bound::Included(top), Bound::Unbounded))
            .take_while(move |(path, _)| path.starts_with(top));
        from.filter(move |(path, _)| below(top, path).is_some())
            .map(|(_, node)| node)
    }
}

fn is_ephemeral(node: &CensusNode) -> bool {
    NodeOwner::of(node.stat.ephemeral_owner).is_session()
}

fn has_same_own_zxids(node: &CensusNode, copy: &CensusNode) -> bool {
    let zxids = |node: &CensusNode| [node.stat.czxid, node.stat.mzxid].map(|zxid| zxid.max(0));
    zxids(node) == zxids(copy)
}

fn differing_fields(node: &CensusNode, copy: &CensusNode, is_keeper: bool) -> Vec<&'static str> {
    let ours = node.stat;
    let theirs = copy.stat;
    // A server may report -1 for a node that no transaction has touched.
    let zxids = |node: &CensusNode| {
        [node.stat.czxid, node.stat.mzxid, node.stat.pzxid].map(|zxid| zxid.max(0))
    };
    let owners = node
        .typed_owner
        .zip(copy.typed_owner)
        .unwrap_or((ours.ephemeral_owner, theirs.ephemeral_owner));
    // The counter of a Keeper whose data came from ZooKeeper can be as high as its cversion.
    let [wanted, copied] = [node, copy].map(CensusNode::counter);
    let has_counter =
        wanted == copied || (is_keeper && i64::from(copied) == i64::from(ours.cversion));
    let fields = [
        ("data", node.data == copy.data),
        ("ACL", node.acl == copy.acl),
        ("type", owners.0 == owners.1),
        (
            "versions",
            (ours.version, ours.aversion) == (theirs.version, theirs.aversion),
        ),
        (
            "times",
            (ours.ctime, ours.mtime) == (theirs.ctime, theirs.mtime),
        ),
        ("zxids", zxids(node) == zxids(copy)),
        ("sequence counter", has_counter),
    ];
    let compared = if node.is_ancestor {
        &fields[..2]
    } else {
        &fields[..]
    };
    compared
        .iter()
        .filter_map(|(field, is_equal)| (!is_equal).then_some(*field))
        .collect()
}

/// Returns the root of the limited subtree, if `path` holds a quota's usage.
fn quota_of_usage(path: &str) -> Option<&str> {
    below(QUOTA_ROOT, path.strip_suffix("/zookeeper_stats")?)
}

/// Whether the source has ephemeral nodes, and the usage in `copy` is that of the target's subtree
/// at `top`.
fn is_recounted(top: &str, copy: &CensusNode, source: &Census, target: &Census) -> bool {
    let (count, bytes) = target.subtree(top).fold((0, 0), |(count, bytes), node| {
        (count + 1, bytes + i64::from(node.stat.data_length))
    });
    source.nodes.values().any(is_ephemeral)
        && copy.data == Some(xxh3_128(format!("count={count},bytes={bytes}").as_bytes()))
}
