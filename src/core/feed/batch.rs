//! The node changes of one committed batch, encoded once for all consumers, with the ACLs that decide which of them sees each.

use super::feed_position;
use crate::tree::owner::NodeOwner;
use crate::tree::replacement::PARTS;
use crate::tree::{AclId, ApplyOptions, ApplyOutput, ChangeKind, OpResult, TreeState, TreeView, path};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::feed::{FeedChange, FeedChangeKind, FeedPosition};
use falconer_wire::jute::{JuteReader, Malformed, write_bool, write_buffer, write_i32, write_i64, write_string};
use falconer_wire::record::{Acl, Stat};
use falconer_wire::text;
use falconer_wire::txn::{ArchivedChange, ArchivedOp, ArchivedTxn, Origin};
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Offset of the path in an encoded [`FeedChange`].
const PATH_AT: usize = 5;

/// The changes of one batch. A batch without changes has one too, so that a sequence of them shows that nothing is missing.
#[derive(Default, PartialEq, Debug)]
pub(crate) struct ChangeBatch {
    /// The end of the previous batch.
    pub start: FeedPosition,
    pub first_zxid: Zxid,
    pub end: FeedPosition,
    /// The batch replaced the whole tree.
    pub is_restore: bool,
    pub changes: Vec<RecordedChange>,
    /// The session and zxid of each delivery mark: see `watermarks`.
    pub marks: Vec<(i64, Zxid)>,
    encoded: Vec<u8>,
    acls: Vec<Arc<[Acl]>>,
    acl_bytes: usize,
}

/// One change in a [`ChangeBatch`].
#[derive(PartialEq, Debug)]
pub(crate) struct RecordedChange {
    pub zxid: Zxid,
    pub time_ms: i64,
    pub kind: FeedChangeKind,
    /// The node's ACL after the change, or its last one if it was deleted.
    pub acl: AclIndex,
    /// The previous ACL if the change set the ACL, and otherwise the parent's.
    pub other_acl: AclIndex,
    path_bytes: u32,
    encoded: Range<usize>,
}

/// Identifies an ACL within its batch. 0 is the open ACL.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct AclIndex(u32);

impl ChangeBatch {
    /// Creates the record of `batch`, which follows zxid `after`, without any changes.
    pub fn empty(batch: &Batch, after: Zxid) -> ChangeBatch {
        let header = batch.header();
        let start = feed_position(header.cluster, LogPosition { zxid: after, chain: header.prev_chain });
        ChangeBatch { start, first_zxid: header.first_zxid, end: feed_position(header.cluster, batch.position()), ..ChangeBatch::default() }
    }

    /// Creates the record of a batch that has replaced the tree, unless `result` is an error.
    pub fn replacement(batch: &Batch, after: Zxid, result: OpResult) -> ChangeBatch {
        ChangeBatch { is_restore: result == OpResult::Checked, ..ChangeBatch::empty(batch, after) }
    }

    /// Returns the change as it is sent to consumers.
    pub fn encoded(&self, change: &RecordedChange) -> &[u8] {
        &self.encoded[change.encoded.clone()]
    }

    pub fn path(&self, change: &RecordedChange) -> &str {
        text::of(&self.encoded(change)[PATH_AT..][..change.path_bytes as usize]).expect("paths are UTF-8")
    }

    /// Returns `None` for the open ACL.
    pub fn acl(&self, index: AclIndex) -> Option<&Arc<[Acl]>> {
        self.acls.get(index.0.checked_sub(1)? as usize)
    }

    /// Returns the memory that the batch retains. ACLs count, because the tree may have dropped them.
    pub fn memory_bytes(&self) -> usize {
        let lists = self.changes.capacity() * size_of::<RecordedChange>() + self.marks.capacity() * size_of::<(i64, Zxid)>();
        size_of::<ChangeBatch>() + lists + self.encoded.capacity() + self.acl_bytes
    }

    fn add_acl(&mut self, acl: Arc<[Acl]>) -> AclIndex {
        self.acl_bytes += acl.iter().map(|entry| size_of::<Acl>() + entry.scheme.len() + entry.id.len()).sum::<usize>();
        self.acls.push(acl);
        AclIndex(self.acls.len() as u32)
    }

