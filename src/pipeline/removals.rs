//! Proposed removals that may take many nodes with them: subtrees, and sessions with what they own. They are said in one word and not
//! node by node, so that nobody waits for a hundred thousand entries to come and go. What they say holds for the State's nodes; what
//! was proposed besides stands in the overlay, which is asked first.
//! Refuses to know which nodes those are.

use super::id_map::IdMap;
use crate::wire::zxid::Zxid;
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

#[derive(Clone, Copy)]
struct Removal {
    zxid: Zxid,
    /// How many the State had, at most.
    nodes: usize,
}

/// See the module heading.
#[derive(Default)]
pub struct Removals {
    /// By their tops, with a slash behind each. None is within another.
    subtrees: BTreeMap<Box<str>, Removal>,
    nodes: usize,
    sessions: IdMap<i64, Zxid>,
    /// While a multi is prepared: what the tops that it has changed stood for before.
    undo: Option<Vec<(Box<str>, Option<Removal>)>>,
}

impl Removals {
    /// Everything below `top` goes, of which the State has so many nodes.
    pub fn remove_below(&mut self, top: &str, zxid: Zxid, nodes: usize) {
        if self.cover(top) {
            return;
        }
        let below = format!("{top}/");
        let within = self.subtrees.range::<str, _>((Included(&*below), Unbounded)).take_while(|(other, _)| other.starts_with(&below));
        let within: Vec<Box<str>> = within.map(|(other, _)| other.clone()).collect();
        within.into_iter().for_each(|other| self.set(other, None));
        self.set(below.into(), Some(Removal { zxid, nodes }));
    }

    fn set(&mut self, top: Box<str>, removal: Option<Removal>) {
        let old = match removal {
            Some(removal) => self.subtrees.insert(top.clone(), removal),
            None => self.subtrees.remove(&top),
        };
        self.nodes = self.nodes + removal.map_or(0, |removal| removal.nodes) - old.map_or(0, |removal| removal.nodes);
        if let Some(undo) = &mut self.undo {
            undo.push((top, old));
        }
    }

    /// The session ends, and with it every node that it owns.
    pub fn end_session(&mut self, session: i64, zxid: Zxid) {
        self.sessions.insert(session, zxid);
    }

    /// Whether `path` is below a node that goes.
    pub fn cover(&self, path: &str) -> bool {
        let before = || self.subtrees.range::<str, _>((Unbounded, Included(path))).next_back();
        !self.subtrees.is_empty() && before().is_some_and(|(top, _)| path.starts_with(&**top))
    }

    /// Whether a node with this owner goes with its session.
    pub fn take(&self, owner: i64) -> bool {
        !self.sessions.is_empty() && self.sessions.contains_key(&owner)
    }

    /// Nodes of the State that are in removed subtrees, at most.
    pub fn nodes(&self) -> usize {
        self.nodes
    }

    /// From here on subtrees can come back.
    pub fn begin(&mut self) {
        self.undo = Some(Vec::new());
    }

    /// Keeps what was said since `begin`.
    pub fn keep(&mut self) {
        self.undo = None;
    }

    /// Takes back what was said of subtrees since `begin`.
    pub fn take_back(&mut self) {
        for (top, old) in self.undo.take().into_iter().flatten().rev() {
            self.set(top, old);
        }
    }

    /// The State has done everything up to `zxid`.
    pub fn applied(&mut self, zxid: Zxid) {
        if !self.subtrees.is_empty() {
            self.subtrees.retain(|_, removal| removal.zxid > zxid);
            self.nodes = self.subtrees.values().map(|removal| removal.nodes).sum();
        }
        if !self.sessions.is_empty() {
            self.sessions.retain(|_, at| *at > zxid);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_below_is_covered_and_nothing_beside() {
        let mut removals = Removals::default();
        removals.remove_below("/a/b", Zxid(5), 10);
        removals.remove_below("/a/b-", Zxid(6), 1);
        let covered =
            |removals: &Removals| ["/a/b/c", "/a/b/c/d", "/a/b-/c", "/a/b", "/a/b0", "/a/c", "/a"].map(|path| removals.cover(path));
        assert_eq!(covered(&removals), [true, true, true, false, false, false, false]);
        removals.begin();
        removals.remove_below("/a", Zxid(7), 20);
        removals.remove_below("/a/c", Zxid(8), 5);
        assert_eq!((covered(&removals), removals.nodes()), ([true, true, true, true, true, true, false], 20));
        removals.take_back();
        assert_eq!((covered(&removals), removals.nodes()), ([true, true, true, false, false, false, false], 11));
        removals.applied(Zxid(5));
        assert_eq!((covered(&removals), removals.nodes()), ([false, false, true, false, false, false, false], 1));
        removals.end_session(9, Zxid(8));
        assert!(removals.take(9) && !removals.take(0));
        removals.applied(Zxid(8));
        assert!(!removals.take(9) && removals.subtrees.is_empty() && removals.nodes() == 0);
    }
}
