//! Bounded single-producer, single-consumer queues between cores, and the flag that coordinates
//! sleep and wake-up.
//!
//! The byte ring carries requests to the pipeline; the slot ring carries responses back. Both
//! publish many entries with one store. Byte records are stored at 8-aligned offsets:
//!
//! ```text
//! len u32 | payload | padding      WRAP u32: unused up to the end of the ring      LARGE u32: next record of the side queue
//! ```
//!
//! The rings never grow or block: the producer keeps whatever does not fit.

use crate::channel::atomic::{AtomicU32, AtomicU64, Ordering, Padded, UnsafeCell, fence};
use falconer_core::handoff::long_record::LongRecord;
use falconer_wire::limits::SUBMIT_COPIED_BYTES_MAX;
use falconer_wire::prefetch;
use std::collections::VecDeque;
use std::mem::MaybeUninit;
use std::sync::{Arc, Mutex};

/// Marker in place of a length: continue at the start of the ring.
const WRAP: u32 = u32::MAX;
/// Marker in place of a length: the record is in the side queue, because it is too large for the
/// ring or not worth copying.
const LARGE: u32 = u32::MAX - 1;
/// Size of a record's length prefix.
const LEN_BYTES: usize = 4;
const ALIGN: usize = 8;
/// Size of the side queue at which the producer must wait: a few of the largest requests.
const LARGE_BYTES_MAX: usize = 64 << 20;
/// The producer does not wrap early before this offset.
const WARM_BYTES: usize = if cfg!(test) { 32 } else { 128 << 10 };
/// Room for about 32 small writes.
const PREFETCH_BYTES: u64 = 8 << 10;

// ---- sleeping

/// A core's sleep flag. The consumer calls `announce`, checks its queues once more and only then
/// waits; the producer publishes and then calls `claim`. Both write the flag, so they are totally
/// ordered: either the consumer sees the published data, or the producer sees the announcement.
pub(crate) struct SleepFlag(Padded<AtomicU32>);

impl Default for SleepFlag {
    fn default() -> SleepFlag {
        SleepFlag(Padded(AtomicU32::new(0)))
    }
}

impl SleepFlag {
    /// Announces that the consumer is about to sleep. It must check its queues again afterwards.
    pub(crate) fn announce(&self) {
        self.0.0.swap(1, Ordering::AcqRel);
        // Pairs with the fence of a `Broadcast`.
        fence(Ordering::SeqCst);
    }

    /// Records that the consumer is awake.
    pub(crate) fn awake(&self) {
        self.0.0.swap(0, Ordering::AcqRel);
    }

    /// Called by a producer that has published something which the consumer may not need. If this
    /// returns false, the consumer sees the data before it sleeps. Otherwise the producer sees all
    /// that the consumer wrote before its announcement, and may then `claim`.
    pub(crate) fn is_announced(&self, _published: &Broadcast) -> bool {
        self.0.0.load(Ordering::Acquire) == 1
    }

    /// Called by the producer after publishing. Returns true if the consumer is asleep and this
    /// producer must wake it.
    pub(crate) fn claim(&self) -> bool {
        self.0.0.swap(0, Ordering::AcqRel) == 1
    }
}

/// Lets a producer that has published to many consumers read their sleep flags without writing
/// them, which would move each flag's cache line between the cores.
pub(crate) struct Broadcast(());

impl Broadcast {
    /// Call after publishing.
    pub(crate) fn published() -> Broadcast {
        fence(Ordering::SeqCst);
        Broadcast(())
    }
}

// ---- bytes

/// The memory of a byte ring. It is stored as words so that records are aligned and loom can track
/// accesses.
struct RingMemory(Box<[UnsafeCell<u64>]>);

impl RingMemory {
    /// Allocates zeroed pages, which use no physical memory until they are written.
    #[cfg(not(feature = "loom"))]
    fn new(bytes: usize) -> RingMemory {
        // SAFETY: all zeros is a valid `UnsafeCell<u64>`.
        RingMemory(unsafe { Box::new_zeroed_slice(bytes / 8).assume_init() })
    }

