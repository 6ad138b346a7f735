//! Takes the tree back to one of its published versions. A leader applies writes before they are
//! committed, and needs this if the next leader's history lacks them.
//!
//! No write keeps a record for this rare event. The held version is the record: the rows of the
//! index and of the parents tell whether they have changed since, which leads to every node that
//! differs. That takes a pass over both tables and the sessions, but reads no unchanged node.
//!
//! Like [undoing](super::undo) a multi, this restores everything that a client or a peer can
//! observe, but not the layout.

use super::block::{NONE, NodeHeader};
use super::change::AclEntries;
use super::children::ChildChange;
use super::nodes::NodeLocation;
use super::path::{self, HashedPath};
use super::plan::ChangePath;
use super::quota;
use super::session::SessionRecord;
use super::{AclId, NodeRef, TreeState, TreeView};
use falconer_wire::mutant;
use std::collections::BTreeSet;

impl TreeState {
    /// Makes the state equal to `earlier`, which it has published.
    pub fn revert_to(&mut self, earlier: &TreeView) {
        assert!(
            self.reader.is_of_same_heap(&earlier.reader),
            "the version is one of this tree"
        );
        self.settle();
        let paths = self.paths_changed_since(earlier);

        // An ephemeral node needs its session, and a node its parent, which sorts before it.
        self.restore_sessions(earlier);
        for path in paths.iter().rev() {
            self.remove_if_newer(path, earlier);
        }
        self.remove_newer_sessions(earlier);

        let nodes = paths
            .iter()
            .filter_map(|path| Some((path, earlier.find(path)?)));
        for (path, node) in nodes.clone() {
            self.restore_node(path, node, earlier);
        }

        let (heap, root) = self.parts();
        root.child_sets
            .set_counting(heap, earlier.counts_child_sets());
        for (path, node) in nodes {
            self.restore_child_counts(path, node);
        }

        self.settle();
        self.view.admissions = earlier.admissions.clone();
        self.view.root.skipped = earlier.root.skipped;
        self.view.root.applied = earlier.applied();
    }

    /// Returns the paths of the nodes that may differ in the two versions, and of their parents.
    fn paths_changed_since(&self, earlier: &TreeView) -> BTreeSet<String> {
        let mem = self.heap.mem();
        let (added, removed) = self.root.nodes.blocks_changed(mem, &earlier.root.nodes);
        let added = added.into_iter().map(|block| self.node(block).path());
        let removed = removed.into_iter().map(|block| earlier.node(block).path());

        let mut paths = BTreeSet::new();
        for changed in added.chain(removed) {
            if let Some(parent) = path::parent(&changed)
                && !paths.contains(parent)
            {
                paths.insert(parent.to_owned());
            }
            paths.insert(changed);
        }

        // A child that was created and deleted again has changed only its parent's record.
        for number in 0..self.root.nodes.numbers() {
            let record = self.record(number);
            let has_changed = record.children.stat().pzxid > earlier.applied();
            if has_changed && !record.node.is_none() && !mutant!(RevertMissesShortLivedChild) {
                paths.insert(self.node(record.node).path());
            }
        }
        paths
    }

    fn restore_sessions(&mut self, earlier: &TreeView) {
        for (id, then) in earlier.sessions() {
            let restored = match self.session(id) {
                None if mutant!(RevertKeepsSessionClosed) => continue,
                None => SessionRecord::new(then.timeout_ms, then.password, then.owner),
                Some(now) if now.has_terms_of(&then) || mutant!(RevertKeepsSessionMoved) => {
                    continue;
                }
                Some(now) => now.with_terms_of(&then),
            };
            self.put_session(id, &restored);
        }
    }

    fn remove_newer_sessions(&mut self, earlier: &TreeView) {
        let is_newer = |id| earlier.session(id).is_none() && !mutant!(RevertKeepsNewSession);
        let newer: Vec<_> = self.sessions().filter(|(id, _)| is_newer(*id)).collect();
        for (id, session) in newer {
            self.remove_session(id, session);
        }
    }

    fn remove_if_newer(&mut self, path: &str, earlier: &TreeView) {
        let Some(location) = self.locate_existing(path) else {
            return;
        };
        if self.node(location.handle).czxid() > earlier.applied() && !mutant!(RevertKeepsNewNode) {
            let parent = self.take_out(path, location);
            let unchanged = self.record(parent).children.stat().into();
            self.restore_parent(parent, path, ChildChange::Delete, unchanged);
        }
    }

    /// Restores a node apart from its children.
    fn restore_node(&mut self, path: &str, then: NodeRef<'_>, earlier: &TreeView) {
        let location = self.locate_existing(path);
        if location.is_some_and(|now| self.node(now.handle).node().is(then.node())) {
            return;
        }

        let fields = NodeHeader {
            acl: self.intern(AclEntries::Owned(earlier.acl(then.acl_id()))).0,
            ..then.node().fields()
        };
        match location {
            Some(_) if quota::is_stats(path) && mutant!(RevertKeepsQuotaUsage) => {}
            Some(_) if path == path::CONFIG && mutant!(RevertKeepsMembership) => {}
            Some(location) => self.overwrite(path, location, fields, then.data()),
            None => self.add_again(path, fields, then.data()),
        }
    }

    fn overwrite(
        &mut self,
        path: &str,
        mut location: NodeLocation,
        then: NodeHeader,
        data: Option<&[u8]>,
    ) {
        let now = self.node(location.handle).node().fields();
        let mut fields = NodeHeader {
            parent: now.parent,
            number: now.number,
            ..then
        };
        if mutant!(RevertKeepsAcl) {
            fields.acl = self.acls.add_ref(AclId(now.acl)).0;
        }
        if mutant!(RevertKeepsModificationTime) {
            fields.mtime_ms = now.mtime_ms;
        }
        self.update_node(&mut location, HashedPath::of(path), &fields, data);
        self.acls.drop_ref(AclId(now.acl));
    }

    fn add_again(&mut self, path: &str, then: NodeHeader, data: Option<&[u8]>) {
        let parent_path = path::parent(path).expect("the root is never deleted");
        let parent = self.number_at(parent_path);
        let fields = NodeHeader {
            parent,
            number: NONE,
            ..then
        };
        self.add_node(&ChangePath::of_node(self, path), &fields, data);

        let unchanged = self.record(parent).children.stat().into();
        self.restore_parent(parent, path, ChildChange::Create, unchanged);
    }

    /// Restores the fields of a node's Stat that count what has happened to its children.
    fn restore_child_counts(&mut self, path: &str, then: NodeRef<'_>) {
        let now = self.find(path).expect("the node is restored");
        let stat = then.child_stat();
        let has_same_stat = now.child_stat() == stat || mutant!(RevertKeepsParentStat);
        let has_same_sets = now.child_sets() == then.child_sets() || mutant!(RevertKeepsChildSets);

        if !has_same_stat {
            let number = self.number_at(path);
            let record = self.record(number);
            self.open_parent(number, &record, HashedPath::of(path));
            let children = record.children.with_stat(&mut self.heap, stat);
            self.set_children(number, children);
        }
        if !has_same_sets {
            let number = self.number_at(path);
            let (heap, root) = self.parts();
            root.child_sets.replace(heap, number, then.child_sets());
        }
    }

    /// Returns the number of an existing node, and assigns one if it has none.
    fn number_at(&mut self, path: &str) -> u32 {
        let mut location = self.locate_existing(path).expect("the node is restored");
        let (heap, root) = self.parts();
        root.nodes.number(heap, &mut location)
    }
}
