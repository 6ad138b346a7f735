//! The scenario in which a server is out of touch for longer than its lease and most sessions.

use crate::plan::{Fault, RunPlan};
use falconer_core::testing::random::SimRng;

pub(crate) fn long_outage(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.clients = 8;
    plan.consumers = 0;
    plan.election_timeout_ms = 300;
    plan.events_max = 400_000;
    // A membership change could make the faulty server indispensable.
    plan.reconfigures = false;
    plan.founded = false;

    let from_ms = 1500 + rng.below(2000) as u64;
    let for_ms = *rng.pick(&[4000, 8000, 12_000, 18_000]);
    plan.duration_ms = from_ms + for_ms;

    let server = rng.below(usize::from(plan.servers()) + 1) as u16;
    let fault = match rng.below(9) {
        0 => Fault::Isolate { server, for_ms },
        1 => Fault::Mute { server, for_ms },
        2 => Fault::Deafen { server, for_ms },
        3 => Fault::Pause { server, for_ms },
        4 => Fault::PauseThread {
            server,
            shard: None,
            for_ms,
        },
        5 | 6 => {
            plan.shards = 2;
            Fault::PauseThread {
                server,
                shard: Some(1),
                for_ms,
            }
        }
        _ => return flapping_links(plan, server.max(1), from_ms, rng),
    };
    plan.schedule_fault(from_ms, fault);
}

/// Each partition ends with a timeout of the links, which loses what they have buffered, or with a
/// restart.
fn flapping_links(plan: &mut RunPlan, server: u16, mut at_ms: u64, rng: &mut SimRng) {
    while at_ms < plan.duration_ms {
        let for_ms = *rng.pick(&[800, 800, 2000, 3500]);
        let partitions = [
            Fault::Isolate { server, for_ms },
            Fault::Mute { server, for_ms },
        ];
        plan.schedule_fault(at_ms, *rng.pick(&partitions));

        at_ms += for_ms - 1;
        for peer in (1..=plan.servers()).filter(|peer| *peer != server) {
            plan.schedule_fault(at_ms, Fault::Reset { a: server, b: peer });
        }
        if rng.chance(20) {
            plan.schedule_fault(at_ms, Fault::Kill { server, down_ms: 1 });
        }
        at_ms += *rng.pick(&[200, 200, 1000]);
    }
}
