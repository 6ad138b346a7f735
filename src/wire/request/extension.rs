//! Extensions to the ZooKeeper protocol. `docs/internals/client-protocol.md` specifies the encoding.
//!
//! Opcodes 500 to 506 come from ClickHouse Keeper and are encoded as its clients expect. Paged
//! child listing (2000), leadership transfer (2001), tree replacement (2002), the typed Stat (2010)
//! and subtree pages (2024) are specific to Falconer. Keeper's recursive list is in `keeper`.

use super::CreateRequest;
use crate::jute::{JuteReader, Malformed, write_bool, write_i32, write_string};
use crate::record::Stat;
use std::borrow::Cow;

/// Extension opcodes. They are far from ZooKeeper's range, so no stock client sends one.
pub mod opcode {
    pub const FILTERED_LIST: i32 = 500;
    pub const CHECK_NOT_EXISTS: i32 = 501;
    pub const CREATE_IF_NOT_EXISTS: i32 = 502;
    pub const REMOVE_RECURSIVE: i32 = 503;
    pub const CHECK_STAT: i32 = 504;
    pub const TRY_REMOVE: i32 = 505;
    pub const LIST_WITH_STATS_AND_DATA: i32 = 506;
    pub const CHILDREN_PAGE: i32 = 2000;
    pub const LEAD: i32 = 2001;
    pub const REPLACE: i32 = 2002;
    pub const TYPED_STAT: i32 = 2010;
    /// Follows the opcodes of the feed, which also keep state between requests.
    pub const SUBTREE_PAGE: i32 = 2024;

    /// Returns whether the leader orders this request. Other requests are handled by the server
    /// that receives them.
    pub fn is_write(op: i32) -> bool {
        matches!(
            op,
            CREATE_IF_NOT_EXISTS | REMOVE_RECURSIVE | TRY_REMOVE | REPLACE
        )
    }

    /// Returns whether the request is allowed in a multi.
    pub(crate) fn in_multi(op: i32) -> bool {
        matches!(
            op,
            CREATE_IF_NOT_EXISTS | REMOVE_RECURSIVE | TRY_REMOVE | CHECK_NOT_EXISTS | CHECK_STAT
        )
    }

    /// Returns whether the request is allowed in a multiRead.
    pub(crate) fn in_multi_read(op: i32) -> bool {
        matches!(op, FILTERED_LIST | LIST_WITH_STATS_AND_DATA)
    }
}

/// Selects the children that a listing returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChildFilter {
    All,
    Persistent,
    Ephemeral,
}

/// An extension request, borrowed from its frame.
#[derive(Clone, Debug)]
pub enum ExtensionRequest<'a> {
    FilteredList {
        path: Cow<'a, str>,
        watch: bool,
        filter: ChildFilter,
    },
    /// Succeeds if the node does not exist or has a different version. Version -1 matches any
    /// version.
    CheckNotExists {
        path: Cow<'a, str>,
        version: i32,
    },
    CreateIfNotExists(CreateRequest<'a>),
    /// Removes the node and its descendants, unless they number more than `nodes_max`.
    RemoveRecursive {
        path: Cow<'a, str>,
        nodes_max: u32,
    },
    /// Succeeds if the node has this version and matches every field of `stat` that is not -1.
    CheckStat {
        path: Cow<'a, str>,
        version: i32,
        stat: Stat,
    },
    /// Like delete, but succeeds without effect if the node is missing, has a different version or
    /// has children.
    TryRemove {
        path: Cow<'a, str>,
        version: i32,
    },
    ListWithStatsAndData {
        path: Cow<'a, str>,
        watch: bool,
        filter: ChildFilter,
        stats: bool,
        data: bool,
    },
    ChildrenPage(ChildrenPageRequest<'a>),
    /// Transfers leadership to `server`.
    Lead {
        server: i32,
    },
    /// Replaces the tree with the data that this session staged under `/zookeeper/restore`, and
    /// closes all sessions.
    Replace,
    /// Returns the node's Stat with the stored owner field, which identifies containers and TTL
    /// nodes. Other responses report 0 for them.
    TypedStat {
        path: Cow<'a, str>,
    },
    /// Returns the next nodes of a subtree, all as of the zxid of its first page.
    SubtreePage {
        path: Cow<'a, str>,
        is_first: bool,
    },
}

/// A request for children in name order, starting at the first name greater than `after`.
#[derive(Clone, Debug)]
pub struct ChildrenPageRequest<'a> {
    pub path: Cow<'a, str>,
    /// Empty for the first page.
    pub after: Cow<'a, str>,
    /// Maximum number of names. 0 selects the server's limit.
    pub names_max: i32,
    /// Maximum encoded size of the names. 0 selects the server's limit. The first name is returned
    /// even if it is larger.
    pub bytes_max: i32,
    /// Sets a one-shot child watch, as getChildren does.
    pub watch: bool,
}

impl ChildFilter {
    fn read(r: &mut JuteReader<'_>) -> Result<ChildFilter, Malformed> {
        match r.u8()? {
            0 => Ok(ChildFilter::All),
            1 => Ok(ChildFilter::Persistent),
            2 => Ok(ChildFilter::Ephemeral),
            _ => Err(Malformed),
        }
    }
}

