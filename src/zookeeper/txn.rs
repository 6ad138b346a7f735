//! Decodes ZooKeeper transactions: a header, a type-specific record and, since 3.6, the tree digest
//! after the transaction.
//!
//! A transaction is the final result of a request, so replay needs no checks. An unknown type is an
//! error.

use falconer_tree::owner::{NodeOwner, TTL_MS_MAX};
use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::record::Acl;
use falconer_wire::zxid::Zxid;
use std::borrow::Cow;

/// The supported tree digest version, the only one that ZooKeeper has released.
pub(super) const DIGEST_VERSION: i32 = 2;

/// ZooKeeper's transaction types, which equal the request opcodes.
pub(super) mod kind {
    pub(crate) const CREATE: i32 = 1;
    pub(crate) const DELETE: i32 = 2;
    pub(crate) const SET_DATA: i32 = 5;
    pub(crate) const SET_ACL: i32 = 7;
    pub(crate) const CHECK: i32 = 13;
    pub(crate) const MULTI: i32 = 14;
    pub(crate) const CREATE2: i32 = 15;
    pub(crate) const RECONFIG: i32 = 16;
    pub(crate) const CREATE_CONTAINER: i32 = 19;
    pub(crate) const DELETE_CONTAINER: i32 = 20;
    pub(crate) const CREATE_TTL: i32 = 21;
    pub(crate) const CREATE_SESSION: i32 = -10;
    pub(crate) const CLOSE_SESSION: i32 = -11;
    pub(crate) const ERROR: i32 = -1;
}

/// The operation of a ZooKeeper transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ZkTxnOp<'a> {
    Create {
        path: Cow<'a, str>,
        data: Option<&'a [u8]>,
        acl: Vec<Acl>,
        /// See [`NodeOwner`].
        owner: i64,
        /// The parent's number of child creations, including this one. `None` in logs from before
        /// 3.4, which imply an increment.
        parent_creates: Option<i32>,
    },
    Delete {
        path: Cow<'a, str>,
    },
    SetData {
        path: Cow<'a, str>,
        data: Option<&'a [u8]>,
        version: i32,
    },
    SetAcl {
        path: Cow<'a, str>,
        acl: Vec<Acl>,
        aversion: i32,
    },
    CreateSession {
        timeout_ms: i32,
    },
    /// Closes a session. `paths` lists its ephemeral nodes at prepare time, if the log records
    /// them.
    CloseSession {
        paths: Vec<Cow<'a, str>>,
    },
    /// A successful multi. A failed one decodes as [`ZkTxnOp::Nothing`].
    Multi(Vec<ZkTxnOp<'a>>),
    /// A rejected request or a successful check.
    Nothing,
}

/// One entry of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ZkTxn<'a> {
    pub session: i64,
    pub zxid: Zxid,
    /// The leader's wall clock, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    pub op: ZkTxnOp<'a>,
    /// The tree digest after this transaction.
    pub digest: Option<u64>,
}

/// Returns the zxid of an entry without decoding the rest.
pub(super) fn zxid_of(entry: &[u8]) -> Result<Zxid, Malformed> {
    let mut reader = JuteReader::new(entry);
    let _session = reader.i64()?;
    let _cxid = reader.i32()?;
    Ok(reader.i64()?.into())
}

