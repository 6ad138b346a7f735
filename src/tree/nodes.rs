//! Storage of znodes in the heap.
//!
//! Each node is one immutable block. Only a node that has had children, has an owner or has changed
//! its ACL also gets a number and a table record. Blocks move, so children refer to their parent by
//! number.
//!
//! A lookup uses a keyed hash of the path, and then verifies the names along the parents up to the
//! first one that stores its whole path. Busy parents do, so the cost of a lookup below them is
//! independent of the depth.
//!
//! This module knows nothing of transactions. An operation that would break the tree's structure
//! panics.

use super::block::{NONE, NodeBlock, NodeHeader, is_path};
use super::heap::{Heap, HeapHandle, HeapRef};
use super::ordered::{BTreeIter, HeapBTree};
use super::path_index::{NODE_LINES, PathIndex, TOGETHER};
use super::table::{RECORD_WORDS, RecordTable};
use super::totals::SubtreeTotals;
use falconer_wire::text;
use falconer_wire::zxid::Zxid;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The node number of `/`.
pub(super) const ROOT: u32 = 0;
/// A parent stores its whole path once it has had this many children, or a child has had this many
/// versions. Unit tests have small trees, and must reach it too.
pub(super) const BUSY_PARENT_CHANGES: u32 = if cfg!(test) { 2 } else { 8 };
/// A longer path is never stored.
const STORED_PATH_BYTES_MAX: usize = 1024;
/// The records and blocks of this many parents fill a second-level cache. Unit tests must exceed it
/// too.
const CACHED_PARENTS_MAX: u32 = if cfg!(test) { 2 } else { 8192 };
/// Ancestors further up are shared by many nodes, and therefore cached.
const PREFETCHED_LEVELS: usize = 3;

/// Returns whether this count of a parent's creates, or this version of a child, makes the parent
/// store its path.
#[inline]
pub(super) fn makes_parent_busy(changes: u32) -> bool {
    changes.is_multiple_of(BUSY_PARENT_CHANGES)
}

/// Compares texts of equal length. Most names are short enough that calling `memcmp` would cost
/// more than the comparison.
#[inline]
pub(super) fn is_same(one: &[u8], other: &[u8]) -> bool {
    match one.len() {
        4..8 => {
            one.first_chunk::<4>() == other.first_chunk()
                && one.last_chunk::<4>() == other.last_chunk()
        }
        8..=16 => {
            one.first_chunk::<8>() == other.first_chunk()
                && one.last_chunk::<8>() == other.last_chunk()
        }
        17..=32 => {
            one.first_chunk::<16>() == other.first_chunk()
                && one.last_chunk::<16>() == other.last_chunk()
        }
        33..=64 => {
            one.first_chunk::<32>() == other.first_chunk()
                && one.last_chunk::<32>() == other.last_chunk()
        }
        _ => one == other,
    }
}

/// The table record of a numbered node: the fields that most nodes do not need.
#[derive(Clone, Copy, Default)]
pub(super) struct NodeExtra {
    pub(super) pzxid: Zxid,
    /// ZooKeeper's encoding, see [`super::owner`].
    pub(super) owner: i64,
    /// Number of children ever created: ZooKeeper's internal cversion.
    pub(super) creates: u32,
    pub(super) aversion: i32,
    /// Current number of children.
    pub(super) count: u32,
    /// Totals over all descendants, without the changes that are still deferred: see
    /// [`super::totals`].
    pub(super) below: SubtreeTotals,
    /// Names of the children.
    pub(super) children: HeapBTree<false>,
    /// The node's block and its parent's number.
    pub(super) node: HeapHandle,
    pub(super) parent: u32,
}

impl NodeExtra {
    #[inline]
    fn read(words: &[u64]) -> NodeExtra {
        NodeExtra {
            pzxid: Zxid(words[0]),
            owner: words[1] as i64,
            creates: words[2] as u32,
            aversion: (words[2] >> 32) as i32,
            count: words[3] as u32,
            below: SubtreeTotals {
                nodes: (words[3] >> 32) as u32,
                weight: (words[6] >> 32) as u32,
                data_bytes: words[7],
            },
            children: HeapBTree {
                top: HeapHandle::of(words[4]),
            },
            node: HeapHandle::of(words[5]),
            parent: words[6] as u32,
        }
    }

