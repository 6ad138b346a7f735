//! Loads a snapshot. Nodes are stored as their records arrive, in any order, and `link` then makes
//! a tree of them.
//!
//! The input is untrusted: a malformed snapshot produces an error with the record's offset, never a
//! panic.

use super::link::UnlinkedNodes;
use super::siblings::{JobRunner, LoadJob, run_in_order};
use super::{ACL, END, HEAD, NODE, NULL, SESSION, SETS, VERSION, VERSION_WITH_SETS};
use crate::block::{NONE, NodeBlock, NodeHeader};
use crate::children::{ChildList, ChildStat};
use crate::heap::HeapHandle;
use crate::id_map::IdMap;
use crate::nodes::ROOT;
use crate::owner::is_session;
use crate::session::SessionRecord;
use crate::slab::SLOTS_MAX;
use crate::{AclId, TreeState, digest, path};
use falconer_wire::record::Acl;
use falconer_wire::text;
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;

/// The reason why a snapshot is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("snapshot record at byte {offset}: {what}")]
pub struct SnapshotLoadError {
    /// Offset of the record within all pushed bytes, or the total length for an error detected at
    /// the end.
    pub offset: u64,
    pub what: &'static str,
}

pub(super) type LoadResult<T> = Result<T, &'static str>;

/// The unread part of a record.
struct RecordFields<'a>(&'a [u8]);

impl<'a> RecordFields<'a> {
    fn bytes(&mut self, len: usize) -> LoadResult<&'a [u8]> {
        let (head, rest) = self
            .0
            .split_at_checked(len)
            .ok_or("record is shorter than its fields")?;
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
        if self.0.is_empty() {
            Ok(())
        } else {
            Err("record is longer than its fields")
        }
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
    /// The tree's ACL ids by those in the snapshot.
    acl_ids: IdMap<u32, AclId>,
    nodes: UnlinkedNodes,
    /// The number of the last node, if it has one and may have children.
    last_parent: Option<u32>,
}

impl SnapshotLoader {
    /// Creates a loader. If `with_digest` is set (see [`TreeState::new`]), it verifies the
    /// snapshot's digest if there is one.
    pub fn new(with_digest: bool) -> SnapshotLoader {
        SnapshotLoader::with_seed(with_digest, 0)
    }

    /// Like [`SnapshotLoader::new`], with a hash seed as in [`TreeState::with_seed`].
    pub fn with_seed(with_digest: bool, seed: u64) -> SnapshotLoader {
        let mut state = TreeState::empty(with_digest, seed);
        let acl_ids = IdMap::from_iter([(AclId::OPEN.0, AclId::OPEN)]);
        let nodes = UnlinkedNodes::new(&mut state);
        SnapshotLoader {
            state,
            offset: 0,
            error: None,
            zxid: None,
            until: Zxid::MAX,
            end: None,
            acl_ids,
            nodes,
            last_parent: None,
        }
    }

    /// Clamps later zxids to `zxid`, for a snapshot from another history.
    pub fn until(self, zxid: Zxid) -> SnapshotLoader {
        SnapshotLoader {
            until: zxid,
            ..self
        }
    }

    /// Loads the next complete records. [`SnapshotLoader::finish`] reports any error.
    pub fn push(&mut self, records: &[u8]) {
        let mut rest = RecordFields(records);
        while !rest.0.is_empty() && self.error.is_none() {
            let before = rest.0.len();
            match self.read_record(&mut rest) {
                Ok(()) => self.offset += (before - rest.0.len()) as u64,
                Err(what) => {
                    self.error = Some(SnapshotLoadError {
                        offset: self.offset,
                        what,
                    })
                }
            }
        }
    }

    fn read_record(&mut self, rest: &mut RecordFields<'_>) -> LoadResult<()> {
        let len = rest.u32().map_err(|_| "record is truncated")?;
        let mut fields = RecordFields(
            rest.bytes(len as usize)
                .map_err(|_| "record is truncated")?,
        );
        let [tag] = fields.array()?;
        if self.end.is_some() {
            return Err("record follows the end record");
        }
        match (tag, self.zxid) {
            (HEAD, None) => self.head(&mut fields)?,
            (ACL, Some(_)) => self.acl(&mut fields)?,
            (NODE, Some(zxid)) => self.node(&mut fields, zxid)?,
            (SESSION, Some(_)) => self.session(&mut fields)?,
            (SETS, Some(_)) if self.state.counts_child_sets() => self.child_sets(&mut fields)?,
            (END, Some(_)) => self.read_end(&mut fields)?,
            (HEAD..=END, _) => return Err("head record is missing or duplicated"),
            _ => return Err("unknown record type"),
        }
        fields.end()
    }

