//! Three servers, their links and their disks. Links keep their order, as TCP does. Messages are
//! lost when a link breaks, and reordered across links. Each end notices a broken link, and then a
//! new one, in its own time.

use crate::bounds::{SERVERS, Voters};
use crate::history::{History, membership};
use crate::server::{Input, Output};
use crate::servers::{ServerState, Servers};
use falconer_wire::txn::ArchivedOp;
use falconer_zab::RoleStatus;
use falconer_zab::explore::Timeout;

/// More steps than an ensemble needs to handle all its messages.
const SETTLE_STEPS_MAX: usize = 5000;
/// How often each server may time out before a leader counts as unreachable.
const RECOVERY_ROUNDS: usize = 4;

/// A source of inputs that arrive in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Queue {
    Link { from: u8, to: u8 },
    Superblock(u8),
    Log(u8),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct World {
    pub servers: [ServerState; 3],
    /// The inputs in flight as (sender, receiver, input), sorted by sender and receiver.
    network: Vec<(u8, u8, Input)>,
    pub history: History,
    /// By server, whether the disk is an old copy or retired.
    is_stale: [bool; 3],
    /// The voters of a proposed membership change.
    pub change: Option<Voters>,
    pub violation: Option<&'static str>,
}

impl World {
    /// Returns three servers with empty disks.
    pub fn new(servers: &mut Servers) -> World {
        let states = SERVERS.map(|id| servers.format(id));
        let mut world = World {
            servers: states,
            network: Vec::new(),
            history: History::default(),
            is_stale: [false; 3],
            change: None,
            violation: None,
        };
        for id in SERVERS {
            world.restart(id, Input::Restart, servers);
        }
        world
    }

    pub fn state(&self, id: u16) -> ServerState {
        self.servers[usize::from(id - 1)]
    }

    /// Returns the queues that have an input: links first, and then disks.
    pub fn pending(&self, servers: &Servers) -> Vec<Queue> {
        let mut queues: Vec<Queue> = self
            .network
            .iter()
            .map(|&(from, to, _)| Queue::Link { from, to })
            .collect();
        queues.dedup();
        for id in SERVERS {
            let server = &servers[self.state(id)];
            queues.extend(
                server
                    .is_writing_superblock()
                    .then_some(Queue::Superblock(id as u8)),
            );
            queues.extend(server.is_writing_log().then_some(Queue::Log(id as u8)));
        }
        queues
    }

    /// Returns the first input of `queue`, and its receiver.
    pub fn peek(&self, queue: Queue) -> (u16, Input) {
        match queue {
            Queue::Link { from, to } => (to.into(), self.network[self.link(from, to).start].2),
            Queue::Superblock(id) => (id.into(), Input::SuperblockWritten),
            Queue::Log(id) => (id.into(), Input::LogWritten),
        }
    }

    pub fn deliver(&mut self, queue: Queue, servers: &mut Servers) {
        let (id, input) = self.peek(queue);
        if let Queue::Link { from, to } = queue {
            self.network.remove(self.link(from, to).start);
        }
        self.input(id, input, servers);
    }

    pub fn input(&mut self, id: u16, input: Input, servers: &mut Servers) {
        let (next, outputs) = match servers.step(self.state(id), input) {
            Ok(transition) => transition,
            Err(violation) => return self.violate(violation),
        };
        self.servers[usize::from(id - 1)] = next;
        for output in outputs.iter().copied() {
            match output {
                Output::NewRound => self.outdate_round(id as u8, servers),
                Output::Send(peer, message) if self.knows_link(id, peer) => {
                    self.push(id, peer, Input::Receive(id, message))
                }
                Output::Send(..) => {}
                Output::Disconnect(peer) => self.break_link(id, peer),
                Output::Quarantine if self.is_stale[usize::from(id - 1)] => {
                    return self.lose_disk(id, true, servers);
                }
                Output::Quarantine => {
                    return self.violate("A8: a server quarantines an intact disk");
                }
                output => {
                    let durable = self.servers.map(|state| servers[state].disk.log);
                    if let Err(violation) = self.history.check(
                        id,
                        servers[next].disk.id,
                        output,
                        durable,
                        &servers.shared,
                    ) {
                        return self.violate(violation);
                    }
                }
            }
        }
    }

    fn violate(&mut self, violation: &'static str) {
        self.violation.get_or_insert(violation);
    }

    /// Returns a line for each server.
    pub fn describe(&self, servers: &Servers) -> String {
        let line = |state| {
            let zab = &servers[state].zab.0;
            let disk = &servers[state].disk;
            let role = zab.role_status();
            let last = zab.appended().zxid;
            let reason = zab.status().no_leader_reason.unwrap_or_default();
            format!(
                "    {}: {role:?}, disk {}, log up to {last}, {:?} {reason}\n",
                zab.server(),
                disk.id,
                disk.promise
            )
        };
        self.servers.map(line).concat()
    }

    // ---- links

    fn link(&self, from: u8, to: u8) -> std::ops::Range<usize> {
        let before = |end| {
            self.network
                .partition_point(|&(from, to, _)| (from, to) < end)
        };
        before((from, to))..before((from, to + 1))
    }

    fn push(&mut self, from: u16, to: u16, input: Input) {
        self.network.insert(
            self.link(from as u8, to as u8).end,
            (from as u8, to as u8, input),
        );
    }

    /// Whether `id` has learned of its current link to `peer`. Until then it sends into the broken
    /// one.
    fn knows_link(&self, id: u16, peer: u16) -> bool {
        !self.network[self.link(peer as u8, id as u8)]
            .iter()
            .any(|(.., input)| *input == Input::LinkUp(peer))
    }

