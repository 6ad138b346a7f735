//! What a server decides, put together once: every host (the runtime, the simulator) runs this and only executes effects.
//!
//! ```text
//! a turn of the pipeline's core, see [`Pipeline`]:
//!   log writes that have ended ── what they commit is applied and handed out ── this core's shard passes it
//!   ── news of other threads ── news of other servers ── requests ── the next log write ── messages, snapshots
//! ```
//! Refuses clocks, files, sockets and threads: time is an argument, disks are behind [`crate::log::disk::Disk`], everything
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

use crate::log::{Failure, Frame, OpId};
use crate::members::Members;
use crate::peer::Frame as PeerFrame;
use crate::pipeline::committed::Committed;
use crate::pipeline::message::Down;
use crate::tree::View;
use crate::zab::message::Outgoing;
use std::sync::Arc;
use work::Task;

/// A reading of both clocks, once per turn.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Since this process started. Never goes back.
    pub ms: u64,
    /// The same.
    pub us: u64,
    /// Since 1970.
    pub wall_ms: i64,
}

/// What a host does for the pipeline, in this order.
pub enum Effect {
    /// Write the frame to the slot's file, durably (O_DSYNC), then call [`Pipeline::written`]. A short write is an error.
    Write { op: OpId, slot: u32, offset: u64, frame: Frame },
    /// The next message on the link with that server.
    Send { peer: u16, message: Outgoing },
    /// These are the servers of the ensemble now: links are kept with them.
    Members(Members),
    /// Close the link with that server; a new one may follow at once.
    Disconnect { peer: u16, why: &'static str },
    /// Have it done in its lane, behind what was given before, then call [`Pipeline::done`].
    Work(Task),
    /// Give it to every core, behind what it was given before.
    TellAll(Order),
    /// This disk has lost what it had acknowledged: set its files aside and start again without them.
    SetAside,
    /// The log is whole again: start on it as if nothing had happened.
    StartAgain,
    /// End the process: nothing that depends on this disk may be said any more.
    Fatal(Failure),
}

/// What the shards hear of the pipeline, in one order: what was answered before a batch comes before its transactions.
#[derive(Clone)]
pub enum Tiding {
    Answer {
        shard: u16,
        message: Down,
    },
    /// For every core.
    Batch(Arc<Committed>),
}

/// Rare orders to the cores.
#[derive(Clone)]
pub enum Order {
    /// Close all client connections, then have [`Pipeline::evicted`] called: another tree comes.
    Evict,
    /// This is the tree now. Then have [`Pipeline::swapped`] called.
    Swap(Arc<View>),
    /// The server stops: take nothing new, answer what is under way, close. Then have [`Pipeline::answered`] called.
    Leave,
}

/// What has become of links with other servers, and what came on them.
#[derive(Debug)]
pub enum PeerNews {
    /// A fresh link: nothing was sent or received on it. The peer reads everything up to that version.
    Up {
        peer: u16,
        version: u16,
    },
    /// The link is gone, with what was on it.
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

/// What waits for a turn of the pipeline.
pub trait Arrivals {
    /// The next news of other servers, each link's in order.
    fn next_news(&mut self) -> Option<PeerNews>;
    /// Closes a link at once: nothing more that came on it is news.
    fn refuse(&mut self, peer: u16, why: &'static str);
    /// Shows up to `max` of the next records of a shard's ring, and leaves them there. It may leave some out.
    fn peek(&self, shard: usize, max: usize, see: impl FnMut(&[u8]));
    /// Hands up to `max` records of a shard's ring to `take`, in order, until it returns false (that record counts as taken).
    fn requests(&mut self, shard: usize, max: usize, take: impl FnMut(&[u8]) -> bool);
}