    #[cfg(feature = "loom")]
    fn new(bytes: usize) -> RingMemory {
        RingMemory((0..bytes / 8).map(|_| UnsafeCell::new(0)).collect())
    }

    /// Copies `bytes` to offset `at`.
    ///
    /// # Safety
    /// No other thread may access the range during the call.
    #[cfg(not(feature = "loom"))]
    unsafe fn write(&self, at: usize, bytes: &[u8]) {
        assert!(at + bytes.len() <= self.0.len() * 8);
        let base = UnsafeCell::raw_get(self.0.as_ptr()).cast::<u8>();
        // SAFETY: the range is inside the allocation that `base` was derived from; exclusive by the
        // caller's promise.
        unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), base.add(at), bytes.len()) }
    }

    /// Calls `f` with the `len` bytes at offset `at`.
    ///
    /// # Safety
    /// No other thread may write the range during the call.
    #[cfg(not(feature = "loom"))]
    unsafe fn with<R>(&self, at: usize, len: usize, f: impl FnOnce(&[u8]) -> R) -> R {
        assert!(at + len <= self.0.len() * 8);
        let base = UnsafeCell::raw_get(self.0.as_ptr()).cast::<u8>();
        // SAFETY: inside the allocation and initialised; not written meanwhile by the caller's
        // promise.
        f(unsafe { std::slice::from_raw_parts(base.add(at), len) })
    }

    #[cfg(feature = "loom")]
    unsafe fn write(&self, at: usize, bytes: &[u8]) {
        for (i, byte) in bytes.iter().enumerate() {
            // SAFETY: the byte is within the word that the cell gives access to.
            self.0[(at + i) / 8]
                .with_mut(|word| unsafe { *word.cast::<u8>().add((at + i) % 8) = *byte });
        }
    }

    #[cfg(feature = "loom")]
    unsafe fn with<R>(&self, at: usize, len: usize, f: impl FnOnce(&[u8]) -> R) -> R {
        // SAFETY: the byte is within the word that the cell gives access to.
        let byte = |i: usize| self.0[i / 8].with(|word| unsafe { *word.cast::<u8>().add(i % 8) });
        f(&(at..at + len).map(byte).collect::<Vec<u8>>())
    }
}

/// Positions count bytes since creation and never wrap: 2^64 bytes take centuries.
struct ByteRing {
    words: RingMemory,
    capacity: usize,
    written: Padded<AtomicU64>,
    read: Padded<AtomicU64>,
    large: Mutex<LargeRecordQueue>,
}

#[derive(Default)]
struct LargeRecordQueue {
    /// Each with its length prefix.
    records: VecDeque<Vec<u8>>,
    bytes: usize,
}

// SAFETY: a byte is written only by the one producer while it lies outside read..written, and read
// only by the one consumer while inside; the Release stores and Acquire loads of the two positions
// order the accesses.
unsafe impl Send for ByteRing {}
// SAFETY: as above.
unsafe impl Sync for ByteRing {}

/// The producer end of a byte ring.
pub(crate) struct ByteProducer {
    ring: Arc<ByteRing>,
    written: u64,
    read_seen: u64,
}

/// The consumer end of a byte ring.
pub(crate) struct ByteConsumer {
    ring: Arc<ByteRing>,
    read: u64,
}

/// Creates a ring of `capacity` bytes, which must be a power of two and at least 64.
pub(crate) fn byte_ring(capacity: usize) -> (ByteProducer, ByteConsumer) {
    assert!(
        capacity.is_power_of_two() && capacity >= 64,
        "a ring's capacity is a power of two"
    );
    let ring = Arc::new(ByteRing {
        words: RingMemory::new(capacity),
        capacity,
        written: Padded(AtomicU64::new(0)),
        read: Padded(AtomicU64::new(0)),
        large: Mutex::default(),
    });
    (
        ByteProducer {
            ring: ring.clone(),
            written: 0,
            read_seen: 0,
        },
        ByteConsumer { ring, read: 0 },
    )
}

