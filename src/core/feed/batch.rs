//! The node changes of one committed batch, encoded once for all consumers, with the ACLs that the
//! nodes had at the time.

use super::feed_position;
use falconer_tree::{OpResult, TreeView};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::feed::{FeedChange, FeedChangeKind, FeedPosition};
use falconer_wire::jute::{
    JuteReader, Malformed, write_bool, write_buffer, write_i32, write_i64, write_string,
};
use falconer_wire::limits::BLOCK_BYTES;
use falconer_wire::record::{Acl, Stat};
use falconer_wire::text;
use falconer_wire::txn::ArchivedTxn;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Offset of the path in an encoded [`FeedChange`].
const PATH_AT: usize = 5;
/// Size of a [`RecordedChange`] in the change files.
const STORED_CHANGE_BYTES: usize = 32;
/// Approximate memory of a batch without changes. It decides what a buffer holds, so the results of
/// simulator plans would change if it followed the size of the struct.
const BATCH_BYTES: usize = 192;
/// The data that accompanies a setACL is never left out if it is shorter than this.
pub(super) const SHARED_DATA_BYTES_MIN: usize = 512;

/// A node's data and Stat.
pub(super) type NodeState<'a> = (Option<&'a [u8]>, Stat);

/// The changes of one batch. A batch without changes has one too, so that a sequence of them shows
/// that nothing is missing.
#[derive(Default, PartialEq, Debug)]
pub(crate) struct ChangeBatch {
    /// The end of the previous batch.
    pub start: FeedPosition,
    pub first_zxid: Zxid,
    pub end: FeedPosition,
    /// The batch replaced the whole tree.
    pub is_restore: bool,
    /// Not kept in the change files.
    pub has_feed_mark: bool,
    pub changes: Vec<RecordedChange>,
    /// The session and zxid of each delivery mark: see `watermarks`.
    pub marks: Vec<(i64, Zxid)>,
    /// The number of each protected deletion, with the node's czxid: see `deleted`.
    pub(super) protected: Vec<(u32, Zxid)>,
    /// Each change as it is sent, preceded by the node's previous data and Stat if they were
    /// recorded.
    encoded: Vec<u8>,
    /// By number, the changes that have an allocation of their own and an empty range of `encoded`:
    /// see [`ChangeBatch::push_detached_deletion`].
    detached: BTreeMap<u32, Arc<[u8]>>,
    detached_bytes: usize,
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
    /// The change's index in its batch.
    number: u32,
    path_bytes: u32,
    previous_bytes: u32,
    encoded: Range<usize>,
}

/// Orders all changes of a history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ChangeId {
    pub zxid: Zxid,
    number: u32,
}

impl RecordedChange {
    pub(super) fn id(&self) -> ChangeId {
        ChangeId {
            zxid: self.zxid,
            number: self.number,
        }
    }
}

/// Identifies an ACL within its batch.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct AclIndex(u32);

impl AclIndex {
    pub(super) const OPEN: AclIndex = AclIndex(0);

    pub(super) fn is_open(self) -> bool {
        self == AclIndex::OPEN
    }
}

pub(super) fn acl_bytes(acl: &[Acl]) -> usize {
    acl.iter()
        .map(|entry| size_of::<Acl>() + entry.scheme.len() + entry.id.len())
        .sum()
}

impl ChangeBatch {
    /// Creates a record without a batch, which only states that the history has reached `position`.
    pub(super) fn at(position: FeedPosition) -> ChangeBatch {
        ChangeBatch {
            start: position,
            end: position,
            ..ChangeBatch::default()
        }
    }

    /// Creates a record with memory for a batch of about this size.
    pub(super) fn with_capacity(txns: usize, batch_bytes: usize) -> ChangeBatch {
        ChangeBatch {
            changes: Vec::with_capacity(txns),
            encoded: Vec::with_capacity(2 * batch_bytes),
            ..ChangeBatch::default()
        }
    }

    /// Makes room for the new and the previous values of a batch that is larger than expected.
    pub(super) fn reserve(&mut self, batch_bytes: usize) {
        if self.encoded.capacity() < 2 * batch_bytes {
            // The paths and Stats take the extra block.
            self.encoded.reserve(2 * batch_bytes + BLOCK_BYTES);
        }
    }

    /// Frees the memory of an estimate that was far too large. It would count towards the feed's limit.
    pub(super) fn trim(&mut self, batch_bytes: usize) {
        if self.encoded.capacity() > 4 * batch_bytes {
            self.encoded.shrink_to(2 * batch_bytes);
        }
        if self.changes.capacity() > 2 * self.changes.len() {
            self.changes.shrink_to_fit();
        }
    }