    fn head(&mut self, fields: &mut RecordFields<'_>) -> LoadResult<()> {
        self.state.view.root.child_sets.is_counting = match fields.u16()? {
            VERSION => false,
            VERSION_WITH_SETS => true,
            _ => return Err("unsupported snapshot version"),
        };
        self.zxid = Some(fields.zxid()?);
        Ok(())
    }

    fn acl(&mut self, fields: &mut RecordFields<'_>) -> LoadResult<()> {
        let id = fields.u32()?;
        let count = fields.u32()?;
        if id >= SLOTS_MAX || count as usize > fields.0.len() / 12 {
            return Err("ACL id or entry count is out of range");
        }
        let mut list = Vec::with_capacity(count as usize);
        for _ in 0..count {
            let perms = fields.u32()? as i32;
            let scheme_len = fields.u32()?;
            let id_len = fields.u32()?;
            list.push(Acl {
                perms,
                scheme: fields.text(scheme_len)?.into(),
                id: fields.text(id_len)?.into(),
            });
        }
        let TreeState { acls, view, .. } = &mut self.state;
        let defined = acls.define(&mut view.acls, AclId(id), list);
        if defined.is_some_and(|defined| self.acl_ids.insert(id, defined).is_none()) {
            Ok(())
        } else {
            Err("duplicate ACL")
        }
    }

    fn node(&mut self, fields: &mut RecordFields<'_>, zxid: Zxid) -> LoadResult<()> {
        let slot = fields.u32()?;
        let parent = fields.u32()?;
        let czxid = fields.zxid()?;
        let mzxid = fields.zxid()?;
        let pzxid = fields.zxid()?;
        let ctime_ms = fields.u64()? as i64;
        let mtime_ms = fields.u64()? as i64;
        let owner = fields.u64()? as i64;
        let version = fields.u32()? as i32;
        let aversion = fields.u32()? as i32;
        let creates = fields.u32()?;
        let acl = fields.u32()?;
        let data_len = fields.u32()?;
        let name_len = fields.u32()?;
        let name = fields.text(name_len)?;
        let data = if data_len == NULL {
            None
        } else {
            Some(fields.bytes(data_len as usize)?)
        };
        if slot >= SLOTS_MAX || parent >= SLOTS_MAX {
            return Err("node slot is out of range");
        }
        if (slot == ROOT) != name.is_empty()
            || (slot == ROOT) != (slot == parent)
            || path::last_slash(name.as_bytes()).is_some()
        {
            return Err("invalid node name");
        }
        let Some(&acl) = self
            .acl_ids
            .get(&acl)
            .filter(|_| czxid.max(mzxid).max(pzxid) <= zxid)
        else {
            return Err("node refers to an unknown ACL or a zxid after the snapshot");
        };
        self.state.acls.add_ref(acl);
        let [czxid, mzxid, pzxid] = [czxid, mzxid, pzxid].map(|zxid| zxid.min(self.until));
        let parent = self.nodes.number_of(&mut self.state, parent);
        let mut stored = NodeHeader {
            mzxid,
            mtime_ms,
            version,
            aversion,
            owner,
            ..NodeHeader::of(czxid, ctime_ms, acl.0, parent)
        };
        if slot == ROOT || creates != 0 {
            stored.number = self.nodes.claim_number(&mut self.state, slot)?;
        }
        let (heap, root) = self.state.parts();
        if stored.number == NONE && (owner != 0 || pzxid != czxid) {
            stored.number = root.nodes.add_record(heap, HeapHandle::NONE, &stored);
        }
        let node = NodeBlock::store(heap, &stored, name, data);
        if stored.number != NONE {
            let stat = ChildStat {
                pzxid,
                creates,
                count: 0,
            };
            root.nodes.change_record(heap, stored.number, |record| {
                record.node = node;
                record.parent = parent;
                record.children = ChildList::new(Default::default(), stat);
            });
        }
        self.nodes.push(slot, parent, node);
        self.last_parent =
            Some(stored.number).filter(|number| *number != NONE && !is_session(owner));
        Ok(())
    }

    fn child_sets(&mut self, fields: &mut RecordFields<'_>) -> LoadResult<()> {
        let parent = self
            .last_parent
            .take()
            .ok_or("count of sets follows no parent")?;
        let (heap, root) = self.state.parts();
        root.child_sets.add(heap, parent, fields.u32()?);
        Ok(())
    }

    fn session(&mut self, fields: &mut RecordFields<'_>) -> LoadResult<()> {
        let id = fields.u64()? as i64;
        let timeout_ms = fields.u32()? as i32;
        let password = fields.array()?;
        let conn = fields.u64()?;
        let sequence = fields.u32()?;
        let boot = fields.u32()?;
        let owner = Origin {
            conn,
            sequence,
            boot,
            server: fields.u16()?,
            shard: fields.u16()?,
        };
        if !is_session(id) || self.state.session(id).is_some() {
            return Err("session id is invalid or duplicated");
        }
        let (heap, root) = self.state.parts();
        root.sessions
            .put(heap, id, &SessionRecord::new(timeout_ms, password, owner));
        Ok(())
    }

