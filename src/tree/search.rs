//! Searches a view by name.
//!
//! A search takes seconds for millions of nodes, so it must not run on a thread that serves clients.

use super::{NodeRef, TreeView};
use regex::{RegexBuilder, escape};
use std::collections::BTreeSet;

/// Finding a node through its parent takes about this many times as long as reading it in a scan.
const WALK_COST_FACTOR: usize = 3;

/// The result of a search.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SearchResult {
    /// The first matching paths, sorted.
    pub paths: Vec<String>,
    /// Total number of matches.
    pub total: u64,
}

impl TreeView {
    /// Finds the descendants of `path` whose names contain `text`, ignoring case. A node is visible
    /// only if `may_list` accepts its ancestors from `path` down.
    pub fn search(
        &self,
        path: &str,
        text: &str,
        most: usize,
        may_list: impl Fn(NodeRef<'_>) -> bool,
    ) -> SearchResult {
        let Ok(wanted) = RegexBuilder::new(&escape(text))
            .case_insensitive(true)
            .build()
        else {
            return SearchResult::default();
        };
        let Some(top) = self.find(path) else {
            return SearchResult::default();
        };
        let above = if path == "/" {
            "/".to_owned()
        } else {
            format!("{path}/")
        };
        let mut paths = BTreeSet::new();
        let mut total = 0;
        self.for_each_candidate(top, |node| {
            if !wanted.is_match(node.name()) {
                return;
            }
            let path = node.path();
            let ancestors = std::iter::successors(Some(node.parent()), |node| Some(node.parent()));
            let is_seen = || {
                ancestors
                    .take(1 + path[above.len()..].matches('/').count())
                    .all(&may_list)
            };
            if path.len() > above.len() && path.starts_with(&above) && is_seen() {
                total += 1;
                paths.insert(path);
                if paths.len() > most {
                    paths.pop_last();
                }
            }
        });
        SearchResult {
            paths: paths.into_iter().collect(),
            total,
        }
    }

    /// Visits each descendant of `top` once. If they are much of the tree, visits all other nodes
    /// too.
    fn for_each_candidate<'a>(&'a self, top: NodeRef<'a>, mut visit: impl FnMut(NodeRef<'a>)) {
        if top.descendants() as usize * WALK_COST_FACTOR < self.node_count() {
            return top.for_each_descendant(visit);
        }
        let mut next = Some(0);
        while let Some(at) = next {
            let (nodes, beyond) = self.part(at);
            nodes.for_each(&mut visit);
            next = beyond;
        }
    }
}

impl<'a> NodeRef<'a> {
    fn for_each_descendant(&self, mut visit: impl FnMut(NodeRef<'a>)) {
        let mut levels = vec![self.child_nodes()];
        while let Some(level) = levels.last_mut() {
            let Some(node) = level.next() else {
                levels.pop();
                continue;
            };
            visit(node);
            if node.num_children() > 0 {
                levels.push(node.child_nodes());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::model::{OwnedChange, OwnedOp, batch_of};
    use super::super::{ApplyOptions, ApplyOutput, TreeState};
    use falconer_wire::zxid::Zxid;

    #[test]
    fn names_and_bytes_below() {
        let mut state = TreeState::new(false);
        // Each path comes with its parent's number of child creations.
        let nodes = [
            ("/a", 1),
            ("/a/Lock-1", 1),
            ("/a/lock-2", 2),
            ("/a/lock-2/locked", 1),
            ("/b", 2),
            ("/b/lock-3", 1),
            ("/lock-", 3),
        ];
        for (at, (path, parent_creates)) in nodes.into_iter().enumerate() {
            let create = OwnedChange::Create {
                path: path.into(),
                data: Some(vec![0; at]),
                acl: 0,
                owner: 0,
                parent_creates,
            };
            let batch = batch_of(Zxid::new(1, at as u32 + 1), &OwnedOp::One(create));
            for txn in batch.txns() {
                state.apply(txn, &mut ApplyOutput::default(), ApplyOptions::default())
            }
        }
        let search = |path, text, most| {
            let found = state.search(path, text, most, |parent| parent.name() != "b");
            (found.paths.join(" "), found.total)
        };
        assert_eq!(search("/", "lock-", 2), ("/a/Lock-1 /a/lock-2".into(), 3));
        assert_eq!(
            search("/a", "LOCK", 9),
            ("/a/Lock-1 /a/lock-2 /a/lock-2/locked".into(), 3)
        );
        assert_eq!(
            state
                .search("/a/lock-2", "lock", 9, |parent| parent.name() == "lock-2")
                .total,
            1,
            "ACLs above the path do not apply"
        );
        assert_eq!(
            state
                .search("/a", "locked", 9, |parent| parent.name() != "a")
                .total,
            0
        );
        assert_eq!(
            state
                .search("/", "locked", 9, |parent| !parent.name().is_empty())
                .total,
            0
        );
        assert_eq!(search("/", ".*", 9), (String::new(), 0));
        assert_eq!(search("/b", "lock", 9), (String::new(), 0));
        assert_eq!(search("/missing", "lock", 9), (String::new(), 0));
        for (path, candidates) in [("/a", 3), ("/b", 1), ("/", state.node_count())] {
            let mut visited = 0;
            state.for_each_candidate(state.find(path).unwrap(), |_| visited += 1);
            assert_eq!(visited, candidates, "{path}");
        }
        assert_eq!(
            ["/", "/a", "/b", "/lock-"].map(|path| state.find(path).unwrap().bytes_below()),
            [(0..7).sum(), 1 + 2 + 3, 5, 0]
        );
    }
}
