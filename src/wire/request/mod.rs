//! Client requests: opcodes, decoding and encoding.
//!
//! A decoded request borrows from its frame. Lists are validated once and then iterated in place.
//! Unknown opcodes and malformed records produce the same two errors as in ZooKeeper.

pub mod extension;
pub mod keeper;
mod lists;
mod multi;
pub mod scan;
mod set_watches;

pub use lists::{AclList, OPEN_ACL, StringList};
pub use multi::{MultiOps, MultiShape};
pub use set_watches::{SetWatches, SetWatchesCursor, WatchList};

use crate::create_mode::CreateMode;
use crate::framing::end_frame;
use crate::jute::{
    JuteReader, Malformed, write_bool, write_buffer, write_i32, write_i64, write_string,
};
use crate::limits::{BULK_NODES_MAX, MULTI_OPS_MAX};
use extension::ExtensionRequest;
use keeper::{LIST_RECURSIVE, ListRecursive};
use std::borrow::Cow;

/// ZooKeeper's `ZooDefs.OpCode`.
pub mod opcode {
    pub const CREATE: i32 = 1;
    pub const DELETE: i32 = 2;
    pub const EXISTS: i32 = 3;
    pub const GET_DATA: i32 = 4;
    pub const SET_DATA: i32 = 5;
    pub const GET_ACL: i32 = 6;
    pub const SET_ACL: i32 = 7;
    pub const GET_CHILDREN: i32 = 8;
    pub const SYNC: i32 = 9;
    pub const PING: i32 = 11;
    pub const GET_CHILDREN2: i32 = 12;
    pub const CHECK: i32 = 13;
    pub const MULTI: i32 = 14;
    pub const CREATE2: i32 = 15;
    pub const RECONFIG: i32 = 16;
    pub const CHECK_WATCHES: i32 = 17;
    pub const REMOVE_WATCHES: i32 = 18;
    pub const CREATE_CONTAINER: i32 = 19;
    pub const CREATE_TTL: i32 = 21;
    pub const MULTI_READ: i32 = 22;
    pub const AUTH: i32 = 100;
    pub const SET_WATCHES: i32 = 101;
    /// One token of a SASL exchange. It is handled separately and never decoded as a `Request`.
    pub const SASL: i32 = 102;
    pub const GET_EPHEMERALS: i32 = 103;
    pub const GET_ALL_CHILDREN_NUMBER: i32 = 104;
    pub const SET_WATCHES2: i32 = 105;
    pub const ADD_WATCH: i32 = 106;
    pub const WHO_AM_I: i32 = 107;
    pub const CLOSE_SESSION: i32 = -11;

    /// Returns whether `op` restores a client's watches after a reconnection.
    #[inline]
    pub fn is_set_watches(op: i32) -> bool {
        matches!(op, SET_WATCHES | SET_WATCHES2)
    }

    /// Returns the abbreviation that `cons` prints. An extension uses that of the standard request
    /// it extends.
    pub fn short_name(op: i32) -> &'static str {
        use super::extension::opcode as more;
        match op {
            CREATE | CREATE2 | CREATE_CONTAINER | CREATE_TTL | more::CREATE_IF_NOT_EXISTS => "CREA",
            DELETE | more::REMOVE_RECURSIVE | more::TRY_REMOVE => "DELE",
            EXISTS => "EXIS",
            GET_DATA => "GETD",
            SET_DATA => "SETD",
            GET_ACL => "GETA",
            SET_ACL => "SETA",
            GET_CHILDREN
            | GET_CHILDREN2
            | more::FILTERED_LIST
            | more::LIST_WITH_STATS_AND_DATA
            | more::CHILDREN_PAGE => "GETC",
            super::keeper::LIST_RECURSIVE => "GETC",
            SYNC => "SYNC",
            PING => "PING",
            MULTI => "MULT",
            MULTI_READ => "MLTR",
            RECONFIG => "RECO",
            CHECK_WATCHES => "CHKW",
            REMOVE_WATCHES => "REMW",
            SET_WATCHES => "SETW",
            SET_WATCHES2 => "STW2",
            ADD_WATCH => "ADDW",
            GET_EPHEMERALS => "GETE",
            GET_ALL_CHILDREN_NUMBER => "GETACN",
            WHO_AM_I => "HOMI",
            CLOSE_SESSION => "CLOS",
            -10 | -12 => "SESS",
            _ => "NA",
        }
    }
}

