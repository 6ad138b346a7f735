//! Makes a tree of the nodes that a snapshot has stored: builds the child lists, subtree totals,
//! path index and digest.
//!
//! Only `siblings` reads every node. That and the sorting of the index run on any number of
//! threads. The steps here read parents and compact arrays.

use super::load::LoadResult;
use super::siblings::{self, Family, LoadJob, SiblingSummary};
use crate::TreeState;
use crate::block::{NodeBlock, NodeHeader};
use crate::children::{ChildList, ChildStat};
use crate::heap::HeapHandle;
use crate::id_map::IdMap;
use crate::nodes::{BUSY_PARENT_CHANGES, ROOT};
use crate::ordered::HeapBTree;
use crate::owner::NodeOwner;
use crate::path::{self};
use crate::records::Record;
use falconer_wire::zxid::Zxid;

/// The index entries are sorted in at most this many jobs, and a job of this size is not split.
const SORTED_PARTS_MAX: usize = 16;
const SORTED_PART_ENTRIES: usize = if cfg!(test) { 5 } else { 1 << 16 };

const NOT_CONNECTED: &str = "nodes are not connected to the root";
const SAME_SLOT: &str = "two nodes have the same slot";

struct UnlinkedNode {
    /// The parent's number.
    parent: u32,
    slot: u32,
    node: HeapHandle,
}

/// The nodes that are stored but not yet linked. Each has its parent's final number, even if the
/// parent's record has not arrived.
#[derive(Default)]
pub(super) struct UnlinkedNodes {
    /// Node numbers by slot, for the nodes that have or had children.
    numbers: IdMap<u32, u32>,
    /// The last slot that was looked up there, with its number. Siblings usually arrive together.
    recent: Option<(u32, u32)>,
    has_root: bool,
    /// Every node but the root.
    nodes: Vec<UnlinkedNode>,
}

impl UnlinkedNodes {
    /// `state` must be empty.
    pub(super) fn new(state: &mut TreeState) -> UnlinkedNodes {
        let mut nodes = UnlinkedNodes::default();
        assert_eq!(nodes.number_of(state, ROOT), ROOT);
        nodes
    }

    pub(super) fn len(&self) -> usize {
        self.nodes.len() + usize::from(self.has_root)
    }

    /// Returns the number for the node in `slot`. The first call assigns it, with a record that has
    /// no node yet.
    pub(super) fn number_of(&mut self, state: &mut TreeState, slot: u32) -> u32 {
        if let Some((_, number)) = self.recent.filter(|(recent, _)| *recent == slot) {
            return number;
        }
        let (heap, root) = state.parts();
        let assign = || {
            root.nodes.add_record(
                heap,
                HeapHandle::NONE,
                &NodeHeader::of(Zxid::ZERO, 0, 0, ROOT),
            )
        };
        self.recent
            .insert((slot, *self.numbers.entry(slot).or_insert_with(assign)))
            .1
    }

    /// Like [`UnlinkedNodes::number_of`], for the node itself. The caller must enter it in the
    /// record.
    pub(super) fn claim_number(&mut self, state: &mut TreeState, slot: u32) -> LoadResult<u32> {
        let number = self.number_of(state, slot);
        if state.record(number).node.is_none() {
            Ok(number)
        } else {
            Err(SAME_SLOT)
        }
    }

    pub(super) fn push(&mut self, slot: u32, parent: u32, node: HeapHandle) {
        match slot {
            ROOT => self.has_root = true,
            _ => self.nodes.push(UnlinkedNode { parent, slot, node }),
        }
    }

