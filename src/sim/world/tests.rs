//! Short simulator runs for `cargo test`.

use super::*;
use crate::plan::WorkloadFocus;
use crate::regressions::SavedPlan;
use falconer_zab::priority::LeadershipMove;
use std::path::Path;

/// Rare code paths that the test's plans must reach.
const RARE: &[&str] = &[
    "apply stage returns the tree",
    "apply stage used to catch up",
    "requests executed on the apply stage",
    "peer snapshot loaded while it arrived",
    "uncommitted writes reverted",
    "batch replicated before the leader logs it",
    "clients disconnected because the lease expired",
    "clients of a deposed leader wait for the next leader",
    "committed batch held for earlier responses",
    "connection closed for lack of memory",
    "corrupt log repaired",
    "disk quarantined for lost acknowledged writes",
    "edited server list proposed",
    "election started",
    "ensemble bootstrapped by a majority",
    "follower times out its leader",
    "leader renews its epoch",
    "leadership offered to a voter with a higher priority",
    "leadership transferred by a removed voter",
    "leadership transferred to a chosen successor",
    "learner served from the log on disk",
    "local session upgraded",
    "membership record appended",
    "observer leaves its relay",
    "observer replicates from a relay",
    "peer snapshot installed",
    "data format upgraded",
    "read error at startup",
    "request waits in a paused socket",
    "shard queues for write credit",
    "batch applied before the follower logs it",
    "batches applied while recovery scans the log",
    "request deferred behind a large transaction",
    "requests in flight abandoned",
    "requests in flight resubmitted to the next leader",
    "server with a new disk readmitted",
    "sync by diff",
    "sync by snapshot",
    "sync by truncation",
    "tree replaced",
];
/// Code paths that need more runs than the test has time for.
const RAREST: &[&str] = &[
    "log repair abandoned",
    "log write started as the last one completes",
    "committed batches held during a tree replacement",
    "corrupt files quarantined at startup",
    "corrupt server reloads its files",
    "corrupt server resynchronises",
    "ensemble stops after losing a quorum of disks",
    "executed requests of a lost leadership discarded",
    "multi executed again in a new batch",
    "multi executed again with its removals",
    "tree recalled to revert uncommitted writes",
    "follower reconnects after a stalled sync",
    "follower with a stalled log disconnects its clients",
    "lagging relay withdraws its offer",
    "leader steps down because its disk lags",
    "leadership transfer elected a different server",
    "leadership transferred because of a full disk",
    "learner disconnected for stalled acknowledgements",
    "learner needs a second snapshot",
    "log segment released for a snapshot",
    "local snapshot abandoned for a peer snapshot",
    "membership record truncated",
    "newest copy elected by all voters",
    "observer times out its relay",
    "peer snapshot preempts a tree replacement",
    "staged job discarded for a peer snapshot",
    "ping overtakes the write of a local session",
    "read-only client served",
    "responses withheld because the lease expired",
    "write exceeds a quota",
    "promoted observer recalled from its relay",
    "reconfiguration blocked by lost disks",
    "requests in flight abandoned because the same server leads again",
    "requests in flight withdrawn from the same leader",
    "requests in flight abandoned after two leader crashes",
    "restore refused for lack of memory",
    "server restarts to load a peer snapshot",
    "server exits after a corrupt read",
    "snapshot aborted for pinned versions",
    "writes paced for pinned versions",
    "snapshot found corrupt while sending",
    "snapshot of a corrupt tree discarded",
    "standalone history becomes an ensemble",
    "unlogged proposals discarded on loss of leadership",
];

#[test]
fn saved_plans_and_seeds_hold_every_invariant_and_cover_rare_paths() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions");
    let saved = SavedPlan::read_all(&directory).unwrap();
    assert!(!saved.is_empty());
    let mut plans: Vec<_> = saved
        .into_iter()
        .map(|(name, saved)| (name, saved.plan))
        .collect();
    // `.ci/run` has the seeds below these.
    plans.extend((200..220).map(|seed| (format!("seed {seed}"), RunPlan::of_seed(seed))));

    let spawn = |plans: &[(String, RunPlan)]| {
        let plans = plans.to_vec();
        std::thread::spawn(move || {
            let mut tallies = Vec::new();
            for (name, plan) in plans {
                let report = std::panic::catch_unwind(|| run_plan(plan));
                tallies.push(report.unwrap_or_else(|_| panic!("{name} fails")).tally);
            }
            // Each thread counts its own marks.
            (tallies, falconer_wire::marks::take_hits())
        })
    };
    let threads: Vec<_> = plans.chunks(plans.len().div_ceil(3)).map(spawn).collect();

    let mut total = SimClientStats::default();
    let mut hits = BTreeMap::new();
    for thread in threads {
        let (tallies, own_hits) = thread.join().expect("every plan passes");
        for tally in &tallies {
            total.add(tally);
        }
        hits.extend(own_hits);
    }
    assert!(
        total.events > 100 && total.reads_checked > 1000 && total.writes_acknowledged > 1000,
        "{total:?}"
    );

    let missed: Vec<&str> = RARE
        .iter()
        .copied()
        .filter(|name| !hits.contains_key(name))
        .collect();
    let unlisted: Vec<&&str> = hits
        .keys()
        .filter(|name| !RARE.contains(name) && !RAREST.contains(name))
        .collect();
    assert!(
        missed.is_empty() && unlisted.is_empty(),
        "missed {missed:?}, not listed {unlisted:?}"
    );
}

