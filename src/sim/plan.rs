//! The plan of a run: the numbers of servers, shards and clients, and each fault with its time. A
//! plan is derived from a seed and runs deterministically, so a failing one can be shrunk and
//! saved. A standalone server's disk is never corrupted or replaced.

use crate::scenario::Story;
use crate::server_list::SimServerList;
use falconer_wire::data_format;
use falconer_wire::random::SimRng;
use serde::{Deserialize, Serialize};
use std::fmt;

/// An injected fault. Servers are numbered from 1; 0 means the current leader. Times are in ms.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fault {
    /// The process is killed. Writes that were not synced survive in the page cache.
    Kill { server: u16, down_ms: u64 },
    /// SIGTERM: the process responds to requests in flight, closes its client connections and
    /// exits.
    Stop { server: u16, down_ms: u64 },
    /// Stops the server and restarts it as the newest release. Until then it supports only the
    /// oldest version.
    Upgrade { server: u16, down_ms: u64 },
    /// The machine loses power. Writes that were not synced may be lost in whole or in part.
    PowerCut { server: u16, down_ms: u64 },
    /// All machines lose power at once.
    Blackout { down_ms: u64 },
    /// The process is suspended; its disk and network continue.
    Pause { server: u16, for_ms: u64 },
    /// One event loop hangs: that of `shard`, or else a dedicated sequencer. Shard 0 shares the
    /// sequencer's thread.
    PauseThread {
        server: u16,
        shard: Option<usize>,
        for_ms: u64,
    },
    /// The connection between two servers breaks.
    Reset { a: u16, b: u16 },
    /// A one-way partition that also blocks reconnects.
    Cut { from: u16, to: u16, for_ms: u64 },
    /// Partitions a server from all others, in both directions.
    Isolate { server: u16, for_ms: u64 },
    /// Blocks all messages from a server.
    Mute { server: u16, for_ms: u64 },
    /// Blocks all messages to a server.
    Deafen { server: u16, for_ms: u64 },
    /// Every link between servers has this bandwidth in each direction, and this round trip.
    SlowNetwork {
        kbit_per_s: u64,
        round_trip_ms: u64,
        for_ms: u64,
    },
    /// A client creates a node with a request of this size.
    LargeWrite { client: usize, frame_bytes: usize },
    /// The server loses its disk, and its clients abandon their sessions.
    LoseServerAndClients { server: u16 },
    /// For a while, every new leader is partitioned or killed soon after its election.
    Usurp { for_ms: u64 },
    /// The next candidate loses its epoch to a rival, and its request reaches one voter only
    /// afterwards. Needs five voters. Only a saved plan has it.
    LateVote,
    /// For a while, every server that installs a snapshot is killed soon afterwards.
    Interrupt { for_ms: u64 },
    /// Disk operations take `factor` times as long.
    SlowDisk {
        server: u16,
        factor: u64,
        for_ms: u64,
    },
    /// The next log write or, with `job`, the next background job fails. The process must exit.
    DiskError { server: u16, job: bool },
    /// Kills the process and fails the given read of its next start. The start after that succeeds.
    BadStart {
        server: u16,
        down_ms: u64,
        read: u64,
    },
    /// The disk is full.
    DiskFull { server: u16, for_ms: u64 },
    /// Writes, including overwrites, fail for lack of descriptors, memory or disk space. The
    /// process must not exit.
    Shortage { server: u16, for_ms: u64 },
    /// The disk is full, but the log and snapshots can draw on the reserve.
    ReserveInUse { server: u16, for_ms: u64 },
    /// Bits flip on the disk; `pick` chooses which.
    Rot { server: u16, pick: u32 },
    /// Bits flip in the newest snapshot.
    RotSnapshot { server: u16, pick: u32 },
    /// A misdirected write: a block lands at the wrong offset. `pick` chooses the block and the
    /// offset.
    Misdirect { server: u16, pick: u32 },
    /// The disk is replaced by an empty one, regardless of the other servers' state.
    Wipe { server: u16, down_ms: u64 },
    /// Like `Wipe`, but only once the other servers form a quorum.
    Replace { server: u16, down_ms: u64 },
    /// From its next start on, the server's configuration lists only that server, as it did before
    /// the ensemble grew.
    StaleConfig { server: u16 },
    /// Writes this list to the server's configuration, and starts or restarts the server. A spare
    /// machine that the list does not name starts with the id of the list's last voter.
    EditList {
        server: u16,
        list: SimServerList,
        down_ms: u64,
    },
    /// All machines lose power. One that has every committed write keeps its disk, and the others
    /// get their saved copies. They start at once, and it after `down_ms`.
    RestoreVolumes { down_ms: u64 },
    /// All machines lose power, and a new ensemble is made from the data of `server`. The others
    /// lose their disks, except `old_server`.
    Recover {
        server: u16,
        old_server: Option<u16>,
        down_ms: u64,
    },
    /// Restarts the server that kept its disk in `Recover` without its data.
    QuarantineOldData,
    /// The next forwarded request kills every leader that it is sent to.
    Poison,
    /// Saves a copy of the disk.
    Copy { server: u16 },
    /// Replaces the disk with the saved copy.
    PutBack { server: u16, down_ms: u64 },
    /// Like `PutBack`, during a power cut of all machines, so only persisted watermarks can reveal
    /// it.
    RollBack { server: u16, down_ms: u64 },
    /// The machine loses power and one of its log files.
    LoseLog { server: u16, pick: u32 },
    /// The wall clock jumps. Only `Stat` times and behaviour that depends on them may change.
    ClockStep { server: u16, by_ms: i64 },
    /// An observer sends faulty messages to all servers, in addition to its real ones.
    Lie { server: u16, for_ms: u64 },
    /// The link to a client breaks.
    Client { client: usize },
    /// A bit flips in memory, in a leaf that [`WorkloadFocus::LargeTree`] has created.
    FlipBit {
        server: u16,
        site: FlipSite,
        pick: u32,
    },
}

