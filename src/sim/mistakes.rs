//! Scenarios in which an operator makes one mistake on one machine. The other servers must keep
//! their votes and their data, and keep committing (M1 to M3).

use crate::plan::{Fault, RunPlan};
use crate::scenario::{Story, plain_ensemble};
use crate::server_list::SimServerList;
use falconer_wire::random::SimRng;

pub(crate) fn one_mistake(plan: &mut RunPlan, rng: &mut SimRng) {
    plain_ensemble(plan, 3);
    plan.election_timeout_ms = *rng.pick(&[60, 120]);
    let at_ms = 600 + rng.below(300) as u64;
    let mistake = *rng.pick(&[
        wrong_file,
        wrong_file_during_growth,
        original_file_on_empty_disk,
        duplicate_id,
    ]);
    let end_ms = if plan.seed % 5 == 3 {
        low_limit(plan, rng, at_ms)
    } else {
        mistake(plan, rng, at_ms)
    };
    plan.duration_ms = end_ms + 1000;
}

/// Whether `plan` is one of these scenarios, on a fast network.
pub(crate) fn has_one_mistake(plan: &RunPlan) -> bool {
    let is_mistake = |(_, fault): &(u64, Fault)| match *fault {
        Fault::StaleConfig { .. } | Fault::Replace { .. } => true,
        Fault::EditList { server, list, .. } => plan.is_duplicate(server, list),
        _ => false,
    };
    let is_slow = |(_, fault): &(u64, Fault)| matches!(fault, Fault::SlowNetwork { .. });
    plan.story == Some(Story::EditedList)
        && (plan.limited_server.is_some() || plan.faults.iter().any(is_mistake))
        && !plan.faults.iter().any(is_slow)
}

fn voters(count: u16) -> SimServerList {
    SimServerList {
        voters: count,
        observers: 0,
        moved: 0,
    }
}

/// A voter restarts with its data and a list of only itself. Like the other mistakes, this returns
/// the time of its last fault.
fn wrong_file(plan: &mut RunPlan, rng: &mut SimRng, at_ms: u64) -> u64 {
    let server = 1 + rng.below(3) as u16;
    plan.schedule_fault(at_ms, Fault::StaleConfig { server });
    plan.schedule_fault(
        at_ms,
        Fault::Kill {
            server,
            down_ms: *rng.pick(&[1, 200]),
        },
    );
    plan.schedule_fault(
        at_ms + 400,
        Fault::Kill {
            server: 0,
            down_ms: 100,
        },
    );
    at_ms + 400
}

/// The ensemble grows to five while server 3, which tends to be elected, has a wrong file.
fn wrong_file_during_growth(plan: &mut RunPlan, rng: &mut SimRng, at_ms: u64) -> u64 {
    plan.spares = 2;
    plan.schedule_fault(at_ms, Fault::StaleConfig { server: 3 });
    for (server, step) in [3, 1, 2, 4, 5].into_iter().zip(0..) {
        plan.schedule_fault(
            at_ms + 300 * step,
            Fault::EditList {
                server,
                list: voters(5),
                down_ms: *rng.pick(&[1, 50]),
            },
        );
    }
    at_ms + 1200
}

/// One voter and two observers become three voters. Then the first loses its disk and the edit to
/// its file.
fn original_file_on_empty_disk(plan: &mut RunPlan, rng: &mut SimRng, at_ms: u64) -> u64 {
    plan.voters = 1;
    plan.observers = 2;
    for server in 1..=3 {
        plan.schedule_fault(
            at_ms,
            Fault::EditList {
                server,
                list: voters(3),
                down_ms: *rng.pick(&[1, 50]),
            },
        );
    }
    let list = SimServerList {
        voters: 1,
        observers: 2,
        moved: 0,
    };
    let lost_ms = at_ms + 1000;
    plan.schedule_fault(
        lost_ms,
        Fault::Replace {
            server: 1,
            down_ms: 20,
        },
    );
    plan.schedule_fault(
        lost_ms,
        Fault::EditList {
            server: 1,
            list,
            down_ms: 20,
        },
    );
    lost_ms
}

/// A fourth machine starts with the id of server 3. Once it has been rejected, servers restart and
/// links break.
fn duplicate_id(plan: &mut RunPlan, rng: &mut SimRng, at_ms: u64) -> u64 {
    plan.spares = 1;
    plan.schedule_fault(
        at_ms,
        Fault::EditList {
            server: 4,
            list: voters(3),
            down_ms: 1,
        },
    );
    for step in 0..4 {
        let server = 1 + rng.below(3) as u16;
        let down_ms = 1 + rng.below(300) as u64;
        let faults = [
            Fault::Kill { server, down_ms },
            Fault::Reset {
                a: 3,
                b: 1 + server % 2,
            },
        ];
        plan.schedule_fault(at_ms + 1200 + 300 * step, *rng.pick(&faults));
    }
    at_ms + 2100
}

/// A fourth server has too little memory for the tree and for its own snapshots. An operator keeps
/// removing and adding servers.
fn low_limit(plan: &mut RunPlan, rng: &mut SimRng, at_ms: u64) -> u64 {
    plan.observers = 1;
    plan.reconfigures = true;
    plan.tight = true;
    plan.snapshot_txns = 15;
    plan.limited_server = Some(4);
    plan.schedule_fault(
        at_ms,
        Fault::SlowDisk {
            server: 4,
            factor: *rng.pick(&[30, 100]),
            for_ms: 600,
        },
    );
    plan.schedule_fault(
        at_ms + 600,
        Fault::Kill {
            server: 4,
            down_ms: 300,
        },
    );
    at_ms + 600
}
