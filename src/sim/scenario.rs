//! Scenarios: timed sequences of faults for bugs that independent random faults rarely trigger.
//! Most seeds use one. Timings are randomised, so each scenario has many variants.

use crate::plan::{Fault, FlipSite, RunPlan, WorkloadFocus};
use crate::server_list::SimServerList;
use falconer_wire::random::SimRng;
use serde::{Deserialize, Serialize};

/// A fault scenario.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Story {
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
    LongOutage,
    UncommittedWrites,
}

impl Story {
    pub const ALL: &[Story] = &[
        Story::PingPong,
        Story::ReplacedDisk,
        Story::DiskByDisk,
        Story::RotEverywhere,
        Story::DeposedLeader,
        Story::LeftBehind,
        Story::Flapping,
        Story::SlowLeader,
        Story::SlowFollower,
        Story::LastingSlowness,
        Story::OldCopy,
        Story::EditedList,
        Story::UnwitnessedRollback,
        Story::VolumeSnapshots,
        Story::PoisonedRequest,
        Story::LostMajority,
        Story::FlippedBits,
        Story::LongOutage,
        Story::UncommittedWrites,
    ];

    /// Picks a scenario, or `None` for independent random faults.
    pub(crate) fn roll(seed: u64, rng: &mut SimRng) -> Option<Story> {
        use Story::*;
        // Scenarios with a narrower timing window are picked more often.
        let often = [
            PingPong,
            PingPong,
            ReplacedDisk,
            ReplacedDisk,
            DeposedLeader,
            DeposedLeader,
            DeposedLeader,
        ];
        let others = [
            LeftBehind,
            LeftBehind,
            DiskByDisk,
            DiskByDisk,
            RotEverywhere,
            Flapping,
            SlowLeader,
            SlowFollower,
            OldCopy,
        ];
        let scenario = rng.chance(60).then(|| {
            if rng.chance(64) {
                *rng.pick(&often)
            } else {
                *rng.pick(&others)
            }
        });

        let mut operator = SimRng::new(seed ^ 0x09e7);
        let procedures = [
            EditedList,
            EditedList,
            EditedList,
            EditedList,
            UnwitnessedRollback,
            VolumeSnapshots,
            PoisonedRequest,
        ];
        let flips = SimRng::new(seed ^ 0xf11b).chance(5).then_some(FlippedBits);
        let slow = SimRng::new(seed ^ 0x5107)
            .chance(4)
            .then_some(LastingSlowness);
        let reverts = SimRng::new(seed ^ 0x2e7e)
            .chance(7)
            .then_some(UncommittedWrites);
        operator
            .chance(12)
            .then(|| *operator.pick(&procedures))
            .or(slow)
            .or(flips)
            .or(SimRng::new(seed ^ 0x1ea5).chance(6).then_some(LongOutage))
            .or(reverts)
            .or(scenario)
            .or(operator.chance(6).then_some(LostMajority))
    }

    /// Adds the scenario's faults to `plan` and adjusts its parameters.
    pub(crate) fn apply_to(self, plan: &mut RunPlan, rng: &mut SimRng) {
        let mut variant = SimRng::new(plan.seed ^ 0x7e71);
        match self {
            Story::PingPong => ping_pong(plan, rng),
            Story::ReplacedDisk => match variant.below(10) {
                0..3 => retired_disk(plan, rng),
                3 => stale_config(plan, rng),
                _ => replaced_disk(plan, rng),
            },
            Story::DiskByDisk => disk_by_disk(plan, rng),
            Story::RotEverywhere => rot_everywhere(plan, rng),
            Story::DeposedLeader => deposed_leader(plan, rng),
            Story::LeftBehind => left_behind(plan, rng),
            Story::Flapping if variant.chance(40) => {
                crate::maintenance::maintenance(plan, &mut variant)
            }
            Story::Flapping => flapping(plan, rng),
            Story::SlowLeader => slow_leader(plan, rng),
            Story::SlowFollower => slow_follower(plan, rng),
            Story::LastingSlowness => crate::slowness::lasting_slowness(plan, rng),
            Story::OldCopy => old_copy(plan, rng),
            Story::EditedList if variant.chance(40) => {
                crate::mistakes::one_mistake(plan, &mut variant)
            }
            Story::EditedList => edited_list(plan, rng, variant.chance(50)),
            Story::UnwitnessedRollback => unwitnessed_rollback(plan, rng),
            Story::VolumeSnapshots => volume_snapshots(plan, rng),
            Story::PoisonedRequest => poisoned_request(plan, rng),
            Story::LostMajority => lost_majority(plan, rng),
            Story::FlippedBits => flipped_bits(plan, rng),
            Story::LongOutage => crate::outage::long_outage(plan, rng),
            Story::UncommittedWrites => uncommitted_writes(plan, rng),
        }
    }
}

