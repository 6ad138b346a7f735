//! The I/O drivers of a server: event loops, sockets, files, threads and clocks. They carry out the effects of the state machines and make
//! no decisions about data or protocol.
//!
//! ```text
//! start ──> core_thread (one per core, pinned) ──> core_loop ──┬── shard: sockets <──> tls_layer <──> Shard
//!                                                              └── pipeline, on one core: Sequencer, Journal, log writes
//! between cores: mesh (requests up, responses down) and commit_ring (committed batches, to every core)
//! to other servers: links (threads that connect, accept and authenticate) ──> peers, on the pipeline core
//! to ZooKeeper learners: learners, one more reader of the commit ring
//! other threads: background (slow file I/O), feed_archive (old changes), admin_thread (four-letter commands), http (admin server),
//! kerberos (client tokens), certificates, signals
//! ```

pub mod admin;
mod admin_thread;
mod atomic;
mod audit;
mod background;
mod certificates;
pub mod commit_ring;
mod compat;
pub mod config;
mod control;
mod core_loop;
mod core_thread;
mod escape;
mod feed_archive;
mod http;
mod kerberos;
mod learners;
mod lifecycle;
pub mod links;
mod listeners;
mod log_output;
pub mod logging;
mod membership_file;
pub mod mesh;
pub mod os;
mod peer_queries;
pub mod peers;
mod pipeline;
mod placement;
mod preload;
mod probe;
mod progress;
mod repair;
mod report;
#[doc(hidden)]
pub mod resources;
pub mod ring;
mod settings;
mod shard;
mod sockets;
mod start;
pub mod survey;
mod thread_load;
mod tls_layer;
mod wake_window;

pub use lifecycle::StartError;
#[doc(hidden)]
pub use os::machine::Machine;
pub use os::sys::{
    ResourceLimit, Waker, die_with_parent, hash_seed, locked_memory, open_files, raise_open_files, send_signal, use_small_pages,
};
pub use os::topology::CpuTopology;
pub use placement::ThreadPlacement;
pub use probe::{EPOLL_COST, ProbeError, probe};
pub use start::serve;
#[doc(hidden)]
pub use {
    lifecycle::restart_with, preload::PreparedData, start::prepare_process, start::serve_and_notify, start::serve_full,
    start::serve_prepared,
};