/// The part of a node in which a bit flips.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FlipSite {
    Data,
    Stat,
    Name,
    /// The data, before it was hashed. Only a comparison with other servers can reveal this.
    Transaction,
}

/// The main workload of the clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WorkloadFocus {
    /// All request types, with random weights per client.
    Everything,
    /// Registers and syncs, which expose stale reads.
    Registers,
    /// Locks, elections, queues and counters, one recipe per client.
    Recipes,
    /// Clients that keep adding identities and share sessions.
    Permissions,
    /// One client repeatedly restores an old tree.
    Restores,
    /// All request types, while the clients also grow a wide and deep subtree with long names.
    LargeTree,
}

/// The parameters and faults of one run. A new option must be off by default, so that saved plans
/// keep their runs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RunPlan {
    pub seed: u64,
    /// The scenario that generated the faults, if any.
    pub story: Option<Story>,
    pub voters: u16,
    pub observers: u16,
    pub shards: usize,
    pub clients: usize,
    /// Readers of past changes: one watcher that relies on replay, and consumers of the change
    /// feed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub consumers: usize,
    pub focus: WorkloadFocus,
    /// Duration of faults and load. Afterwards all faults heal and the ensemble must converge.
    pub duration_ms: u64,
    /// The fault phase ends early after this many events.
    pub events_max: u64,
    /// Time without heartbeats after which a leader or a quorum is considered lost.
    pub election_timeout_ms: u64,
    /// Number of transactions after which a leader renews its epoch.
    pub counter_max: u32,
    /// Transactions between snapshots.
    pub snapshot_txns: u64,
    /// Maximum clock drift of a server, in ppm.
    pub drift_ppm: u32,
    /// Uses very small queue limits.
    pub tight: bool,
    /// The log writes one batch at a time, so that batches queue up.
    #[serde(default, skip_serializing_if = "is_default")]
    pub small_writes: bool,
    /// Lowers thresholds so that small removals and short lists run on background threads and all
    /// watch events go through the backlog.
    #[serde(default, skip_serializing_if = "is_default")]
    pub offloads: bool,
    /// Every read waits for a leadership check.
    #[serde(default, skip_serializing_if = "is_default")]
    pub linearizable_reads: bool,
    /// New sessions are local until they create an ephemeral node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub local_sessions: bool,
    /// Followers and observers relay to observers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub relays: bool,
    /// An operator repeatedly reconfigures the ensemble.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reconfigures: bool,
    /// A leader is often partitioned just as it proposes a membership.
    #[serde(default, skip_serializing_if = "is_default")]
    pub interrupts_changes: bool,
    /// An operator has declared the ensemble new, and one voter starts later than the others.
    #[serde(default, skip_serializing_if = "is_default")]
    pub founded: bool,
    /// All servers start on the previous release and are upgraded one by one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub upgrades: bool,
    /// Machines beyond the first server list, which an edited list may start.
    #[serde(default, skip_serializing_if = "is_default")]
    pub spares: u16,
    /// Each server's own line has the host `0.0.0.0`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub wildcards: bool,
    /// `replication.rollback_protection`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rollback_protection: bool,
    /// Servers scrub their trees and compare digests.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scrubs: bool,
    /// One subtree has a hard quota.
    #[serde(default, skip_serializing_if = "is_default")]
    pub quota: bool,
    /// `replication.read_only_mode`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_only: bool,
    /// Some servers use the apply stage or a group-commit window.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tunes: bool,
    /// Servers without a fixed group-commit window have the default one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub adaptive_window: bool,
    /// The newest release stands in for ClickHouse Keeper.
    #[serde(default, skip_serializing_if = "is_default")]
    pub keeper_mode: bool,
    /// The servers have leader priorities.
    #[serde(default, skip_serializing_if = "is_default")]
    pub priorities: bool,
    /// Servers advertise the oldest link version that they accept.
    #[serde(default, skip_serializing_if = "is_default")]
    pub oldest_links: bool,
    /// The servers have a peer secret, so each accepts servers that it does not list.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shares_secret: bool,
    /// Clients give up on a silent server, as stock clients do.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_timeouts: bool,
    /// A server does not learn that a client has given up.
    #[serde(default, skip_serializing_if = "is_default")]
    pub half_open: bool,
    /// `replication.leaderless_ms`, if it is not the default.
    pub leaderless_ms: Option<u64>,
    /// The server whose tree has a low limit.
    pub limited_server: Option<u16>,
    /// What each server has for trees and their old versions, beyond the size of an empty tree.
    pub tree_room_bytes: Option<usize>,
    /// What each host has for the buffers and watches of clients, until the faults end.
    pub client_room_bytes: Option<u64>,
    /// A snapshot is due after this much logged payload.
    pub log_bytes_max: Option<u64>,
    /// Logs grow for lagging peers, as they do in every run with a rollback.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retains_logs: bool,
    /// Threads sleep as they ask, and are woken by the server's rules. Otherwise every commit wakes
    /// every shard and timers are up to a tick late, as on a busy host.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sleeps: bool,
    /// The budgets for writes and for waiting input are so small that a few clients exhaust them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub small_budgets: bool,
    /// The run ids of each server have the same lower half, as by chance one pair in 65,536 has.
    #[serde(default, skip_serializing_if = "is_default")]
    pub similar_run_ids: bool,
    /// The faults with their injection times in ms, in order.
    pub faults: Vec<(u64, Fault)>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Number of fault kinds that are drawn independently.
