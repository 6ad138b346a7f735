//! Transactions that own their strings, and their encoding as a batch.

use super::{PASSWORD, acls, origin, time_ms};
use crate::path;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, BatchBuilder};
use falconer_wire::code::Code;
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::record::Acl;
use falconer_wire::txn::{AclRef, Change, Op, Txn};
use falconer_wire::zxid::Zxid;

/// A change that owns its strings.
#[derive(Clone, Debug)]
pub(crate) enum OwnedChange {
    Create {
        path: String,
        data: Option<Vec<u8>>,
        acl: usize,
        owner: i64,
        parent_creates: u32,
    },
    Delete {
        path: String,
    },
    DeleteTree {
        path: String,
    },
    SetData {
        path: String,
        data: Option<Vec<u8>>,
        version: i32,
    },
    SetAcl {
        path: String,
        acl: usize,
        aversion: i32,
    },
    Check,
}

#[derive(Clone, Debug)]
pub(crate) enum OwnedOp {
    One(OwnedChange),
    Multi(Vec<OwnedChange>),
    CreateSession(i64),
    Attach(i64),
    Close(i64),
    Error,
}

fn acl_refs(list: &[Acl]) -> Vec<AclRef<'_>> {
    list.iter()
        .map(|a| AclRef {
            perms: a.perms as u32,
            scheme: &a.scheme,
            id: &a.id,
        })
        .collect()
}

fn with_change<R>(change: &OwnedChange, then: impl FnOnce(Change<'_>) -> R) -> R {
    let pick = match change {
        OwnedChange::Create { acl, .. } | OwnedChange::SetAcl { acl, .. } => *acl,
        _ => 0,
    };
    let list = acls(pick);
    then(borrow(change, &list))
}

fn borrow<'a>(change: &'a OwnedChange, list: &'a [Acl]) -> Change<'a> {
    // Encode the open ACL sometimes as `None` and sometimes explicitly.
    let refs = |pick: usize| (!pick.is_multiple_of(8)).then(|| acl_refs(list));
    match change {
        OwnedChange::Create {
            path,
            data,
            acl,
            owner,
            parent_creates,
        } => Change::Create {
            path,
            path_hash: path::hash(path),
            data: data.as_deref(),
            acl: refs(*acl),
            owner: *owner,
            parent_creates: *parent_creates,
            with_stat: true,
        },
        OwnedChange::Delete { path } => Change::Delete {
            path,
            path_hash: path::hash(path),
        },
        OwnedChange::DeleteTree { path } => Change::DeleteTree {
            path,
            path_hash: path::hash(path),
        },
        OwnedChange::SetData {
            path,
            data,
            version,
        } => Change::SetData {
            path,
            path_hash: path::hash(path),
            data: data.as_deref(),
            version: *version,
        },
        OwnedChange::SetAcl {
            path,
            acl,
            aversion,
        } => Change::SetAcl {
            path,
            path_hash: path::hash(path),
            acl: refs(*acl),
            aversion: *aversion,
        },
        OwnedChange::Check => Change::Check,
    }
}

/// Builds a batch that holds one transaction.
pub(crate) fn batch_of(zxid: Zxid, op: &OwnedOp) -> Batch {
    let mut builder = BatchBuilder::default();
    let mut push = |session: i64, op: Op<'_>| {
        builder
            .push(&Txn {
                zxid,
                time_ms: time_ms(zxid),
                session,
                origin: origin(zxid),
                op,
            })
            .unwrap();
    };
    match op {
        OwnedOp::One(change) => with_change(change, |c| push(1, Op::Change(c))),
        OwnedOp::Multi(changes) => {
            let lists: Vec<Vec<Acl>> = (0..4).map(acls).collect();
            let changes = changes.iter().map(|c| match c {
                OwnedChange::Create { acl, .. } | OwnedChange::SetAcl { acl, .. } => {
                    borrow(c, &lists[acl % 4])
                }
                _ => borrow(c, &[]),
            });
            push(1, Op::Multi(changes.collect()));
        }
        OwnedOp::CreateSession(id) => push(
            *id,
            Op::CreateSession {
                timeout_ms: 4000,
                password: PASSWORD,
            },
        ),
        OwnedOp::Attach(id) => push(*id, Op::AttachSession { timeout_ms: 5000 }),
        OwnedOp::Close(id) => push(*id, Op::CloseSession),
        OwnedOp::Error => push(
            1,
            Op::Error {
                code: Code::NO_NODE,
            },
        ),
    }
    builder.close(
        9,
        Zxid::ZERO,
        7,
        AlignedBuf::with_capacity(BATCH_BYTES_POOLED),
    )
}
