//! Infers the starting tree from the results of requests, and follows the tree that a replay will
//! have.
//!
//! A node that appears without a create belongs to the starting tree, unless an earlier result
//! showed that it was absent. Any other result that contradicts the known tree was caused by an
//! unrecorded client or by the server, and yields an inferred operation with that effect.

mod extensions;

use super::{Form, ObservedOp, OpKind, TraceOp, path_and_ancestors, slot_of, split_path};
use falconer_wire::code::Code;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

/// The size of the filter of absent paths. A collision turns a starting node into an inferred
/// create.
const ABSENT_BITS: usize = 1 << 26;

#[derive(Default)]
struct Node {
    /// The version in a replay, and in the recording if that is known.
    version: i32,
    recorded_version: Option<i32>,
    /// `None` for a starting node whose data has not been seen.
    size: Option<u32>,
    /// The lane of an ephemeral node.
    owner: Option<u32>,
    children: BTreeSet<String>,
    knows_all_children: bool,
}

pub(super) struct TreeModel {
    nodes: HashMap<String, Node>,
    ephemerals: BTreeSet<(u32, String)>,
    was_absent: Vec<u8>,
    /// The starting tree: data sizes by path.
    pub start: BTreeMap<String, u32>,
    /// Operations that must precede the request that was added last. The caller takes them.
    pub inferred: Vec<TraceOp>,
}

fn child_path(parent: &str, name: &str) -> String {
    format!("{}/{name}", parent.trim_end_matches('/'))
}

impl TreeModel {
    pub(super) fn new() -> TreeModel {
        TreeModel {
            nodes: HashMap::from([("/".into(), Node::default())]),
            ephemerals: BTreeSet::new(),
            was_absent: vec![0; ABSENT_BITS / 8],
            start: BTreeMap::from([("/".into(), 0)]),
            inferred: Vec::new(),
        }
    }

    /// Returns false if the request failed below an ephemeral node of an unrecorded session, which
    /// a replay has as a persistent one.
    pub(super) fn can_reproduce(&self, observed: &[ObservedOp]) -> bool {
        let refused = observed
            .iter()
            .find(|seen| seen.op.code == Code::NO_CHILDREN_FOR_EPHEMERALS.0);
        refused
            .and_then(|seen| split_path(&seen.op.path))
            .is_none_or(|(parent, _)| {
                self.is_ephemeral(parent)
                    || observed
                        .iter()
                        .any(|seen| seen.op.ephemeral && seen.op.is_ok() && seen.op.path == parent)
            })
    }

    fn is_ephemeral(&self, path: &str) -> bool {
        self.nodes
            .get(path)
            .is_some_and(|node| node.owner.is_some())
    }

    /// Adds a request, and returns its operations with the versions of a replay.
    pub(super) fn add(
        &mut self,
        lane: u32,
        form: Form,
        mut observed: Vec<ObservedOp>,
    ) -> Vec<TraceOp> {
        if form == Form::Close {
            let owned = self
                .ephemerals
                .range((lane, String::new())..(lane + 1, String::new()));
            observed = owned
                .map(|(_, path)| TraceOp::new(OpKind::Delete, path).into())
                .collect();
        }
        let mut observed = self.resolve_extensions(observed);
        // A replay learns an assigned name only from the response, so a multi that uses the name
        // must choose it.
        let mut used_later = HashSet::new();
        for seen in observed
            .iter_mut()
            .rev()
            .filter(|seen| form == Form::Multi && seen.is_named)
        {
            seen.op.sequential &= !used_later.contains(&seen.op.path);
            used_later.extend(path_and_ancestors(&seen.op.path).map(String::from));
        }
        // The paths that earlier operations of a multi have created or deleted, and the versions
        // that they have left.
        let mut replaced = HashSet::new();
        let mut versions = HashMap::new();
        for seen in &mut observed {
            if !replaced.contains(&seen.op.path) {
                self.reconcile(seen, &replaced);
            }
            let op = &mut seen.op;
            let version = versions
                .get(&op.path)
                .or_else(|| self.nodes.get(&op.path).map(|node| &node.version))
                .copied()
                .unwrap_or(0);
            op.if_version = op
                .if_version
                .map(|_| version + i32::from(op.code == Code::BAD_VERSION.0));
            match op.kind {
                _ if !op.is_ok() => {}
                OpKind::Create | OpKind::Create2 | OpKind::Delete => {
                    replaced.insert(op.path.clone());
                    versions.insert(op.path.clone(), 0);
                }
                OpKind::Set => {
                    versions.insert(op.path.clone(), version + 1);
                    op.version = Some(version + 1);
                }
                OpKind::Get | OpKind::Exists => op.version = Some(version),
                _ if seen.is_partial_list => {}
                _ => op.children = seen.names.as_ref().map(|names| names.len() as u32),
            }
        }
        if observed.iter().all(|seen| seen.op.is_ok()) {
            for seen in &observed {
                self.apply(&seen.op, lane, seen.version);
            }
        } else {
            // The sets of a failed multi return no version.
            for seen in observed
                .iter_mut()
                .filter(|seen| seen.op.kind == OpKind::Set)
            {
                seen.op.version = None;
            }
        }
        observed.into_iter().map(|seen| seen.op).collect()
    }

