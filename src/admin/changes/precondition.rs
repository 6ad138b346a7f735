//! Ties a write to the nodes that its caller has seen. Versions and counts cannot do that, because
//! a node that is deleted and created again starts at version 0. Zxids can.

use falconer_tree::NodeRef;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::record::Stat;
use falconer_wire::request::Request;
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The size of a check in a multi, without its path: header, path length, version and Stat.
const CHECK_BYTES: usize = 9 + 4 + 4 + 68;

/// The fields of a node's Stat that a write requires. `None` matches any value.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct ExpectedStat {
    pub czxid: Option<i64>,
    pub mzxid: Option<i64>,
    pub pzxid: Option<i64>,
    pub version: Option<i32>,
    pub aversion: Option<i32>,
}

impl ExpectedStat {
    pub(super) fn is_any(&self) -> bool {
        *self == ExpectedStat::default()
    }

    /// Returns a check that the leader evaluates in the same transaction as the write.
    pub(super) fn check<'a>(&self, path: &'a str) -> Request<'a> {
        Request::Extension(ExtensionRequest::CheckStat {
            path: path.into(),
            version: self.version.unwrap_or(-1),
            stat: Stat {
                czxid: self.czxid.unwrap_or(-1),
                mzxid: self.mzxid.unwrap_or(-1),
                pzxid: self.pzxid.unwrap_or(-1),
                aversion: self.aversion.unwrap_or(-1),
                ..Stat::ANY
            },
        })
    }
}

/// Returns the nodes of a subtree that have children, breadth first. Their `pzxid` changes whenever
/// a node of the subtree is deleted or replaced. A new child of a leaf changes the node count.
fn parents(top: NodeRef<'_>) -> impl Iterator<Item = NodeRef<'_>> {
    let has_children = |node: &NodeRef<'_>| node.num_children() > 0;
    let mut queue = VecDeque::from_iter(Some(top).filter(has_children));
    std::iter::from_fn(move || {
        let node = queue.pop_front()?;
        if node.descendants() > node.num_children() {
            queue.extend(node.child_nodes().filter(has_children));
        }
        Some(node)
    })
}

/// Returns the nodes of a subtree that have no children.
fn leaves(top: NodeRef<'_>) -> impl Iterator<Item = NodeRef<'_>> {
    let descendants = parents(top).flat_map(|parent| parent.child_nodes());
    std::iter::once(top)
        .chain(descendants)
        .filter(|node| node.num_children() == 0)
}

/// What a recursive delete requires to be unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SubtreeState {
    /// Which nodes exist.
    Nodes,
    /// Also their data and their ACLs.
    Contents,
}

impl SubtreeState {
    /// Returns a text that changes with this state of a subtree.
    pub fn fingerprint(self, top: NodeRef<'_>) -> String {
        let mut hasher = DefaultHasher::new();
        (top.czxid().0, top.descendants()).hash(&mut hasher);
        for node in self.witnesses(top) {
            self.expected(node).hash(&mut hasher);
        }
        format!("{:016x}", hasher.finish())
    }

    /// Returns the nodes whose Stat shows a change of this state. Parents come first, because the
    /// check of one covers the existence of all its children.
    fn witnesses(self, top: NodeRef<'_>) -> impl Iterator<Item = NodeRef<'_>> {
        let leaves = (self == SubtreeState::Contents).then(|| leaves(top));
        parents(top).chain(leaves.into_iter().flatten())
    }

    fn expected(self, node: NodeRef<'_>) -> ExpectedStat {
        let has_contents = self == SubtreeState::Contents;
        ExpectedStat {
            czxid: Some(node.czxid().into()),
            pzxid: Some(node.pzxid().into()),
            mzxid: has_contents.then(|| node.mzxid().into()),
            aversion: has_contents.then(|| node.aversion()),
            version: None,
        }
    }
}

/// Returns the checks that a subtree still has its present `state`, as far as they fit in
/// `bytes_max`. A check needs read permission and a delete does not, so other nodes get none.
pub(super) fn subtree_checks(
    top: NodeRef<'_>,
    state: SubtreeState,
    may_read: &dyn Fn(NodeRef<'_>) -> bool,
    bytes_max: usize,
) -> Vec<(String, ExpectedStat)> {
    let mut bytes = 0;
    state
        .witnesses(top)
        .filter(|node| may_read(*node))
        .map(|node| (node.path(), state.expected(node)))
        .take_while(|(path, _)| {
            bytes += CHECK_BYTES + path.len();
            bytes <= bytes_max
        })
        .collect()
}
