//! Loads a snapshot. Nodes are stored as their records arrive, in any order. The tree is then linked, counted and indexed from the root.
//!
//! The input is untrusted: a malformed snapshot produces an error with the record's offset, never a panic.

use super::siblings::{self, AHEAD, LoadJob, UnlinkedNode};
use super::{ACL, END, HEAD, NODE, NULL, SESSION, VERSION};
use crate::tree::heap::HeapHandle;
use crate::tree::nodes::{NONE, NodeBlock, NodeHeader, NodeLocation, NodeStore, ROOT, SubtreeTotals};
use crate::tree::ordered::HeapBTree;
use crate::tree::owner::NodeOwner;
use crate::tree::path::HashedPath;
use crate::tree::session::SessionRecord;
use crate::tree::slab::SLOTS_MAX;
use crate::tree::trie::NODE_LINES;
use crate::tree::{AclId, TreeState, digest, path};
use falconer_wire::record::Acl;
use falconer_wire::text;
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;
use std::ops::Range;

/// The reason why a snapshot is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("snapshot record at byte {offset}: {what}")]
pub struct SnapshotLoadError {
    /// Offset of the record within all pushed bytes, or the total length for an error detected at the end.
    pub offset: u64,
    pub what: &'static str,
}

type LoadResult<T> = Result<T, &'static str>;

/// The unread part of a record.
struct RecordFields<'a>(&'a [u8]);

impl<'a> RecordFields<'a> {
    fn bytes(&mut self, len: usize) -> LoadResult<&'a [u8]> {
        let (head, rest) = self.0.split_at_checked(len).ok_or("record is shorter than its fields")?;
        self.0 = rest;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> LoadResult<[u8; N]> {
        Ok(self.bytes(N)?.try_into().expect("the slice has N bytes"))
    }

    fn u16(&mut self) -> LoadResult<u16> {
        self.array().map(u16::from_le_bytes)
    }

    fn u32(&mut self) -> LoadResult<u32> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> LoadResult<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn zxid(&mut self) -> LoadResult<Zxid> {
        self.u64().map(Zxid)
    }

    fn text(&mut self, len: u32) -> LoadResult<&'a str> {
        text::of(self.bytes(len as usize)?).ok_or("string is not valid UTF-8")
    }

    fn end(&self) -> LoadResult<()> {
        if self.0.is_empty() { Ok(()) } else { Err("record is longer than its fields") }
    }
}

struct EndRecord {
    nodes: u64,
    sessions: u64,
    digest: Option<u128>,
}

/// Builds a [`TreeState`] from the records of a snapshot.
pub struct SnapshotLoader {
    state: TreeState,
    offset: u64,
    /// The first error. Later input is ignored.
    error: Option<SnapshotLoadError>,
    zxid: Option<Zxid>,
    /// Later zxids are clamped to this one.
    until: Zxid,
    end: Option<EndRecord>,
    root: Option<HeapHandle>,
    /// Every node but the root.
    unlinked: Vec<UnlinkedNode>,
    /// Nodes that are linked but not yet indexed.
    unindexed: Vec<NodeLocation>,
}

/// A parent whose children are being linked.
struct LinkFrame {
    node: NodeLocation,
    number: u32,
    path_len: usize,
    /// Range of its children in `placed` that are not yet linked.
    left: Range<usize>,
    children: HeapBTree<false>,
    count: u32,
    /// Totals over the descendants linked so far.
    below: SubtreeTotals,
}

impl SnapshotLoader {
    /// Creates a loader. If `with_digest` is set (see [`TreeState::new`]), it verifies the snapshot's digest if there is one.
    pub fn new(with_digest: bool) -> SnapshotLoader {
        SnapshotLoader::with_seed(with_digest, 0)
    }

    /// Like [`SnapshotLoader::new`], with a hash seed as in [`TreeState::with_seed`].
    pub fn with_seed(with_digest: bool, seed: u64) -> SnapshotLoader {
        let mut state = TreeState::empty(with_digest, seed);
        let (heap, root) = state.parts();
        // Reserve the first number for the root, whose record can come at any position.
        let number = root.nodes.add_extra(heap, HeapHandle::NONE, &NodeHeader::of(Zxid::ZERO, 0, 0, ROOT));
        assert_eq!(number, ROOT);
        SnapshotLoader {
            state,
            offset: 0,
            error: None,
            zxid: None,
            until: Zxid::MAX,
            end: None,
            root: None,
            unlinked: Vec::new(),
            unindexed: Vec::new(),
        }
    }