impl<'a> ExtensionRequest<'a> {
    /// Decodes the record of an extension request. Returns `None` if `op` is not an extension
    /// opcode.
    pub(crate) fn decode(
        op: i32,
        r: &mut JuteReader<'a>,
    ) -> Result<Option<ExtensionRequest<'a>>, Malformed> {
        Ok(Some(match op {
            opcode::FILTERED_LIST => ExtensionRequest::FilteredList {
                path: r.required()?,
                watch: r.bool()?,
                filter: ChildFilter::read(r)?,
            },
            opcode::CHECK_NOT_EXISTS => ExtensionRequest::CheckNotExists {
                path: r.required()?,
                version: r.i32()?,
            },
            opcode::CREATE_IF_NOT_EXISTS => {
                ExtensionRequest::CreateIfNotExists(CreateRequest::read(r)?)
            }
            opcode::REMOVE_RECURSIVE => ExtensionRequest::RemoveRecursive {
                path: r.required()?,
                nodes_max: r.i32()? as u32,
            },
            opcode::CHECK_STAT => ExtensionRequest::CheckStat {
                path: r.required()?,
                version: r.i32()?,
                stat: Stat::decode(r)?,
            },
            opcode::TRY_REMOVE => ExtensionRequest::TryRemove {
                path: r.required()?,
                version: r.i32()?,
            },
            opcode::LIST_WITH_STATS_AND_DATA => ExtensionRequest::ListWithStatsAndData {
                path: r.required()?,
                watch: r.bool()?,
                filter: ChildFilter::read(r)?,
                stats: r.bool()?,
                data: r.bool()?,
            },
            opcode::CHILDREN_PAGE => ExtensionRequest::ChildrenPage(ChildrenPageRequest {
                path: r.required()?,
                after: r.string()?.unwrap_or_default(),
                names_max: r.i32()?,
                bytes_max: r.i32()?,
                watch: r.bool()?,
            }),
            opcode::LEAD => ExtensionRequest::Lead { server: r.i32()? },
            opcode::REPLACE => ExtensionRequest::Replace,
            opcode::TYPED_STAT => ExtensionRequest::TypedStat {
                path: r.required()?,
            },
            opcode::SUBTREE_PAGE => ExtensionRequest::SubtreePage {
                path: r.required()?,
                is_first: r.bool()?,
            },
            _ => return Ok(None),
        }))
    }

    /// Returns the request's opcode.
    pub fn opcode(&self) -> i32 {
        match self {
            ExtensionRequest::FilteredList { .. } => opcode::FILTERED_LIST,
            ExtensionRequest::CheckNotExists { .. } => opcode::CHECK_NOT_EXISTS,
            ExtensionRequest::CreateIfNotExists(_) => opcode::CREATE_IF_NOT_EXISTS,
            ExtensionRequest::RemoveRecursive { .. } => opcode::REMOVE_RECURSIVE,
            ExtensionRequest::CheckStat { .. } => opcode::CHECK_STAT,
            ExtensionRequest::TryRemove { .. } => opcode::TRY_REMOVE,
            ExtensionRequest::ListWithStatsAndData { .. } => opcode::LIST_WITH_STATS_AND_DATA,
            ExtensionRequest::ChildrenPage(_) => opcode::CHILDREN_PAGE,
            ExtensionRequest::Lead { .. } => opcode::LEAD,
            ExtensionRequest::Replace => opcode::REPLACE,
            ExtensionRequest::TypedStat { .. } => opcode::TYPED_STAT,
            ExtensionRequest::SubtreePage { .. } => opcode::SUBTREE_PAGE,
        }
    }

    /// Returns the request's path, or an empty string if it has none.
    pub fn path(&self) -> &str {
        match self {
            ExtensionRequest::FilteredList { path, .. }
            | ExtensionRequest::CheckNotExists { path, .. }
            | ExtensionRequest::CreateIfNotExists(CreateRequest { path, .. })
            | ExtensionRequest::RemoveRecursive { path, .. }
            | ExtensionRequest::CheckStat { path, .. }
            | ExtensionRequest::TryRemove { path, .. }
            | ExtensionRequest::TypedStat { path }
            | ExtensionRequest::SubtreePage { path, .. }
            | ExtensionRequest::ListWithStatsAndData { path, .. }
            | ExtensionRequest::ChildrenPage(ChildrenPageRequest { path, .. }) => path,
            ExtensionRequest::Lead { .. } | ExtensionRequest::Replace => "",
        }
    }

    /// Returns whether the request sets a watch.
    pub fn watches(&self) -> bool {
        match self {
            ExtensionRequest::FilteredList { watch, .. }
            | ExtensionRequest::ListWithStatsAndData { watch, .. } => *watch,
            ExtensionRequest::ChildrenPage(page) => page.watch,
            _ => false,
        }
    }

    /// Appends the record, without header.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            ExtensionRequest::FilteredList {
                path,
                watch,
                filter,
            } => {
                write_string(out, path);
                write_bool(out, *watch);
                out.push(*filter as u8);
            }
            ExtensionRequest::CheckNotExists { path, version }
            | ExtensionRequest::TryRemove { path, version } => {
                write_string(out, path);
                write_i32(out, *version);
            }
            ExtensionRequest::CreateIfNotExists(create) => create.encode(out),
            ExtensionRequest::RemoveRecursive { path, nodes_max } => {
                write_string(out, path);
                write_i32(out, *nodes_max as i32);
            }
            ExtensionRequest::CheckStat {
                path,
                version,
                stat,
            } => {
                write_string(out, path);
                write_i32(out, *version);
                stat.encode(out);
            }
            ExtensionRequest::ListWithStatsAndData {
                path,
                watch,
                filter,
                stats,
                data,
            } => {
                write_string(out, path);
                write_bool(out, *watch);
                out.push(*filter as u8);
                write_bool(out, *stats);
                write_bool(out, *data);
            }
            ExtensionRequest::ChildrenPage(page) => {
                write_string(out, &page.path);
                write_string(out, &page.after);
                write_i32(out, page.names_max);
                write_i32(out, page.bytes_max);
                write_bool(out, page.watch);
            }
            ExtensionRequest::Lead { server } => write_i32(out, *server),
            ExtensionRequest::Replace => {}
            ExtensionRequest::TypedStat { path } => write_string(out, path),
            ExtensionRequest::SubtreePage { path, is_first } => {
                write_string(out, path);
                write_bool(out, *is_first);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::create_mode::CreateMode;
    use crate::request::{MultiOps, OPEN_ACL, Request, RequestDecodeError, opcode as stock};

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|b| format!("{b:02x}")).collect()
    }

    fn all() -> Vec<ExtensionRequest<'static>> {
        let path = Cow::Borrowed("/p");
        let stat = Stat {
            czxid: -1,
            mzxid: 2,
            version: 3,
            ..Stat::default()
        };
        let create = CreateRequest {
            path: path.clone(),
            data: Some(b"d"),
            acl: OPEN_ACL,
            mode: CreateMode::Ephemeral,
        };
        vec![
            ExtensionRequest::FilteredList {
                path: path.clone(),
                watch: true,
                filter: ChildFilter::Ephemeral,
            },
            ExtensionRequest::CheckNotExists {
                path: path.clone(),
                version: -1,
            },
            ExtensionRequest::CreateIfNotExists(create),
            ExtensionRequest::RemoveRecursive {
                path: path.clone(),
                nodes_max: u32::MAX,
            },
            ExtensionRequest::CheckStat {
                path: path.clone(),
                version: 3,
                stat,
            },
            ExtensionRequest::TryRemove {
                path: path.clone(),
                version: 7,
            },
            ExtensionRequest::ListWithStatsAndData {
                path: path.clone(),
                watch: false,
                filter: ChildFilter::All,
                stats: true,
                data: false,
            },
            ExtensionRequest::ChildrenPage(ChildrenPageRequest {
                path,
                after: "x".into(),
                names_max: 10,
                bytes_max: 0,
                watch: false,
            }),
            ExtensionRequest::Lead { server: 3 },
            ExtensionRequest::Replace,
        ]
    }

    #[test]
    fn records_round_trip_and_truncated_ones_are_rejected() {
        for extension in all() {
            let mut body = Vec::new();
            let op = extension.opcode();
            extension.encode(&mut body);
            let again = Request::decode(op, &body).unwrap();
            assert_eq!(format!("{again:?}"), format!("Extension({extension:?})"));
            assert_eq!(again.opcode(), op);
            for end in 0..body.len() {
                assert_eq!(
                    Request::decode(op, &body[..end]).unwrap_err(),
                    RequestDecodeError::Malformed,
                    "{op} truncated at {end}"
                );
            }
        }
    }

    #[test]
    fn the_encoding_matches_clickhouse_keeper_clients() {
        let bytes = |at: usize| {
            let mut body = Vec::new();
            all()[at].encode(&mut body);
            hex(&body)
        };
        assert_eq!(bytes(0), "000000022f700102");
        assert_eq!(bytes(3), "000000022f70ffffffff");
        assert_eq!(bytes(6), "000000022f7000000100");
        assert_eq!(bytes(7), "000000022f7000000001780000000a0000000000");
        assert_eq!(bytes(4).len(), 2 * (6 + 4 + 68));
    }

    #[test]
    fn multi_and_multi_read_accept_only_their_own_extensions() {
        for extension in all() {
            let op = extension.opcode();
            let raw = MultiOps::encode_ops(&[Request::Extension(extension)]);
            assert_eq!(
                Request::decode(stock::MULTI, &raw).is_ok(),
                opcode::in_multi(op),
                "{op}"
            );
            assert_eq!(
                Request::decode(stock::MULTI_READ, &raw).is_ok(),
                opcode::in_multi_read(op),
                "{op}"
            );
        }
        for op in [499, 997, 1000, 1999, 2003] {
            assert_eq!(
                Request::decode(op, &[0; 100]).unwrap_err(),
                RequestDecodeError::Unimplemented,
                "{op}"
            );
        }
    }
}