    /// Drops everything that is in flight from `from` to `to`.
    fn drop_link(&mut self, from: u16, to: u16) {
        self.network.drain(self.link(from as u8, to as u8));
    }

    fn reconnect(&mut self, from: u16, to: u16) {
        self.push(from, to, Input::LinkDown(from));
        self.push(from, to, Input::LinkUp(from));
    }

    pub fn break_link(&mut self, a: u16, b: u16) {
        for (from, to) in [(a, b), (b, a)] {
            self.drop_link(from, to);
            self.reconnect(from, to);
        }
    }

    fn outdate_round(&mut self, id: u8, servers: &mut Servers) {
        for (from, _, input) in self
            .network
            .iter_mut()
            .filter(|(from, to, _)| *from == id || *to == id)
        {
            if let Input::Receive(_, message) = input {
                *message = servers.shared.messages.outdate(*message, *from == id);
            }
        }
    }

    // ---- faults

    /// Restarts a server by `input`. The messages that it has sent still arrive, unless the
    /// receiver had not learned of the link.
    pub fn restart(&mut self, id: u16, input: Input, servers: &mut Servers) {
        for peer in SERVERS.into_iter().filter(|peer| *peer != id) {
            if !self.knows_link(peer, id) {
                self.drop_link(id, peer);
            }
            self.reconnect(id, peer);
            self.drop_link(peer, id);
            self.push(peer, id, Input::LinkUp(peer));
        }
        self.input(id, input, servers);
    }

    pub fn lose_disk(&mut self, id: u16, after_damage: bool, servers: &mut Servers) {
        self.history.on_disk_lost(
            id,
            servers[self.state(id)].disk.log,
            true,
            &servers.shared.logs,
        );
        self.is_stale[usize::from(id - 1)] = false;
        self.restart(id, Input::Format { after_damage }, servers);
    }

    /// Restarts a server with the disk that it had in `earlier`.
    pub fn put_back(&mut self, id: u16, earlier: ServerState, servers: &mut Servers) {
        self.history.on_disk_lost(
            id,
            servers[self.state(id)].disk.log,
            false,
            &servers.shared.logs,
        );
        self.is_stale[usize::from(id - 1)] = true;
        self.servers[usize::from(id - 1)] =
            servers.add(servers[self.state(id)].with_disk(servers[earlier].disk.clone()));
        self.restart(id, Input::Restart, servers);
    }

    // ---- liveness

    /// Whether the admitted, current disks are a quorum of every membership that may be needed, or
    /// no server has data yet.
    pub fn has_intact_quorum(&self, servers: &Servers) -> bool {
        let shared = &servers.shared;
        let committed = self.history.committed;
        let is_intact = |id: u16| {
            servers[self.state(id)].disk.promise.member && !self.is_stale[usize::from(id - 1)]
        };
        let last_change = shared
            .logs
            .membership(committed)
            .filter(|(ensemble, _)| *ensemble != shared.bounds.voters.ensemble());
        let is_settled = last_change.is_some_and(|(_, zxid)| {
            let mut txns = shared
                .logs
                .batches(committed)
                .flat_map(|batch| batch.txns());
            txns.any(|txn| {
                txn.zxid.to_native() > zxid && matches!(txn.op, ArchivedOp::MembersSettled)
            })
        });
        let needed = [shared.bounds.voters]
            .into_iter()
            .chain(self.change)
            .filter(|_| !is_settled)
            .map(Voters::ensemble);
        needed
            .chain([membership(committed, shared)])
            .all(|ensemble| ensemble.is_quorum(is_intact))
            || self
                .servers
                .iter()
                .all(|state| servers[*state].appended == Default::default())
    }

    /// Whether `id` is a leader that accepts writes, or has caught up with one.
    fn has_leader(&self, id: u16, servers: &Servers) -> bool {
        match servers[self.state(id)].zab.0.role_status() {
            RoleStatus::Following {
                leader,
                serving: true,
            } => servers[self.state(leader)].proposes(),
            _ => servers[self.state(id)].proposes(),
        }
    }

    fn is_serving(&self, servers: &Servers) -> bool {
        SERVERS
            .into_iter()
            .all(|id| self.has_leader(id, servers) && servers[self.state(id)].disk.promise.member)
    }

    /// Runs without faults and delays until all servers are admitted and have a leader (L1). Only
    /// servers without one time out.
    pub fn recover(&mut self, servers: &mut Servers) {
        self.settle(servers);
        for next in SERVERS.repeat(RECOVERY_ROUNDS) {
            if self.is_serving(servers) || self.violation.is_some() {
                return;
            }
            self.send_heartbeats(servers);
            if !self.has_leader(next, servers) {
                for id in SERVERS
                    .into_iter()
                    .filter(|id| !self.has_leader(*id, servers))
                    .collect::<Vec<_>>()
                {
                    self.input(id, Input::Timeout(Timeout::Lease), servers);
                }
                self.input(next, Input::Timeout(Timeout::Election), servers);
                self.settle(servers);
            }
        }
        if !self.is_serving(servers) {
            self.violate("L1: a quorum is intact, but no leader is reachable");
        }
    }

    pub fn send_heartbeats(&mut self, servers: &mut Servers) {
        for id in SERVERS {
            self.input(id, Input::Timeout(Timeout::Heartbeat), servers);
        }
        self.settle(servers);
    }

    fn settle(&mut self, servers: &mut Servers) {
        for _ in 0..SETTLE_STEPS_MAX {
            let Some(&queue) = self
                .pending(servers)
                .first()
                .filter(|_| self.violation.is_none())
            else {
                return;
            };
            self.deliver(queue, servers);
        }
        self.violate("L2: the servers exchange messages without end");
    }
}