    #[inline]
    fn words(&self) -> [u64; RECORD_WORDS] {
        [
            self.pzxid.0,
            self.owner as u64,
            u64::from(self.creates) | u64::from(self.aversion as u32) << 32,
            u64::from(self.count) | u64::from(self.below.nodes) << 32,
            self.children.top.bits(),
            self.node.bits(),
            u64::from(self.parent) | u64::from(self.below.weight) << 32,
            self.below.data_bytes,
        ]
    }
}

/// The initial contents of a node.
pub(super) struct NodeInit<'a> {
    pub(super) head: NodeHeader,
    pub(super) owner: i64,
    pub(super) name: &'a str,
    pub(super) data: Option<&'a [u8]>,
}

/// A node's current block and the keyed hash of its path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct NodeLocation {
    pub(super) handle: HeapHandle,
    pub(super) key: u64,
}

/// The root of the node storage. A copy taken when a version is published is a snapshot of that
/// version.
#[derive(Clone, Copy)]
pub(super) struct NodeStore {
    index: PathIndex,
    extras: RecordTable,
    /// Secret hash key that prevents clients from choosing colliding paths.
    seed: u64,
}

impl NodeStore {
    pub(super) fn new(heap: &mut Heap, seed: u64) -> NodeStore {
        NodeStore {
            index: PathIndex::new(heap),
            extras: RecordTable::new(heap),
            seed,
        }
    }

    pub(super) fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns the number of nodes.
    pub(super) fn len(self) -> usize {
        self.index.len()
    }

    /// Returns an exclusive upper bound of all node numbers.
    pub(super) fn numbers(self) -> u32 {
        self.extras.numbers()
    }

    /// Prefetches the nodes for up to [`TOGETHER`] keys. Returns for each key the block that it
    /// probably has, or the null handle.
    pub(super) fn prefetch(&self, mem: HeapRef<'_>, keys: &[u64]) -> [HeapHandle; TOGETHER] {
        self.index.prefetch(mem, keys)
    }

    /// Like [`NodeStore::prefetch`], for a version that many later ones have replaced.
    pub(super) fn prefetch_old(&self, mem: HeapRef<'_>, keys: &[u64]) -> [HeapHandle; TOGETHER] {
        self.index.prefetch_copies(mem, keys);
        self.index.prefetch(mem, keys)
    }

    /// Returns whether the tree has too many parents to keep them in the CPU cache.
    pub(super) fn has_cold_parents(&self) -> bool {
        self.numbers() >= CACHED_PARENTS_MAX
    }

    /// Prefetches the ancestors that are read to check or build the paths of these nodes.
    #[inline]
    pub(super) fn prefetch_lineages(&self, mem: HeapRef<'_>, nodes: &[HeapHandle]) {
        if !self.has_cold_parents() {
            return;
        }
        let mut nodes: SmallVec<HeapHandle, TOGETHER> = nodes
            .iter()
            .copied()
            .filter(|node| !node.is_none())
            .collect();
        for _ in 0..PREFETCHED_LEVELS {
            let blocks = nodes.drain(..).map(|node| NodeBlock::at(mem, node));
            let mut parents: SmallVec<u32, TOGETHER> = blocks
                .filter(|node| !is_path(node.label()))
                .map(NodeBlock::parent)
                .collect();
            parents.dedup();
            if parents.len() < 2 {
                return;
            }
            self.extras.prefetch(mem, &parents);
            nodes.extend(parents.iter().map(|parent| self.numbered(mem, *parent)));
            for node in &nodes {
                mem.prefetch(*node, 2);
            }
        }
    }

    /// Prefetches the records of up to [`TOGETHER`] numbered nodes.
    pub(super) fn prefetch_records(&self, mem: HeapRef<'_>, numbers: &[u32]) {
        self.extras.prefetch(mem, numbers);
    }

