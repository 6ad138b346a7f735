//! The composition of a server's state machines. Every host (the runtime, the simulator) runs it and only executes its effects.
//!
//! ```text
//! one loop iteration on the pipeline's core, see [`Pipeline`]:
//!   completed log writes ── apply and publish what they commit ── this core's shard applies it
//!   ── background completions ── peer events ── requests ── next log write ── messages, snapshots
//! ```
//! No clocks, files, sockets or threads are used here: time is an argument, disks are behind [`crate::log::disk::Disk`], and everything
//! else is an [`Effect`].

mod apply;
mod backup;
mod install;
mod load;
mod pipeline;
mod replacement;
pub mod solo;
mod stopping;
mod timeline;
mod tree;
pub mod work;

pub use backup::BackupSource;
pub use load::{LoadError, load_snapshot, load_state, replay};
pub use pipeline::{Pipeline, PipelineConfig};
pub use stopping::ANSWERS_MS;
pub use timeline::Timeline;
pub use tree::Tree;

use crate::handoff::committed::Committed;
use crate::handoff::message::Down;
use crate::log::{Failure, Frame, OpId};
use crate::peer::Frame as PeerFrame;
use crate::tree::View;
use crate::zab::message::Outgoing;
use falconer_wire::members::Members;
use std::sync::Arc;
use work::Task;

/// The monotonic and wall clocks, read once per loop iteration.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Monotonic time since the process started.
    pub ms: u64,
    /// `ms` in microseconds.
    pub us: u64,
    /// Time since the Unix epoch.
    pub wall_ms: i64,
}

/// An action that the host performs for the pipeline, in the order emitted.
pub enum Effect {
    /// Write the frame to the slot's file, durably (O_DSYNC), then call [`Pipeline::written`]. A short write is an error.
    Write { op: OpId, slot: u32, offset: u64, frame: Frame },
    /// Send a message on the link to `peer`.
    Send { peer: u16, message: Outgoing },
    /// The new membership. Keep links to these servers.
    Members(Members),
    /// Close the link to `peer`. A new one may be established at once.
    Disconnect { peer: u16, why: &'static str },
    /// Run the task in its lane, after earlier tasks, then call [`Pipeline::done`].
    Work(Task),
    /// Send the control message to every core, after earlier ones.
    TellAll(Order),
    /// The disk has lost acknowledged data: quarantine its files and restart without them.
    SetAside,
    /// The log has been repaired: restart from it.
    StartAgain,
    /// Exit the process: the server must send nothing more that depends on this disk.
    Fatal(Failure),
}

/// A message from the pipeline to the shards. All form one sequence, so a response emitted before a batch is delivered before it.
#[derive(Clone)]
pub enum Tiding {
    Answer {
        shard: u16,
        message: Down,
    },
    /// For every core.
    Batch(Arc<Committed>),
}

/// An infrequent control message to all cores.
#[derive(Clone)]
pub enum Order {
    /// The tree is about to be replaced: close all client connections, then call [`Pipeline::evicted`].
    Evict,
    /// Switch to this view, then call [`Pipeline::swapped`].
    Swap(Arc<View>),
    /// The server is stopping: accept nothing new, complete the requests in flight and close, then call [`Pipeline::answered`].
    Leave,
}

/// An event on a link to another server.
#[derive(Debug)]
pub enum PeerNews {
    /// A new link, on which nothing has been sent or received. The peer supports protocol versions up to `version`.
    Up {
        peer: u16,
        version: u16,
    },
    /// The link is closed, and messages in transit are lost.
    Down {
        peer: u16,
        why: String,
    },
    Message {
        peer: u16,
        frame: PeerFrame,
    },
}

impl PeerNews {
    pub fn peer(&self) -> u16 {
        match self {
            PeerNews::Up { peer, .. } | PeerNews::Down { peer, .. } | PeerNews::Message { peer, .. } => *peer,
        }
    }
}

/// The pipeline's inputs for a loop iteration.
pub trait Arrivals {
    /// Returns the next peer event. The events of each link are in order.
    fn next_news(&mut self) -> Option<PeerNews>;
    /// Closes a link at once and discards its remaining events.
    fn refuse(&mut self, peer: u16, why: &'static str);
    /// Passes up to `max` of the next records of a shard's ring to `see` without consuming them. May skip records.
    fn peek(&self, shard: usize, max: usize, see: impl FnMut(&[u8]));
    /// Passes up to `max` records of a shard's ring to `take`, in order, until it returns false. That last record is consumed too.
    fn requests(&mut self, shard: usize, max: usize, take: impl FnMut(&[u8]) -> bool);
}

#[cfg(test)]
mod tests;
