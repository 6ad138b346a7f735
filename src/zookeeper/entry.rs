//! Encodes Falconer transactions in ZooKeeper's log and replication format, which `txn` decodes.
//!
//! A recursive removal becomes a multi of deletes. A transaction without a ZooKeeper equivalent
//! becomes an error transaction, because zxids must have no gaps. A new epoch or a tree replacement
//! cannot be encoded; the follower then needs a new snapshot.

use super::txn::kind;
use falconer_tree::PERMS_ALL;
use falconer_tree::owner::NodeOwner;
use falconer_wire::code::Code;
use falconer_wire::jute;
use falconer_wire::txn::{ArchivedAclRef, ArchivedChange, ArchivedOp, ArchivedTxn};
use rkyv::option::ArchivedOption;
use rkyv::vec::ArchivedVec;

/// Byte range of the client's request id (cxid). [`entry`] sets it to 0.
const CXID: std::ops::Range<usize> = 8..12;

/// The type and record of one ZooKeeper transaction or multi operation.
struct ZkTxnRecord {
    kind: i32,
    record: Vec<u8>,
}

/// Encodes `txn`, or returns `None` if it cannot be encoded. `deleted` yields the paths of all
/// nodes that it deleted, in order.
pub fn entry<'d>(
    txn: &ArchivedTxn<'_>,
    deleted: impl IntoIterator<Item = &'d str>,
) -> Option<Vec<u8>> {
    let mut deleted = deleted.into_iter();
    let item = match &txn.op {
        ArchivedOp::Change(
            ArchivedChange::Check
            | ArchivedChange::CreateSkipped { .. }
            | ArchivedChange::DeleteSkipped,
        ) => ZkTxnRecord::no_op(),
        ArchivedOp::Change(change @ ArchivedChange::DeleteTree { .. }) => {
            ZkTxnRecord::multi(&ZkTxnRecord::of(change, &mut deleted))
        }
        ArchivedOp::Change(change) => ZkTxnRecord::of(change, &mut deleted).pop()?,
        ArchivedOp::Multi(changes) => {
            let items: Vec<ZkTxnRecord> = changes
                .iter()
                .flat_map(|change| ZkTxnRecord::of(change, &mut deleted))
                .collect();
            ZkTxnRecord::multi(&items)
        }
        ArchivedOp::Error { code } => ZkTxnRecord::error(code.to_native()),
        ArchivedOp::MultiError { codes } => {
            let items: Vec<ZkTxnRecord> = codes
                .iter()
                .map(|code| ZkTxnRecord::error(code.to_native()))
                .collect();
            ZkTxnRecord::multi(&items)
        }
        // A client that resumes a session may have negotiated a different timeout.
        ArchivedOp::CreateSession { timeout_ms, .. } | ArchivedOp::AttachSession { timeout_ms } => {
            ZkTxnRecord {
                kind: kind::CREATE_SESSION,
                record: timeout_ms.to_native().to_be_bytes().into(),
            }
        }
        ArchivedOp::CloseSession => ZkTxnRecord::close_session(&mut deleted),
        // ZooKeeper servers keep their own membership.
        ArchivedOp::Members { .. }
        | ArchivedOp::MembersSettled
        | ArchivedOp::Admit { .. }
        | ArchivedOp::Identify { .. } => ZkTxnRecord::no_op(),
        ArchivedOp::NewEpoch { .. } | ArchivedOp::Replace => return None,
    };
    let mut out = Vec::with_capacity(32 + item.record.len());
    jute::write_i64(&mut out, txn.session.to_native());
    jute::write_i32(&mut out, 0);
    jute::write_i64(&mut out, txn.zxid.to_native().into());
    jute::write_i64(&mut out, txn.time_ms.to_native());
    jute::write_i32(&mut out, item.kind);
    out.extend(item.record);
    Some(out)
}

/// Returns a copy of `entry` with `cxid` set, for the server whose client sent the request.
pub fn answer(entry: &[u8], cxid: i32) -> Vec<u8> {
    let mut entry = entry.to_vec();
    entry[CXID].copy_from_slice(&cxid.to_be_bytes());
    entry
}

/// Returns an error transaction for a rejected request, with the zxid and time of `entry`.
pub fn refusal(entry: &[u8], session: i64, cxid: i32, code: Code) -> Vec<u8> {
    const KIND: usize = 28;
    let mut refusal = answer(&entry[..KIND], cxid);
    refusal[..CXID.start].copy_from_slice(&session.to_be_bytes());
    jute::write_i32(&mut refusal, kind::ERROR);
    jute::write_i32(&mut refusal, code.0);
    refusal
}

impl ZkTxnRecord {
    fn error(code: Code) -> ZkTxnRecord {
        ZkTxnRecord {
            kind: kind::ERROR,
            record: code.0.to_be_bytes().into(),
        }
    }