/// Returns a random duration between `percent` and twice `percent` of `ms`.
fn about(rng: &mut SimRng, ms: u64, percent: u64) -> u64 {
    let least = ms * percent / 100;
    least + rng.below(least as usize + 1) as u64
}

fn voter(plan: &RunPlan, rng: &mut SimRng) -> u16 {
    1 + rng.below(usize::from(plan.voters)) as u16
}

/// Returns a random voter that is not in `but`.
fn another(plan: &RunPlan, rng: &mut SimRng, but: &[u16]) -> u16 {
    let others: Vec<u16> = (1..=plan.voters)
        .filter(|server| !but.contains(server))
        .collect();
    *rng.pick(&others)
}

impl RunPlan {
    pub(crate) fn schedule_fault(&mut self, at_ms: u64, fault: Fault) {
        self.faults.push((at_ms, fault));
    }
}

/// Short-lived leaders on disks of different speeds, so that each new leader meets batches that its
/// predecessor left on a minority.
fn ping_pong(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.voters = 3;
    plan.election_timeout_ms = *rng.pick(&[60, 60, 120]);
    plan.duration_ms = 3000 + rng.below(3000) as u64;
    plan.schedule_fault(
        300 + rng.below(300) as u64,
        Fault::Usurp {
            for_ms: plan.duration_ms,
        },
    );
    let mut at_ms = 300;
    while at_ms < plan.duration_ms {
        let server = voter(plan, rng);
        let for_ms = 100 + rng.below(600) as u64;
        plan.schedule_fault(
            at_ms,
            Fault::SlowDisk {
                server,
                factor: *rng.pick(&[5, 20, 60]),
                for_ms,
            },
        );
        at_ms += rng.below(400) as u64 + 50;
    }
}

/// One leader after the other executes writes that it cannot send, and must revert them. Its clients
/// and followers keep sending requests meanwhile.
fn uncommitted_writes(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.voters = 3;
    plan.clients = 5 + rng.below(4);
    plan.election_timeout_ms = 60;
    plan.keeper_mode |= rng.chance(30);
    plan.duration_ms = 3000 + rng.below(2000) as u64;

    let mut at_ms = 400;
    while at_ms < plan.duration_ms {
        let for_ms = about(rng, plan.election_timeout_ms, 150);
        plan.schedule_fault(at_ms, Fault::Mute { server: 0, for_ms });
        // Its client then resumes a session, or opens another.
        let client = rng.below(plan.clients);
        plan.schedule_fault(at_ms - rng.below(10) as u64, Fault::Client { client });
        at_ms += for_ms + about(rng, plan.election_timeout_ms, 100);
    }
}

/// A disk is replaced while another voter lags; then the only up-to-date voter is down for a while.
fn replaced_disk(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.voters = 3;
    plan.clients = plan.clients.max(3);
    plan.election_timeout_ms = 300;
    plan.snapshot_txns = *rng.pick(&[60, 100_000, 100_000]);
    // Among equal logs the highest id is elected first.
    let knows = if rng.chance(80) { 3 } else { voter(plan, rng) };
    let lags = another(plan, rng, &[knows]);
    let replaced = another(plan, rng, &[knows, lags]);
    let lags_ms = 700 + rng.below(600) as u64;
    let wiped_ms = lags_ms + 330 + rng.below(300) as u64;
    // By then the server with the new disk has joined, but is still catching up.
    let gone_ms = wiped_ms + 100 + rng.below(300) as u64;
    plan.schedule_fault(
        lags_ms,
        Fault::Isolate {
            server: lags,
            for_ms: gone_ms - lags_ms - 3,
        },
    );
    plan.schedule_fault(
        wiped_ms,
        Fault::Wipe {
            server: replaced,
            down_ms: 1,
        },
    );
    plan.schedule_fault(
        wiped_ms + 2,
        Fault::SlowDisk {
            server: replaced,
            factor: *rng.pick(&[10, 30, 80]),
            for_ms: 2500,
        },
    );
    plan.schedule_fault(
        gone_ms,
        Fault::Isolate {
            server: knows,
            for_ms: 1500 + rng.below(1000) as u64,
        },
    );
    plan.duration_ms = gone_ms + 2500;
}