const KINDS: usize = 21;
/// The seeds with this remainder by 16 have leader priorities.
const PRIORITY_SEEDS: u64 = 11;
/// The seeds with this remainder by 16 have the oldest link version.
const OLDEST_LINK_SEEDS: u64 = 4;
/// The seeds with this remainder by 16 have 16 or 64 shards.
const MANY_SHARDS_SEEDS: u64 = 2;
/// The seeds with this remainder by 9 run in Keeper's mode.
const KEEPER_SEEDS: u64 = 5;

impl RunPlan {
    /// Three voters and five clients, without options or faults.
    pub(crate) fn plain(seed: u64) -> RunPlan {
        RunPlan {
            seed,
            story: None,
            voters: 3,
            observers: 0,
            shards: 1,
            clients: 5,
            consumers: 0,
            quota: false,
            read_only: false,
            tunes: false,
            adaptive_window: false,
            focus: WorkloadFocus::Everything,
            duration_ms: 2000,
            events_max: 200_000,
            election_timeout_ms: 300,
            counter_max: u32::MAX >> 1,
            snapshot_txns: 100_000,
            drift_ppm: 0,
            tight: false,
            small_writes: false,
            offloads: false,
            linearizable_reads: false,
            local_sessions: false,
            relays: false,
            reconfigures: false,
            interrupts_changes: false,
            founded: false,
            upgrades: false,
            spares: 0,
            wildcards: false,
            rollback_protection: false,
            scrubs: false,
            keeper_mode: false,
            priorities: false,
            oldest_links: false,
            shares_secret: false,
            read_timeouts: false,
            half_open: false,
            leaderless_ms: None,
            limited_server: None,
            tree_room_bytes: None,
            client_room_bytes: None,
            log_bytes_max: None,
            retains_logs: false,
            sleeps: false,
            similar_run_ids: false,
            small_budgets: false,
            faults: Vec::new(),
        }
    }