    /// Clamps later zxids to `zxid`, for a snapshot from another history.
    pub(in crate::tree) fn until(self, zxid: Zxid) -> SnapshotLoader {
        SnapshotLoader { until: zxid, ..self }
    }

    /// Loads the next complete records. [`SnapshotLoader::finish`] reports any error.
    pub fn push(&mut self, records: &[u8]) {
        let mut rest = RecordFields(records);
        while !rest.0.is_empty() && self.error.is_none() {
            let before = rest.0.len();
            match self.read_record(&mut rest) {
                Ok(()) => self.offset += (before - rest.0.len()) as u64,
                Err(what) => self.error = Some(SnapshotLoadError { offset: self.offset, what }),
            }
        }
    }

    fn read_record(&mut self, rest: &mut RecordFields<'_>) -> LoadResult<()> {
        let len = rest.u32().map_err(|_| "record is truncated")?;
        let mut fields = RecordFields(rest.bytes(len as usize).map_err(|_| "record is truncated")?);
        let [tag] = fields.array()?;
        if self.end.is_some() {
            return Err("record follows the end record");
        }
        match (tag, self.zxid) {
            (HEAD, None) => self.head(&mut fields)?,
            (ACL, Some(_)) => self.acl(&mut fields)?,
            (NODE, Some(zxid)) => self.node(&mut fields, zxid)?,
            (SESSION, Some(_)) => self.session(&mut fields)?,
            (END, Some(_)) => self.read_end(&mut fields)?,
            (HEAD..=END, _) => return Err("head record is missing or duplicated"),
            _ => return Err("unknown record type"),
        }
        fields.end()
    }

    fn head(&mut self, fields: &mut RecordFields<'_>) -> LoadResult<()> {
        if fields.u16()? != VERSION {
            return Err("unsupported snapshot version");
        }
        self.zxid = Some(fields.zxid()?);
        Ok(())
    }

    fn acl(&mut self, fields: &mut RecordFields<'_>) -> LoadResult<()> {
        let (id, count) = (fields.u32()?, fields.u32()?);
        if id >= SLOTS_MAX || count as usize > fields.0.len() / 12 {
            return Err("ACL id or entry count is out of range");
        }
        let mut list = Vec::with_capacity(count as usize);
        for _ in 0..count {
            let (perms, scheme_len, id_len) = (fields.u32()? as i32, fields.u32()?, fields.u32()?);
            list.push(Acl { perms, scheme: fields.text(scheme_len)?.into(), id: fields.text(id_len)?.into() });
        }
        let TreeState { acls, view, .. } = &mut self.state;
        if acls.define(&mut view.acls, AclId(id), list) { Ok(()) } else { Err("duplicate ACL") }
    }

    fn node(&mut self, fields: &mut RecordFields<'_>, zxid: Zxid) -> LoadResult<()> {
        let (slot, parent) = (fields.u32()?, fields.u32()?);
        let (czxid, mzxid, pzxid) = (fields.zxid()?, fields.zxid()?, fields.zxid()?);
        let (ctime_ms, mtime_ms, owner) = (fields.u64()? as i64, fields.u64()? as i64, fields.u64()? as i64);
        let (version, aversion) = (fields.u32()? as i32, fields.u32()? as i32);
        let (creates, acl) = (fields.u32()?, fields.u32()?);
        let (data_len, name_len) = (fields.u32()?, fields.u32()?);
        let name = fields.text(name_len)?;
        let data = if data_len == NULL { None } else { Some(fields.bytes(data_len as usize)?) };
        if slot >= SLOTS_MAX || parent >= SLOTS_MAX || slot == ROOT && self.root.is_some() {
            return Err("node slot is duplicated or out of range");
        }
        if (slot == ROOT) != name.is_empty() || (slot == ROOT) != (slot == parent) || name.contains('/') {
            return Err("invalid node name");
        }
        if !self.state.acls.contains(AclId(acl)) || czxid.max(mzxid).max(pzxid) > zxid {
            return Err("node refers to an unknown ACL or a zxid after the snapshot");
        }
        self.state.acls.add_ref(AclId(acl));
        let [czxid, mzxid, pzxid] = [czxid, mzxid, pzxid].map(|zxid| zxid.min(self.until));
        let (heap, root) = self.state.parts();
        let mut stored = NodeHeader { mzxid, mtime_ms, version, ..NodeHeader::of(czxid, ctime_ms, acl, parent) };
        if slot == ROOT {
            stored.number = ROOT;
        } else if owner != 0 || aversion != 0 || creates != 0 || pzxid != czxid {
            stored.number = root.nodes.add_extra(heap, HeapHandle::NONE, &stored);
        }
        let node = NodeStore::store(heap, &stored, name, data);
        if stored.number != NONE {
            root.nodes.change_extra(heap, stored.number, |extra| {
                (extra.node, extra.pzxid, extra.owner, extra.creates, extra.aversion) = (node, pzxid, owner, creates, aversion);
            });
        }
        match slot {
            ROOT => self.root = Some(node),
            _ => self.unlinked.push(UnlinkedNode { parent, slot, node }),
        }
        Ok(())
    }

