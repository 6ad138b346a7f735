//! Checks single registers for linearizability without relying on zxids. A register is a node that
//! is created, set, deleted, and read after a sync. A window of operations is linearizable if some
//! order consistent with their call and return times explains every response (Wing and Gong's
//! search, memoised).
//!
//! Each register is used for one window, so it starts absent. An operation with an unknown outcome
//! may take effect at any time after its call, or never. The search is bounded and reports when it
//! gives up.

use std::collections::HashSet;
use std::hash::{BuildHasherDefault, DefaultHasher};

/// Operations per register. A set of them must fit in a u128.
const WINDOW: usize = 100;
/// Maximum operations with an unknown outcome per register. Each doubles the search.
const UNKNOWN_MAX: usize = 6;
/// Maximum number of configurations that a search visits.
const SEARCHED_MAX: usize = 50_000;

/// A register operation. Written values are unique.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RegisterCall {
    Create(u64),
    Set(u64),
    Delete,
    /// A sync followed by a read.
    Read,
}

/// The result of a register operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RegisterReply {
    Done,
    /// The node unexpectedly existed or was missing.
    Failed,
    Value(Option<u64>),
}

/// An operation with its logical call and return times.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegisterOp {
    pub call: RegisterCall,
    pub called: u64,
    /// `None` if the outcome is unknown.
    pub returned: Option<(u64, RegisterReply)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinearizabilityVerdict {
    Linearizable,
    NotLinearizable,
    /// The search reached its limit.
    Unknown,
}

/// Returns the state after `op`, or `None` if its result is inconsistent with `state`. Unknown
/// results always match.
fn step(state: Option<u64>, op: &RegisterOp) -> Option<Option<u64>> {
    let reply = op.returned.map(|(_, reply)| reply);
    let change = |applies: bool, after: Option<u64>| match reply {
        None => Some(if applies { after } else { state }),
        Some(RegisterReply::Done) => applies.then_some(after),
        Some(RegisterReply::Failed) => (!applies).then_some(state),
        Some(RegisterReply::Value(_)) => None,
    };
    match op.call {
        RegisterCall::Create(value) => change(state.is_none(), Some(value)),
        RegisterCall::Set(value) => change(state.is_some(), Some(value)),
        RegisterCall::Delete => change(state.is_some(), None),
        RegisterCall::Read => {
            (reply.is_none() || reply == Some(RegisterReply::Value(state))).then_some(state)
        }
    }
}

/// Checks whether the history of an initially absent register is linearizable. Takes at most 128
/// operations.
pub fn check(ops: &[RegisterOp]) -> LinearizabilityVerdict {
    assert!(ops.len() <= 128, "a set of operations is a u128");
    let known: u128 = ops
        .iter()
        .enumerate()
        .filter(|(_, op)| op.returned.is_some())
        .fold(0, |set, (i, _)| set | 1 << i);
    let mut seen: HashSet<(u128, Option<u64>), BuildHasherDefault<DefaultHasher>> =
        HashSet::default();
    let mut stack = vec![(0u128, None)];
    while let Some((done, state)) = stack.pop() {
        if done & known == known {
            return LinearizabilityVerdict::Linearizable;
        }
        if !seen.insert((done, state)) {
            continue;
        }
        if seen.len() > SEARCHED_MAX {
            return LinearizabilityVerdict::Unknown;
        }
        // The operation that returned first must precede all that were called after its return.
        let open = || ops.iter().enumerate().filter(|(i, _)| done & 1 << i == 0);
        let first_return = open()
            .filter_map(|(_, op)| op.returned)
            .map(|(at, _)| at)
            .min()
            .unwrap_or(u64::MAX);
        // The stack tries known results before unknown ones, and early calls before late ones.
        for known in [false, true] {
            let ready =
                |op: &RegisterOp| op.called < first_return && op.returned.is_some() == known;
            for (i, op) in ops
                .iter()
                .enumerate()
                .rev()
                .filter(|(i, op)| done & 1 << i == 0 && ready(op))
            {
                if let Some(after) = step(state, op) {
                    stack.push((done | 1 << i, after));
                }
            }
        }
    }
    LinearizabilityVerdict::NotLinearizable
}

/// Identifies an operation on a register.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegisterOpId {
    register: u64,
    op: usize,
}

struct RegisterWindow {
    register: u64,
    ops: Vec<RegisterOp>,
    open: usize,
    unknown: usize,
}

