//! Storage of znodes in the heap.
//!
//! Each node is one immutable block that holds its stat, name and data. A lookup uses a keyed hash of the path and then verifies each
//! component along the parents. Only a node that has had children, has an owner or has changed its ACL gets a number and a table record.
//! Blocks move, so children refer to their parent by number.
//!
//! ```text
//! block   czxid   ctime   parent | number << 32   data length | ACL << 32 | changed << 63
//!         if changed: mzxid   mtime   version         name length u8 (255: a u32 follows)   name   data
//! ```
//! This module knows nothing of transactions. An operation that would break the tree's structure panics.

use super::heap::{Heap, HeapHandle, HeapRef, bytes, bytes_mut};
use super::hints::ParentHints;
use super::ordered::{BTreeIter, HeapBTree};
use super::path;
use super::table::{RECORD_WORDS, RecordTable};
use super::trie::{NODE_LINES, TOGETHER, Trie};
use falconer_wire::text;
use falconer_wire::zxid::Zxid;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The node number of `/`.
pub(super) const ROOT: u32 = 0;
/// The number of a node that has no record.
pub(super) const NONE: u32 = u32::MAX;
/// Data length that encodes null data.
const NULL: u32 = u32::MAX;
/// Flag: the node was modified after creation, so its block has the long header.
const CHANGED: u64 = 1 << 63;
const PLAIN_WORDS: usize = 4;
const CHANGED_WORDS: usize = 7;
/// Exclusive upper bound of ACL ids.
const ACLS_MAX: u32 = 1 << 31;

/// A znode's block in the heap.
#[derive(Clone, Copy)]
pub(super) struct NodeBlock<'a> {
    words: &'a [u64],
}

/// The header fields of a node's block.
#[derive(Clone, Copy)]
pub(super) struct NodeHeader {
    pub(super) czxid: Zxid,
    pub(super) mzxid: Zxid,
    pub(super) ctime_ms: i64,
    pub(super) mtime_ms: i64,
    pub(super) version: i32,
    pub(super) acl: u32,
    /// The parent's number.
    pub(super) parent: u32,
    /// The node's own number, or [`NONE`].
    pub(super) number: u32,
}

impl NodeHeader {
    pub(super) fn of(czxid: Zxid, ctime_ms: i64, acl: u32, parent: u32) -> NodeHeader {
        NodeHeader { czxid, mzxid: czxid, ctime_ms, mtime_ms: ctime_ms, version: 0, acl, parent, number: NONE }
    }

    fn is_changed(&self) -> bool {
        self.mzxid != self.czxid || self.mtime_ms != self.ctime_ms || self.version != 0
    }

    fn relations(&self) -> u64 {
        u64::from(self.parent) | u64::from(self.number) << 32
    }

    fn words(&self) -> usize {
        if self.is_changed() { CHANGED_WORDS } else { PLAIN_WORDS }
    }

    /// Writes the header and returns the rest of the block, which holds the length-prefixed name and the data.
    fn write<'o>(&self, out: &'o mut [u64], data: Option<&[u8]>) -> &'o mut [u8] {
        assert!(self.acl < ACLS_MAX, "more than 2 billion ACLs");
        let sizes = u64::from(data.map_or(NULL, |d| d.len() as u32)) | u64::from(self.acl) << 32;
        let plain = [self.czxid.0, self.ctime_ms as u64, self.relations(), sizes];
        if !self.is_changed() {
            out[..PLAIN_WORDS].copy_from_slice(&plain);
            return bytes_mut(&mut out[PLAIN_WORDS..]);
        }
        let [czxid, ctime_ms, relations, sizes] = plain;
        let changes = [self.mzxid.0, self.mtime_ms as u64, u64::from(self.version as u32)];
        out[..CHANGED_WORDS].copy_from_slice(&[czxid, ctime_ms, relations, sizes | CHANGED, changes[0], changes[1], changes[2]]);
        bytes_mut(&mut out[CHANGED_WORDS..])
    }
}

