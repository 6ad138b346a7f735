//! Search for recursive watches on a node's ancestors.
//!
//! A complete search takes one lookup for each tree level that has a recursive watch, and clients
//! can force thousands per event. The bounded search avoids this. A recursive watch deeper than
//! [`ANCHOR_LEVEL`] is also recorded at its ancestor on that level, its *anchor*, where the search
//! stops. Connections with that anchor finish the search when they catch up, on their own work
//! budget.

use super::{ANCHOR, RECURSIVE, WatchAudience, Watches};
use falconer_tree::path::{ROOT, levels};
use std::hash::Hasher;

/// Tree level of anchors. The root is level 0.
const ANCHOR_LEVEL: usize = 3;

/// Returns the length of each ancestor's path, starting with the root.
pub(super) fn ancestor_ends(path: &[u8]) -> impl Iterator<Item = usize> {
    memchr::memchr_iter(b'/', path)
        .map(|at| at.max(1))
        .filter(|end| *end < path.len())
}

pub(super) fn level(path: &str) -> usize {
    if path == ROOT { 0 } else { levels(path) }
}

pub(super) fn anchor(path: &str) -> Option<&str> {
    ancestor_ends(path.as_bytes())
        .nth(ANCHOR_LEVEL)
        .map(|end| &path[..end])
}

/// Cached result of the last bounded search. It applies to all nodes with this level and prefix, as
/// is typical in a large transaction.
#[derive(Default)]
pub(super) struct LastSearch {
    level: Option<usize>,
    prefix: String,
    audience: WatchAudience,
}

impl LastSearch {
    /// Invalidates the cache after a watch has changed.
    pub(super) fn invalidate(&mut self) {
        self.level = None;
    }
}

impl Watches {
    /// Yields one item for each level above the node that has recursive watches: the ancestor on
    /// that level, if it is watched in any mode.
    pub(super) fn ancestors(&self, path: &[u8]) -> impl Iterator<Item = Option<u32>> {
        let mut hasher = self.keyed.clone();
        let mut hashed = 0;
        let mut ends = ancestor_ends(path).enumerate();
        self.recursive.keys().map_while(move |level| {
            let (_, len) = ends.find(|(of, _)| of == level)?;
            hasher.write(&path[hashed..len]);
            hashed = len;
            // Compare only hash and length, because comparing every prefix is quadratic in the path
            // length. A collision of the secretly keyed 64-bit hash is negligible, and would only
            // notify a client of a change that it did not watch.
            let hash = hasher.finish();
            Some(self.index.find(hash as u32, |at| {
                (self.paths.get(at).hash, self.paths.get(at).path.len()) == (hash, len)
            }))
        })
    }

    /// Finds the recursive watches on the node's ancestors.
    pub(super) fn audience_above(&self, path: &str) -> WatchAudience {
        let mut audience = WatchAudience::default();
        for found in self.ancestors(path.as_bytes()) {
            audience.lookups += 1;
            if let Some(at) = found {
                audience.add(at, self.paths.get(at), RECURSIVE);
            }
        }
        audience
    }

    /// Like `audience_above`, but stops at the node's anchor if that takes fewer lookups.
    pub(super) fn bounded_audience_above(&mut self, path: &str) -> WatchAudience {
        let own_level = level(path);
        let last = &self.last_search;
        if last.level == Some(own_level) && path.starts_with(&last.prefix) {
            return WatchAudience {
                lookups: 0,
                ..last.audience.clone()
            };
        }
        let levels = || self.recursive.range(..own_level).map(|(level, _)| *level);
        let anchor = levels().nth(ANCHOR_LEVEL + 1).and_then(|_| anchor(path));
        let mut audience = self.audience_above(anchor.unwrap_or(path));
        if let Some(at) = anchor.and_then(|anchor| self.find(anchor)) {
            audience.add(at, self.paths.get(at), RECURSIVE | ANCHOR);
        }
        let deepest = if anchor.is_some() {
            ANCHOR_LEVEL
        } else {
            levels().next_back().unwrap_or(0)
        };
        let slash = memchr::memchr_iter(b'/', path.as_bytes())
            .nth(deepest)
            .expect("the level is an ancestor's or the root's");
        path[..=slash].clone_into(&mut self.last_search.prefix);
        self.last_search.level = Some(own_level);
        self.last_search.audience = audience.clone();
        audience
    }

    /// Returns whether the connection has a recursive watch on an ancestor of the node, and the
    /// number of lookups made.
    pub(super) fn watches_above(&self, path: &[u8], conn: u64) -> (bool, u64) {
        let mut lookups = 0;
        let found = self
            .ancestors(path)
            .inspect(|_| lookups += 1)
            .flatten()
            .any(|at| self.modes(at, conn) & RECURSIVE != 0);
        (found, lookups)
    }

    /// Updates the anchor after the connection added a recursive watch on `path`.
    pub(super) fn add_anchor(&mut self, path: &str, conn: u64) {
        let Some(anchor) = anchor(path) else { return };
        let at = self.find_or_add(anchor);
        *self.anchored.entry((conn, at)).or_default() += 1;
        self.set(at, conn, self.modes(at, conn) | ANCHOR);
    }

    /// Updates the anchor after the connection removed a recursive watch on `path`.
    pub(super) fn remove_anchor(&mut self, path: &str, conn: u64) {
        let Some(at) = anchor(path).and_then(|anchor| self.find(anchor)) else {
            return;
        };
        match self.anchored.get_mut(&(conn, at)) {
            Some(count) if *count > 1 => *count -= 1,
            _ => self.set(at, conn, self.modes(at, conn) & !ANCHOR),
        }
    }
}