fn footprint(len: usize) -> usize {
    (LEN_BYTES + len).next_multiple_of(ALIGN)
}

impl ByteProducer {
    /// Moves as many whole records as fit from the front of `records` into the ring and publishes
    /// them together. Each record is prefixed with its length as a little-endian u32. Returns the
    /// number moved; the rest stay in `records`.
    pub(crate) fn push_all(&mut self, records: &mut Vec<u8>) -> usize {
        let mut used = 0;
        let mut count = 0;
        self.wrap_early(records.len());
        while used < records.len() {
            let (len, rest) = records[used..]
                .split_first_chunk::<LEN_BYTES>()
                .expect("whole records");
            let record = &rest[..u32::from_le_bytes(*len) as usize];
            let end = used + LEN_BYTES + record.len();
            let is_whole_buffer = end - used == records.len();
            let is_pushed = if record.len() > self.ring.capacity / 4 {
                self.push_large(LARGE_BYTES_MAX, || {
                    if is_whole_buffer {
                        std::mem::take(records)
                    } else {
                        records[used..end].to_vec()
                    }
                })
            } else if is_whole_buffer && record.len() > SUBMIT_COPIED_BYTES_MAX {
                // No more of these wait than would fit in the ring.
                self.push_large(self.ring.capacity, || std::mem::take(records))
            } else {
                self.push(record)
            };
            if !is_pushed {
                break;
            }
            used = end.min(records.len());
            count += 1;
        }
        if count > 0 {
            self.ring.written.0.store(self.written, Ordering::Release);
            records.drain(..used);
        }
        count
    }

    /// Wraps to the start of the ring if the consumer has freed far more space there than `bytes`
    /// of records need. A lightly used ring thus stays in cache, and most of its pages are never
    /// touched.
    fn wrap_early(&mut self, bytes: usize) {
        let capacity = self.ring.capacity;
        let at = self.written as usize & (self.ring.capacity - 1);
        if at < WARM_BYTES {
            return;
        }
        self.read_seen = self.ring.read.0.load(Ordering::Acquire);
        if 4 * ((self.written - self.read_seen) as usize + bytes) <= at {
            // SAFETY: at least 8 bytes are left before the end, and all that is unread lies before
            // `at`.
            unsafe { self.ring.words.write(at, &WRAP.to_le_bytes()) };
            self.written += (capacity - at) as u64;
        }
    }

    /// Writes one record without publishing it. Returns false if the ring is full.
    fn push(&mut self, record: &[u8]) -> bool {
        let Some(at) = self.reserve(footprint(record.len())) else {
            return false;
        };
        // SAFETY: `reserve` returned a range inside the ring that the consumer has left and does
        // not see before `written` moves.
        unsafe {
            self.ring
                .words
                .write(at, &(record.len() as u32).to_le_bytes());
            self.ring.words.write(at + LEN_BYTES, record);
        }
        true
    }

    /// Puts a large record in the side queue, and a marker in the ring to preserve its order.
    /// Returns false if that queue holds `bytes_max`, or the ring is full.
    fn push_large(&mut self, bytes_max: usize, record: impl FnOnce() -> Vec<u8>) -> bool {
        if self.ring.large.lock().expect("lock poisoned").bytes >= bytes_max {
            return false;
        }
        let Some(at) = self.reserve(footprint(0)) else {
            return false;
        };
        // SAFETY: as in `push`.
        unsafe { self.ring.words.write(at, &LARGE.to_le_bytes()) };
        let record = record();
        let mut large = self.ring.large.lock().expect("lock poisoned");
        large.bytes += record.len();
        large.records.push_back(record);
        true
    }

