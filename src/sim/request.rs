//! Requests of simulated clients and their wire encoding. The encoder follows the protocol
//! description and shares only primitive writers with the server.

use falconer_wire::create_mode::CreateMode;
use falconer_wire::extension::opcode as extension;
use falconer_wire::jute::{write_bool, write_buffer, write_i32, write_i64, write_string};
use falconer_wire::record::Acl;
use falconer_wire::request::opcode;
use falconer_wire::zxid::Zxid;

/// Node data; `None` is a null buffer.
pub(crate) type SimNodeData = Option<Vec<u8>>;

/// The lists of a setWatches2.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WatchLists {
    pub relative_zxid: Zxid,
    pub data: Vec<String>,
    pub exist: Vec<String>,
    pub child: Vec<String>,
    pub persistent: Vec<String>,
    pub recursive: Vec<String>,
}

/// A reconfiguration request: server ids, each with an observer flag.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReconfigSpec {
    /// Replaces the whole membership. Otherwise the change is incremental and removes `leaving`.
    pub all: bool,
    pub joining: Vec<(u16, bool)>,
    pub leaving: Vec<u16>,
    pub version: i64,
}

impl ReconfigSpec {
    /// A server whose host is malformed: without the outer brackets it is the host of server 2.
    pub(crate) const MALFORMED: u16 = 200;

    /// Returns the `server.N` line of a simulated server.
    pub(crate) fn line(server: u16, observer: bool) -> String {
        let host = if server == ReconfigSpec::MALFORMED {
            "[[s2]]".to_owned()
        } else {
            format!("s{server}")
        };
        format!(
            "server.{server}={host}:1:2:{};0.0.0.0:9",
            if observer { "observer" } else { "participant" }
        )
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let lines: Vec<String> = self
            .joining
            .iter()
            .map(|(server, observer)| ReconfigSpec::line(*server, *observer))
            .collect();
        let leaving: Vec<String> = self.leaving.iter().map(u16::to_string).collect();
        let joining = lines.join(",");
        let leaving = leaving.join(",");
        for text in &if self.all {
            [None, None, Some(joining)]
        } else {
            [Some(joining), Some(leaving), None]
        } {
            write_buffer(out, text.as_deref().map(str::as_bytes));
        }
        write_i64(out, self.version);
    }
}

/// A request of a simulated client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SimRequest {
    /// `op` is one of the four creating opcodes, or createIfNotExists; `ttl_ms` is only sent with
    /// createTTL.
    Create {
        op: i32,
        path: String,
        data: SimNodeData,
        acl: Vec<Acl>,
        mode: CreateMode,
        ttl_ms: i64,
    },
    Delete {
        path: String,
        version: i32,
    },
    /// Extension: a delete that succeeds even if the node cannot be deleted.
    TryRemove {
        path: String,
        version: i32,
    },
    /// Extension: deletes a subtree, up to a node limit.
    RemoveRecursive {
        path: String,
        nodes_max: i32,
    },
    SetData {
        path: String,
        data: SimNodeData,
        version: i32,
    },
    SetAcl {
        path: String,
        acl: Vec<Acl>,
        version: i32,
    },
    /// Valid only inside a multi.
    Check {
        path: String,
        version: i32,
    },
    Multi(Vec<SimRequest>),
    Reconfig(ReconfigSpec),
    /// Extension: transfers leadership to this server.
    Lead {
        server: u16,
    },
    /// Extension: replaces the tree with the snapshot that this session has staged.
    Replace,
    CloseSession,
    Sync {
        path: String,
    },
    Exists {
        path: String,
        watch: bool,
    },
    GetData {
        path: String,
        watch: bool,
    },
    GetChildren {
        path: String,
        watch: bool,
    },
    GetChildren2 {
        path: String,
        watch: bool,
    },
    GetAcl {
        path: String,
    },
    /// Contains only `GetData` and `GetChildren` requests.
    MultiRead(Vec<SimRequest>),
    GetEphemerals {
        prefix: String,
    },
    GetAllChildrenNumber {
        path: String,
    },
    WhoAmI,
    Ping,
    /// An auth packet of the digest scheme.
    Auth {
        credentials: Vec<u8>,
    },
    AddWatch {
        path: String,
        mode: i32,
    },
    CheckWatches {
        path: String,
        kind: i32,
    },
    RemoveWatches {
        path: String,
        kind: i32,
    },
    SetWatches(WatchLists),
}