    /// Makes the tree one on which the operation has its recorded result.
    fn reconcile(&mut self, seen: &ObservedOp, replaced: &HashSet<String>) {
        let op = &seen.op;
        let path = seen.op.path.as_str();
        let parent = split_path(path).map_or("/", |(parent, _)| parent);
        match (op.kind, Code(op.code)) {
            _ if replaced.contains(parent) => {}
            (_, Code::NO_CHILDREN_FOR_EPHEMERALS) => {}
            (OpKind::NoEffect | OpKind::GetEphemerals | OpKind::WhoAmI, _) => {}
            (OpKind::Sync | OpKind::AddWatch | OpKind::CheckWatches | OpKind::RemoveWatches, _)
            | (_, Code::RUNTIME_INCONSISTENCY) => {}
            (OpKind::Create | OpKind::Create2, Code::NO_NODE) => self.ensure_absent(parent),
            (OpKind::Create | OpKind::Create2, Code::OK) => {
                self.ensure_parent(parent);
                // The name of a sequential node is unknown if its request failed.
                if seen.is_named {
                    self.ensure_absent(path);
                }
            }
            (_, Code::NO_NODE) => self.ensure_absent(path),
            (OpKind::Get | OpKind::Exists, Code::OK) => {
                self.ensure_data(path, op.size, seen.version)
            }
            (OpKind::Delete, Code::OK) => {
                self.ensure_children(path, |child| replaced.contains(child))
            }
            (OpKind::Delete, Code::NOT_EMPTY) => {
                let is_new_child = |other: &String| {
                    split_path(other).is_some_and(|(above, _)| above == path)
                        && !self.nodes.contains_key(other)
                };
                let creates_child = replaced.iter().any(is_new_child);
                let is_replaced = |name: &String| replaced.contains(&child_path(path, name));
                if self
                    .ensure_present(path, 0)
                    .children
                    .iter()
                    .all(is_replaced)
                    && !creates_child
                {
                    self.ensure_present(&child_path(path, "unseen"), 0);
                }
            }
            _ => match &seen.names {
                Some(names) if seen.is_partial_list => {
                    self.ensure_present(path, 0);
                    for name in names {
                        self.ensure_present(&child_path(path, name), 0);
                    }
                }
                Some(names) => self.ensure_listed(path, names),
                None => drop(self.ensure_present(path, 0)),
            },
        }
    }

    fn ensure_present(&mut self, path: &str, size: u32) -> &mut Node {
        if let Some((parent, name)) = split_path(path).filter(|_| !self.nodes.contains_key(path)) {
            if self.ensure_parent(parent).knows_all_children || self.has_been_absent(path) {
                self.infer(TraceOp {
                    size,
                    ..TraceOp::new(OpKind::Create, path)
                });
            } else {
                self.ensure_present(parent, 0).children.insert(name.into());
                self.nodes.insert(path.into(), Node::default());
                self.start.insert(path.into(), 0);
            }
        }
        self.nodes.get_mut(path).expect("it was added")
    }

