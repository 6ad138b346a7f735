//! Node lookups that a shard performs for the sequencer.
//!
//! A lookup does not need the total order unless the node changes in the meantime, which is rare. A
//! shard can therefore attach the nodes of a write to its record, as they are in the shard's view.
//! The sequencer's overlay holds all changes that are not applied, and [`AppliedChanges`] covers
//! those between the shard's view and the sequencer's. If neither has the path, the shard's result
//! is current. Otherwise the sequencer ignores it.
//!
//! ```text
//! record    kind u32 | bytes of the changes u32 | zxid of the view u64 | changes | the submit record
//! change    state of the parent u8, its fields if it exists | state of the node u8, its fields if it exists
//! ```
//! The prefix never leaves the process: it is dropped when a request is queued or forwarded.

use super::overlay::{AclView, NodeView};
use crate::handoff::message::WITH_LOOKUPS;
use falconer_tree::{AclId, TreeView, path as paths};
use falconer_wire::mutant;
use falconer_wire::request::Request;
use falconer_wire::zxid::Zxid;

const HEADER_BYTES: usize = 16;
const NODE_WORDS: usize = 9;
type NodeFields = [u8; 8 * NODE_WORDS];

const SKIPPED: u8 = 0;
const ABSENT: u8 = 1;
const FOUND: u8 = 2;

/// The membership and the quota statistics below this node change without an entry in the overlay.
const SYSTEM_PREFIX: &str = "/zookeeper";

/// A longer multi would take too much of the shard's loop iteration, and of its ring.
const MULTI_OPS_MAX: usize = 64;

/// The result of one lookup, as of the zxid of the shard's view.
#[derive(Clone, Copy)]
pub(super) struct NodeLookup<'a> {
    pub as_of: Zxid,
    /// `None` if the node does not exist.
    fields: Option<&'a NodeFields>,
}

impl NodeLookup<'_> {
    #[inline]
    pub(super) fn node(&self) -> Option<NodeView> {
        self.fields.map(decode_node)
    }
}

/// The lookups for one change. A sequential node has the name that follows from this result for its
/// parent.
#[derive(Clone, Copy, Default)]
pub(super) struct ChangeLookups<'a> {
    pub parent: Option<NodeLookup<'a>>,
    pub node: Option<NodeLookup<'a>>,
}

/// The results of a shard's lookups for the changes of one request.
#[derive(Clone, Copy, Default)]
pub(crate) struct ShardLookups<'a> {
    as_of: Zxid,
    changes: &'a [u8],
}

impl<'a> ShardLookups<'a> {
    /// Looks up the nodes that validating the request needs, and appends the prefix to `out`.
    pub(crate) fn encode(view: &TreeView, request: &Request<'_>, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&u64::from(WITH_LOOKUPS).to_le_bytes());
        out.extend_from_slice(&view.applied().0.to_le_bytes());
        match request {
            Request::Multi(ops) => {
                let mut ahead = ops.node_writes();
                for (index, op) in ops.iter().take(MULTI_OPS_MAX).enumerate() {
                    view.prefetch_in_request(&mut ahead, index);
                    encode_change(view, &op, out);
                }
            }
            change => encode_change(view, change, out),
        }
        let bytes = (out.len() - start - HEADER_BYTES) as u32;
        out[start + 4..start + 8].copy_from_slice(&bytes.to_le_bytes());
    }

    /// Splits a record from a shard into its lookups, if it has any, and the rest. Panics if the
    /// prefix is malformed.
    #[inline]
    pub(crate) fn split(record: &'a [u8]) -> (Option<ShardLookups<'a>>, &'a [u8]) {
        let Some((header, rest)) = record
            .split_first_chunk::<HEADER_BYTES>()
            .filter(|_| record[..4] == WITH_LOOKUPS.to_le_bytes())
        else {
            return (None, record);
        };
        let word = |index: usize| u64::from_le_bytes(header.as_chunks().0[index]);
        let (changes, rest) = rest.split_at((word(0) >> 32) as usize);
        (
            Some(ShardLookups {
                as_of: Zxid(word(1)),
                changes,
            }),
            rest,
        )
    }

    /// Returns whether the shard has looked up every change of a multi with `count` of them.
    pub(super) fn cover(&self, count: usize) -> bool {
        !self.changes.is_empty() && count <= MULTI_OPS_MAX
    }

    /// Takes the lookups of the request's next change.
    #[inline]
    pub(super) fn next_change(&mut self) -> ChangeLookups<'a> {
        ChangeLookups {
            parent: self.next_node(),
            node: self.next_node(),
        }
    }

    #[inline]
    fn next_node(&mut self) -> Option<NodeLookup<'a>> {
        let fields = match *self.changes.split_off_first()? {
            SKIPPED => return None,
            ABSENT => None,
            _ => {
                let fields;
                (fields, self.changes) = self
                    .changes
                    .split_first_chunk()
                    .expect("the prefix has the fields of each node that exists");
                Some(fields)
            }
        };
        Some(NodeLookup {
            as_of: self.as_of,
            fields,
        })
    }
}