/// A voter boots on an empty disk and is readmitted. Later its old disk returns. In most runs the
/// only other running voter has lost power in between and missed the latest writes, and the voter
/// that has them is unreachable.
fn retired_disk(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.voters = 3;
    plan.observers = 0;
    plan.reconfigures = false;
    plan.founded = false;
    plan.clients = plan.clients.max(3);
    plan.election_timeout_ms = *rng.pick(&[60, 120]);
    let knows = if rng.chance(80) { 3 } else { voter(plan, rng) };
    let lags = another(plan, rng, &[knows]);
    let retired = another(plan, rng, &[knows, lags]);
    let wiped_ms = 500 + rng.below(300) as u64;
    plan.schedule_fault(wiped_ms, Fault::Copy { server: retired });
    plan.schedule_fault(
        wiped_ms,
        Fault::Wipe {
            server: retired,
            down_ms: 1,
        },
    );
    let lags_ms = wiped_ms + 30 + rng.below(400) as u64;
    let back_ms = lags_ms + 100 + rng.below(300) as u64;
    plan.schedule_fault(
        back_ms,
        Fault::PutBack {
            server: retired,
            down_ms: 1,
        },
    );
    if rng.chance(80) {
        plan.schedule_fault(
            lags_ms,
            Fault::PowerCut {
                server: lags,
                down_ms: back_ms - lags_ms,
            },
        );
        plan.schedule_fault(
            back_ms,
            Fault::Isolate {
                server: knows,
                for_ms: 800 + rng.below(500) as u64,
            },
        );
    }
    plan.duration_ms = back_ms + 2000;
}

/// A voter whose configuration lists only itself loses its disk. In half of the runs the other two
/// have no leader for a while, because one of them is down.
fn stale_config(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.voters = 3;
    plan.observers = 0;
    plan.reconfigures = false;
    plan.founded = false;
    plan.election_timeout_ms = *rng.pick(&[60, 120]);
    let stale = voter(plan, rng);
    let wiped_ms = 600 + rng.below(300) as u64;
    plan.schedule_fault(wiped_ms, Fault::StaleConfig { server: stale });
    plan.schedule_fault(
        wiped_ms,
        Fault::Wipe {
            server: stale,
            down_ms: *rng.pick(&[1, 200]),
        },
    );
    if rng.chance(50) {
        plan.schedule_fault(
            wiped_ms,
            Fault::PowerCut {
                server: another(plan, rng, &[stale]),
                down_ms: 1200,
            },
        );
    }
    plan.duration_ms = wiped_ms + 2000;
}

/// Disks are replaced in turn, each as soon as the others form a quorum, while servers (mostly
/// leaders) crash.
fn disk_by_disk(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.voters = *rng.pick(&[3, 3, 5]);
    plan.clients = plan.clients.max(3);
    plan.duration_ms = 5000 + rng.below(3000) as u64;
    plan.election_timeout_ms = *rng.pick(&[60, 120]);
    let every_ms = plan.duration_ms / (2 * u64::from(plan.voters) + 1);
    for turn in 0..2 * u64::from(plan.voters) {
        let server = 1 + (turn % u64::from(plan.voters)) as u16;
        let down_ms = *rng.pick(&[1, 20, 200]);
        plan.schedule_fault(500 + turn * every_ms, Fault::Replace { server, down_ms });
    }
    let mut at_ms = 600;
    while at_ms < plan.duration_ms && rng.chance(95) {
        let server = *rng.pick(&[0, 0, 1, 2, 3]);
        let down_ms = 1 + rng.below(300) as u64;
        let fault = match rng.below(4) {
            0 => Fault::Kill { server, down_ms },
            1 => Fault::PowerCut { server, down_ms },
            2 => Fault::Isolate {
                server,
                for_ms: down_ms,
            },
            _ => Fault::SlowDisk {
                server,
                factor: 50,
                for_ms: 3 * down_ms,
            },
        };
        plan.schedule_fault(at_ms, fault);
        at_ms += 50 + rng.below(900) as u64;
    }
}

