//! A simulated ensemble: servers with several shards, disks, network, clients, faults and checkers.
//! Virtual time jumps from event to event; simultaneous events run in the order in which they were
//! scheduled. After the fault phase everything heals, and all servers must converge to the same
//! state.

use crate::checker::{CheckCounts, CheckerSettings, ClientChecker, MemoryErrors};
use crate::client::{SimClient, SimClientStats};
use crate::invariants::InvariantChecker;
use crate::machine::SimMachine;
use crate::net::SimNetwork;
use crate::plan::{Fault, RunPlan};
use crate::process::{ProcessEffect, ProcessSettings, SimProcess, waiting_config};
use crate::scenario::Story;
use crate::server_list::SimServerList;
use falconer_core::conn_id::ConnId;
use falconer_core::pipeline::ClockReading;
use falconer_core::pipeline::work::TaskLane;
use falconer_core::sequencer::{Sequencer, SequencerQueueLimits};
use falconer_core::shard::ConnectionCounts;
use falconer_log::DiskRoom;
use falconer_log::disk::Disk;
use falconer_log::recovery::{self, FormatOptions};
use falconer_log::repair::{self, MissingBatch};
use falconer_log::segment::file_name;
use falconer_log::testing::disk::SimDisk;
use falconer_tree::TreeView;
use falconer_wire::data_format;
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::random::SimRng;
use falconer_wire::zxid::Zxid;
use falconer_zab::RoleStatus;
use falconer_zab::message::{ZabMessage, frame_len};
use falconer_zab::quorum::Ensemble;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

mod beliefs;
mod clients;
mod consumers;
mod duplicate;
mod effects;
mod faults;
mod flips;
mod late_vote;
mod maintenance;
mod majority;
mod needless_closes;
mod newest_record;
mod operator;
mod peer_links;
mod quota;
mod read_only;
mod recover;
mod settling;
mod shortage;
mod slowness;
#[cfg(test)]
mod tests;
mod turns;

const SEGMENT_BYTES: u64 = 64 << 10;
/// Upper bound on the size of a simulated client's request.
const REQUEST_BYTES_MAX: usize = 32 << 10;
/// Time within which a healed ensemble must converge.
const SETTLE_MS: u64 = 20_000;
/// How long the healed ensemble is observed. Longer than the shortest session timeouts.
const QUIET_MS: u64 = 3_000;
/// In one of this many runs, all clients leave at the end and every session must expire.
const LEAVING_SEEDS: u64 = 8;
/// Allowance for ticks, reports and commits beyond a session timeout.
const ENDING_MS: u64 = 3_000;

/// Statistics of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SimReport {
    pub tally: SimClientStats,
    pub judged: CheckCounts,
    pub events: u64,
    pub simulated_ms: u64,
    pub batches: u64,
    pub epochs: u64,
    /// Changes and replayed or live events that consumers received.
    pub consumed: u64,
    /// Number of injected faults, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Hash of all that clients received. Equal seeds give equal traces.
    pub trace: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum SimEvent {
    ShardTurn {
        server: u16,
        incarnation: u64,
        shard: usize,
    },
    PipelineTurn {
        server: u16,
        incarnation: u64,
    },
    /// Delivers a peer's bytes to a server.
    Arrive {
        from: u16,
        to: u16,
        generation: u64,
    },
    /// Completes a send on a slow link.
    Transmit {
        from: u16,
        to: u16,
        generation: u64,
    },
    /// Attempts to connect two servers.
    Connect {
        a: u16,
        b: u16,
    },
    /// Notifies a server of a new peer connection.
    LinkUp {
        server: u16,
        peer: u16,
        generation: u64,
    },
    LinkDown {
        server: u16,
        peer: u16,
        generation: u64,
    },
    DiskDone {
        server: u16,
        incarnation: u64,
    },
    /// Completes the first queued task of a background thread.
    TaskDone {
        server: u16,
        incarnation: u64,
        lane: TaskLane,
    },
    Restart {
        server: u16,
    },
    ClientTurn {
        client: usize,
    },
    ConsumerTurn {
        consumer: usize,
    },
    /// Delivers a client's bytes to its shard.
    ToServer {
        client: usize,
        generation: u64,
    },
    ToClient {
        client: usize,
        generation: u64,
    },
    Fault {
        index: usize,
    },
    /// Deposes a new leader. With `alone`, the other servers lose power at the same moment.
    Depose {
        server: u16,
        alone: bool,
    },
    /// Kills a process that has just installed a snapshot.
    Die {
        server: u16,
    },
    /// Checks whether a graceful stop has completed.
    Stopping {
        server: u16,
        incarnation: u64,
        down_us: u64,
        until_us: u64,
    },
    /// A faulty observer sends its next message.
    Lie {
        server: u16,
        until_us: u64,
    },
    /// The second process with a server's id dials the other servers.
    DuplicateDials,
    /// A full disk has space again.
    FreeSpace {
        server: u16,
    },
}