    /// Appends the batch in the format of the archive's temporary files, which only the same process reads.
    pub(super) fn store(&self, out: &mut Vec<u8>) {
        let fields = [self.end.cluster, self.start.zxid.0, self.start.chain, self.first_zxid.0, self.end.zxid.0, self.end.chain];
        fields.into_iter().for_each(|field| write_i64(out, field as i64));
        write_bool(out, self.is_restore);
        write_i32(out, self.acls.len() as i32);
        for acl in &self.acls {
            write_i32(out, acl.len() as i32);
            for entry in acl.iter() {
                write_i32(out, entry.perms);
                write_string(out, &entry.scheme);
                write_string(out, &entry.id);
            }
        }
        write_i32(out, self.changes.len() as i32);
        for change in &self.changes {
            write_i64(out, change.zxid.into());
            write_i64(out, change.time_ms);
            write_i32(out, change.acl.0 as i32);
            write_i32(out, change.other_acl.0 as i32);
            write_buffer(out, Some(self.encoded(change)));
        }
    }

    /// Reverses [`ChangeBatch::store`], which omits the marks.
    pub(super) fn load(r: &mut JuteReader<'_>) -> Result<ChangeBatch, Malformed> {
        let cluster = r.i64()? as u64;
        let position = |r: &mut JuteReader<'_>| Ok::<_, Malformed>(FeedPosition { cluster, zxid: r.i64()?.into(), chain: r.i64()? as u64 });
        let (start, first_zxid, end, is_restore) = (position(r)?, Zxid::from(r.i64()?), position(r)?, r.bool()?);
        let mut batch = ChangeBatch { start, first_zxid, end, is_restore, ..ChangeBatch::default() };
        for _ in 0..r.i32()? {
            let count = r.i32()?;
            let entry = |_| Ok(Acl { perms: r.i32()?, scheme: r.utf8()?.into(), id: r.utf8()?.into() });
            batch.add_acl((0..count).map(entry).collect::<Result<_, Malformed>>()?);
        }
        for _ in 0..r.i32()? {
            let (zxid, time_ms, acl, other_acl) = (Zxid::from(r.i64()?), r.i64()?, AclIndex(r.i32()? as u32), AclIndex(r.i32()? as u32));
            let bytes = r.buffer()?.ok_or(Malformed)?;
            let FeedChange { kind, path, .. } = FeedChange::decode(&mut JuteReader::new(bytes))?;
            let encoded = batch.encoded.len()..batch.encoded.len() + bytes.len();
            batch.encoded.extend_from_slice(bytes);
            batch.changes.push(RecordedChange { zxid, time_ms, kind, acl, other_acl, path_bytes: path.len() as u32, encoded });
        }
        Ok(batch)
    }
}

/// Builds a [`ChangeBatch`] while its transactions are applied.
pub(crate) struct ChangeRecorder {
    batch: ChangeBatch,
    /// The batch's ACLs by address. The batch holds them, so no address is reused.
    acl_indexes: BTreeMap<usize, AclIndex>,
    /// The ACL before the current transaction of each node whose ACL it sets.
    previous_acls: Vec<(Box<str>, AclIndex)>,
}

impl ChangeRecorder {
    /// `tree`: the state before the batch.
    pub fn new(tree: &TreeView, batch: &Batch) -> ChangeRecorder {
        let mut changes = ChangeBatch::empty(batch, tree.applied());
        changes.changes.reserve_exact(batch.header().count as usize);
        changes.encoded.reserve_exact(batch.bytes().len());
        ChangeRecorder { batch: changes, acl_indexes: BTreeMap::new(), previous_acls: Vec::new() }
    }

