//! Storage of znodes in the heap.
//!
//! Each node is one immutable block. Only a node that has had children or has an owner also gets a
//! number and a [record](super::records). Blocks move, so children refer to their parent by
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
use super::ordered::KeysWithChanges;
use super::path_index::{NODE_LINES, PathIndex, TOGETHER};
use super::records::{Record, RecordTable};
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

/// A node's current block and the keyed hash of its path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct NodeLocation {
    pub(super) handle: HeapHandle,
    pub(super) key: u64,
}

/// The root of the node storage. [`NodeStore::as_of`] makes a snapshot of it.
#[derive(Clone, Copy)]
pub(super) struct NodeStore {
    index: PathIndex,
    records: RecordTable,
    /// Secret hash key that prevents clients from choosing colliding paths.
    seed: u64,
}

impl NodeStore {
    pub(super) fn new(heap: &mut Heap, seed: u64) -> NodeStore {
        NodeStore {
            index: PathIndex::new(heap),
            records: RecordTable::new(),
            seed,
        }
    }

    /// Returns the store for a version that is published after `zxid`.
    pub(super) fn as_of(self, zxid: Zxid) -> NodeStore {
        NodeStore {
            records: self.records.as_of(zxid),
            ..self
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
        self.records.numbers()
    }

    /// Prefetches the nodes for up to [`TOGETHER`] keys. Returns for each key the block that it
    /// probably has, or the null handle.
    pub(super) fn prefetch(&self, mem: HeapRef<'_>, keys: &[u64]) -> [HeapHandle; TOGETHER] {
        self.index.prefetch(mem, keys)
    }

    /// Prefetches what creating nodes with these keys needs of the index.
    pub(super) fn prefetch_absent(&self, mem: HeapRef<'_>, keys: &[u64]) {
        self.index.prefetch_absent(mem, keys);
    }

    /// Like [`NodeStore::prefetch_absent`], but waits for no cache miss.
    pub(super) fn prefetch_buckets(&self, mem: HeapRef<'_>, keys: &[u64]) {
        self.index.prefetch_buckets(mem, keys);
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
            self.prefetch_records(mem, parents.iter().copied());
            nodes.extend(parents.iter().map(|parent| self.numbered(mem, *parent)));
            for node in &nodes {
                mem.prefetch(*node, 2);
            }
        }
    }

    /// Prefetches the records of numbered nodes.
    #[inline]
    pub(super) fn prefetch_records(&self, mem: HeapRef<'_>, numbers: impl Iterator<Item = u32>) {
        for number in numbers {
            mem.records().current(number).prefetch();
        }
    }

    /// Prefetches the records of those `nodes` that have a number.
    #[inline]
    pub(super) fn prefetch_records_of(&self, mem: HeapRef<'_>, nodes: &[HeapHandle]) {
        let numbers = nodes
            .iter()
            .filter(|node| !node.is_none())
            .map(|node| NodeBlock::at(mem, *node).number());
        self.prefetch_records(mem, numbers.filter(|number| *number != NONE));
    }

    /// Returns the keyed hash of a path.
    pub(super) fn key(&self, path: impl AsRef<[u8]>) -> u64 {
        xxh3_64_with_seed(path.as_ref(), self.seed)
    }

    /// Returns the record of a node that has a number.
    #[inline]
    pub(super) fn record(&self, mem: HeapRef<'_>, number: u32) -> Record {
        self.records.get(mem, number)
    }