impl<'a> NodeBlock<'a> {
    #[inline]
    pub(super) fn at(mem: HeapRef<'a>, handle: HeapHandle) -> NodeBlock<'a> {
        NodeBlock { words: mem.words(handle) }
    }

    fn is_changed(self) -> bool {
        self.words[3] & CHANGED != 0
    }

    #[inline]
    pub(super) fn fields(self) -> NodeHeader {
        let [czxid, ctime_ms, _, sizes] = *self.words.first_chunk().expect("every block has a header");
        let fields = NodeHeader { number: self.number(), ..NodeHeader::of(Zxid(czxid), ctime_ms as i64, self.acl(), self.parent()) };
        if sizes & CHANGED == 0 {
            return fields;
        }
        let [.., mzxid, mtime_ms, version] = *self.words.first_chunk::<CHANGED_WORDS>().expect("a modified node has the long header");
        NodeHeader { mzxid: Zxid(mzxid), mtime_ms: mtime_ms as i64, version: version as i32, ..fields }
    }

    /// Whether the header, the name and the data lie within the block. Only memory corruption makes this false.
    pub(super) fn is_well_formed(self) -> bool {
        let has_header = self.words.len() > PLAIN_WORDS && (!self.is_changed() || self.words.len() > CHANGED_WORDS);
        has_header && self.name_range().end + self.data_bytes() as usize <= self.rest().len()
    }

    pub(super) fn parent(self) -> u32 {
        self.words[2] as u32
    }

    pub(super) fn number(self) -> u32 {
        (self.words[2] >> 32) as u32
    }

    pub(super) fn acl(self) -> u32 {
        (self.words[3] >> 32) as u32 & (ACLS_MAX - 1)
    }

    /// Returns the bytes after the header: the length-prefixed name and the data.
    fn rest(self) -> &'a [u8] {
        bytes(&self.words[if self.is_changed() { CHANGED_WORDS } else { PLAIN_WORDS }..])
    }

    /// Returns the range of the name within `rest`.
    #[inline]
    fn name_range(self) -> std::ops::Range<usize> {
        let rest = self.rest();
        match rest[0] {
            255 => 5..5 + u32::from_le_bytes(rest[1..5].try_into().expect("four bytes")) as usize,
            len => 1..1 + len as usize,
        }
    }

    /// The last component of the node's path; empty for the root.
    #[inline]
    pub(super) fn name_bytes(self) -> &'a [u8] {
        &self.rest()[self.name_range()]
    }

    #[inline]
    pub(super) fn name(self) -> &'a str {
        text::of(self.name_bytes()).expect("names are UTF-8")
    }

    #[inline]
    pub(super) fn data(self) -> Option<&'a [u8]> {
        let (len, start) = (self.words[3] as u32, self.name_range().end);
        (len != NULL).then(|| &self.rest()[start..start + len as usize])
    }

    /// Returns the data length, or 0 for null data.
    pub(super) fn data_bytes(self) -> u32 {
        if self.words[3] as u32 == NULL { 0 } else { self.words[3] as u32 }
    }
}

/// Compares names of equal length. Most names are short enough that calling `memcmp` would cost more than the comparison.
#[inline(always)]
fn is_same(one: &[u8], other: &[u8]) -> bool {
    match one.len() {
        4..8 => one.first_chunk::<4>() == other.first_chunk() && one.last_chunk::<4>() == other.last_chunk(),
        8..=16 => one.first_chunk::<8>() == other.first_chunk() && one.last_chunk::<8>() == other.last_chunk(),
        17..=32 => one.first_chunk::<16>() == other.first_chunk() && one.last_chunk::<16>() == other.last_chunk(),
        _ => one == other,
    }
}

/// Totals over a set of nodes. Only `weight` may wrap.
#[derive(Clone, Copy, Default)]
pub(super) struct SubtreeTotals {
    pub(super) nodes: u32,
    /// See [`path::weight`].
    pub(super) weight: u32,
    pub(super) data_bytes: u64,
}

impl SubtreeTotals {
    pub(super) fn of_node(path: &str, data_bytes: usize) -> SubtreeTotals {
        SubtreeTotals { nodes: 1, weight: path::weight(path), data_bytes: data_bytes as u64 }
    }