impl SimEvent {
    /// Whether this event needs the thread of `shard`, or else that of a dedicated sequencer.
    fn runs_on(self, shard: Option<usize>) -> bool {
        match self {
            SimEvent::ShardTurn { shard: own, .. } => shard == Some(own),
            SimEvent::PipelineTurn { .. } | SimEvent::DiskDone { .. } => shard.unwrap_or(0) == 0,
            _ => false,
        }
    }
}

/// The complete state of a simulation.
pub struct World {
    plan: RunPlan,
    rng: SimRng,
    now_us: u64,
    sequence: u64,
    queue: BinaryHeap<Reverse<(u64, u64, SimEvent)>>,
    machines: BTreeMap<u16, SimMachine>,
    net: SimNetwork,
    clients: Vec<clients::ClientSlot>,
    consumers: Vec<consumers::ConsumerSlot>,
    /// The plan has a quota, which is not in force yet.
    lacks_quota: bool,
    /// The read-only client of each server, with that server's incarnation.
    visitors: BTreeMap<u16, (u64, ConnId)>,
    invariants: InvariantChecker,
    checker: ClientChecker,
    beliefs: beliefs::SessionBeliefs,
    /// No fault is active, so sessions must survive and the leader must not change.
    quiet: bool,
    digests: BTreeMap<Zxid, u128>,
    /// The newest data format that any leader has used.
    version_led: u16,
    /// The highest data format that a server has promised after it had met every member.
    version_vetted: u16,
    /// Checksums of the counts in Keeper's `cversion`, by zxid.
    child_sets: BTreeMap<Zxid, u64>,
    /// The nodes and bytes that the quota counts, by zxid.
    quota_usages: BTreeMap<Zxid, (i64, i64)>,
    faults_over: bool,
    /// Time until which new leaders are deposed.
    claimed_until_us: u64,
    claimed_epoch: u32,
    /// The newest membership record that `interrupt_change` has seen.
    newest_change: Zxid,
    /// A leader that is about to be deposed, and the number of messages that it receives first.
    usurper: Option<(u16, usize)>,
    /// [`Fault::LateVote`] waits for a candidate.
    awaits_candidate: bool,
    /// Time until which servers are killed after installing a snapshot.
    interrupted_until_us: u64,
    /// When the last task ends that has started on a slow disk. Healing does not shorten it.
    slow_task_end_us: u64,
    /// Observers that have sent faulty messages. Their disconnects are not violations.
    faulty_peers: BTreeSet<u16>,
    slow_progress: slowness::SlowProgress,
    /// Set if the only faults are one mistake and short restarts.
    majority_progress: Option<majority::MajorityProgress>,
    approved_stop: Option<maintenance::ApprovedStop>,
    poison: operator::Poison,
    old_server: Option<recover::OldServer>,
    duplicate: Option<duplicate::Duplicate>,
    report: SimReport,
}

/// Runs a plan to completion. Panics at the first violation.
pub fn run_plan(plan: RunPlan) -> SimReport {
    let mut world = World::new(plan);
    world.run_faults();
    world.check_slow_catch_up();
    world.check_expiry_during_outage();
    world.settle();
    world.report()
}

