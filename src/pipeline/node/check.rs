//! Checking a long multi or a large recursive removal takes tens of milliseconds, in which the clients of the pipeline's core could not read.
//! So the Node hands such a request out together with `prepare`, for any thread, and proposes nothing until both are back.
//! Refuses a result that was asked for by a leadership which has ended.

use super::super::identities::Identities;
use super::super::prepare::Asker;
use super::*;
use crate::wire::request::Request;

/// A request that has got its zxid.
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

/// Everything but the State that a check depends on.
pub struct Check {
    request: LongRequest,
    prepare: Prepare,
}

/// What [`Node::checked`] takes.
pub struct Checked {
    prepare: Prepare,
    /// Holds the transaction.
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
        let decision = prepare.decide(&asker, &Request::decode(opcode, &body).expect("it was decoded before"));
        let mut builder = BatchBuilder::default();
        builder.push(&Txn { zxid, time_ms, session, origin, op: decision.op() }).expect("a transaction fits a batch of its own");
        Checked { prepare, builder, zxid, nodes: decision.nodes() }
    }
}

impl Node {
    /// Ask in every turn, and give the result to [`Node::checked`] before the next one.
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
