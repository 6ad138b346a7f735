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
const SYSTEM_NODES: &str = "/zookeeper";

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
        if paths::is_within(top, SYSTEM_NODES) {
            return false;
        }
        self.tops.insert(key(top));
        self.weight += weight;
        true
    }

    /// Returns whether the request might have another result after the removals.
    pub(super) fn may_affect(&self, request: &Request<'_>, state: &TreeState) -> bool {
        let path = request.path().expect("every change has a path");
        let create = as_create(request);

        // A removal makes room under a quota, and under the limit on ephemeral nodes.
        let may_grow = create.is_some() || matches!(request, Request::SetData { .. });
        if may_grow && state.quota(path).is_some() {
            return true;
        }
        if create.is_some_and(|create| create.mode.is_ephemeral()) {
            return true;
        }

        // The name of a sequential node is not known yet.
        let is_sequential = create.is_some_and(|create| create.mode.is_sequential());
        let known = if is_sequential {
            paths::parent(path).unwrap_or(path)
        } else {
            path
        };
        paths::is_within(known, SYSTEM_NODES) || self.overlap(&key(known))
    }

    /// Returns whether the node is in a skipped subtree, or above one.
    fn overlap(&self, key: &str) -> bool {
        let mut before = self.tops.range::<str, _>((Unbounded, Included(key)));
        let mut after = self.tops.range::<str, _>((Included(key), Unbounded));
        before.next_back().is_some_and(|top| key.starts_with(top))
            || after.next().is_some_and(|top| top.starts_with(key))
    }
}
