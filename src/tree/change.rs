//! One change as the tree applies it, and what applying reports.

use super::AclId;
use falconer_wire::code::Code;
use falconer_wire::record::{Acl, Stat, event};
use falconer_wire::txn::{ArchivedAclRef, ArchivedChange, ArchivedTxn};
use rkyv::option::ArchivedOption;
use rkyv::vec::ArchivedVec;

/// A [`falconer_wire::txn::Change`] that is borrowed from a batch or from a validated request.
#[derive(Clone, Copy)]
pub enum TreeChange<'a> {
    Create(NewNode<'a>),
    Delete {
        path: &'a str,
    },
    DeleteTree {
        path: &'a str,
    },
    SetData {
        path: &'a str,
        data: Option<&'a [u8]>,
        version: i32,
    },
    SetAcl {
        path: &'a str,
        acl: AclEntries<'a>,
        aversion: i32,
    },
    /// See [`falconer_wire::txn::Op::start_counting_sets`].
    StartCountingSets,
    /// A check, or a tolerant create or delete that has nothing to do.
    Nothing,
}

/// The fields of [`falconer_wire::txn::Change::Create`].
#[derive(Clone, Copy)]
pub struct NewNode<'a> {
    pub path: &'a str,
    pub data: Option<&'a [u8]>,
    pub acl: AclEntries<'a>,
    pub owner: i64,
    pub parent_creates: u32,
    pub with_stat: bool,
}

#[derive(Clone, Copy)]
pub enum AclEntries<'a> {
    Open,
    Archived(&'a [ArchivedAclRef<'a>]),
    Owned(&'a [Acl]),
}

impl<'a> AclEntries<'a> {
    #[inline]
    fn of(acl: &'a ArchivedOption<ArchivedVec<ArchivedAclRef<'a>>>) -> AclEntries<'a> {
        acl.as_ref()
            .map_or(AclEntries::Open, |list| AclEntries::Archived(list))
    }
}

impl<'a> TreeChange<'a> {
    #[inline(always)]
    pub(super) fn of(change: &'a ArchivedChange<'a>) -> TreeChange<'a> {
        match change {
            ArchivedChange::Create {
                path,
                data,
                acl,
                owner,
                parent_creates,
                with_stat,
                ..
            } => TreeChange::Create(NewNode {
                path,
                data: data.as_deref(),
                acl: AclEntries::of(acl),
                owner: owner.to_native(),
                parent_creates: parent_creates.to_native(),
                with_stat: *with_stat,
            }),
            ArchivedChange::Delete { path, .. } => TreeChange::Delete { path },
            ArchivedChange::DeleteTree { path, .. } => TreeChange::DeleteTree { path },
            ArchivedChange::SetData {
                path,
                data,
                version,
                ..
            } => TreeChange::SetData {
                path,
                data: data.as_deref(),
                version: version.to_native(),
            },
            ArchivedChange::SetAcl {
                path,
                acl,
                aversion,
                ..
            } => TreeChange::SetAcl {
                path,
                acl: AclEntries::of(acl),
                aversion: aversion.to_native(),
            },
            ArchivedChange::CreateSkipped { .. } if change.starts_counting_sets() => {
                TreeChange::StartCountingSets
            }
            ArchivedChange::Check
            | ArchivedChange::CreateSkipped { .. }
            | ArchivedChange::DeleteSkipped => TreeChange::Nothing,
        }
    }
}

/// Selects the outputs that [`crate::TreeState::apply`] collects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ApplyOptions {
    /// Fill [`ApplyOutput::results`], because a shard may have to respond.
    pub results: bool,
    /// Fill [`ApplyOutput::changes`], because there are watches.
    pub paths: bool,
}

/// The effects of one transaction, in order.
#[derive(Default)]
pub struct ApplyOutput {
    /// One result per change, or per code of a rejected multi. Empty for session and epoch
    /// transactions.
    pub results: Vec<OpResult>,
    pub changes: Vec<NodeChange>,
    /// True if the transaction was skipped as inconsistent.
    pub has_skipped: bool,
}

impl ApplyOutput {
    pub fn with_capacity(changes: usize) -> ApplyOutput {
        ApplyOutput {
            results: Vec::with_capacity(changes),
            changes: Vec::with_capacity(changes),
            has_skipped: false,
        }
    }

    #[inline]
    pub(super) fn clear(&mut self) {
        self.results.clear();
        self.changes.clear();
        self.has_skipped = false;
    }
}

/// The result of one change, as of immediately after it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpResult {
    /// The node was created at the transaction's path. `stat` is present if the transaction
    /// requests it.
    Created {
        stat: Option<Stat>,
    },
    Deleted,
    DataSet {
        stat: Stat,
    },
    AclSet {
        stat: Stat,
    },
    /// Nothing changed: a successful check, or a tolerant create or delete that had nothing to do.
    Checked,
    /// The request was rejected with this ZooKeeper code.
    Error(Code),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeKind {
    Created,
    Deleted,
    DataChanged,
}

impl ChangeKind {
    /// Returns the type of the watch event for the changed node.
    pub fn event(self) -> i32 {
        match self {
            ChangeKind::Created => event::NODE_CREATED,
            ChangeKind::Deleted => event::NODE_DELETED,
            ChangeKind::DataChanged => event::NODE_DATA_CHANGED,
        }
    }
}

/// A change that may fire watches. Its ACL ids stay valid until the next transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeChange {
    pub kind: ChangeKind,
    pub path: ChangedPath,
    /// ACL of the node, even if it was deleted.
    pub acl: AclId,
    /// ACL of the parent. For the root, its own ACL.
    pub parent_acl: AclId,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ChangedPath {
    /// The path of the transaction's change with this index.
    Named {
        index: u32,
        /// The [`crate::path::hash`] of the node and, for a create or delete, of its parent.
        hashes: (u64, u64),
    },
    /// A node of a deleted subtree or of a closed session, or the membership.
    Unnamed(String),
}

impl ChangedPath {
    /// `txn` is the transaction that has made the change.
    #[inline]
    pub fn in_txn<'a>(&'a self, txn: &'a ArchivedTxn<'_>) -> &'a str {
        match self {
            ChangedPath::Named { index, .. } => txn.changes()[*index as usize].path(),
            ChangedPath::Unnamed(path) => path,
        }
    }
}
