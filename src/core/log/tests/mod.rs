//! Scenario tests of the log on a simulated disk: everything reported as durable is recovered, whatever faults occur.

mod crash;
mod damage;
mod feed;
mod follower;
mod mending;
mod promise;
mod replication;
mod space;
mod straight;
mod truncation;

/// Returns the number of histories to test: one in debug builds, and all of them in `.ci/long histories`.
const fn histories(all: u64) -> u64 {
    if cfg!(debug_assertions) { 1 } else { all }
}
