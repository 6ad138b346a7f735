//! The scenario in which a server is out of touch, or the ensemble has no leader, for longer than a
//! lease and most sessions.

use crate::plan::{Fault, RunPlan};
use falconer_wire::random::SimRng;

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
    let fault = match rng.below(13) {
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
        7 | 8 => return abandoned_handshakes(plan, from_ms, rng),
        9 => return slow_election(plan, from_ms),
        10 => return lost_quorum(plan, from_ms, for_ms),
        _ => return flapping_links(plan, server.max(1), from_ms, rng),
    };
    plan.schedule_fault(from_ms, fault);
}

/// Clients try a hung shard, give up and resume elsewhere. The shard then moves their sessions to
/// the dead connections, which a server that is cut off does not learn.
fn abandoned_handshakes(plan: &mut RunPlan, from_ms: u64, rng: &mut SimRng) {
    const HANG_MS: u64 = 3500;

    plan.shards = 2;
    plan.clients = 24;
    plan.half_open = true;
    plan.duration_ms = from_ms + HANG_MS + 5000;

    let hung = 1 + rng.below(usize::from(plan.servers())) as u16;
    let hang = Fault::PauseThread {
        server: hung,
        shard: Some(1),
        for_ms: HANG_MS,
    };
    plan.schedule_fault(from_ms, hang);
    for client in 0..plan.clients {
        plan.schedule_fault(from_ms, Fault::Client { client });
    }

    let partition = Fault::Isolate {
        server: hung % plan.servers() + 1,
        for_ms: 5000,
    };
    plan.schedule_fault(from_ms + HANG_MS - 50, partition);
}

/// The leader dies while server 1, which the next one needs, catches up over a slow link.
fn slow_election(plan: &mut RunPlan, from_ms: u64) {
    const LAG_MS: u64 = 3000;
    const SLOW_MS: u64 = 10_000;

    plan.leaderless_ms = Some(60_000);
    plan.duration_ms = from_ms + LAG_MS + SLOW_MS;

    let partition = Fault::Isolate {
        server: 1,
        for_ms: LAG_MS,
    };
    let slow_links = Fault::SlowNetwork {
        kbit_per_s: 100,
        round_trip_ms: 10,
        for_ms: SLOW_MS,
    };
    let crash = Fault::Kill {
        server: 0,
        down_ms: SLOW_MS,
    };
    plan.schedule_fault(from_ms, partition);
    plan.schedule_fault(from_ms + LAG_MS, slow_links);
    plan.schedule_fault(from_ms + LAG_MS, crash);
}

/// Server 1 is left alone, and stays open to clients for longer than its lease.
fn lost_quorum(plan: &mut RunPlan, from_ms: u64, down_ms: u64) {
    plan.leaderless_ms = Some(60_000);
    for server in 2..=plan.voters {
        plan.schedule_fault(from_ms, Fault::Kill { server, down_ms });
    }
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
