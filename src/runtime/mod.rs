//! The I/O drivers of a server: event loops, sockets, files, threads and clocks. They carry out the effects of the state machines and make
//! no decisions about data or protocol.
//!
//! ```text
//! start ──> core_thread (one per core, pinned) ──> core_loop ──┬── shard: sockets <──> shields (TLS) <──> Replica
//!                                                              └── pipeline, on one core: Node, Journal, log writes
//! between cores: mesh (requests up, responses down) and commit_ring (committed batches, to every core)
//! to other servers: links (threads that connect, accept and authenticate) ──> peers, on the pipeline core
//! to ZooKeeper learners: learners, one more reader of the commit ring
//! other threads: background (slow file I/O), questions (four-letter commands), http (admin server),
//! kerberos (client tokens), certificates, signals
//! ```

mod atomic;
mod audit;
mod background;
mod certificates;
pub mod commit_ring;
mod core;
mod core_loop;
mod core_thread;
mod doors;
pub mod files;
pub mod gssapi;
mod head_start;
mod http;
mod kerberos;
mod learners;
pub mod links;
mod listener;
mod membership_file;
mod memory;
pub mod mesh;
pub mod peers;
mod pipeline;
mod placement;
mod probe;
mod questions;
mod readiness;
mod report;
pub mod ring;
mod shard;
mod shields;
mod sockets;
mod start;
mod sys;
mod topology;

pub use core_thread::hash_seed;
pub use placement::Placements;
pub use probe::{EPOLL_COST, ProbeError, probe};
pub use start::{StartError, serve};
pub use sys::{Bell, Limit, die_with_parent, locked_memory, open_files, raise_open_files, send_signal, use_small_pages};
pub use topology::Topology;
