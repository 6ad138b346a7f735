//! Plans with limited bandwidth, long round trips, slow disks and large values. In
//! [`Story::LastingSlowness`] they last for the whole run, and the ensemble must work meanwhile
//! (`world::slowness`).

use crate::plan::{Fault, RunPlan, WorkloadFocus};
use crate::scenario::Story;
use falconer_wire::limits::FRAME_BYTES_MAX;
use falconer_wire::random::SimRng;

/// The slowdown of a disk whose writes take 500 ms on average.
const HALF_SECOND_FSYNC: u64 = 2800;
/// Longer than any run.
const LASTING_MS: u64 = 3_600_000;

/// Makes `plan` a run with default timeouts in which one kind of slowness lasts.
pub(crate) fn lasting_slowness(plan: &mut RunPlan, rng: &mut SimRng) {
    plan.voters = *rng.pick(&[3, 3, 5]);
    plan.observers = 0;
    plan.reconfigures = false;
    plan.founded = false;
    plan.clients = 4;
    plan.focus = WorkloadFocus::Everything;
    plan.tight = false;
    plan.offloads = false;
    plan.relays = false;
    plan.election_timeout_ms = 300;
    plan.counter_max = u32::MAX >> 1;
    plan.snapshot_txns = 100_000;
    plan.duration_ms = 30_000;
    plan.events_max = 300_000;
    let network = |kbit_per_s, round_trip_ms| Fault::SlowNetwork {
        kbit_per_s,
        round_trip_ms,
        for_ms: LASTING_MS,
    };
    let slow_disks = |factor, servers: std::ops::RangeInclusive<u16>| {
        servers.map(move |server| {
            (
                0,
                Fault::SlowDisk {
                    server,
                    factor,
                    for_ms: LASTING_MS,
                },
            )
        })
    };
    let large_write = |client| Fault::LargeWrite {
        client,
        frame_bytes: FRAME_BYTES_MAX,
    };
    let leader_crash = (
        12_000 + rng.below(2000) as u64,
        Fault::Kill {
            server: 0,
            down_ms: 2000,
        },
    );
    match rng.below(6) {
        0 => {
            plan.faults.push((
                0,
                network(*rng.pick(&[700, 700, 5000]), *rng.pick(&[1, 150])),
            ));
            plan.faults.push((3000, large_write(0)));
            plan.duration_ms = 35_000;
        }
        1 => plan.faults.extend([
            (0, network(5000, *rng.pick(&[150, 400, 800]))),
            leader_crash,
        ]),
        2 => {
            plan.faults
                .extend(slow_disks(HALF_SECOND_FSYNC, 1..=plan.voters));
            plan.faults.push((0, network(5000, *rng.pick(&[1, 150]))));
            if rng.chance(50) {
                plan.faults.push(leader_crash);
                // After the election, up to two servers catch up in turn, and each read of the
                // leader's log takes up to 6.5 s.
                plan.duration_ms = 50_000;
            }
        }
        // The server with the fast disk cannot measure how long its voters take.
        3 => plan
            .faults
            .extend(slow_disks(HALF_SECOND_FSYNC, 1..=plan.voters - 1)),
        // A server with dead clients catches up from nothing, through the large values of an
        // earlier epoch.
        4 => {
            plan.faults
                .extend((0..2).map(|client| (500, large_write(client))));
            plan.faults.extend([
                (2500, network(1000, 1)),
                (3000, Fault::LoseServerAndClients { server: 1 }),
            ]);
            plan.faults.push((
                1200,
                Fault::Kill {
                    server: 0,
                    down_ms: 1,
                },
            ));
            plan.clients = 8;
        }
        // Every subtree removal is validated and applied on a background thread that takes up to
        // 700 ms.
        _ => {
            plan.faults.extend(slow_disks(300, 1..=plan.voters));
            plan.offloads = true;
            plan.duration_ms = 15_000;
        }
    }
}

impl RunPlan {
    pub(crate) fn has_sustained_slowness(&self) -> bool {
        self.story == Some(Story::LastingSlowness)
    }

    /// Adds a period of limited bandwidth to some runs with random faults, and large values to some
    /// of those.
    pub(crate) fn roll_slow_network(&mut self, rng: &mut SimRng) {
        if self.story.is_some() || !rng.chance(25) {
            return;
        }
        let kbit_per_s = *rng.pick(&[300, 5000, 20_000]);
        let round_trip_ms = *rng.pick(&[1, 10, 50]);
        let at_ms = rng.below(self.duration_ms as usize / 2) as u64;
        self.faults.push((
            at_ms,
            Fault::SlowNetwork {
                kbit_per_s,
                round_trip_ms,
                for_ms: self.duration_ms / 2,
            },
        ));
        if !self.tight && rng.chance(30) {
            let frame_bytes = *rng.pick(&[100_000, 300_000, FRAME_BYTES_MAX]);
            self.faults.push((
                at_ms,
                Fault::LargeWrite {
                    client: rng.below(self.clients),
                    frame_bytes,
                },
            ));
            self.snapshot_txns = self.snapshot_txns.max(300);
        }
        self.faults.sort_by_key(|(at_ms, _)| *at_ms);
    }
}
