//! An array of buckets that one writer changes in place, while readers see the contents of their
//! own versions.
//!
//! Before a version first changes a bucket, the writer saves a copy. The copies of a bucket form a
//! chain from newest to oldest, in which a reader finds the one for its version. A copy is freed
//! like any object of the heap, so an old version retains at most one for each bucket.
//!
//! ```text
//! bucket   head: version of the last change << 4 | length   link to the next older copy   14 slots
//! link     serial number of the copy << 32 | its place
//! ```
//! A reader may be passing a copy when it is freed. Places of copies therefore never hold anything
//! else, and the serial number tells the reader to start again.

use super::memory::discard_pages;
use falconer_wire::prefetch;
#[cfg(feature = "loom")]
use loom::sync::atomic::{AtomicU32, AtomicU64, fence};
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
#[cfg(not(feature = "loom"))]
use std::sync::atomic::{AtomicU32, AtomicU64, fence};
use std::sync::{Arc, OnceLock};

pub(crate) const SLOTS: usize = 14;
const LEN_BITS: u32 = 4;
const BUCKET_BYTES: usize = size_of::<Bucket>();
/// Items that are allocated at a time.
const PAGE_ITEMS: usize = if cfg!(feature = "loom") { 2 } else { 512 };
const DIRECTORY_PAGES: usize = if cfg!(feature = "loom") { 4 } else { 1024 };
/// Number of places for copies that keep their memory. Only a long-lived version needs more.
const KEPT_COPIES: usize = if cfg!(test) { 1 } else { 32 } * PAGE_ITEMS;
/// Pages released per published version, at one system call each.
const RELEASED_PER_VERSION: usize = 16;

type Directory<T> = [OnceLock<Box<[T; PAGE_ITEMS]>>; DIRECTORY_PAGES];

/// An array that grows without moving its items.
struct Pages<T>([OnceLock<Box<Directory<T>>>; DIRECTORY_PAGES]);

impl<T: Default> Pages<T> {
    fn new() -> Pages<T> {
        Pages([const { OnceLock::new() }; DIRECTORY_PAGES])
    }

    /// Makes the item at `at` exist.
    fn reserve(&self, at: usize) {
        let page = at / PAGE_ITEMS;
        self.0[page / DIRECTORY_PAGES].get_or_init(boxed)[page % DIRECTORY_PAGES]
            .get_or_init(boxed);
    }

    #[inline(always)]
    fn page(&self, page: usize) -> &[T; PAGE_ITEMS] {
        self.0[page / DIRECTORY_PAGES]
            .get()
            .and_then(|directory| directory[page % DIRECTORY_PAGES].get())
            .expect("the page is reserved")
    }

    #[inline(always)]
    fn get(&self, at: u32) -> &T {
        &self.page(at as usize / PAGE_ITEMS)[at as usize % PAGE_ITEMS]
    }
}

/// Builds a large array without passing it over the stack.
fn boxed<T: Default, const N: usize>() -> Box<[T; N]> {
    let items: Box<[T]> = std::iter::repeat_with(T::default).take(N).collect();
    items.try_into().ok().expect("there are N items")
}

/// Two adjacent cache lines, which the CPU fetches together.
#[derive(Default)]
#[repr(C, align(128))]
pub(crate) struct Bucket {
    head: AtomicU64,
    older: AtomicU64,
    slots: [AtomicU64; SLOTS],
}

impl Bucket {
    /// Returns what [`BucketMut::set_len`] stored.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.head.load(Relaxed) as usize % (1 << LEN_BITS)
    }

    #[inline]
    pub(crate) fn slot(&self, at: usize) -> u64 {
        self.slots[at].load(Relaxed)
    }

    /// Returns the first `len` slots.
    #[inline]
    pub(crate) fn slots(&self, len: usize) -> impl Iterator<Item = u64> {
        self.slots[..len].iter().map(|slot| slot.load(Relaxed))
    }

    #[inline]
    pub(crate) fn prefetch(&self) {
        let start: *const u8 = std::ptr::from_ref(self).cast();
        prefetch::line(start);
        prefetch::line(start.wrapping_add(BUCKET_BYTES / 2));
    }

    #[inline]
    fn changed_in(&self) -> u64 {
        self.head.load(Acquire) >> LEN_BITS
    }
}

