//! What the pipeline returns to its host: actions to perform, and messages for the shards.

use super::work::BackgroundTask;
use crate::handoff::committed::CommittedBatch;
use crate::handoff::message::FromSequencer;
use falconer_log::{DiskFailure, LogWriteBuffer, LogWriteId};
use falconer_tree::TreeView;
use falconer_wire::members::Members;
use falconer_zab::message::EncodedPeerMessage;
use std::sync::Arc;

/// An action that the host performs for the pipeline, in the order emitted.
pub enum PipelineEffect {
    /// Write the frame to the slot's file, durably (O_DSYNC), then call
    /// [`super::Pipeline::on_log_written`]. A short write is an error.
    Write {
        op: LogWriteId,
        slot: u32,
        offset: u64,
        frame: LogWriteBuffer,
    },
    /// Send a message on the link to `peer`.
    Send {
        peer: u16,
        message: EncodedPeerMessage,
    },
    /// The new membership. Keep links to these servers.
    Members(Members),
    /// Close the link to `peer`. A new one may be established at once.
    Disconnect { peer: u16, why: &'static str },
    /// Run the task in its lane, after earlier tasks, then call [`super::Pipeline::on_task_done`].
    Work(BackgroundTask),
    /// Send the control message to every core, after earlier ones.
    Broadcast(CoreControl),
    /// The disk has lost acknowledged data: quarantine its files and restart without them.
    Quarantine,
    /// Restart from the disk: the log has been repaired, or a snapshot being installed does not fit
    /// in memory next to the old tree.
    Restart,
    /// Exit the process: the server must send nothing more that depends on this disk.
    Fatal(DiskFailure),
}

/// A message from the pipeline to the shards. All form one sequence, so a response emitted before a
/// batch is delivered before it.
#[derive(Clone)]
pub enum ShardMessage {
    Sequencer {
        shard: u16,
        message: FromSequencer,
    },
    /// A committed batch, sent to every shard.
    Batch(Arc<CommittedBatch>),
}

/// An infrequent control message to all cores.
#[derive(Clone)]
pub enum CoreControl {
    /// The tree is about to be replaced: close all client connections, then call
    /// [`super::Pipeline::evicted`].
    Evict,
    /// Switch to this view, then call [`super::Pipeline::swapped`].
    Swap(Arc<TreeView>),
    /// The server is stopping: accept nothing new, complete the requests in flight and close, then
    /// call [`super::Pipeline::on_shard_drained`].
    Leave,
}
