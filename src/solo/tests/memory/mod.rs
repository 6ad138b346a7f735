//! Shards that run out of memory. The memory is a model, so these tests are deterministic and need
//! no cgroup. Each known bug must make its scenario fail.

mod client;
mod crowd;
mod model;

use client::{Behaviour, Client, VALUE_BYTES, Work};
use crowd::Crowd;
use falconer_core::shard::MemoryMeter;
use falconer_wire::marks;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const WRITE: Work = Work::Write(VALUE_BYTES);

/// Runs a scenario, and again with a known bug, which must cause the panic `symptom`.
fn detects(bug: &'static str, symptom: &str, scenario: fn()) {
    scenario();
    if !marks::PRESENT {
        return;
    }

    marks::activate(Some(bug));
    let outcome = std::panic::catch_unwind(scenario);
    marks::activate(None);

    let panic = outcome.expect_err("the scenario does not detect the bug");
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or(panic.downcast_ref::<&str>().copied());
    assert!(message.unwrap().contains(symptom), "{message:?}");
}

fn are_done(clients: &[Client]) -> bool {
    clients.iter().all(Client::is_done)
}

fn assert_connected(clients: &[Client]) {
    let closed = clients.iter().filter(|client| client.is_closed).count();
    assert_eq!(closed, 0, "bystanders were closed");
    assert!(clients.iter().all(|client| client.errors == 0));
}

/// A client library disconnects after two thirds of its session timeout without a response.
fn assert_no_timeout(client: &Client) {
    assert!(
        client.longest_wait_ms < client.behaviour.timeout_ms * 2 / 3,
        "a client timed out after {} ms: {:?}",
        client.longest_wait_ms,
        client.behaviour
    );
}

/// A client with a short session that makes a large request every 300 ms.
fn bystander(work: Work) -> Behaviour {
    Behaviour {
        pause_ms: 300,
        timeout_ms: 4000,
        ..Behaviour::fast(work, 12)
    }
}

fn slow(work: Work, requests: usize, bytes_per_s: usize) -> Behaviour {
    Behaviour {
        bytes_per_s,
        ..Behaviour::fast(work, requests)
    }
}

/// A client that stops in the middle of a large request or response.
fn silent(work: Work) -> Behaviour {
    Behaviour {
        bytes_max: VALUE_BYTES / 2,
        ..Behaviour::fast(work, 1)
    }
}

fn leaker() -> Behaviour {
    Behaviour {
        depth: 1000,
        ..Behaviour::fast(Work::Watch, 10_000_000)
    }
}

/// A client that sets its watches one by one, while a leaker sets its own.
fn watcher() -> Behaviour {
    Behaviour::fast(Work::Watch, 100)
}

fn random_behaviour(rng: &mut StdRng) -> Behaviour {
    let work = *[Work::Read, WRITE].choose(rng).unwrap();
    let behaviour = match rng.random_range(0..50) {
        0 => leaker(),
        1..5 => watcher(),
        5..8 => Behaviour {
            requests: 3,
            ..bystander(work)
        },
        8..30 => silent(work),
        _ => slow(work, 2, rng.random_range(100_000..1_000_000)),
    };
    Behaviour {
        start_ms: rng.random_range(0..1000),
        ..behaviour
    }
}

/// Returns whether the server has closed a connection.
fn run_random_crowd(seed: u64) -> bool {
    let rng = &mut StdRng::seed_from_u64(seed);
    let size = rng.random_range(10..250);
    let behaviours: Vec<_> = (0..size).map(|_| random_behaviour(rng)).collect();
    let mut crowd = Crowd::new(rng.random_range(1..5), &behaviours);

    let is_silent = |client: &Client| client.behaviour.bytes_max < usize::MAX;
    crowd.run_until(60_000, |clients| {
        clients.iter().all(|c| c.is_done() || is_silent(c))
    });
    for client in crowd.clients.iter().filter(|client| !is_silent(client)) {
        assert_no_timeout(client);
    }

    let has_evicted = crowd.clients.iter().any(|client| client.is_closed);
    crowd.disperse();
    has_evicted
}

