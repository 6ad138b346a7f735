//! Finds the effect of Keeper's conditional operations, whose responses do not show it.
//!
//! The known tree decides. A node that nothing has shown yet is taken to be in the starting tree.

use super::{TreeModel, child_path};
use crate::trace::{Extension, ObservedOp, OpKind, TraceOp, path_and_ancestors, split_path};
use falconer_wire::code::Code;
use std::collections::BTreeMap;

/// A larger subtree is deleted by inferred requests, because ZooKeeper limits the size of a multi.
const REMOVED_BYTES_MAX: usize = 256 << 10;
/// The size of a delete in a multi without its path, and of the root of a copy.
const DELETE_BYTES: usize = 64;

/// Whether each node exists that earlier operations of the same multi created or deleted.
type Changes = BTreeMap<String, bool>;

impl TreeModel {
    /// Gives each extension the kind that has its effect, and adds the deletes that it implies.
    pub(super) fn resolve_extensions(&mut self, observed: Vec<ObservedOp>) -> Vec<ObservedOp> {
        if observed.iter().all(|seen| seen.op.sent_as.is_none()) {
            return observed;
        }
        let mut changes = Changes::new();
        let mut resolved = Vec::new();
        for mut seen in observed {
            let op = &mut seen.op;
            match (op.sent_as, Code(op.code)) {
                (Some(Extension::CheckNotExists), Code::NODE_EXISTS) => {
                    op.kind = OpKind::Create;
                    op.if_version = None;
                }
                (Some(Extension::CheckNotExists), Code::OK) => self.resolve_check(op, &changes),
                (Some(Extension::CreateIfNotExists), Code::OK)
                    if self.exists(&op.path, &changes) =>
                {
                    op.kind = OpKind::NoEffect;
                }
                (Some(Extension::TryRemove), Code::OK) => self.resolve_try_remove(op, &changes),
                (Some(Extension::RemoveRecursive), Code::OK) if self.exists(&op.path, &changes) => {
                    for path in self.removed_descendants(&op.path, &changes) {
                        let delete = TraceOp {
                            sent_as: Some(Extension::RemovedDescendant),
                            ..TraceOp::new(OpKind::Delete, &path)
                        };
                        resolved.push(delete.into());
                        changes.insert(path, false);
                    }
                }
                (Some(Extension::RemoveRecursive), Code::OK) => op.kind = OpKind::NoEffect,
                _ => {}
            }
            if op.is_ok() && (op.kind.is_create() || op.kind == OpKind::Delete) {
                changes.insert(op.path.clone(), op.kind.is_create());
            }
            resolved.push(seen);
        }
        resolved
    }

    fn resolve_check(&mut self, op: &mut TraceOp, changes: &Changes) {
        let exists = match changes.get(&op.path) {
            Some(exists) => *exists,
            None => self.nodes.contains_key(&op.path),
        };
        if exists && op.if_version.is_some() {
            // Only the version differed, and a replay has other versions.
            op.kind = OpKind::Check;
            op.if_version = None;
            op.sent_as = None;
        } else if !changes.contains_key(&op.path) {
            self.ensure_absent(&op.path);
        }
    }

    fn resolve_try_remove(&mut self, op: &mut TraceOp, changes: &Changes) {
        if !self.exists(&op.path, changes) || !self.children(&op.path, changes).is_empty() {
            op.kind = OpKind::NoEffect;
            return;
        }
        let recorded_version = self
            .nodes
            .get(&op.path)
            .and_then(|node| node.recorded_version);
        let has_other_version = op
            .if_version
            .zip(recorded_version)
            .is_some_and(|(expected, actual)| expected != actual);
        if has_other_version {
            op.kind = OpKind::Check;
            op.if_version = None;
            op.sent_as = None;
        }
    }

    /// Returns whether the node exists. An unknown one is added to the starting tree.
    fn exists(&mut self, path: &str, changes: &Changes) -> bool {
        if let Some(exists) = changes.get(path) {
            return *exists;
        }
        if path_and_ancestors(path).any(|above| changes.contains_key(above)) {
            return false;
        }
        for above in path_and_ancestors(path) {
            match self.nodes.get(above) {
                Some(_) if above == path => return true,
                Some(node) if node.knows_all_children => return false,
                Some(_) => break,
                None if self.has_been_absent(above) => return false,
                None => {}
            }
        }
        self.ensure_present(path, 0);
        true
    }

    fn children(&self, path: &str, changes: &Changes) -> Vec<String> {
        let names = self
            .nodes
            .get(path)
            .into_iter()
            .flat_map(|node| &node.children);
        let unchanged = names
            .map(|name| child_path(path, name))
            .filter(|child| !changes.contains_key(child));
        let prefix = child_path(path, "");
        let created = changes
            .range(prefix.clone()..)
            .take_while(|(other, _)| other.starts_with(&prefix))
            .filter(|(_, exists)| **exists)
            .filter(|(other, _)| split_path(other).is_some_and(|(parent, _)| parent == path))
            .map(|(child, _)| child.clone());
        unchanged.chain(created).collect()
    }

    /// Returns the descendants that a recursive removal deletes, children before their parents.
    fn removed_descendants(&mut self, path: &str, changes: &Changes) -> Vec<String> {
        let mut descendants = self.children(path, changes);
        let mut next = 0;
        while let Some(parent) = descendants.get(next) {
            descendants.extend(self.children(parent, changes));
            next += 1;
        }
        let bytes: usize = descendants
            .iter()
            .map(|path| path.len() + DELETE_BYTES)
            .sum();
        let is_unchanged = || descendants.iter().all(|path| !changes.contains_key(path));
        if bytes > REMOVED_BYTES_MAX && is_unchanged() {
            // The delete of the top node then infers the deletes of its children.
            return Vec::new();
        }
        descendants.reverse();
        descendants
    }
}
