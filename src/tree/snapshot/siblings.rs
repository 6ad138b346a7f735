//! The pass over all nodes of a snapshot: sorts the children of each parent, and computes
//! everything that depends on their paths.
//!
//! The pass only reads the tree, so that the caller can run its jobs on several threads. It
//! prefetches, because snapshots of release 0.3.0 and earlier list nodes in hash order, which
//! scatters siblings over the whole heap.

use crate::block::NodeBlock;
use crate::heap::{HeapHandle, HeapRef};
use crate::nodes::ROOT;
use crate::path::{self, HashedPath};
use crate::path_index::{self, NODE_LINES};
use crate::totals::SubtreeTotals;
use crate::{TreeView, digest, quota};

/// Prefetch distance, in nodes.
const AHEAD: usize = 12;
/// Cache lines that hold a node's header and a short name.
const NAME_LINES: usize = 2;
/// Number of nodes from which a job takes no further parent.
const NODES_PER_JOB: usize = if cfg!(test) { 5 } else { 1 << 16 };

/// A unit of work that is independent of all others in its list.
pub type LoadJob<'a> = Box<dyn FnOnce() + Send + 'a>;

/// Runs every job, in any order and on any threads.
pub type JobRunner = fn(Vec<LoadJob<'_>>);

pub fn run_in_order(jobs: Vec<LoadJob<'_>>) {
    for job in jobs {
        job();
    }
}

/// The number of a parent, and how many children it has.
pub(super) struct Family {
    pub parent: u32,
    pub count: usize,
}

/// The result of one job.
#[derive(Default)]
pub(super) struct SiblingSummary {
    /// Each parent's number, with the totals of its children.
    pub children: Vec<(u32, SubtreeTotals)>,
    /// The names of those children in order, each followed by a slash.
    pub names: Vec<u8>,
    /// Total size of the paths and the data.
    pub bytes: u64,
    /// The nodes' part of the digest, without the stats of those in `registered`.
    pub digest: u128,
    /// Entries for `TreeState::long_data`.
    pub long_data: Vec<((u64, u64), u128)>,
    /// The nodes that have an owner or define a quota.
    pub registered: Vec<HeapHandle>,
}

/// `entries` starts with the handles of the children of all `families`, which are replaced by their
/// entries for the path index. Returns `None` if two siblings have the same name.
pub(super) fn summarize(
    tree: &TreeView,
    mut families: &[Family],
    mut entries: &mut [u64],
    run_all: impl FnOnce(Vec<LoadJob<'_>>),
) -> Option<Vec<SiblingSummary>> {
    let mut parts = Vec::new();
    while !families.is_empty() {
        let mut nodes = 0;
        let last = families.iter().position(|family| {
            nodes += family.count;
            nodes >= NODES_PER_JOB
        });
        let part = families.split_off(..last.map_or(families.len(), |last| last + 1))?;
        parts.push((part, entries.split_off_mut(..nodes)?, None));
    }
    let jobs = parts
        .iter_mut()
        .map(|(families, entries, summary)| -> LoadJob<'_> {
            Box::new(move || *summary = SiblingSummary::of(tree, families, entries))
        });
    run_all(jobs.collect());
    parts.into_iter().map(|(_, _, summary)| summary).collect()
}

/// Returns the index entry and the summary of the root, which is no node's child.
pub(super) fn summarize_root(tree: &TreeView) -> (u64, SiblingSummary) {
    let mut summary = SiblingSummary::default();
    (
        summary.add(
            tree,
            tree.root.nodes.numbered(tree.reader.mem(), ROOT),
            path::ROOT,
        ),
        summary,
    )
}

impl SiblingSummary {
    fn of(tree: &TreeView, families: &[Family], mut entries: &mut [u64]) -> Option<SiblingSummary> {
        let mem = tree.reader.mem();
        let nodes = tree.root.nodes;
        let mut summary = SiblingSummary::default();
        let mut sorted = Vec::new();
        let mut path = String::new();
        for &Family { parent, count } in families {
            let siblings = entries.split_off_mut(..count)?;
            if !sort_by_name(mem, siblings, &mut sorted) {
                return None;
            }
            path.clear();
            if parent != ROOT {
                nodes.push_path(
                    mem,
                    NodeBlock::at(mem, nodes.numbered(mem, parent)),
                    &mut path,
                );
            }
            path.push('/');
            let name_start = path.len();
            let mut totals = SubtreeTotals::default();
            for (entry, handle) in
                siblings
                    .iter_mut()
                    .zip(prefetched(mem, &sorted, NODE_LINES + 1, |(_, handle)| {
                        *handle
                    }))
            {
                let node = NodeBlock::at(mem, handle);
                path.truncate(name_start);
                path.push_str(node.name());
                summary
                    .names
                    .extend_from_slice(&path.as_bytes()[name_start..]);
                summary.names.push(b'/');
                totals = totals.plus(SubtreeTotals::of_node(&path, node.data_bytes() as usize));
                *entry = summary.add(tree, handle, &path);
            }
            summary.children.push((parent, totals));
        }
        summary.names.shrink_to_fit();
        Some(summary)
    }

    /// Adds a node and returns its entry for the path index.
    fn add(&mut self, tree: &TreeView, handle: HeapHandle, path: &str) -> u64 {
        let node = tree.node(handle);
        let key = tree.root.nodes.key(path);
        let hashed = HashedPath::of(path);
        let has_digest = tree.digest().is_some();
        self.bytes += (path.len() + node.data_bytes()) as u64;
        if node.owner() != 0 || quota::is_limits(path) {
            self.registered.push(handle);
        } else if has_digest {
            self.digest = self.digest.wrapping_add(node.stat_item(hashed));
        }
        if has_digest {
            let item = node.data_item(hashed);
            self.digest = self.digest.wrapping_add(item);
            if node.data_bytes() >= digest::LONG_DATA_BYTES {
                self.long_data.push(((key, hashed.hash), item));
            }
        }
        path_index::entry(key, handle)
    }
}

/// Fills `sorted` with the siblings in name order, and returns whether their names differ. Compares
/// a contiguous copy of the eight bytes after the names' common prefix, and whole names only where
/// those are equal.
fn sort_by_name(mem: HeapRef<'_>, siblings: &[u64], sorted: &mut Vec<(u64, HeapHandle)>) -> bool {
    let name = |node: HeapHandle| NodeBlock::at(mem, node).name_bytes();
    let nodes = || prefetched(mem, siblings, NAME_LINES, |bits| HeapHandle::of(*bits));
    sorted.clear();
    if nodes().map(name).is_sorted_by(|one, next| one < next) {
        sorted.extend(siblings.iter().map(|bits| (0, HeapHandle::of(*bits))));
        return true;
    }
    let first = name(HeapHandle::of(siblings[0]));
    let mut shared = first.len();
    for node in nodes() {
        shared = first[..shared]
            .iter()
            .zip(name(node))
            .take_while(|(a, b)| a == b)
            .count();
        if shared == 0 {
            break;
        }
    }
    sorted.extend(nodes().map(|node| (sort_key(&name(node)[shared..]), node)));
    sorted.sort_unstable_by(|(a, one), (b, other)| {
        a.cmp(b).then_with(|| name(*one).cmp(name(*other)))
    });
    sorted
        .windows(2)
        .all(|pair| pair[0].0 != pair[1].0 || name(pair[0].1) != name(pair[1].1))
}

/// Returns the node of each item, and prefetches `lines` cache lines of the next ones.
fn prefetched<T>(
    mem: HeapRef<'_>,
    items: &[T],
    lines: usize,
    node: impl Fn(&T) -> HeapHandle,
) -> impl Iterator<Item = HeapHandle> {
    for item in items.iter().take(AHEAD) {
        mem.prefetch(node(item), lines);
    }
    items.iter().enumerate().map(move |(at, item)| {
        if let Some(ahead) = items.get(at + AHEAD) {
            mem.prefetch(node(ahead), lines);
        }
        node(item)
    })
}

/// Returns the first eight bytes of a name as an integer with the same ordering.
fn sort_key(name: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    let len = name.len().min(8);
    bytes[..len].copy_from_slice(&name[..len]);
    u64::from_be_bytes(bytes)
}