impl World {
    fn new(plan: RunPlan) -> World {
        let ensemble = Ensemble::majority(1..=plan.voters, plan.voters + 1..=plan.servers());
        let first = SimServerList {
            voters: plan.voters,
            observers: plan.observers,
            moved: 0,
        };
        let mut world = World {
            rng: SimRng::new(plan.seed ^ 0x5eed),
            now_us: 0,
            sequence: 0,
            queue: BinaryHeap::new(),
            machines: BTreeMap::new(),
            invariants: InvariantChecker::new(ensemble),
            net: SimNetwork::default(),
            clients: Vec::new(),
            consumers: Vec::new(),
            lacks_quota: plan.quota,
            visitors: BTreeMap::new(),
            checker: ClientChecker::new(checker_settings(&plan)),
            beliefs: Default::default(),
            quiet: false,
            digests: BTreeMap::new(),
            version_led: 0,
            version_vetted: 0,
            child_sets: BTreeMap::new(),
            quota_usages: BTreeMap::new(),
            faults_over: false,
            claimed_until_us: 0,
            claimed_epoch: 0,
            newest_change: Zxid::ZERO,
            usurper: None,
            awaits_candidate: false,
            interrupted_until_us: 0,
            slow_task_end_us: 0,
            faulty_peers: BTreeSet::new(),
            slow_progress: Default::default(),
            majority_progress: crate::mistakes::has_one_mistake(&plan).then(Default::default),
            approved_stop: None,
            poison: operator::Poison::None,
            old_server: None,
            duplicate: None,
            report: SimReport::default(),
            plan,
        };
        let has_little_room = world.plan.tree_room_bytes.is_some();
        world.checker.memory_errors = MemoryErrors {
            may_refuse_restores: has_little_room,
            may_end_snapshots: has_little_room || world.plan.limited_server.is_some(),
        };

        for server in 1..=world.plan.servers() {
            let disk = SimDisk::new(world.plan.seed ^ u64::from(server) << 40);
            let machine = SimMachine::new(disk, world.plan.drift_ppm, &mut world.rng);
            let configured_format = if world.plan.upgrades {
                data_format::FIRST
            } else {
                world.plan.newest_version()
            };
            world.machines.insert(
                server,
                SimMachine {
                    configured_format,
                    list: first.has(2).then_some(first),
                    is_off: !first.has(server),
                    ..machine
                },
            );
            world.format(server, false);
            let starts_late = world.plan.founded && server == world.plan.voters;
            let delay_us = world
                .rng
                .below(if starts_late { 2_000_000 } else { 50_000 })
                as u64;
            world.at(delay_us, SimEvent::Restart { server });
        }
        for client in 0..world.plan.clients {
            world.clients.push(clients::ClientSlot::new(
                client as u64,
                &world.plan,
                &mut world.rng,
            ));
            world.at(1000, SimEvent::ClientTurn { client });
        }
        world.add_consumers();
        for (index, (at_ms, _)) in world.plan.faults.clone().iter().enumerate() {
            world.at(at_ms * 1000, SimEvent::Fault { index });
        }
        for a in 1..=world.plan.servers() {
            for b in a + 1..=world.plan.servers() {
                world.at(1000, SimEvent::Connect { a, b });
            }
        }
        world
    }

    fn format(&mut self, server: u16, after_damage: bool) {
        let machine = self.machines.get_mut(&server).expect("a machine");
        machine.formats += 1;
        let identity = u128::from(self.plan.seed) << 32
            | u128::from(server) << 8
            | u128::from(machine.formats);
        let member = machine.list.is_none() && !machine.is_off;
        let incarnation = identity;
        let segment_bytes = SEGMENT_BYTES;
        // An operator never sets the bootstrap flag on a replacement disk.
        let bootstraps = self.plan.founded && machine.formats == 1;
        let format = FormatOptions {
            cluster: identity,
            server: u64::from(server),
            disk_id: incarnation,
            segment_bytes,
            member,
            after_damage,
            bootstraps,
        };
        recovery::format(&machine.disk, &format).expect("an empty disk can be formatted");
    }

    // ---- time