/// All disks are corrupted before any server restarts. Ranges that a peer still has are repaired;
/// servers that lost files must not bootstrap a new ensemble.
fn rot_everywhere(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.voters = 3;
    plan.duration_ms = 2500;
    let files = rng.chance(30);
    for turn in 0..24 {
        let server = 1 + (turn % 3) as u16;
        let pick = rng.roll() as u32;
        plan.schedule_fault(
            1000 + turn * 10,
            if files {
                Fault::LoseLog { server, pick }
            } else {
                Fault::Rot { server, pick }
            },
        );
    }
    plan.schedule_fault(1400, Fault::Blackout { down_ms: 50 });
}

/// A deposed leader keeps leading for a while because messages are delayed. Clients on both sides
/// use the same registers.
fn deposed_leader(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.focus = WorkloadFocus::Registers;
    plan.clients = 3 + rng.below(3);
    plan.election_timeout_ms = *rng.pick(&[120, 120, 300]);
    let timeout_ms = plan.election_timeout_ms;
    let mut at_ms = 2 * timeout_ms + rng.below(100) as u64;
    while at_ms < plan.duration_ms {
        let late_ms = about(rng, timeout_ms, 45);
        let muted_ms = at_ms + rng.below(late_ms as usize / 2 + 1) as u64;
        let for_ms = about(rng, timeout_ms, 200);
        plan.schedule_fault(
            at_ms,
            Fault::Deafen {
                server: 0,
                for_ms: late_ms,
            },
        );
        plan.schedule_fault(muted_ms, Fault::Mute { server: 0, for_ms });
        plan.schedule_fault(
            at_ms + late_ms + 1 + rng.below(3) as u64,
            Fault::Deafen { server: 0, for_ms },
        );
        if rng.chance(30) {
            plan.schedule_fault(
                muted_ms,
                Fault::Pause {
                    server: 0,
                    for_ms: about(rng, timeout_ms, 60),
                },
            );
        }
        at_ms += for_ms + about(rng, timeout_ms, 80);
    }
}

/// A leader with uncommitted batches is partitioned until the others' logs no longer reach back to
/// it. Its snapshot transfer is then followed by a crash, or the snapshot is corrupt at the source.
fn left_behind(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.voters = 3;
    plan.snapshot_txns = 15;
    plan.clients = plan.clients.max(3);
    if rng.chance(60) {
        plan.schedule_fault(
            300,
            Fault::Interrupt {
                for_ms: plan.duration_ms,
            },
        );
    }
    let mut at_ms = 400 + rng.below(400) as u64;
    let mut rots = rng.chance(50);
    while at_ms < plan.duration_ms {
        let for_ms = 800 + rng.below(1000) as u64;
        let server = if rng.chance(70) { 0 } else { voter(plan, rng) };
        plan.schedule_fault(at_ms, Fault::Isolate { server, for_ms });
        at_ms += for_ms;
        if std::mem::take(&mut rots) {
            // The returning server is about to request this snapshot.
            plan.schedule_fault(
                at_ms - rng.below(20) as u64,
                Fault::RotSnapshot {
                    server: 0,
                    pick: rng.roll() as u32,
                },
            );
        }
        for _ in 0..rng.below(4) {
            at_ms += 30 + rng.below(150) as u64;
            let server = voter(plan, rng);
            let down_ms = 1 + rng.below(30) as u64;
            let dies = if rng.chance(50) {
                Fault::Kill { server, down_ms }
            } else {
                Fault::PowerCut { server, down_ms }
            };
            plan.schedule_fault(at_ms, dies);
        }
        at_ms += 100 + rng.below(400) as u64;
    }
}