fn encode_change(view: &TreeView, change: &Request<'_>, out: &mut Vec<u8>) {
    let (path, parent, is_sequential) = match change {
        Request::SetData { path, .. } | Request::Check { path, .. } => (path, None, false),
        Request::Delete { path, .. } => (path, paths::parent(path), false),
        Request::Create(create)
        | Request::Create2(create)
        | Request::CreateContainer(create)
        | Request::CreateTtl(create, _) => (
            &create.path,
            paths::parent(&create.path),
            create.mode.is_sequential(),
        ),
        _ => return out.extend_from_slice(&[SKIPPED; 2]),
    };
    let mut look_up = |path: Option<&str>| {
        let found = path
            .filter(|path| !path.starts_with(SYSTEM_PREFIX))
            .map(|path| view.find(path));
        out.push(found.map_or(SKIPPED, |node| node.map_or(ABSENT, |_| FOUND)));
        let (node, acl) = found
            .flatten()
            .map(|node| (NodeView::of(node), node.acl_id()))?;
        out.extend_from_slice(encode_node(&node, acl).as_flattened());
        Some(node.creates)
    };
    match look_up(parent) {
        creates if is_sequential => look_up(
            creates
                .map(|creates| paths::sequential(path, creates))
                .as_deref(),
        ),
        _ => look_up(Some(path)),
    };
}

fn encode_node(node: &NodeView, acl: AclId) -> [[u8; 8]; NODE_WORDS] {
    let pair = |low: u32, high: u32| u64::from(low) | u64::from(high) << 32;
    [
        node.czxid.0,
        node.mzxid.0,
        node.pzxid.0,
        node.ctime_ms as u64,
        node.mtime_ms as u64,
        node.owner as u64,
        pair(node.version as u32, node.aversion as u32),
        pair(node.creates, node.num_children),
        pair(node.data_bytes as u32, acl.0),
    ]
    .map(u64::to_le_bytes)
}

#[inline]
fn decode_node(fields: &NodeFields) -> NodeView {
    let word = |index: usize| u64::from_le_bytes(fields.as_chunks().0[index]);
    let low = |index| word(index) as u32;
    let high = |index| (word(index) >> 32) as u32;
    NodeView {
        czxid: Zxid(word(0)),
        mzxid: Zxid(word(1)),
        pzxid: Zxid(word(2)),
        ctime_ms: word(3) as i64,
        mtime_ms: word(4) as i64,
        owner: word(5) as i64,
        version: low(6) as i32,
        aversion: high(6) as i32,
        creates: low(7),
        num_children: high(7),
        data_bytes: low(8) as usize,
        acl: AclView::Interned(AclId(high(8))),
    }
}

/// With 500 changes between the two views, 6% of the lookups are repeated needlessly. A larger
/// table would not stay in the cache.
const SLOTS: usize = 8192;

/// An upper bound on the zxid of each path's last change that has left the overlay.
#[derive(Default)]
pub(super) struct AppliedChanges {
    /// The bound for all paths. It covers changes that have no overlay entry per node, and those
    /// from before `by_path` existed.
    all: Zxid,
    /// Allocated only once a shard sends lookups.
    by_path: Option<Box<PathBounds>>,
}

/// Changes leave the overlay in numbered steps. When a number is reused its zxid grows, so it
/// remains a bound for the earlier step.
struct PathBounds {
    /// By path hash, the step of the last change.
    steps: [u8; SLOTS],
    /// By step, the zxid that was applied.
    zxids: [Zxid; 256],
    step: u8,
}

impl AppliedChanges {
    /// Starts recording, unless it has started already. The overlay holds all changes after
    /// `applied`.
    #[inline]
    pub(super) fn start(&mut self, applied: Zxid) {
        if self.by_path.is_none() {
            self.by_path = Some(Box::new(PathBounds {
                steps: [0; SLOTS],
                zxids: [Zxid::ZERO; 256],
                step: 0,
            }));
            self.all = self.all.max(applied);
        }
    }

    /// Records changes up to `applied` to the paths with these hashes. `applied` must not decrease.
    #[inline]
    pub(super) fn record(&mut self, applied: Zxid, hashes: impl Iterator<Item = u64>) {
        if let Some(PathBounds { steps, zxids, step }) = self.by_path.as_deref_mut() {
            *step = step.wrapping_add(1);
            zxids[usize::from(*step)] = applied;
            for hash in hashes {
                steps[hash as usize % SLOTS] = *step;
            }
        }
    }

    pub(super) fn record_for_all(&mut self, zxid: Zxid) {
        if !mutant!(LookupsSurviveBulkRemoval) {
            self.all = self.all.max(zxid);
        }
    }

    /// Returns whether no change to the path with this hash is recorded after `zxid`.
    #[inline]
    pub(super) fn is_unchanged_since(&self, hash: u64, zxid: Zxid) -> bool {
        let Some(PathBounds { steps, zxids, step }) = self.by_path.as_deref() else {
            return false;
        };
        let is_before = |step: u8| zxids[usize::from(step)] <= zxid;
        self.all <= zxid
            && (is_before(*step)
                || is_before(steps[hash as usize % SLOTS])
                || mutant!(TrustsStaleLookups))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_stays_recorded_when_its_step_number_is_reused() {
        let mut changes = AppliedChanges::default();
        changes.start(Zxid(5));
        assert!(!changes.is_unchanged_since(1, Zxid(4)) && changes.is_unchanged_since(1, Zxid(5)));
        changes.record(Zxid(6), [1].into_iter());
        for applied in (7..1000).map(Zxid) {
            changes.record(applied, [2].into_iter());
            assert!(
                !changes.is_unchanged_since(1, Zxid(5))
                    && !changes.is_unchanged_since(2, Zxid(applied.0 - 1))
            );
            assert!(changes.is_unchanged_since(2, applied));
        }
        assert!(changes.is_unchanged_since(1, Zxid(990)));
    }
}