/// A bucket of the version being built.
pub(crate) struct BucketMut<'a>(&'a Bucket);

impl BucketMut<'_> {
    /// The caller may give `SLOTS + 1` a meaning of its own.
    #[inline]
    pub(crate) fn set_len(&self, len: usize) {
        debug_assert!(len <= SLOTS + 1);
        let head = self.0.changed_in() << LEN_BITS | len as u64;
        self.0.head.store(head, Release);
    }

    #[inline]
    pub(crate) fn set_slot(&self, at: usize, word: u64) {
        self.0.slots[at].store(word, Relaxed);
    }
}

impl std::ops::Deref for BucketMut<'_> {
    type Target = Bucket;

    fn deref(&self) -> &Bucket {
        self.0
    }
}

/// The state that readers share with the writer.
pub(crate) struct BucketTable {
    current: Pages<Bucket>,
    copies: Pages<Bucket>,
    /// By place: the serial number of the copy, or 0 if the place is free.
    serials: Pages<AtomicU32>,
}

impl BucketTable {
    pub(super) fn new() -> Arc<BucketTable> {
        Arc::new(BucketTable {
            current: Pages::new(),
            copies: Pages::new(),
            serials: Pages::new(),
        })
    }

    /// Returns the bucket that the writer changes. Only [`BucketTable::read`] may read it.
    #[inline(always)]
    pub(crate) fn current(&self, number: u32) -> &Bucket {
        self.current.get(number)
    }

    /// Prefetches the newest copy of a bucket that has changed since `version`.
    #[inline]
    pub(crate) fn prefetch_copy(&self, bucket: &Bucket, version: u64) {
        if bucket.changed_in() > version {
            let place = bucket.older.load(Acquire) as u32;
            self.copies.get(place).prefetch();
            prefetch::line(std::ptr::from_ref(self.serials.get(place)).cast());
        }
    }

    /// Returns what `read` makes of the bucket as it was in `version`, which the caller holds.
    ///
    /// A first call of `read` may see a half-changed bucket, so it must not follow any handle.
    #[inline(always)]
    pub(crate) fn read<T>(&self, bucket: &Bucket, version: u64, read: impl Fn(&Bucket) -> T) -> T {
        let result = read(bucket);

        // The writer raises the version before it changes a slot. If `read` saw a change, this sees
        // the version.
        fence(Acquire);
        if bucket.changed_in() <= version {
            return result;
        }

        std::hint::cold_path();
        read(self.copy_for(bucket, version))
    }

    /// Returns the copy that `version` retains. It does not change while that version is held.
    #[inline(never)]
    fn copy_for(&self, bucket: &Bucket, version: u64) -> &Bucket {
        let mut link = bucket.older.load(Acquire);
        let mut freed = 0;
        loop {
            // For a held version, a copy leaves its chain before it is freed.
            assert!(link != 0 && link != freed, "the version is not held");

            let copy = self.copies.get(link as u32);
            let changed_in = copy.changed_in();
            let older = copy.older.load(Acquire);

            // If the copy was freed meanwhile, both values may be those of another bucket.
            if self.serials.get(link as u32).load(Acquire) != (link >> 32) as u32 {
                freed = link;
                link = bucket.older.load(Acquire);
            } else if changed_in <= version {
                return copy;
            } else {
                link = older;
            }
        }
    }
}

/// What links to a copy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Referrer {
    None,
    Bucket(u32),
    Copy(u32),
}

/// The writer of a [`BucketTable`].
pub(super) struct BucketWriter {
    table: Arc<BucketTable>,
    len: u32,
    chains: CopyChains,
}