    /// Reserves `need` contiguous bytes and returns their offset. Writes a wrap marker if needed.
    fn reserve(&mut self, need: usize) -> Option<usize> {
        let capacity = self.ring.capacity;
        let at = self.written as usize & (capacity - 1);
        let skip = if need > capacity - at {
            capacity - at
        } else {
            0
        };
        let end = self.written + (skip + need) as u64;
        if end - self.read_seen > capacity as u64 {
            self.read_seen = self.ring.read.0.load(Ordering::Acquire);
            if end - self.read_seen > capacity as u64 {
                return None;
            }
        }
        if skip > 0 {
            // SAFETY: offsets are 8-aligned, so at least 8 bytes are left before the end; the
            // consumer is done with them.
            unsafe { self.ring.words.write(at, &WRAP.to_le_bytes()) };
        }
        self.written = end;
        Some((at + skip) & (capacity - 1))
    }
}

/// An entry of a byte ring.
enum ByteRingEntry<R> {
    Wrap,
    Large,
    Record(R),
}

impl ByteConsumer {
    /// Returns true if there are published records that have not been read.
    pub(crate) fn has_pending(&self) -> bool {
        self.ring.written.0.load(Ordering::Acquire) != self.read
    }

    /// Passes up to `max` records to `f`, in order, until it returns false (that record counts as
    /// read). A record of the side queue comes with its buffer. Returns the number read.
    pub(crate) fn drain(
        &mut self,
        max: usize,
        mut f: impl FnMut(&[u8], Option<&LongRecord>) -> bool,
    ) -> usize {
        let written = self.ring.written.0.load(Ordering::Acquire);
        self.prefetch_records(written);
        let start = self.read;
        let mut count = 0;
        let mut go = true;
        while go && count < max && self.read != written {
            if let Some(more) = self.read_one(&mut f) {
                count += 1;
                go = more;
            }
        }
        if self.read != start {
            self.ring.read.0.store(self.read, Ordering::Release);
        }
        count
    }

    /// Each record's length leads to the next, so without this their cache misses would not overlap.
    fn prefetch_records(&self, written: u64) {
        let start = self.ring.words.0.as_ptr().cast::<u8>();
        let ahead = self.read..written.min(self.read + PREFETCH_BYTES);
        for position in ahead.step_by(prefetch::LINE_BYTES) {
            prefetch::line(start.wrapping_add(position as usize & (self.ring.capacity - 1)));
        }
    }

    /// Reads one record, or skips a wrap marker and returns `None`.
    fn read_one(&mut self, f: &mut impl FnMut(&[u8], Option<&LongRecord>) -> bool) -> Option<bool> {
        let (found, next) = self.entry_at(self.read, |record| f(record, None));
        self.read = next;
        match found {
            ByteRingEntry::Wrap => None,
            ByteRingEntry::Large => {
                let record = LongRecord::new(self.take_large());
                Some(f(&record[LEN_BYTES..], Some(&record)))
            }
            ByteRingEntry::Record(more) => Some(more),
        }
    }

    /// Returns the entry at `position` and the position after it. `position` must be between `read`
    /// and a value of `written` loaded with Acquire.
    fn entry_at<R>(&self, position: u64, f: impl FnOnce(&[u8]) -> R) -> (ByteRingEntry<R>, u64) {
        let at = position as usize & (self.ring.capacity - 1);
        // SAFETY: the entry is published, and the producer does not write it until `read` advances.
        let len = unsafe {
            self.ring.words.with(at, LEN_BYTES, |b| {
                u32::from_le_bytes(b.try_into().expect("four bytes"))
            })
        };
        let (found, bytes) = match len {
            WRAP => (ByteRingEntry::Wrap, self.ring.capacity - at),
            LARGE => (ByteRingEntry::Large, footprint(0)),
            // SAFETY: as above; the whole record was published together with its length.
            len => (
                ByteRingEntry::Record(unsafe {
                    self.ring.words.with(at + LEN_BYTES, len as usize, f)
                }),
                footprint(len as usize),
            ),
        };
        (found, position + bytes as u64)
    }

    fn take_large(&self) -> Vec<u8> {
        let mut large = self.ring.large.lock().expect("lock poisoned");
        let record = large
            .records
            .pop_front()
            .expect("a large record is queued before its mark is published");
        large.bytes -= record.len();
        record
    }
}