    /// Derives the plan of a seed. Favours small ensembles and dense faults, which find the most
    /// bugs.
    pub fn of_seed(seed: u64) -> RunPlan {
        let mut rng = SimRng::new(seed ^ 0xfa17);
        let voters = *rng.pick(&[1, 3, 3, 3, 3, 3, 5]);
        let observers = if voters > 1 && rng.chance(25) { 1 } else { 0 };
        let duration_ms = 1500 + rng.below(5000) as u64;
        let mut plan = RunPlan {
            seed,
            story: Story::roll(seed, &mut rng).filter(|_| voters > 1),
            voters,
            observers,
            shards: 1 + rng.below(2),
            clients: 1 + rng.below(5),
            consumers: if seed % 10 == 7 { 4 } else { 0 },
            focus: match rng.below(100) {
                0..15 => WorkloadFocus::Recipes,
                15..25 => WorkloadFocus::Permissions,
                25..30 => WorkloadFocus::Restores,
                _ => WorkloadFocus::Everything,
            },
            duration_ms,
            events_max: 50_000,
            election_timeout_ms: *rng.pick(&[60, 120, 300]),
            counter_max: if rng.chance(10) {
                20 + rng.below(200) as u32
            } else {
                u32::MAX - (1 << 20)
            },
            snapshot_txns: *rng.pick(&[15, 60, 100_000]),
            drift_ppm: *rng.pick(&[0, 200, 1000, 20_000]),
            tight: rng.chance(25),
            offloads: SimRng::new(seed ^ 0x0ff1).chance(15),
            reconfigures: voters > 1 && rng.chance(30),
            founded: voters > 1 && rng.chance(20),
            tunes: true,
            adaptive_window: true,
            oldest_links: seed % 16 == OLDEST_LINK_SEEDS,
            shares_secret: SimRng::new(seed ^ 0x5ec2).chance(50),
            read_timeouts: true,
            sleeps: true,
            keeper_mode: seed % 9 == KEEPER_SEEDS,
            ..RunPlan::plain(seed)
        };

        if plan.reconfigures {
            plan.observers += rng.below(3) as u16;
        }
        let mut relay_rng = SimRng::new(seed ^ 0x4e1a);
        if voters > 1 && relay_rng.chance(25) {
            plan.relays = true;
            plan.observers = plan.observers.max(1 + relay_rng.below(3) as u16);
        }

        match plan.story {
            Some(story) => story.apply_to(&mut plan, &mut rng),
            None => plan.roll_faults(&mut rng),
        }
        plan.faults.sort_by_key(|(at_ms, _)| *at_ms);

        // A faulty observer must not be promoted to a voter.
        plan.reconfigures &= !plan
            .faults
            .iter()
            .any(|(_, fault)| matches!(fault, Fault::Lie { .. }));
        plan.interrupts_changes = plan.reconfigures && plan.story == Some(Story::PingPong);
        // With a full disk, a rejected request cannot be distinguished from a waiting one.
        plan.linearizable_reads = rng.chance(20) && !plan.may_refuse_writes();
        plan.stop_in_order(&mut SimRng::new(seed ^ 0x5709));
        // Observers trust their relay, so a faulty observer must not be one.
        plan.relays &= !plan
            .faults
            .iter()
            .any(|(_, fault)| matches!(fault, Fault::Lie { .. }));
        // A restore ends local sessions without a transaction that the checker could see.
        plan.local_sessions = SimRng::new(seed ^ 0x11ac).chance(20)
            && plan.servers() > 1
            && plan.focus != WorkloadFocus::Restores;
        plan.roll_slow_network(&mut SimRng::new(seed ^ 0x510e));

        // The previous release finds no flipped bit.
        if plan.edited_list().is_none()
            && !plan.has_sustained_slowness()
            && plan.story != Some(Story::FlippedBits)
        {
            plan.roll_upgrades(&mut SimRng::new(seed ^ 0x0b5e));
        }
        // The checker learns of a local session from the response, which no client would receive.
        plan.local_sessions &= plan.voters > 1 && !plan.half_open;

        // A server whose log is under repair reports no position, so the others might wait for it
        // forever.
        plan.rollback_protection |= SimRng::new(seed ^ 0x9a7a).chance(10)
            && !plan.faults.iter().any(|(_, fault)| fault.damages());
        plan.roll_shortages(&mut SimRng::new(seed ^ 0x5407));
        plan.roll_limits(&mut SimRng::new(seed ^ 0x1171));

        let mut scrub_rng = SimRng::new(seed ^ 0x5c2b);
        plan.scrubs |= scrub_rng.chance(30);
        if plan.scrubs && plan.focus == WorkloadFocus::Everything && scrub_rng.chance(30) {
            plan.focus = WorkloadFocus::LargeTree;
        }

        // Consumers would see the quota's usage, which changes without a transaction.
        let is_plain = plan.focus == WorkloadFocus::Everything
            && plan.consumers == 0
            && !plan.has_sustained_slowness();
        let reverts = plan.story == Some(Story::UncommittedWrites);
        let quota_percent = if reverts { 40 } else { 12 };
        plan.quota = is_plain && SimRng::new(seed ^ 0x9074).chance(quota_percent);
        // The visitor compares with the commits, which do not include the state that `recover`
        // writes.
        let is_replicated = plan.voters > 1 && plan.story != Some(Story::LostMajority);
        plan.read_only = is_plain && is_replicated && SimRng::new(seed ^ 0x4ead).chance(12);

        // These scenarios forbid or time a change of leader.
        plan.priorities = seed % 16 == PRIORITY_SEEDS
            && plan.voters > 1
            && !plan.has_sustained_slowness()
            && plan.story != Some(Story::Flapping);

        plan.roll_contention(&mut SimRng::new(seed ^ 0xc4ed));

        plan
    }

