//! Depth-first traversal of a subtree, parents first and siblings sorted by name. Listings are
//! prefetched, so that hundreds of nodes cost one round trip.
//!
//! The walk does not read node data; use [`data_of`] to fetch it in batches.

use crate::connection::{ClientConnection, OwnedReply, WINDOW};
use crate::error::CliError;
use crate::output::CommandOutput;
use crate::path;
use falconer_client::ClientReply;
use falconer_runtime::logging::stderr_line;
use falconer_wire::code::Code;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::record::Stat;
use falconer_wire::request::Request;
use falconer_wire::response::Response;

/// Root of the server's reserved subtree.
pub(crate) const SYSTEM: &str = "/zookeeper";

/// A visited node, with its `Stat` at the time it was listed.
pub(crate) struct WalkedNode {
    pub path: String,
    /// 0 for the root of the walk.
    pub depth: usize,
    /// True for the last child of its parent.
    pub last: bool,
    pub stat: Stat,
}

pub(crate) enum WalkStep {
    Node(WalkedNode),
    /// This node and all its descendants have been visited.
    Left(String),
}

struct QueuedNode {
    path: String,
    depth: usize,
    last: bool,
    listing: Option<WalkListing>,
}

enum WalkListing {
    Gone,
    Here(Vec<String>, Stat),
}

enum WalkTask {
    Enter(QueuedNode),
    Leave(String),
}

/// State of one traversal.
pub(crate) struct SubtreeWalk {
    /// Stack of pending steps.
    pending: Vec<WalkTask>,
    depth_max: usize,
    /// Subtrees to skip, as paths that include the chroot.
    without: Vec<String>,
    /// Number of nodes skipped for lack of read permission.
    unreadable: usize,
    with_types: bool,
}

impl SubtreeWalk {
    pub(crate) fn from(root: &str) -> SubtreeWalk {
        let first = QueuedNode {
            path: root.into(),
            depth: 0,
            last: true,
            listing: None,
        };
        SubtreeWalk {
            pending: vec![WalkTask::Enter(first)],
            depth_max: usize::MAX,
            without: Vec::new(),
            unreadable: 0,
            with_types: false,
        }
    }

    /// Skips the `/zookeeper` subtree.
    pub(crate) fn without_system(self) -> SubtreeWalk {
        self.without(vec![SYSTEM.into()])
    }

    /// Skips these subtrees. The paths include the chroot.
    pub(crate) fn without(mut self, paths: Vec<String>) -> SubtreeWalk {
        self.without = paths;
        self
    }

    /// If `enabled`, each `Stat` identifies containers and TTL nodes. The server must support
    /// [`typed_stat`].
    pub(crate) fn with_types(mut self, enabled: bool) -> SubtreeWalk {
        self.with_types = enabled;
        self
    }

    /// Limits the walk to `levels` levels below the root.
    pub(crate) fn down_to(mut self, levels: usize) -> SubtreeWalk {
        self.depth_max = levels;
        self
    }

    /// Returns the next step, or `None` at the end. Nodes deleted during the walk are skipped,
    /// except for the root. Unreadable nodes are reported on standard error, and the walk then ends
    /// with an error.
    pub(crate) fn next(
        &mut self,
        connection: &mut ClientConnection,
    ) -> Result<Option<WalkStep>, CliError> {
        loop {
            match self.pending.last() {
                None if self.unreadable > 0 => return Err(CliError::Unreadable(self.unreadable)),
                None => return Ok(None),
                Some(WalkTask::Enter(QueuedNode { listing: None, .. })) => {
                    self.prefetch(connection)?
                }
                Some(_) => {}
            }
            match self.pending.pop().expect("the stack is not empty") {
                WalkTask::Leave(path) => return Ok(Some(WalkStep::Left(path))),
                WalkTask::Enter(QueuedNode {
                    path,
                    depth,
                    last,
                    listing: Some(WalkListing::Here(names, stat)),
                }) => {
                    self.pending.push(WalkTask::Leave(path.clone()));
                    if depth < self.depth_max {
                        self.push_children(connection, &path, depth + 1, names);
                    }
                    return Ok(Some(WalkStep::Node(WalkedNode {
                        path,
                        depth,
                        last,
                        stat,
                    })));
                }
                WalkTask::Enter(_) => {}
            }
        }
    }