    /// Changes the record of a node that has a number.
    #[inline]
    pub(super) fn change_record(
        &mut self,
        heap: &mut Heap,
        number: u32,
        change: impl FnOnce(&mut Record),
    ) {
        self.records.change(heap, number, change);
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
        let mut names = self
            .children(mem, parent, None)
            .into_iter()
            .flatten()
            .map(move |name| {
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
        self.records.node(mem, number)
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
        let mut record = Record::of_leaf(node, fields.parent, fields.czxid);
        if fields.number != NONE {
            record = self.record(heap.mem(), fields.number);
            self.change_record(heap, fields.number, |old| *old = Record::default());
            heap.free_record(fields.number);
        }
        self.change_record(heap, number, |new| *new = record);
        NodeBlock::set_number(heap, node, number);
    }

    /// Returns the location of a stored node that has this path.
    pub(super) fn location_of(&self, handle: HeapHandle, path: &str) -> NodeLocation {
        NodeLocation {
            handle,
            key: self.key(path),
        }
    }

    /// Fills the empty index with the sorted [`super::path_index::entry`] of every node.
    pub(super) fn index_all(&mut self, heap: &mut Heap, entries: &[u64]) {
        self.index.fill(heap, entries);
    }

    /// Stores and indexes a node. The caller must add it to its parent's children and totals.
    #[inline(always)]
    pub(super) fn create(
        &mut self,
        heap: &mut Heap,
        key: u64,
        fields: &NodeHeader,
        name: &str,
        data: Option<&[u8]>,
    ) -> NodeLocation {
        let handle = NodeBlock::store(heap, fields, name, data);
        if fields.owner != 0 {
            let number = self.add_record(heap, handle, fields);
            NodeBlock::set_number(heap, handle, number);
        }
        self.index.insert(heap, key, handle);
        NodeLocation { handle, key }
    }

    /// Indexes the block of a removed node again. Its retirement must still be postponed. A node
    /// that has a number gets that record back, without descendants.
    pub(super) fn revive(&mut self, heap: &mut Heap, location: NodeLocation) {
        let number = NodeBlock::at(heap.mem(), location.handle).number();
        if number != NONE {
            self.change_record(heap, number, |record| {
                record.node = location.handle;
                record.below = Default::default();
            });
        }
        self.index.insert(heap, location.key, location.handle);
        heap.revive(location.handle);
    }

    /// Replaces a node's block with an `earlier` one that has the same number, and whose retirement
    /// is still postponed.
    pub(super) fn revive_block(
        &mut self,
        heap: &mut Heap,
        location: &mut NodeLocation,
        earlier: HeapHandle,
    ) {
        let number = NodeBlock::at(heap.mem(), earlier).number();
        self.replace_block(heap, location, number, earlier);
        heap.revive(earlier);
    }

    /// Returns the blocks that only this version has, and those that only `earlier` has.
    pub(super) fn blocks_changed(
        &self,
        mem: HeapRef<'_>,
        earlier: &NodeStore,
    ) -> (Vec<HeapHandle>, Vec<HeapHandle>) {
        self.index.difference(mem, &earlier.index)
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
        let number = self.add_record(heap, location.handle, &fields);
        self.rewrite(heap, location, &NodeHeader { number, ..fields }, None);
        number
    }

    /// Adds a record for a node and returns its number. The caller must store the number in the
    /// node's block.
    pub(super) fn add_record(
        &mut self,
        heap: &mut Heap,
        node: HeapHandle,
        fields: &NodeHeader,
    ) -> u32 {
        let record = Record::of_leaf(node, fields.parent, fields.czxid);
        self.records.insert(heap, record)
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
            self.change_record(heap, number, |record| record.node = new);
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

    /// Moves the node's block, the log of its children and its entry in the parent's child list out
    /// of closed chunks. Returns its number.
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
        if fields.number != NONE {
            self.compact_children(heap, fields.number, None);
        }
        if fields.number != ROOT {
            self.compact_children(heap, fields.parent, Some(&name));
        }
        fields.number
    }

    fn compact_children(&mut self, heap: &mut Heap, parent: u32, name: Option<&[u8]>) {
        let children = self.record(heap.mem(), parent).children;
        if let Some(moved) = children.compact(heap, name) {
            self.change_record(heap, parent, |record| record.children = moved);
        }
    }

    /// Removes a node whose descendants have all been removed. The caller then unlinks it from its
    /// parent or removes the parent too, and frees its number if it has one.
    #[inline]
    pub(super) fn remove(&mut self, heap: &mut Heap, location: NodeLocation, number: u32) {
        if number != NONE {
            let children = self.record(heap.mem(), number).children.cleared(heap);
            // Deferred totals still need the parent, and undoing needs the rest.
            self.change_record(heap, number, |record| {
                record.node = HeapHandle::NONE;
                record.children = children;
            });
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
    ) -> Option<KeysWithChanges<'a>> {
        let children = (number != NONE).then(|| self.record(mem, number).children)?;
        (children.stat().count > 0).then(|| children.names(mem, after))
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
