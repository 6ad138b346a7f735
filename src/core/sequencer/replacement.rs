//! Proposes the replacement of the whole tree on all servers ([`crate::tree::replacement`]).
//!
//! Later requests must be validated against the new tree, so nothing more is proposed until it is applied. The ACL of `/` must grant the
//! caller all permissions by name.

use super::Sequencer;
use crate::prepare::RequestContext;
use crate::tree::TreeView;
use falconer_wire::code::Code;
use falconer_wire::txn::{Op, Origin};
use falconer_wire::version;

impl Sequencer {
    pub(super) fn replace(&mut self, origin: &Origin, session: i64, state: &TreeView, wall_ms: i64) {
        let Some(ids) = self.identities_or_drop(session, origin) else { return };
        self.log_identity(session, &ids, wall_ms);
        let zxid = self.next_zxid();
        if !self.prepare.is_owner(&RequestContext::new(state, session, &ids, zxid, wall_ms)) {
            return self.propose(zxid, wall_ms, session, origin, Op::Error { code: Code::NO_AUTH });
        }
        let is_unreadable = state.replacement_has_child_sets(session) && !self.zab.do_all_read(version::KEEPER_CVERSION);
        if self.zab.version() < version::IDENTITIES_AND_TREES || is_unreadable {
            return self.propose(zxid, wall_ms, session, origin, Op::Error { code: Code::UNIMPLEMENTED });
        }
        if !self.memory.can_afford_replacement(state, session, self.proposals.unpublished_bytes(), self.lists.membership()) {
            return self.propose(zxid, wall_ms, session, origin, Op::Error { code: Code::SYSTEM_ERROR });
        }
        self.proposals.close(&self.zab);
        self.propose(zxid, wall_ms, session, origin, Op::Replace);
        self.proposals.close(&self.zab);
        self.prepare.bypassed_by(zxid);
        self.leadership.expect_leader().replacing = Some(zxid);
    }

    /// Drops all session state after the tree was replaced, since the new tree has no sessions.
    pub fn forget_sessions(&mut self) {
        self.end_local_sessions();
        self.clients.forget_all();
    }

    /// Resumes proposing once this leader's tree replacement has been applied.
    pub(super) fn complete_replacement(&mut self, state: &TreeView, now_ms: u64) {
        if self.leadership.leader_mut().and_then(|leader| leader.replacing.take_if(|zxid| *zxid <= state.applied())).is_some() {
            self.restart_deadlines(state, now_ms);
        }
    }
}
