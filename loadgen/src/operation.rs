//! The timing and context that accompany each request of an operation.

use falconer_client::SessionMachine;
use falconer_wire::code::Code;

/// A session whose requests carry a workload's context `T`.
pub(crate) type Session<T> = SessionMachine<(T, OpTiming)>;

/// The scheduled and actual start of an operation, which may consist of several requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct OpTiming {
    /// Scheduled start. Response time is measured from here.
    pub due_ns: u64,
    /// Time the first request was sent. Service time is measured from here.
    pub begun_ns: u64,
}

impl OpTiming {
    /// Returns the timing of an operation that starts when it is due.
    pub(crate) const fn at(now_ns: u64) -> OpTiming {
        OpTiming {
            due_ns: now_ns,
            begun_ns: now_ns,
        }
    }
}

/// A response matched to its request.
pub(crate) struct Reply<'a, T> {
    pub context: T,
    pub timing: OpTiming,
    pub err: Code,
    pub body: &'a [u8],
}

impl<'a, T> Reply<'a, T> {
    pub(crate) fn with_context<U>(&self, context: U) -> Reply<'a, U> {
        Reply {
            context,
            timing: self.timing,
            err: self.err,
            body: self.body,
        }
    }
}