    /// Gives some runs small budgets, and a few of those many shards that compete for them.
    fn roll_contention(&mut self, rng: &mut SimRng) {
        // These scenarios time the commits, or place their clients.
        if self.has_sustained_slowness() || self.story == Some(Story::LongOutage) {
            return;
        }
        let has_many_shards = self.seed % 16 == MANY_SHARDS_SEEDS;
        self.small_budgets = has_many_shards || rng.chance(15);
        if has_many_shards {
            self.shards = if rng.chance(25) { 64 } else { 16 };
            self.clients = self.clients.max(8);
            // Idle shards tick too.
            self.events_max *= 2;
        }
    }

    /// Returns the data format that the ensemble reaches once every server is upgraded.
    pub(crate) fn newest_version(&self) -> u16 {
        if self.keeper_mode {
            data_format::KEEPER_CVERSION
        } else {
            data_format::DEFAULT
        }
    }

    pub fn servers(&self) -> u16 {
        self.voters + self.observers + self.spares
    }

    /// Returns the server list that an operator rolls out during the run.
    pub(crate) fn edited_list(&self) -> Option<SimServerList> {
        self.faults.iter().find_map(|(_, fault)| {
            if let Fault::EditList { list, .. } = fault {
                Some(*list)
            } else {
                None
            }
        })
    }

    /// Whether `server` is a spare machine that starts with the id of another, because `list` does
    /// not name it.
    pub(crate) fn is_duplicate(&self, server: u16, list: SimServerList) -> bool {
        server > self.voters + self.observers && !list.has(server)
    }

    /// Whether a server may lack the disk space or memory for a write.
    pub(crate) fn may_refuse_writes(&self) -> bool {
        let is_shortage = |(_, fault): &(u64, Fault)| {
            matches!(
                fault,
                Fault::DiskFull { .. } | Fault::Shortage { .. } | Fault::ReserveInUse { .. }
            )
        };
        self.limited_server.is_some() || self.faults.iter().any(is_shortage)
    }

