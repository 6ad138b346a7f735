//! Plans the changes that turn a live subtree into a wanted one. Both arrive in walk order, so only
//! the differences are held in memory.
//!
//! Ephemeral nodes and their ancestors are never deleted.

use super::SubtreeEntry;
use super::plan::ChangePlan;
use super::sequence::{CounterAdvance, parent};
use crate::error::CliError;
use crate::path::below;
use crate::subtree::acls::AclPool;
use crate::subtree::walk::walk_order;
use falconer_runtime::logging::stderr_line;
use falconer_tree::owner::NodeOwner;
use std::collections::HashMap;
use std::iter::{Peekable, successors};

#[derive(Clone, Copy)]
pub(crate) struct DiffOptions {
    /// Leave the data, ACL and type of every live node, and delete none.
    pub only_missing: bool,
    /// False if the server does not report node types.
    pub has_types: bool,
}

pub(crate) struct SubtreeDiff<W: Iterator> {
    wanted: Peekable<W>,
    options: DiffOptions,
    plan: ChangePlan,
    acls: AclPool,
    /// The sequence counters of existing nodes that are behind.
    counter_gaps: Vec<CounterAdvance>,
    /// Each ephemeral node and each of its ancestors, with the path of that ephemeral node.
    pinned: HashMap<String, String>,
    /// The last node that is recreated because of its type.
    replaced: Option<String>,
    unknown_types: usize,
}

impl<W: Iterator<Item = SubtreeEntry>> SubtreeDiff<W> {
    pub(crate) fn new(wanted: W, options: DiffOptions) -> SubtreeDiff<W> {
        SubtreeDiff {
            wanted: wanted.peekable(),
            options,
            plan: ChangePlan::default(),
            acls: AclPool::default(),
            counter_gaps: Vec::new(),
            pinned: HashMap::new(),
            replaced: None,
            unknown_types: 0,
        }
    }

    pub(crate) fn on_live_node(&mut self, live: SubtreeEntry) {
        let precedes = |wanted: &SubtreeEntry| walk_order(&wanted.path, &live.path).is_lt();
        while let Some(missing) = self.wanted.next_if(precedes) {
            self.create(missing);
        }
        if live.owner.is_session() {
            for path in successors(Some(live.path.as_str()), |path| parent(path)) {
                self.pinned.insert(path.into(), live.path.clone());
            }
            return;
        }
        match self.wanted.next_if(|wanted| wanted.path == live.path) {
            Some(wanted) => self.compare(wanted, live),
            None if self.options.only_missing => {}
            None => self.delete(live),
        }
    }

    /// Returns the changes, and the sequence counters of existing nodes that are behind. Reports
    /// what it has to leave as it is.
    pub(crate) fn finish(mut self) -> Result<(ChangePlan, Vec<CounterAdvance>), CliError> {
        while let Some(missing) = self.wanted.next() {
            self.create(missing);
        }
        if self.options.only_missing {
            self.skip_occupied_paths();
        } else {
            self.spare_ephemeral_nodes()?;
        }
        if self.unknown_types > 0 {
            stderr_line!(
                "the server does not report node types: {} existing nodes are assumed to still be \
                 containers or TTL nodes",
                self.unknown_types
            );
        }
        self.plan.delete.reverse();
        Ok((self.plan, self.counter_gaps))
    }

    fn compare(&mut self, wanted: SubtreeEntry, live: SubtreeEntry) {
        if self.must_replace(&wanted, &live) {
            self.delete(live);
            self.create(wanted);
            return;
        }
        // A counter that is behind would issue the name of a restored child again.
        let counter = live.next_sequence.unwrap_or(0);
        self.counter_gaps
            .extend(CounterAdvance::toward(&wanted, counter));
        if self.options.only_missing {
            return;
        }
        if !self.options.has_types && wanted.owner != NodeOwner::None {
            self.unknown_types += 1;
        }
        if live.data != wanted.data {
            self.plan.set.push(SubtreeEntry {
                data: wanted.data,
                version: live.version,
                ..SubtreeEntry::at(wanted.path)
            });
        }
        if live.acl != wanted.acl {
            let mut acl = wanted.acl;
            self.acls.share(&mut acl);
            self.plan.protect.push(SubtreeEntry {
                acl,
                aversion: live.aversion,
                ..SubtreeEntry::at(live.path)
            });
        }
    }

    /// The type of a node is immutable, so a node of the wrong type is recreated with its
    /// descendants.
    fn must_replace(&mut self, wanted: &SubtreeEntry, live: &SubtreeEntry) -> bool {
        if self.options.only_missing || !self.options.has_types {
            return false;
        }
        let replaced = self.replaced.as_deref();
        if replaced.is_some_and(|top| below(top, &live.path).is_some()) {
            return true;
        }
        self.replaced = (live.owner != wanted.owner).then(|| live.path.clone());
        self.replaced.is_some()
    }