    /// Prefetches the records of those `nodes` that have a number.
    #[inline]
    pub(super) fn prefetch_records_of(&self, mem: HeapRef<'_>, nodes: &[HeapHandle]) {
        let numbers = nodes
            .iter()
            .filter(|node| !node.is_none())
            .map(|node| NodeBlock::at(mem, *node).number());
        self.prefetch_records(
            mem,
            &numbers
                .filter(|number| *number != NONE)
                .collect::<SmallVec<u32, TOGETHER>>(),
        );
    }

    /// Returns the keyed hash of a path.
    pub(super) fn key(&self, path: impl AsRef<[u8]>) -> u64 {
        xxh3_64_with_seed(path.as_ref(), self.seed)
    }

    /// Returns the record of a node that has a number.
    #[inline]
    pub(super) fn record(&self, mem: HeapRef<'_>, number: u32) -> NodeExtra {
        NodeExtra::read(self.extras.get(mem, number))
    }

    #[inline]
    pub(super) fn extra(&self, mem: HeapRef<'_>, number: u32) -> Option<NodeExtra> {
        if number == NONE {
            None
        } else {
            Some(self.record(mem, number))
        }
    }

    /// Changes the record of a node that has a number.
    #[inline]
    pub(super) fn change_extra(
        &mut self,
        heap: &mut Heap,
        number: u32,
        change: impl FnOnce(&mut NodeExtra),
    ) {
        let words = self.extras.get_mut(heap, number);
        let mut extra = NodeExtra::read(words);
        change(&mut extra);
        words.copy_from_slice(&extra.words());
    }

    #[inline]
    pub(super) fn find(&self, mem: HeapRef<'_>, path: &str) -> Option<NodeLocation> {
        self.find_keyed(mem, path, self.key(path))
    }

    #[inline]
    pub(super) fn find_keyed(
        &self,
        mem: HeapRef<'_>,
        path: &str,
        key: u64,
    ) -> Option<NodeLocation> {
        self.index
            .find(mem, key, |handle| self.is_at(mem, handle, path))
            .map(|handle| NodeLocation { handle, key })
    }

    /// Returns the node with this key that `is_it` accepts.
    pub(super) fn find_by(
        &self,
        mem: HeapRef<'_>,
        key: u64,
        is_it: impl FnMut(HeapHandle) -> bool,
    ) -> Option<HeapHandle> {
        self.index.find(mem, key, is_it)
    }