/// The links between a voter and its leader flap, each direction independently, at about the
/// election timeout.
fn flapping(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.voters = 3;
    plan.election_timeout_ms = *rng.pick(&[60, 60, 120]);
    let flaps = voter(plan, rng);
    let timeout_ms = plan.election_timeout_ms;
    for towards in [true, false] {
        let mut at_ms = 400 + rng.below(100) as u64;
        while at_ms < plan.duration_ms {
            let for_ms = about(rng, timeout_ms, *rng.clone().pick(&[60, 120, 200]));
            let (from, to) = if towards { (flaps, 0) } else { (0, flaps) };
            plan.schedule_fault(at_ms, Fault::Cut { from, to, for_ms });
            at_ms += for_ms + *rng.pick(&[1, 2, 5, 12, 40]);
        }
    }
    if rng.chance(50) {
        plan.schedule_fault(
            800 + rng.below(1500) as u64,
            Fault::Isolate {
                server: 0,
                for_ms: about(rng, timeout_ms, 200),
            },
        );
    }
}

/// Only the leader's disk is slow or stalls.
fn slow_leader(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.clients = plan.clients.max(3);
    let mut at_ms = 500 + rng.below(300) as u64;
    while at_ms < plan.duration_ms {
        let for_ms = 100 + rng.below(1500) as u64;
        plan.schedule_fault(
            at_ms,
            Fault::SlowDisk {
                server: 0,
                factor: *rng.pick(&[20, 100, 1000, 5000]),
                for_ms,
            },
        );
        at_ms += for_ms + 100 + rng.below(600) as u64;
        if rng.chance(40) {
            let server = *rng.pick(&[0, 1, 2]);
            let down_ms = 1 + rng.below(200) as u64;
            plan.schedule_fault(
                at_ms - rng.below(300) as u64,
                Fault::PowerCut { server, down_ms },
            );
        }
    }
}

/// A voter's disk is slow until the others have recycled their logs, while many received batches
/// still wait for it.
fn slow_follower(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.voters = 3;
    plan.clients = 8;
    plan.tight = true;
    plan.small_writes = true;
    plan.election_timeout_ms = 300;
    plan.snapshot_txns = *rng.pick(&[150, 300]);
    plan.duration_ms = 5000 + rng.below(2000) as u64;
    plan.events_max = 100_000;
    let server = voter(plan, rng);
    plan.schedule_fault(
        600,
        Fault::SlowDisk {
            server,
            factor: *rng.pick(&[40, 60, 120]),
            for_ms: plan.duration_ms,
        },
    );
}

/// A voter's disk is rolled back while another voter lags, and the leader, which alone has the
/// acknowledged writes, is unreachable. In half of the runs all servers have lost power in between.
fn old_copy(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.voters = 3;
    plan.observers = 0;
    plan.reconfigures = false;
    plan.founded = false;
    plan.clients = plan.clients.max(3);
    plan.election_timeout_ms = 300;
    let knows = if rng.chance(80) { 3 } else { voter(plan, rng) };
    let lags = another(plan, rng, &[knows]);
    let old = another(plan, rng, &[knows, lags]);
    plan.schedule_fault(700 + rng.below(300) as u64, Fault::Copy { server: old });
    let slow_ms = 1300 + rng.below(300) as u64;
    plan.schedule_fault(
        slow_ms,
        Fault::SlowDisk {
            server: lags,
            factor: *rng.pick(&[300, 1000]),
            for_ms: 500,
        },
    );
    let gone_ms = slow_ms + 150 + rng.below(200) as u64;
    let back = if rng.chance(50) {
        Fault::PutBack {
            server: old,
            down_ms: 1,
        }
    } else {
        Fault::RollBack {
            server: old,
            down_ms: 1,
        }
    };
    plan.schedule_fault(gone_ms, back);
    plan.schedule_fault(
        gone_ms,
        Fault::Isolate {
            server: knows,
            for_ms: 1500 + rng.below(1000) as u64,
        },
    );
    plan.duration_ms = gone_ms + 3000;
}

/// Makes the plan one of `voters` servers with a fixed membership.
pub(crate) fn plain_ensemble(plan: &mut RunPlan, voters: u16) {
    plan.voters = voters;
    plan.observers = 0;
    plan.reconfigures = false;
    plan.founded = false;
    plan.clients = plan.clients.max(3);
}