    pub(super) fn plus(self, other: SubtreeTotals) -> SubtreeTotals {
        SubtreeTotals {
            nodes: self.nodes.strict_add(other.nodes),
            weight: self.weight.wrapping_add(other.weight),
            data_bytes: self.data_bytes.strict_add(other.data_bytes),
        }
    }

    fn minus(self, other: SubtreeTotals) -> SubtreeTotals {
        SubtreeTotals {
            nodes: self.nodes.strict_sub(other.nodes),
            weight: self.weight.wrapping_sub(other.weight),
            data_bytes: self.data_bytes.strict_sub(other.data_bytes),
        }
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
    /// Totals over all descendants.
    pub(super) below: SubtreeTotals,
    /// Names of the children.
    pub(super) children: HeapBTree<false>,
    /// The node's block and its parent's number.
    pub(super) node: HeapHandle,
    pub(super) parent: u32,
}

impl NodeExtra {
    fn read(words: &[u64]) -> NodeExtra {
        NodeExtra {
            pzxid: Zxid(words[0]),
            owner: words[1] as i64,
            creates: words[2] as u32,
            aversion: (words[2] >> 32) as i32,
            count: words[3] as u32,
            below: SubtreeTotals { nodes: (words[3] >> 32) as u32, weight: (words[6] >> 32) as u32, data_bytes: words[7] },
            children: HeapBTree { top: HeapHandle::of(words[4]) },
            node: HeapHandle::of(words[5]),
            parent: words[6] as u32,
        }
    }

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
    pub(super) path: &'a str,
    pub(super) data: Option<&'a [u8]>,
}

/// A node's current block and the keyed hash of its path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct NodeLocation {
    pub(super) handle: HeapHandle,
    pub(super) key: u64,
}

/// The root of the node storage. A copy taken when a version is published is a snapshot of that version.
#[derive(Clone, Copy)]
pub(super) struct NodeStore {
    index: Trie,
    extras: RecordTable,
    len: u64,
    /// Secret hash key that prevents clients from choosing colliding paths.
    seed: u64,
}

impl NodeStore {
    pub(super) fn new(heap: &mut Heap, seed: u64) -> NodeStore {
        NodeStore { index: Trie::new(heap), extras: RecordTable::new(heap), len: 0, seed }
    }

    pub(super) fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns the number of nodes.
    pub(super) fn len(self) -> usize {
        self.len as usize
    }

    /// Returns an exclusive upper bound of all node numbers.
    pub(super) fn numbers(self) -> u32 {
        self.extras.numbers()
    }

    /// Prefetches the nodes for up to [`TOGETHER`] keys.
    pub(super) fn prefetch(self, mem: HeapRef<'_>, keys: &[u64]) {
        self.index.prefetch(mem, keys);
    }

    /// Like `prefetch`, but also prefetches the nodes' records and ancestors.
    pub(super) fn prefetch_with_ancestors(self, mem: HeapRef<'_>, keys: &[u64]) {
        self.prefetch(mem, keys);
        let nodes = keys.iter().filter_map(|key| self.index.find(mem, *key, |_| true)).map(|handle| NodeBlock::at(mem, handle));
        self.prefetch_ancestors(mem, nodes.map(|node| if node.number() == NONE { node.parent() } else { node.number() }).collect());
    }

    /// Prefetches the records, blocks and first child names of up to [`TOGETHER`] numbered nodes and of their ancestors, until the
    /// ancestors converge.
    pub(super) fn prefetch_ancestors(self, mem: HeapRef<'_>, mut numbers: SmallVec<[u32; TOGETHER]>) {
        numbers.dedup();
        while numbers.len() > 1 {
            self.extras.prefetch(mem, &numbers);
            for number in &mut numbers {
                let extra = NodeExtra::read(self.extras.get(mem, *number));
                mem.prefetch(extra.node, 2);
                if extra.count > 0 {
                    mem.prefetch(extra.children.top, 1);
                }
                *number = extra.parent;
            }
            numbers.dedup();
        }
    }

    /// Returns the keyed hash of a path.
    pub(super) fn key(self, path: impl AsRef<[u8]>) -> u64 {
        xxh3_64_with_seed(path.as_ref(), self.seed)
    }

