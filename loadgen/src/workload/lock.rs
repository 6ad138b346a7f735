//! The lock recipe. Each contender creates an ephemeral sequential node; the lowest number holds
//! the lock, and every other contender watches its predecessor. One operation acquires a lock and
//! releases it after a single read.
//!
//! Verifies mutual exclusion, that only expected watch events arrive, and that no node remains at
//! the end.

use super::{ConnectionHandle, Ledger, Workload, sequence_numbers};
use crate::acl::default_acl;
use crate::content::{NodePaths, XorShiftRng};
use crate::operation::{OpTiming, Reply};
use crate::stats::{Op, Violation, ViolationKind};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::jute::JuteReader;
use falconer_wire::request::{CreateRequest, Request};
use falconer_wire::response::WatchEvent;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

const NAME: &str = "/lock-";

/// The holder of each lock, shared by all workers: the connection number plus one, or 0 if the lock
/// is free.
pub(crate) type Holders = Arc<Vec<AtomicU32>>;

/// The request that a response belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LockStep {
    Create,
    List,
    /// Sets an exists watch on the predecessor.
    Watch,
    /// The read performed while holding the lock.
    Work,
    Delete,
}

/// The context of a request: its step, and the slot of its claim.
type ClaimStep = (LockStep, usize);

/// An attempt to acquire a lock. A connection may have several, like threads that share a session.
#[derive(Clone, Copy)]
struct Claim {
    /// Position among the connection's claims.
    slot: usize,
    lock: u32,
    /// Sequence number of this claim's node.
    counter: u32,
    timing: OpTiming,
    /// Sequence number of the predecessor whose deletion is awaited.
    watched: Option<u32>,
}

/// The lock workload of one worker.
pub(crate) struct Lock {
    paths: NodePaths,
    numbers: Range<u32>,
    holders: Holders,
    claims: Vec<Vec<Option<Claim>>>,
    rng: XorShiftRng,
    path: String,
}

impl Lock {
    pub(crate) fn new(paths: NodePaths, numbers: Range<u32>, holders: Holders, seed: u64) -> Lock {
        let rng = XorShiftRng::new(seed ^ u64::from(numbers.start) << 32);
        Lock {
            paths,
            claims: vec![Vec::new(); numbers.len()],
            numbers,
            holders,
            rng,
            path: String::new(),
        }
    }

    fn write_node(&mut self, lock: u32, counter: u32) {
        self.paths.line(&mut self.path, lock);
        self.path += &format!("{NAME}{counter:010}");
    }

    fn list(&mut self, handle: &mut ConnectionHandle<'_, ClaimStep>, claim: Claim) {
        self.paths.line(&mut self.path, claim.lock);
        handle.send(
            &Request::GetChildren {
                path: self.path.as_str().into(),
                watch: false,
            },
            (LockStep::List, claim.slot),
            claim.timing,
        );
    }

    /// Handles the child list: takes the lock, or watches the predecessor.
    fn on_list(
        &mut self,
        handle: &mut ConnectionHandle<'_, ClaimStep>,
        claim: Claim,
        body: &[u8],
    ) -> Result<(), Violation> {
        let numbers = sequence_numbers(body).map_err(|_| Violation::malformed("lock: list"))?;
        if !numbers.contains(&claim.counter) {
            let text = format!(
                "lock {}: this connection's node {} is missing from the child list",
                claim.lock, claim.counter
            );
            return Err(Violation::new(ViolationKind::LostWrite, text));
        }
        match numbers
            .iter()
            .filter(|number| **number < claim.counter)
            .max()
        {
            None => self.hold(handle, claim),
            Some(&before) => {
                self.write_node(claim.lock, before);
                self.claims[handle.index][claim.slot] = Some(Claim {
                    watched: Some(before),
                    ..claim
                });
                handle.send(
                    &Request::Exists {
                        path: self.path.as_str().into(),
                        watch: true,
                    },
                    (LockStep::Watch, claim.slot),
                    claim.timing,
                );
                Ok(())
            }
        }
    }

    /// Takes the lock, checks that it had no other holder, and sends the read.
    fn hold(
        &mut self,
        handle: &mut ConnectionHandle<'_, ClaimStep>,
        claim: Claim,
    ) -> Result<(), Violation> {
        let me = self.numbers.start + handle.index as u32 + 1;
        let other = self.holders[claim.lock as usize].swap(me, Ordering::SeqCst);
        handle
            .meter
            .done(Op::Acquire, handle.server, claim.timing, handle.now_ns);
        self.paths.line(&mut self.path, claim.lock);
        handle.send(
            &Request::Exists {
                path: self.path.as_str().into(),
                watch: false,
            },
            (LockStep::Work, claim.slot),
            claim.timing,
        );
        match other {
            0 => Ok(()),
            other => Err(two_holders(claim.lock, other, me)),
        }
    }

