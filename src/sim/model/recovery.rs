//! Starts the model from a recovered tree. The model cannot undo transactions, so it is rebuilt
//! when history is lost deliberately.

use super::{Model, ModelMembership, ModelNodeHistory, ModelNodeVersion};
use falconer_tree::TreeView;
use falconer_wire::zxid::Zxid;
use std::rc::Rc;

impl Model {
    /// Replaces all nodes and sessions by those of `tree`, whose only member is `survivor`.
    pub(crate) fn restart_from(&mut self, tree: &TreeView, survivor: u16) {
        *self = Model {
            zxid: tree.applied(),
            in_ensemble: self.in_ensemble,
            reconfigures: self.reconfigures,
            counts_sets: tree.counts_child_sets(),
            ..Model::new()
        };
        self.lists[1] = ModelMembership {
            servers: [(survivor, false)].into(),
            version: tree.applied().into(),
        };
        for (id, session) in tree.sessions() {
            assert!(
                self.create_session(id, session.timeout_ms, session.password),
                "session ids are unique"
            );
        }
        let mut unvisited = Vec::from_iter(tree.find("/"));
        while let Some(node) = unvisited.pop() {
            let path = Rc::<str>::from(node.path());
            let data = node.data().map(Rc::from);
            let acl = Rc::from(tree.acl(node.acl_id()));
            let version = ModelNodeVersion {
                data,
                acl,
                owner: node.owner(),
                creates: node.creates(),
                stat: node.stat(),
            };
            if let Some(session) = self.sessions.get_mut(&node.owner()) {
                session.ephemerals.insert(path.clone());
            }
            let versions = [(Zxid::ZERO, Some(version))].into();
            let children = node.children().map(Rc::from).collect();
            self.nodes.insert(
                path,
                ModelNodeHistory {
                    versions,
                    children,
                    ..ModelNodeHistory::default()
                },
            );
            unvisited.extend(node.child_nodes());
        }
    }
}
