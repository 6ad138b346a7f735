//! A versioned heap with one writer and any number of lock-free readers. Objects are arrays of
//! 64-bit words, addressed by handles.
//!
//! An object belongs to the version being built and is mutable until that version is published. An
//! object that a later version retires is freed once every [`HeapReader`] that can reach it has
//! been dropped. Two things change in place: [`rows`], and the unused end of a *log*, which is an
//! object of [`LOG_WORDS`] that grows by appending.
//!
//! ```text
//! chunk    slots of one size   descriptor: that size << 10 (LARGE for slots of large objects, 0 if the chunk is unassigned)
//! object   header: creating version << 10 | words with the header   payload
//! large    header: creating version << 10 | LARGE   address   words      the payload is a separate allocation (always so from 4 KiB)
//! free     EMPTY   next free slot in its chunk
//! ```
//! All `unsafe` code of the tree is in this module, except for the call of [`Heap::own_reader`].
//! Its rules:
//! 1. Apart from logs, only objects of the version being built are written. [`Heap::words_mut`]
//!    panics otherwise.
//! 2. A retired object is freed immediately only if no published version contains it.
//! 3. A retired object is unreachable from the version being built. The tree must guarantee this.
//! 4. A log is read only up to a length that the writer has shared, and written only beyond every
//!    such length. The tree must guarantee this too (`children::log`).
//!
//! Soundness depends on rules 3 and 4. A handle that breaks rule 3 may point anywhere, because
//! chunks are released and change their slot size. Every build panics if a handle is outside the
//! heap, and follows an address only if a slot for large objects holds it. A wrong handle therefore
//! never reaches memory outside the heap. But in a release build it can read another object without
//! a panic: [`HeapRef::log`] reads no header, and a recently freed slot keeps its old one. Debug
//! builds panic unless each handle is at the start of a slot that is in use, and `tree::model` uses
//! that to check the rule after every step.

mod chunks;
mod memory;
mod reader;
mod rows;
#[cfg(all(test, not(feature = "loom")))]
mod tests;
mod writer;

pub use memory::{PrefaultTask, discard_bytes, set_huge_pages, set_numa_node, set_prefaulter};
pub(super) use reader::{HeapReader, HeapRef, VersionId, bytes, bytes_mut};
pub use writer::DISCARDED_BYTES_MIN;
pub(super) use writer::Heap;

use rows::Row;

/// Objects of one size class share 64 KiB chunks.
const CHUNK_WORDS: usize = 1 << CHUNK_BITS;
const CHUNK_BITS: u32 = 13;
/// Size of the largest object stored in a chunk, including its header.
const SMALL_WORDS: usize = 512;
/// Payload of a log. With its header it fills a slot exactly.
pub(super) const LOG_WORDS: usize = 95;
/// Slots of a bucket of the path index, which takes two cache lines, and of a record, which takes one.
pub(super) const BUCKET_SLOTS: usize = 14;
pub(super) const RECORD_SLOTS: usize = 6;
/// Size of the slot that points to a large object.
const LARGE_WORDS: usize = 3;
/// Number of header bits that hold the object's length.
const LEN_BITS: u32 = 10;
const LEN_MASK: u64 = (1 << LEN_BITS) - 1;
/// Header of a free slot. Memory that is unused or released reads the same.
const EMPTY: u64 = 0;
/// In place of a length: the slot points to a large object.
const LARGE: usize = 1;
/// Offset of a chunk's descriptor. Its slots end here.
const DESCRIPTOR: usize = CHUNK_WORDS - 1;
/// Number of chunks made accessible at a time.
const STEP_CHUNKS: usize = 64;
/// Words per cache line.
const LINE_WORDS: usize = 8;

/// Word offset of an object's header. Its 36 bits address 512 GiB, not counting the payloads of
/// large objects.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct HeapHandle(u64);

impl HeapHandle {
    pub(super) const BITS: u32 = 36;
    pub(super) const NONE: HeapHandle = HeapHandle(0);

    pub(super) fn of(bits: u64) -> HeapHandle {
        HeapHandle(bits)
    }

    pub(super) fn bits(self) -> u64 {
        self.0
    }

    pub(super) fn is_none(self) -> bool {
        self.0 == 0
    }
}

pub(super) type Bucket = Row<BUCKET_SLOTS>;
pub(super) type RecordRow = Row<RECORD_SLOTS>;

#[cold]
#[inline(never)]
fn invalid_handle(handle: HeapHandle) -> ! {
    panic!("invalid heap handle {handle:?}")
}