/// Returns the unvalidated path of a common request without decoding the rest. It is only a
/// prefetch hint.
#[inline]
pub fn leading_path(op: i32, body: &[u8]) -> Option<&[u8]> {
    use opcode::*;
    matches!(
        op,
        GET_DATA | EXISTS | GET_CHILDREN | GET_CHILDREN2 | CREATE | CREATE2 | SET_DATA | DELETE
    )
    .then(|| JuteReader::new(body).buffer().ok()?)?
}

/// The reason why a request cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestDecodeError {
    /// The server responds with UNIMPLEMENTED and closes the connection.
    Unimplemented,
    /// The server responds with MARSHALLINGERROR.
    Malformed,
}

impl From<Malformed> for RequestDecodeError {
    fn from(_: Malformed) -> RequestDecodeError {
        RequestDecodeError::Malformed
    }
}

/// The record of create, create2, createContainer and createTTL.
#[derive(Clone, Debug)]
pub struct CreateRequest<'a> {
    pub path: Cow<'a, str>,
    pub data: Option<&'a [u8]>,
    pub acl: AclList<'a>,
    pub mode: CreateMode,
}

/// The record of reconfig: either joining and leaving servers or the full membership, and the
/// expected version (-1 for any).
#[derive(Clone, Debug)]
pub struct ReconfigRequest<'a> {
    pub joining: Option<Cow<'a, str>>,
    pub leaving: Option<Cow<'a, str>>,
    pub members: Option<Cow<'a, str>>,
    pub version: i64,
}