    #[inline]
    pub(super) fn extra(self, mem: HeapRef<'_>, number: u32) -> Option<NodeExtra> {
        (number != NONE).then(|| NodeExtra::read(self.extras.get(mem, number)))
    }

    /// Changes the record of a node that has a number.
    #[inline]
    pub(super) fn change_extra(&mut self, heap: &mut Heap, number: u32, change: impl FnOnce(&mut NodeExtra)) {
        let words = self.extras.get_mut(heap, number);
        let mut extra = NodeExtra::read(words);
        change(&mut extra);
        words.copy_from_slice(&extra.words());
    }

    #[inline]
    pub(super) fn find(self, mem: HeapRef<'_>, path: &str) -> Option<NodeLocation> {
        let key = self.key(path);
        self.index.find(mem, key, |handle| self.is_at(mem, handle, path)).map(|handle| NodeLocation { handle, key })
    }

    /// Like [`NodeStore::find`], but faster for a path whose parent is among the `hints`, to which it adds that parent.
    #[inline]
    pub(super) fn find_with_hints(self, mem: HeapRef<'_>, path: &str, hints: &mut ParentHints) -> Option<NodeLocation> {
        let key = self.key(path);
        let is_it = |handle| {
            let node = NodeBlock::at(mem, handle);
            let (name, parent) = (node.name_bytes(), node.parent());
            let Some((prefix, last)) = path.len().checked_sub(name.len()).map(|at| path.as_bytes().split_at(at)) else { return false };
            if let Some(known) = hints.get(parent) {
                return known.len() == prefix.len() && is_same(known, prefix) && is_same(last, name);
            }
            let is_at = self.is_at(mem, handle, path);
            if is_at {
                hints.insert(parent, prefix);
            }
            is_at
        };
        self.index.find(mem, key, is_it).map(|handle| NodeLocation { handle, key })
    }