impl RegisterWindow {
    fn is_full(&self) -> bool {
        self.ops.len() >= WINDOW || self.unknown >= UNKNOWN_MAX
    }
}

/// The current register, and earlier ones that still have operations in flight.
#[derive(Default)]
pub struct Registers {
    windows: Vec<RegisterWindow>,
    next: u64,
    now: u64,
    checked: u64,
    unknown: u64,
}

impl Registers {
    fn tick(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    /// Returns the path of the current register.
    pub fn path(&mut self) -> String {
        if self.windows.last().is_none_or(RegisterWindow::is_full) {
            self.windows.push(RegisterWindow {
                register: self.next,
                ops: Vec::new(),
                open: 0,
                unknown: 0,
            });
            self.next += 1;
        }
        format!("/register-{}", self.next - 1)
    }

    /// Records the invocation of an operation on the current register.
    pub fn call(&mut self, call: RegisterCall) -> RegisterOpId {
        let called = self.tick();
        let window = self
            .windows
            .last_mut()
            .expect("`path` has created the register");
        window.ops.push(RegisterOp {
            call,
            called,
            returned: None,
        });
        window.open += 1;
        RegisterOpId {
            register: window.register,
            op: window.ops.len() - 1,
        }
    }

    /// Completes an operation. `reply` is `None` if it was rejected without effect.
    pub fn complete(&mut self, token: RegisterOpId, reply: Option<RegisterReply>) {
        let now = self.tick();
        let window = self
            .windows
            .iter_mut()
            .find(|w| w.register == token.register)
            .expect("a register with an operation in flight is kept");
        window.ops[token.op].returned = reply.map(|reply| (now, reply));
        if reply.is_none() {
            // Turn it into a read with an unknown outcome, which constrains nothing.
            window.ops[token.op].call = RegisterCall::Read;
        }
        self.done(token);
    }

    /// Marks an operation's outcome as unknown.
    pub fn unknown(&mut self, token: RegisterOpId) {
        self.tick();
        let window = self
            .windows
            .iter_mut()
            .find(|w| w.register == token.register)
            .expect("a register with an operation in flight is kept");
        window.unknown += usize::from(window.ops[token.op].call != RegisterCall::Read);
        self.done(token);
    }

    fn done(&mut self, token: RegisterOpId) {
        let in_use = self.windows.last().map(|w| w.register);
        let at = self
            .windows
            .iter()
            .position(|w| w.register == token.register)
            .expect("a register with an operation in flight is kept");
        self.windows[at].open -= 1;
        let full = Some(token.register) != in_use || self.windows[at].is_full();
        if full && self.windows[at].open == 0 {
            let window = self.windows.remove(at);
            self.judge(&window);
        }
    }

    fn judge(&mut self, window: &RegisterWindow) {
        self.checked += 1;
        match check(&window.ops) {
            LinearizabilityVerdict::Linearizable => {}
            LinearizabilityVerdict::Unknown => self.unknown += 1,
            LinearizabilityVerdict::NotLinearizable => panic!(
                "E1: register {} is not linearizable: {:?}",
                window.register, window.ops
            ),
        }
    }

    /// Checks the remaining partial windows at the end of a run.
    pub fn finish(&mut self) {
        for window in std::mem::take(&mut self.windows) {
            self.judge(&window);
        }
    }

    /// Returns the number of windows checked, and the number whose search reached its limit.
    pub fn windows(&self) -> (u64, u64) {
        (self.checked, self.unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(call: RegisterCall, called: u64, returned: u64, reply: RegisterReply) -> RegisterOp {
        RegisterOp {
            call,
            called,
            returned: Some((returned, reply)),
        }
    }

    fn lost(call: RegisterCall, called: u64) -> RegisterOp {
        RegisterOp {
            call,
            called,
            returned: None,
        }
    }

    const DONE: RegisterReply = RegisterReply::Done;

    fn read(called: u64, returned: u64, value: Option<u64>) -> RegisterOp {
        op(
            RegisterCall::Read,
            called,
            returned,
            RegisterReply::Value(value),
        )
    }

    #[test]
    fn sequential_histories_need_the_last_value() {
        let history = |seen| {
            [
                op(RegisterCall::Create(1), 1, 2, DONE),
                op(RegisterCall::Set(2), 3, 4, DONE),
                read(5, 6, seen),
            ]
        };
        assert_eq!(
            check(&history(Some(2))),
            LinearizabilityVerdict::Linearizable
        );
        for wrong in [Some(1), Some(3), None] {
            assert_eq!(
                check(&history(wrong)),
                LinearizabilityVerdict::NotLinearizable,
                "{wrong:?}"
            );
        }
    }

    #[test]
    fn a_stale_read_is_found_and_an_overlapping_one_is_fine() {
        let writes = [
            op(RegisterCall::Create(1), 1, 2, DONE),
            op(RegisterCall::Set(2), 3, 8, DONE),
        ];
        let with = |reads: &[RegisterOp]| check(&[&writes[..], reads].concat());
        assert_eq!(
            with(&[read(4, 5, Some(2)), read(6, 7, Some(2))]),
            LinearizabilityVerdict::Linearizable
        );
        assert_eq!(
            with(&[read(4, 5, Some(1)), read(6, 7, Some(2))]),
            LinearizabilityVerdict::Linearizable
        );
        // Reading the new value and then the old one is not linearizable, although both reads
        // overlap the write.
        assert_eq!(
            with(&[read(4, 5, Some(2)), read(6, 7, Some(1))]),
            LinearizabilityVerdict::NotLinearizable
        );
        assert_eq!(
            with(&[read(9, 10, Some(1))]),
            LinearizabilityVerdict::NotLinearizable
        );
    }

    #[test]
    fn error_responses_are_checked_too() {
        let failed = |call, called| op(call, called, called + 1, RegisterReply::Failed);
        assert_eq!(
            check(&[
                failed(RegisterCall::Delete, 1),
                failed(RegisterCall::Set(1), 3),
                op(RegisterCall::Create(2), 5, 6, DONE)
            ]),
            LinearizabilityVerdict::Linearizable
        );
        assert_eq!(
            check(&[
                op(RegisterCall::Create(2), 1, 2, DONE),
                failed(RegisterCall::Delete, 3)
            ]),
            LinearizabilityVerdict::NotLinearizable
        );
        assert_eq!(
            check(&[failed(RegisterCall::Create(2), 1)]),
            LinearizabilityVerdict::NotLinearizable
        );
        assert_eq!(
            check(&[
                op(RegisterCall::Create(2), 1, 2, DONE),
                op(RegisterCall::Create(3), 3, 4, DONE)
            ]),
            LinearizabilityVerdict::NotLinearizable
        );
    }

    #[test]
    fn an_operation_without_a_response_happened_at_most_once() {
        let create = op(RegisterCall::Create(1), 1, 2, DONE);
        let set = lost(RegisterCall::Set(2), 3);
        assert_eq!(
            check(&[create, set, read(5, 6, Some(1)), read(7, 8, Some(2))]),
            LinearizabilityVerdict::Linearizable
        );
        assert_eq!(
            check(&[create, set, read(5, 6, Some(1)), read(7, 8, Some(1))]),
            LinearizabilityVerdict::Linearizable
        );
        assert_eq!(
            check(&[create, set, read(5, 6, Some(2)), read(7, 8, Some(1))]),
            LinearizabilityVerdict::NotLinearizable
        );
        assert_eq!(
            check(&[create, read(3, 4, Some(2)), lost(RegisterCall::Set(2), 5)]),
            LinearizabilityVerdict::NotLinearizable
        );
    }

    #[test]
    #[should_panic(expected = "E1: register 0 is not linearizable")]
    fn a_window_is_checked_when_the_run_ends() {
        let mut registers = Registers::default();
        assert_eq!(registers.path(), "/register-0");
        let create = registers.call(RegisterCall::Create(1));
        registers.complete(create, Some(RegisterReply::Done));
        let read = registers.call(RegisterCall::Read);
        registers.complete(read, Some(RegisterReply::Value(None)));
        registers.finish();
    }

    #[test]
    fn a_full_window_starts_a_new_register() {
        let mut registers = Registers::default();
        for i in 0..WINDOW as u64 {
            registers.path();
            let call = registers.call(if i == 0 {
                RegisterCall::Create(1)
            } else {
                RegisterCall::Set(i)
            });
            registers.complete(call, Some(RegisterReply::Done));
        }
        assert_eq!(
            (registers.path().as_str(), registers.windows()),
            ("/register-1", (1, 0))
        );
    }
}
