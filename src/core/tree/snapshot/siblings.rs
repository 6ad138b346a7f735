//! Groups the nodes of a snapshot by parent and sorts each group by name.
//!
//! A snapshot lists nodes in hash order, so siblings are scattered over the whole heap. Every pass over them prefetches ahead, and the
//! groups are independent, so the caller may sort them on several threads.

use crate::tree::TreeView;
use crate::tree::heap::{HeapHandle, HeapRef};
use crate::tree::nodes::NodeBlock;

/// Prefetch distance, in nodes.
pub(super) const AHEAD: usize = 12;
/// Cache lines that hold a node's header and a short name.
const NAME_LINES: usize = 2;
/// Number of nodes that one job sorts, unless a single parent has more children.
const NODES_PER_JOB: usize = if cfg!(test) { 5 } else { 1 << 16 };

/// A unit of work that is independent of all others in its list.
pub type LoadJob<'a> = Box<dyn FnOnce() + Send + 'a>;

/// A node that is stored but not yet linked to its parent.
#[derive(Clone, Copy)]
pub(super) struct UnlinkedNode {
    pub parent: u32,
    pub slot: u32,
    pub node: HeapHandle,
}

/// Sorts `nodes` by parent and name. Returns false if two siblings have the same name.
pub(super) fn sort(tree: &TreeView, nodes: &mut [UnlinkedNode], run_all: impl FnOnce(Vec<LoadJob<'_>>)) -> bool {
    nodes.sort_unstable_by_key(|node| node.parent);
    // Each part ends with a whole group, and has a flag that its job sets if all names differ.
    let (mut parts, mut rest) = (Vec::new(), nodes);
    while let Some(last) = rest[..rest.len().min(NODES_PER_JOB)].last().map(|node| node.parent) {
        let (part, after) = rest.split_at_mut(rest.partition_point(|node| node.parent <= last));
        parts.push((part, false));
        rest = after;
    }
    let jobs = parts
        .iter_mut()
        .map(|(part, are_distinct)| -> LoadJob<'_> { Box::new(move || *are_distinct = sort_groups(tree.reader.mem(), part)) });
    run_all(jobs.collect());
    parts.iter().all(|(_, are_distinct)| *are_distinct)
}

fn sort_groups(mem: HeapRef<'_>, nodes: &mut [UnlinkedNode]) -> bool {
    let mut keyed = Vec::new();
    nodes.chunk_by_mut(|a, b| a.parent == b.parent).all(|siblings| siblings.len() == 1 || sort_siblings(mem, siblings, &mut keyed))
}

/// Compares a contiguous copy of the eight bytes after the names' common prefix, and whole names only where those are equal.
fn sort_siblings(mem: HeapRef<'_>, siblings: &mut [UnlinkedNode], keyed: &mut Vec<(u64, UnlinkedNode)>) -> bool {
    let name = |node: &UnlinkedNode| NodeBlock::at(mem, node.node).name_bytes();
    let first = name(&siblings[0]);
    let mut shared = first.len();
    for node in prefetched(mem, siblings) {
        shared = first[..shared].iter().zip(name(node)).take_while(|(a, b)| a == b).count();
        if shared == 0 {
            break;
        }
    }
    keyed.clear();
    keyed.extend(prefetched(mem, siblings).map(|node| (sort_key(&name(node)[shared..]), *node)));
    keyed.sort_unstable_by(|(a, one), (b, other)| a.cmp(b).then_with(|| name(one).cmp(name(other))));
    siblings.iter_mut().zip(&*keyed).for_each(|(place, (_, node))| *place = *node);
    keyed.windows(2).all(|pair| pair[0].0 != pair[1].0 || name(&pair[0].1) != name(&pair[1].1))
}

fn prefetched<'n>(mem: HeapRef<'n>, nodes: &'n [UnlinkedNode]) -> impl Iterator<Item = &'n UnlinkedNode> {
    nodes.iter().take(AHEAD).for_each(|node| mem.prefetch(node.node, NAME_LINES));
    nodes.iter().enumerate().map(move |(at, node)| {
        if let Some(ahead) = nodes.get(at + AHEAD) {
            mem.prefetch(ahead.node, NAME_LINES);
        }
        node
    })
}

/// Returns the first eight bytes of a name as an integer with the same ordering.
fn sort_key(name: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    let len = name.len().min(8);
    bytes[..len].copy_from_slice(&name[..len]);
    u64::from_be_bytes(bytes)
}
