//! The bytes of one log write.

use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::Batch;
use std::sync::{Arc, OnceLock};

/// The kernel's limit on the buffers of one vectored write.
const PARTS_MAX: usize = 1024;

/// The bytes of one write: whole blocks, aligned in memory and in the file.
#[derive(Clone)]
pub enum LogWriteBuffer {
    Batch(Arc<Batch>),
    /// Too many consecutive batches for a vectored write, and their concatenated frames.
    Batches(Arc<[Arc<Batch>]>, Arc<AlignedBuf>),
    /// A segment header or a durability mark.
    Block(Arc<AlignedBuf>),
    /// Consecutive batches, and their concatenated frames once [`LogWriteBuffer::bytes`] has needed
    /// them.
    Vectored(Arc<[Arc<Batch>]>, Arc<OnceLock<AlignedBuf>>),
}

impl LogWriteBuffer {
    pub(super) fn of(batches: &[Arc<Batch>]) -> LogWriteBuffer {
        match batches {
            [one] => LogWriteBuffer::Batch(one.clone()),
            _ if batches.len() <= PARTS_MAX => {
                LogWriteBuffer::Vectored(batches.into(), Arc::default())
            }
            _ => LogWriteBuffer::Batches(batches.into(), Arc::new(join(batches))),
        }
    }

    /// Returns the batches that this write adds to the log.
    pub fn batches(&self) -> &[Arc<Batch>] {
        match self {
            LogWriteBuffer::Batch(batch) => std::slice::from_ref(batch),
            LogWriteBuffer::Batches(batches, _) | LogWriteBuffer::Vectored(batches, _) => batches,
            LogWriteBuffer::Block(_) => &[],
        }
    }

    /// Returns the buffers of a vectored write. They do not move while this value exists.
    pub fn parts(&self) -> Vec<&[u8]> {
        match self {
            LogWriteBuffer::Vectored(batches, _) => {
                batches.iter().map(|batch| batch.frame()).collect()
            }
            _ => vec![self.bytes()],
        }
    }

    pub fn byte_count(&self) -> usize {
        match self {
            LogWriteBuffer::Block(block) => block.len(),
            _ => self.batches().iter().map(|batch| batch.frame().len()).sum(),
        }
    }

    /// Returns the bytes as one buffer, which copies them if there are several batches.
    pub fn bytes(&self) -> &[u8] {
        match self {
            LogWriteBuffer::Batch(batch) => batch.frame(),
            LogWriteBuffer::Vectored(batches, joined) => joined.get_or_init(|| join(batches)),
            LogWriteBuffer::Batches(_, bytes) | LogWriteBuffer::Block(bytes) => bytes,
        }
    }
}

fn join(batches: &[Arc<Batch>]) -> AlignedBuf {
    let frames = batches.iter().map(|batch| batch.frame());
    let mut bytes = AlignedBuf::with_capacity(frames.clone().map(<[u8]>::len).sum());
    let mut end = 0;
    for frame in frames {
        bytes[end..end + frame.len()].copy_from_slice(frame);
        end += frame.len();
    }
    bytes
}
