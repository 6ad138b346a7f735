//! The model that Stateright explores: every schedule within the bounds.
//!
//! By default the first pending queue delivers next. A *delay* departs from that: it holds this
//! queue, or all links of its sender or receiver, until any later step releases it. Faults,
//! requests and timeouts can happen between any two steps.

use crate::bounds::{Bounds, Budget, DiskFault, EPOCHS_MAX, SERVERS, Voters};
use crate::server::{Input, Shared};
use crate::servers::{ServerState, Servers};
use crate::world::{Queue, World};
use falconer_zab::explore::Timeout;
use rustc_hash::FxHashMap;
use stateright::{Model, Property};
use std::sync::{Mutex, MutexGuard};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Hold {
    Queue(Queue),
    /// All links of a server.
    Server(u8),
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Action {
    Deliver(Queue),
    Hold(Hold),
    Release(Hold),
    Timeout(u16, Timeout),
    Write(u16),
    Reconfigure(u16, Voters),
    Crash(u16),
    CrashAll,
    BreakLink(u16, u16),
    Disk(u16, DiskFault),
}

#[derive(Clone, PartialEq, Hash, Debug)]
pub struct State {
    pub world: World,
    held: Vec<Hold>,
    left: Budget,
    disk_faults: u8,
    /// By server, the state whose disk a rollback brings back.
    copies: [Option<ServerState>; 3],
    /// Whether the default schedule takes the queues in reverse order, which puts disks before
    /// links.
    is_reversed: bool,
}

pub struct Search {
    bounds: Bounds,
    mutant: Option<&'static str>,
    servers: Mutex<Servers>,
    recoveries: Mutex<FxHashMap<World, Option<&'static str>>>,
}

impl Hold {
    fn covers(self, queue: Queue) -> bool {
        match (self, queue) {
            (Hold::Server(id), Queue::Link { from, to }) => id == from || id == to,
            (hold, queue) => hold == Hold::Queue(queue),
        }
    }
}

impl Search {
    pub fn new(bounds: Bounds, mutant: Option<&'static str>) -> Search {
        let servers = Servers::new(Shared {
            bounds,
            logs: Default::default(),
            messages: Default::default(),
        });
        Search {
            bounds,
            mutant,
            servers: Mutex::new(servers),
            recoveries: Mutex::default(),
        }
    }

    pub fn servers(&self) -> MutexGuard<'_, Servers> {
        // A known bug is enabled per thread.
        falconer_wire::marks::activate(self.mutant);
        self.servers.lock().expect("panics of servers are caught")
    }

    /// Returns the invariant that `state` violates. Every state leads by deliveries and releases to
    /// one that is idle or past the last epoch, so only those need to show that a leader is
    /// reachable.
    pub fn violation(&self, State { world, .. }: &State) -> Option<&'static str> {
        let servers = &mut *self.servers();
        let is_final = is_past_last_epoch(world, servers) || world.pending(servers).is_empty();
        if world.violation.is_some() || !is_final {
            return world.violation;
        }
        *self
            .recoveries
            .lock()
            .expect("panics of servers are caught")
            .entry(world.clone())
            .or_insert_with(|| {
                let mut recovered = world.clone();
                recovered.recover(servers);
                // A membership change that starts or is dropped on the way cannot excuse a state
                // whose quorum was intact.
                recovered.violation.filter(|violation| {
                    !violation.starts_with("L1") || world.has_intact_quorum(servers)
                })
            })
    }

    fn add_faults(&self, state: &State, servers: &Servers, actions: &mut Vec<Action>) {
        if state.left.faults > 0 {
            actions.extend(SERVERS.map(Action::Crash));
            actions.extend([
                Action::CrashAll,
                Action::BreakLink(1, 2),
                Action::BreakLink(1, 3),
                Action::BreakLink(2, 3),
            ]);
        }
        let Some(&fault) = self.bounds.disk_faults.get(usize::from(state.disk_faults)) else {
            return;
        };
        let disk = |id| &servers[state.world.state(id)].disk;
        let is_possible = |id: &u16| {
            let Some(copy) = state.copies[usize::from(id - 1)].map(|copy| &servers[copy].disk)
            else {
                return fault == DiskFault::Loss;
            };
            let end = servers.shared.logs.end(copy.log).zxid;
            let knows = |peer| {
                disk(peer)
                    .watermarks
                    .iter()
                    .any(|seen| seen.server == *id && seen.zxid > end)
            };
            match fault {
                DiskFault::Loss | DiskFault::Rollback => true,
                DiskFault::WitnessedRollback => {
                    SERVERS.into_iter().all(|peer| peer == *id || knows(peer))
                }
                DiskFault::Return => disk(*id).promise.member,
            }
        };
        actions.extend(
            SERVERS
                .into_iter()
                .filter(is_possible)
                .map(|id| Action::Disk(id, fault)),
        );
    }

    fn add_requests(&self, state: &State, servers: &Servers, actions: &mut Vec<Action>) {
        for id in SERVERS
            .into_iter()
            .filter(|id| servers[state.world.state(*id)].proposes())
        {
            actions.extend((state.left.writes > 0).then_some(Action::Write(id)));
            let could_commit = |voters: &Voters| {
                servers[state.world.state(id)]
                    .zab
                    .0
                    .could_commit(&voters.ensemble())
            };
            let others = Voters::all_sets()
                .filter(|voters| state.left.changes > 0 && *voters != self.bounds.voters);
            actions.extend(
                others
                    .filter(could_commit)
                    .map(|voters| Action::Reconfigure(id, voters)),
            );
        }
    }
}