impl<'a> ZkTxn<'a> {
    pub fn decode(entry: &'a [u8]) -> Result<ZkTxn<'a>, Malformed> {
        let mut reader = JuteReader::new(entry);
        let session = reader.i64()?;
        let _cxid = reader.i32()?;
        let zxid = reader.i64()?;
        let time_ms = reader.i64()?;
        let kind = reader.i32()?;
        let op = match kind {
            kind::CLOSE_SESSION => close_session(&mut reader),
            _ => operation(kind, session, &mut reader)?,
        };
        let digest = match reader.rest().len() {
            0 => None,
            12 => (reader.i32()? == DIGEST_VERSION).then_some(reader.i64()? as u64),
            _ => return Err(Malformed),
        };
        Ok(ZkTxn {
            session,
            zxid: zxid.into(),
            time_ms,
            op,
            digest,
        })
    }
}

fn operation<'a>(
    kind: i32,
    session: i64,
    reader: &mut JuteReader<'a>,
) -> Result<ZkTxnOp<'a>, Malformed> {
    Ok(match kind {
        kind::CREATE | kind::CREATE2 => {
            let (path, data, acl) = node(reader)?;
            let owner = if reader.bool()? { session } else { 0 };
            let parent_creates = if reader.rest().is_empty() {
                None
            } else {
                counted(reader.i32()?)
            };
            ZkTxnOp::Create {
                path,
                data,
                acl,
                owner,
                parent_creates,
            }
        }
        kind::CREATE_CONTAINER => {
            let (path, data, acl) = node(reader)?;
            ZkTxnOp::Create {
                path,
                data,
                acl,
                owner: NodeOwner::Container.raw(),
                parent_creates: counted(reader.i32()?),
            }
        }
        kind::CREATE_TTL => {
            let (path, data, acl) = node(reader)?;
            let parent_creates = counted(reader.i32()?);
            let ttl_ms = reader.i64()?;
            if !(1..=TTL_MS_MAX).contains(&ttl_ms) {
                return Err(Malformed);
            }
            ZkTxnOp::Create {
                path,
                data,
                acl,
                owner: NodeOwner::Ttl(ttl_ms).raw(),
                parent_creates,
            }
        }
        kind::DELETE | kind::DELETE_CONTAINER => ZkTxnOp::Delete {
            path: reader.required()?,
        },
        kind::SET_DATA | kind::RECONFIG => ZkTxnOp::SetData {
            path: reader.required()?,
            data: reader.buffer()?,
            version: reader.i32()?,
        },
        kind::SET_ACL => ZkTxnOp::SetAcl {
            path: reader.required()?,
            acl: acl(reader)?,
            aversion: reader.i32()?,
        },
        kind::CREATE_SESSION => ZkTxnOp::CreateSession {
            timeout_ms: reader.i32()?,
        },
        kind::CHECK => {
            let _path = reader.required()?;
            let _version = reader.i32()?;
            ZkTxnOp::Nothing
        }
        kind::ERROR => {
            reader.i32()?;
            ZkTxnOp::Nothing
        }
        kind::MULTI => multi(session, reader)?,
        _ => return Err(Malformed),
    })
}

fn multi<'a>(session: i64, reader: &mut JuteReader<'a>) -> Result<ZkTxnOp<'a>, Malformed> {
    let count = reader.vector(8)?.unwrap_or(0);
    let mut ops = Vec::new();
    let mut failed = false;
    for _ in 0..count {
        let kind = reader.i32()?;
        let mut record = JuteReader::new(reader.buffer()?.unwrap_or_default());
        failed |= kind == kind::ERROR;
        // In a failed multi, the operations before the failed one look successful.
        ops.push(operation(kind, session, &mut record)?);
    }
    Ok(if failed {
        ZkTxnOp::Nothing
    } else {
        ZkTxnOp::Multi(ops)
    })
}

/// Path, data and ACL of a new node.
type ZkCreateFields<'a> = (Cow<'a, str>, Option<&'a [u8]>, Vec<Acl>);

fn node<'a>(reader: &mut JuteReader<'a>) -> Result<ZkCreateFields<'a>, Malformed> {
    Ok((reader.required()?, reader.buffer()?, acl(reader)?))
}

fn counted(parent_creates: i32) -> Option<i32> {
    (parent_creates != -1).then_some(parent_creates)
}

/// Reads an ACL. Null reads as empty.
pub(super) fn acl(reader: &mut JuteReader<'_>) -> Result<Vec<Acl>, Malformed> {
    let count = reader.vector(12)?.unwrap_or(0);
    let mut list = Vec::with_capacity(count);
    for _ in 0..count {
        list.push(Acl {
            perms: reader.i32()?,
            scheme: reader.required()?.into(),
            id: reader.required()?.into(),
        });
    }
    Ok(list)
}

/// Reads a closeSession record. The list of paths is absent in old logs and on servers configured
/// to omit it.
fn close_session<'a>(reader: &mut JuteReader<'a>) -> ZkTxnOp<'a> {
    let mut ahead = *reader;
    let listed = paths(&mut ahead)
        .ok()
        .filter(|_| matches!(ahead.rest().len(), 0 | 12));
    if listed.is_some() {
        *reader = ahead;
    }
    ZkTxnOp::CloseSession {
        paths: listed.unwrap_or_default(),
    }
}

fn paths<'a>(reader: &mut JuteReader<'a>) -> Result<Vec<Cow<'a, str>>, Malformed> {
    let count = reader.vector(5)?.unwrap_or(0);
    let mut paths = Vec::with_capacity(count);
    for _ in 0..count {
        let path = reader.required()?;
        if !path.starts_with('/') {
            return Err(Malformed);
        }
        paths.push(path);
    }
    Ok(paths)
}