#[test]
fn random_crowds_stay_within_the_memory_and_nobody_waits_for_ever() {
    let has_evicted = |seed: &u64| {
        let outcome = std::panic::catch_unwind(|| run_random_crowd(*seed));
        outcome.unwrap_or_else(|_| panic!("seed {seed} failed"))
    };
    assert!((0..12).filter(has_evicted).count() >= 6);
}

#[test]
fn one_kind_of_use_may_take_all_free_memory() {
    let many_watches = Behaviour {
        requests: 160_000,
        ..leaker()
    };
    for behaviours in [vec![many_watches], vec![silent(Work::Read); 80]] {
        let mut crowd = Crowd::new(2, &behaviours);
        crowd.run_for(5000);
        assert_connected(&crowd.clients);
        assert!(crowd.reclaimable_bytes() > model::MEMORY_BYTES / 2);
    }
}

#[test]
fn slow_readers_take_turns_when_their_responses_exceed_the_memory() {
    detects(
        "SlowReadersCountAsStalled",
        "bystanders were closed",
        || {
            let mut crowd = Crowd::new(2, &[slow(Work::Read, 2, 150_000); 130]);
            crowd.run_until(30_000, are_done);
            assert_connected(&crowd.clients);
        },
    );
}

/// Runs two bystanders on different shards, beside a crowd that wants more than all memory.
fn bystanders_beside(work: Work, member: Behaviour) {
    let behaviours = [vec![bystander(work); 2], vec![member; 200]].concat();
    let mut crowd = Crowd::new(2, &behaviours);
    crowd.run_until(60_000, |clients| {
        assert_no_timeout(&clients[0]);
        assert_no_timeout(&clients[1]);
        are_done(&clients[..2])
    });
    assert_connected(&crowd.clients[..2]);
}

#[test]
fn a_request_gets_memory_before_its_client_times_out() {
    detects("OverdueRequestsKeepWaiting", "timed out", || {
        for work in [Work::Read, WRITE] {
            bystanders_beside(work, slow(work, 10, 50_000));
        }
    });
}

#[test]
fn among_equally_large_transfers_the_slow_ones_are_closed() {
    detects("FastTransfersRankAsSlow", "bystanders were closed", || {
        let reader = Behaviour {
            start_ms: 500,
            bytes_per_s: 5_000_000,
            ..bystander(Work::Read)
        };
        let mut crowd = Crowd::new(
            2,
            &[vec![silent(Work::Read); 200], vec![reader; 4]].concat(),
        );
        crowd.run_until(60_000, |clients| are_done(&clients[200..]));
        assert_connected(&crowd.clients[200..]);
    });
}

#[test]
fn large_writes_leave_no_reservation_and_no_ticket_behind() {
    detects("TicketOutlivesConnection", "a ticket has outlived", || {
        let mut crowd = Crowd::new(3, &[Behaviour::fast(Work::Write(6_000_000), 2); 12]);
        for number in 0..8 {
            crowd.run_for(50);
            crowd.hang_up(number);
        }

        crowd.run_until(60_000, are_done);
        crowd.disperse();
    });
}

/// Runs a leaker, a writer that adds 4 MB per second to the tree, and 20 watchers.
fn leak_beside(watcher: Behaviour) -> Crowd {
    let writer = Behaviour {
        start_ms: 300,
        depth: 4,
        ..slow(Work::Create(20_000), 400, 4_000_000)
    };
    Crowd::new(2, &[vec![leaker(), writer], vec![watcher; 20]].concat())
}