    /// Returns the leader priority of `server`, if the run has priorities.
    pub(crate) fn priority(&self, server: u16) -> Option<u32> {
        self.priorities
            .then(|| SimRng::new(self.seed ^ 0x9410 ^ u64::from(server) << 32).below(4) as u32)
    }

    fn roll_faults(&mut self, rng: &mut SimRng) {
        let every_ms = *rng.pick(&[30, 100, 300, 1000]);
        let kinds: Vec<usize> = (0..KINDS).filter(|_| rng.chance(50)).collect();
        let mut at_ms = 100 + rng.below(600) as u64;
        while at_ms < self.duration_ms && !kinds.is_empty() {
            let kind = *rng.pick(&kinds);
            let fault = self.roll_fault(kind, rng);
            if !fault.damages() || self.voters > 2 {
                self.faults.push((at_ms, fault));
            }
            at_ms += 1 + rng.below(2 * every_ms) as u64;
        }
    }

    /// Turns some kills into graceful stops.
    fn stop_in_order(&mut self, rng: &mut SimRng) {
        for (_, fault) in &mut self.faults {
            if let Fault::Kill { server, down_ms } = *fault
                && rng.chance(30)
            {
                *fault = Fault::Stop { server, down_ms };
            }
        }
    }

    /// Turns some full disks into shortages, under which overwrites fail too, and gives others a
    /// reserve.
    fn roll_shortages(&mut self, rng: &mut SimRng) {
        for (_, fault) in &mut self.faults {
            if let Fault::DiskFull { server, for_ms } = *fault {
                match rng.below(100) {
                    0..40 => *fault = Fault::Shortage { server, for_ms },
                    40..60 => *fault = Fault::ReserveInUse { server, for_ms },
                    _ => {}
                }
            }
        }
    }

    /// Limits the memory for trees or clients, or the log between snapshots, in some runs.
    fn roll_limits(&mut self, rng: &mut SimRng) {
        // That scenario times the commits, which paced writes and snapshots would delay.
        if self.has_sustained_slowness() {
            return;
        }

        self.tree_room_bytes = rng.chance(15).then(|| *rng.pick(&[0, 16 << 10, 256 << 10]));
        self.log_bytes_max = rng.chance(15).then(|| *rng.pick(&[4 << 10, 32 << 10]));
        self.client_room_bytes = rng.chance(12).then(|| *rng.pick(&[0, 2 << 10, 16 << 10]));
    }

    /// Adds a rolling upgrade to some runs.
    fn roll_upgrades(&mut self, rng: &mut SimRng) {
        self.upgrades = rng.chance(15);
        if self.upgrades {
            for server in 1..=self.servers() {
                let at_ms = rng.below(self.duration_ms as usize) as u64;
                let down_ms = *rng.pick(&[1, 50, 400]);
                self.faults
                    .push((at_ms, Fault::Upgrade { server, down_ms }));
            }
            self.faults.sort_by_key(|(at_ms, _)| *at_ms);
        }
    }

    /// Returns a random server id, or 0 for the leader.
    fn roll_server(&self, rng: &mut SimRng) -> u16 {
        if rng.chance(20) {
            0
        } else {
            1 + rng.below(usize::from(self.servers())) as u16
        }
    }

