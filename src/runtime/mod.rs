//! The loops: one ring per core, who runs what, and everything that touches the world. Sockets, files, threads, clocks and
//! glommio are used only here. Executes what the brains say. Refuses to decide anything about data or protocol.
//!
//! ```text
//! start ──> core_thread (one per core, pinned) ──> core_loop ──┬── shard: sockets <──> shields <──> Replica
//!                                                              └── pipeline, on one core: Node, Journal, log writes
//! between cores: mesh (requests up, answers down) and commit_ring (transactions, to everybody)
//! to other servers: links (threads that dial, listen and check who is there) ──> peers, on the pipeline's core
//! to servers of a ZooKeeper that follow: learners, one more reader of the commit ring
//! beside them: background (files that take long), questions (four-letter words), http (pages for operators),
//! kerberos (tokens of clients), certificates, signals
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
