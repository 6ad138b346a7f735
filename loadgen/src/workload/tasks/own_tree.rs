//! What an actor must see if no other actor touches its nodes: the next sequence number, the child
//! list and the data, and at the end the number of children.

use super::super::Ledger;
use crate::description::starting_tree;
use crate::group::GroupSpec;
use crate::spec::WorkloadSpec;
use crate::stats::ViolationKind;
use crate::template::Template;
use crate::trace::{OpKind, TraceOp, split_sequence};
use falconer_wire::response::Response;
use hashbrown::{DefaultHashBuilder, HashMap, HashSet};
use std::hash::BuildHasher;

/// Returns the directory that each actor has for itself, if all paths of the workload are below it.
pub(super) fn own_directory(spec: &WorkloadSpec) -> Option<Template> {
    let groups = spec.groups();
    let of_steps = groups
        .iter()
        .flat_map(GroupSpec::ops)
        .filter_map(|op| op.path.as_ref());
    let all = spec.node.iter().map(|node| &node.path).chain(of_steps);
    // Any other path begins with a saved one.
    let mut paths = all.filter(|path| path.text.starts_with('/'));
    let directory = paths.next()?.actor_directory()?;
    let is_own = paths.all(|path| path.actor_directory() == Some(directory))
        && groups.iter().all(|group| group.watch.is_empty());
    Template::try_from(directory.to_string())
        .ok()
        .filter(|_| is_own)
}

#[derive(Default)]
struct Directory {
    children: i64,
    /// The sum of the hashes of their names.
    names: u64,
    /// The number of children ever created, which is the next sequence number.
    created: u64,
    has_had_ephemerals: bool,
}

#[derive(Default)]
pub(super) struct OwnTree {
    directories: HashMap<String, Directory>,
    /// The size and the label of the data that the run has written.
    data: HashMap<String, (u32, u32)>,
    hasher: DefaultHashBuilder,
}

impl OwnTree {
    pub(super) fn new(spec: &WorkloadSpec, top: &Template, actor: u32) -> OwnTree {
        let top = top.combination(actor, 0).expect("it has only the actor") + "/";
        let nodes = starting_tree(&spec.node, actor..actor + 1, &spec.size);
        let paths: HashSet<String> = nodes.map(|(path, _)| path).collect();
        let mut tree = OwnTree::default();
        for path in paths.iter().filter(|path| path.starts_with(&top)) {
            tree.add_child(path);
        }
        tree
    }

    fn add_child(&mut self, path: &str) -> &mut Directory {
        let (parent, name) = path.rsplit_once('/').unwrap_or_default();
        let directory = self.directories.entry_ref(parent).or_default();
        directory.children += 1;
        directory.created += 1;
        directory.names = directory.names.wrapping_add(self.hasher.hash_one(name));
        directory
    }

    pub(super) fn data_of(&self, path: &str) -> Option<(u32, u32)> {
        self.data.get(path).copied()
    }

    /// Checks an operation that has succeeded on `path`, and notes its effect.
    pub(super) fn apply(
        &mut self,
        op: &TraceOp,
        path: &str,
        response: &Response<'_>,
    ) -> Result<(), (ViolationKind, String)> {
        if op.kind == OpKind::Set || (op.kind.is_create() && op.size > 0) {
            self.data.insert(path.into(), (op.size, op.label));
        }
        if op.kind.is_create() {
            let directory = self.add_child(path);
            directory.has_had_ephemerals |= op.ephemeral;
            let expected = directory.created - 1;
            if op.sequential
                && split_sequence(path).is_none_or(|(_, got)| got.parse() != Ok(expected))
            {
                return Err((
                    ViolationKind::Sequence,
                    format!("created {path}, expected the number {expected}"),
                ));
            }
        } else if op.kind == OpKind::Delete {
            self.data.remove(path);
            self.directories.remove(path);
            let (parent, name) = path.rsplit_once('/').unwrap_or_default();
            let directory = self.directories.entry_ref(parent).or_default();
            directory.children -= 1;
            directory.names = directory.names.wrapping_sub(self.hasher.hash_one(name));
        } else if let Response::Names(names) = response {
            let hashes = names.iter().map(|name| self.hasher.hash_one(&*name));
            let directory = self.directories.get(path);
            if hashes.fold(0, u64::wrapping_add) != directory.map_or(0, |one| one.names) {
                return Err((
                    ViolationKind::List,
                    "other children than were created".into(),
                ));
            }
        }
        Ok(())
    }

    pub(super) fn add_to(&self, ledger: &mut Ledger, root: &str) {
        for (path, directory) in &self.directories {
            // Ephemeral nodes go with the session, which closes before the final check.
            if !directory.has_had_ephemerals {
                let count = directory.children;
                ledger
                    .children
                    .insert(format!("{root}{path}"), (count, count));
            }
        }
    }
}
