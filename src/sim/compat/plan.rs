//! The released plan types, which cannot grow. [`super::convert`] maps them to the simulator's own.

use crate::plan::{Fault, FlipSite, RunPlan, WorkloadFocus};
use crate::regressions::{self, RegressionFileError, SavedPlan};
use crate::server_list::SimServerList;
use crate::world::{SimReport, run_plan};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;

/// An injected fault. Servers are numbered from 1; 0 means the current leader. Times are in ms.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SimFault {
    /// The process is killed. Writes that were not synced survive in the page cache.
    Kill { server: u16, down_ms: u64 },
    /// SIGTERM: the process responds to requests in flight, closes its client connections and
    /// exits.
    Stop { server: u16, down_ms: u64 },
    /// Stops the server and restarts it as the newest release. Until then it supports only the
    /// oldest version. With a time of 0, the newest release instead stands in for Keeper for the
    /// whole run.
    Upgrade { server: u16, down_ms: u64 },
    /// The machine loses power. Writes that were not synced may be lost in whole or in part.
    PowerCut { server: u16, down_ms: u64 },
    /// All machines lose power at once.
    Blackout { down_ms: u64 },
    /// The process is suspended; its disk and network continue.
    Pause { server: u16, for_ms: u64 },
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
    /// process must not exit. With a duration of 0, the server instead has a low limit on its tree
    /// for the whole run.
    Shortage { server: u16, for_ms: u64 },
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
    /// With a step of 0, the servers instead have leader priorities for the whole run.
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

impl SimFault {
    /// Whether this fault permanently corrupts or replaces a disk.
    pub fn damages(&self) -> bool {
        Fault::from_released(*self).damages()
    }
}

/// A fault scenario.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Scenario {
    PingPong,
    ReplacedDisk,
    DiskByDisk,
    RotEverywhere,
    DeposedLeader,
    LeftBehind,
    Flapping,
    SlowLeader,
    SlowFollower,
    LastingSlowness,
    OldCopy,
    EditedList,
    UnwitnessedRollback,
    VolumeSnapshots,
    PoisonedRequest,
    LostMajority,
    FlippedBits,
}

pub const STORIES: [Scenario; 17] = [
    Scenario::PingPong,
    Scenario::ReplacedDisk,
    Scenario::DiskByDisk,
    Scenario::RotEverywhere,
    Scenario::DeposedLeader,
    Scenario::LeftBehind,
    Scenario::Flapping,
    Scenario::SlowLeader,
    Scenario::SlowFollower,
    Scenario::LastingSlowness,
    Scenario::OldCopy,
    Scenario::EditedList,
    Scenario::UnwitnessedRollback,
    Scenario::VolumeSnapshots,
    Scenario::PoisonedRequest,
    Scenario::LostMajority,
    Scenario::FlippedBits,
];

/// The parameters and faults of one run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SimPlan {
    pub seed: u64,
    /// The scenario that generated the faults, if any.
    pub story: Option<Scenario>,
    pub voters: u16,
    pub observers: u16,
    pub shards: usize,
    pub clients: usize,
    /// Readers of past changes: one watcher that relies on replay, and consumers of the change
    /// feed.
    #[serde(default)]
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
    #[serde(default)]
    pub small_writes: bool,
    /// Lowers thresholds so that small removals and short lists run on background threads and all
    /// watch events go through the backlog.
    #[serde(default)]
    pub offloads: bool,
    /// Every read waits for a leadership check.
    #[serde(default)]
    pub linearizable_reads: bool,
    /// New sessions are local until they create an ephemeral node.
    #[serde(default)]
    pub local_sessions: bool,
    /// Followers and observers relay to observers.
    #[serde(default)]
    pub relays: bool,
    /// An operator repeatedly reconfigures the ensemble.
    #[serde(default)]
    pub reconfigures: bool,
    /// An operator has declared the ensemble new, and one voter starts later than the others.
    #[serde(default)]
    pub founded: bool,
    /// All servers start on the previous release and are upgraded one by one.
    #[serde(default)]
    pub upgrades: bool,
    /// Machines beyond the first server list, which an edited list may start.
    #[serde(default)]
    pub spares: u16,
    /// Each server's own line has the host `0.0.0.0`.
    #[serde(default)]
    pub wildcards: bool,
    /// `replication.rollback_protection`.
    #[serde(default)]
    pub rollback_protection: bool,
    /// Servers scrub their trees and compare digests.
    #[serde(default)]
    pub scrubs: bool,
    /// One subtree has a hard quota.
    #[serde(default)]
    pub quota: bool,
    /// `replication.read_only_mode`.
    #[serde(default)]
    pub read_only: bool,
    /// Some servers use the apply stage or a group-commit window.
    #[serde(default)]
    pub tunes: bool,
    /// The faults with their injection times in ms, in order.
    pub faults: Vec<(u64, SimFault)>,
}

impl SimPlan {
    /// Derives the plan of a seed, without the options and faults that this type cannot express.
    pub fn of_seed(seed: u64) -> SimPlan {
        RunPlan::of_seed(seed).to_released()
    }

    pub fn servers(&self) -> u16 {
        self.voters + self.observers + self.spares
    }
}

impl fmt::Display for SimPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        RunPlan::from_released(self).fmt(f)
    }
}

/// Runs a plan to completion. Panics at the first violation.
pub fn run(plan: SimPlan) -> SimReport {
    run_plan(RunPlan::from_released(&plan))
}

/// The contents of a regression file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Regression {
    /// Description of the bug.
    pub what: String,
    /// The mutant that the plan detects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mutant: Option<String>,
    pub plan: SimPlan,
}

impl Regression {
    /// Reads a file, without the options and faults that [`SimPlan`] cannot express.
    pub fn read(path: &Path) -> Result<Regression, RegressionFileError> {
        let SavedPlan { what, mutant, plan } = regressions::read_toml(path)?;
        let plan = plan.to_released();
        Ok(Regression { what, mutant, plan })
    }

    pub fn write(&self, path: &Path) -> Result<(), RegressionFileError> {
        regressions::write_toml(path, self)
    }
}

/// Reads all regression files in `directory`, sorted by name.
pub fn all(directory: &Path) -> Result<Vec<(String, Regression)>, RegressionFileError> {
    regressions::read_each(directory, Regression::read)
}