    /// Applies the next transaction of the batch and records its changes. Fills `applied` with both results and paths.
    pub fn apply<'t>(&mut self, tree: &mut TreeState, txn: &'t ArchivedTxn<'t>, applied: &mut ApplyOutput<'t>) {
        self.before_txn(tree, txn);
        tree.apply(txn, applied, ApplyOptions { results: true, paths: true });
        self.after_txn(tree, txn, applied);
    }

    fn before_txn(&mut self, tree: &TreeView, txn: &ArchivedTxn<'_>) {
        for change in changes_of(txn) {
            if let ArchivedChange::SetAcl { path, .. } = change
                && let Some(node) = tree.find(path)
            {
                let acl = self.index_of(tree, node.acl_id());
                self.previous_acls.push((Box::from(&**path), acl));
            }
        }
    }

    fn after_txn(&mut self, tree: &TreeView, txn: &ArchivedTxn<'_>, applied: &ApplyOutput<'_>) {
        let current = |path: &str| tree.find(path).map(|node| (node.data(), node.stat()));
        // A multi may change a node again, so the tree does not show the result of each change.
        let mut written = changes_of(txn).iter().zip(&applied.results).filter_map(|(change, result)| written_by(txn, change, result));
        for change in &applied.changes {
            let (kind, node) = match change.kind {
                ChangeKind::Created => (FeedChangeKind::Created, written.next()),
                // A reconfiguration sets data without being a setData.
                ChangeKind::DataChanged => (FeedChangeKind::DataChanged, written.next().or_else(|| current(&change.path))),
                ChangeKind::Deleted => (FeedChangeKind::Deleted, None),
            };
            let acls = (self.index_of(tree, change.acl), self.index_of(tree, change.parent_acl));
            self.push(txn, kind, &change.path, node, acls);
        }
        for (path, previous) in std::mem::take(&mut self.previous_acls) {
            if let Some(node) = tree.find(&path) {
                let acls = (self.index_of(tree, node.acl_id()), previous);
                self.push(txn, FeedChangeKind::AclChanged, &path, Some((node.data(), node.stat())), acls);
            }
        }
        match &txn.op {
            ArchivedOp::Replace => self.batch.is_restore = applied.results.first() == Some(&OpResult::Checked),
            ArchivedOp::Multi(changes) if changes.is_empty() && txn.origin.sequence == Origin::NO_REQUEST => {
                self.batch.marks.push((txn.session.to_native(), txn.zxid.to_native()));
            }
            _ => {}
        }
    }

    pub fn finish(self) -> ChangeBatch {
        self.batch
    }

    fn index_of(&mut self, tree: &TreeView, id: AclId) -> AclIndex {
        let Some(acl) = tree.closed_acl(id) else { return AclIndex(0) };
        *self.acl_indexes.entry(acl.as_ptr() as usize).or_insert_with(|| self.batch.add_acl(acl))
    }

    fn push(&mut self, txn: &ArchivedTxn<'_>, kind: FeedChangeKind, path: &str, node: Option<NodeState<'_>>, acls: (AclIndex, AclIndex)) {
        // A backup that is staged for a restore holds the data of every node, whatever its ACL.
        if path::is_within(path, PARTS) {
            return;
        }
        let ChangeBatch { encoded, changes, .. } = &mut self.batch;
        let (start, (data, stat)) = (encoded.len(), node.unzip());
        FeedChange { kind, path, data: data.flatten(), stat }.encode(encoded);
        let (zxid, time_ms, (acl, other_acl)) = (txn.zxid.to_native(), txn.time_ms.to_native(), acls);
        changes.push(RecordedChange { zxid, time_ms, kind, acl, other_acl, path_bytes: path.len() as u32, encoded: start..encoded.len() });
    }
}

/// A node's data and Stat.
type NodeState<'a> = (Option<&'a [u8]>, Stat);

fn changes_of<'a, 't>(txn: &'a ArchivedTxn<'t>) -> &'a [ArchivedChange<'t>] {
    match &txn.op {
        ArchivedOp::Change(change) => std::slice::from_ref(change),
        ArchivedOp::Multi(changes) => changes.as_slice(),
        _ => &[],
    }
}

/// Returns the node immediately after a successful create or setData.
fn written_by<'a>(txn: &ArchivedTxn<'_>, change: &'a ArchivedChange<'_>, result: &OpResult) -> Option<NodeState<'a>> {
    match (change, result) {
        (ArchivedChange::Create { data, owner, .. }, OpResult::Created { .. }) => {
            let (data, zxid, time_ms) = (data.as_ref().map(|data| &**data), i64::from(txn.zxid.to_native()), txn.time_ms.to_native());
            let ephemeral_owner = if let NodeOwner::Session(id) = NodeOwner::of(owner.to_native()) { id } else { 0 };
            let data_length = data.map_or(0, <[u8]>::len) as i32;
            let created = Stat { czxid: zxid, mzxid: zxid, pzxid: zxid, ctime: time_ms, mtime: time_ms, ..Stat::default() };
            Some((data, Stat { ephemeral_owner, data_length, ..created }))
        }
        (ArchivedChange::SetData { data, .. }, OpResult::DataSet { stat }) => Some((data.as_ref().map(|data| &**data), *stat)),
        _ => None,
    }
}