    /// Returns the names and locations of the children of the node at `path`, in name order. Children are scattered in memory, so they are
    /// prefetched in groups.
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
        let mut names = self.children(mem, parent, None).into_iter().flatten().map(move |(name, _)| {
            let name = text::of(name).expect("names are UTF-8");
            path.truncate(above);
            path.push_str(name);
            (name, self.key(&path))
        });
        let parts = std::iter::from_fn(move || {
            let part: SmallVec<[(&str, u64); TOGETHER]> = names.by_ref().take(TOGETHER).collect();
            self.prefetch(mem, &part.iter().map(|(_, key)| *key).collect::<SmallVec<[u64; TOGETHER]>>());
            (!part.is_empty()).then_some(part)
        });
        parts.flatten().map(move |(name, key)| (name, self.child(mem, parent, name, key)))
    }

    /// Returns the location of a child that is known to exist. `key` is the keyed hash of its path.
    pub(super) fn child(self, mem: HeapRef<'_>, parent: u32, name: &str, key: u64) -> NodeLocation {
        let is_it = |node: NodeBlock<'_>| node.parent() == parent && node.name_bytes() == name.as_bytes();
        NodeLocation {
            handle: self.index.find(mem, key, |handle| is_it(NodeBlock::at(mem, handle))).expect("a listed child is indexed"),
            key,
        }
    }

    /// Returns the block of the node with this number.
    #[inline]
    pub(super) fn numbered(self, mem: HeapRef<'_>, number: u32) -> HeapHandle {
        NodeExtra::read(self.extras.get(mem, number)).node
    }

    #[inline(always)]
    fn parent_node<'a>(self, mem: HeapRef<'a>, node: NodeBlock<'a>) -> NodeBlock<'a> {
        NodeBlock::at(mem, self.numbered(mem, node.parent()))
    }

    /// Returns whether the node has this path, comparing components from last to first. The root has an empty name and is its own parent.
    #[inline]
    fn is_at(self, mem: HeapRef<'_>, handle: HeapHandle, path: &str) -> bool {
        let (mut node, mut rest) = (NodeBlock::at(mem, handle), path.as_bytes());
        loop {
            let name = node.name_bytes();
            let Some(slash) = rest.len().checked_sub(name.len() + 1) else { return false };
            if rest[slash] != b'/' || !is_same(&rest[slash + 1..], name) {
                return false;
            }
            if node.parent() == ROOT {
                return slash == 0;
            }
            (node, rest) = (self.parent_node(mem, node), &rest[..slash]);
        }
    }

    /// Appends the full path to `out`.
    pub(super) fn push_path<'a>(self, mem: HeapRef<'a>, mut node: NodeBlock<'a>, out: &mut String) {
        if node.number() == ROOT {
            return out.push('/');
        }
        let mut lineage = SmallVec::<[&str; 16]>::from_slice(&[node.name()]);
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

    /// Stores a node's block without linking it to a parent or adding it to the index.
    pub(super) fn store(heap: &mut Heap, fields: &NodeHeader, name: &str, data: Option<&[u8]>) -> HeapHandle {
        let data_bytes = data.map_or(0, <[u8]>::len);
        assert!(data_bytes < NULL as usize, "data is far below 4 GiB");
        let name_start = if name.len() < 255 { 1 } else { 5 };
        let name_end = name_start + name.len();
        let words = fields.words() + (name_end + data_bytes).div_ceil(8);
        let handle = heap.alloc_holding(words, 8 * fields.words() + name_end, data.unwrap_or_default());
        let rest = fields.write(heap.words_mut(handle), data);
        rest[0] = name.len().min(255) as u8;
        if name_start > 1 {
            rest[1..name_start].copy_from_slice(&(name.len() as u32).to_le_bytes());
        }
        rest[name_start..name_end].copy_from_slice(name.as_bytes());
        handle
    }

    /// Gives a stored node an assigned `number` that has no node, in place of any that it has.
    pub(super) fn renumber(&mut self, heap: &mut Heap, node: HeapHandle, number: u32) {
        let fields = NodeBlock::at(heap.mem(), node).fields();
        let plain = NodeExtra { pzxid: fields.czxid, node, parent: fields.parent, ..NodeExtra::default() };
        let record = self.extra(heap.mem(), fields.number).inspect(|_| self.extras.remove(heap, fields.number)).unwrap_or(plain);
        self.change_extra(heap, number, |extra| *extra = record);
        heap.words_mut(node)[2] = NodeHeader { number, ..fields }.relations();
    }

    /// Returns the location of a stored node that has this path.
    pub(super) fn location_of(&self, handle: HeapHandle, path: &str) -> NodeLocation {
        NodeLocation { handle, key: self.key(path) }
    }

    /// Adds a stored node to the index.
    pub(super) fn index(&mut self, heap: &mut Heap, location: NodeLocation) {
        self.index.insert(heap, location.key, location.handle);
        self.len += 1;
    }

    /// Adds stored nodes to the index, given their [`super::trie::entry`]. Sorted entries are inserted fastest.
    pub(super) fn index_entries(&mut self, heap: &mut Heap, entries: &[u64]) {
        self.index.insert_entries(heap, entries);
        self.len += entries.len() as u64;
    }

    /// Fills the empty index with the [`super::trie::entry`] of every node.
    pub(super) fn index_all(&mut self, heap: &mut Heap, mut entries: Vec<u64>) {
        entries.sort_unstable();
        self.index.fill(heap, &entries);
        self.len = entries.len() as u64;
    }

    /// Adds a name to the child list of `parent`, for [`NodeStore::create`]. Returns false and changes nothing if it is taken.
    pub(super) fn reserve_name(&mut self, heap: &mut Heap, parent: u32, name: &str) -> bool {
        let before = NodeExtra::read(self.extras.get(heap.mem(), parent)).children;
        let mut children = before;
        let is_new = children.try_insert(heap, name.as_bytes(), 0);
        if children != before {
            self.change_extra(heap, parent, |extra| extra.children = children);
        }
        is_new
    }

    /// Creates a node whose name is reserved. The caller must index the node, and pass the totals to [`NodeStore::count_above`].
    pub(super) fn create(&mut self, heap: &mut Heap, init: &NodeInit<'_>) -> (NodeLocation, SubtreeTotals) {
        let NodeInit { head, owner, path, data } = init;
        let (name, parent, mut number) = (path::name(path), head.parent, NONE);
        if *owner != 0 {
            number = self.add_extra(heap, HeapHandle::NONE, head);
        }
        let handle = NodeStore::store(heap, &NodeHeader { number, ..*head }, name, *data);
        if *owner != 0 {
            self.change_extra(heap, number, |extra| (extra.owner, extra.node) = (*owner, handle));
        }
        let new = SubtreeTotals::of_node(path, data.map_or(0, <[u8]>::len));
        self.change_extra(heap, parent, |extra| {
            (extra.count, extra.pzxid) = (extra.count + 1, head.czxid);
            (extra.creates, extra.below) = (extra.creates.wrapping_add(1), extra.below.plus(new));
        });
        (self.location_of(handle, path), new)
    }

    /// Adds the totals of new children of `parent` to its ancestors.
    pub(super) fn count_above(&mut self, heap: &mut Heap, parent: u32, added: SubtreeTotals) {
        if parent != ROOT {
            let above = NodeExtra::read(self.extras.get(heap.mem(), parent)).parent;
            self.update_ancestors(heap, above, |below| below.plus(added), |_| ());
        }
    }

    /// Applies `change` to the parent's record, and `recount` to the descendant totals of the parent and all its ancestors.
    fn update_ancestors(
        &mut self,
        heap: &mut Heap,
        parent: u32,
        recount: impl Fn(SubtreeTotals) -> SubtreeTotals,
        change: impl FnOnce(&mut NodeExtra),
    ) {
        let grow = |extra: &mut NodeExtra| {
            extra.below = recount(extra.below);
            extra.parent
        };
        let (mut number, mut next) = (parent, ROOT);
        self.change_extra(heap, parent, |extra| {
            change(extra);
            next = grow(extra);
        });
        while number != ROOT {
            number = next;
            self.change_extra(heap, number, |extra| next = grow(extra));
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

    /// Adds a record for a node and returns its number. The caller must store the number in the node's block.
    pub(super) fn add_extra(&mut self, heap: &mut Heap, node: HeapHandle, fields: &NodeHeader) -> u32 {
        self.extras.insert(heap, NodeExtra { pzxid: fields.czxid, node, parent: fields.parent, ..NodeExtra::default() }.words())
    }

    /// Replaces the node's block. If `data` is `None`, the existing data is kept.
    pub(super) fn rewrite(&mut self, heap: &mut Heap, location: &mut NodeLocation, fields: &NodeHeader, data: Option<Option<&[u8]>>) {
        let (old, now) = (location.handle, NodeBlock::at(heap.mem(), location.handle));
        let (room, name_end) = (now.words.len(), now.name_range().end);
        let data_bytes = data.map_or(now.data_bytes() as usize, |data| data.map_or(0, <[u8]>::len));
        let grown_bytes = data_bytes as i64 - i64::from(now.data_bytes());
        let words = fields.words() + (name_end + data_bytes).div_ceil(8);
        // Keep the block size stable under small changes of the data, so that later rewrites can reuse the freed slot.
        let words = if words <= room && words > room / 2 { room } else { words };
        let handle = heap.alloc_holding(words, 8 * fields.words() + name_end, data.flatten().unwrap_or_default());
        let (from, to) = heap.pair(old, handle);
        let from = NodeBlock { words: from };
        let kept_bytes = if data.is_some() { name_end } else { name_end + data_bytes };
        fields.write(to, data.unwrap_or_else(|| from.data()))[..kept_bytes].copy_from_slice(&from.rest()[..kept_bytes]);
        self.index.replace(heap, location.key, old, handle);
        if fields.number != NONE {
            self.change_extra(heap, fields.number, |extra| extra.node = handle);
        }
        if grown_bytes != 0 && fields.number != ROOT {
            let recount = |below: SubtreeTotals| SubtreeTotals { data_bytes: below.data_bytes.strict_add_signed(grown_bytes), ..below };
            self.update_ancestors(heap, fields.parent, recount, |_| ());
        }
        heap.retire(old);
        location.handle = handle;
    }

    /// Compacts the part of the tree that starts at `at`. Returns the numbers of its nodes and the start of the next part, or `None` after
    /// the last. Adds the length of the names and paths read to `read_bytes`.
    pub(super) fn compact_part(&mut self, heap: &mut Heap, at: u64, read_bytes: &mut usize) -> (SmallVec<[u32; 32]>, Option<u64>) {
        self.index.compact_path(heap, at);
        let (nodes, next) = self.index.nodes_around(heap.mem(), at);
        let nodes: SmallVec<[HeapHandle; 32]> = nodes.collect();
        (nodes.into_iter().map(|node| self.compact_node(heap, node, read_bytes)).collect(), next)
    }

    /// Moves the node's block, its record and its entry in the parent's child list out of closed chunks. Returns its number.
    fn compact_node(&mut self, heap: &mut Heap, handle: HeapHandle, read_bytes: &mut usize) -> u32 {
        let node = NodeBlock::at(heap.mem(), handle);
        let (fields, name) = (node.fields(), SmallVec::<[u8; 64]>::from_slice(node.name_bytes()));
        *read_bytes += name.len();
        if heap.is_closed(handle) {
            let mut path = String::new();
            self.push_path(heap.mem(), node, &mut path);
            *read_bytes += path.len();
            self.rewrite(heap, &mut NodeLocation { handle, key: self.key(&path) }, &fields, None);
        }
        if fields.number != NONE && self.extras.any_block_on_path(heap.mem(), fields.number, |block| heap.is_closed(block)) {
            self.extras.get_mut(heap, fields.number);
        }
        let mut siblings = NodeExtra::read(self.extras.get(heap.mem(), fields.parent)).children;
        if fields.number != ROOT && siblings.any_block_on_path(heap.mem(), &name, |block| heap.is_closed(block)) {
            siblings.make_path_mut(heap, &name);
            self.change_extra(heap, fields.parent, |extra| extra.children = siblings);
        }
        fields.number
    }

    /// Unlinks children from their parent; this is fastest in name order. `gone` totals the children and their descendants, and `zxid` is
    /// that of the deletion.
    pub(super) fn unlink_children<'n>(
        &mut self,
        heap: &mut Heap,
        parent: u32,
        names: impl ExactSizeIterator<Item = &'n str>,
        gone: SubtreeTotals,
        zxid: Zxid,
    ) {
        let NodeExtra { mut children, count, .. } = NodeExtra::read(self.extras.get(heap.mem(), parent));
        let count = count - names.len() as u32;
        if count == 0 {
            children.clear(heap);
        } else {
            children.remove(heap, names);
        }
        let recount = |below: SubtreeTotals| below.minus(gone);
        self.update_ancestors(heap, parent, recount, |extra| {
            (extra.children, extra.count, extra.pzxid) = (children, count, extra.pzxid.max(zxid));
        });
    }

    /// Removes a node whose descendants have all been removed. The caller then unlinks it from its parent or removes the parent too.
    pub(super) fn remove(&mut self, heap: &mut Heap, location: NodeLocation) {
        let number = NodeBlock::at(heap.mem(), location.handle).number();
        if let Some(NodeExtra { mut children, .. }) = self.extra(heap.mem(), number) {
            children.clear(heap);
            self.extras.remove(heap, number);
        }
        self.index.remove(heap, location.key, location.handle);
        heap.retire(location.handle);
        self.len -= 1;
    }

    /// Returns the child names in order, starting after `after` if it is given.
    pub(super) fn children<'a>(self, mem: HeapRef<'a>, number: u32, after: Option<&str>) -> Option<BTreeIter<'a, false>> {
        let children = self.extra(mem, number)?.children;
        Some(after.map_or_else(|| children.iter(mem), |name| children.iter_after(mem, name.as_bytes())))
    }

    /// Returns the nodes of the small part of the tree at `at`, and the start of the next part or `None` after the last. Start with 0.
    pub(super) fn part(self, mem: HeapRef<'_>, at: u64) -> (impl Iterator<Item = NodeBlock<'_>> + use<'_>, Option<u64>) {
        let (nodes, next) = self.index.nodes_around(mem, at);
        // Callers iterate over all parts, so prefetch the next one.
        if let Some(next) = next {
            self.index.nodes_around(mem, next).0.for_each(|handle| mem.prefetch(handle, NODE_LINES));
        }
        (nodes.map(move |handle| NodeBlock::at(mem, handle)), next)
    }
}
