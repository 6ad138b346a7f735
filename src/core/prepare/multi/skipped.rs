//! The subtrees that a multi would have removed by now, but that are still in the tree.
//!
//! Removing a subtree and restoring it holds up all writes, and a client can repeat a failing multi
//! at no cost. So a first pass skips large removals, and looks for a failure that is certain without
//! them.

use falconer_tree::{TreeState, path as paths};
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::request::{CreateRequest, Request};
use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

/// The nodes there define quotas and count their usage, so they are tied to other subtrees.
const QUOTAS: &str = "/zookeeper/quota";

#[derive(Default)]
pub(super) struct SkippedRemovals {
    /// The [`key`] of each top node. None is a prefix of another.
    tops: BTreeSet<String>,
    weight: usize,
}

/// Returns a string that is a prefix of the keys of exactly the node's subtree.
fn key(path: &str) -> String {
    format!("{}/", path.trim_end_matches('/'))
}

fn as_create<'a, 'r>(request: &'a Request<'r>) -> Option<&'a CreateRequest<'r>> {
    match request {
        Request::Create(create)
        | Request::Create2(create)
        | Request::CreateContainer(create)
        | Request::CreateTtl(create, _)
        | Request::Extension(ExtensionRequest::CreateIfNotExists(create)) => Some(create),
        _ => None,
    }
}

impl SkippedRemovals {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.tops.is_empty()
    }

    pub(super) fn weight(&self) -> usize {
        self.weight
    }

    /// Returns false if the removal cannot be skipped.
    pub(super) fn add(&mut self, top: &str, weight: usize) -> bool {
        if paths::is_within(top, QUOTAS) {
            return false;
        }
        self.tops.insert(key(top));
        self.weight += weight;
        true
    }

    /// Returns whether the removals have changed a node or a quota that decides the request.
    pub(super) fn may_affect(&self, request: &Request<'_>, state: &TreeState) -> bool {
        let path = request.path().expect("every change has a path");
        if paths::is_within(path, QUOTAS) || self.overlap(path) {
            return true;
        }

        // The name of a sequential node is not known yet, and may be that of a top node.
        let create = as_create(request);
        let is_sequential = create.is_some_and(|create| create.mode.is_sequential());
        if is_sequential && self.has_top_with_prefix(path) {
            return true;
        }

        let may_grow = create.is_some() || matches!(request, Request::SetData { .. });
        let known = if is_sequential {
            paths::parent(path).unwrap_or(path)
        } else {
            path
        };
        let quota = state.quota(known);
        may_grow && quota.is_some_and(|quota| self.overlap(quota.top))
    }

    /// Returns whether the node is in a skipped subtree, or above one.
    fn overlap(&self, path: &str) -> bool {
        let key = key(path);
        let mut before = self.tops.range::<str, _>((Unbounded, Included(&*key)));
        before.next_back().is_some_and(|top| key.starts_with(top)) || self.has_top_with_prefix(&key)
    }

    fn has_top_with_prefix(&self, prefix: &str) -> bool {
        let mut after = self.tops.range::<str, _>((Included(prefix), Unbounded));
        after.next().is_some_and(|top| top.starts_with(prefix))
    }
}
