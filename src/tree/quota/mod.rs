//! Quota accounting, compatible with ZooKeeper. The leader enforces the limits.
//!
//! Creating `/zookeeper/quota/a/b/zookeeper_limits` sets a quota on the subtree `/a/b`, and the
//! sibling `zookeeper_stats` tracks the subtree's usage. With nested quotas, a node counts only
//! towards the innermost. `/` cannot have a quota.
//!
//! The stats node's data is updated in place: version and zxid stay the same, no watch fires, and
//! the digest excludes it. Usage is stored nowhere else, so snapshots carry it and all servers
//! agree on it.

mod values;

pub use values::QuotaValues;

use super::nodes::NodeLocation;
use super::{TreeState, TreeView};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Parent of all limits and stats nodes.
const QUOTA_ROOT: &str = "/zookeeper/quota";
const LIMITS: &str = "/zookeeper_limits";
const STATS: &str = "/zookeeper_stats";

/// Returns the subtree that the quota node `path` applies to, if `path` ends in `name` (which
/// includes its slash). `None` for `/`.
#[inline]
fn subtree<'a>(path: &'a str, name: &str) -> Option<&'a str> {
    let below = path.strip_prefix(QUOTA_ROOT)?.strip_suffix(name)?;
    below.starts_with('/').then_some(below)
}

/// Returns whether `path` is a stats node, whose data the server maintains and the digest excludes.
pub(super) fn is_stats(path: &str) -> bool {
    subtree(path, STATS).is_some()
}

/// Returns whether `path` is a limits node, which defines a quota.
pub(super) fn is_limits(path: &str) -> bool {
    subtree(path, LIMITS).is_some()
}

/// The quota that applies to a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quota<'a> {
    /// Root of the limited subtree.
    pub top: &'a str,
    pub limits: QuotaValues,
    /// Usage of the subtree as of the last applied transaction.
    pub used: QuotaValues,
}

/// The root of a limited subtree, and the paths of its limits and stats nodes.
#[derive(Clone)]
struct QuotaRoot {
    top: Arc<str>,
    limits: Arc<str>,
    stats: Arc<str>,
}

/// Usage changes that have not been written to a stats node yet.
#[derive(Default)]
pub(super) struct PendingQuotaUsage {
    stats: Option<Arc<str>>,
    nodes: i64,
    bytes: i64,
}

/// The index is split into this many maps, so that a change copies only a small part of it.
const PARTS: usize = 256;

/// All quotas, indexed by the root of their subtree. Versions of the tree share the unchanged
/// parts.
#[derive(Clone)]
pub(super) struct Quotas {
    index: Arc<QuotaIndex>,
    /// Estimated memory used by all quotas.
    pub(super) bytes: usize,
}

/// The quotas by the key of their root. Different roots rarely have the same key.
type QuotaPart = BTreeMap<u64, SmallVec<QuotaRoot, 1>>;

#[derive(Clone)]
struct QuotaIndex {
    /// Secret seed of the keys.
    seed: u64,
    parts: Vec<Arc<QuotaPart>>,
    /// Number of quota roots per path length. A lookup stops at the longest.
    lengths: BTreeMap<usize, usize>,
}

impl QuotaIndex {
    /// Returns each ancestor of `path` below `/`, and then `path`, with its key, as far as they
    /// have at most `bytes_max`. A key is the hash of the last name, seeded with the parent's key,
    /// so all of them take one pass over the path.
    fn prefixes<'p>(
        &self,
        path: &'p str,
        bytes_max: usize,
    ) -> impl Iterator<Item = (&'p str, u64)> + use<'p> {
        let mut key = self.seed;
        let mut end = 0;
        // One more byte shows whether a name ends at the limit.
        let head = &path.as_bytes()[..path.len().min(bytes_max + 1)];
        let mut names = head.split(|byte| *byte == b'/');
        names.next();
        names.map_while(move |name| {
            end += 1 + name.len();
            let prefix = path.get(..end).filter(|_| end <= bytes_max)?;
            key = xxh3_64_with_seed(name, key);
            Some((prefix, key))
        })
    }

    fn key(&self, top: &str) -> u64 {
        self.prefixes(top, top.len())
            .last()
            .map_or(self.seed, |(_, key)| key)
    }

    fn get(&self, top: &str, key: u64) -> Option<&QuotaRoot> {
        let candidates = self.parts[key as usize % PARTS].get(&key)?;
        candidates.iter().find(|nodes| *nodes.top == *top)
    }

    fn part_mut(&mut self, key: u64) -> &mut QuotaPart {
        Arc::make_mut(&mut self.parts[key as usize % PARTS])
    }
}

/// Estimates the memory used by one quota: its paths and a map entry.
fn root_bytes(limits: &str) -> usize {
    3 * limits.len() + 64
}

