//! What [`Zab`](crate::Zab) outputs, and the results that it gets back.

use crate::protocol::message::EncodedPeerMessage;
use falconer_log::repair::{CorruptRange, MissingBatch};
use falconer_log::snapshot::SnapshotPointer;
use falconer_log::{AckWatermark, EpochPromise};
use falconer_wire::batch::{Batch, LogPosition};
use std::sync::Arc;

/// Events and effects form one sequence, so what an event causes precedes the later effects.
#[expect(clippy::large_enum_variant, reason = "most outputs are effects")]
pub enum ZabOutput {
    Event(ZabEvent),
    Effect(ZabEffect),
}

/// A decision that the sequencer acts on.
pub enum ZabEvent {
    /// The batch is committed and shards may apply it. Emitted in order, once per batch.
    Commit(Arc<Batch>),
    RoleChange(RoleChange),
}

/// I/O that the pipeline performs. Some effects end with a [`ZabCompletion`].
pub enum ZabEffect {
    /// Send the message, preserving order.
    Send {
        peer: u16,
        message: EncodedPeerMessage,
    },
    /// Close the connection after a protocol error or a stall. A new connection starts from
    /// scratch.
    Disconnect { peer: u16, why: &'static str },
    /// Make the promise durable.
    Promise(EpochPromise),
    /// Truncate the log. Takes effect before the next append.
    Truncate(LogPosition),
    /// Read batches after a position from the log.
    ReadBatches { after: LogPosition, token: u64 },
    /// Read a snapshot chunk for a peer.
    ReadSnapshot {
        peer: u16,
        pointer: SnapshotPointer,
        offset: u64,
    },
    /// Store a chunk of the incoming snapshot. After the last chunk, verify and install the
    /// snapshot, then call [`Zab::on_snapshot_installed`](crate::Zab::on_snapshot_installed).
    WriteSnapshot {
        pointer: SnapshotPointer,
        offset: u64,
        bytes: Vec<u8>,
        last: bool,
    },
    /// The disk has lost acknowledged writes, is retired or cannot be repaired: quarantine its
    /// files and restart with an empty data directory.
    Quarantine,
    /// Persist these watermarks in the superblock.
    StoreWatermarks(Vec<AckWatermark>),
    /// Read the batch that `peer` needs for repair.
    FindRepairBatch { peer: u16, missing: MissingBatch },
    /// Write these batches over the corrupt range, then restart.
    WriteRepairBatches {
        corrupt_range: CorruptRange,
        batches: Vec<Batch>,
    },
}

/// A role change of this server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleChange {
    /// Propose (epoch,0) next, then transactions once it is committed.
    Lead { epoch: u32 },
    /// The leader's (epoch,0) is in the log and committed, so requests may be forwarded.
    Follow { epoch: u32, leader: u16 },
    /// The leader or the leadership is lost. The outcome of requests in flight is unknown.
    Lost,
}

/// The result of a [`ZabEffect`].
pub enum ZabCompletion {
    /// The promise is durable.
    Promised(EpochPromise),
    /// `batches` is `None` if the log no longer reaches back that far.
    BatchesRead {
        token: u64,
        batches: Option<Vec<Batch>>,
    },
    /// `bytes` is `None` if the file is gone.
    SnapshotRead {
        peer: u16,
        pointer: SnapshotPointer,
        offset: u64,
        bytes: Option<Vec<u8>>,
    },
    /// `end` is the offset of the next chunk.
    SnapshotWritten { pointer: SnapshotPointer, end: u64 },
    /// The incoming snapshot is invalid or the disk is full. The transfer restarts on a new
    /// connection.
    SnapshotFailed,
    /// `batch` is `None` if the log does not have it.
    RepairBatchFound {
        peer: u16,
        missing: MissingBatch,
        batch: Option<Batch>,
    },
}