impl SimRequest {
    pub(crate) fn opcode(&self) -> i32 {
        match self {
            SimRequest::Create { op, .. } => *op,
            SimRequest::Delete { .. } => opcode::DELETE,
            SimRequest::TryRemove { .. } => extension::TRY_REMOVE,
            SimRequest::RemoveRecursive { .. } => extension::REMOVE_RECURSIVE,
            SimRequest::SetData { .. } => opcode::SET_DATA,
            SimRequest::SetAcl { .. } => opcode::SET_ACL,
            SimRequest::Check { .. } => opcode::CHECK,
            SimRequest::Multi(_) => opcode::MULTI,
            SimRequest::Reconfig(_) => opcode::RECONFIG,
            SimRequest::Lead { .. } => extension::LEAD,
            SimRequest::Replace => extension::REPLACE,
            SimRequest::CloseSession => opcode::CLOSE_SESSION,
            SimRequest::Sync { .. } => opcode::SYNC,
            SimRequest::Exists { .. } => opcode::EXISTS,
            SimRequest::GetData { .. } => opcode::GET_DATA,
            SimRequest::GetChildren { .. } => opcode::GET_CHILDREN,
            SimRequest::GetChildren2 { .. } => opcode::GET_CHILDREN2,
            SimRequest::GetAcl { .. } => opcode::GET_ACL,
            SimRequest::MultiRead(_) => opcode::MULTI_READ,
            SimRequest::GetEphemerals { .. } => opcode::GET_EPHEMERALS,
            SimRequest::GetAllChildrenNumber { .. } => opcode::GET_ALL_CHILDREN_NUMBER,
            SimRequest::WhoAmI => opcode::WHO_AM_I,
            SimRequest::Ping => opcode::PING,
            SimRequest::Auth { .. } => opcode::AUTH,
            SimRequest::AddWatch { .. } => opcode::ADD_WATCH,
            SimRequest::CheckWatches { .. } => opcode::CHECK_WATCHES,
            SimRequest::RemoveWatches { .. } => opcode::REMOVE_WATCHES,
            SimRequest::SetWatches(_) => opcode::SET_WATCHES2,
        }
    }

    /// Whether the request produces a transaction.
    pub(crate) fn is_write(&self) -> bool {
        matches!(
            self,
            SimRequest::Create { .. }
                | SimRequest::Delete { .. }
                | SimRequest::TryRemove { .. }
                | SimRequest::RemoveRecursive { .. }
                | SimRequest::SetData { .. }
                | SimRequest::SetAcl { .. }
                | SimRequest::Multi(_)
                | SimRequest::Reconfig(_)
                | SimRequest::Replace
                | SimRequest::CloseSession
        )
    }

    /// Whether the request goes through the sequencer.
    pub(crate) fn is_ordered(&self) -> bool {
        self.is_write() || matches!(self, SimRequest::Sync { .. } | SimRequest::Lead { .. })
    }

    /// Whether the request creates an ephemeral node.
    pub(crate) fn makes_ephemeral(&self) -> bool {
        match self {
            SimRequest::Create { op, mode, .. } => {
                mode.is_ephemeral() && *op != opcode::CREATE_CONTAINER
            }
            SimRequest::Multi(requests) => requests.iter().any(SimRequest::makes_ephemeral),
            _ => false,
        }
    }

    /// Whether a server with a full disk may reject the request. Requests that free space are
    /// always accepted.
    pub(crate) fn may_grow(&self) -> bool {
        let shrinks = matches!(
            self,
            SimRequest::Delete { .. }
                | SimRequest::TryRemove { .. }
                | SimRequest::RemoveRecursive { .. }
                | SimRequest::CloseSession
        );
        self.is_write() && !shrinks && !matches!(self, SimRequest::Reconfig(_))
    }