    fn now_ms(&self) -> u64 {
        self.now_us / 1000
    }

    /// Returns the server's own monotonic clock, which drifts relative to the others.
    fn clock_ms(&self, server: u16) -> u64 {
        self.machines[&server].clock.now_ms(self.now_us)
    }

    fn clock(&self, server: u16) -> ClockReading {
        self.machines[&server].clock.read(self.now_us)
    }

    fn at(&mut self, at_us: u64, event: SimEvent) {
        self.sequence += 1;
        self.queue
            .push(Reverse((at_us.max(self.now_us), self.sequence, event)));
    }

    fn after(&mut self, delay_us: u64, event: SimEvent) {
        self.at(self.now_us + delay_us, event);
    }

    fn run_faults(&mut self) {
        let end_us = self.plan.duration_ms * 1000;
        while let Some(Reverse((at_us, _, event))) = self.queue.pop_if_before(end_us) {
            self.now_us = at_us;
            self.report.events += 1;
            self.handle(event);
            self.check_slow_progress();
            self.check_approved_stop();
            if self.report.events >= self.plan.events_max {
                break;
            }
        }
        self.now_us = self.now_us.max(end_us.min(self.now_us + 1));
    }

    fn report(mut self) -> SimReport {
        for slot in &self.clients {
            self.report.tally.add(&slot.client.tally);
        }
        self.checker.finish();
        self.report.judged = self.checker.judged();
        self.report.simulated_ms = self.now_ms();
        self.report.batches = self.invariants.batches_committed() as u64;
        self.report.epochs = self.invariants.last_committed().epoch().into();
        self.report
    }

    // ---- events

    fn handle(&mut self, event: SimEvent) {
        match event {
            SimEvent::ShardTurn {
                server,
                incarnation,
                shard,
            } => self.shard_turn(server, incarnation, shard),
            SimEvent::PipelineTurn {
                server,
                incarnation,
            } => self.pipeline_turn(server, incarnation),
            SimEvent::Arrive {
                from,
                to,
                generation,
            } => self.arrive(from, to, generation),
            SimEvent::Transmit {
                from,
                to,
                generation,
            } => self.transmit(from, to, generation),
            SimEvent::Connect { a, b } => self.connect(a, b),
            SimEvent::LinkUp {
                server,
                peer,
                generation,
            } => self.link_up(server, peer, generation),
            SimEvent::LinkDown {
                server,
                peer,
                generation,
            } => self.link_down(server, peer, generation),
            SimEvent::DiskDone {
                server,
                incarnation,
            } => self.disk_done(server, incarnation),
            SimEvent::TaskDone {
                server,
                incarnation,
                lane,
            } => self.task_done(server, incarnation, lane),
            SimEvent::Restart { server } => self.restart(server),
            SimEvent::ClientTurn { client } => self.client_turn(client),
            SimEvent::ConsumerTurn { consumer } => self.consumer_turn(consumer),
            SimEvent::ToServer { client, generation } => self.server_receives(client, generation),
            SimEvent::ToClient { client, generation } => self.client_receives(client, generation),
            SimEvent::Fault { index } => self.strike(index),
            SimEvent::Depose { server, alone } => self.depose(server, alone),
            SimEvent::Die { server } => self.die(server),
            SimEvent::Stopping {
                server,
                incarnation,
                down_us,
                until_us,
            } => self.stopping(server, incarnation, down_us, until_us),
            SimEvent::Lie { server, until_us } => self.send_faulty_message(server, until_us),
            SimEvent::DuplicateDials => self.dial_as_duplicate(),
            SimEvent::FreeSpace { server } => self.free_space(server),
        }
    }

