//! Reads and writes subtrees, with their data, ACLs, node types and sequence counters. Ephemeral
//! nodes are skipped because they belong to a session.

mod builder;
pub(crate) mod dump;
mod execute;
pub(crate) mod plan;
mod rejection;
pub(crate) mod sequence;
mod trial;

use crate::connection::{ClientConnection, WINDOW};
use crate::error::CliError;
use crate::path;
use crate::subtree::parents::warn_about_open_parents;
use crate::subtree::walk::{SubtreeWalk, WalkedNode, typed_stat};
use crate::terminal::progress::NodeProgress;
use falconer_core::tree::owner::NodeOwner;
use falconer_runtime::logging::stderr_line;
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::record::Stat;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request, opcode};
use falconer_wire::response::Response;
use plan::ChangePlan;
use sequence::{CounterAdvance, CounterOptions};
use std::io::IsTerminal;

/// Number of nodes per pipelined read.
pub(crate) const READ_AT_ONCE: usize = 64;

/// A node being copied.
pub(crate) struct SubtreeEntry {
    pub path: String,
    pub data: Option<Vec<u8>>,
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

    /// Builds the request that creates this node at `path`.
    pub(crate) fn create_request(&self, path: String) -> Request<'_> {
        let acl = self.acl.as_ref().map_or(OPEN_ACL, EncodedAcl::list);
        let create = |mode| CreateRequest {
            path: path.into(),
            data: self.data.as_deref(),
            acl,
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

/// Returns true if the server identifies containers and TTL nodes. ZooKeeper and release 0.1.0 do
/// not.
pub(crate) fn reports_types(server: &ClientConnection) -> Result<bool, CliError> {
    match server.knows(&typed_stat(path::ROOT.into())) {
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

/// A subtree as read from a server. Paths are relative to its root, which is `/`.
#[derive(Default)]
pub(crate) struct Subtree {
    /// Parents first.
    pub entries: Vec<SubtreeEntry>,
    pub ephemerals: Vec<String>,
}

impl Subtree {
    /// Adds `root` and, if `recursive` is true, its descendants. After an error, it holds the nodes
    /// that were read.
    pub(crate) fn read(
        &mut self,
        from: &mut ClientConnection,
        root: &str,
        recursive: bool,
        parts: NodeParts,
    ) -> Result<(), CliError> {
        let mut walk = SubtreeWalk::from(root)
            .without_system()
            .down_to(if recursive { usize::MAX } else { 0 });
        let relative = |path: &str| {
            path::below(root, path)
                .expect("a walk stays below its root")
                .to_owned()
        };
        loop {
            let found = walk.next_nodes(from, READ_AT_ONCE)?;
            if found.is_empty() {
                return Ok(());
            }
            let (ephemerals, nodes): (Vec<WalkedNode>, Vec<WalkedNode>) = found
                .into_iter()
                .partition(|node| NodeOwner::of(node.stat.ephemeral_owner).is_session());
            self.ephemerals
                .extend(ephemerals.iter().map(|node| relative(&node.path)));
            let paths: Vec<&str> = nodes.iter().map(|node| node.path.as_str()).collect();
            for (node, read) in nodes.iter().zip(read_nodes(from, &paths, parts)?) {
                match read {
                    Some((entry, _)) if entry.owner.is_session() => {
                        self.ephemerals.push(relative(&node.path))
                    }
                    Some((entry, _)) => self.entries.push(SubtreeEntry {
                        path: relative(&node.path),
                        ..entry
                    }),
                    None if node.depth > 0 => {}
                    None => {
                        return Err(CliError::refused(
                            opcode::GET_DATA,
                            Code::NO_NODE,
                            &node.path,
                        ));
                    }
                }
            }
        }
    }
}

/// Reads each node. Paths exclude the chroot. Yields `None` for a node that does not exist.
pub(crate) fn read_nodes(
    from: &mut ClientConnection,
    paths: &[&str],
    parts: NodeParts,
) -> Result<Vec<Option<(SubtreeEntry, Stat)>>, CliError> {
    let mut requests = Vec::new();
    for path in paths.iter().map(|path| from.full_path(path)) {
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
    let mut nodes = Vec::with_capacity(paths.len());
    for &path in paths {
        let own: Vec<_> = replies
            .by_ref()
            .take(requests.len() / paths.len())
            .collect();
        if own.iter().any(|reply| reply.reply().err == Code::NO_NODE) {
            nodes.push(None);
            continue;
        }
        let mut entry = SubtreeEntry::at(path.into());
        let mut typed = None;
        for reply in own {
            match reply.checked(path)?.response()? {
                Response::Acl(list, _) => {
                    // The server replaces password hashes with `x` for clients that lack the admin
                    // permission.
                    if list
                        .iter()
                        .any(|entry| entry.scheme == "digest" && entry.id.ends_with(":x"))
                    {
                        let mut what = format!(
                            "cannot read the full ACL of {path}: authenticate with the admin permission"
                        );
                        if parts.is_acl_optional {
                            what += ", or use --no-acl";
                        }
                        return Err(CliError::Failed(what));
                    }
                    // ClickHouse Keeper reports the open ACL as an empty list.
                    entry.acl = (!list.is_open() && list.iter().next().is_some())
                        .then(|| EncodedAcl::of(&list));
                }
                Response::Stat(stat) => typed = Some(stat),
                Response::Data(data, stat) => {
                    let data = data.map(Into::into);
                    let owner = NodeOwner::of(typed.unwrap_or(stat).ephemeral_owner);
                    let next_sequence = Some(sequence::counter(&typed.unwrap_or(stat)));
                    let version = stat.version;
                    let aversion = stat.aversion;
                    nodes.push(Some((
                        SubtreeEntry {
                            data,
                            owner,
                            next_sequence,
                            version,
                            aversion,
                            ..entry
                        },
                        stat,
                    )));
                    break;
                }
                _ => unreachable!("the response to one of the three requests"),
            }
        }
    }
    Ok(nodes)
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

/// Writes `entries` below `root`, and creates its missing parents. With `overwrite`, existing nodes
/// get the new data; otherwise they are an error. An error after the first transaction reports how
/// many nodes were written.
pub(crate) fn write_subtree(
    connection: &mut ClientConnection,
    root: &str,
    mut entries: Vec<SubtreeEntry>,
    overwrite: bool,
    counters: &CounterOptions,
) -> Result<(), CliError> {
    entries.sort_unstable_by(|a, b| a.path.split('/').cmp(b.path.split('/')));
    if let Some(twice) = entries.windows(2).find(|pair| pair[0].path == pair[1].path) {
        return Err(CliError::Failed(format!(
            "the input contains {} twice",
            twice[0].path
        )));
    }
    for entry in &mut entries {
        entry.path = path::join(root, &entry.path);
    }
    let with_types = reports_types(connection)?;
    let existing = stats(
        connection,
        &entries
            .iter()
            .map(|entry| connection.full_path(&entry.path))
            .collect::<Vec<_>>(),
        with_types,
    )?;
    let mut plan = ChangePlan::default();
    let mut counter_gaps = Vec::new();
    for (entry, stat) in entries.into_iter().zip(existing) {
        counter_gaps.extend(CounterAdvance::toward(
            &entry,
            stat.as_ref().map_or(0, sequence::counter),
        ));
        match stat {
            None => plan.create.push(entry),
            Some(stat) if overwrite => {
                check_same_type(&entry, NodeOwner::of(stat.ephemeral_owner), with_types)?;
                plan.set.push(entry);
            }
            // The root node always exists, so it is not a conflict.
            Some(_) if entry.path == path::ROOT => {
                if entry.acl.is_some() || entry.data.is_some_and(|data| !data.is_empty()) {
                    stderr_line!(
                        "the data and the ACL of / are not copied, because it already exists"
                    );
                }
            }
            Some(_) => {
                return Err(CliError::refused(
                    opcode::CREATE,
                    Code::NODE_EXISTS,
                    &entry.path,
                ));
            }
        }
    }
    check_same_acls(connection, &plan.set)?;
    plan.plan_parents(connection, root)?;
    // A new parent must not issue the name of a sequential `root` again. Larger numbers are more
    // likely timestamps.
    if let Some((parent, number)) = sequence::parent(root).zip(sequence::suffix(root))
        && !plan.parents.is_empty()
        && number < sequence::STEPS_MAX
    {
        counter_gaps.push(CounterAdvance {
            path: parent.into(),
            steps: number + 1,
            may_expire: false,
        });
    }
    plan.plan_counters(counter_gaps, counters)?;
    let mut progress = NodeProgress::new("written", (plan.create.len() + plan.set.len()) as u64);
    let done = plan
        .execute(connection, true, &mut progress)
        .and_then(|rejected| rejected.map_or(Ok(()), |rejected| Err(rejected.error())));
    done.map_err(|error| progress.stopped(error))?;
    drop(progress);
    if plan.create.first().is_some_and(|top| top.acl.is_some()) {
        warn_about_open_parents(&plan.parents, &connection.full_path(root));
    }
    Ok(())
}

/// Fails if `entry` would overwrite a node with another lifetime. Without `is_known`, containers
/// and TTL nodes look persistent.
fn check_same_type(
    entry: &SubtreeEntry,
    existing: NodeOwner,
    is_known: bool,
) -> Result<(), CliError> {
    let why = match existing {
        NodeOwner::Session(_) => "it is ephemeral",
        _ if is_known && existing != entry.owner => {
            "its type or TTL differs from the source's; delete it first"
        }
        _ => return Ok(()),
    };
    Err(CliError::Failed(format!(
        "cannot overwrite {}: {why}. Nothing was changed",
        entry.path
    )))
}

/// Fails if protected data would overwrite a node that has another ACL. Setting the ACL afterwards
/// would expose the data in between.
fn check_same_acls(
    connection: &mut ClientConnection,
    entries: &[SubtreeEntry],
) -> Result<(), CliError> {
    let protected: Vec<&SubtreeEntry> =
        entries.iter().filter(|entry| entry.acl.is_some()).collect();
    for entries in protected.chunks(READ_AT_ONCE) {
        let paths: Vec<&str> = entries.iter().map(|entry| entry.path.as_str()).collect();
        for (entry, existing) in entries.iter().zip(read_nodes(
            connection,
            &paths,
            NodeParts {
                acl: true,
                is_acl_optional: false,
                types: false,
            },
        )?) {
            if existing.is_some_and(|(existing, _)| existing.acl != entry.acl) {
                let remedy = "set its ACL first, or copy with --no-acl. Nothing was changed";
                return Err(CliError::Failed(format!(
                    "cannot overwrite {}: its ACL differs from the source's; {remedy}",
                    entry.path
                )));
            }
        }
    }
    Ok(())
}
