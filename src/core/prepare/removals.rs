//! Proposed bulk removals: subtrees, and sessions with their ephemeral nodes.
//!
//! Each is one record instead of one overlay entry per node, which avoids adding and removing up to
//! a hundred thousand entries. The records apply to the nodes of the `TreeState`; the overlay's own
//! entries take precedence.

use falconer_tree::id_map::IdMap;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

#[derive(Clone, Copy)]
struct Removal {
    zxid: Zxid,
    /// Upper bound on the removed nodes in the `TreeState`.
    nodes: usize,
}

/// The proposed subtree and session removals.
#[derive(Default)]
pub(crate) struct BulkRemovals {
    /// Keyed by root path with a trailing slash. Entries never nest.
    subtrees: BTreeMap<Box<str>, Removal>,
    sessions: IdMap<i64, Removal>,
    /// The sum over all subtrees and sessions.
    nodes: usize,
    /// While a multi is being prepared, the previous values of the keys it changed.
    undo: Option<Vec<(Box<str>, Option<Removal>)>>,
}

impl BulkRemovals {
    /// Records the removal of everything below `top`. `nodes`: its size in the `TreeState`.
    pub(crate) fn remove_below(&mut self, top: &str, zxid: Zxid, nodes: usize) {
        if self.cover(top) {
            return;
        }
        let below = format!("{top}/");
        let within = self
            .subtrees
            .range::<str, _>((Included(&*below), Unbounded))
            .take_while(|(other, _)| other.starts_with(&below));
        let within: Vec<Box<str>> = within.map(|(other, _)| other.clone()).collect();
        for other in within {
            self.set(other, None);
        }
        self.set(below.into(), Some(Removal { zxid, nodes }));
    }

    fn set(&mut self, top: Box<str>, removal: Option<Removal>) {
        let old = match removal {
            Some(removal) => self.subtrees.insert(top.clone(), removal),
            None => self.subtrees.remove(&top),
        };
        self.nodes = self.nodes + removal.map_or(0, |removal| removal.nodes)
            - old.map_or(0, |removal| removal.nodes);
        if let Some(undo) = &mut self.undo {
            undo.push((top, old));
        }
    }

    /// Records the close of a session, which removes the `nodes` that it owns.
    pub(crate) fn end_session(&mut self, session: i64, zxid: Zxid, nodes: usize) {
        let old = self.sessions.insert(session, Removal { zxid, nodes });
        self.nodes = self.nodes + nodes - old.map_or(0, |removal| removal.nodes);
    }

    /// Returns whether `path` is below a removed node.
    #[inline]
    pub(crate) fn cover(&self, path: &str) -> bool {
        let before = || {
            self.subtrees
                .range::<str, _>((Unbounded, Included(path)))
                .next_back()
        };
        !self.subtrees.is_empty() && before().is_some_and(|(top, _)| path.starts_with(&**top))
    }

    /// Returns whether `owner` is a session that is being closed.
    #[inline]
    pub(crate) fn take(&self, owner: i64) -> bool {
        !self.sessions.is_empty() && self.sessions.contains_key(&owner)
    }

    /// Returns an upper bound on the nodes of the `TreeState` that are removed.
    pub(crate) fn nodes(&self) -> usize {
        self.nodes
    }

    /// Starts a multi, whose subtree removals can be rolled back.
    pub(crate) fn begin(&mut self) {
        self.undo = Some(Vec::new());
    }

    /// Keeps the removals made since `begin`.
    pub(crate) fn keep(&mut self) {
        self.undo = None;
    }

    /// Rolls back the subtree removals made since `begin`.
    pub(crate) fn take_back(&mut self) {
        for (top, old) in self.undo.take().into_iter().flatten().rev() {
            self.set(top, old);
        }
    }

    /// Drops the removals up to `zxid`, which the `TreeState` has applied.
    pub(crate) fn applied(&mut self, zxid: Zxid) {
        if self.subtrees.is_empty() && self.sessions.is_empty() {
            return;
        }

        self.subtrees.retain(|_, removal| removal.zxid > zxid);
        self.sessions.retain(|_, removal| removal.zxid > zxid);
        let remaining = self.subtrees.values().chain(self.sessions.values());
        self.nodes = remaining.map(|removal| removal.nodes).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_covers_descendants_but_not_siblings() {
        let mut removals = BulkRemovals::default();
        removals.remove_below("/a/b", Zxid(5), 10);
        removals.remove_below("/a/b-", Zxid(6), 1);
        let covered = |removals: &BulkRemovals| {
            [
                "/a/b/c", "/a/b/c/d", "/a/b-/c", "/a/b", "/a/b0", "/a/c", "/a",
            ]
            .map(|path| removals.cover(path))
        };
        assert_eq!(
            covered(&removals),
            [true, true, true, false, false, false, false]
        );
        removals.begin();
        removals.remove_below("/a", Zxid(7), 20);
        removals.remove_below("/a/c", Zxid(8), 5);
        assert_eq!(
            (covered(&removals), removals.nodes()),
            ([true, true, true, true, true, true, false], 20)
        );
        removals.take_back();
        assert_eq!(
            (covered(&removals), removals.nodes()),
            ([true, true, true, false, false, false, false], 11)
        );
        removals.applied(Zxid(5));
        assert_eq!(
            (covered(&removals), removals.nodes()),
            ([false, false, true, false, false, false, false], 1)
        );
        removals.end_session(9, Zxid(8), 3);
        assert!(removals.take(9) && !removals.take(0));
        assert_eq!(removals.nodes(), 4);
        removals.applied(Zxid(6));
        assert_eq!(removals.nodes(), 3);
        removals.applied(Zxid(8));
        assert!(!removals.take(9) && removals.subtrees.is_empty() && removals.nodes() == 0);
    }
}