/// Runs three voters and five clients with a single fault after one second.
fn one_fault(seed: u64, fault: Fault, end_ms: u64) -> SimReport {
    run_plan(plan_with(seed, fault, end_ms))
}

fn plan_with(seed: u64, fault: Fault, end_ms: u64) -> RunPlan {
    RunPlan {
        duration_ms: end_ms,
        faults: vec![(1000, fault)],
        ..RunPlan::plain(seed)
    }
}

fn slow_leader(seed: u64, factor: u64, for_ms: u64, end_ms: u64) -> SimReport {
    one_fault(
        seed,
        Fault::SlowDisk {
            server: 0,
            factor,
            for_ms,
        },
        end_ms,
    )
}

/// Requests sent to a partitioned leader are answered once it follows the next leader.
#[test]
fn clients_of_a_deposed_leader_keep_their_connections() {
    falconer_wire::marks::take_hits();
    let epochs: u64 = (0..20)
        .map(|seed| {
            one_fault(
                seed,
                Fault::Isolate {
                    server: 0,
                    for_ms: 700,
                },
                2500,
            )
            .epochs
        })
        .sum();
    let hits = falconer_wire::marks::take_hits();
    assert!(
        epochs >= 40 && hits.contains_key("clients of a deposed leader wait for the next leader"),
        "{epochs} epochs, {hits:?}"
    );
    assert!(
        !hits.contains_key("requests in flight abandoned"),
        "{hits:?}"
    );
}

/// Each hang is shorter than the lease, but both together are longer.
#[test]
fn a_new_leader_that_hangs_has_a_fresh_lease() {
    let hang_leader = |for_ms| Fault::Pause { server: 0, for_ms };
    falconer_wire::marks::take_hits();

    for seed in 0..10 {
        let report = run_plan(RunPlan {
            // These clients request no leadership transfer.
            focus: WorkloadFocus::Recipes,
            duration_ms: 6500,
            faults: vec![(1000, hang_leader(450)), (1600, hang_leader(4500))],
            ..RunPlan::plain(seed)
        });

        let hits = falconer_wire::marks::take_hits();
        assert!(report.epochs >= 3, "seed {seed}: {} epochs", report.epochs);
        assert!(
            !hits.contains_key("clients disconnected because the lease expired"),
            "seed {seed}: {hits:?}"
        );
    }
}

/// The leader closes its link to the paused follower, which then finds the same leader again.
#[test]
fn a_follower_that_rejoins_its_leader_keeps_its_writers() {
    let abandons = |seed, oldest_links| {
        falconer_wire::marks::take_hits();
        let world = World::new(RunPlan {
            // These clients request no leadership transfer.
            focus: WorkloadFocus::Registers,
            clients: 8,
            duration_ms: 4000,
            oldest_links,
            ..RunPlan::plain(seed)
        });
        let mut has_paused = false;
        run_observed(world, |world| {
            let Some(leader) = world
                .fault_target(0)
                .filter(|_| !has_paused && world.now_ms() >= 1000)
            else {
                return;
            };
            has_paused = true;
            let follower = leader % 3 + 1;
            world.machine(follower).paused_until_us = world.now_us + 2_000_000;
            let (a, b) = (leader, follower);
            world.inject_network_fault(Fault::Reset { a, b });
        });
        falconer_wire::marks::take_hits().contains_key("requests in flight abandoned")
    };

    assert!(
        (0..6).any(|seed| abandons(seed, true)),
        "no request was in flight"
    );
    for seed in 0..6 {
        assert!(!abandons(seed, false), "seed {seed}");
    }
}

/// Server 1 asks to lead, and is paused for half an election timeout when the leader steps down.
#[test]
fn a_short_pause_does_not_fail_a_leadership_transfer() {
    let mut transfers = 0;
    for seed in 0..6 {
        let world = World::new(RunPlan {
            // These clients request no leadership transfer.
            focus: WorkloadFocus::Recipes,
            ..RunPlan::plain(seed)
        });
        let mut has_asked = false;
        let mut leader = None;

        run_observed(world, |world| {
            if !has_asked && world.now_ms() >= 1000 {
                let now = world.clock(1);
                let process = world.machine(1).process.as_mut().unwrap();
                has_asked = process.pipeline.move_leadership(LeadershipMove::Here, now);
            }

            let hits = falconer_wire::marks::take_hits();
            if hits.contains_key("leadership transferred to a chosen successor") {
                transfers += 1;
                world.machine(1).paused_until_us = world.now_us + 150_000;
            }
            leader = world.fault_target(0);
        });
        assert_eq!(leader, Some(1), "seed {seed}");
    }
    assert!(transfers >= 3, "{transfers} transfers");
}

