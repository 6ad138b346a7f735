//! Depth-first traversal of a subtree, parents first and siblings sorted by name.
//!
//! One round trip lists the next [`WINDOW`] known nodes in walk order, whatever their parents. A
//! node is known as soon as the listing of its parent has arrived. So the window is full in any
//! tree that is wide enough, and the walk holds at most one window of listings for each level.
//! It keeps only as many listings of a window as fit in [`WINDOW_BYTES_MAX`], and fetches the
//! others again when it has room for them.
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
use std::cmp::Ordering;
use std::collections::{HashMap, VecDeque};

/// Root of the server's reserved subtree.
pub(crate) const SYSTEM: &str = "/zookeeper";
/// The node below which all quotas are stored.
pub(crate) const QUOTA_ROOT: &str = "/zookeeper/quota";

/// A window takes no further listing once it has this size.
const WINDOW_BYTES_MAX: usize = 2 << 20;

/// Compares two paths by the order in which a walk visits them.
pub(crate) fn walk_order(one: &str, other: &str) -> Ordering {
    one.split('/').cmp(other.split('/'))
}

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

/// A node that is known, but not yet listed.
struct KnownNode {
    path: String,
    depth: usize,
    last: bool,
}

/// A node that is listed, but not yet visited.
enum ListedNode {
    /// The node, and the key of its children if the walk visits any.
    Present(WalkedNode, Option<SiblingsId>),
    Deleted,
    /// Holds the message for the user.
    Unreadable(String),
}

/// The replies about one node.
struct Listing {
    typed: Option<OwnedReply>,
    children: OwnedReply,
}

type SiblingsId = u64;

/// The children of one node that have not been visited. The listed ones come first in walk order.
struct Siblings {
    parent: String,
    depth: usize,
    listed: VecDeque<ListedNode>,
    unlisted: VecDeque<Box<str>>,
}

/// State of one traversal.
pub(crate) struct SubtreeWalk {
    /// `None` once the root has been listed.
    root: Option<String>,
    /// The nodes that have been entered but not left, outermost first, each with its children.
    entered: Vec<(String, Option<SiblingsId>)>,
    siblings: HashMap<SiblingsId, Siblings>,
    next_siblings_id: SiblingsId,
    /// The siblings that have unlisted nodes. The last entry has the first of them in walk order.
    to_list: Vec<SiblingsId>,
    /// The sizes of the listings that did not fit in their window, by path.
    discarded_bytes: HashMap<String, usize>,
    depth_max: usize,
    /// Subtrees to skip, as paths that include the chroot.
    without: Vec<String>,
    /// Number of nodes skipped for lack of read permission.
    unreadable: usize,
    with_types: bool,
}