    fn session(&mut self, fields: &mut RecordFields<'_>) -> LoadResult<()> {
        let (id, timeout_ms) = (fields.u64()? as i64, fields.u32()? as i32);
        let password = fields.array()?;
        let (conn, sequence, boot) = (fields.u64()?, fields.u32()?, fields.u32()?);
        let owner = Origin { conn, sequence, boot, server: fields.u16()?, shard: fields.u16()? };
        if !matches!(NodeOwner::of(id), NodeOwner::Session(_)) || self.state.session(id).is_some() {
            return Err("session id is invalid or duplicated");
        }
        let (heap, root) = self.state.parts();
        root.sessions.put(heap, id, &SessionRecord::new(timeout_ms, password, owner));
        Ok(())
    }

    fn read_end(&mut self, fields: &mut RecordFields<'_>) -> LoadResult<()> {
        let (nodes, sessions, [has_digest]) = (fields.u64()?, fields.u64()?, fields.array()?);
        let digest = u128::from_le_bytes(fields.array()?);
        self.end = Some(EndRecord { nodes, sessions, digest: (has_digest != 0).then_some(digest) });
        Ok(())
    }

    /// Links and indexes all nodes, and returns the state at the snapshot's zxid.
    pub fn finish(self) -> Result<TreeState, SnapshotLoadError> {
        self.finish_with(|jobs| jobs.into_iter().for_each(|job| job()))
    }

