//! The deterministic simulator: runs an ensemble's production state machines and formats in one
//! process, with simulated queues, sockets, disks and clocks driven by a seed.
//! src/sim/README.md lists the faults and the checks.

mod archive;
pub mod checker;
pub mod client;
mod consumer;
pub(crate) mod damage;
pub mod faulty_peer;
pub mod invariants;
mod large_tree;
pub mod linear;
pub mod links;
pub mod machine;
mod maintenance;
mod mistakes;
pub mod model;
pub mod mutants;
pub mod net;
mod outage;
pub mod plan;
mod preload;
pub mod process;
pub mod recipes;
pub mod regressions;
pub mod request;
pub mod scenario;
pub(crate) mod server_list;
mod slowness;
pub mod workload;
pub mod world;