impl SubtreeWalk {
    pub(crate) fn from(root: &str) -> SubtreeWalk {
        SubtreeWalk {
            root: Some(root.into()),
            entered: Vec::new(),
            siblings: HashMap::new(),
            next_siblings_id: 0,
            to_list: Vec::new(),
            discarded_bytes: HashMap::new(),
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
            let node = match self.root.take() {
                Some(path) => self.list_root(connection, path)?,
                None => self.next_child(connection)?,
            };
            match node {
                Some(ListedNode::Present(node, children)) => {
                    self.entered.push((node.path.clone(), children));
                    return Ok(Some(WalkStep::Node(node)));
                }
                Some(ListedNode::Deleted) => {}
                Some(ListedNode::Unreadable(message)) => {
                    stderr_line!("{message}");
                    self.unreadable += 1;
                }
                None => return self.leave(),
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

    /// Leaves the innermost entered node, or ends the walk.
    fn leave(&mut self) -> Result<Option<WalkStep>, CliError> {
        match self.entered.pop() {
            Some((path, children)) => {
                if let Some(id) = children {
                    self.siblings.remove(&id);
                }
                Ok(Some(WalkStep::Left(path)))
            }
            None if self.unreadable > 0 => Err(CliError::Unreadable(self.unreadable)),
            None => Ok(None),
        }
    }

    fn siblings(&mut self, id: SiblingsId) -> &mut Siblings {
        self.siblings
            .get_mut(&id)
            .expect("children are kept until the walk leaves their parent")
    }

    /// Returns the next child of the innermost entered node.
    fn next_child(
        &mut self,
        connection: &mut ClientConnection,
    ) -> Result<Option<ListedNode>, CliError> {
        let Some(&(_, Some(id))) = self.entered.last() else {
            return Ok(None);
        };
        let children = self.siblings(id);
        if children.listed.is_empty() && !children.unlisted.is_empty() {
            assert_eq!(
                self.to_list.last(),
                Some(&id),
                "all earlier nodes are listed"
            );
            self.list_window(connection)?;
        }
        Ok(self.siblings(id).listed.pop_front())
    }

    fn list_root(
        &mut self,
        connection: &mut ClientConnection,
        path: String,
    ) -> Result<Option<ListedNode>, CliError> {
        let listings = self.fetch(connection, std::slice::from_ref(&path))?;
        let root = KnownNode {
            path,
            depth: 0,
            last: true,
        };
        Ok(self.queue(connection, vec![root], listings)?.pop())
    }

    /// Returns the paths of the first unlisted nodes, as far as they are known to fit in a window.
    fn next_window(&self) -> Vec<String> {
        let groups = self.to_list.iter().rev().map(|id| &self.siblings[id]);
        let unlisted = groups.flat_map(|group| {
            let names = group.unlisted.iter();
            names.map(|name| path::child(&group.parent, name))
        });
        let mut bytes = 0;
        let has_room = |path: &String| {
            let had_room = bytes < WINDOW_BYTES_MAX;
            bytes += self.discarded_bytes.get(path).unwrap_or(&0);
            had_room
        };
        unlisted.take(WINDOW).take_while(has_room).collect()
    }

    /// Lists the first unlisted nodes.
    fn list_window(&mut self, connection: &mut ClientConnection) -> Result<(), CliError> {
        let paths = self.next_window();
        let listings = self.fetch(connection, &paths)?;
        let mut nodes = Vec::new();
        let mut owners = Vec::new();
        for path in paths.into_iter().take(listings.len()) {
            let id = *self.to_list.last().expect("the window has unlisted nodes");
            let siblings = self.siblings(id);
            siblings.unlisted.pop_front();
            let last = siblings.unlisted.is_empty();
            nodes.push(KnownNode {
                path,
                depth: siblings.depth,
                last,
            });
            owners.push(id);
            if last {
                self.to_list.pop();
            }
        }
        for (id, node) in owners
            .into_iter()
            .zip(self.queue(connection, nodes, listings)?)
        {
            self.siblings(id).listed.push_back(node);
        }
        Ok(())
    }

    /// Lists `paths` in one round trip, and returns the first listings that fit in a window.
    fn fetch(
        &mut self,
        connection: &mut ClientConnection,
        paths: &[String],
    ) -> Result<Vec<Listing>, CliError> {
        let mut requests = Vec::new();
        for path in paths {
            let path = connection.full_path(path);
            requests.extend(self.with_types.then(|| typed_stat(path.clone())));
            requests.push(Request::GetChildren2 {
                path: path.into(),
                watch: false,
            });
        }

        let (replies, discarded) = connection.call_within(&requests, WINDOW_BYTES_MAX)?;
        let mut replies = replies.into_iter();
        let next_listing = || {
            let typed = if self.with_types {
                replies.next()
            } else {
                None
            };
            replies.next().map(|children| Listing { typed, children })
        };
        let listings: Vec<Listing> = std::iter::from_fn(next_listing).collect();

        let (listed, unlisted) = paths.split_at(listings.len());
        for path in listed {
            self.discarded_bytes.remove(path);
        }
        // The last reply about each node is its listing.
        let sizes = discarded
            .into_iter()
            .rev()
            .step_by(requests.len() / paths.len());
        self.discarded_bytes
            .extend(unlisted.iter().rev().cloned().zip(sizes));
        Ok(listings)
    }

    /// Decodes the listings of `nodes`, and queues their children. They must be the first unlisted
    /// nodes in walk order.
    fn queue(
        &mut self,
        connection: &ClientConnection,
        nodes: Vec<KnownNode>,
        listings: Vec<Listing>,
    ) -> Result<Vec<ListedNode>, CliError> {
        let queued_before = self.to_list.len();
        let mut listed = Vec::with_capacity(nodes.len());
        for (node, listing) in nodes.into_iter().zip(listings) {
            listed.push(match decode_listing(&node.path, listing) {
                Ok((names, stat)) => {
                    let children = self.queue_children(connection, &node, names);
                    let KnownNode { path, depth, last } = node;
                    ListedNode::Present(
                        WalkedNode {
                            path,
                            depth,
                            last,
                            stat,
                        },
                        children,
                    )
                }
                Err(error) => skipped(&node, error)?,
            });
        }
        // The children precede all other unlisted nodes, and those of the first node come first.
        self.to_list[queued_before..].reverse();
        Ok(listed)
    }

    fn queue_children(
        &mut self,
        connection: &ClientConnection,
        parent: &KnownNode,
        mut names: Vec<Box<str>>,
    ) -> Option<SiblingsId> {
        if !self.without.is_empty() {
            let full_path = connection.full_path(&parent.path);
            names.retain(|name| !self.without.contains(&path::child(&full_path, name)));
        }
        if names.is_empty() || parent.depth == self.depth_max {
            return None;
        }
        names.sort_unstable();
        let id = self.next_siblings_id;
        self.next_siblings_id += 1;
        let children = Siblings {
            parent: parent.path.clone(),
            depth: parent.depth + 1,
            listed: VecDeque::new(),
            unlisted: names.into(),
        };
        self.siblings.insert(id, children);
        self.to_list.push(id);
        Some(id)
    }
}

/// Returns the names of a node's children and its `Stat`, with the node type from `typed`.
fn decode_listing(
    path: &str,
    Listing { typed, children }: Listing,
) -> Result<(Vec<Box<str>>, Stat), CliError> {
    let listing = children.checked(path)?;
    let (names, mut stat) = listing.reply().children_and_stat()?;
    if let Some(typed) = typed
        && let Response::Stat(typed) = typed.checked(path)?.response()?
    {
        stat.ephemeral_owner = typed.ephemeral_owner;
    }
    Ok((names.into_iter().map(Into::into).collect(), stat))
}

/// Returns why the walk skips a node that it could not list, or fails if the error ends the walk.
fn skipped(node: &KnownNode, error: CliError) -> Result<ListedNode, CliError> {
    let KnownNode { path, depth, .. } = node;
    if *depth == 0 {
        Err(error)
    } else if error.is(Code::NO_AUTH) {
        Ok(ListedNode::Unreadable(error.to_string()))
    } else if !error.is(Code::NO_NODE) {
        Err(error)
    } else if path.contains(char::REPLACEMENT_CHARACTER) {
        // Keeper allows such a name. The node is not gone, but no request can name it.
        let message = format!("cannot read {path:?}: its name is not UTF-8");
        Ok(ListedNode::Unreadable(message))
    } else {
        Ok(ListedNode::Deleted)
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