    /// Links and indexes all nodes. `run_all`: see [`super::SnapshotLoader::finish_on`].
    pub(super) fn link(
        self,
        state: &mut TreeState,
        run_all: &mut dyn FnMut(Vec<LoadJob<'_>>),
    ) -> LoadResult<()> {
        if !self.has_root {
            return Err("root node is missing");
        }
        self.number_remaining_parents(state)?;
        let (families, mut entries) = self.group_by_parent(state);
        let bottom_up = order_bottom_up(state, &families)?;
        let (root_entry, of_root) = siblings::summarize_root(state);
        entries.push(root_entry);
        let summaries = siblings::summarize(state, &families, &mut entries, &mut *run_all)
            .ok_or("two nodes have the same path")?;
        std::iter::once(of_root)
            .chain(summaries)
            .try_for_each(|summary| add_summary(state, summary))?;
        let (heap, root) = state.parts();
        for number in bottom_up.into_iter().filter(|number| *number != ROOT) {
            let Record { below, parent, .. } = root.nodes.record(heap.mem(), number);
            root.nodes.change_record(heap, parent, |record| {
                record.below = record.below.plus(below)
            });
        }
        sort_entries(&mut entries, run_all);
        root.nodes.index_all(heap, &entries);
        drop(entries);
        for family in families
            .iter()
            .filter(|family| family.count >= BUSY_PARENT_CHANGES as usize)
        {
            let node = state.record(family.parent).node;
            let path = state.numbered(family.parent).path();
            state
                .view
                .root
                .nodes
                .store_path(&mut state.heap, node, &path);
        }
        Ok(())
    }

    /// Numbers the parents whose records did not show that they have children, such as
    /// `/zookeeper`.
    fn number_remaining_parents(&self, state: &mut TreeState) -> LoadResult<()> {
        // Falconer's own snapshots give parents the lowest slots, so most nodes need no lookup.
        let last_slot = self.numbers.keys().copied().max().unwrap_or(ROOT);
        for UnlinkedNode { slot, node, .. } in
            self.nodes.iter().filter(|node| node.slot <= last_slot)
        {
            let Some(&number) = self.numbers.get(slot) else {
                continue;
            };
            let numbered = state.record(number).node;
            if numbered.is_none() {
                let (heap, root) = state.parts();
                root.nodes.renumber(heap, *node, number);
            } else if numbered != *node {
                return Err(SAME_SLOT);
            }
        }
        if self
            .numbers
            .values()
            .any(|number| state.record(*number).node.is_none())
        {
            Err(NOT_CONNECTED)
        } else {
            Ok(())
        }
    }

    /// Returns the parents in number order, and the handles of their children in the same order.
    /// Sets each parent's child count.
    fn group_by_parent(self, state: &mut TreeState) -> (Vec<Family>, Vec<u64>) {
        let (heap, root) = state.parts();
        let mut places = vec![0u32; root.nodes.numbers() as usize];
        for node in &self.nodes {
            places[node.parent as usize] += 1;
        }
        let mut families = Vec::new();
        let mut start = 0;
        for (parent, place) in (0..).zip(&mut places).filter(|(_, count)| **count > 0) {
            let count = std::mem::replace(place, start);
            root.nodes.change_record(heap, parent, |record| {
                let stat = ChildStat {
                    count,
                    ..record.children.stat()
                };
                record.children = ChildList::new(HeapBTree::default(), stat);
            });
            families.push(Family {
                parent,
                count: count as usize,
            });
            start += count;
        }
        // The extra place is for the root.
        let mut handles = vec![0; self.nodes.len() + 1];
        handles.pop();
        for node in self.nodes {
            let place = &mut places[node.parent as usize];
            handles[*place as usize] = node.node.bits();
            *place += 1;
        }
        (families, handles)
    }
}

/// Sorts the entries of the path index. Their top bits are a hash, so splitting by them gives parts
/// of about equal size.
fn sort_entries(entries: &mut [u64], run_all: &mut dyn FnMut(Vec<LoadJob<'_>>)) {
    let mut parts = vec![entries];
    let mut bit = 1u64 << 63;
    while parts.len() < SORTED_PARTS_MAX && parts[0].len() > SORTED_PART_ENTRIES {
        parts = parts
            .into_iter()
            .flat_map(|part| split_by_bit(part, bit))
            .collect();
        bit >>= 1;
    }
    run_all(
        parts
            .into_iter()
            .map(|part| -> LoadJob<'_> { Box::new(|| part.sort_unstable()) })
            .collect(),
    );
}

/// Returns the entries without `bit`, and those with it. Has no branch that depends on them.
fn split_by_bit(entries: &mut [u64], bit: u64) -> [&mut [u64]; 2] {
    let mut low = 0;
    for at in 0..entries.len() {
        let is_low = entries[at] & bit == 0;
        entries.swap(low, at);
        low += usize::from(is_low);
    }
    entries.split_at_mut(low).into()
}

/// Returns the numbers of all parents, each before its own parent. Fails if they form a cycle.
fn order_bottom_up(state: &TreeState, families: &[Family]) -> LoadResult<Vec<u32>> {
    let above = |number: u32| (number != ROOT).then(|| state.record(number).parent);
    let mut waiting = vec![0u32; state.view.root.nodes.numbers() as usize];
    for parent in families.iter().filter_map(|family| above(family.parent)) {
        waiting[parent as usize] += 1;
    }
    let mut order: Vec<u32> = families
        .iter()
        .map(|family| family.parent)
        .filter(|number| waiting[*number as usize] == 0)
        .collect();
    let mut done = 0;
    while let Some(&number) = order.get(done) {
        done += 1;
        if let Some(parent) = above(number) {
            waiting[parent as usize] -= 1;
            order.extend((waiting[parent as usize] == 0).then_some(parent));
        }
    }
    if order.len() == families.len() {
        Ok(order)
    } else {
        Err(NOT_CONNECTED)
    }
}

fn add_summary(state: &mut TreeState, summary: SiblingSummary) -> LoadResult<()> {
    state.digest_with(|sum| sum.wrapping_add(summary.digest));
    state.long_data.extend(summary.long_data);
    let (heap, root) = state.parts();
    root.data_bytes += summary.bytes;
    let mut start = 0;
    let mut names = memchr::memchr_iter(b'/', &summary.names)
        .map(|end| &summary.names[std::mem::replace(&mut start, end + 1)..end]);
    for (parent, below) in summary.children {
        let children = HeapBTree::of_sorted(heap, names.by_ref().take(below.nodes as usize));
        root.nodes.change_record(heap, parent, |record| {
            record.children = ChildList::new(children, record.children.stat());
            record.below = below;
        });
    }
    let mut path = String::new();
    for node in summary.registered {
        path.clear();
        state.view.root.nodes.push_path(
            state.heap.mem(),
            NodeBlock::at(state.heap.mem(), node),
            &mut path,
        );
        register(state, node, &path)?;
    }
    Ok(())
}

/// Enters a node in the reap index, its session and the quotas, as far as they apply, and adds its
/// stat to the digest.
fn register(state: &mut TreeState, handle: HeapHandle, path: &str) -> LoadResult<()> {
    let node = state.node(handle);
    let owner = node.owner();
    let number = node.node().number();
    let children = node.num_children();
    if let NodeOwner::Session(id) = NodeOwner::of(owner) {
        if children > 0 {
            return Err("an ephemeral node has children");
        }
        if state.session(id).is_none() {
            return Err("the session of an ephemeral node is missing");
        }
        let (heap, root) = state.parts();
        root.sessions.own(heap, id, number, path::weight(path));
        root.ephemeral_count += 1;
    }
    state.view.quotas.node_created(path);
    let node = state.node(handle);
    let (fields, children) = (node.node().fields(), node.child_stat());
    state.add_stat(&fields, children, path::hash(path));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::{NodeRecord, SnapshotLoader, encode_end, encode_head};

    /// Slot, parent slot, name, child creations and ACL version.
    type TestNode<'a> = (u32, u32, &'a str, u32, i32);

    /// Loads these nodes, followed by the system nodes.
    fn load(nodes: &[TestNode<'_>]) -> LoadResult<TreeState> {
        let system = [
            (3, 1, "config", 0, 0),
            (2, 1, "quota", 0, 0),
            (1, 0, "zookeeper", 0, 0),
            (0, 0, "", 0, 0),
        ];
        let mut records = Vec::new();
        let zxid = Zxid::ZERO;
        encode_head(&mut records, zxid);
        for &(slot, parent, name, creates, aversion) in nodes.iter().chain(&system) {
            let czxid = zxid;
            let mzxid = zxid;
            let pzxid = zxid;
            let ctime_ms = 0;
            let mtime_ms = 0;
            let owner = 0;
            let version = 0;
            let acl = 0;
            let data = Some(&b"data"[..]);
            NodeRecord {
                slot,
                parent,
                czxid,
                mzxid,
                pzxid,
                ctime_ms,
                mtime_ms,
                owner,
                version,
                aversion,
                creates,
                acl,
                name,
                data,
            }
            .encode(&mut records);
        }
        encode_end(&mut records, (nodes.len() + system.len()) as u64, 0, None);
        let mut loader = SnapshotLoader::new(true);
        loader.push(&records);
        let state = loader
            .finish_on(|jobs| {
                for job in jobs.into_iter().rev() {
                    job();
                }
            })
            .map_err(|error| error.what)?;
        assert_eq!(state.scrub(), Ok(()));
        Ok(state)
    }

    #[test]
    fn a_parent_need_not_precede_its_children_or_count_them() {
        let state = load(&[
            (30, 20, "c", 0, 0),
            (20, 10, "b", 0, 7),
            (10, 0, "a", 5, 0),
            (40, 20, "d", 0, 1),
        ])
        .unwrap();
        let parent = state.find("/a/b").unwrap();
        assert_eq!(
            (parent.aversion(), parent.children().collect::<Vec<_>>()),
            (7, vec!["c", "d"])
        );
        assert_eq!(
            ["/", "/a"].map(|path| state
                .find(path)
                .map(|node| (node.descendants(), node.subtree_bytes()))),
            [Some((7, 32)), Some((3, 16))]
        );
    }

    #[test]
    fn a_large_index_finds_every_node() {
        let names: Vec<String> = (0..20_000).map(|number| number.to_string()).collect();
        let nodes: Vec<TestNode<'_>> = (10..)
            .zip(&names)
            .map(|(slot, name)| {
                (
                    slot,
                    if slot < 50 { 0 } else { 10 + slot % 40 },
                    &**name,
                    0,
                    0,
                )
            })
            .collect();
        assert_eq!(load(&nodes).unwrap().node_count(), 20_004);
    }

    #[test]
    fn nodes_that_are_not_a_tree_are_rejected() {
        for (nodes, error) in [
            (&[(10, 11, "orphan", 0, 0)][..], NOT_CONNECTED),
            (
                &[
                    (10, 11, "a", 1, 0),
                    (11, 10, "b", 0, 0),
                    (12, 11, "c", 0, 0),
                ],
                NOT_CONNECTED,
            ),
            (&[(10, 0, "a", 1, 0), (10, 0, "b", 1, 0)], SAME_SLOT),
            (
                &[(10, 0, "a", 0, 0), (10, 0, "b", 0, 0), (11, 10, "c", 0, 0)],
                SAME_SLOT,
            ),
            (&[(0, 0, "", 0, 0)], SAME_SLOT),
            (
                &[(10, 0, "a", 0, 0), (11, 0, "a", 0, 0)],
                "two nodes have the same path",
            ),
        ] {
            assert_eq!(load(nodes).err(), Some(error), "{nodes:?}");
        }
    }
}