#[test]
fn closing_a_leaker_closes_no_bystander() {
    detects("ClosedWatchesCount", "bystanders were closed", || {
        // These watchers together hold more than the clients' reserve.
        let large = Behaviour {
            requests: 1000,
            depth: 10,
            ..watcher()
        };
        for mut crowd in [watcher(), large].map(leak_beside) {
            crowd.run_until(10_000, |clients| clients[0].is_closed);
            assert!(!crowd.clients[1].is_done(), "the tree is still growing");

            crowd.run_until(10_000, are_done);
            assert_connected(&crowd.clients[1..]);
        }
    });
}

#[test]
fn the_unread_output_of_closing_connections_closes_no_bystander() {
    let writer = Behaviour {
        start_ms: 500,
        ..slow(Work::Create(20_000), 1300, 4_000_000)
    };
    let behaviours = [
        vec![silent(Work::Read); 60],
        vec![watcher(); 20],
        vec![writer],
    ];
    let mut crowd = Crowd::new(2, &behaviours.concat());
    crowd.run_for(400);
    for number in 0..60 {
        crowd.send_garbage(number);
    }

    crowd.run_until(30_000, |clients| are_done(&clients[60..]));
    assert_connected(&crowd.clients[60..]);
    assert!(crowd.clients.iter().any(|client| client.is_closed));
}

#[test]
fn the_memory_of_a_leak_comes_back_although_other_watches_lie_among_it() {
    detects("WatchesNeverCompacted", "still resident", || {
        let steady = Behaviour {
            requests: 400,
            ..watcher()
        };
        let leaker = Behaviour {
            depth: 400,
            ..leaker()
        };

        // The server closes the first leaker, and the second leaves before memory is short.
        for requests in [leaker.requests, 120_000] {
            let mut crowd = Crowd::new(1, &[Behaviour { requests, ..leaker }, steady]);
            crowd.run_until(10_000, are_done);
            crowd.hang_up(0);
            crowd.run_for(2000);

            let resident_bytes = crowd.memory.used_bytes() - model::BASE_BYTES;
            assert!(
                resident_bytes < 4 << 20,
                "{resident_bytes} bytes are still resident"
            );
            assert_connected(&crowd.clients[1..]);
        }
    });
}

#[test]
fn a_modest_watcher_does_not_pay_for_unread_responses() {
    detects("WatchersPayForBuffers", "bystanders were closed", || {
        let modest = Behaviour {
            requests: 8000,
            ..leaker()
        };
        let reader = Behaviour {
            start_ms: 500,
            ..silent(Work::Read)
        };
        let mut crowd = Crowd::new(2, &[vec![modest], vec![reader; 150]].concat());

        crowd.run_until(10_000, |clients| clients[1..].iter().any(|c| c.is_closed));
        crowd.run_for(500);
        assert_connected(&crowd.clients[..1]);
    });
}

#[test]
fn leaks_stay_within_what_a_neighbour_leaves() {
    for leak in [
        vec![leaker()],
        vec![silent(Work::Read); 100],
        vec![silent(WRITE); 100],
    ] {
        let bystanders = [vec![watcher(); 8], vec![bystander(Work::Read); 2]].concat();
        let mut crowd = Crowd::new(2, &[bystanders, leak].concat());
        crowd.memory.set_neighbour(model::MEMORY_BYTES / 2);

        crowd.run_until(60_000, |clients| are_done(&clients[..10]));
        assert_connected(&crowd.clients[..10]);
        assert!(crowd.clients.iter().any(|client| client.is_closed));
    }
}

#[test]
fn a_growing_neighbour_takes_memory_from_the_largest_client_only() {
    let watchers = [100_000, 6000, 6000].map(|requests| Behaviour {
        requests,
        ..leaker()
    });
    let mut crowd = Crowd::new(2, &watchers);
    crowd.run_until(10_000, are_done);

    // In the end it leaves less than the reserves.
    for mib in 0..=53 {
        crowd.memory.set_neighbour(mib << 20);
        crowd.run_for(100);
    }
    assert!(crowd.clients[0].is_closed);
    assert_connected(&crowd.clients[1..]);
}
