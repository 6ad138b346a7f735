//! Reads a subtree from any server.
//!
//! Falconer serves it as of one zxid (`pages`). From other servers, a copy reads node by node, and
//! lists the subtree again until nothing has changed in between.

use super::{NodeParts, READ_AT_ONCE, SubtreeEntry, pages, read_nodes};
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::path;
use crate::subtree::acls::AclPool;
use crate::subtree::walk::{SubtreeWalk, WalkedNode, walk_order};
use falconer_tree::owner::NodeOwner;
use falconer_wire::code::Code;
use falconer_wire::record::Stat;
use falconer_wire::request::opcode;
use falconer_wire::zxid::Zxid;

/// Maximum number of times that a subtree is listed, including the first.
const PASSES_MAX: usize = 4;

/// The moment that a subtree shows.
#[derive(Clone, Copy)]
pub(crate) enum SubtreeMoment {
    At(Zxid),
    /// All nodes are from one moment, whose zxid is not known.
    Unchanged,
    /// The nodes changed while they were read.
    Mixed,
}

/// Differs after any change of a node or of its list of children.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ChangeMark {
    mzxid: i64,
    pzxid: i64,
    aversion: i32,
}

impl ChangeMark {
    fn of(stat: &Stat) -> ChangeMark {
        ChangeMark {
            mzxid: stat.mzxid,
            pzxid: stat.pzxid,
            aversion: stat.aversion,
        }
    }
}

type MarkedEntry = (SubtreeEntry, ChangeMark);

/// A subtree as read from a server. Paths are relative to its root, which is `/`.
#[derive(Default)]
pub(crate) struct Subtree {
    /// In walk order.
    pub entries: Vec<SubtreeEntry>,
    pub ephemeral_count: usize,
    acls: AclPool,
}

impl Subtree {
    /// Reads `root` and, if `recursive` is true, its descendants. After an error, it holds the nodes
    /// that were read.
    pub(crate) fn read(
        &mut self,
        from: &mut ClientConnection,
        root: &str,
        recursive: bool,
        parts: NodeParts,
    ) -> Result<SubtreeMoment, CliError> {
        let moment = if !recursive {
            let walk = SubtreeWalk::from(root).down_to(0);
            read_pass(from, walk, parts, Vec::new(), |(entry, _)| self.add(entry))
                .map(|_| SubtreeMoment::Unchanged)
        } else if pages::are_supported(from)? {
            pages::read(from, root, parts, |entry| self.add(entry)).map(SubtreeMoment::At)
        } else {
            self.read_until_unchanged(from, root, parts)
        };
        for entry in &mut self.entries {
            let relative = path::below(root, &entry.path).expect("a walk stays below its root");
            entry.path = relative.into();
        }
        moment
    }

    /// Returns false for an ephemeral node, which is only counted.
    fn try_add(&mut self, mut entry: SubtreeEntry) -> bool {
        if entry.owner.is_session() {
            self.ephemeral_count += 1;
            return false;
        }
        self.acls.share(&mut entry.acl);
        self.entries.push(entry);
        true
    }

    fn add(&mut self, entry: SubtreeEntry) {
        self.try_add(entry);
    }

    /// If a pass finds every node as the one before has read it, that was their state in between.
    fn read_until_unchanged(
        &mut self,
        from: &mut ClientConnection,
        root: &str,
        parts: NodeParts,
    ) -> Result<SubtreeMoment, CliError> {
        let mut marks = Vec::new();
        for _ in 0..PASSES_MAX {
            let known = self.entries.drain(..).zip(marks.drain(..)).collect();
            self.ephemeral_count = 0;
            let walk = SubtreeWalk::from(root).without_system();
            let has_changed = read_pass(from, walk, parts, known, |(entry, mark)| {
                marks.extend(self.try_add(entry).then_some(mark));
            })?;
            if !has_changed {
                return Ok(SubtreeMoment::Unchanged);
            }
        }
        Ok(SubtreeMoment::Mixed)
    }
}

/// Calls `take` for `root` and its descendants in walk order, without holding them. An ephemeral
/// node may lack its data and ACL. Only from Falconer are the nodes from one moment.
pub(crate) fn read_subtree(
    from: &mut ClientConnection,
    root: &str,
    parts: NodeParts,
    mut take: impl FnMut(SubtreeEntry),
) -> Result<(), CliError> {
    if pages::are_supported(from)? {
        return pages::read(from, root, parts, take).map(drop);
    }
    let walk = SubtreeWalk::from(root).without_system();
    read_pass(from, walk, parts, Vec::new(), |(entry, _)| take(entry)).map(drop)
}

/// Passes each node of `walk` to `take`, and reads only those that differ from `known`, which is in
/// walk order. Returns whether there was any difference, apart from ephemeral nodes.
fn read_pass(
    from: &mut ClientConnection,
    mut walk: SubtreeWalk,
    parts: NodeParts,
    known: Vec<MarkedEntry>,
    mut take: impl FnMut(MarkedEntry),
) -> Result<bool, CliError> {
    let mut known = known.into_iter().peekable();
    let mut has_changed = false;
    loop {
        let nodes = walk.next_nodes(from, READ_AT_ONCE)?;
        if nodes.is_empty() {
            return Ok(has_changed || known.next().is_some());
        }

        let mut without_read = Vec::new();
        for node in &nodes {
            let is_gone = |(entry, _): &MarkedEntry| walk_order(&entry.path, &node.path).is_lt();
            while known.next_if(is_gone).is_some() {
                has_changed = true;
            }
            let is_current = |(entry, mark): &MarkedEntry| {
                entry.path == node.path && *mark == ChangeMark::of(&node.stat)
            };
            without_read.push(known.next_if(is_current).or_else(|| ephemeral_entry(node)));
        }

        let unread = nodes
            .iter()
            .zip(&without_read)
            .filter(|(_, entry)| entry.is_none());
        let paths: Vec<&str> = unread.map(|(node, _)| node.path.as_str()).collect();
        has_changed |= !paths.is_empty();
        let mut contents = read_nodes(from, &paths, parts)?.into_iter();
        for (node, entry) in nodes.iter().zip(without_read) {
            if let Some(entry) = entry {
                take(entry);
            } else if let Some((entry, stat)) = contents.next().expect("one result per path") {
                take((entry, ChangeMark::of(&stat)));
            } else if node.depth == 0 {
                return Err(CliError::refused(
                    opcode::GET_DATA,
                    Code::NO_NODE,
                    &node.path,
                ));
            }
        }
    }
}

fn ephemeral_entry(node: &WalkedNode) -> Option<MarkedEntry> {
    let owner = NodeOwner::of(node.stat.ephemeral_owner);
    owner.is_session().then(|| {
        let entry = SubtreeEntry {
            owner,
            ..SubtreeEntry::at(node.path.clone())
        };
        (entry, ChangeMark::of(&node.stat))
    })
}