    /// Ensures that the node exists and can have children.
    fn ensure_parent(&mut self, path: &str) -> &mut Node {
        if self.is_ephemeral(path) {
            self.ensure_absent(path);
        }
        self.ensure_present(path, 0)
    }

    fn ensure_absent(&mut self, path: &str) {
        if self.nodes.contains_key(path) && path != "/" {
            self.ensure_children(path, |_| false);
            self.infer(TraceOp::new(OpKind::Delete, path));
        }
        self.note_absent(path);
    }

    fn has_been_absent(&self, path: &str) -> bool {
        let bit = slot_of(path, ABSENT_BITS);
        self.was_absent[bit / 8] & 1 << (bit % 8) != 0
    }

    fn note_absent(&mut self, path: &str) {
        let bit = slot_of(path, ABSENT_BITS);
        self.was_absent[bit / 8] |= 1 << (bit % 8);
    }

    /// Ensures that the node exists, and has only children whose paths `may_stay` accepts.
    fn ensure_children(&mut self, path: &str, may_stay: impl Fn(&str) -> bool) {
        let children: Vec<String> = self
            .ensure_present(path, 0)
            .children
            .iter()
            .map(|name| child_path(path, name))
            .collect();
        for child in children.iter().filter(|child| !may_stay(child)) {
            self.ensure_absent(child);
        }
        self.ensure_present(path, 0).knows_all_children = true;
    }

    fn ensure_listed(&mut self, path: &str, names: &BTreeSet<String>) {
        let known = &self.ensure_present(path, 0).children;
        let differing: Vec<String> = known.symmetric_difference(names).cloned().collect();
        for name in differing {
            if names.contains(&name) {
                self.ensure_present(&child_path(path, &name), 0);
            } else {
                self.ensure_absent(&child_path(path, &name))
            }
        }
        self.ensure_present(path, 0).knows_all_children = true;
    }

    fn ensure_data(&mut self, path: &str, size: u32, version: Option<i32>) {
        let node = self.ensure_present(path, size);
        let is_other_version = std::mem::replace(&mut node.recorded_version, version)
            .is_some_and(|known| Some(known) != version);
        match node.size.replace(size) {
            None => drop(self.start.insert(path.into(), size)),
            Some(known) if known != size || is_other_version => {
                self.infer(TraceOp {
                    size,
                    ..TraceOp::new(OpKind::Set, path)
                });
                self.ensure_present(path, size).recorded_version = version;
            }
            Some(_) => {}
        }
    }

    fn infer(&mut self, op: TraceOp) {
        self.apply(&op, 0, None);
        self.inferred.push(op);
    }

