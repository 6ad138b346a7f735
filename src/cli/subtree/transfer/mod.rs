//! Reads and writes subtrees, with their data, ACLs, node types and sequence counters. Ephemeral
//! nodes are skipped because they belong to a session.

pub(crate) mod acl_changes;
mod builder;
pub(crate) mod diff;
pub(crate) mod dump;
mod execute;
pub(crate) mod input;
mod json_stream;
mod order;
mod pages;
pub(crate) mod plan;
mod quota_room;
mod read;
mod rejection;
pub(crate) mod sequence;
pub(super) mod trial;
mod versions;
mod write;

pub(crate) use read::{Subtree, SubtreeMoment, read_subtree};
pub(crate) use write::WriteOptions;

use crate::connection::{ClientConnection, OwnedReply, WINDOW};
use crate::error::CliError;
use crate::path;
use crate::subtree::walk::typed_stat;
use falconer_runtime::logging::stderr_line;
use falconer_tree::owner::NodeOwner;
use falconer_wire::acl_text::{EncodedAcl, check_unmasked};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::record::Stat;
use falconer_wire::request::{AclList, CreateRequest, OPEN_ACL, Request};
use falconer_wire::response::Response;
use std::io::IsTerminal;

/// Number of nodes per pipelined read.
pub(crate) const READ_AT_ONCE: usize = 64;
/// Maximum number of attempts to read a node's data and ACL without a change between the two.
const READ_ATTEMPTS_MAX: usize = 100;

/// A node being copied.
#[derive(PartialEq, Debug)]
pub(crate) struct SubtreeEntry {
    pub path: String,
    pub data: Option<Box<[u8]>>,
    /// `None` for the open ACL.
    pub acl: Option<EncodedAcl>,
    pub owner: NodeOwner,
    /// The sequence counter. `None` if a dump does not state it.
    pub next_sequence: Option<u32>,
    /// Data and ACL versions when the node was read; -1 matches any version.
    pub version: i32,
    pub aversion: i32,
}

impl SubtreeEntry {
    /// Returns a persistent node with no data and the open ACL.
    pub(crate) fn at(path: String) -> SubtreeEntry {
        SubtreeEntry {
            path,
            data: None,
            acl: None,
            owner: NodeOwner::None,
            next_sequence: None,
            version: -1,
            aversion: -1,
        }
    }

    /// `stat` belongs to the node's data, and `typed` has its type.
    fn set_stats(&mut self, stat: &Stat, typed: &Stat) {
        self.owner = NodeOwner::of(typed.ephemeral_owner);
        self.next_sequence = Some(sequence::counter(typed));
        self.version = stat.version;
        self.aversion = stat.aversion;
    }

    fn acl_list(&self) -> AclList<'_> {
        self.acl.as_ref().map_or(OPEN_ACL, EncodedAcl::list)
    }

    /// Builds the request that creates this node at `path`.
    pub(crate) fn create_request(&self, path: String) -> Request<'_> {
        let create = |mode| CreateRequest {
            path: path.into(),
            data: self.data.as_deref(),
            acl: self.acl_list(),
            mode,
        };
        match self.owner {
            NodeOwner::Container => Request::CreateContainer(create(CreateMode::Container)),
            NodeOwner::Ttl(ttl_ms) => Request::CreateTtl(create(CreateMode::Ttl), ttl_ms),
            _ => Request::Create(create(CreateMode::Persistent)),
        }
    }
}

/// The optional parts of a node to read.
#[derive(Clone, Copy)]
pub(crate) struct NodeParts {
    /// If false, every node gets the open ACL.
    pub acl: bool,
    /// The command accepts `--no-acl`, so an error may suggest it.
    pub is_acl_optional: bool,
    /// If false, containers and TTL nodes look persistent. Requires [`reports_types`].
    pub types: bool,
}

impl NodeParts {
    /// For reading the ACLs that a command is about to rely on.
    const ACL: NodeParts = NodeParts {
        acl: true,
        is_acl_optional: false,
        types: false,
    };
}

/// Returns true if the server identifies containers and TTL nodes. ZooKeeper and release 0.1.0 do
/// not.
pub(crate) fn reports_types(server: &ClientConnection) -> Result<bool, CliError> {
    implements(server, &typed_stat(path::ROOT.into()))
}

fn implements(server: &ClientConnection, request: &Request<'_>) -> Result<bool, CliError> {
    match server.knows(request) {
        // Some implementations close the connection without a response.
        Err(CliError::Closed) => Ok(false),
        known => known,
    }
}

/// Warns an interactive user that a source does not report node types. In a script, the warning
/// would appear on every run.
pub(crate) fn warn_about_types() {
    if std::io::stderr().is_terminal() {
        stderr_line!(
            "the source does not report node types: any containers and TTL nodes are copied as persistent nodes"
        );
    }
}

