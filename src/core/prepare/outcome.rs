//! The result of validating a write, and its conversion to a transaction.

use crate::acl::{self, StoredAcl};
use falconer_tree::{AclEntries, NewNode, TreeChange};
use falconer_wire::txn::{AclRef, Change};
use std::borrow::Cow;

/// A validated change that is not yet in a batch.
pub enum PlannedChange<'r> {
    Create {
        path: Cow<'r, str>,
        data: Option<&'r [u8]>,
        acl: StoredAcl,
        owner: i64,
        parent_creates: u32,
        with_stat: bool,
    },
    Delete {
        path: Cow<'r, str>,
    },
    SetData {
        path: Cow<'r, str>,
        data: Option<&'r [u8]>,
        version: i32,
    },
    SetAcl {
        path: Cow<'r, str>,
        acl: StoredAcl,
        aversion: i32,
    },
    Check,
    /// `weight` is the total weight of the removed nodes.
    DeleteTree {
        path: Cow<'r, str>,
        weight: usize,
    },
    CreateSkipped {
        path: Cow<'r, str>,
    },
    DeleteSkipped,
}

/// Returns the ACL in its transaction form.
#[inline]
fn acl_in_txn(acl: &StoredAcl) -> Option<Vec<AclRef<'_>>> {
    acl.as_ref().map(|list| acl::borrowed(list).collect())
}

#[inline]
fn acl_entries(acl: &StoredAcl) -> AclEntries<'_> {
    acl.as_deref().map_or(AclEntries::Open, AclEntries::Owned)
}

impl PlannedChange<'_> {
    /// Returns an upper bound on the change's size in a transaction.
    pub(super) fn bytes_max(&self) -> usize {
        const FIXED: usize = 128;
        let of_acl = |acl: &StoredAcl| {
            acl.as_ref()
                .map_or(0, |list| acl::stored_bytes(acl::borrowed(list)))
        };
        FIXED
            + match self {
                PlannedChange::Create {
                    path, data, acl, ..
                } => path.len() + data.map_or(0, <[u8]>::len) + of_acl(acl),
                PlannedChange::Delete { path, .. }
                | PlannedChange::DeleteTree { path, .. }
                | PlannedChange::CreateSkipped { path } => path.len(),
                PlannedChange::SetData { path, data, .. } => {
                    path.len() + data.map_or(0, <[u8]>::len)
                }
                PlannedChange::SetAcl { path, acl, .. } => path.len() + of_acl(acl),
                PlannedChange::Check | PlannedChange::DeleteSkipped => 0,
            }
    }

    /// Returns the [`falconer_tree::path::weight`] of a recursive removal: applying it costs as
    /// much as that many deletes.
    pub(crate) fn weight_removed(&self) -> usize {
        if let PlannedChange::DeleteTree { weight, .. } = self {
            *weight
        } else {
            0
        }
    }

    /// Returns the change as the tree applies it.
    #[inline(always)]
    pub(crate) fn tree_change(&self) -> TreeChange<'_> {
        match self {
            PlannedChange::Create {
                path,
                data,
                acl,
                owner,
                parent_creates,
                with_stat,
            } => TreeChange::Create(NewNode {
                path,
                data: *data,
                acl: acl_entries(acl),
                owner: *owner,
                parent_creates: *parent_creates,
                with_stat: *with_stat,
            }),
            PlannedChange::Delete { path } => TreeChange::Delete { path },
            PlannedChange::SetData {
                path,
                data,
                version,
            } => TreeChange::SetData {
                path,
                data: *data,
                version: *version,
            },
            PlannedChange::SetAcl {
                path,
                acl,
                aversion,
            } => TreeChange::SetAcl {
                path,
                acl: acl_entries(acl),
                aversion: *aversion,
            },
            PlannedChange::DeleteTree { path, .. } => TreeChange::DeleteTree { path },
            PlannedChange::Check
            | PlannedChange::CreateSkipped { .. }
            | PlannedChange::DeleteSkipped => TreeChange::Nothing,
        }
    }

    /// Returns the change in its transaction form.
    #[inline(always)]
    pub(crate) fn change(&self, path_hash: u64) -> Change<'_> {
        match self {
            PlannedChange::Create {
                path,
                data,
                acl,
                owner,
                parent_creates,
                with_stat,
            } => Change::Create {
                path,
                path_hash,
                data: *data,
                acl: acl_in_txn(acl),
                owner: *owner,
                parent_creates: *parent_creates,
                with_stat: *with_stat,
            },
            PlannedChange::Delete { path } => Change::Delete { path, path_hash },
            PlannedChange::SetData {
                path,
                data,
                version,
            } => Change::SetData {
                path,
                path_hash,
                data: *data,
                version: *version,
            },
            PlannedChange::SetAcl {
                path,
                acl,
                aversion,
            } => Change::SetAcl {
                path,
                path_hash,
                acl: acl_in_txn(acl),
                aversion: *aversion,
            },
            PlannedChange::Check => Change::Check,
            PlannedChange::DeleteTree { path, .. } => Change::DeleteTree { path, path_hash },
            PlannedChange::CreateSkipped { path } => Change::CreateSkipped { path },
            PlannedChange::DeleteSkipped => Change::DeleteSkipped,
        }
    }
}