    /// Appends the whole frame: length, xid, opcode, record.
    pub(crate) fn encode_frame(&self, xid: i32, out: &mut Vec<u8>) {
        let mark = out.len();
        write_i32(out, 0);
        write_i32(out, xid);
        write_i32(out, self.opcode());
        self.encode(out);
        let len = (out.len() - mark - 4) as i32;
        out[mark..mark + 4].copy_from_slice(&len.to_be_bytes());
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            SimRequest::Reconfig(intent) => intent.encode(out),
            SimRequest::Lead { server } => write_i32(out, i32::from(*server)),
            SimRequest::Replace
            | SimRequest::CloseSession
            | SimRequest::WhoAmI
            | SimRequest::Ping => {}
            SimRequest::Create {
                op,
                path,
                data,
                acl,
                mode,
                ttl_ms,
            } => {
                write_string(out, path);
                write_buffer(out, data.as_deref());
                write_acl(out, acl);
                write_i32(out, (*mode).into());
                if *op == opcode::CREATE_TTL {
                    write_i64(out, *ttl_ms);
                }
            }
            SimRequest::SetData {
                path,
                data,
                version,
            } => {
                write_string(out, path);
                write_buffer(out, data.as_deref());
                write_i32(out, *version);
            }
            SimRequest::SetAcl { path, acl, version } => {
                write_string(out, path);
                write_acl(out, acl);
                write_i32(out, *version);
            }
            SimRequest::Delete {
                path,
                version: number,
            }
            | SimRequest::TryRemove {
                path,
                version: number,
            }
            | SimRequest::RemoveRecursive {
                path,
                nodes_max: number,
            }
            | SimRequest::Check {
                path,
                version: number,
            }
            | SimRequest::AddWatch { path, mode: number }
            | SimRequest::CheckWatches { path, kind: number }
            | SimRequest::RemoveWatches { path, kind: number } => {
                write_string(out, path);
                write_i32(out, *number);
            }
            SimRequest::Sync { path }
            | SimRequest::GetAcl { path }
            | SimRequest::GetAllChildrenNumber { path }
            | SimRequest::GetEphemerals { prefix: path } => {
                write_string(out, path);
            }
            SimRequest::Exists { path, watch }
            | SimRequest::GetData { path, watch }
            | SimRequest::GetChildren { path, watch }
            | SimRequest::GetChildren2 { path, watch } => {
                write_string(out, path);
                write_bool(out, *watch);
            }
            SimRequest::Multi(requests) | SimRequest::MultiRead(requests) => {
                for request in requests {
                    write_multi_header(out, request.opcode(), false, -1);
                    request.encode(out);
                }
                write_multi_header(out, -1, true, -1);
            }
            SimRequest::Auth { credentials } => {
                write_i32(out, 0);
                write_string(out, "digest");
                write_buffer(out, Some(credentials));
            }
            SimRequest::SetWatches(lists) => {
                write_i64(out, lists.relative_zxid.into());
                for list in [
                    &lists.data,
                    &lists.exist,
                    &lists.child,
                    &lists.persistent,
                    &lists.recursive,
                ] {
                    write_i32(out, list.len() as i32);
                    for path in list {
                        write_string(out, path);
                    }
                }
            }
        }
    }
}

/// Appends the header that precedes each operation and each result of a multi.
pub(crate) fn write_multi_header(out: &mut Vec<u8>, kind: i32, done: bool, err: i32) {
    write_i32(out, kind);
    write_bool(out, done);
    write_i32(out, err);
}

fn write_acl(out: &mut Vec<u8>, acl: &[Acl]) {
    write_i32(out, acl.len() as i32);
    for entry in acl {
        write_i32(out, entry.perms);
        write_string(out, &entry.scheme);
        write_string(out, &entry.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::request::Request;

    /// The server decodes every request as the client meant it.
    #[test]
    fn the_server_decodes_the_clients_requests() {
        let path = || "/a".to_string();
        let acl = || {
            vec![Acl {
                perms: 31,
                scheme: "world".into(),
                id: "anyone".into(),
            }]
        };
        let create = |op, mode| SimRequest::Create {
            op,
            path: path(),
            data: Some(vec![1]),
            acl: acl(),
            mode,
            ttl_ms: 5,
        };
        let lists = WatchLists {
            relative_zxid: Zxid(3),
            data: vec![path()],
            recursive: vec![path()],
            ..WatchLists::default()
        };
        for request in [
            create(opcode::CREATE, CreateMode::Ephemeral),
            create(opcode::CREATE_TTL, CreateMode::Ttl),
            create(extension::CREATE_IF_NOT_EXISTS, CreateMode::Ephemeral),
            SimRequest::TryRemove {
                path: path(),
                version: 3,
            },
            SimRequest::RemoveRecursive {
                path: path(),
                nodes_max: 4,
            },
            SimRequest::Multi(vec![
                create(opcode::CREATE2, CreateMode::Persistent),
                SimRequest::Check {
                    path: path(),
                    version: 1,
                },
            ]),
            SimRequest::MultiRead(vec![SimRequest::GetData {
                path: path(),
                watch: true,
            }]),
            SimRequest::SetAcl {
                path: path(),
                acl: acl(),
                version: 2,
            },
            SimRequest::SetData {
                path: path(),
                data: None,
                version: 2,
            },
            SimRequest::GetChildren2 {
                path: path(),
                watch: true,
            },
            SimRequest::AddWatch {
                path: path(),
                mode: 1,
            },
            SimRequest::SetWatches(lists),
            SimRequest::Replace,
            SimRequest::Auth {
                credentials: b"u:p".to_vec(),
            },
            SimRequest::Reconfig(ReconfigSpec {
                all: true,
                joining: vec![(1, false)],
                version: -1,
                ..ReconfigSpec::default()
            }),
            SimRequest::Reconfig(ReconfigSpec {
                joining: vec![(1, true)],
                leaving: vec![2, 3],
                ..ReconfigSpec::default()
            }),
        ] {
            let mut frame = Vec::new();
            request.encode_frame(9, &mut frame);
            assert_eq!(
                frame.len() - 4,
                u32::from_be_bytes(frame[..4].try_into().unwrap()) as usize
            );
            let read = Request::decode(request.opcode(), &frame[12..])
                .unwrap_or_else(|e| panic!("{request:?}: {e:?}"));
            let mut again = Vec::new();
            read.encode(&mut again);
            assert_eq!(again, frame[12..], "{request:?}");
        }
    }
}