    fn apply(&mut self, op: &TraceOp, lane: u32, recorded_version: Option<i32>) {
        let path = &op.path;
        let siblings = split_path(path)
            .and_then(|(parent, name)| Some((&mut self.nodes.get_mut(parent)?.children, name)));
        match (op.kind, siblings) {
            (OpKind::Create | OpKind::Create2, Some((siblings, name))) => {
                siblings.insert(name.into());
                let owner = op.ephemeral.then_some(lane);
                self.ephemerals
                    .extend(owner.map(|lane| (lane, path.clone())));
                self.nodes.insert(
                    path.clone(),
                    Node {
                        size: Some(op.size),
                        owner,
                        knows_all_children: true,
                        ..Node::default()
                    },
                );
            }
            (OpKind::Delete, Some((siblings, name))) => {
                siblings.remove(name);
                if let Some(owner) = self.nodes.remove(path).and_then(|node| node.owner) {
                    self.ephemerals.remove(&(owner, path.clone()));
                }
                self.note_absent(path);
            }
            (OpKind::Set, _) => {
                if let Some(node) = self.nodes.get_mut(path) {
                    node.version += 1;
                    node.recorded_version = recorded_version;
                    node.size = Some(op.size);
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(kind: OpKind, path: &str, code: Code) -> ObservedOp {
        TraceOp {
            code: code.0,
            ..TraceOp::new(kind, path)
        }
        .into()
    }

    fn got(path: &str, size: u32, version: i32) -> ObservedOp {
        ObservedOp {
            version: Some(version),
            ..TraceOp {
                size,
                ..TraceOp::new(OpKind::Get, path)
            }
            .into()
        }
    }

    fn inferred(tree: &mut TreeModel) -> Vec<String> {
        tree.inferred
            .drain(..)
            .map(|op| format!("{:?} {}", op.kind, op.path))
            .collect()
    }

    #[test]
    fn nodes_without_a_create_form_the_starting_tree_and_their_versions_start_at_zero() {
        let mut tree = TreeModel::new();
        let names = Some(["x".into(), "y".into()].into());
        tree.add(
            0,
            Form::Single,
            vec![ObservedOp {
                names,
                ..seen(OpKind::List, "/a", Code::OK)
            }],
        );
        assert_eq!(
            tree.add(0, Form::Single, vec![got("/a/x", 7, 41)])[0].version,
            Some(0)
        );
        let set = |code: Code| {
            TraceOp {
                if_version: Some(41),
                code: code.0,
                ..TraceOp::new(OpKind::Set, "/a/x")
            }
            .into()
        };
        let failed = tree.add(0, Form::Multi, vec![set(Code::OK), set(Code::BAD_VERSION)]);
        assert_eq!(
            [failed[0].if_version, failed[1].if_version],
            [Some(0), Some(2)]
        );
        assert_eq!(
            tree.add(0, Form::Single, vec![set(Code::OK)])[0].version,
            Some(1)
        );
        assert_eq!(
            Vec::from_iter(tree.start.clone()),
            [("/", 0), ("/a", 0), ("/a/x", 7), ("/a/y", 0)].map(|(path, size)| (path.into(), size))
        );
        assert!(tree.inferred.is_empty());
    }

    #[test]
    fn changes_by_unrecorded_clients_are_inferred() {
        let mut tree = TreeModel::new();
        tree.add(
            0,
            Form::Single,
            vec![seen(OpKind::Exists, "/a", Code::NO_NODE)],
        );
        tree.add(0, Form::Single, vec![got("/a/x", 7, 0)]);
        tree.add(0, Form::Single, vec![got("/a/x", 7, 3)]);
        tree.add(0, Form::Single, vec![seen(OpKind::Create, "/a", Code::OK)]);
        assert_eq!(
            inferred(&mut tree),
            [
                "Create /a",
                "Create /a/x",
                "Set /a/x",
                "Delete /a/x",
                "Delete /a"
            ]
        );
        assert_eq!(tree.start.len(), 1);
    }

    #[test]
    fn a_multi_that_uses_the_name_of_its_own_sequential_node_chooses_that_name() {
        let create = |path| ObservedOp {
            is_named: true,
            ..TraceOp {
                sequential: true,
                ..TraceOp::new(OpKind::Create, path)
            }
            .into()
        };
        let multi = vec![
            create("/0000000000"),
            create("/0000000001"),
            seen(OpKind::Create, "/0000000000/a", Code::OK),
        ];
        let ops = TreeModel::new().add(0, Form::Multi, multi);
        assert_eq!([ops[0].sequential, ops[1].sequential], [false, true]);
    }

    #[test]
    fn a_close_names_the_ephemeral_nodes_of_its_lane() {
        let mut tree = TreeModel::new();
        for (lane, path) in [(0, "/a"), (1, "/b"), (1, "/c")] {
            tree.add(
                lane,
                Form::Single,
                vec![
                    TraceOp {
                        ephemeral: true,
                        ..TraceOp::new(OpKind::Create, path)
                    }
                    .into(),
                ],
            );
        }
        tree.add(0, Form::Single, vec![seen(OpKind::Delete, "/b", Code::OK)]);
        assert_eq!(
            tree.add(1, Form::Close, Vec::new()),
            [TraceOp::new(OpKind::Delete, "/c")]
        );
        assert!(tree.inferred.is_empty() && tree.nodes.len() == 2);
    }
}
