//! Compares a server's whole state with the model at the same zxid, which covers nodes that no
//! client read.

use super::{ClientChecker, violated};
use falconer_tree::TreeView;
use falconer_wire::record::Acl;

impl ClientChecker {
    /// Asserts that a fully caught-up server's state equals the model, including ACLs and owners
    /// (B5).
    pub(crate) fn same_state(&self, state: &TreeView) {
        let zxid = self.model.zxid();
        assert_eq!(state.applied(), zxid, "only equal zxids can be compared");
        let mut count = 0;
        self.model.each(|path, data, stat, acl, owner| {
            count += 1;
            let Some(node) = state.find(path) else {
                violated("B5", format_args!("{zxid}: {path} is missing"))
            };
            let list: &[Acl] = state.acl(node.acl_id());
            let held = (node.data(), node.stat(), list, node.owner());
            let holds = (data, *stat, acl, owner);
            if held != holds {
                violated(
                    "B5",
                    format_args!("{zxid}: {path} is {held:?}, not {holds:?}"),
                );
            }
            let mut children = self.model.children(path);
            let differs = node
                .children()
                .find(|name| children.next() != Some(name))
                .or(children.next());
            if let Some(name) = differs {
                violated(
                    "B5",
                    format_args!(
                        "{zxid}: child {name} of {path} is in only one of the model and the server"
                    ),
                );
            }
        });
        if count != state.node_count() {
            violated(
                "B5",
                format_args!("{zxid}: {} nodes, not {count}", state.node_count()),
            );
        }
        let open = self
            .model
            .open_sessions()
            .map(|(id, session)| (id, session.timeout_ms, session.password));
        let sessions = state
            .sessions()
            .map(|(id, session)| (id, session.timeout_ms, session.password));
        if !open.eq(sessions) {
            violated(
                "B5",
                format_args!(
                    "{zxid}: the open sessions differ from the model's: {:?}",
                    state.sessions().collect::<Vec<_>>()
                ),
            );
        }
    }
}