/// An operator edits the server list and restarts the servers in a random order, while servers and
/// links fail.
fn edited_list(plan: &mut RunPlan, rng: &mut SimRng, drops_lines: bool) {
    let (before, voters, moved): (u16, u16, u16) = *rng.pick(&[
        (1, 3, 0),
        (3, 5, 0),
        (5, 3, 0),
        (3, 1, 0),
        (3, 3, 1),
        (3, 3, 3),
        (3, 5, 2),
    ]);
    plain_ensemble(plan, before);
    plan.spares = voters.saturating_sub(before);
    plan.wildcards = rng.chance(40);
    plan.election_timeout_ms = *rng.pick(&[60, 120]);
    // One file cannot remove voters, so the servers that lose their votes get the list too, as
    // observers or without their lines.
    let leaving = if voters == 1 { before - 1 } else { 0 };
    let observers = if drops_lines { 0 } else { leaving };
    let list = SimServerList {
        voters,
        observers,
        moved,
    };
    let mut waiting = Vec::from_iter(1..=voters + leaving);
    let mut at_ms = 600 + rng.below(300) as u64;
    while !waiting.is_empty() {
        let server = waiting.swap_remove(rng.below(waiting.len()));
        plan.schedule_fault(
            at_ms,
            Fault::EditList {
                server,
                list,
                down_ms: *rng.pick(&[1, 50, 300]),
            },
        );
        at_ms += *rng.pick(&[0, 30, 200, 500]);
    }
    plan.duration_ms = at_ms + 1000;
    for _ in 0..rng.below(6) {
        let server = rng.below(usize::from(plan.servers()) + 1) as u16;
        let for_ms = 1 + rng.below(300) as u64;
        let faults = [
            Fault::PowerCut {
                server,
                down_ms: for_ms,
            },
            Fault::Isolate { server, for_ms },
            Fault::Usurp { for_ms },
        ];
        plan.schedule_fault(600 + rng.below(at_ms as usize) as u64, *rng.pick(&faults));
    }
}

/// A voter's disk is rolled back while the only other voter with the latest writes is down. Only
/// rollback protection keeps them.
fn unwitnessed_rollback(plan: &mut RunPlan, rng: &mut SimRng) {
    plain_ensemble(plan, 3);
    plan.election_timeout_ms = *rng.pick(&[60, 120]);
    plan.rollback_protection = true;
    let away = voter(plan, rng);
    let old = another(plan, rng, &[away]);
    let away_ms = 600 + rng.below(200) as u64;
    let back_ms = 1200 + rng.below(300) as u64;
    plan.schedule_fault(
        away_ms,
        Fault::PowerCut {
            server: away,
            down_ms: back_ms - away_ms,
        },
    );
    plan.schedule_fault(away_ms + 1, Fault::Copy { server: old });
    plan.schedule_fault(
        back_ms,
        Fault::PowerCut {
            server: 6 - away - old,
            down_ms: 1000,
        },
    );
    plan.schedule_fault(
        back_ms,
        Fault::PutBack {
            server: old,
            down_ms: 1,
        },
    );
    plan.duration_ms = back_ms + 2000;
}

/// All servers start from volume snapshots that were taken at different times. The newest may
/// start long after the others, which rollback protection allows for three voters.
fn volume_snapshots(plan: &mut RunPlan, rng: &mut SimRng) {
    let down_ms = *rng.pick(&[1, 400, 1000]);
    plain_ensemble(plan, 3);
    plan.election_timeout_ms = 300;
    plan.rollback_protection = true;
    for server in 1..=plan.voters {
        plan.schedule_fault(700 + rng.below(600) as u64, Fault::Copy { server })
    }
    plan.schedule_fault(
        1300 + rng.below(400) as u64,
        Fault::RestoreVolumes { down_ms },
    );
    plan.duration_ms = 3500 + down_ms;
}

/// One request crashes every leader that receives it.
fn poisoned_request(plan: &mut RunPlan, rng: &mut SimRng) {
    plain_ensemble(plan, 5);
    plan.election_timeout_ms = 300;
    plan.duration_ms = 3500;
    plan.schedule_fault(800 + rng.below(500) as u64, Fault::Poison);
}