    /// Returns up to `count` nodes, or an empty vector at the end.
    pub(crate) fn next_nodes(
        &mut self,
        connection: &mut ClientConnection,
        count: usize,
    ) -> Result<Vec<WalkedNode>, CliError> {
        let mut nodes = Vec::new();
        while nodes.len() < count {
            match self.next(connection) {
                Ok(Some(WalkStep::Node(node))) => nodes.push(node),
                Ok(Some(WalkStep::Left(_))) => {}
                Ok(None) => break,
                // The next call returns the error.
                Err(CliError::Unreadable(_)) if !nodes.is_empty() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(nodes)
    }

    /// Prints the remaining paths, one per line.
    pub(crate) fn print(
        mut self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        while let Some(step) = self.next(connection)? {
            if let WalkStep::Node(node) = step {
                out.path(&node.path)?;
            }
        }
        Ok(())
    }

    fn push_children(
        &mut self,
        connection: &ClientConnection,
        parent: &str,
        depth: usize,
        names: Vec<String>,
    ) {
        let mut last = true;
        for name in names.into_iter().rev() {
            let path = path::child(parent, &name);
            if !self.without.contains(&connection.full_path(&path)) {
                self.pending.push(WalkTask::Enter(QueuedNode {
                    path,
                    depth,
                    last,
                    listing: None,
                }));
                last = false;
            }
        }
    }

    /// Prefetches the listings of the next [`WINDOW`] nodes that have none yet.
    fn prefetch(&mut self, connection: &mut ClientConnection) -> Result<(), CliError> {
        let next = self
            .pending
            .iter_mut()
            .rev()
            .filter_map(|pending| match pending {
                WalkTask::Enter(ahead) if ahead.listing.is_none() => Some(ahead),
                _ => None,
            });
        let mut next: Vec<&mut QueuedNode> = next.take(WINDOW).collect();
        let requests: Vec<Request<'_>> = next
            .iter()
            .map(|ahead| Request::GetChildren2 {
                path: connection.full_path(&ahead.path).into(),
                watch: false,
            })
            .collect();
        let listings = connection.call_all(&requests)?;
        let typed: Vec<_> = next
            .iter()
            .filter(|_| self.with_types)
            .map(|ahead| typed_stat(connection.full_path(&ahead.path)))
            .collect();
        let mut typed = if typed.is_empty() {
            Vec::new()
        } else {
            connection.call_all(&typed)?
        }
        .into_iter();
        for (ahead, answer) in next.iter_mut().zip(listings) {
            let typed = typed
                .next()
                .map(|typed| typed.checked(&ahead.path))
                .transpose();
            let (answer, typed) = match answer
                .checked(&ahead.path)
                .and_then(|answer| Ok((answer, typed?)))
            {
                // Keeper allows such a name. The node is not gone, but no request can name it.
                Err(error)
                    if ahead.depth > 0
                        && error.is(Code::NO_NODE)
                        && ahead.path.contains(char::REPLACEMENT_CHARACTER) =>
                {
                    stderr_line!("cannot read {:?}: its name is not UTF-8", ahead.path);
                    self.unreadable += 1;
                    ahead.listing = Some(WalkListing::Gone);
                    continue;
                }
                Err(error)
                    if ahead.depth > 0 && (error.is(Code::NO_NODE) || error.is(Code::NO_AUTH)) =>
                {
                    if error.is(Code::NO_AUTH) {
                        stderr_line!("{error}");
                        self.unreadable += 1;
                    }
                    ahead.listing = Some(WalkListing::Gone);
                    continue;
                }
                answer => answer?,
            };
            let (names, mut stat) = answer.reply().children_and_stat()?;
            if let Some(Response::Stat(typed)) =
                typed.as_ref().map(OwnedReply::response).transpose()?
            {
                stat.ephemeral_owner = typed.ephemeral_owner;
            }
            let mut names: Vec<String> = names.into_iter().map(Into::into).collect();
            names.sort_unstable();
            ahead.listing = Some(WalkListing::Here(names, stat));
        }
        Ok(())
    }
}

/// Builds the request for a `Stat` that identifies containers and TTL nodes.
pub(crate) fn typed_stat(full_path: String) -> Request<'static> {
    Request::Extension(ExtensionRequest::TypedStat {
        path: full_path.into(),
    })
}

/// Counts `root` and its descendants, excluding the `/zookeeper` subtree.
pub(crate) fn count(connection: &mut ClientConnection, root: &str) -> Result<u64, CliError> {
    let full = connection.full_path(root);
    let mut nodes = |full: &str| {
        let answer = connection.call(&Request::GetAllChildrenNumber { path: full.into() }, root)?;
        let Response::Number(below) = answer.response()? else {
            unreachable!("the reply to getAllChildrenNumber")
        };
        Ok::<u64, CliError>(below as u64 + 1)
    };
    Ok(nodes(&full)?
        - if full == path::ROOT {
            nodes(SYSTEM)?
        } else {
            0
        })
}

/// Calls `each` with every node and its getData reply. Skips nodes that have been deleted. An
/// unreadable node is an error, which is returned after the other nodes have been processed.
pub(crate) fn data_of(
    connection: &mut ClientConnection,
    nodes: &[WalkedNode],
    mut each: impl FnMut(&WalkedNode, ClientReply<'_>) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let requests: Vec<Request<'_>> = nodes
        .iter()
        .map(|node| Request::GetData {
            path: connection.full_path(&node.path).into(),
            watch: false,
        })
        .collect();
    let mut unreadable = 0;
    for (node, answer) in nodes.iter().zip(connection.call_all(&requests)?) {
        match answer.checked(&node.path) {
            Err(error) if error.is(Code::NO_NODE) => {}
            Err(error) if error.is(Code::NO_AUTH) => {
                stderr_line!("{error}");
                unreadable += 1;
            }
            answer => each(node, answer?.reply())?,
        }
    }
    if unreadable > 0 {
        Err(CliError::Unreadable(unreadable))
    } else {
        Ok(())
    }
}