/// D21: the followers' disks commit batches that the leader's disk is late with.
#[test]
fn a_leaders_slow_disk_does_not_stop_the_ensemble() {
    let mut usual = 0;
    let mut slow = 0;
    for seed in 5..15 {
        let before = slow_leader(seed, 1, 800, 1000).batches;
        usual += slow_leader(seed, 1, 800, 1800).batches - before;
        slow += slow_leader(seed, 1000, 800, 1800).batches - before;
    }
    assert!(
        slow > usual / 2,
        "{usual} batches as usual, and {slow} with a slow disk"
    );
}

/// A leader whose disk stays slow steps down, and the ensemble continues after one election.
#[test]
fn a_leader_whose_disk_lags_hands_over() {
    let mut batches_before = 0;
    let mut batches_after = 0;
    for seed in 5..9 {
        let before = slow_leader(seed, 1, 1, 1000);
        let after = slow_leader(seed, 20_000, 4000, 4500);
        assert!(after.epochs > before.epochs, "{before:?} {after:?}");
        batches_before += before.batches;
        batches_after += after.batches;
    }
    assert!(
        batches_after > 2 * batches_before,
        "{batches_before} batches before the fault, and {batches_after} in all"
    );
}

/// A graceful stop of a leader or a follower leaves no committed request without a response.
#[test]
fn a_graceful_stop_leaves_no_request_unanswered() {
    let unanswered = |server, fault: fn(u16, u64) -> Fault| -> u64 {
        (0..4)
            .map(|seed| one_fault(seed, fault(server, 300), 1500).judged.unanswered)
            .sum()
    };
    for server in 0..=3 {
        assert_eq!(
            unanswered(server, |server, down_ms| Fault::Stop { server, down_ms }),
            0,
            "server {server}"
        );
    }
    assert!(
        unanswered(0, |server, down_ms| Fault::Kill { server, down_ms }) > 0,
        "clients have requests in flight"
    );
}

/// Frequent snapshots, and a log that grows for lagging peers.
fn retaining_plan(seed: u64, fault: Fault, end_ms: u64) -> RunPlan {
    RunPlan {
        snapshot_txns: 15,
        retains_logs: true,
        ..plan_with(seed, fault, end_ms)
    }
}

/// Like [`run_plan`], but calls `observe` after each event of the fault phase.
fn run_observed(mut world: World, mut observe: impl FnMut(&mut World)) {
    while let Some(Reverse((at_us, _, event))) =
        world.queue.pop_if_before(world.plan.duration_ms * 1000)
    {
        world.now_us = at_us;
        world.handle(event);
        observe(&mut world);
    }
    world.settle();
}

fn pipeline_of(world: &World, server: u16) -> Option<&falconer_core::pipeline::Pipeline> {
    world.machines[&server]
        .process
        .as_ref()
        .map(|process| &process.pipeline)
}

fn snapshot_of(world: &World, server: u16) -> Option<Zxid> {
    Some(
        pipeline_of(world, server)?
            .journal()
            .superblock()
            .snapshot?
            .position
            .zxid,
    )
}

#[test]
fn a_learner_that_is_slower_than_the_snapshot_interval_needs_one_snapshot() {
    for seed in 0..3 {
        let mut plan = retaining_plan(
            seed,
            Fault::Replace {
                server: 3,
                down_ms: 300,
            },
            2500,
        );
        plan.faults.push((
            1290,
            Fault::SlowDisk {
                server: 3,
                factor: 40,
                for_ms: 600,
            },
        ));
        let mut installed = BTreeSet::new();
        let mut overtaken = false;
        run_observed(World::new(plan), |world| {
            if pipeline_of(world, 3).is_some_and(|pipeline| pipeline.is_installing())
                && world.now_ms() > 1000
            {
                installed.insert(snapshot_of(world, 3));
                overtaken |=
                    snapshot_of(world, 1).min(snapshot_of(world, 2)) > snapshot_of(world, 3);
            }
        });
        assert_eq!(
            (installed.len(), overtaken),
            (1, true),
            "seed {seed}: {installed:?}"
        );
    }
}

/// The checker fails the run if a write is rejected.
#[test]
fn a_stopped_voter_does_not_fill_the_small_disks_of_the_others() {
    for seed in 0..2 {
        let used_bytes_max = |capacity_bytes| {
            let world = World::new(retaining_plan(
                seed,
                Fault::Stop {
                    server: 3,
                    down_ms: 2000,
                },
                3500,
            ));
            for machine in world.machines.values() {
                machine.disk.set_capacity(capacity_bytes);
            }
            let mut free_bytes = capacity_bytes;
            run_observed(world, |world| {
                free_bytes = free_bytes.min(
                    world.machines[&1]
                        .disk
                        .free_bytes()
                        .expect("the disk has a limit"),
                )
            });
            capacity_bytes - free_bytes
        };
        let small_bytes = used_bytes_max(1 << 30) - 2 * SEGMENT_BYTES;
        assert!(used_bytes_max(small_bytes) < small_bytes, "seed {seed}");
    }
}

#[test]
fn a_seed_is_deterministic() {
    assert_eq!(
        run_plan(RunPlan::of_seed(42)),
        run_plan(RunPlan::of_seed(42))
    );
}