    /// Releases the lock, and checks that this connection still held it.
    fn release(
        &mut self,
        handle: &mut ConnectionHandle<'_, ClaimStep>,
        claim: Claim,
    ) -> Result<(), Violation> {
        let me = self.numbers.start + handle.index as u32 + 1;
        let holder = self.holders[claim.lock as usize].swap(0, Ordering::SeqCst);
        self.write_node(claim.lock, claim.counter);
        let timing = OpTiming::at(handle.now_ns);
        handle.send(
            &Request::Delete {
                path: self.path.as_str().into(),
                version: -1,
            },
            (LockStep::Delete, claim.slot),
            timing,
        );
        if holder == me {
            Ok(())
        } else {
            Err(two_holders(claim.lock, holder, me))
        }
    }

    fn step(
        &mut self,
        handle: &mut ConnectionHandle<'_, ClaimStep>,
        reply: &Reply<'_, ClaimStep>,
    ) -> Result<(), Violation> {
        let claim = self.claims[handle.index][reply.context.1].expect("a reply belongs to a claim");
        match (reply.context.0, reply.err) {
            (LockStep::Create, Code::OK) => {
                let path = JuteReader::new(reply.body)
                    .required()
                    .map_err(|_| Violation::malformed("lock: create"))?;
                let counter = path
                    .rsplit_once(NAME)
                    .and_then(|(_, digits)| digits.parse().ok());
                let Some(counter) = counter else {
                    return Err(Violation::new(
                        ViolationKind::Path,
                        format!("lock: created {path:?}, expected {NAME} and ten digits"),
                    ));
                };
                let claim = Claim { counter, ..claim };
                self.claims[handle.index][claim.slot] = Some(claim);
                self.list(handle, claim);
                Ok(())
            }
            (LockStep::List, Code::OK) => self.on_list(handle, claim, reply.body),
            (LockStep::Work, Code::OK) => self.release(handle, claim),
            // The predecessor exists; wait for its deletion event.
            (LockStep::Watch, Code::OK) => Ok(()),
            // The predecessor is already gone. The watch now waits for its creation and never
            // fires.
            (LockStep::Watch, Code::NO_NODE) => {
                let claim = Claim {
                    watched: None,
                    ..claim
                };
                self.claims[handle.index][claim.slot] = Some(claim);
                self.list(handle, claim);
                Ok(())
            }
            (LockStep::Delete, Code::OK) => {
                self.claims[handle.index][reply.context.1] = None;
                handle.done(Op::Release, reply.timing);
                Ok(())
            }
            (step, code) => Err(handle.bad_code(&format!("lock {}: {step:?}", claim.lock), code)),
        }
    }
}

fn two_holders(lock: u32, one: u32, two: u32) -> Violation {
    let text = format!(
        "lock {lock}: held by connection {} and by connection {}",
        one.saturating_sub(1),
        two - 1
    );
    Violation::new(ViolationKind::Exclusion, text)
}

impl Workload for Lock {
    type Sent = ClaimStep;

    fn issue(&mut self, handle: &mut ConnectionHandle<'_, ClaimStep>, timing: OpTiming) -> bool {
        let lock = self.rng.below(self.holders.len() as u32);
        let claims = &mut self.claims[handle.index];
        let slot = claims
            .iter()
            .position(Option::is_none)
            .unwrap_or(claims.len());
        claims.resize(claims.len().max(slot + 1), None);
        claims[slot] = Some(Claim {
            slot,
            lock,
            counter: 0,
            timing,
            watched: None,
        });
        self.paths.line(&mut self.path, lock);
        self.path += NAME;
        let path = self.path.as_str().into();
        let create = CreateRequest {
            path,
            data: Some(&[]),
            acl: default_acl(),
            mode: CreateMode::EphemeralSequential,
        };
        handle.send(&Request::Create(create), (LockStep::Create, slot), timing);
        true
    }

    fn reply(
        &mut self,
        handle: &mut ConnectionHandle<'_, ClaimStep>,
        reply: &Reply<'_, ClaimStep>,
    ) {
        if let Err(violation) = self.step(handle, reply) {
            // Any other violation abandons the claim; its node is deleted with the session.
            if violation.kind == ViolationKind::Exclusion {
                handle.meter.violation(violation);
            } else {
                self.claims[handle.index][reply.context.1] = None;
                handle.failed(violation);
            }
        }
    }

