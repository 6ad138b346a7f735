//! A naive model of the state, for tests. It keeps paths in a map, derives everything on demand,
//! and turns random requests into valid transactions.

mod requests;
mod tests;
mod transactions;

pub(crate) use requests::model_request;
pub(crate) use transactions::{OwnedChange, OwnedOp, batch_of};

use super::*;
use falconer_wire::code::Code;
use falconer_wire::record::{Acl, Stat};
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;
use owner::NodeOwner;
use requests::ModelRequest;
use std::collections::BTreeMap;

/// A change notification for watches.
type ChangeNotice = (ChangeKind, String);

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