impl Quotas {
    pub(super) fn new(seed: u64) -> Quotas {
        let empty = Arc::new(BTreeMap::new());
        Quotas {
            index: Arc::new(QuotaIndex {
                seed,
                parts: vec![empty; PARTS],
                lengths: BTreeMap::new(),
            }),
            bytes: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Registers a quota if the node that was created or loaded from a snapshot is a limits node.
    pub(super) fn node_created(&mut self, limits: &str) {
        let Some(top) = subtree(limits, LIMITS) else {
            return;
        };
        let stats = format!("{QUOTA_ROOT}{top}{STATS}");
        let root = QuotaRoot {
            top: top.into(),
            limits: limits.into(),
            stats: stats.into(),
        };
        let index = Arc::make_mut(&mut self.index);
        let key = index.key(top);
        let candidates = index.part_mut(key).entry(key).or_default();
        candidates.retain(|nodes| *nodes.top != *top);
        candidates.push(root);
        self.bytes += root_bytes(limits);
        *index.lengths.entry(top.len()).or_default() += 1;
    }

    /// Removes a quota if the deleted node is a limits node.
    pub(super) fn node_deleted(&mut self, limits: &str) {
        let Some(top) = subtree(limits, LIMITS) else {
            return;
        };
        let key = self.index.key(top);
        if self.index.get(top, key).is_none() {
            return;
        }
        let index = Arc::make_mut(&mut self.index);
        let part = index.part_mut(key);
        let mut candidates = part.remove(&key).unwrap_or_default();
        candidates.retain(|nodes| *nodes.top != *top);
        if !candidates.is_empty() {
            part.insert(key, candidates);
        }
        self.bytes -= root_bytes(limits);
        let held = index
            .lengths
            .get_mut(&top.len())
            .expect("every quota root is counted");
        *held -= 1;
        if *held == 0 {
            index.lengths.remove(&top.len());
        }
    }

    /// Returns the innermost quota that covers `path`.
    #[inline]
    fn covering(&self, path: &str) -> Option<&QuotaRoot> {
        if self.is_empty() {
            return None;
        }
        self.search(path)
    }

    /// Takes time in proportion to the length of `path`, however many quotas there are.
    fn search(&self, path: &str) -> Option<&QuotaRoot> {
        let (longest, _) = self.index.lengths.last_key_value()?;
        let mut prefixes = SmallVec::<(&str, u64), 16>::new();
        prefixes.extend(self.index.prefixes(path, *longest));
        let mut innermost_first = prefixes.iter().rev();
        innermost_first.find_map(|(top, key)| self.index.get(top, *key))
    }
}

impl TreeView {
    /// Returns the innermost quota that covers `path`, which need not exist. `None` if there is
    /// none or its nodes cannot be parsed.
    pub fn quota(&self, path: &str) -> Option<Quota<'_>> {
        let root = self.quotas.covering(path)?;
        let values = |path: &str| QuotaValues::parse(self.find(path)?.data()?);
        Some(Quota {
            top: &root.top,
            limits: values(&root.limits)?,
            used: values(&root.stats)?,
        })
    }

    /// Returns whether any quota is set.
    pub fn has_quotas(&self) -> bool {
        !self.quotas.is_empty()
    }
}

impl TreeState {
    /// Adds a change in node count and data bytes at `path` to the usage of the innermost quota.
    #[inline]
    pub(super) fn count_in_quota(&mut self, path: &str, nodes: i64, bytes: i64) {
        if let Some(root) = self.quotas.covering(path) {
            self.add_usage(&root.stats.clone(), nodes, bytes);
        }
    }

    /// Like `count_in_quota`, but accumulates consecutive changes under the same quota in
    /// `uncounted`.
    #[inline]
    pub(super) fn count_later(
        &mut self,
        uncounted: &mut PendingQuotaUsage,
        path: &str,
        nodes: i64,
        bytes: i64,
    ) {
        let Some(root) = self.quotas.covering(path) else {
            return;
        };
        if !uncounted
            .stats
            .as_ref()
            .is_some_and(|stats| Arc::ptr_eq(stats, &root.stats))
        {
            let stats = root.stats.clone();
            self.count_now(uncounted);
            uncounted.stats = Some(stats);
        }
        uncounted.nodes += nodes;
        uncounted.bytes += bytes;
    }

    /// Writes the accumulated changes to the stats node, which moves its block.
    #[inline]
    pub(super) fn count_now(&mut self, uncounted: &mut PendingQuotaUsage) {
        if let PendingQuotaUsage {
            stats: Some(stats),
            nodes,
            bytes,
        } = std::mem::take(uncounted)
        {
            self.add_usage(&stats, nodes, bytes);
        }
    }

    fn add_usage(&mut self, stats: &str, nodes: i64, bytes: i64) {
        let Some(location) = self.locate_existing(stats) else {
            return;
        };
        let Some(text) = self.node(location.handle).data() else {
            return;
        };
        // A text that a client has written in another form is replaced even if the usage is the
        // same. All releases do that, and servers must agree on the bytes.
        if (nodes, bytes) == (0, 0) && QuotaValues::is_usage_text(text) {
            return;
        }
        let Some(mut sums) = QuotaValues::parse(text) else {
            return;
        };
        // Clients can write any number to a stats node, so the sums may wrap.
        sums.count = sums.count.wrapping_add(nodes);
        sums.bytes = sums.bytes.wrapping_add(bytes);
        self.set_stats(location, stats, &sums);
    }

    /// Initializes a newly created stats node with the usage of its subtree. Does nothing for other
    /// nodes.
    pub(super) fn recount(&mut self, location: NodeLocation, stats: &str) {
        let Some(top) = subtree(stats, STATS) else {
            return;
        };
        self.write_totals();
        let (count, bytes) = self.find(top).map_or((0, 0), |node| {
            (
                1 + i64::from(node.descendants()),
                node.subtree_bytes() as i64,
            )
        });
        self.set_stats(
            location,
            stats,
            &QuotaValues {
                count,
                bytes,
                ..QuotaValues::NONE
            },
        );
    }

    fn set_stats(&mut self, mut location: NodeLocation, stats: &str, sums: &QuotaValues) {
        let fields = self.node(location.handle).node().fields();
        self.replace_data(
            &mut location,
            stats,
            &fields,
            Some(sums.usage_text().as_bytes()),
        );
    }
}

#[cfg(test)]
mod tests;