    fn event(
        &mut self,
        handle: &mut ConnectionHandle<'_, ClaimStep>,
        event: &WatchEvent<'_>,
        _zxid: i64,
    ) {
        let (lock, digits) = event.path.rsplit_once(NAME).unwrap_or_default();
        let counter = digits.parse().ok();
        let mut waiting = self.claims[handle.index]
            .iter()
            .flatten()
            .copied()
            .filter(|claim| counter.is_some() && claim.watched == counter);
        let has_path = |claim: &Claim| {
            self.paths.line(&mut self.path, claim.lock);
            self.path == lock
        };
        match waiting.find(has_path) {
            Some(claim) => {
                let claim = Claim {
                    watched: None,
                    ..claim
                };
                self.claims[handle.index][claim.slot] = Some(claim);
                self.list(handle, claim);
            }
            None => {
                let text = format!("lock: unexpected event for {}", event.path);
                handle
                    .meter
                    .violation(Violation::new(ViolationKind::DuplicateEvent, text));
            }
        }
    }

    fn ledger(self) -> Ledger {
        let mut ledger = Ledger::default();
        for lock in 0..self.holders.len() as u32 {
            let mut path = String::new();
            self.paths.line(&mut path, lock);
            ledger.children.insert(path, (0, 0));
        }
        ledger
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::{Directories, SizeDistribution};
    use crate::meter::{Meter, SharedRunState};
    use crate::operation::Session;
    use falconer_wire::jute::{write_i32, write_string};
    use falconer_wire::response;

    const SPAN: OpTiming = OpTiming::at(0);

    fn session() -> Session<ClaimStep> {
        let mut session = Session::new(9000, 0);
        let mut bytes = Vec::new();
        response::connect(&mut bytes, 6000, 77, &[1; 16], Some(false));
        session.receive(&bytes, |_, _| {}).unwrap();
        session
    }

    /// Replays responses (connection, step, error, body) for two connections and one lock. Returns
    /// the violations and the number of operations still in flight.
    fn play(replies: &[(usize, LockStep, Code, Vec<u8>)]) -> (Vec<ViolationKind>, u32) {
        let paths = NodePaths {
            root: "/r".into(),
            directories: Directories::Even(10),
            names: SizeDistribution::Fixed(0),
        };
        let holders: Holders = Arc::new(vec![AtomicU32::new(0)]);
        let mut lock = Lock::new(paths, 0..2, holders, 1);
        let mut meter = Meter::new(1, false, None, Arc::new(SharedRunState::default()));
        let mut sessions = [session(), session()];
        let mut running = [1, 1];
        for index in 0..2 {
            let handle = &mut ConnectionHandle {
                index,
                server: 0,
                now_ns: 0,
                session: &mut sessions[index],
                meter: &mut meter,
                running: &mut running[index],
            };
            lock.issue(handle, SPAN);
        }
        for (index, context, err, body) in replies {
            let index = *index;
            let handle = &mut ConnectionHandle {
                index,
                server: 0,
                now_ns: 0,
                session: &mut sessions[index],
                meter: &mut meter,
                running: &mut running[index],
            };
            lock.reply(
                handle,
                &Reply {
                    context: (*context, 0),
                    timing: SPAN,
                    err: *err,
                    body,
                },
            );
        }
        (
            meter.tally.misses.keys().copied().collect(),
            running[0] + running[1],
        )
    }

    fn created(number: u32) -> Vec<u8> {
        let mut body = Vec::new();
        write_string(&mut body, &format!("/r/q0000/lock-{number:010}"));
        body
    }

    fn listed(numbers: &[u32]) -> Vec<u8> {
        let mut body = Vec::new();
        write_i32(&mut body, numbers.len() as i32);
        for number in numbers {
            write_string(&mut body, &format!("lock-{number:010}"));
        }
        body
    }

    #[test]
    fn consecutive_lock_holders_pass() {
        let list = |index, numbers: &[u32]| (index, LockStep::List, Code::OK, listed(numbers));
        let plain = |index, step| (index, step, Code::OK, Vec::new());
        let mut replies = vec![
            (0, LockStep::Create, Code::OK, created(3)),
            (1, LockStep::Create, Code::OK, created(4)),
            list(0, &[3, 4]),
            list(1, &[4, 3]),
        ];
        replies.extend([
            plain(0, LockStep::Work),
            plain(0, LockStep::Delete),
            (1, LockStep::Watch, Code::NO_NODE, Vec::new()),
        ]);
        replies.extend([
            list(1, &[4]),
            plain(1, LockStep::Work),
            plain(1, LockStep::Delete),
        ]);
        assert_eq!(play(&replies), (vec![], 0));
    }

    #[test]
    fn two_holders_and_a_vanished_node_are_reported() {
        let creates = [
            (0, LockStep::Create, Code::OK, created(3)),
            (1, LockStep::Create, Code::OK, created(4)),
        ];
        let list = |index, numbers: &[u32]| (index, LockStep::List, Code::OK, listed(numbers));
        let both = [&creates[..], &[list(0, &[3, 4]), list(1, &[4])]].concat();
        assert_eq!(play(&both).0, [ViolationKind::Exclusion]);
        let gone = [&creates[..], &[list(0, &[4])]].concat();
        assert_eq!(play(&gone).0, [ViolationKind::LostWrite]);
    }
}