/// Reads each node. Paths exclude the chroot. Yields `None` for a node that does not exist.
///
/// The ACL and the data of a node take two requests, but both are from the same moment. Otherwise a
/// copy could pair a secret with the open ACL that the node had just before.
pub(crate) fn read_nodes(
    from: &mut ClientConnection,
    paths: &[&str],
    parts: NodeParts,
) -> Result<Vec<Option<(SubtreeEntry, Stat)>>, CliError> {
    let mut nodes: Vec<_> = paths.iter().map(|_| None).collect();
    let mut unread: Vec<usize> = (0..paths.len()).collect();
    for _ in 0..READ_ATTEMPTS_MAX {
        let mut requests = Vec::new();
        for path in unread.iter().map(|at| from.full_path(paths[*at])) {
            requests.extend(parts.acl.then(|| Request::GetAcl {
                path: path.clone().into(),
            }));
            requests.extend(parts.types.then(|| typed_stat(path.clone())));
            requests.push(Request::GetData {
                path: path.into(),
                watch: false,
            });
        }
        let mut replies = from.call_all(&requests)?.into_iter();
        let requests_per_node = 1 + usize::from(parts.acl) + usize::from(parts.types);
        for at in std::mem::take(&mut unread) {
            let own = replies.by_ref().take(requests_per_node).collect();
            match decode_node(paths[at], own, parts)? {
                NodeRead::Missing => {}
                NodeRead::Torn => unread.push(at),
                NodeRead::Whole(entry, stat) => nodes[at] = Some((entry, stat)),
            }
        }
        if unread.is_empty() {
            return Ok(nodes);
        }
    }
    Err(CliError::Failed(format!(
        "cannot read {}: its ACL changed during each of {READ_ATTEMPTS_MAX} attempts",
        paths[unread[0]]
    )))
}

enum NodeRead {
    Missing,
    /// The node was replaced, or its ACL was set, between two of the requests.
    Torn,
    Whole(SubtreeEntry, Stat),
}

fn decode_node(
    path: &str,
    replies: Vec<OwnedReply>,
    parts: NodeParts,
) -> Result<NodeRead, CliError> {
    if replies
        .iter()
        .any(|reply| reply.reply().err == Code::NO_NODE)
    {
        return Ok(NodeRead::Missing);
    }
    let mut entry = SubtreeEntry::at(path.into());
    let mut acl_stat = None;
    let mut typed = None;
    for reply in replies {
        match reply.checked(path)?.response()? {
            Response::Acl(list, stat) => {
                entry.acl = copyable_acl(path, &list, parts)?;
                acl_stat = Some(stat);
            }
            Response::Stat(stat) => typed = Some(stat),
            Response::Data(data, stat) => {
                let acl_identity = |stat: Stat| (stat.czxid, stat.aversion);
                if acl_stat.is_some_and(|earlier| acl_identity(earlier) != acl_identity(stat)) {
                    return Ok(NodeRead::Torn);
                }
                entry.data = data.map(Into::into);
                entry.set_stats(&stat, &typed.unwrap_or(stat));
                return Ok(NodeRead::Whole(entry, stat));
            }
            _ => unreachable!("the response to one of the three requests"),
        }
    }
    unreachable!("the last request of each node is getData")
}

/// Returns `None` for the open ACL.
fn copyable_acl(
    path: &str,
    list: &AclList<'_>,
    parts: NodeParts,
) -> Result<Option<EncodedAcl>, CliError> {
    if check_unmasked(list).is_err() {
        let mut what =
            format!("cannot read the full ACL of {path}: authenticate with the admin permission");
        if parts.is_acl_optional {
            what += ", or use --no-acl";
        }
        return Err(CliError::Failed(what));
    }
    // ClickHouse Keeper reports the open ACL as an empty list.
    let is_open = list.is_open() || list.iter().next().is_none();
    Ok((!is_open).then(|| EncodedAcl::of(list)))
}

/// Returns the `Stat` of each node, or `None` if it does not exist. Paths include the chroot.
pub(crate) fn stats(
    connection: &mut ClientConnection,
    full_paths: &[String],
    with_types: bool,
) -> Result<Vec<Option<Stat>>, CliError> {
    let request = |path: &String| {
        if with_types {
            typed_stat(path.clone())
        } else {
            Request::Exists {
                path: path.clone().into(),
                watch: false,
            }
        }
    };
    let mut stats = Vec::with_capacity(full_paths.len());
    for paths in full_paths.chunks(WINDOW) {
        for (path, reply) in paths
            .iter()
            .zip(connection.call_all(&paths.iter().map(request).collect::<Vec<_>>())?)
        {
            stats.push(match reply.reply().err {
                Code::NO_NODE => None,
                _ => match reply.checked(connection.shown_path(path))?.response()? {
                    Response::Stat(stat) => Some(stat),
                    _ => unreachable!("the response to exists"),
                },
            });
        }
    }
    Ok(stats)
}