    /// Makes this the record of `batch`, which follows zxid `after`.
    pub(super) fn of_batch(self, batch: &Batch, after: Zxid) -> ChangeBatch {
        let header = batch.header();
        let start = LogPosition {
            zxid: after,
            chain: header.prev_chain,
        };
        ChangeBatch {
            start: feed_position(header.cluster, start),
            first_zxid: header.first_zxid,
            end: feed_position(header.cluster, batch.position()),
            ..self
        }
    }

    /// Creates the record of a batch that has replaced the tree, unless `result` is an error.
    pub(crate) fn replacement(batch: &Batch, after: Zxid, result: OpResult) -> ChangeBatch {
        let record = ChangeBatch {
            is_restore: result == OpResult::Checked,
            ..ChangeBatch::default()
        };
        record.of_batch(batch, after)
    }

    /// Returns the position before the transaction `zxid` of this batch.
    pub(crate) fn position_before(&self, zxid: Zxid) -> FeedPosition {
        if zxid == self.first_zxid {
            self.start
        } else {
            FeedPosition {
                zxid: zxid.previous(),
                ..self.end
            }
        }
    }

    /// Returns the change as it is sent to consumers.
    #[inline]
    pub(crate) fn encoded(&self, change: &RecordedChange) -> &[u8] {
        if change.encoded.is_empty() {
            return &self.detached[&change.number];
        }
        &self.encoded[change.encoded.clone()]
    }

