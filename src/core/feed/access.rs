//! Decides what a reader learns of a past change. History reveals nothing that the tree protects
//! now.
//!
//! * A reader gets a node's data and Stat only if it could read the node at the change and can read
//!   it now. For a deleted node, "now" is its last ACL, and that of any node that has the path
//!   today.
//! * It gets a node's name only if it can now read every ancestor up to the path that it asked for,
//!   as in a walk with getChildren.
//! * A deletion or a revocation needs only the name. Every withheld change is therefore followed by
//!   one of them, for the node or for an ancestor, which tells a cache what to drop.

use super::batch::{AclIndex, ChangeBatch, RecordedChange};
use super::deleted::DeletedAcls;
use super::look_ahead::LookAhead;
use crate::cost;
use falconer_tree::{AclId, NodeRef, TreeView, path};
use falconer_wire::record::Acl;
use std::cell::Cell;

/// Checking this many ACLs of this many entries once per scan is cheaper than looking up each
/// changed node.
const CHECKED_ACLS_MAX: u32 = 8;
const CHECKED_ENTRIES_MAX: usize = 4;

/// One reader's permissions during one scan.
pub(crate) struct ChangeAccess<'a> {
    view: &'a TreeView,
    deleted: &'a DeletedAcls,
    ahead: Option<&'a LookAhead>,
    permits: &'a dyn Fn(&[Acl]) -> bool,
    /// The reader is known to pass every ACL in `view`.
    reads_whole_tree: bool,
    work: Cell<u64>,
}

impl<'a> ChangeAccess<'a> {
    pub(super) fn new(
        view: &'a TreeView,
        deleted: &'a DeletedAcls,
        ahead: Option<&'a LookAhead>,
        permits: &'a dyn Fn(&[Acl]) -> bool,
    ) -> ChangeAccess<'a> {
        let passes = |acl: &[Acl]| acl.len() <= CHECKED_ENTRIES_MAX && permits(acl);
        let reads_whole_tree = view
            .closed_acls(CHECKED_ACLS_MAX)
            .is_some_and(|mut acls| acls.all(passes));
        ChangeAccess {
            view,
            deleted,
            ahead: ahead.filter(|ahead| !ahead.is_empty()),
            permits,
            reads_whole_tree,
            work: Cell::new(0),
        }
    }

    /// Returns whether an ACL that was recorded with a change lets the reader read.
    pub(crate) fn could_read(&self, batch: &ChangeBatch, acl: AclIndex) -> bool {
        batch.acl(acl).is_none_or(|acl| (self.permits)(acl))
    }

    /// Returns `None` unless the reader may learn that `path` existed at `change`, and otherwise
    /// whether it can read that node now. `is_requested`: whether the reader has named a path
    /// itself. It holds for `path` or for an ancestor.
    #[inline]
    pub(crate) fn can_read(
        &self,
        path: &str,
        change: &RecordedChange,
        is_requested: impl Fn(&str) -> bool,
    ) -> Option<bool> {
        if self.reads_whole_tree && self.deleted.is_empty() && self.ahead.is_none() {
            Some(true)
        } else {
            self.check_ancestry(path, change, &is_requested)
        }
    }

    fn check_ancestry(
        &self,
        mut path: &str,
        change: &RecordedChange,
        is_requested: &dyn Fn(&str) -> bool,
    ) -> Option<bool> {
        let find = |path| {
            if self.reads_whole_tree {
                None
            } else {
                self.view.find(path)
            }
        };
        let mut node = find(path);
        let is_readable = self.permits_now(path, node, change);
        while !is_requested(path) {
            path = path::parent(path)?;
            node = node.map(|child| child.parent()).or_else(|| find(path));
            self.permits_now(path, node, change).then_some(())?;
        }
        Some(is_readable)
    }

    /// `node` has the path today.
    #[inline]
    fn permits_now(&self, path: &str, node: Option<NodeRef<'_>>, change: &RecordedChange) -> bool {
        if falconer_wire::mutant!(FeedIgnoresLaterAcls) {
            return true;
        }
        self.work
            .set(self.work.get() + cost::LOOKUP + path.len() as u64);
        node.is_none_or(|node| {
            node.acl_id() == AclId::OPEN || (self.permits)(self.view.acl(node.acl_id()))
        }) && self
            .deleted
            .last_acl(path, change.id(), self.view.applied())
            .is_none_or(self.permits)
            && !self
                .ahead
                .is_some_and(|ahead| ahead.denies(path, change.id()))
    }

    pub(super) fn work(&self) -> u64 {
        self.work.get()
    }
}