    /// Runs `f` on the process and performs its effects, unless it has restarted since. A paused
    /// process gets `event` when it resumes.
    fn with_process(
        &mut self,
        server: u16,
        incarnation: u64,
        event: SimEvent,
        f: impl FnOnce(&mut World, &mut SimProcess),
    ) {
        let Some(machine) = self.machines.get_mut(&server) else {
            return;
        };
        if machine
            .process
            .as_ref()
            .is_none_or(|p| p.incarnation != incarnation)
        {
            return;
        }
        if machine.paused_until_us > self.now_us {
            let until_us = machine.paused_until_us;
            return self.at(until_us, event);
        }
        let (paused_shard, until_us) = machine.paused_thread;
        if until_us > self.now_us && event.runs_on(paused_shard) {
            return self.at(until_us, event);
        }
        let Some(mut process) = machine.process.take() else {
            return;
        };
        if let Some(free_bytes) = machine.disk.free_bytes() {
            process.pipeline.set_disk_room(DiskRoom {
                free_bytes,
                holds_snapshots: true,
            });
        }
        process
            .pipeline
            .set_reserve_in_use(machine.uses_reserve_until_us > self.now_us);

        f(self, &mut process);
        process.carry_out();
        self.deliver_wake_ups(&mut process, server);
        // While its disk is slow, the views stay pinned, as they would by slow backups.
        let has_memory_limit =
            self.plan.limited_server == Some(server) || self.plan.tree_room_bytes.is_some();
        if has_memory_limit && self.slowness(server) == 1 {
            process.release_applied();
        }
        process.pipeline.sequencer().assert_invariants();
        process.pipeline.journal().assert_invariants();
        self.check_majority_commits(server, &process.pipeline);
        self.check_lease_closes(server, &mut process);
        self.report_durable_state(server, &mut process);
        self.note_vetted_format(server, &process);
        let outs = std::mem::take(&mut process.outs);
        let leads = match process.pipeline.sequencer().zab().role_status() {
            RoleStatus::Leading { epoch, .. } => Some(epoch),
            _ => None,
        };
        if let Some(epoch) = leads {
            self.invariants.leads(server, epoch, |position| {
                process.pipeline.sequencer().zab().has(position)
            });
            self.check_data_format(server, &process);
            self.claim_epoch(server, epoch);
        }
        let zab = process.pipeline.sequencer().zab();
        if let RoleStatus::Following {
            leader,
            serving: true,
        } = zab.role_status()
            && let Some(epoch) = zab.followed_epoch()
        {
            self.invariants.follows(server, leader, epoch);
        }
        self.machines
            .get_mut(&server)
            .expect("the machine exists")
            .process = Some(process);
        self.outs(server, incarnation, outs);
        let process = self.machines[&server]
            .process
            .as_ref()
            .filter(|process| !process.stops);
        if let Some((cause, repair)) = process.and_then(|process| process.pipeline.repair()) {
            self.repair(server, repair, &cause.to_string());
        }
        self.start_io(server);
    }

    /// A candidate chooses the format, and its promise keeps that choice through a crash. So the
    /// process that first leads with a format need not be the one that has met the members.
    fn note_vetted_format(&mut self, server: u16, process: &SimProcess) {
        let version = process.pipeline.sequencer().zab().newest_data_format();
        let has_met = |member: u16| member == server || process.links.has_met(member);
        if version > self.version_vetted && self.invariants.ensemble().servers().all(has_met) {
            self.version_vetted = version;
        }
    }

    /// Asserts that the ensemble moves to a data format only if the server that has chosen it has
    /// learned that every member reads it (V2).
    fn check_data_format(&mut self, server: u16, process: &SimProcess) {
        let version = process.pipeline.superblock().version;
        if version <= self.version_led {
            return;
        }
        self.version_led = version;
        // A new data directory starts with it.
        if version == data_format::FIRST || version <= self.version_vetted {
            return;
        }
        // A bootstrap waits for no observer, and in a declared ensemble only for a majority.
        let may_be_absent = |member: u16| {
            self.invariants.batches_committed() == 0
                && (self.plan.founded || member > self.plan.voters)
        };
        let unknown = self
            .invariants
            .ensemble()
            .servers()
            .filter(|member| *member != server && !may_be_absent(*member))
            .find(|member| !process.links.has_met(*member));
        assert!(
            unknown.is_none(),
            "V2: server {server} leads with format {version}, but has not met server {unknown:?}"
        );
    }

