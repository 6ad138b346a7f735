//! Off-thread validation of large requests.
//!
//! Validating a long multi or a large recursive delete takes tens of milliseconds, which would
//! stall reads on the pipeline's core. The sequencer hands the request and its `Preparer` to
//! another thread and proposes nothing until both return. If leadership ends in the meantime, the
//! result is discarded.

use crate::acl::identities::Identities;
use crate::prepare::{Preparer, RequestContext};
use crate::sequencer::Sequencer;
use falconer_tree::TreeView;
use falconer_wire::batch::BatchBuilder;
use falconer_wire::request::Request;
use falconer_wire::txn::{Origin, Txn};
use falconer_wire::zxid::Zxid;
use std::sync::Arc;

/// A large request that has been assigned its zxid.
pub(crate) struct LongRequest {
    pub zxid: Zxid,
    pub time_ms: i64,
    pub session: i64,
    pub origin: Origin,
    pub ids: Arc<Identities>,
    /// See [`RequestContext::owns_nothing`].
    pub owns_nothing: bool,
    pub opcode: i32,
    pub body: Vec<u8>,
}

pub(crate) enum ValidationState {
    Queued(LongRequest),
    Running,
}

/// All inputs for validating a large request, except the `TreeState`.
pub struct ValidationJob {
    request: LongRequest,
    prepare: Preparer,
}

/// The result of a [`ValidationJob`], to be passed to [`Sequencer::checked`].
pub struct ValidationResult {
    prepare: Preparer,
    /// Contains the resulting transaction.
    builder: BatchBuilder,
    zxid: Zxid,
    nodes: u64,
}

impl ValidationJob {
    pub fn run(self, state: &TreeView) -> ValidationResult {
        let ValidationJob {
            request:
                LongRequest {
                    zxid,
                    time_ms,
                    session,
                    origin,
                    ids,
                    owns_nothing,
                    opcode,
                    body,
                },
            mut prepare,
        } = self;
        prepare.applied(state.applied());
        let mut context = RequestContext::new(state, session, &ids, zxid, time_ms);
        context.owns_nothing = owns_nothing;
        let decision = prepare.decide(
            &context,
            &Request::decode(opcode, &body).expect("request was already decoded once"),
        );
        let mut builder = BatchBuilder::default();
        builder
            .push(&Txn {
                zxid,
                time_ms,
                session,
                origin,
                op: decision.op(),
            })
            .expect("a transaction fits a batch of its own");
        ValidationResult {
            prepare,
            builder,
            zxid,
            nodes: decision.nodes(),
        }
    }
}

impl Sequencer {
    pub(crate) fn has_queued_check(&self) -> bool {
        matches!(self.cx.validation, Some(ValidationState::Queued(_)))
    }

    /// Takes the request that awaits validation, if any. Call in every loop iteration and pass the
    /// result to [`Sequencer::checked`] before the next.
    pub fn next_check(&mut self) -> Option<ValidationJob> {
        let ValidationState::Queued(request) =
            std::mem::replace(self.cx.validation.as_mut()?, ValidationState::Running)
        else {
            return None;
        };
        Some(ValidationJob {
            request,
            prepare: self.cx.prepare.take(),
        })
    }

    pub fn checked(
        &mut self,
        ValidationResult {
            prepare,
            builder,
            zxid,
            nodes,
        }: ValidationResult,
    ) {
        if self.cx.validation.take().is_some() {
            self.cx.begin_if_large(zxid, nodes, false);
            self.cx.proposals.push_batch(builder, zxid, &self.cx.zab);
            self.cx.prepare = prepare;
        }
    }
}