    fn roll_fault(&self, kind: usize, rng: &mut SimRng) -> Fault {
        let server = self.roll_server(rng);
        let other = self.roll_server(rng);
        let voter = 1 + rng.below(usize::from(self.voters)) as u16;
        let down_ms = *rng.pick(&[1, 20, 100, 400, 1500]);
        let for_ms = *rng.pick(&[10, 60, 150, 400, 1200]);
        let pick = rng.roll() as u32;
        match kind {
            0 => Fault::Kill { server, down_ms },
            1 => Fault::PowerCut { server, down_ms },
            2 => Fault::Blackout { down_ms },
            3 if pick.is_multiple_of(2) => Fault::Pause { server, for_ms },
            3 => Fault::PauseThread {
                server,
                shard: rng.below(self.shards + 1).checked_sub(1),
                for_ms,
            },
            4 => Fault::Reset {
                a: server,
                b: other,
            },
            5 => Fault::Cut {
                from: server,
                to: other,
                for_ms,
            },
            6 => Fault::Isolate { server, for_ms },
            7 => Fault::SlowDisk {
                server,
                factor: *rng.pick(&[10, 100, 1000]),
                for_ms,
            },
            8 => Fault::DiskError {
                server,
                job: rng.chance(30),
            },
            9 if rng.chance(60) => Fault::Replace {
                server: voter,
                down_ms,
            },
            9 if rng.chance(20) => Fault::Wipe {
                server: voter,
                down_ms,
            },
            10 => Fault::Mute { server, for_ms },
            11 => Fault::Deafen { server, for_ms },
            12 if rng.chance(30) => Fault::Usurp { for_ms: 3 * for_ms },
            13 if rng.chance(60) => Fault::DiskFull {
                server,
                for_ms: 2 * for_ms,
            },
            14 if rng.chance(20) => Fault::Rot {
                server: voter,
                pick,
            },
            15 if rng.chance(20) => Fault::Misdirect {
                server: voter,
                pick,
            },
            16 => Fault::Interrupt { for_ms: 2 * for_ms },
            17 => Fault::ClockStep {
                server,
                by_ms: *rng.pick(&[-3_600_000, -500, -3, 3, 500, 3_600_000]),
            },
            18 => Fault::BadStart {
                server,
                down_ms,
                read: rng.below(60) as u64,
            },
            19 if self.observers > 0 => Fault::Lie {
                server: self.servers(),
                for_ms: 2 * for_ms,
            },
            _ => Fault::Client {
                client: rng.below(self.clients),
            },
        }
    }
}

impl Fault {
    /// Whether this fault permanently corrupts or replaces a disk.
    pub(crate) fn damages(&self) -> bool {
        use Fault::{
            LoseLog, Misdirect, PutBack, Replace, RestoreVolumes, RollBack, Rot, RotSnapshot, Wipe,
        };
        let rots = matches!(
            self,
            Rot { .. } | RotSnapshot { .. } | Misdirect { .. } | LoseLog { .. }
        );
        rots || matches!(
            self,
            PutBack { .. } | RollBack { .. } | RestoreVolumes { .. } | Wipe { .. } | Replace { .. }
        )
    }
}

impl fmt::Display for RunPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = toml::to_string(self).map_err(|_| fmt::Error)?;
        let options: Vec<&str> = text
            .lines()
            .take_while(|line| !line.starts_with("faults"))
            .collect();
        writeln!(f, "{}", options.join(", "))?;

        self.faults
            .iter()
            .enumerate()
            .try_for_each(|(n, (at_ms, fault))| writeln!(f, "{n:>4} {at_ms:>7} ms {fault:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_always_generates_the_same_plan() {
        assert_eq!(RunPlan::of_seed(7), RunPlan::of_seed(7));
        let damaged = |plan: &RunPlan| plan.faults.iter().filter(|(_, f)| f.damages()).count();
        let plans: Vec<RunPlan> = (0..300).map(RunPlan::of_seed).collect();
        assert!(
            plans
                .iter()
                .all(|plan| damaged(plan) == 0 || plan.servers() > 2)
                && plans.iter().any(|plan| damaged(plan) > 3)
        );
        assert!(plans.iter().any(|plan| plan.faults.len() > 20));
        assert!(
            plans
                .iter()
                .all(|plan| plan.faults.is_sorted_by_key(|(at_ms, _)| *at_ms))
        );
    }

    #[test]
    fn keepers_mode_meets_upgrades_restores_and_replaced_disks() {
        let plans: Vec<RunPlan> = (0..2000)
            .map(RunPlan::of_seed)
            .filter(|plan| plan.keeper_mode)
            .collect();
        let replaces_a_disk = |plan: &RunPlan| {
            plan.faults
                .iter()
                .any(|(_, fault)| matches!(fault, Fault::Replace { .. }))
        };
        assert!(plans.iter().any(|plan| plan.upgrades));
        assert!(
            plans
                .iter()
                .any(|plan| plan.focus == WorkloadFocus::Restores)
        );
        assert!(plans.iter().any(replaces_a_disk));
    }

    #[test]
    fn a_plan_round_trips_through_toml() {
        for plan in (0..50).chain([u64::MAX]).map(RunPlan::of_seed) {
            let text = toml::to_string(&plan).unwrap();
            assert_eq!(toml::from_str::<RunPlan>(&text).unwrap(), plan);
        }
    }
}