/// A majority is lost for good, and the ensemble is recovered from one server, which has often
/// missed writes and an election. Another server may return with its old data. Servers and links
/// fail while the ensemble grows again.
fn lost_majority(plan: &mut RunPlan, rng: &mut SimRng) {
    plain_ensemble(plan, *rng.pick(&[3, 3, 5]));
    plan.election_timeout_ms = *rng.pick(&[60, 120]);
    // Consumers and recipes cannot keep their guarantees when acknowledged writes are lost.
    plan.consumers = 0;
    if plan.focus == WorkloadFocus::Recipes {
        plan.focus = WorkloadFocus::Everything;
    }
    let survivor = voter(plan, rng);
    let away_ms = 400 + rng.below(200) as u64;
    let lost_ms = 1100 + rng.below(200) as u64;
    if rng.chance(60) {
        plan.schedule_fault(
            away_ms,
            Fault::Isolate {
                server: survivor,
                for_ms: lost_ms - away_ms,
            },
        );
        plan.schedule_fault(
            away_ms + 100,
            Fault::Kill {
                server: 0,
                down_ms: 1,
            },
        );
    }
    let old_server = rng.chance(50).then(|| another(plan, rng, &[survivor]));
    plan.schedule_fault(
        lost_ms,
        Fault::Recover {
            server: survivor,
            old_server,
            down_ms: 1,
        },
    );
    plan.schedule_fault(
        lost_ms + 300 + rng.below(700) as u64,
        Fault::QuarantineOldData,
    );
    for _ in 0..rng.below(5) {
        let server = rng.below(usize::from(plan.voters) + 1) as u16;
        let for_ms = 1 + rng.below(300) as u64;
        let faults = [
            Fault::PowerCut {
                server,
                down_ms: for_ms,
            },
            Fault::Isolate { server, for_ms },
        ];
        plan.schedule_fault(lost_ms + 2 + rng.below(400) as u64, *rng.pick(&faults));
    }
    plan.duration_ms = lost_ms + 1500;
}

/// Bits flip in memory: on one server, on two at once, or while another server is down.
fn flipped_bits(plan: &mut RunPlan, rng: &mut SimRng) {
    plain_ensemble(plan, *rng.pick(&[1, 2, 3, 3, 3, 5]));
    plan.focus = WorkloadFocus::LargeTree;
    plan.scrubs = true;
    plan.relays = false;
    plan.duration_ms = 2500;
    // A consumer of the root would read the corrupt node before a scrub finds it.
    plan.consumers = 0;
    let at_ms = 900 + rng.below(400) as u64;
    let server = if rng.chance(40) { 0 } else { voter(plan, rng) };
    let site = *rng.pick(&[FlipSite::Data, FlipSite::Stat, FlipSite::Name]);
    let flip = |server, site, rng: &mut SimRng| Fault::FlipBit {
        server,
        site,
        pick: rng.roll() as u32,
    };
    let variant = if plan.voters > 2 { rng.below(4) } else { 0 };
    plan.schedule_fault(
        at_ms,
        flip(
            server,
            if variant == 1 {
                FlipSite::Transaction
            } else {
                site
            },
            rng,
        ),
    );
    match variant {
        2 => plan.schedule_fault(
            at_ms,
            flip(another(plan, rng, &[server]), FlipSite::Data, rng),
        ),
        3 => plan.schedule_fault(
            at_ms - 200,
            Fault::PowerCut {
                server: another(plan, rng, &[server]),
                down_ms: 800,
            },
        ),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_starts_within_the_run() {
        for story in Story::ALL {
            for seed in 0..50 {
                let mut plan = RunPlan {
                    faults: Vec::new(),
                    voters: 3,
                    spares: 0,
                    ..RunPlan::of_seed(seed)
                };
                story.apply_to(&mut plan, &mut SimRng::new(seed));
                let servers = plan.servers();
                let first = plan.faults.iter().map(|(at_ms, _)| *at_ms).min();
                assert!(
                    first.is_some_and(|at_ms| at_ms < plan.duration_ms),
                    "{plan}"
                );
                assert!(servers <= 8, "{plan}");
            }
        }
    }
}