    fn create(&mut self, mut wanted: SubtreeEntry) {
        self.acls.share(&mut wanted.acl);
        self.plan.create.push(wanted);
    }

    fn delete(&mut self, live: SubtreeEntry) {
        self.plan.delete.push(SubtreeEntry {
            version: live.version,
            ..SubtreeEntry::at(live.path)
        });
    }

    /// Drops the creates at and below live ephemeral nodes.
    fn skip_occupied_paths(&mut self) {
        let mut occupied: Option<String> = None;
        self.plan.create.retain(|SubtreeEntry { path, .. }| {
            if self.pinned.contains_key(path) {
                stderr_line!("skipping {path} and its descendants: it is now an ephemeral node");
                occupied = Some(path.clone());
            }
            occupied
                .as_ref()
                .is_none_or(|top| below(top, path).is_none())
        });
    }

    fn spare_ephemeral_nodes(&mut self) -> Result<(), CliError> {
        for SubtreeEntry { path, .. } in &self.plan.create {
            if let Some(ephemeral) = self.pinned.get(path) {
                return Err(CliError::Failed(format!(
                    "cannot restore {path}: its type differs from that in the backup, and \
                     recreating it would delete the ephemeral node {ephemeral}; nothing was changed"
                )));
            }
        }
        self.plan.delete.retain(|SubtreeEntry { path, .. }| {
            let Some(ephemeral) = self.pinned.get(path) else {
                return true;
            };
            stderr_line!(
                "keeping {path}, which is not in the backup, because of the ephemeral node \
                 {ephemeral}"
            );
            false
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each node is a path and its data. The data "container" also makes it a container.
    fn entries(nodes: &[(&str, &str)]) -> impl Iterator<Item = SubtreeEntry> {
        nodes.iter().map(|&(path, data)| {
            let owner = if data == "container" {
                NodeOwner::Container
            } else {
                NodeOwner::None
            };
            SubtreeEntry {
                data: Some(data.as_bytes().into()),
                owner,
                version: 3,
                ..SubtreeEntry::at(path.into())
            }
        })
    }

    /// Returns the deleted, created and set paths.
    fn plan(
        wanted: &[(&str, &str)],
        live: &[(&str, &str)],
        ephemerals: &[&str],
    ) -> Result<[String; 3], CliError> {
        let ephemerals = ephemerals.iter().map(|path| SubtreeEntry {
            owner: NodeOwner::of(1),
            ..SubtreeEntry::at(path.to_string())
        });
        let in_walk_order = |mut entries: Vec<SubtreeEntry>| {
            entries.sort_by(|a, b| walk_order(&a.path, &b.path));
            entries.into_iter()
        };
        let options = DiffOptions {
            only_missing: false,
            has_types: true,
        };
        let mut diff = SubtreeDiff::new(in_walk_order(entries(wanted).collect()), options);
        for node in in_walk_order(entries(live).chain(ephemerals).collect()) {
            diff.on_live_node(node);
        }
        let (plan, _) = diff.finish()?;
        assert!(
            plan.set
                .iter()
                .chain(&plan.delete)
                .all(|entry| entry.version == 3)
        );
        Ok([plan.delete, plan.create, plan.set].map(|part| {
            part.into_iter()
                .map(|entry| entry.path)
                .collect::<Vec<_>>()
                .join(" ")
        }))
    }

    #[test]
    fn only_what_differs_is_changed() {
        let wanted = [
            ("/a", "container"),
            ("/a/new", ""),
            ("/a/other", "x"),
            ("/a/same", "x"),
        ];
        let live = [
            ("/a", "container"),
            ("/a/old", ""),
            ("/a/old/x", ""),
            ("/a/other", "y"),
            ("/a/same", "x"),
        ];
        assert_eq!(
            plan(&wanted, &live, &[]).unwrap(),
            ["/a/old/x /a/old", "/a/new", "/a/other"]
        );
        assert_eq!(
            plan(&wanted, &live, &["/a/old/lock"]).unwrap(),
            ["/a/old/x", "/a/new", "/a/other"]
        );
        assert!(plan(&wanted, &live, &["/a/new"]).is_err());
    }

    #[test]
    fn a_node_of_another_type_is_recreated_with_its_descendants() {
        let wanted = [("/a", "container"), ("/a-b", ""), ("/a/b", "")];
        let live = [("/a", ""), ("/a-b", ""), ("/a/b", "")];
        assert_eq!(
            plan(&wanted, &live, &[]).unwrap(),
            ["/a/b /a", "/a /a/b", ""]
        );
        assert!(plan(&wanted, &live, &["/a/b/lock"]).is_err());
    }
}
