//! The last ACLs of deleted nodes, which the tree no longer has but which still decide whether a
//! consumer sees their earlier changes.
//!
//! Only a *protected* deletion needs an entry: the node's last ACL is not the open one, and the
//! node has had a setACL or a child. For any other node, the ACL that each change carries says the
//! same. When the index is full, it drops its oldest entries, and a reader that is behind them
//! finds those deletions for itself (`look_ahead`).

use super::batch::{ChangeBatch, ChangeId, acl_bytes};
use falconer_wire::record::Acl;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Memory for an entry, without its path and ACL.
const ENTRY_BYTES: usize = 256;

struct DeletedNode {
    deletion: ChangeId,
    czxid: Zxid,
    acl: Arc<[Acl]>,
}

#[derive(Default)]
pub(crate) struct DeletedAcls {
    /// The nodes that have had each path, oldest first.
    by_path: BTreeMap<Arc<str>, VecDeque<DeletedNode>>,
    by_deletion: BTreeMap<ChangeId, Arc<str>>,
    bytes: usize,
    /// The zxid of the newest entry that was dropped.
    complete_after: Zxid,
    /// A restore deletes every node without naming any.
    restores: BTreeSet<Zxid>,
}

impl DeletedAcls {
    /// Batches may be added in any order, and more than once.
    pub(super) fn add(&mut self, batch: &ChangeBatch, bytes_max: usize) {
        self.restores
            .extend(batch.is_restore.then_some(batch.end.zxid));
        for &(number, czxid) in &batch.protected {
            let change = &batch.changes[number as usize];
            let deletion = change.id();
            let path = Arc::<str>::from(batch.path(change));
            let Some(acl) = batch
                .acl(change.acl)
                .filter(|_| !self.by_deletion.contains_key(&deletion))
            else {
                continue;
            };
            self.bytes += ENTRY_BYTES + path.len() + acl_bytes(acl);
            self.by_deletion.insert(deletion, path.clone());
            let nodes = self
                .by_path
                .entry(path)
                .or_insert_with(|| VecDeque::with_capacity(1));
            nodes.insert(
                nodes.partition_point(|node| node.deletion < deletion),
                DeletedNode {
                    deletion,
                    czxid,
                    acl: acl.clone(),
                },
            );
            while self.bytes > bytes_max {
                self.drop_oldest();
            }
        }
    }

    fn drop_oldest(&mut self) {
        let (deletion, path) = self
            .by_deletion
            .pop_first()
            .expect("only entries take memory");
        let nodes = self
            .by_path
            .get_mut(&path)
            .expect("both maps have every entry");
        let node = nodes.pop_front().expect("both maps have every entry");
        if nodes.is_empty() {
            self.by_path.remove(&path);
        }
        self.bytes -= ENTRY_BYTES + path.len() + acl_bytes(&node.acl);
        self.complete_after = self.complete_after.max(deletion.zxid);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_path.is_empty()
    }

    /// Returns the zxid after which no entry has been dropped.
    pub(super) fn complete_after(&self) -> Zxid {
        self.complete_after
    }

    pub(super) fn restore_after(&self, zxid: Zxid) -> Option<Zxid> {
        self.restores.iter().copied().find(|at| *at > zxid)
    }

    /// Returns the last ACL of the node that had `path` at the change `at`, if a protected deletion
    /// has removed it by zxid `now`.
    pub(super) fn last_acl(&self, path: &str, at: ChangeId, now: Zxid) -> Option<&[Acl]> {
        let nodes = self.by_path.get(path)?;
        let node = nodes.get(nodes.partition_point(|node| node.deletion < at))?;
        (node.czxid <= at.zxid && node.deletion.zxid <= now).then_some(&node.acl)
    }
}