/// Allocates the places of copies, and knows their chains from oldest to newest.
#[derive(Default)]
struct CopyChains {
    /// By place.
    referrers: Vec<Referrer>,
    /// The free places below [`KEPT_COPIES`], and the others.
    free_kept: Vec<u32>,
    free_surplus: Vec<u32>,
    resident_pages: usize,
    last_serial: u32,
}

impl CopyChains {
    #[cold]
    fn add_place(&mut self, table: &BucketTable) -> u32 {
        let place = self.referrers.len();
        self.referrers.push(Referrer::None);
        table.copies.reserve(place);
        table.serials.reserve(place);
        self.resident_pages = self.resident_pages.max(place / PAGE_ITEMS + 1);
        place as u32
    }

    /// Records that `link` has moved. A link that no reader follows may be stale, and its place
    /// then has another referrer.
    #[inline]
    fn move_link(&mut self, link: u64, from: Referrer, to: Referrer) {
        if let Some(referrer) = self.referrers.get_mut(link as u32 as usize)
            && *referrer == from
        {
            *referrer = to;
        }
    }

    /// Puts a copy of the bucket at the start of its chain, and returns the copy's place.
    #[inline]
    fn save(&mut self, table: &BucketTable, number: u32, bucket: &Bucket) -> u32 {
        let free = self.free_kept.pop().or_else(|| self.free_surplus.pop());
        let place = free.unwrap_or_else(|| self.add_place(table));
        self.last_serial = self.last_serial.checked_add(1).unwrap_or(1);
        table.serials.get(place).store(self.last_serial, Release);

        let copy = table.copies.get(place);
        let older = bucket.older.load(Relaxed);
        copy.head.store(bucket.head.load(Relaxed), Release);
        copy.older.store(older, Release);
        for (to, from) in copy.slots.iter().zip(&bucket.slots) {
            to.store(from.load(Relaxed), Relaxed);
        }

        self.move_link(older, Referrer::Bucket(number), Referrer::Copy(place));
        self.referrers[place as usize] = Referrer::Bucket(number);
        let link = u64::from(self.last_serial) << 32 | u64::from(place);
        bucket.older.store(link, Release);
        place
    }
}

impl BucketWriter {
    pub(super) fn new(table: Arc<BucketTable>) -> BucketWriter {
        BucketWriter {
            table,
            len: 0,
            chains: CopyChains::default(),
        }
    }

    /// Appends an empty bucket, which versions before `building` must not read.
    pub(super) fn push(&mut self, building: u64) {
        self.table.current.reserve(self.len as usize);
        let bucket = self.table.current.get(self.len);
        bucket.head.store(building << LEN_BITS, Relaxed);
        self.len += 1;
    }