    /// Like [`SnapshotLoader::finish`]. `run_all` must run every job, in any order and on any threads.
    pub fn finish_with(mut self, run_all: impl FnOnce(Vec<LoadJob<'_>>)) -> Result<TreeState, SnapshotLoadError> {
        if let Some(bad) = self.error {
            return Err(bad);
        }
        self.complete(run_all).map_err(|what| SnapshotLoadError { offset: self.offset, what })?;
        Ok(self.state)
    }

    fn complete(&mut self, run_all: impl FnOnce(Vec<LoadJob<'_>>)) -> LoadResult<()> {
        let (Some(zxid), Some(end)) = (self.zxid, self.end.take()) else { return Err("end record is missing") };
        let Some(root) = self.root else { return Err("root node is missing") };
        if self.unlinked.len() as u64 + 1 != end.nodes || self.state.session_count() as u64 != end.sessions {
            return Err("node or session count does not match the end record");
        }
        if !siblings::sort(&self.state, &mut self.unlinked, run_all) {
            return Err("two nodes have the same path");
        }
        self.link(root)?;
        self.index();
        if ["/zookeeper", "/zookeeper/quota", path::CONFIG].iter().any(|path| self.state.locate_existing(path).is_none()) {
            return Err("a system node is missing");
        }
        if !self.state.acls.all_used() {
            return Err("ACL is not used by any node");
        }
        let sessions = self.state.sessions().fold(0u128, |sum, (id, session)| sum.wrapping_add(digest::session_item(id, &session)));
        self.state.digest_with(|sum| sum.wrapping_add(sessions));
        if zxid <= self.until && self.state.digest().is_some_and(|sum| end.digest.is_some_and(|written| written != sum)) {
            return Err("digest mismatch");
        }
        self.state.view.root.applied = zxid;
        Ok(())
    }

    /// Links the sorted nodes in a depth-first walk from the root. A node that is not reached is in a cycle or has no parent.
    fn link(&mut self, root: HeapHandle) -> LoadResult<()> {
        let placed = std::mem::take(&mut self.unlinked);
        self.unindexed.reserve_exact(placed.len() + 1);
        // Index the parents separately. Most nodes are leaves, and the short list establishes that faster.
        let mut families: Vec<(u32, Range<usize>)> = Vec::new();
        for siblings in placed.chunk_by(|a, b| a.parent == b.parent) {
            let start = families.last().map_or(0, |(_, before)| before.end);
            families.push((siblings[0].parent, start..start + siblings.len()));
        }
        // Falconer's own snapshots give parents the lowest slots, so most leaves need no search.
        let parents = families.last().map_or(0, |(parent, _)| parent + 1);
        let children = |slot: u32| {
            let found = if slot < parents { families.binary_search_by_key(&slot, |(parent, _)| *parent).ok() } else { None };
            found.map_or(0..0, |family| families[family].1.clone())
        };
        let (mut path, mut seen) = (String::new(), 1);
        let mut stack = vec![self.enter_node(root, ROOT, path::ROOT, children(ROOT))?];
        while let Some(level) = stack.last_mut() {
            path.truncate(level.path_len);
            let Some(at) = level.left.next() else {
                let level = stack.pop().expect("the stack is not empty");
                self.finish_node(&level, if path.is_empty() { path::ROOT } else { &path });
                if let Some(above) = stack.last_mut() {
                    let own = SubtreeTotals::of_node(&path, self.state.node(level.node.handle).data_bytes());
                    above.below = above.below.plus(level.below).plus(own);
                }
                continue;
            };
            seen += 1;
            if seen > placed.len() + 1 {
                return Err("two nodes have the same slot");
            }
            let (heap, _) = self.state.parts();
            if let Some(ahead) = placed.get(at + AHEAD) {
                heap.mem().prefetch(ahead.node, NODE_LINES + 1);
            }
            let node = placed[at].node;
            path.push('/');
            let name_start = path.len();
            path.push_str(NodeBlock::at(heap.mem(), node).name());
            level.children.insert(heap, &path.as_bytes()[name_start..], 0);
            level.count += 1;
            let (number, below) = (level.number, children(placed[at].slot));
            let level = self.enter_node(node, number, &path, below)?;
            stack.push(level);
        }
        if seen == placed.len() + 1 { Ok(()) } else { Err("nodes are not connected to the root") }
    }

    /// Adds all nodes to the index, in hash order for cache locality.
    fn index(&mut self) {
        let mut arrived = std::mem::take(&mut self.unindexed);
        arrived.sort_unstable_by_key(|spot| spot.key);
        let (heap, root) = self.state.parts();
        arrived.into_iter().for_each(|spot| root.nodes.index(heap, spot));
    }

    /// Assigns a node its path and links it to its parent.
    fn enter_node(&mut self, node: HeapHandle, parent: u32, path: &str, left: Range<usize>) -> LoadResult<LinkFrame> {
        let (heap, root) = self.state.parts();
        let number = root.nodes.adopt(heap, node, parent, !left.is_empty());
        let spot = root.nodes.location_of(node, path);
        self.unindexed.push(spot);
        let (owner, data_bytes) = (self.state.node(node).owner(), self.state.node(node).data_bytes());
        let (heap, root) = self.state.parts();
        root.data_bytes += (path.len() + data_bytes) as u64;
        if let NodeOwner::Session(id) = NodeOwner::of(owner) {
            if !left.is_empty() {
                return Err("an ephemeral node has children");
            }
            let session = root.sessions.get(heap.mem(), id).ok_or("the session of an ephemeral node is missing")?;
            root.sessions.own(heap, id, session, number, path);
            root.ephemeral_count += 1;
        }
        self.state.view.quotas.node_created(path);
        let path_len = if path == path::ROOT { 0 } else { path.len() };
        Ok(LinkFrame { node: spot, number, path_len, left, children: HeapBTree::default(), count: 0, below: SubtreeTotals::default() })
    }

    /// Finishes a node after all its descendants have been linked.
    fn finish_node(&mut self, level: &LinkFrame, path: &str) {
        let path = HashedPath::of(path);
        let (heap, root) = self.state.parts();
        if level.count > 0 {
            root.nodes.change_extra(heap, level.number, |extra| {
                (extra.children, extra.count, extra.below) = (level.children, level.count, level.below);
            });
        }
        self.state.after_stat_change(level.node.handle, path);
        self.state.digest_data(level.node, path);
    }
}