/// One client request, borrowed from its frame.
#[derive(Clone, Debug)]
pub enum Request<'a> {
    Create(CreateRequest<'a>),
    Create2(CreateRequest<'a>),
    CreateContainer(CreateRequest<'a>),
    /// The second field is the TTL in milliseconds.
    CreateTtl(CreateRequest<'a>, i64),
    Delete {
        path: Cow<'a, str>,
        version: i32,
    },
    Exists {
        path: Cow<'a, str>,
        watch: bool,
    },
    GetData {
        path: Cow<'a, str>,
        watch: bool,
    },
    SetData {
        path: Cow<'a, str>,
        data: Option<&'a [u8]>,
        version: i32,
    },
    GetAcl {
        path: Cow<'a, str>,
    },
    SetAcl {
        path: Cow<'a, str>,
        acl: AclList<'a>,
        version: i32,
    },
    GetChildren {
        path: Cow<'a, str>,
        watch: bool,
    },
    GetChildren2 {
        path: Cow<'a, str>,
        watch: bool,
    },
    Sync {
        path: Cow<'a, str>,
    },
    Ping,
    /// Only inside a multi.
    Check {
        path: Cow<'a, str>,
        version: i32,
    },
    Multi(MultiOps<'a>),
    MultiRead(MultiOps<'a>),
    Reconfig(ReconfigRequest<'a>),
    CheckWatches {
        path: Cow<'a, str>,
        kind: i32,
    },
    RemoveWatches {
        path: Cow<'a, str>,
        kind: i32,
    },
    Auth {
        scheme: Cow<'a, str>,
        credentials: Option<&'a [u8]>,
    },
    SetWatches(SetWatches<'a>),
    SetWatches2(SetWatches<'a>),
    GetEphemerals {
        prefix: Cow<'a, str>,
    },
    GetAllChildrenNumber {
        path: Cow<'a, str>,
    },
    AddWatch {
        path: Cow<'a, str>,
        mode: i32,
    },
    WhoAmI,
    CloseSession,
    ListRecursive(ListRecursive<'a>),
    /// A request that is not part of ZooKeeper's protocol.
    Extension(ExtensionRequest<'a>),
}

impl<'a> Request<'a> {
    /// Decodes the record of a request. Trailing bytes are ignored, as in ZooKeeper.
    pub fn decode(op: i32, body: &'a [u8]) -> Result<Request<'a>, RequestDecodeError> {
        let mut r = JuteReader::new(body);
        if let Some(request) = Request::decode_op(op, &mut r)? {
            return Ok(request);
        }
        Ok(match op {
            opcode::PING => Request::Ping,
            opcode::CLOSE_SESSION => Request::CloseSession,
            opcode::WHO_AM_I => Request::WhoAmI,
            opcode::GET_ACL => Request::GetAcl {
                path: r.required()?,
            },
            // Writes that validate the path first treat a null path as invalid. All other requests
            // treat it as a malformed record.
            opcode::SET_ACL => Request::SetAcl {
                path: r.string()?.unwrap_or_default(),
                acl: AclList::read(&mut r)?,
                version: r.i32()?,
            },
            opcode::GET_CHILDREN2 => Request::GetChildren2 {
                path: r.required()?,
                watch: r.bool()?,
            },
            opcode::SYNC => Request::Sync {
                path: r.required()?,
            },
            opcode::MULTI => Request::Multi(MultiOps::read(&mut r, is_write, BULK_NODES_MAX)?),
            opcode::MULTI_READ => {
                Request::MultiRead(MultiOps::read(&mut r, is_read, MULTI_OPS_MAX)?)
            }
            opcode::RECONFIG => {
                let joining = r.string()?;
                let leaving = r.string()?;
                let members = r.string()?;
                Request::Reconfig(ReconfigRequest {
                    joining,
                    leaving,
                    members,
                    version: r.i64()?,
                })
            }
            opcode::CHECK_WATCHES => Request::CheckWatches {
                path: r.required()?,
                kind: r.i32()?,
            },
            opcode::REMOVE_WATCHES => Request::RemoveWatches {
                path: r.required()?,
                kind: r.i32()?,
            },
            opcode::AUTH => {
                r.i32()?;
                // A null scheme is unknown, not malformed.
                Request::Auth {
                    scheme: r.string()?.unwrap_or_default(),
                    credentials: r.buffer()?,
                }
            }
            opcode::SET_WATCHES => Request::SetWatches(SetWatches::read(&mut r, false)?),
            opcode::SET_WATCHES2 => Request::SetWatches2(SetWatches::read(&mut r, true)?),
            opcode::GET_EPHEMERALS => Request::GetEphemerals {
                prefix: r.string()?.unwrap_or_default(),
            },
            opcode::GET_ALL_CHILDREN_NUMBER => Request::GetAllChildrenNumber {
                path: r.required()?,
            },
            opcode::ADD_WATCH => Request::AddWatch {
                path: r.required()?,
                mode: r.i32()?,
            },
            // ZooKeeper rejects check outside a multi since 3.9.3 (T80).
            _ => return Err(RequestDecodeError::Unimplemented),
        })
    }

    /// Like [`Request::decode`], which accepts any multi that some server may accept, but with this
    /// server's limit on its operations.
    #[inline]
    pub fn decode_within(
        op: i32,
        body: &'a [u8],
        multi_ops_max: usize,
    ) -> Result<Request<'a>, RequestDecodeError> {
        match op {
            opcode::MULTI => Ok(Request::Multi(MultiOps::read(
                &mut JuteReader::new(body),
                is_write,
                multi_ops_max,
            )?)),
            _ => Request::decode(op, body),
        }
    }

    /// Decodes the requests that are also allowed in a multi or multiRead, and all extensions.
    #[inline(always)]
    fn decode_op(op: i32, r: &mut JuteReader<'a>) -> Result<Option<Request<'a>>, Malformed> {
        Ok(Some(match op {
            opcode::CREATE => Request::Create(CreateRequest::read(r)?),
            opcode::CREATE2 => Request::Create2(CreateRequest::read(r)?),
            opcode::CREATE_CONTAINER => Request::CreateContainer(CreateRequest::read(r)?),
            opcode::CREATE_TTL => Request::CreateTtl(CreateRequest::read(r)?, r.i64()?),
            opcode::DELETE => Request::Delete {
                path: r.required()?,
                version: r.i32()?,
            },
            opcode::SET_DATA => Request::SetData {
                path: r.string()?.unwrap_or_default(),
                data: r.buffer()?,
                version: r.i32()?,
            },
            opcode::GET_DATA => Request::GetData {
                path: r.required()?,
                watch: r.bool()?,
            },
            opcode::GET_CHILDREN => Request::GetChildren {
                path: r.required()?,
                watch: r.bool()?,
            },
            opcode::EXISTS => Request::Exists {
                path: r.required()?,
                watch: r.bool()?,
            },
            LIST_RECURSIVE => Request::ListRecursive(ListRecursive::decode(r)?),
            _ => return Ok(ExtensionRequest::decode(op, r)?.map(Request::Extension)),
        }))
    }

    /// Returns whether the request, or any operation of a multi, creates an ephemeral node.
    /// createContainer never does, whatever its mode.
    pub fn makes_ephemeral(&self) -> bool {
        match self {
            Request::Create(create)
            | Request::Create2(create)
            | Request::Extension(ExtensionRequest::CreateIfNotExists(create)) => {
                create.mode.is_ephemeral()
            }
            Request::Multi(ops) => ops.iter().any(|op| op.makes_ephemeral()),
            _ => false,
        }
    }

    /// Returns the request's opcode.
    pub fn opcode(&self) -> i32 {
        match self {
            Request::Create(_) => opcode::CREATE,
            Request::Create2(_) => opcode::CREATE2,
            Request::CreateContainer(_) => opcode::CREATE_CONTAINER,
            Request::CreateTtl(..) => opcode::CREATE_TTL,
            Request::Delete { .. } => opcode::DELETE,
            Request::Exists { .. } => opcode::EXISTS,
            Request::GetData { .. } => opcode::GET_DATA,
            Request::SetData { .. } => opcode::SET_DATA,
            Request::GetAcl { .. } => opcode::GET_ACL,
            Request::SetAcl { .. } => opcode::SET_ACL,
            Request::GetChildren { .. } => opcode::GET_CHILDREN,
            Request::GetChildren2 { .. } => opcode::GET_CHILDREN2,
            Request::Sync { .. } => opcode::SYNC,
            Request::Ping => opcode::PING,
            Request::Check { .. } => opcode::CHECK,
            Request::Multi(_) => opcode::MULTI,
            Request::MultiRead(_) => opcode::MULTI_READ,
            Request::Reconfig(_) => opcode::RECONFIG,
            Request::CheckWatches { .. } => opcode::CHECK_WATCHES,
            Request::RemoveWatches { .. } => opcode::REMOVE_WATCHES,
            Request::Auth { .. } => opcode::AUTH,
            Request::SetWatches(_) => opcode::SET_WATCHES,
            Request::SetWatches2(_) => opcode::SET_WATCHES2,
            Request::GetEphemerals { .. } => opcode::GET_EPHEMERALS,
            Request::GetAllChildrenNumber { .. } => opcode::GET_ALL_CHILDREN_NUMBER,
            Request::AddWatch { .. } => opcode::ADD_WATCH,
            Request::WhoAmI => opcode::WHO_AM_I,
            Request::CloseSession => opcode::CLOSE_SESSION,
            Request::ListRecursive(_) => LIST_RECURSIVE,
            Request::Extension(extension) => extension.opcode(),
        }
    }

    /// Returns the request's path, if it has exactly one.
    #[inline]
    pub fn path(&self) -> Option<&str> {
        Some(match self {
            Request::Create(create)
            | Request::Create2(create)
            | Request::CreateContainer(create)
            | Request::CreateTtl(create, _) => &create.path,
            Request::Delete { path, .. }
            | Request::Exists { path, .. }
            | Request::GetData { path, .. }
            | Request::SetData { path, .. }
            | Request::GetAcl { path }
            | Request::SetAcl { path, .. }
            | Request::GetChildren { path, .. }
            | Request::GetChildren2 { path, .. }
            | Request::Sync { path }
            | Request::Check { path, .. }
            | Request::CheckWatches { path, .. }
            | Request::RemoveWatches { path, .. }
            | Request::GetAllChildrenNumber { path }
            | Request::AddWatch { path, .. } => path,
            Request::ListRecursive(list) => &list.path,
            Request::Extension(extension) => extension.path(),
            _ => return None,
        })
    }

    /// Appends the record, without header.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Request::Ping | Request::WhoAmI | Request::CloseSession => {}
            Request::Reconfig(ReconfigRequest {
                joining,
                leaving,
                members,
                version,
            }) => {
                for text in [joining, leaving, members] {
                    write_buffer(out, text.as_deref().map(str::as_bytes));
                }
                write_i64(out, *version);
            }
            Request::Create(create)
            | Request::Create2(create)
            | Request::CreateContainer(create) => create.encode(out),
            Request::CreateTtl(create, ttl_ms) => {
                create.encode(out);
                write_i64(out, *ttl_ms);
            }
            Request::Delete { path, version } | Request::Check { path, version } => {
                path_and_i32(out, path, *version)
            }
            Request::CheckWatches { path, kind } | Request::RemoveWatches { path, kind } => {
                path_and_i32(out, path, *kind)
            }
            Request::AddWatch { path, mode } => path_and_i32(out, path, *mode),
            Request::Exists { path, watch }
            | Request::GetData { path, watch }
            | Request::GetChildren { path, watch }
            | Request::GetChildren2 { path, watch } => {
                write_string(out, path);
                write_bool(out, *watch);
            }
            Request::SetData {
                path,
                data,
                version,
            } => {
                write_string(out, path);
                write_buffer(out, *data);
                write_i32(out, *version);
            }
            Request::SetAcl { path, acl, version } => {
                write_string(out, path);
                acl.encode(out);
                write_i32(out, *version);
            }
            Request::GetAcl { path }
            | Request::Sync { path }
            | Request::GetAllChildrenNumber { path } => write_string(out, path),
            Request::GetEphemerals { prefix } => write_string(out, prefix),
            Request::Multi(ops) | Request::MultiRead(ops) => out.extend_from_slice(ops.raw),
            Request::Auth {
                scheme,
                credentials,
            } => {
                write_i32(out, 0);
                write_string(out, scheme);
                write_buffer(out, *credentials);
            }
            Request::SetWatches(set) => set.encode(out, false),
            Request::SetWatches2(set) => set.encode(out, true),
            Request::ListRecursive(list) => path_and_i32(out, &list.path, list.paths_max as i32),
            Request::Extension(extension) => extension.encode(out),
        }
    }

    /// Appends the whole frame: length, header and record.
    pub fn encode_frame(&self, xid: i32, out: &mut Vec<u8>) {
        let mark = out.len();
        write_i32(out, 0);
        write_i32(out, xid);
        write_i32(out, self.opcode());
        self.encode(out);
        end_frame(out, mark);
    }
}

fn path_and_i32(out: &mut Vec<u8>, path: &str, number: i32) {
    write_string(out, path);
    write_i32(out, number);
}

fn is_write(op: i32) -> bool {
    use opcode::*;
    matches!(
        op,
        CREATE | DELETE | SET_DATA | CHECK | CREATE2 | CREATE_CONTAINER | CREATE_TTL
    ) || extension::opcode::in_multi(op)
}

/// Returns whether `op` is allowed in a multiRead. ZooKeeper accepts only getData and getChildren;
/// Keeper clients send the others.
fn is_read(op: i32) -> bool {
    matches!(op, opcode::GET_DATA | opcode::GET_CHILDREN | opcode::EXISTS)
        || extension::opcode::in_multi_read(op)
}

fn is_keeper_read(op: i32) -> bool {
    matches!(op, opcode::GET_CHILDREN2 | LIST_RECURSIVE) || is_read(op)
}

impl<'a> CreateRequest<'a> {
    #[inline(always)]
    pub(crate) fn read(r: &mut JuteReader<'a>) -> Result<CreateRequest<'a>, Malformed> {
        Ok(CreateRequest {
            path: r.required()?,
            data: r.buffer()?,
            acl: AclList::read(r)?,
            mode: r.i32()?.into(),
        })
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        write_string(out, &self.path);
        write_buffer(out, self.data);
        self.acl.encode(out);
        write_i32(out, self.mode.into());
    }
}

#[cfg(test)]
mod tests;
