//! Property tests against a naive model of the state. The model keeps paths in a map, derives
//! everything on demand, and turns random requests into valid transactions.

use super::*;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, BatchBuilder};
use falconer_wire::code::Code;
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::record::{Acl, Stat};
use falconer_wire::txn::{AclRef, Change, Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use owner::NodeOwner;
use proptest::prelude::*;
use std::collections::{BTreeMap, VecDeque};

/// A random client request. The numbers select among existing nodes, sessions and ACLs.
#[derive(Clone, Debug)]
pub(super) enum ModelRequest {
    Create {
        parent: usize,
        name: u16,
        data: Option<Vec<u8>>,
        acl: usize,
        owner: usize,
    },
    Delete {
        node: usize,
    },
    DeleteTree {
        node: usize,
    },
    SetData {
        node: usize,
        data: Option<Vec<u8>>,
    },
    SetAcl {
        node: usize,
        acl: usize,
    },
    Multi(Vec<ModelRequest>),
    CreateSession,
    Attach {
        session: usize,
    },
    Close {
        session: usize,
    },
    Refused,
}

/// A change notification for watches.
type ChangeNotice = (ChangeKind, String);

/// A change that owns its strings.
#[derive(Clone, Debug)]
pub(super) enum OwnedChange {
    Create {
        path: String,
        data: Option<Vec<u8>>,
        acl: usize,
        owner: i64,
        parent_creates: u32,
    },
    Delete {
        path: String,
    },
    DeleteTree {
        path: String,
    },
    SetData {
        path: String,
        data: Option<Vec<u8>>,
        version: i32,
    },
    SetAcl {
        path: String,
        acl: usize,
        aversion: i32,
    },
    Check,
}

#[derive(Clone, Debug)]
pub(super) enum OwnedOp {
    One(OwnedChange),
    Multi(Vec<OwnedChange>),
    CreateSession(i64),
    Attach(i64),
    Close(i64),
    Error,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct ModelNode {
    pub(super) data: Option<Vec<u8>>,
    pub(super) acl: Vec<Acl>,
    pub(super) stat: Stat,
    creates: u32,
    owner: i64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct TreeModel {
    pub(super) nodes: BTreeMap<String, ModelNode>,
    pub(super) sessions: BTreeMap<i64, (i32, Origin)>,
    pub(super) zxid: Zxid,
    next_session: i64,
}

pub(super) const PASSWORD: [u8; 16] = *b"0123456789abcdef";

fn acls(pick: usize) -> Vec<Acl> {
    let acl = |perms, scheme: &str, id: &str| Acl {
        perms,
        scheme: scheme.into(),
        id: id.into(),
    };
    match pick % 4 {
        0 => vec![acl(31, "world", "anyone")],
        1 => vec![acl(1, "world", "anyone")],
        2 => vec![acl(31, "digest", "bob:x"), acl(1, "ip", "10.0.0.1")],
        _ => vec![acl(1, "ip", "10.0.0.1"), acl(31, "digest", "bob:x")],
    }
}

fn origin(zxid: Zxid) -> Origin {
    Origin {
        conn: zxid.0 * 3,
        sequence: zxid.counter(),
        boot: 1,
        server: 2,
        shard: 3,
    }
}

pub(super) fn time_ms(zxid: Zxid) -> i64 {
    1_700_000_000_000 + i64::from(zxid.counter()) * 10
}

impl TreeModel {
    pub(super) fn new() -> TreeModel {
        let mut model = TreeModel {
            next_session: 0x100,
            zxid: Zxid::begin(1),
            ..TreeModel::default()
        };
        for (path, acl, aversion, children) in [
            ("/", 0, 0, 1),
            ("/zookeeper", 0, 0, 2),
            ("/zookeeper/quota", 0, 0, 0),
            ("/zookeeper/config", 1, -1, 0),
        ] {
            let stat = Stat {
                aversion,
                num_children: children,
                cversion: -children,
                ..Stat::default()
            };
            model.nodes.insert(
                path.into(),
                ModelNode {
                    data: Some(vec![]),
                    acl: acls(acl),
                    stat,
                    creates: 0,
                    owner: 0,
                },
            );
        }
        model
    }

    fn pick_path(&self, pick: usize) -> String {
        self.nodes
            .keys()
            .nth(pick % self.nodes.len())
            .unwrap()
            .clone()
    }

    fn pick_session(&self, pick: usize) -> Option<i64> {
        self.sessions
            .keys()
            .nth(pick.checked_rem(self.sessions.len())?)
            .copied()
    }

    fn refresh(&mut self, path: &str) {
        let prefix = if path == "/" {
            "/".into()
        } else {
            format!("{path}/")
        };
        let count = self
            .nodes
            .keys()
            .filter(|p| {
                p.len() > prefix.len() && p.starts_with(&prefix) && !p[prefix.len()..].contains('/')
            })
            .count();
        let node = self.nodes.get_mut(path).unwrap();
        node.stat.num_children = count as i32;
        node.stat.cversion = (node.creates * 2) as i32 - count as i32;
        node.stat.data_length = node.data.as_ref().map_or(0, Vec::len) as i32;
        node.stat.ephemeral_owner = if let NodeOwner::Session(id) = NodeOwner::of(node.owner) {
            id
        } else {
            0
        };
    }

    /// Returns the paths of a subtree in deletion order.
    fn subtree(&self, root: &str) -> Vec<String> {
        let below = |p: &&String| {
            p.strip_prefix(root)
                .is_some_and(|rest| rest.starts_with('/') && !rest[1..].contains('/'))
        };
        let children: Vec<&String> = self.nodes.keys().filter(below).collect();
        children
            .into_iter()
            .flat_map(|child| self.subtree(child))
            .chain([root.to_owned()])
            .collect()
    }

    /// Prepares and applies one change. Returns `None` if the request is invalid.
    fn change(
        &mut self,
        intent: &ModelRequest,
    ) -> Option<(OwnedChange, OpResult, Vec<ChangeNotice>)> {
        let zxid = self.zxid.next();
        let now = time_ms(self.zxid.next());
        match intent {
            ModelRequest::Create {
                parent,
                name,
                data,
                acl,
                owner,
            } => {
                let parent_path = self.pick_path(*parent);
                let long = if *name == 0 {
                    "x".repeat(1500)
                } else {
                    String::new()
                };
                let path = format!(
                    "{}/n{name}{long}",
                    if parent_path == "/" { "" } else { &parent_path }
                );
                let owner = match owner % 8 {
                    0 | 1 => self.pick_session(owner / 8).unwrap_or(0),
                    2 => NodeOwner::Container.raw(),
                    3 => NodeOwner::Ttl(1 + *owner as i64 % 200).raw(),
                    _ => 0,
                };
                let parent = &self.nodes[&parent_path];
                if NodeOwner::of(parent.owner).is_session() || self.nodes.contains_key(&path) {
                    return None;
                }
                let zxid = zxid.into();
                let stat = Stat {
                    czxid: zxid,
                    mzxid: zxid,
                    pzxid: zxid,
                    ctime: now,
                    mtime: now,
                    ..Stat::default()
                };
                self.nodes.insert(
                    path.clone(),
                    ModelNode {
                        data: data.clone(),
                        acl: acls(*acl),
                        stat,
                        creates: 0,
                        owner,
                    },
                );
                let parent = self.nodes.get_mut(&parent_path).unwrap();
                parent.creates += 1;
                parent.stat.pzxid = zxid;
                let parent_creates = parent.creates;
                self.refresh(&path);
                self.refresh(&parent_path);
                let stat = Some(self.nodes[&path].stat);
                let change = OwnedChange::Create {
                    path: path.clone(),
                    data: data.clone(),
                    acl: *acl,
                    owner,
                    parent_creates,
                };
                Some((
                    change,
                    OpResult::Created { stat },
                    vec![(ChangeKind::Created, path)],
                ))
            }
            ModelRequest::Delete { node } => {
                let path = self.pick_path(*node);
                let special = path == "/"
                    || path == "/zookeeper"
                    || path == "/zookeeper/config"
                    || path == "/zookeeper/quota";
                if special || self.nodes[&path].stat.num_children > 0 {
                    return None;
                }
                self.delete(&path);
                Some((
                    OwnedChange::Delete { path: path.clone() },
                    OpResult::Deleted,
                    vec![(ChangeKind::Deleted, path)],
                ))
            }
            ModelRequest::DeleteTree { node } => {
                let path = self.pick_path(*node);
                if path == "/" || path.starts_with("/zookeeper") {
                    return None;
                }
                let removed = self.subtree(&path);
                for path in &removed {
                    self.delete(path);
                }
                let changes = removed
                    .into_iter()
                    .map(|path| (ChangeKind::Deleted, path))
                    .collect();
                Some((OwnedChange::DeleteTree { path }, OpResult::Deleted, changes))
            }
            ModelRequest::SetData { node, data } => {
                let path = self.pick_path(*node);
                let node = self.nodes.get_mut(&path).unwrap();
                node.data = data.clone();
                node.stat.version += 1;
                node.stat.mzxid = zxid.into();
                node.stat.mtime = now;
                let version = node.stat.version;
                self.refresh(&path);
                let stat = self.nodes[&path].stat;
                let change = OwnedChange::SetData {
                    path: path.clone(),
                    data: data.clone(),
                    version,
                };
                Some((
                    change,
                    OpResult::DataSet { stat },
                    vec![(ChangeKind::DataChanged, path)],
                ))
            }
            ModelRequest::SetAcl { node, acl } => {
                let path = self.pick_path(*node);
                let node = self.nodes.get_mut(&path).unwrap();
                node.acl = acls(*acl);
                node.stat.aversion += 1;
                let stat = node.stat;
                Some((
                    OwnedChange::SetAcl {
                        path,
                        acl: *acl,
                        aversion: stat.aversion,
                    },
                    OpResult::AclSet { stat },
                    vec![],
                ))
            }
            _ => Some((OwnedChange::Check, OpResult::Checked, vec![])),
        }
    }

    fn delete(&mut self, path: &str) {
        self.nodes.remove(path);
        let parent = path::parent(path).unwrap();
        self.nodes.get_mut(parent).unwrap().stat.pzxid = self.zxid.next().into();
        self.refresh(parent);
    }

    /// Prepares and applies a request. Returns the transaction and the results and notifications
    /// that applying it should produce.
    pub(super) fn prepare(
        &mut self,
        intent: &ModelRequest,
    ) -> Option<(OwnedOp, Vec<OpResult>, Vec<ChangeNotice>)> {
        let answer = match intent {
            ModelRequest::Multi(intents) => {
                let done: Vec<_> = intents.iter().filter_map(|w| self.change(w)).collect();
                let changes = done.iter().flat_map(|d| d.2.clone()).collect();
                (
                    OwnedOp::Multi(done.iter().map(|d| d.0.clone()).collect()),
                    done.iter().map(|d| d.1).collect(),
                    changes,
                )
            }
            ModelRequest::CreateSession => {
                self.next_session += 1;
                self.sessions
                    .insert(self.next_session, (4000, origin(self.zxid.next())));
                (OwnedOp::CreateSession(self.next_session), vec![], vec![])
            }
            ModelRequest::Attach { session } => {
                let id = self.pick_session(*session)?;
                self.sessions.insert(id, (5000, origin(self.zxid.next())));
                (OwnedOp::Attach(id), vec![], vec![])
            }
            ModelRequest::Close { session } => {
                let id = self.pick_session(*session)?;
                self.sessions.remove(&id);
                let paths = self.ephemerals(id);
                for p in &paths {
                    self.delete(p);
                }
                (
                    OwnedOp::Close(id),
                    vec![],
                    paths
                        .into_iter()
                        .map(|p| (ChangeKind::Deleted, p))
                        .collect(),
                )
            }
            ModelRequest::Refused => (OwnedOp::Error, vec![OpResult::Error(Code::NO_NODE)], vec![]),
            one => {
                let (change, result, changed) = self.change(one)?;
                (OwnedOp::One(change), vec![result], changed)
            }
        };
        self.zxid = self.zxid.next();
        Some(answer)
    }

    fn ephemerals(&self, session: i64) -> Vec<String> {
        self.nodes
            .iter()
            .filter(|(_, n)| n.owner == session)
            .map(|(p, _)| p.clone())
            .collect()
    }

    /// Panics unless everything readable in `state` matches the model.
    pub(super) fn assert_equals(&self, state: &TreeState) {
        self.assert_view_equals(state);
        self.assert_due(state);
    }

    /// Like [`TreeModel::assert_equals`], for the contents of a published view.
    pub(super) fn assert_view_equals(&self, state: &TreeView) {
        let weight = |path: &str| super::path::weight(path) as usize;
        assert_eq!(
            (state.node_count(), state.session_count()),
            (self.nodes.len(), self.sessions.len())
        );
        for (path, node) in &self.nodes {
            let found = state
                .find(path)
                .unwrap_or_else(|| panic!("{path} is missing"));
            assert_eq!(
                (found.data(), found.stat(), found.path()),
                (node.data.as_deref(), node.stat, path.clone()),
                "{path}"
            );
            assert_eq!(
                (state.acl(found.acl_id()), found.owner(), found.creates()),
                (&node.acl[..], node.owner, node.creates),
                "{path}"
            );
            let prefix = if path == "/" {
                "/".into()
            } else {
                format!("{path}/")
            };
            let below: Vec<&str> = self
                .nodes
                .keys()
                .filter(|p| p.len() > prefix.len())
                .filter_map(|p| p.strip_prefix(&prefix))
                .collect();
            assert_eq!(found.descendants() as usize, below.len());
            assert_eq!(
                found.weight_below(),
                below
                    .iter()
                    .map(|rest| weight(&format!("{prefix}{rest}")))
                    .sum::<usize>()
            );
            let within = self
                .nodes
                .iter()
                .filter(|(other, _)| super::path::is_within(other, path));
            assert_eq!(
                found.subtree_bytes(),
                within
                    .map(|(_, node)| node.stat.data_length as u64)
                    .sum::<u64>(),
                "{path}"
            );
            assert!(
                found
                    .children()
                    .eq(below.iter().copied().filter(|p| !p.contains('/'))),
                "{path}"
            );
        }
        for (id, (timeout_ms, owner)) in &self.sessions {
            let session = state.session(*id).unwrap();
            assert_eq!(
                (session.timeout_ms, session.owner, session.password),
                (*timeout_ms, *owner, PASSWORD)
            );
            assert_eq!(state.ephemerals(*id), self.ephemerals(*id));
            assert_eq!(
                session.ephemeral_weight(),
                self.ephemerals(*id)
                    .iter()
                    .map(|path| weight(path))
                    .sum::<usize>()
            );
        }
        let bytes: usize = self
            .nodes
            .iter()
            .map(|(p, n)| p.len() + n.data.as_ref().map_or(0, Vec::len))
            .sum();
        let ephemerals = self
            .nodes
            .values()
            .filter(|n| NodeOwner::of(n.owner).is_session())
            .count();
        assert_eq!(
            (state.data_bytes(), state.ephemeral_count()),
            (bytes as u64, ephemerals)
        );
    }

    fn assert_due(&self, state: &TreeState) {
        let empty = |owner: fn(NodeOwner) -> bool| {
            self.nodes
                .iter()
                .filter(move |(_, n)| n.stat.num_children == 0 && owner(NodeOwner::of(n.owner)))
        };
        let containers: Vec<&String> = empty(|o| o == NodeOwner::Container)
            .filter(|(_, n)| n.creates > 0)
            .map(|(p, _)| p)
            .collect();
        assert_eq!(
            sorted(state.idle_containers()),
            containers.into_iter().cloned().collect::<Vec<_>>()
        );
        let now = time_ms(self.zxid);
        let unused = empty(|o| o == NodeOwner::Container)
            .filter(|(_, n)| n.creates == 0 && n.stat.ctime < now - 50);
        assert_eq!(
            sorted(state.unused_containers(now - 50)),
            unused.map(|(p, _)| p.clone()).collect::<Vec<_>>()
        );
        let expired = empty(|o| matches!(o, NodeOwner::Ttl(_)))
            .filter(|(_, n)| n.stat.mtime + (n.owner & owner::TTL_MS_MAX) < now);
        assert_eq!(
            sorted(state.expired_ttl(now)),
            expired.map(|(p, _)| p.clone()).collect::<Vec<_>>()
        );
    }
}

fn sorted<'a>(nodes: impl Iterator<Item = NodeRef<'a>>) -> Vec<String> {
    let mut paths: Vec<String> = nodes.map(|n| n.path()).collect();
    paths.sort();
    paths
}

fn acl_refs(list: &[Acl]) -> Vec<AclRef<'_>> {
    list.iter()
        .map(|a| AclRef {
            perms: a.perms as u32,
            scheme: &a.scheme,
            id: &a.id,
        })
        .collect()
}

fn with_change<R>(change: &OwnedChange, then: impl FnOnce(Change<'_>) -> R) -> R {
    let pick = match change {
        OwnedChange::Create { acl, .. } | OwnedChange::SetAcl { acl, .. } => *acl,
        _ => 0,
    };
    let list = acls(pick);
    then(borrow(change, &list))
}

fn borrow<'a>(change: &'a OwnedChange, list: &'a [Acl]) -> Change<'a> {
    // Encode the open ACL sometimes as `None` and sometimes explicitly.
    let refs = |pick: usize| (!pick.is_multiple_of(8)).then(|| acl_refs(list));
    match change {
        OwnedChange::Create {
            path,
            data,
            acl,
            owner,
            parent_creates,
        } => Change::Create {
            path,
            path_hash: path::hash(path),
            data: data.as_deref(),
            acl: refs(*acl),
            owner: *owner,
            parent_creates: *parent_creates,
            with_stat: true,
        },
        OwnedChange::Delete { path } => Change::Delete {
            path,
            path_hash: path::hash(path),
        },
        OwnedChange::DeleteTree { path } => Change::DeleteTree {
            path,
            path_hash: path::hash(path),
        },
        OwnedChange::SetData {
            path,
            data,
            version,
        } => Change::SetData {
            path,
            path_hash: path::hash(path),
            data: data.as_deref(),
            version: *version,
        },
        OwnedChange::SetAcl {
            path,
            acl,
            aversion,
        } => Change::SetAcl {
            path,
            path_hash: path::hash(path),
            acl: refs(*acl),
            aversion: *aversion,
        },
        OwnedChange::Check => Change::Check,
    }
}

/// Builds a batch that holds one transaction.
pub(super) fn batch_of(zxid: Zxid, op: &OwnedOp) -> Batch {
    let mut builder = BatchBuilder::default();
    let mut push = |session: i64, op: Op<'_>| {
        builder
            .push(&Txn {
                zxid,
                time_ms: time_ms(zxid),
                session,
                origin: origin(zxid),
                op,
            })
            .unwrap();
    };
    match op {
        OwnedOp::One(change) => with_change(change, |c| push(1, Op::Change(c))),
        OwnedOp::Multi(changes) => {
            let lists: Vec<Vec<Acl>> = (0..4).map(acls).collect();
            let changes = changes.iter().map(|c| match c {
                OwnedChange::Create { acl, .. } | OwnedChange::SetAcl { acl, .. } => {
                    borrow(c, &lists[acl % 4])
                }
                _ => borrow(c, &[]),
            });
            push(1, Op::Multi(changes.collect()));
        }
        OwnedOp::CreateSession(id) => push(
            *id,
            Op::CreateSession {
                timeout_ms: 4000,
                password: PASSWORD,
            },
        ),
        OwnedOp::Attach(id) => push(*id, Op::AttachSession { timeout_ms: 5000 }),
        OwnedOp::Close(id) => push(*id, Op::CloseSession),
        OwnedOp::Error => push(
            1,
            Op::Error {
                code: Code::NO_NODE,
            },
        ),
    }
    builder.close(
        9,
        Zxid::ZERO,
        7,
        AlignedBuf::with_capacity(BATCH_BYTES_POOLED),
    )
}

/// Applies one transaction and checks its results and notifications.
pub(super) fn apply_and_compare(
    state: &mut TreeState,
    zxid: Zxid,
    op: &OwnedOp,
    results: &[OpResult],
    changes: &[ChangeNotice],
) {
    let batch = batch_of(zxid, op);
    let mut applied = ApplyOutput::default();
    for txn in batch.txns() {
        state.apply(
            txn,
            &mut applied,
            ApplyOptions {
                results: true,
                paths: true,
            },
        );
    }
    assert_eq!(applied.results, results);
    let txn = batch.txns().next().expect("the batch has one");
    let seen: Vec<ChangeNotice> = applied
        .changes
        .iter()
        .map(|c| (c.kind, c.path.in_txn(txn).to_owned()))
        .collect();
    assert_eq!(seen, changes);
    for change in &applied.changes {
        assert!(!state.acl(change.acl).is_empty() && !state.acl(change.parent_acl).is_empty());
    }
}

fn data() -> impl Strategy<Value = Option<Vec<u8>>> {
    let len = prop_oneof![3 => 0..100usize, 2 => 0..1100usize, 1 => 1000..6000usize];
    prop::option::weighted(
        0.9,
        (len, any::<u8>()).prop_map(|(len, byte)| vec![byte; len]),
    )
}

fn one_change() -> impl Strategy<Value = ModelRequest> {
    let any = 0..1000usize;
    prop_oneof![
        6 => (any.clone(), 0..40u16, data(), 0..8usize, any.clone())
            .prop_map(|(parent, name, data, acl, owner)| ModelRequest::Create { parent, name, data, acl, owner }),
        3 => any.clone().prop_map(|node| ModelRequest::Delete { node }),
        1 => any.clone().prop_map(|node| ModelRequest::DeleteTree { node }),
        3 => (any.clone(), data()).prop_map(|(node, data)| ModelRequest::SetData { node, data }),
        1 => (any, 0..8usize).prop_map(|(node, acl)| ModelRequest::SetAcl { node, acl }),
    ]
}

pub(super) fn model_request() -> impl Strategy<Value = ModelRequest> {
    prop_oneof![
        12 => one_change(),
        2 => prop::collection::vec(one_change(), 0..6).prop_map(ModelRequest::Multi),
        1 => Just(ModelRequest::CreateSession),
        1 => (0..50usize).prop_map(|session| ModelRequest::Attach { session }),
        1 => (0..50usize).prop_map(|session| ModelRequest::Close { session }),
        1 => Just(ModelRequest::Refused),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn the_state_agrees_with_the_model(intents in prop::collection::vec(model_request(), 1..150)) {
        let mut model = TreeModel::new();
        let mut state = TreeState::new(true);
        model.assert_equals(&state);
        for (i, intent) in intents.iter().enumerate() {
            if let Some((op, results, changes)) = model.prepare(intent) {
                apply_and_compare(&mut state, model.zxid, &op, &results, &changes);
                prop_assert_eq!(state.digest(), Some(state.compute_digest()));
                if i % 10 == 0 {
                    model.assert_equals(&state);
                }
            }
        }
        model.assert_equals(&state);
    }

    #[test]
    fn a_reverted_state_agrees_with_the_model(intents in prop::collection::vec(model_request(), 1..300), every in 5..80usize) {
        let mut model = TreeModel::new();
        let mut state = TreeState::new(true);
        for intents in intents.chunks(every) {
            let committed = state.publish();
            let mut lost = model.clone();
            apply_all(&mut lost, &mut state, intents);
            state.tidy(4);
            state.revert_to(&committed);
            drop(committed);
            model.assert_equals(&state);
            prop_assert_eq!(state.digest(), Some(state.compute_digest()));

            // The same zxids now carry other writes.
            apply_all(&mut model, &mut state, &intents[intents.len() / 3..]);
            model.assert_equals(&state);
        }
    }

    #[test]
    fn a_batch_is_settled_when_it_is_published(intents in prop::collection::vec(model_request(), 1..150), batch_txns in 2..60usize) {
        let mut model = TreeModel::new();
        let mut state = TreeState::new(true);
        for intents in intents.chunks(batch_txns) {
            // Repeating a request makes runs of sequential creates.
            for intent in intents.iter().flat_map(|intent| [intent, intent]) {
                let Some((op, results, _)) = model.prepare(intent) else {
                    continue;
                };
                let batch = batch_of(model.zxid, &op);
                let mut applied = ApplyOutput::default();
                for txn in batch.txns() {
                    state.apply_unsettled(
                        txn,
                        &[],
                        &mut applied,
                        ApplyOptions {
                            results: true,
                            paths: true,
                        },
                    );
                }
                prop_assert_eq!(applied.results, results);
            }
            let view = state.publish();
            prop_assert_eq!(view.digest(), Some(view.compute_digest()));
            model.assert_equals(&state);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    /// Rule 3 of the heap. With no view held, publishing frees all that a step has retired, and a
    /// debug build panics when it reads a freed object.
    #[test]
    fn no_retired_object_is_reachable(intents in prop::collection::vec(model_request(), 1..40)) {
        let mut model = TreeModel::new();
        let mut state = TreeState::new(true);
        for intent in &intents {
            apply_all(&mut model, &mut state, std::slice::from_ref(intent));
            // The first call settles the step, which retires objects too.
            state.publish();
            state.publish();
            prop_assert_eq!(state.heap.garbage_bytes(), 0);
            model.assert_equals(&state);
            prop_assert_eq!(state.scrub(), Ok(()));
        }
    }

    /// Holds views for widely varying times, one until the end, while memory is freed and reused.
    #[test]
    fn old_views_stay_as_they_were(intents in prop::collection::vec(model_request(), 1..400), every in 1..20usize) {
        let mut model = TreeModel::new();
        let mut state = TreeState::new(true);
        let first = (model.clone(), state.publish());
        let mut held = VecDeque::new();
        for (i, intent) in intents.iter().enumerate() {
            apply_all(&mut model, &mut state, std::slice::from_ref(intent));
            if i % every == 0 {
                held.push_back((model.clone(), state.publish()));
            }
            if held.len() > 5 {
                let (then, view) = held.remove(i % 5).unwrap();
                then.assert_view_equals(&view);
                prop_assert_eq!(
                    (view.digest(), view.scrub()),
                    (Some(view.compute_digest()), Ok(()))
                );
            }
        }
        drop(state);
        for (then, view) in held.into_iter().chain([first]) {
            then.assert_view_equals(&view);
        }
    }
}

/// Writes a snapshot in chunks of `budget` * 256 bytes while applying `intents`. Returns the chunks
/// and the model at the snapshot's zxid.
fn snapshot_during_writes(
    model: &mut TreeModel,
    state: &mut TreeState,
    intents: &[ModelRequest],
    budget: usize,
) -> (Vec<Vec<u8>>, TreeModel) {
    let cut = model.clone();
    let mut chunks = Vec::new();
    let mut walk = snapshot::SnapshotEncoder::new(state.publish());
    let mut intents = intents.iter();
    loop {
        let mut chunk = Vec::new();
        let more = walk.write(budget * 256, &mut chunk);
        chunks.push(chunk);
        if !more {
            return (chunks, cut);
        }
        for intent in intents.by_ref().take(3) {
            if let Some((op, results, changes)) = model.prepare(intent) {
                apply_and_compare(state, model.zxid, &op, &results, &changes);
            }
        }
    }
}

fn load(chunks: &[Vec<u8>], with_digest: bool) -> Result<TreeState, snapshot::SnapshotLoadError> {
    let mut loader = snapshot::SnapshotLoader::new(with_digest);
    for chunk in chunks {
        loader.push(chunk);
    }
    loader.finish()
}

fn apply_all(model: &mut TreeModel, state: &mut TreeState, intents: &[ModelRequest]) {
    for intent in intents {
        if let Some((op, results, changes)) = model.prepare(intent) {
            apply_and_compare(state, model.zxid, &op, &results, &changes);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn a_snapshot_is_the_state_at_its_cut(
        before in prop::collection::vec(model_request(), 1..100),
        meanwhile in prop::collection::vec(model_request(), 0..80),
        after in prop::collection::vec(model_request(), 0..40),
        budget in 1..20usize,
    ) {
        let mut model = TreeModel::new();
        let mut state = TreeState::new(true);
        apply_all(&mut model, &mut state, &before);
        let digest = state.digest();
        let applied = state.applied();
        let (chunks, mut cut) = snapshot_during_writes(&mut model, &mut state, &meanwhile, budget);
        model.assert_equals(&state);
        let mut loaded = load(&chunks, true).unwrap();
        prop_assert_eq!((loaded.digest(), loaded.applied()), (digest, applied));
        prop_assert_eq!(loaded.compute_digest(), digest.unwrap());
        cut.assert_equals(&loaded);
        // The loaded state must continue exactly like one that was never reloaded, including its
        // ACL ids.
        let mut replica = TreeState::new(true);
        let mut replica_model = TreeModel::new();
        apply_all(&mut replica_model, &mut replica, &before);
        apply_all(&mut replica_model, &mut replica, &after);
        apply_all(&mut cut, &mut loaded, &after);
        cut.assert_equals(&loaded);
        prop_assert_eq!(loaded.digest(), replica.digest());
        for path in cut.nodes.keys() {
            prop_assert_eq!(
                loaded.find(path).unwrap().acl_id(),
                replica.find(path).unwrap().acl_id()
            );
        }
    }

    #[test]
    fn damaged_snapshots_are_refused_without_a_panic(
        before in prop::collection::vec(model_request(), 1..60),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        cut in any::<prop::sample::Index>(),
    ) {
        let mut model = TreeModel::new();
        let mut state = TreeState::new(true);
        apply_all(&mut model, &mut state, &before);
        let (chunks, _) = snapshot_during_writes(&mut model, &mut state, &[], 1000);
        let whole = chunks.concat();
        prop_assert!(load(&[whole[..cut.index(whole.len())].to_vec()], true).is_err());
        let mut bytes = whole.clone();
        for (at, byte) in damage {
            bytes[at.index(whole.len() - 17)] = byte; // not the digest itself
        }
        let loaded = load(&[bytes.clone()], true);
        prop_assert!(
            bytes == whole || loaded.is_err() || loaded.is_ok_and(|l| l.digest() == state.digest())
        );
    }
}