    /// Returns the names and locations of the children of the node at `path`, in name order.
    /// Children are scattered in memory, so they are prefetched in groups.
    pub(super) fn child_locations<'a>(
        self,
        mem: HeapRef<'a>,
        parent: u32,
        mut path: String,
    ) -> impl Iterator<Item = (&'a str, NodeLocation)> + use<'a> {
        if path.len() > 1 {
            path.push('/');
        }
        let above = path.len();
        let mut names =
            self.children(mem, parent, None)
                .into_iter()
                .flatten()
                .map(move |(name, _)| {
                    let name = text::of(name).expect("names are UTF-8");
                    path.truncate(above);
                    path.push_str(name);
                    (name, self.key(&path))
                });
        let parts = std::iter::from_fn(move || {
            let part: SmallVec<(&str, u64), TOGETHER> = names.by_ref().take(TOGETHER).collect();
            self.prefetch(
                mem,
                &part
                    .iter()
                    .map(|(_, key)| *key)
                    .collect::<SmallVec<u64, TOGETHER>>(),
            );
            (!part.is_empty()).then_some(part)
        });
        parts
            .flatten()
            .map(move |(name, key)| (name, self.child(mem, parent, name, key)))
    }

    /// Returns the location of a child that is known to exist. `key` is the keyed hash of its path.
    pub(super) fn child(
        &self,
        mem: HeapRef<'_>,
        parent: u32,
        name: &str,
        key: u64,
    ) -> NodeLocation {
        self.find_child(mem, parent, name, key)
            .expect("a listed child is indexed")
    }

    #[inline]
    pub(super) fn find_child(
        &self,
        mem: HeapRef<'_>,
        parent: u32,
        name: &str,
        key: u64,
    ) -> Option<NodeLocation> {
        let is_it =
            |node: NodeBlock<'_>| node.parent() == parent && node.name_bytes() == name.as_bytes();
        self.index
            .find(mem, key, |handle| is_it(NodeBlock::at(mem, handle)))
            .map(|handle| NodeLocation { handle, key })
    }

    /// Returns the block of the node with this number.
    #[inline]
    pub(super) fn numbered(&self, mem: HeapRef<'_>, number: u32) -> HeapHandle {
        self.record(mem, number).node
    }

    #[inline]
    fn parent_node<'a>(&self, mem: HeapRef<'a>, node: NodeBlock<'a>) -> NodeBlock<'a> {
        NodeBlock::at(mem, self.numbered(mem, node.parent()))
    }

    /// Returns whether the node has this path, comparing components from last to first. The root
    /// has an empty name and is its own parent.
    #[inline]
    pub(super) fn is_at(&self, mem: HeapRef<'_>, handle: HeapHandle, path: &str) -> bool {
        let mut node = NodeBlock::at(mem, handle);
        let mut rest = path.as_bytes();
        loop {
            let name = node.label();
            if is_path(name) {
                return name.len() == rest.len() && is_same(name, rest);
            }
            let Some(slash) = rest.len().checked_sub(name.len() + 1) else {
                return false;
            };
            if rest[slash] != b'/' || !is_same(&rest[slash + 1..], name) {
                return false;
            }
            if node.parent() == ROOT {
                return slash == 0;
            }
            node = self.parent_node(mem, node);
            rest = &rest[..slash];
        }
    }

    /// Appends the full path to `out`.
    pub(super) fn push_path<'a>(self, mem: HeapRef<'a>, mut node: NodeBlock<'a>, out: &mut String) {
        if node.number() == ROOT {
            return out.push('/');
        }
        let mut lineage = SmallVec::<&str, 16>::from([node.name()]);
        while node.parent() != ROOT {
            node = self.parent_node(mem, node);
            lineage.push(node.name());
        }
        out.reserve(lineage.iter().map(|name| 1 + name.len()).sum());
        for name in lineage.iter().rev() {
            out.push('/');
            out.push_str(name);
        }
    }

    /// Gives a stored node an assigned `number` that has no node, in place of any that it has.
    pub(super) fn renumber(&mut self, heap: &mut Heap, node: HeapHandle, number: u32) {
        let fields = NodeBlock::at(heap.mem(), node).fields();
        let plain = NodeExtra {
            pzxid: fields.czxid,
            node,
            parent: fields.parent,
            ..NodeExtra::default()
        };
        let record = self
            .extra(heap.mem(), fields.number)
            .inspect(|_| self.extras.remove(heap, fields.number))
            .unwrap_or(plain);
        self.change_extra(heap, number, |extra| *extra = record);
        NodeBlock::set_number(heap, node, number);
    }

    /// Returns the location of a stored node that has this path.
    pub(super) fn location_of(&self, handle: HeapHandle, path: &str) -> NodeLocation {
        NodeLocation {
            handle,
            key: self.key(path),
        }
    }

    /// Adds a stored node to the index.
    pub(super) fn index(&mut self, heap: &mut Heap, location: NodeLocation) {
        self.index.insert(heap, location.key, location.handle);
    }

    /// Adds stored nodes to the index, given their [`super::path_index::entry`]. Sorted entries are
    /// inserted fastest.
    pub(super) fn index_entries(&mut self, heap: &mut Heap, entries: &[u64]) {
        self.index.insert_entries(heap, entries);
    }

    /// Fills the empty index with the sorted [`super::path_index::entry`] of every node.
    pub(super) fn index_all(&mut self, heap: &mut Heap, entries: &[u64]) {
        self.index.fill(heap, entries);
    }

    /// Creates a node. `siblings` is the parent's child list, to which the caller has added the
    /// name. The caller must also index the node, and add its `totals` to the parent's ancestors.
    #[inline(always)]
    pub(super) fn create(
        &mut self,
        heap: &mut Heap,
        init: &NodeInit<'_>,
        siblings: HeapBTree<false>,
        totals: SubtreeTotals,
    ) -> HeapHandle {
        let &NodeInit {
            ref head,
            owner,
            name,
            data,
        } = init;
        let node = NodeBlock::store(heap, head, name, data);
        if owner != 0 {
            let record = NodeExtra {
                pzxid: head.czxid,
                owner,
                node,
                parent: head.parent,
                ..NodeExtra::default()
            };
            let number = self.extras.insert(heap, record.words());
            NodeBlock::set_number(heap, node, number);
        }
        self.change_extra(heap, head.parent, |extra| {
            extra.children = siblings;
            extra.count += 1;
            extra.pzxid = head.czxid;
            extra.creates = super::path::next_creates(extra.creates);
            extra.below = extra.below.plus(totals);
        });
        node
    }

    /// Stores the whole path in the block of an indexed parent, if that shortens lookups. This
    /// moves the block.
    #[cold]
    pub(super) fn store_path(&mut self, heap: &mut Heap, old: HeapHandle, path: &str) {
        let node = NodeBlock::at(heap.mem(), old);
        if node.parent() != ROOT && !is_path(node.label()) && path.len() <= STORED_PATH_BYTES_MAX {
            let fields = node.fields();
            let data = node.data().map(<[u8]>::to_vec);
            let new = NodeBlock::store(heap, &fields, path, data.as_deref());
            self.replace_block(heap, &mut self.location_of(old, path), fields.number, new);
        }
    }

    /// Returns the node's number, assigning one if necessary.
    pub(super) fn number(&mut self, heap: &mut Heap, location: &mut NodeLocation) -> u32 {
        let fields = NodeBlock::at(heap.mem(), location.handle).fields();
        if fields.number != NONE {
            return fields.number;
        }
        let number = self.add_extra(heap, location.handle, &fields);
        self.rewrite(heap, location, &NodeHeader { number, ..fields }, None);
        number
    }

    /// Adds a record for a node and returns its number. The caller must store the number in the
    /// node's block.
    pub(super) fn add_extra(
        &mut self,
        heap: &mut Heap,
        node: HeapHandle,
        fields: &NodeHeader,
    ) -> u32 {
        self.extras.insert(
            heap,
            NodeExtra {
                pzxid: fields.czxid,
                node,
                parent: fields.parent,
                ..NodeExtra::default()
            }
            .words(),
        )
    }

    /// Replaces the node's block. If `data` is `None`, the existing data is kept. Otherwise the
    /// caller must update the subtree totals.
    pub(super) fn rewrite(
        &mut self,
        heap: &mut Heap,
        location: &mut NodeLocation,
        fields: &NodeHeader,
        data: Option<Option<&[u8]>>,
    ) {
        let new = NodeBlock::copy(heap, location.handle, fields, data);
        self.replace_block(heap, location, fields.number, new);
    }

    #[inline(always)]
    fn replace_block(
        &mut self,
        heap: &mut Heap,
        location: &mut NodeLocation,
        number: u32,
        new: HeapHandle,
    ) {
        self.index.replace(heap, location.key, location.handle, new);
        if number != NONE {
            self.change_extra(heap, number, |extra| extra.node = new);
        }
        heap.retire(std::mem::replace(&mut location.handle, new));
    }

    /// Compacts the part of the tree that starts at `at`. Returns the numbers of its nodes and the
    /// start of the next part, or `None` after the last. Adds the length of the names and paths
    /// read to `read_bytes`.
    pub(super) fn compact_part(
        &mut self,
        heap: &mut Heap,
        at: u64,
        read_bytes: &mut usize,
    ) -> (SmallVec<u32, 32>, Option<u64>) {
        self.index.compact_part(heap, at);
        let (nodes, next) = self.index.nodes_around(heap.mem(), at);
        let nodes: SmallVec<HeapHandle, 32> = nodes.collect();
        (
            nodes
                .into_iter()
                .map(|node| self.compact_node(heap, node, read_bytes))
                .collect(),
            next,
        )
    }

    /// Moves the node's block, its record and its entry in the parent's child list out of closed
    /// chunks. Returns its number.
    fn compact_node(&mut self, heap: &mut Heap, handle: HeapHandle, read_bytes: &mut usize) -> u32 {
        let node = NodeBlock::at(heap.mem(), handle);
        let fields = node.fields();
        let name = SmallVec::<u8, 64>::from(node.name_bytes());
        *read_bytes += name.len();
        if heap.is_closed(handle) {
            let mut path = String::new();
            self.push_path(heap.mem(), node, &mut path);
            *read_bytes += path.len();
            self.rewrite(
                heap,
                &mut NodeLocation {
                    handle,
                    key: self.key(&path),
                },
                &fields,
                None,
            );
        }
        if fields.number != NONE
            && self
                .extras
                .any_block_on_path(heap.mem(), fields.number, |block| heap.is_closed(block))
        {
            self.extras.get_mut(heap, fields.number);
        }
        let mut siblings = self.record(heap.mem(), fields.parent).children;
        if fields.number != ROOT
            && siblings.any_block_on_path(heap.mem(), &name, |block| heap.is_closed(block))
        {
            siblings.make_path_mut(heap, &name);
            self.change_extra(heap, fields.parent, |extra| extra.children = siblings);
        }
        fields.number
    }

    /// Unlinks children from their parent; this is fastest in name order. `gone` totals the
    /// children and their descendants, and `zxid` is that of the deletion. The caller must subtract
    /// `gone` from the parent's ancestors.
    pub(super) fn unlink_children<'n>(
        &mut self,
        heap: &mut Heap,
        (parent, record): (u32, &NodeExtra),
        names: impl ExactSizeIterator<Item = &'n str>,
        gone: SubtreeTotals,
        zxid: Zxid,
    ) {
        let NodeExtra {
            mut children,
            count,
            ..
        } = *record;
        let count = count - names.len() as u32;
        if count == 0 {
            children.clear(heap);
        } else {
            children.remove(heap, names);
        }
        self.change_extra(heap, parent, |extra| {
            extra.below = extra.below.plus(gone.negated());
            extra.children = children;
            extra.count = count;
            extra.pzxid = extra.pzxid.max(zxid);
        });
    }

    /// Removes a node whose descendants have all been removed. The caller then unlinks it from its
    /// parent or removes the parent too.
    #[inline]
    pub(super) fn remove(
        &mut self,
        heap: &mut Heap,
        location: NodeLocation,
        extra: Option<&NodeExtra>,
    ) {
        if let Some(&NodeExtra { mut children, .. }) = extra {
            children.clear(heap);
            self.extras
                .remove(heap, NodeBlock::at(heap.mem(), location.handle).number());
        }
        self.index.remove(heap, location.key, location.handle);
        heap.retire(location.handle);
    }

    /// Returns the child names in order, starting after `after` if it is given.
    pub(super) fn children<'a>(
        self,
        mem: HeapRef<'a>,
        number: u32,
        after: Option<&str>,
    ) -> Option<BTreeIter<'a, false>> {
        let children = self.extra(mem, number)?.children;
        Some(after.map_or_else(
            || children.iter(mem),
            |name| children.iter_after(mem, name.as_bytes()),
        ))
    }

    /// Returns the nodes of the small part of the tree at `at`, and the start of the next part or
    /// `None` after the last. Start with 0.
    pub(super) fn part(
        self,
        mem: HeapRef<'_>,
        at: u64,
    ) -> (impl Iterator<Item = NodeBlock<'_>> + use<'_>, Option<u64>) {
        let (nodes, next) = self.index.nodes_around(mem, at);
        // Callers iterate over all parts, so prefetch the next one.
        if let Some(next) = next {
            for handle in self.index.nodes_around(mem, next).0 {
                mem.prefetch(handle, NODE_LINES);
            }
        }
        (nodes.map(move |handle| NodeBlock::at(mem, handle)), next)
    }
}