    fn no_op() -> ZkTxnRecord {
        ZkTxnRecord::error(Code::OK)
    }

    fn multi(items: &[ZkTxnRecord]) -> ZkTxnRecord {
        let mut record = Vec::new();
        jute::write_i32(&mut record, items.len() as i32);
        for item in items {
            jute::write_i32(&mut record, item.kind);
            jute::write_buffer(&mut record, Some(&item.record));
        }
        ZkTxnRecord {
            kind: kind::MULTI,
            record,
        }
    }

    fn close_session<'d>(deleted: &mut impl Iterator<Item = &'d str>) -> ZkTxnRecord {
        let mut record = vec![0; 4];
        let mut count = 0i32;
        for path in deleted {
            jute::write_string(&mut record, path);
            count += 1;
        }
        record[..4].copy_from_slice(&count.to_be_bytes());
        ZkTxnRecord {
            kind: kind::CLOSE_SESSION,
            record,
        }
    }

    fn delete(path: &str) -> ZkTxnRecord {
        let mut record = Vec::new();
        jute::write_string(&mut record, path);
        ZkTxnRecord {
            kind: kind::DELETE,
            record,
        }
    }

    /// Encodes a change as operations of a multi, consuming the paths that it deleted from
    /// `deleted`.
    fn of<'d>(
        change: &ArchivedChange<'_>,
        deleted: &mut impl Iterator<Item = &'d str>,
    ) -> Vec<ZkTxnRecord> {
        let mut record = Vec::new();
        let kind = match change {
            ArchivedChange::Create {
                path,
                data,
                acl,
                owner,
                parent_creates,
                with_stat,
                ..
            } => {
                jute::write_string(&mut record, path);
                jute::write_buffer(&mut record, data.as_ref().map(|data| &**data));
                write_acl(acl, &mut record);
                let owner = NodeOwner::of(owner.to_native());
                let parent_creates = parent_creates.to_native() as i32;
                match owner {
                    NodeOwner::None | NodeOwner::Session(_) => {
                        jute::write_bool(&mut record, owner != NodeOwner::None)
                    }
                    NodeOwner::Container | NodeOwner::Ttl(_) => {}
                }
                jute::write_i32(&mut record, parent_creates);
                match owner {
                    NodeOwner::Ttl(ttl_ms) => {
                        jute::write_i64(&mut record, ttl_ms);
                        kind::CREATE_TTL
                    }
                    NodeOwner::Container => kind::CREATE_CONTAINER,
                    _ if *with_stat => kind::CREATE2,
                    _ => kind::CREATE,
                }
            }
            ArchivedChange::Delete { path, .. } => {
                deleted.next();
                return vec![ZkTxnRecord::delete(path)];
            }
            ArchivedChange::DeleteTree { path, .. } => {
                let mut items = Vec::new();
                // Children are deleted before their parents, so the subtree's root comes last.
                for below in deleted {
                    items.push(ZkTxnRecord::delete(below));
                    if *below == **path {
                        break;
                    }
                }
                return items;
            }
            ArchivedChange::SetData {
                path,
                data,
                version,
                ..
            } => {
                jute::write_string(&mut record, path);
                jute::write_buffer(&mut record, data.as_ref().map(|data| &**data));
                jute::write_i32(&mut record, version.to_native());
                kind::SET_DATA
            }
            ArchivedChange::SetAcl {
                path,
                acl,
                aversion,
                ..
            } => {
                jute::write_string(&mut record, path);
                write_acl(acl, &mut record);
                jute::write_i32(&mut record, aversion.to_native());
                kind::SET_ACL
            }
            // ZooKeeper ignores the path and version of a check when it applies it.
            ArchivedChange::Check
            | ArchivedChange::CreateSkipped { .. }
            | ArchivedChange::DeleteSkipped => {
                jute::write_string(&mut record, "/");
                jute::write_i32(&mut record, -1);
                kind::CHECK
            }
        };
        vec![ZkTxnRecord { kind, record }]
    }
}

fn write_acl(acl: &ArchivedOption<ArchivedVec<ArchivedAclRef<'_>>>, out: &mut Vec<u8>) {
    let Some(list) = acl.as_ref() else {
        jute::write_i32(out, 1);
        return write_entry(out, PERMS_ALL, "world", "anyone");
    };
    jute::write_i32(out, list.len() as i32);
    for acl in list.iter() {
        write_entry(out, acl.perms.to_native() as i32, &acl.scheme, &acl.id);
    }
}

fn write_entry(out: &mut Vec<u8>, perms: i32, scheme: &str, id: &str) {
    jute::write_i32(out, perms);
    jute::write_string(out, scheme);
    jute::write_string(out, id);
}
