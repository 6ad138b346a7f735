//! Off-thread validation of large requests.
//!
//! Validating a long multi or a large recursive delete takes tens of milliseconds, which would stall reads on the pipeline's core. The
//! sequencer hands the request and its `Prepare` to another thread and proposes nothing until both return. If leadership ends in the
//! meantime, the result is discarded.

use super::*;
use crate::acl::identities::Identities;
use crate::prepare::Asker;
use falconer_wire::request::Request;

/// A large request that has been assigned its zxid.
pub(super) struct LongRequest {
    pub zxid: Zxid,
    pub time_ms: i64,
    pub session: i64,
    pub origin: Origin,
    pub ids: Arc<Identities>,
    /// See [`Asker::owns_nothing`].
    pub owns_nothing: bool,
    pub opcode: i32,
    pub body: Vec<u8>,
}

pub(super) enum Checking {
    Waits(LongRequest),
    UnderWay,
}

/// All inputs for validating a large request, except the `State`.
pub struct Check {
    request: LongRequest,
    prepare: Prepare,
}

/// The result of a [`Check`], to be passed to [`Node::checked`].
pub struct Checked {
    prepare: Prepare,
    /// Contains the resulting transaction.
    builder: BatchBuilder,
    zxid: Zxid,
    nodes: u64,
}

impl Check {
    pub fn run(self, state: &State) -> Checked {
        let Check { request: LongRequest { zxid, time_ms, session, origin, ids, owns_nothing, opcode, body }, mut prepare } = self;
        prepare.applied(state.applied());
        let mut asker = Asker::new(state, session, &ids, zxid, time_ms);
        asker.owns_nothing = owns_nothing;
        let decision = prepare.decide(&asker, &Request::decode(opcode, &body).expect("request was already decoded once"));
        let mut builder = BatchBuilder::default();
        builder.push(&Txn { zxid, time_ms, session, origin, op: decision.op() }).expect("a transaction fits a batch of its own");
        Checked { prepare, builder, zxid, nodes: decision.nodes() }
    }
}

impl Node {
    /// Takes the request that awaits validation, if any. Call in every loop iteration and pass the result to [`Node::checked`] before the
    /// next.
    pub fn next_check(&mut self) -> Option<Check> {
        let Checking::Waits(request) = std::mem::replace(self.checking.as_mut()?, Checking::UnderWay) else { return None };
        Some(Check { request, prepare: self.prepare.take() })
    }

    pub fn checked(&mut self, Checked { prepare, builder, zxid, nodes }: Checked) {
        if self.checking.take().is_some() {
            assert_eq!(zxid, self.last_proposed.next(), "nothing is proposed during a check");
            self.close_open_batch();
            self.begin_step(zxid, nodes, false);
            (self.prepare, self.builder, self.last_proposed) = (prepare, builder, zxid);
        }
    }
}
