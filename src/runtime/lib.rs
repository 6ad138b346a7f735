//! The I/O drivers of a server: event loops, sockets, files, threads and clocks. They carry out the
//! effects of the state machines and make no decisions about data or protocol.
//!
//! ```text
//! start ──> core_thread (one per core) ──> event_loop ──┬── shard: sockets <──> tls_layer <──> Shard
//!                                                       └── pipeline, on one core: Sequencer, Journal, log writes
//! between cores: channel::mesh (requests and responses) and channel::commit_ring (committed batches, to every core)
//! to other servers: peer
//! to ZooKeeper learners: zk_learners, one more reader of the commit ring
//! other threads: background (slow file I/O), feed_archive (old changes), admin_server, kerberos (client tokens), certificates, signals
//! ```

mod admin_server;
mod affinity;
mod audit;
mod background;
mod certificates;
mod channel;
mod control;
mod core_config;
mod core_thread;
mod credential_check;
pub mod data_dir;
mod event_loop;
mod feed_archive;
mod fence;
mod kerberos;
mod lifecycle;
mod listeners;
pub mod logging;
mod membership_file;
pub mod os;
mod peer;
mod preload;
mod probe;
mod progress;
mod receive_window;
mod records;
mod repair;
pub mod resources;
pub mod ring;
mod running_settings;
mod start;
pub mod survey;
mod systemd;
mod thread_load;
mod tls_layer;
mod zk_learners;

pub use channel::{commit_ring, mesh};
pub use lifecycle::{StartError, restart_with};
pub use os::sys::{
    Waker, hash_seed, is_open_elsewhere, locked_memory, send_signal, use_small_pages,
};
pub use peer::{driver as peers, links};
pub use preload::PreparedData;
pub use probe::{EPOLL_COST, probe};
pub use start::signals::handle_signals;
pub use start::{Endpoints, ServeOptions, prepare_process, serve};
