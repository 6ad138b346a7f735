//! Scenario tests of the log on a simulated disk: everything reported as durable is recovered,
//! whatever faults occur.

mod corruption;
mod crash;
mod deletions;
mod follower;
mod growth;
mod reader;
mod repair;
mod replication;
mod room;
mod scanned;
mod space;
mod staleness;
mod superblock;
mod sync_driver;
mod truncation;

/// Returns the number of histories to test: one in debug builds, and all of them in
/// `.ci/long histories`.
const fn histories(all: u64) -> u64 {
    if cfg!(debug_assertions) { 1 } else { all }
}