impl State {
    /// Returns the queues that may deliver next.
    fn ready(&self, bounds: &Bounds, servers: &Servers) -> Vec<Queue> {
        let mut queues = self.world.pending(servers);
        queues.retain(|queue| !self.held.iter().any(|hold| hold.covers(*queue)));
        if self.is_reversed {
            queues.reverse();
        }
        queues.truncate(if bounds.in_any_order { usize::MAX } else { 1 });
        queues
    }

    fn inject(&mut self, id: u16, fault: DiskFault, bounds: &Bounds, servers: &mut Servers) {
        let index = usize::from(id - 1);
        let copies = std::mem::take(&mut self.copies);
        self.disk_faults += 1;
        self.world.history.has_forgotten_vote = fault == DiskFault::Rollback;
        if fault != DiskFault::Loss {
            return self
                .world
                .put_back(id, copies[index].expect("the fault is possible"), servers);
        }
        self.copies[index] = bounds
            .disk_faults
            .contains(&DiskFault::Return)
            .then(|| self.world.state(id));
        self.world.lose_disk(id, false, servers);
    }
}

fn is_past_last_epoch(world: &World, servers: &Servers) -> bool {
    world
        .servers
        .iter()
        .any(|state| servers[*state].disk.promise.epoch > EPOCHS_MAX)
}

impl Model for Search {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let servers = &mut *self.servers();
        let mut world = World::new(servers);
        if self.bounds.starts_serving {
            world.recover(servers);
            for _ in 0..2 {
                world.send_heartbeats(servers);
            }
        }
        let rolls_back = matches!(
            self.bounds.disk_faults,
            [DiskFault::Rollback | DiskFault::WitnessedRollback]
        );
        let copies = world.servers.map(|state| rolls_back.then_some(state));
        let state = |is_reversed| State {
            world: world.clone(),
            held: Vec::new(),
            left: self.bounds.budget,
            disk_faults: 0,
            copies,
            is_reversed,
        };
        [false]
            .into_iter()
            .chain((!self.bounds.in_any_order).then_some(true))
            .map(state)
            .collect()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let servers = &*self.servers();
        if state.world.violation.is_some() || is_past_last_epoch(&state.world, servers) {
            return;
        }
        let ready = state.ready(&self.bounds, servers);
        actions.extend(ready.iter().copied().map(Action::Deliver));
        actions.extend(state.held.iter().copied().map(Action::Release));
        if let Some(&queue) = ready.first().filter(|_| state.left.delays > 0) {
            actions.push(Action::Hold(Hold::Queue(queue)));
            if let Queue::Link { from, to } = queue {
                actions.extend([from, to].map(|id| Action::Hold(Hold::Server(id))));
            }
        }
        // A timeout that overtakes a delivery is also a delay.
        if state.left.timeouts > 0
            && (ready.is_empty() || state.left.delays > 0 || self.bounds.in_any_order)
        {
            for timeout in [Timeout::Heartbeat, Timeout::Lease, Timeout::Election] {
                actions.extend(SERVERS.map(|id| Action::Timeout(id, timeout)));
            }
        }
        self.add_requests(state, servers, actions);
        self.add_faults(state, servers, actions);
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        let servers = &mut *self.servers();
        let State {
            world, left, held, ..
        } = &mut state;
        left.faults -= u8::from(matches!(
            action,
            Action::Crash(_) | Action::CrashAll | Action::BreakLink(..)
        ));
        match action {
            Action::Deliver(queue) => world.deliver(queue, servers),
            Action::Hold(hold) => {
                left.delays -= 1;
                held.push(hold);
                held.sort();
            }
            Action::Release(hold) => held.retain(|other| *other != hold),
            Action::Timeout(id, timeout) => {
                world.input(id, Input::Timeout(timeout), servers);
                if *world == before.world {
                    return None;
                }
                left.timeouts -= 1;
                left.delays -= u8::from(
                    !self.bounds.in_any_order && !before.ready(&self.bounds, servers).is_empty(),
                );
            }
            Action::Write(id) => {
                left.writes -= 1;
                world.input(id, Input::Write, servers);
            }
            Action::Reconfigure(id, voters) => {
                left.changes -= 1;
                world.change = Some(voters);
                world.input(id, Input::Reconfigure(voters), servers);
            }
            Action::Crash(id) => world.restart(id, Input::Restart, servers),
            Action::CrashAll => {
                for id in SERVERS {
                    world.restart(id, Input::Restart, servers);
                }
            }
            Action::BreakLink(a, b) => world.break_link(a, b),
            Action::Disk(id, fault) => state.inject(id, fault, &self.bounds, servers),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Search>> {
        vec![Property::always("the invariants hold", |search, state| {
            search.violation(state).is_none()
        })]
    }
}
