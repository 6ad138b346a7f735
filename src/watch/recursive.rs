//! Finding the recursive watches above a node takes a lookup for each level of the tree on which anybody has one. Clients can make that thousands
//! for every event, so there is a bounded search, too: a recursive watch deeper than [`ANCHOR_LEVEL`] is noted at its ancestor on that level, its
//! *anchor*, and the search ends there. Connections with that anchor do the rest of it when they catch up, in their own time.
//! Refuses to look at levels without a recursive watch.

use super::{ANCHOR, Audience, RECURSIVE, Watches};
use crate::tree::path::{ROOT, levels};
use std::hash::Hasher;

/// The root is on level 0.
const ANCHOR_LEVEL: usize = 3;

/// Where the path's ancestors end, by level.
fn ancestor_ends(path: &[u8]) -> impl Iterator<Item = usize> {
    memchr::memchr_iter(b'/', path).map(|at| at.max(1)).filter(|end| *end < path.len())
}

pub(super) fn level(path: &str) -> usize {
    if path == ROOT { 0 } else { levels(path) }
}

pub(super) fn anchor(path: &str) -> Option<&str> {
    ancestor_ends(path.as_bytes()).nth(ANCHOR_LEVEL).map(|end| &path[..end])
}

/// The result of the last bounded search. It holds for all nodes on this level whose paths begin alike, as most of a large step's do.
#[derive(Default)]
pub(super) struct LastSearch {
    level: Option<usize>,
    prefix: String,
    audience: Audience,
}

impl LastSearch {
    /// A watch has changed.
    pub fn forget(&mut self) {
        self.level = None;
    }
}

impl Watches {
    /// One item for each level above the node that has recursive watches: its ancestor there, if that is watched in any way.
    pub(super) fn ancestors(&self, path: &[u8]) -> impl Iterator<Item = Option<u32>> {
        let (mut hasher, mut hashed, mut ends) = (self.keyed.clone(), 0, ancestor_ends(path).enumerate());
        self.recursive.keys().map_while(move |level| {
            let (_, len) = ends.find(|(of, _)| of == level)?;
            hasher.write(&path[hashed..len]);
            hashed = len;
            // Comparing every prefix would take the square of a long path's length. That two paths of one length have the same 64 bits,
            // made with a key that nobody knows, does not happen; if it did, somebody would hear of a change that he did not watch.
            let hash = hasher.finish();
            Some(self.index.find(hash as u32, |at| (self.paths.get(at).hash, self.paths.get(at).path.len()) == (hash, len)))
        })
    }

    /// Who watches the node's ancestors recursively.
    pub(super) fn audience_above(&self, path: &str) -> Audience {
        let mut audience = Audience::default();
        for found in self.ancestors(path.as_bytes()) {
            audience.lookups += 1;
            found.into_iter().for_each(|at| audience.add(at, self.paths.get(at), RECURSIVE));
        }
        audience
    }

    /// The same, but the search ends at the node's anchor if that takes fewer lookups.
    pub(super) fn bounded_audience_above(&mut self, path: &str) -> Audience {
        let (own_level, last) = (level(path), &self.last_search);
        if last.level == Some(own_level) && path.starts_with(&last.prefix) {
            return Audience { lookups: 0, ..last.audience.clone() };
        }
        let levels = || self.recursive.range(..own_level).map(|(level, _)| *level);
        let anchor = levels().nth(ANCHOR_LEVEL + 1).and_then(|_| anchor(path));
        let mut audience = self.audience_above(anchor.unwrap_or(path));
        if let Some(at) = anchor.and_then(|anchor| self.find(anchor)) {
            audience.add(at, self.paths.get(at), RECURSIVE | ANCHOR);
        }
        let deepest = if anchor.is_some() { ANCHOR_LEVEL } else { levels().next_back().unwrap_or(0) };
        let slash = memchr::memchr_iter(b'/', path.as_bytes()).nth(deepest).expect("that level is above the node, or the root's");
        path[..=slash].clone_into(&mut self.last_search.prefix);
        (self.last_search.level, self.last_search.audience) = (Some(own_level), audience.clone());
        audience
    }

    /// Whether the connection has a recursive watch above the node, and how many lookups that took.
    pub(super) fn watches_above(&self, path: &[u8], conn: u64) -> (bool, u64) {
        let mut lookups = 0;
        let found = self.ancestors(path).inspect(|_| lookups += 1).flatten().any(|at| self.modes(at, conn) & RECURSIVE != 0);
        (found, lookups)
    }

    /// The connection has got a recursive watch of this path.
    pub(super) fn add_anchor(&mut self, path: &str, conn: u64) {
        let Some(anchor) = anchor(path) else { return };
        let at = self.find_or_add(anchor);
        *self.anchored.entry((conn, at)).or_default() += 1;
        self.set(at, conn, self.modes(at, conn) | ANCHOR);
    }

    /// It has lost one.
    pub(super) fn remove_anchor(&mut self, path: &str, conn: u64) {
        let Some(at) = anchor(path).and_then(|anchor| self.find(anchor)) else { return };
        match self.anchored.get_mut(&(conn, at)) {
            Some(count) if *count > 1 => *count -= 1,
            _ => self.set(at, conn, self.modes(at, conn) & !ANCHOR),
        }
    }
}