    /// Lets the version `building` change a bucket. If that takes a copy, `retire` gets its place.
    #[inline(always)]
    pub(super) fn make_mut(
        &mut self,
        number: u32,
        building: u64,
        retire: impl FnOnce(u32),
    ) -> BucketMut<'_> {
        let bucket = self.table.current.get(number);
        if bucket.changed_in() != building {
            retire(self.chains.save(&self.table, number, bucket));

            let head = building << LEN_BITS | bucket.len() as u64;
            bucket.head.store(head, Release);
            // Pairs with the fence in `BucketTable::read`.
            fence(Release);
        }
        BucketMut(bucket)
    }

    /// Returns the first version that reads the copy.
    pub(super) fn created_in(&self, place: u32) -> u64 {
        self.table.copies.get(place).changed_in()
    }

    /// Frees a copy that no held version reads. No version before `oldest` is held.
    #[inline]
    pub(super) fn free(&mut self, place: u32, oldest: u64) {
        let BucketWriter { table, chains, .. } = self;
        let copy = table.copies.get(place);
        let older = copy.older.load(Relaxed);
        let referrer = std::mem::replace(&mut chains.referrers[place as usize], Referrer::None);

        // Only an older version passes this copy. Without one the link may go stale, which spares
        // a write to a cache line that readers share.
        if oldest < copy.changed_in() {
            let newer = match referrer {
                Referrer::Bucket(number) => table.current.get(number),
                Referrer::Copy(place) => table.copies.get(place),
                Referrer::None => unreachable!("a chain is whole down to the oldest version"),
            };
            newer.older.store(older, Release);
            chains.move_link(older, Referrer::Copy(place), referrer);
        } else {
            chains.move_link(older, Referrer::Copy(place), Referrer::None);
        }

        table.serials.get(place).store(0, Release);
        if (place as usize) < KEPT_COPIES {
            chains.free_kept.push(place);
        } else {
            chains.free_surplus.push(place);
        }
    }

    /// Returns whether pages of copies are waiting to be released.
    pub(super) fn has_excess(&self) -> bool {
        self.chains.resident_pages > self.chains.referrers.len().div_ceil(PAGE_ITEMS)
    }

    /// Returns some pages to the operating system, once all surplus places are free.
    pub(super) fn release_spare(&mut self) {
        let surplus = self.chains.free_surplus.len();
        if surplus > 0 && KEPT_COPIES + surplus == self.chains.referrers.len() {
            self.chains.free_surplus = Vec::new();
            self.chains.referrers.truncate(KEPT_COPIES);
            self.chains.referrers.shrink_to_fit();
        }

        for _ in 0..RELEASED_PER_VERSION {
            if !self.has_excess() {
                break;
            }
            self.chains.resident_pages -= 1;
            discard_pages(self.table.copies.page(self.chains.resident_pages));
        }
    }

    pub(super) fn copied_bytes(&self) -> usize {
        let chains = &self.chains;
        (chains.referrers.len() - chains.free_kept.len() - chains.free_surplus.len()) * BUCKET_BYTES
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.len as usize * BUCKET_BYTES + self.copied_bytes()
    }

    pub(super) fn resident_bytes(&self) -> usize {
        (self.len as usize + self.chains.resident_pages * PAGE_ITEMS) * BUCKET_BYTES
    }
}

#[cfg(all(test, feature = "loom"))]
mod loom_tests {
    use super::*;

    /// Fills two slots with `word`, and returns the place of the copy.
    fn write(writer: &mut BucketWriter, number: u32, version: u64, word: u64) -> Option<u32> {
        let mut copy = None;
        let bucket = writer.make_mut(number, version, |place| copy = Some(place));
        bucket.set_slot(0, word);
        bucket.set_slot(1, word);
        copy
    }

    /// Reads bucket 0 in version 1, after `before` and concurrently with `during`.
    fn check<T: 'static>(before: fn(&mut BucketWriter) -> T, during: fn(&mut BucketWriter, T)) {
        loom::model(move || {
            let table = BucketTable::new();
            table.copies.reserve(2);
            table.serials.reserve(2);
            let mut writer = BucketWriter::new(table.clone());
            for number in 0..2 {
                writer.push(1);
                write(&mut writer, number, 1, 10 + u64::from(number));
            }
            let prepared = before(&mut writer);

            let reader = loom::thread::spawn(move || {
                table.read(table.current(0), 1, |bucket| {
                    [bucket.slot(0), bucket.slot(1)]
                })
            });
            during(&mut writer, prepared);

            assert_eq!(reader.join().unwrap(), [10, 10]);
        });
    }

    #[test]
    fn loom_a_reader_does_not_see_a_change_in_place() {
        check(
            |_| (),
            |writer, ()| {
                write(writer, 0, 2, 20);
            },
        );
    }

    #[test]
    fn loom_a_reader_passes_a_copy_that_is_reused() {
        check(
            |writer| {
                write(writer, 0, 2, 20);
                write(writer, 0, 3, 30).unwrap()
            },
            |writer, of_version_2| {
                writer.free(of_version_2, 1);
                assert_eq!(write(writer, 1, 4, 41), Some(of_version_2));
            },
        );
    }
}