// ---- values

struct SlotRing<T> {
    slots: Box<[UnsafeCell<MaybeUninit<T>>]>,
    written: Padded<AtomicU64>,
    read: Padded<AtomicU64>,
}

// SAFETY: a slot is written only by the one producer while it lies outside read..written, and read
// only by the one consumer while inside; the positions' Release stores and Acquire loads order the
// accesses. Values move between threads, hence Send.
unsafe impl<T: Send> Send for SlotRing<T> {}
// SAFETY: as above.
unsafe impl<T: Send> Sync for SlotRing<T> {}

/// The producer end of a slot ring.
pub(crate) struct SlotProducer<T> {
    ring: Arc<SlotRing<T>>,
    written: u64,
    read_seen: u64,
}

/// The consumer end of a slot ring.
pub(crate) struct SlotConsumer<T> {
    ring: Arc<SlotRing<T>>,
    read: u64,
}

/// Creates a ring of `slots` values, which must be a power of two.
pub(crate) fn slot_ring<T: Copy + Send>(slots: usize) -> (SlotProducer<T>, SlotConsumer<T>) {
    assert!(
        slots.is_power_of_two(),
        "a ring's capacity is a power of two"
    );
    let ring = Arc::new(SlotRing {
        slots: (0..slots)
            .map(|_| UnsafeCell::new(MaybeUninit::uninit()))
            .collect(),
        written: Padded(AtomicU64::new(0)),
        read: Padded(AtomicU64::new(0)),
    });
    (
        SlotProducer {
            ring: ring.clone(),
            written: 0,
            read_seen: 0,
        },
        SlotConsumer { ring, read: 0 },
    )
}

/// Runs `f` on the slot's memory, with either the `std` or the loom cell.
fn with_slot<T, R>(
    slot: &UnsafeCell<MaybeUninit<T>>,
    f: impl FnOnce(*mut MaybeUninit<T>) -> R,
) -> R {
    #[cfg(not(feature = "loom"))]
    return f(slot.get());
    #[cfg(feature = "loom")]
    return slot.with_mut(f);
}

impl<T: Copy + Send> SlotProducer<T> {
    /// Writes a value without publishing it. Returns the value if the ring is full.
    pub(crate) fn push(&mut self, value: T) -> Result<(), T> {
        let slots = self.ring.slots.len() as u64;
        if self.written - self.read_seen == slots {
            self.read_seen = self.ring.read.0.load(Ordering::Acquire);
            if self.written - self.read_seen == slots {
                return Err(value);
            }
        }
        let slot = &self.ring.slots[(self.written & (slots - 1)) as usize];
        // SAFETY: the slot lies outside read..written, so only this producer touches it.
        with_slot(slot, |memory| unsafe {
            memory.write(MaybeUninit::new(value))
        });
        self.written += 1;
        Ok(())
    }

    /// Makes everything pushed so far visible to the consumer.
    pub(crate) fn publish(&mut self) {
        self.ring.written.0.store(self.written, Ordering::Release);
    }
}

impl<T: Copy + Send> SlotConsumer<T> {
    /// Returns true if there are published values that have not been read.
    pub(crate) fn has_pending(&self) -> bool {
        self.ring.written.0.load(Ordering::Acquire) != self.read
    }

    /// Passes all published values to `f`, in order.
    pub(crate) fn drain(&mut self, mut f: impl FnMut(T)) {
        let written = self.ring.written.0.load(Ordering::Acquire);
        if written == self.read {
            return;
        }
        let mask = self.ring.slots.len() as u64 - 1;
        while self.read != written {
            let slot = &self.ring.slots[(self.read & mask) as usize];
            // SAFETY: the slot precedes the `written` loaded with Acquire, so it is initialised and
            // the producer does not write it.
            f(with_slot(slot, |memory| unsafe { (*memory).assume_init() }));
            self.read += 1;
        }
        self.ring.read.0.store(self.read, Ordering::Release);
    }
}

#[cfg(test)]
mod tests;
