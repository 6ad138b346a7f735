//! Quotas, as ZooKeeper keeps them: whoever creates `/zookeeper/quota/a/b/zookeeper_limits` bounds the subtree `/a/b`, and the
//! node `zookeeper_stats` beside it is kept at what the subtree holds. Of nested quotas only the innermost counts a node.
//!
//! The stats node's data is replaced in place: no version, no zxid, no watch, and no part in the digest. It is the one
//! place where the sums are kept, so a snapshot carries them and every replica has the same.
//! Refuses to enforce anything (prepare does), and to bound `/` as a whole.

use super::State;
use super::nodes::Spot;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// Below this stand the limits and the sums.
const HOME: &str = "/zookeeper/quota";
const LIMITS: &str = "/zookeeper_limits";
const STATS: &str = "/zookeeper_stats";
/// Their text is read for every write that the quota counts. The longest that ZooKeeper's tools write has half as much.
const TEXT_BYTES_MAX: usize = 256;

/// The subtree whose quota node `path` is, if its last component is `name` (with its slash). None for `/` as a whole.
fn subtree<'a>(path: &'a str, name: &str) -> Option<&'a str> {
    let below = path.strip_prefix(HOME)?.strip_suffix(name)?;
    below.starts_with('/').then_some(below)
}

/// Whether the data of `path` is kept by the server, and so is no part of the digest.
pub(super) fn is_stats(path: &str) -> bool {
    subtree(path, STATS).is_some()
}

/// The text of a limits or stats node: nodes and bytes of data, -1 where there is none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Track {
    pub count: i64,
    pub bytes: i64,
    pub count_hard: i64,
    pub bytes_hard: i64,
}

impl Track {
    const NONE: Track = Track { count: -1, bytes: -1, count_hard: -1, bytes_hard: -1 };

    /// Reads `count=1,bytes=2`, with or without ZooKeeper's `=;byteHardLimit=3;countHardLimit=4`. Unknown names are skipped; a
    /// number that is none makes the text unreadable, and so does its length.
    pub fn parse(text: &[u8]) -> Option<Track> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let mut track = Track::NONE;
        for pair in std::str::from_utf8(text).ok()?.split([',', ';']).filter(|pair| !pair.is_empty()) {
            let mut parts = pair.split('=');
            let (name, value) = (parts.next()?, parts.next().unwrap_or(""));
            let value = if value.is_empty() { -1 } else { value.trim().parse().ok()? };
            match name.trim() {
                "count" => track.count = value,
                "bytes" => track.bytes = value,
                "countHardLimit" => track.count_hard = value,
                "byteHardLimit" => track.bytes_hard = value,
                _ => {}
            }
        }
        Some(track)
    }
}

/// The two sums, as a stats node has them.
impl fmt::Display for Track {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "count={},bytes={}", self.count, self.bytes)
    }
}

/// The quota that counts a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quota<'a> {
    /// The top of its subtree.
    pub top: &'a str,
    pub limits: Track,
    /// What the subtree holds, as applied.
    pub used: Track,
}

/// Where a quota's two nodes are.
struct Root {
    limits: Box<str>,
    stats: Arc<str>,
}

/// Changes that a quota has not counted yet.
#[derive(Default)]
pub(super) struct Uncounted {
    stats: Option<Arc<str>>,
    nodes: i64,
    bytes: i64,
}

/// The subtrees with limits, by their tops.
#[derive(Default)]
pub(super) struct Quotas {
    by_top: BTreeMap<Box<str>, Root>,
    /// Lengths of the tops, and how many have that length: few in practice, and only prefixes of these are looked up.
    lengths: BTreeMap<usize, usize>,
    /// About what all of them take in memory.
    pub(super) bytes: usize,
}

/// Three paths, and their place in the table.
fn root_bytes(limits: &str) -> usize {
    3 * limits.len() + 64
}

impl Quotas {
    pub(super) fn is_empty(&self) -> bool {
        self.by_top.is_empty()
    }

    /// A node was created or found in a snapshot: if it is one with limits, its subtree is bounded from here on.
    pub(super) fn node_created(&mut self, limits: &str) {
        let Some(top) = subtree(limits, LIMITS) else { return };
        let stats = format!("{HOME}{top}{STATS}");
        let root = Root { limits: limits.into(), stats: stats.into() };
        self.by_top.insert(top.into(), root);
        self.bytes += root_bytes(limits);
        *self.lengths.entry(top.len()).or_default() += 1;
    }

