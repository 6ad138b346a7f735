//! Proposes the replacement of the whole tree on all servers ([`falconer_tree::replacement`]).
//!
//! Later requests must be validated against the new tree, so nothing more is proposed until it is
//! applied. The ACL of `/` must grant the caller all permissions by name.

use super::leadership::Leader;
use crate::executor::OrderedOp;
use crate::prepare::Requester;
use crate::sequencer::Sequencer;
use crate::sequencer::context::SequencerContext;
use falconer_tree::TreeView;
use falconer_wire::code::Code;
use falconer_wire::data_format;
use falconer_wire::txn::Origin;

impl Sequencer {
    /// Drops all session state after the tree was replaced, since the new tree has no sessions.
    pub(crate) fn forget_sessions(&mut self) {
        self.local.end_all(&mut self.cx);
        self.cx.clients.forget_all();
    }
}

impl Leader {
    pub(crate) fn replace(
        &mut self,
        cx: &mut SequencerContext,
        origin: &Origin,
        session: i64,
        state: &TreeView,
        wall_ms: i64,
    ) {
        let Some(ids) = self.identities_or_drop(cx, session, origin) else {
            return;
        };
        cx.log_identity(session, &ids, wall_ms);
        let zxid = cx.next_zxid();
        if !Requester::new(session, &ids, wall_ms, false).is_operator(state) {
            return cx.propose(
                zxid,
                wall_ms,
                session,
                origin,
                OrderedOp::Error(Code::NO_AUTH),
            );
        }
        if cx.zab.data_format() < data_format::IDENTITIES_AND_TREES {
            return cx.propose(
                zxid,
                wall_ms,
                session,
                origin,
                OrderedOp::Error(Code::UNIMPLEMENTED),
            );
        }
        if !cx.memory.can_afford_replacement(
            state,
            session,
            cx.proposals.unpublished_bytes(),
            cx.lists.membership(),
        ) {
            return cx.propose(
                zxid,
                wall_ms,
                session,
                origin,
                OrderedOp::Error(Code::SYSTEM_ERROR),
            );
        }
        cx.propose(zxid, wall_ms, session, origin, OrderedOp::Replace);
        self.replacing = Some(zxid);
    }

    /// Resumes proposing once this leader's tree replacement has been applied.
    pub(crate) fn complete_replacement(
        &mut self,
        cx: &SequencerContext,
        state: &TreeView,
        now_ms: u64,
    ) {
        if self
            .replacing
            .take_if(|zxid| *zxid <= state.applied())
            .is_some()
        {
            self.restart_deadlines(cx, state, now_ms);
        }
    }
}