    pub(crate) fn decoded(&self, change: &RecordedChange) -> FeedChange<'_> {
        FeedChange::decode(&mut JuteReader::new(self.encoded(change)))
            .expect("this server has encoded the change")
    }

    /// Returns the node as it was before the change, if that was recorded.
    pub(crate) fn previous(&self, change: &RecordedChange) -> Option<FeedChange<'_>> {
        let r = &mut JuteReader::new(
            &self.encoded
                [change.encoded.start - change.previous_bytes as usize..change.encoded.start],
        );
        Some(FeedChange {
            kind: FeedChangeKind::Existing,
            path: self.path(change),
            data: r.buffer().ok()?,
            stat: Stat::decode(r).ok(),
        })
    }

    /// Returns whether the node's data has been left out to save memory.
    #[inline]
    pub(crate) fn lacks_data(&self, change: &RecordedChange) -> bool {
        change.kind == FeedChangeKind::AclChanged
            && matches!(self.decoded(change), FeedChange { data: None, stat: Some(stat), .. } if stat.data_length > 0)
    }

    /// Returns a change that [lacks its data](ChangeBatch::lacks_data) with that data, if `tree` or
    /// an earlier change of the batch has it.
    pub(crate) fn completed<'a>(
        &'a self,
        change: &RecordedChange,
        tree: &'a TreeView,
    ) -> Option<FeedChange<'a>> {
        let own = self.decoded(change);
        let version = |stat: Stat| (stat.mzxid, stat.version);
        let is_same_version = |stat: Option<Stat>| stat.map(version) == own.stat.map(version);
        let in_batch = || {
            let earlier = self.changes[..change.number as usize]
                .iter()
                .filter(|earlier| self.path(earlier) == own.path);
            earlier
                .map(|earlier| self.decoded(earlier))
                .rfind(|earlier| earlier.data.is_some() && is_same_version(earlier.stat))?
                .data
        };
        let in_tree = tree
            .find(own.path)
            .filter(|node| is_same_version(Some(node.stat())))
            .and_then(|node| node.data());
        Some(FeedChange {
            data: Some(in_tree.or_else(in_batch)?),
            ..own
        })
    }

    /// Returns the batch without what was copied from the tree: previous values, and large data
    /// that accompanies a setACL.
    pub(super) fn without_copies(&self) -> ChangeBatch {
        let mut encoded = Vec::new();
        let mut shorten = |change: &RecordedChange| {
            let start = encoded.len();
            let own = self.decoded(change);
            let is_needed = |data: &&[u8]| {
                change.kind != FeedChangeKind::AclChanged || data.len() < SHARED_DATA_BYTES_MIN
            };
            if !self.detached.contains_key(&change.number) {
                let data = own.data.filter(is_needed);
                FeedChange { data, ..own }.encode(&mut encoded);
            }
            RecordedChange {
                previous_bytes: 0,
                encoded: start..encoded.len(),
                ..*change
            }
        };
        let changes = self.changes.iter().map(&mut shorten).collect();
        encoded.shrink_to_fit();
        ChangeBatch {
            changes,
            encoded,
            detached: self.detached.clone(),
            marks: self.marks.clone(),
            protected: self.protected.clone(),
            acls: self.acls.clone(),
            ..*self
        }
    }

    #[inline]
    pub(crate) fn path(&self, change: &RecordedChange) -> &str {
        text::of(&self.encoded(change)[PATH_AT..][..change.path_bytes as usize])
            .expect("paths are UTF-8")
    }

    /// Returns `None` for the open ACL.
    pub(crate) fn acl(&self, index: AclIndex) -> Option<&Arc<[Acl]>> {
        self.acls.get(index.0.checked_sub(1)? as usize)
    }

    /// Returns the memory that the batch retains. ACLs count, because the tree may have dropped
    /// them.
    pub(crate) fn memory_bytes(&self) -> usize {
        let pairs = (self.marks.capacity() + self.protected.capacity()) * size_of::<(i64, Zxid)>();
        BATCH_BYTES
            + self.changes.capacity() * size_of::<RecordedChange>()
            + pairs
            + self.encoded.capacity()
            + self.detached_bytes
            + self.acl_bytes
    }

    pub(super) fn add_acl(&mut self, acl: Arc<[Acl]>) -> AclIndex {
        self.acl_bytes += acl_bytes(&acl);
        self.acls.push(acl);
        AclIndex(self.acls.len() as u32)
    }

    /// Adds the node as it was before the next change.
    #[inline]
    pub(super) fn push_previous(&mut self, (data, stat): NodeState<'_>) {
        write_buffer(&mut self.encoded, data);
        stat.encode(&mut self.encoded);
    }

    /// Reverses [`ChangeBatch::push_previous`], for a change that did not happen.
    pub(super) fn discard_previous(&mut self) {
        self.encoded.truncate(self.changes_end());
    }

    fn changes_end(&self) -> usize {
        self.changes.last().map_or(0, |last| last.encoded.end)
    }

    /// Adds a change of `txn`, with the node after it.
    #[inline]
    pub(super) fn push(
        &mut self,
        txn: &ArchivedTxn<'_>,
        kind: FeedChangeKind,
        path: &str,
        node: Option<NodeState<'_>>,
        acls: (AclIndex, AclIndex),
    ) {
        let start = self.encoded.len();
        let (data, stat) = node.unzip();
        FeedChange {
            kind,
            path,
            data: data.flatten(),
            stat,
        }
        .encode(&mut self.encoded);
        self.push_encoded(txn, kind, path, start, acls);
    }

    /// Adds a deletion without encoding it, and returns its number. The caller must pass its path
    /// to [`ChangeBatch::complete_deletion`] before anything reads the batch.
    pub(super) fn push_detached_deletion(
        &mut self,
        txn: &ArchivedTxn<'_>,
        path: &str,
        acls: (AclIndex, AclIndex),
    ) -> u32 {
        self.push_encoded(txn, FeedChangeKind::Deleted, path, self.encoded.len(), acls);
        self.changes.len() as u32 - 1
    }

    /// Encodes a deletion into an allocation of about the size of its path. If the caller then
    /// frees the path, the next deletion reuses that memory.
    pub(super) fn complete_deletion(&mut self, number: u32, path: &str) {
        let mut encoded = Vec::with_capacity(PATH_AT + path.len());
        let deletion = FeedChange {
            kind: FeedChangeKind::Deleted,
            path,
            data: None,
            stat: None,
        };
        deletion.encode(&mut encoded);
        self.detached_bytes += encoded.len();
        self.detached.insert(number, encoded.into());
    }

    /// Adds the change that is encoded from `start` on.
    #[inline]
    fn push_encoded(
        &mut self,
        txn: &ArchivedTxn<'_>,
        kind: FeedChangeKind,
        path: &str,
        start: usize,
        (acl, other_acl): (AclIndex, AclIndex),
    ) {
        let encoded = start..self.encoded.len();
        let zxid = txn.zxid.to_native();
        let time_ms = txn.time_ms.to_native();
        let number = self.changes.len() as u32;
        let path_bytes = path.len() as u32;
        let previous_bytes = (start - self.changes_end()) as u32;
        self.changes.push(RecordedChange {
            zxid,
            time_ms,
            kind,
            acl,
            other_acl,
            number,
            path_bytes,
            previous_bytes,
            encoded,
        });
    }

    /// Returns a lower bound on the batch's size in the change files, without previous values.
    pub(super) fn stored_bytes_min(&self) -> u64 {
        let stored = |change| (STORED_CHANGE_BYTES + self.encoded(change).len()) as u64;
        self.changes.iter().map(stored).sum()
    }

    /// Appends the start of the batch in the format of the change files, and returns the parts
    /// that follow it.
    pub(super) fn store(&self, out: &mut Vec<u8>) -> Vec<&[u8]> {
        let fields = [
            self.end.cluster,
            self.start.zxid.0,
            self.start.chain,
            self.first_zxid.0,
            self.end.zxid.0,
            self.end.chain,
        ];
        out.extend_from_slice(fields.map(u64::to_be_bytes).as_flattened());
        write_bool(out, self.is_restore);
        write_i32(out, self.marks.len() as i32);
        for field in self
            .marks
            .iter()
            .flat_map(|(session, zxid)| [*session, (*zxid).into()])
        {
            write_i64(out, field);
        }
        write_i32(out, self.protected.len() as i32);
        for field in self
            .protected
            .iter()
            .flat_map(|(number, czxid)| [(*number).into(), (*czxid).into()])
        {
            write_i64(out, field);
        }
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
        out.reserve(self.changes.len() * STORED_CHANGE_BYTES);
        for change in &self.changes {
            out.extend_from_slice(
                [change.zxid.0, change.time_ms as u64]
                    .map(u64::to_be_bytes)
                    .as_flattened(),
            );
            let fields = [
                change.acl.0,
                change.other_acl.0,
                self.encoded(change).len() as u32,
                change.previous_bytes,
            ];
            out.extend_from_slice(fields.map(u32::to_be_bytes).as_flattened());
        }
        let mut parts = Vec::new();
        let mut start = 0;
        for (number, change) in &self.detached {
            let end = self.changes[*number as usize].encoded.start;
            parts.extend([&self.encoded[start..end], &change[..]]);
            start = end;
        }
        parts.push(&self.encoded[start..]);
        parts
    }

    /// Reverses [`ChangeBatch::store`]. Reads `r` to its end.
    pub(super) fn load(r: &mut JuteReader<'_>) -> Result<ChangeBatch, Malformed> {
        let cluster = r.i64()? as u64;
        let position = |r: &mut JuteReader<'_>| {
            Ok::<_, Malformed>(FeedPosition {
                cluster,
                zxid: r.i64()?.into(),
                chain: r.i64()? as u64,
            })
        };
        let start = position(r)?;
        let first_zxid = Zxid::from(r.i64()?);
        let end = position(r)?;
        let is_restore = r.bool()?;
        let mut batch = ChangeBatch {
            start,
            first_zxid,
            end,
            is_restore,
            ..ChangeBatch::default()
        };
        batch.marks = (0..r.i32()?)
            .map(|_| Ok((r.i64()?, r.i64()?.into())))
            .collect::<Result<_, Malformed>>()?;
        batch.protected = (0..r.i32()?)
            .map(|_| Ok((r.i64()? as u32, r.i64()?.into())))
            .collect::<Result<_, Malformed>>()?;
        for _ in 0..r.i32()? {
            let count = r.i32()?;
            let entry = |_| {
                Ok(Acl {
                    perms: r.i32()?,
                    scheme: r.utf8()?.into(),
                    id: r.utf8()?.into(),
                })
            };
            batch.add_acl((0..count).map(entry).collect::<Result<_, Malformed>>()?);
        }
        let count = r.vector(STORED_CHANGE_BYTES)?.ok_or(Malformed)?;
        let all = r
            .rest()
            .get(count * STORED_CHANGE_BYTES..)
            .ok_or(Malformed)?;
        let mut at = 0;
        for number in 0..count as u32 {
            let zxid = Zxid::from(r.i64()?);
            let time_ms = r.i64()?;
            let acl = AclIndex(r.i32()? as u32);
            let other_acl = AclIndex(r.i32()? as u32);
            let bytes = r.i32()? as u32 as usize;
            let previous_bytes = r.i32()? as u32;
            at += previous_bytes as usize;
            let encoded = at..at + bytes;
            let FeedChange { kind, path, .. } = FeedChange::decode(&mut JuteReader::new(
                all.get(encoded.clone()).ok_or(Malformed)?,
            ))?;
            let path_bytes = path.len() as u32;
            at = encoded.end;
            batch.changes.push(RecordedChange {
                zxid,
                time_ms,
                kind,
                acl,
                other_acl,
                number,
                path_bytes,
                previous_bytes,
                encoded,
            });
        }
        batch.encoded = all.to_vec();
        if at == all.len()
            && batch
                .protected
                .iter()
                .all(|(number, _)| (*number as usize) < count)
        {
            Ok(batch)
        } else {
            Err(Malformed)
        }
    }
}