    /// A node was deleted: if it is one with limits, its subtree is free again.
    pub(super) fn node_deleted(&mut self, limits: &str) {
        let Some(top) = subtree(limits, LIMITS) else { return };
        if self.by_top.remove(top).is_some() {
            self.bytes -= root_bytes(limits);
            let held = self.lengths.get_mut(&top.len()).expect("every top is counted");
            *held -= 1;
            if *held == 0 {
                self.lengths.remove(&top.len());
            }
        }
    }

    /// The innermost quota over `path`.
    fn over(&self, path: &str) -> Option<(&str, &Root)> {
        if self.is_empty() {
            return None;
        }
        let borders = self.lengths.range(..=path.len()).rev().map(|(len, _)| *len);
        let tops = borders.filter(|len| *len == path.len() || path.as_bytes()[*len] == b'/').map(|len| &path[..len]);
        tops.flat_map(|top| self.by_top.get_key_value(top)).map(|(top, root)| (&**top, root)).next()
    }
}

impl State {
    /// The innermost quota over `path`, whether or not that exists. None too when its limits or sums cannot be read.
    pub fn quota(&self, path: &str) -> Option<Quota<'_>> {
        let (top, root) = self.quotas.over(path)?;
        let limits = Track::parse(self.find(&root.limits)?.data()?)?;
        let used = Track::parse(self.find(&root.stats)?.data()?)?;
        Some(Quota { top, limits, used })
    }

    /// The top of the innermost subtree with limits that `path` is in.
    pub fn quota_top(&self, path: &str) -> Option<&str> {
        self.quotas.over(path).map(|(top, _)| top)
    }

    /// Whether any subtree is bounded.
    pub fn has_quotas(&self) -> bool {
        !self.quotas.is_empty()
    }

    /// The node was created, deleted or changed by so much: the innermost quota over it counts that.
    pub(super) fn count_in_quota(&mut self, path: &str, nodes: i64, bytes: i64) {
        if let Some((_, root)) = self.quotas.over(path) {
            self.count_now(&mut Uncounted { stats: Some(root.stats.clone()), nodes, bytes });
        }
    }

    /// The same for one of many nodes: those in a row that have the same quota are counted together.
    pub(super) fn count_later(&mut self, uncounted: &mut Uncounted, path: &str, nodes: i64, bytes: i64) {
        let Some((_, root)) = self.quotas.over(path) else { return };
        if !uncounted.stats.as_ref().is_some_and(|stats| Arc::ptr_eq(stats, &root.stats)) {
            let stats = root.stats.clone();
            self.count_now(uncounted);
            uncounted.stats = Some(stats);
        }
        (uncounted.nodes, uncounted.bytes) = (uncounted.nodes + nodes, uncounted.bytes + bytes);
    }

    /// Writes the stats node, which moves it.
    pub(super) fn count_now(&mut self, uncounted: &mut Uncounted) {
        let Uncounted { stats, nodes, bytes } = std::mem::take(uncounted);
        let Some(spot) = stats.and_then(|stats| self.spot(&stats)) else { return };
        let Some(mut sums) = self.node(spot.handle).data().and_then(Track::parse) else { return };
        // Clients may write any number there.
        sums.count = sums.count.wrapping_add(nodes);
        sums.bytes = sums.bytes.wrapping_add(bytes);
        self.set_stats(spot, &sums);
    }

    /// A stats node was created: it starts with what its subtree holds.
    pub(super) fn recount(&mut self, spot: Spot, stats: &str) {
        let Some(top) = subtree(stats, STATS) else { return };
        let (count, bytes) = self.find(top).map_or((0, 0), |node| (1 + i64::from(node.descendants()), node.subtree_bytes() as i64));
        self.set_stats(spot, &Track { count, bytes, ..Track::NONE });
    }

    fn set_stats(&mut self, mut spot: Spot, sums: &Track) {
        let (text, node) = (sums.to_string(), self.node(spot.handle).node());
        let (fields, old_bytes) = (node.fields(), u64::from(node.data_bytes()));
        let (heap, root) = self.parts();
        root.nodes.rewrite(heap, &mut spot, &fields, Some(Some(text.as_bytes())));
        root.data_bytes = root.data_bytes - old_bytes + text.len() as u64;
    }
}
