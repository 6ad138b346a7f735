//! The scenario in which an operator stops a server while links are cut or disks are full.
//! `world::maintenance` checks the outcome.

use crate::plan::{Fault, RunPlan};
use crate::scenario::{Story, plain_ensemble};
use falconer_wire::random::SimRng;

/// The faults outlast the run.
const FOR_MS: u64 = 10_000;

pub(crate) fn maintenance(plan: &mut RunPlan, rng: &mut SimRng) {
    plain_ensemble(plan, *rng.pick(&[3, 3, 5]));
    plan.election_timeout_ms = 120;
    plan.duration_ms = 3500;
    plan.events_max = 200_000;
    for _ in 0..rng.below(usize::from(plan.voters)) {
        let [a, b] = [(); 2].map(|()| 1 + rng.below(usize::from(plan.voters)) as u16);
        if a == b {
            plan.schedule_fault(
                1500 + rng.below(290) as u64,
                Fault::DiskFull {
                    server: a,
                    for_ms: FOR_MS,
                },
            );
        } else {
            plan.schedule_fault(600, Fault::Reset { a, b });
            plan.schedule_fault(
                600,
                Fault::Cut {
                    from: a,
                    to: b,
                    for_ms: FOR_MS,
                },
            );
        }
    }
    let server = if rng.chance(60) {
        0
    } else {
        1 + rng.below(usize::from(plan.voters)) as u16
    };
    plan.schedule_fault(
        1800,
        Fault::Stop {
            server,
            down_ms: FOR_MS,
        },
    );
}

/// Whether `plan` is this scenario, without the faults that other features add.
pub(crate) fn is_maintenance(plan: &RunPlan) -> bool {
    let belongs = |(_, fault): &(u64, Fault)| {
        use Fault::{Cut, DiskFull, ReserveInUse, Reset, Stop};
        matches!(
            fault,
            Reset { .. }
                | Cut { for_ms: FOR_MS, .. }
                | DiskFull { for_ms: FOR_MS, .. }
                | ReserveInUse { for_ms: FOR_MS, .. }
                | Stop {
                    down_ms: FOR_MS,
                    ..
                }
        )
    };
    // A link that is cut without a reset looks intact until it times out.
    let is_noticed = |(_, fault): &(u64, Fault)| match *fault {
        Fault::Cut { from: a, to: b, .. } => plan
            .faults
            .iter()
            .any(|(_, fault)| *fault == Fault::Reset { a, b }),
        _ => true,
    };
    plan.story == Some(Story::Flapping)
        && plan
            .faults
            .iter()
            .all(|fault| belongs(fault) && is_noticed(fault))
}