    /// Asserts that states with equal zxids have equal digests, unless a flipped bit has changed
    /// one (B4).
    fn agree(&mut self, server: u16, state: &TreeView) {
        assert_eq!(
            state.skipped_changes(),
            0,
            "B4: a change up to zxid {} is inconsistent with the tree",
            state.applied()
        );
        if !self.machines[&server].may_have_diverged {
            let digest = state.digest().expect("the simulator keeps digests");
            let known = *self.digests.entry(state.applied()).or_insert(digest);
            assert_eq!(
                known,
                digest,
                "B4: two states at zxid {} differ",
                state.applied()
            );
            self.agree_on_child_sets(state);
            self.agree_on_quota_usage(state);
        }
    }

    /// Asserts that states with equal zxids have equal counts in Keeper's `cversion`, which the
    /// digest omits (B4). It walks the whole tree, so it samples the zxids: a wrong count stays
    /// wrong.
    fn agree_on_child_sets(&mut self, state: &TreeView) {
        let zxid = state.applied();
        if self.version_led < data_format::KEEPER_CVERSION || !zxid.counter().is_multiple_of(8) {
            return;
        }
        // A tree with a flipped bit in a name cannot be walked.
        let is_flip = |(_, fault): &(u64, Fault)| matches!(fault, Fault::FlipBit { .. });
        if self.plan.faults.iter().any(is_flip) {
            return;
        }
        let mut checksum = u64::from(state.counts_child_sets());
        let mut unvisited = Vec::from_iter(state.find("/"));
        while let Some(node) = unvisited.pop() {
            checksum = checksum
                .wrapping_mul(31)
                .wrapping_add(node.child_sets().into());
            unvisited.extend(node.child_nodes());
        }
        let known = *self.child_sets.entry(zxid).or_insert(checksum);
        assert_eq!(
            known, checksum,
            "B4: two states at zxid {zxid} count different sets in cversion"
        );
    }

    /// Asserts that a server's queues are bounded (L3).
    fn check_waits(&self, server: u16, sequencer: &Sequencer) {
        let SequencerQueueLimits {
            proposed_bytes_max,
            forwarded_bytes_max,
            parked_bytes_max,
        } = waiting_config(self.plan.tight);
        let waits = sequencer.waits();
        let forwards = waits.forwarded_bytes - waits.longest_bytes <= forwarded_bytes_max;
        let heartbeat_ms = self.plan.election_timeout_ms / 6 + 50;
        let keeps_up = waits.lag_ms <= sequencer.zab().disk_stall_ms() + heartbeat_ms;
        let proposes = waits.proposed_bytes <= proposed_bytes_max + 2 * BATCH_BYTES_POOLED;
        let windows_bytes =
            usize::from(self.plan.servers()) * (forwarded_bytes_max + REQUEST_BYTES_MAX);
        let parks = waits.parked_bytes <= parked_bytes_max + windows_bytes;
        assert!(
            forwards && proposes && parks && keeps_up,
            "L3: queues of server {server} exceed their limits: {waits:?}"
        );
    }
}

/// Derives the checker's settings from a plan.
fn checker_settings(plan: &RunPlan) -> CheckerSettings {
    let refusals = plan.may_refuse_writes();
    let RunPlan {
        linearizable_reads,
        local_sessions,
        reconfigures,
        ..
    } = *plan;
    let drift_ppm = u64::from(plan.drift_ppm);
    let in_ensemble = plan.servers() > 1;
    CheckerSettings {
        refusals,
        drift_ppm,
        linearizable_reads,
        local_sessions,
        in_ensemble,
        reconfigures,
        ..CheckerSettings::default()
    }
}

trait PopBefore {
    fn pop_if_before(&mut self, end_us: u64) -> Option<Reverse<(u64, u64, SimEvent)>>;
}

impl PopBefore for BinaryHeap<Reverse<(u64, u64, SimEvent)>> {
    fn pop_if_before(&mut self, end_us: u64) -> Option<Reverse<(u64, u64, SimEvent)>> {
        if self.peek()?.0.0 > end_us {
            None
        } else {
            self.pop()
        }
    }
}