    fn read_end(&mut self, fields: &mut RecordFields<'_>) -> LoadResult<()> {
        let nodes = fields.u64()?;
        let sessions = fields.u64()?;
        let [has_digest] = fields.array()?;
        let digest = u128::from_le_bytes(fields.array()?);
        self.end = Some(EndRecord {
            nodes,
            sessions,
            digest: (has_digest != 0).then_some(digest),
        });
        Ok(())
    }

    /// Links and indexes all nodes, and returns the state at the snapshot's zxid.
    pub fn finish(self) -> Result<TreeState, SnapshotLoadError> {
        self.finish_on(run_in_order)
    }

    /// Like [`SnapshotLoader::finish`], with the work divided into jobs for `run_all`.
    pub fn finish_on(mut self, mut run_all: JobRunner) -> Result<TreeState, SnapshotLoadError> {
        if let Some(bad) = self.error {
            return Err(bad);
        }
        self.complete(&mut run_all)
            .map_err(|what| SnapshotLoadError {
                offset: self.offset,
                what,
            })?;
        Ok(self.state)
    }

    fn complete(&mut self, run_all: &mut dyn FnMut(Vec<LoadJob<'_>>)) -> LoadResult<()> {
        let (Some(zxid), Some(end)) = (self.zxid, self.end.take()) else {
            return Err("end record is missing");
        };
        if self.nodes.len() as u64 != end.nodes || self.state.session_count() as u64 != end.sessions
        {
            return Err("node or session count does not match the end record");
        }
        std::mem::take(&mut self.nodes).link(&mut self.state, run_all)?;
        if ["/zookeeper", "/zookeeper/quota", path::CONFIG]
            .iter()
            .any(|path| self.state.locate_existing(path).is_none())
        {
            return Err("a system node is missing");
        }
        if !self.state.acls.all_used() {
            return Err("ACL is not used by any node");
        }
        self.state.settle();
        let sessions = self.state.sessions().fold(0u128, |sum, (id, session)| {
            sum.wrapping_add(digest::session_item(id, &session))
        });
        self.state.digest_with(|sum| sum.wrapping_add(sessions));
        if zxid <= self.until
            && self
                .state
                .digest()
                .is_some_and(|sum| end.digest.is_some_and(|written| written != sum))
        {
            return Err("digest mismatch");
        }
        self.state.view.root.applied = zxid;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::{NodeRecord, encode_acl, encode_end, encode_head};

    /// Loads the system nodes. The ACL of the nth node has the nth id, and n as its permissions.
    fn load(acl_ids: [u32; 4]) -> LoadResult<TreeState> {
        let mut records = Vec::new();
        let zxid = Zxid::ZERO;
        encode_head(&mut records, zxid);
        for (slot, ((parent, name), acl)) in (0..).zip(
            [(0, ""), (0, "zookeeper"), (1, "quota"), (1, "config")]
                .into_iter()
                .zip(acl_ids),
        ) {
            encode_acl(
                &mut records,
                AclId(acl),
                &[Acl {
                    perms: slot as i32,
                    scheme: "world".into(),
                    id: "anyone".into(),
                }],
            );
            let czxid = zxid;
            let mzxid = zxid;
            let pzxid = zxid;
            let ctime_ms = 0;
            let mtime_ms = 0;
            let owner = 0;
            let version = 0;
            let aversion = 0;
            let creates = 0;
            let data = None;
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
        encode_end(&mut records, 4, 0, None);
        let mut loader = SnapshotLoader::new(true);
        loader.push(&records);
        loader.finish().map_err(|error| error.what)
    }

    #[test]
    fn a_high_acl_id_is_replaced_and_each_node_keeps_its_acl() {
        let state = load([SLOTS_MAX - 1, 1, 900, 1 << 30]).unwrap();
        let ids = ["/", "/zookeeper", "/zookeeper/quota", path::CONFIG]
            .map(|path| state.find(path).unwrap().acl_id());
        assert_eq!(
            (ids.map(|id| id.0), ids.map(|id| state.acl(id)[0].perms)),
            ([1, 2, 900, 3], [0, 1, 2, 3])
        );
        assert_eq!(state.scrub(), Ok(()));
    }

    #[test]
    fn an_acl_id_is_defined_once() {
        for ids in [
            [1, 2, 3, 1],
            [1 << 30, 2, 3, 1 << 30],
            [1, 2, 3, AclId::OPEN.0],
        ] {
            assert_eq!(load(ids).err(), Some("duplicate ACL"), "{ids:?}");
        }
    }
}
