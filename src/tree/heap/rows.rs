//! An array of rows that one writer changes in place, while readers see the contents of their own
//! versions. The buckets of the path index and the records of parents are rows.
//!
//! Before a version first changes a row, the writer saves a copy. The copies of a row form a chain
//! from newest to oldest, in which a reader finds the one for its version. A copy is freed like any
//! object of the heap, so an old version retains at most one for each row.
//!
//! ```text
//! row    head: version of the last change << 4 | length   link to the next older copy   slots
//! link   serial number of the copy << 32 | its place
//! prefix link   0 << 32 | 1 << 31 | length
//! ```
//! A reader may be passing a copy when it is freed. Places of copies therefore never hold anything
//! else, and the serial number tells the reader to start again.
//!
//! Most inserts into a large index append to a row that all held versions read alike. They save no
//! copy: a *prefix link* tells older versions how many of the row's own slots are theirs. It becomes
//! a copy if the row changes again while such a version is held.

use super::memory::discard_pages;
use falconer_wire::prefetch;
#[cfg(feature = "loom")]
use loom::sync::atomic::{AtomicU32, AtomicU64, fence};
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
#[cfg(not(feature = "loom"))]
use std::sync::atomic::{AtomicU32, AtomicU64, fence};
use std::sync::{Arc, OnceLock};

const LEN_BITS: u32 = 4;
/// Items that are allocated at a time.
const PAGE_ITEMS: usize = if cfg!(feature = "loom") { 2 } else { 512 };
const DIRECTORY_PAGES: usize = if cfg!(feature = "loom") { 4 } else { 1024 };
/// Number of places for copies that keep their memory. Only a long-lived version needs more.
const KEPT_COPIES: usize = if cfg!(test) { 1 } else { 32 } * PAGE_ITEMS;
/// Pages released per published version, at one system call each.
const RELEASED_PER_VERSION: usize = 16;
/// Prefetch distance, in free places, while saving copies.
const SAVED_AHEAD: usize = 2;
/// Higher than any place.
const PREFIX_LINK: u64 = 1 << 31;

/// Returns the length in a prefix link, or `None` for any other link.
#[inline]
fn prefix_len(link: u64) -> Option<usize> {
    let len = link ^ PREFIX_LINK;
    (len < 1 << LEN_BITS).then_some(len as usize)
}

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

/// With its two further words, a row fills whole cache lines.
#[repr(C, align(64))]
pub(crate) struct Row<const SLOTS: usize> {
    head: AtomicU64,
    older: AtomicU64,
    slots: [AtomicU64; SLOTS],
}

impl<const SLOTS: usize> Default for Row<SLOTS> {
    fn default() -> Row<SLOTS> {
        Row {
            head: AtomicU64::default(),
            older: AtomicU64::default(),
            slots: std::array::from_fn(|_| AtomicU64::default()),
        }
    }
}

impl<const SLOTS: usize> Row<SLOTS> {
    /// Returns what [`RowMut::set_len`] stored.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.head.load(Relaxed) as usize % (1 << LEN_BITS)
    }

    #[inline]
    pub(crate) fn slot(&self, at: usize) -> u64 {
        self.slots[at].load(Relaxed)
    }

    /// Like [`Row::slot`]. If the word is from [`Row::share`], the caller also sees everything that
    /// the writer wrote before it.
    #[inline]
    pub(crate) fn shared_slot(&self, at: usize) -> u64 {
        self.slots[at].load(Acquire)
    }

    /// Changes a slot without saving a copy, so that readers of older versions see the word too.
    /// They must be able to tell from the words which part of them is theirs.
    #[inline]
    pub(crate) fn share(&self, at: usize, word: u64) {
        self.slots[at].store(word, Release);
    }

    /// Returns the first `len` slots.
    #[inline]
    pub(crate) fn slots(&self, len: usize) -> impl Iterator<Item = u64> {
        self.slots[..len].iter().map(|slot| slot.load(Relaxed))
    }

    #[inline]
    pub(crate) fn prefetch(&self) {
        let start: *const u8 = std::ptr::from_ref(self).cast();
        for offset in (0..size_of::<Self>()).step_by(prefetch::LINE_BYTES) {
            prefetch::line(start.wrapping_add(offset));
        }
    }

    #[inline]
    fn prefetch_for_write(&self) {
        let lines = size_of::<Self>() / prefetch::LINE_BYTES;
        prefetch::lines_for_write(std::ptr::from_ref(self).cast(), lines);
    }

    /// Returns the version that has saved a copy of the row last, or else added it.
    #[inline]
    pub(crate) fn changed_in(&self) -> u64 {
        self.head.load(Acquire) >> LEN_BITS
    }

    /// Sends readers of versions before `building` along the link, which must be in place.
    #[inline]
    fn begin_version(&self, building: u64) {
        let head = building << LEN_BITS | self.len() as u64;
        self.head.store(head, Release);
        // Pairs with the fence in `RowTable::read`.
        fence(Release);
    }

    /// Returns the row as older versions read it, if it has a prefix link.
    #[inline(never)]
    fn prefix(&self) -> Option<Row<SLOTS>> {
        let link = self.older.load(Acquire);
        let prefix = Row {
            head: AtomicU64::new(prefix_len(link)? as u64),
            older: AtomicU64::default(),
            slots: std::array::from_fn(|at| AtomicU64::new(self.slot(at))),
        };

        // The writer replaces the link before it changes one of those slots. The row gets no other
        // prefix link while the caller's version is held.
        fence(Acquire);
        (self.older.load(Acquire) == link).then_some(prefix)
    }
}

/// A row of the version being built.
pub(crate) struct RowMut<'a, const SLOTS: usize>(&'a Row<SLOTS>);

impl<const SLOTS: usize> RowMut<'_, SLOTS> {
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

impl<const SLOTS: usize> std::ops::Deref for RowMut<'_, SLOTS> {
    type Target = Row<SLOTS>;

    fn deref(&self) -> &Row<SLOTS> {
        self.0
    }
}

/// The state that readers share with the writer.
pub(crate) struct RowTable<const SLOTS: usize> {
    current: Pages<Row<SLOTS>>,
    copies: Pages<Row<SLOTS>>,
    /// By place: the serial number of the copy, or 0 if the place is free.
    serials: Pages<AtomicU32>,
}

impl<const SLOTS: usize> RowTable<SLOTS> {
    pub(super) fn new() -> Arc<RowTable<SLOTS>> {
        Arc::new(RowTable {
            current: Pages::new(),
            copies: Pages::new(),
            serials: Pages::new(),
        })
    }

    /// Returns the row that the writer changes. Only [`RowTable::read`] may read it.
    #[inline(always)]
    pub(crate) fn current(&self, number: u32) -> &Row<SLOTS> {
        self.current.get(number)
    }

    /// Prefetches the newest copy of a row that has changed since `version`.
    #[inline]
    pub(crate) fn prefetch_copy(&self, row: &Row<SLOTS>, version: u64) {
        if row.changed_in() <= version {
            return;
        }
        let link = row.older.load(Acquire);
        if prefix_len(link).is_none() {
            let place = link as u32;
            self.copies.get(place).prefetch();
            prefetch::line(std::ptr::from_ref(self.serials.get(place)).cast());
        }
    }

    /// Returns what `read` makes of the row as it was in `version`, which the caller holds.
    ///
    /// A first call of `read` may see a half-changed row, so it must not follow any handle.
    #[inline(always)]
    pub(crate) fn read<T>(
        &self,
        row: &Row<SLOTS>,
        version: u64,
        read: impl Fn(&Row<SLOTS>) -> T,
    ) -> T {
        let result = read(row);

        // The writer raises the version before it changes a slot. If `read` saw a change, this sees
        // the version.
        fence(Acquire);
        if row.changed_in() <= version {
            return result;
        }

        std::hint::cold_path();
        match row.prefix() {
            Some(prefix) => read(&prefix),
            None => read(self.copy_for(row, version)),
        }
    }

    /// Returns the copy that `version` retains. It does not change while that version is held.
    #[inline(never)]
    fn copy_for(&self, row: &Row<SLOTS>, version: u64) -> &Row<SLOTS> {
        let mut link = row.older.load(Acquire);
        let mut freed = 0;
        loop {
            // For a held version, a copy leaves its chain before it is freed.
            assert!(link != 0 && link != freed, "the version is not held");

            let copy = self.copies.get(link as u32);
            let changed_in = copy.changed_in();
            let older = copy.older.load(Acquire);

            // If the copy was freed meanwhile, both values may be those of another row.
            if self.serials.get(link as u32).load(Acquire) != (link >> 32) as u32 {
                freed = link;
                link = row.older.load(Acquire);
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
    Row(u32),
    Copy(u32),
}

/// What the writer knows about a copy. Freeing it then needs none of its cache lines.
#[derive(Clone, Copy)]
struct Place {
    /// The first version that reads the copy.
    created_in: u64,
    /// Meaningful only while a version before that one is held.
    referrer: Referrer,
}

/// The writer of a [`RowTable`].
pub(super) struct RowWriter<const SLOTS: usize> {
    table: Arc<RowTable<SLOTS>>,
    len: u32,
    chains: CopyChains,
}

/// Allocates the places of copies, and knows their chains from oldest to newest.
#[derive(Default)]
struct CopyChains {
    places: Vec<Place>,
    /// No version before this one is held.
    oldest: u64,
    /// The free places below [`KEPT_COPIES`], and the others.
    free_kept: Vec<u32>,
    free_surplus: Vec<u32>,
    resident_pages: usize,
    last_serial: u32,
}

impl CopyChains {
    #[cold]
    fn add_place<const SLOTS: usize>(&mut self, table: &RowTable<SLOTS>) -> u32 {
        let place = self.places.len();
        self.places.push(Place {
            created_in: 0,
            referrer: Referrer::None,
        });
        table.copies.reserve(place);
        table.serials.reserve(place);
        self.resident_pages = self.resident_pages.max(place / PAGE_ITEMS + 1);
        place as u32
    }

    /// Returns whether a reader may pass a copy on its way to an older one. Once that is false, it
    /// stays so for this copy and all older ones, and the links between them may go stale.
    #[inline]
    fn is_passed(&self, created_in: u64) -> bool {
        self.oldest < created_in
    }

    /// Records that `link` has moved. A link that no reader follows may be stale, and its place
    /// then has another referrer.
    #[inline]
    fn move_link(&mut self, link: u64, from: Referrer, to: Referrer) {
        if let Some(place) = self.places.get_mut(link as u32 as usize)
            && place.referrer == from
        {
            place.referrer = to;
        }
    }

    /// Puts a copy of the row, with this `head` and link, at the start of its chain. Returns the
    /// copy's place.
    #[inline]
    fn save<const SLOTS: usize>(
        &mut self,
        table: &RowTable<SLOTS>,
        number: u32,
        row: &Row<SLOTS>,
        (head, older): (u64, u64),
    ) -> u32 {
        let free = self.free_kept.pop().or_else(|| self.free_surplus.pop());
        let place = free.unwrap_or_else(|| self.add_place(table));
        if let Some(ahead) = self.free_kept.iter().nth_back(SAVED_AHEAD) {
            table.copies.get(*ahead).prefetch_for_write();
        }
        self.last_serial = self.last_serial.checked_add(1).unwrap_or(1);
        table.serials.get(place).store(self.last_serial, Release);

        let copy = table.copies.get(place);
        copy.head.store(head, Release);
        copy.older.store(older, Release);
        for (to, from) in copy.slots.iter().zip(&row.slots) {
            to.store(from.load(Relaxed), Relaxed);
        }

        let created_in = head >> LEN_BITS;
        if self.is_passed(created_in) {
            self.move_link(older, Referrer::Row(number), Referrer::Copy(place));
        }
        self.places[place as usize] = Place {
            created_in,
            referrer: Referrer::Row(number),
        };
        let link = u64::from(self.last_serial) << 32 | u64::from(place);
        row.older.store(link, Release);
        place
    }
}

impl<const SLOTS: usize> RowWriter<SLOTS> {
    pub(super) fn new(table: Arc<RowTable<SLOTS>>) -> RowWriter<SLOTS> {
        RowWriter {
            table,
            len: 0,
            chains: CopyChains::default(),
        }
    }

    /// Appends an empty row, which versions before `building` must not read. Returns its number.
    pub(super) fn push(&mut self, building: u64) -> u32 {
        let rows_max = DIRECTORY_PAGES * DIRECTORY_PAGES * PAGE_ITEMS;
        assert!((self.len as usize) < rows_max, "more than {rows_max} rows");

        self.table.current.reserve(self.len as usize);
        let row = self.table.current.get(self.len);
        row.head.store(building << LEN_BITS, Relaxed);
        self.len += 1;
        self.len - 1
    }

    /// Lets the version `building` change a row. `retire` gets the place of each copy that this takes.
    #[inline(always)]
    pub(super) fn make_mut(
        &mut self,
        number: u32,
        building: u64,
        mut retire: impl FnMut(u32),
    ) -> RowMut<'_, SLOTS> {
        let row = self.table.current.get(number);
        if self.chains.is_passed(row.changed_in())
            && let Some(len) = prefix_len(row.older.load(Relaxed))
        {
            std::hint::cold_path();
            // All versions before the append read this copy.
            retire(self.chains.save(&self.table, number, row, (len as u64, 0)));
            // Pairs with the fence in `Row::prefix`.
            fence(Release);
        }

        if row.changed_in() != building {
            let words = (row.head.load(Relaxed), row.older.load(Relaxed));
            retire(self.chains.save(&self.table, number, row, words));
            row.begin_version(building);
        }
        RowMut(row)
    }

    /// Appends a word to a row in the version `building`. Returns false if the row is full.
    #[inline(always)]
    pub(super) fn try_append(
        &mut self,
        number: u32,
        building: u64,
        word: u64,
        retire: impl FnMut(u32),
    ) -> bool {
        let row = self.table.current.get(number);
        let len = row.len();
        if len >= SLOTS {
            return false;
        }

        let row = if row.changed_in() == building {
            RowMut(row)
        } else if self.chains.is_passed(row.changed_in()) {
            self.make_mut(number, building, retire)
        } else {
            row.older.store(PREFIX_LINK | len as u64, Release);
            row.begin_version(building);
            RowMut(row)
        };
        row.set_slot(len, word);
        row.set_len(len + 1);
        true
    }

    /// Returns the first version that reads the copy.
    pub(super) fn created_in(&self, place: u32) -> u64 {
        self.chains.places[place as usize].created_in
    }

    /// Notes that no version before `oldest` is held.
    pub(super) fn set_oldest(&mut self, oldest: u64) {
        self.chains.oldest = oldest;
    }

    /// Frees a copy that no held version reads.
    #[inline]
    pub(super) fn free(&mut self, place: u32) {
        let RowWriter { table, chains, .. } = self;
        let freed = &mut chains.places[place as usize];
        let referrer = std::mem::replace(&mut freed.referrer, Referrer::None);
        let created_in = freed.created_in;

        // Leaving a stale link spares a write to a cache line that readers share.
        if chains.is_passed(created_in) {
            let older = table.copies.get(place).older.load(Relaxed);
            let newer = match referrer {
                Referrer::Row(number) => table.current.get(number),
                Referrer::Copy(place) => table.copies.get(place),
                Referrer::None => unreachable!("a chain is whole down to the oldest version"),
            };
            newer.older.store(older, Release);
            chains.move_link(older, Referrer::Copy(place), referrer);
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
        self.chains.resident_pages > self.chains.places.len().div_ceil(PAGE_ITEMS)
    }

    /// Returns some pages to the operating system, once all surplus places are free.
    pub(super) fn release_spare(&mut self) {
        let surplus = self.chains.free_surplus.len();
        if surplus > 0 && KEPT_COPIES + surplus == self.chains.places.len() {
            self.chains.free_surplus = Vec::new();
            self.chains.places.truncate(KEPT_COPIES);
            self.chains.places.shrink_to_fit();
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
        (chains.places.len() - chains.free_kept.len() - chains.free_surplus.len())
            * size_of::<Row<SLOTS>>()
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.len as usize * size_of::<Row<SLOTS>>() + self.copied_bytes()
    }

    pub(super) fn resident_bytes(&self) -> usize {
        (self.len as usize + self.chains.resident_pages * PAGE_ITEMS) * size_of::<Row<SLOTS>>()
    }
}

#[cfg(all(test, feature = "loom"))]
mod loom_tests {
    use super::*;

    /// Fills two slots with `word`, and returns the place of the copy.
    fn write(writer: &mut RowWriter<2>, number: u32, version: u64, word: u64) -> Option<u32> {
        let mut copy = None;
        let row = writer.make_mut(number, version, |place| copy = Some(place));
        row.set_slot(0, word);
        row.set_slot(1, word);
        copy
    }

    /// Reads row 0 in version 1, after `before` and concurrently with `during`.
    fn check<T: 'static>(before: fn(&mut RowWriter<2>) -> T, during: fn(&mut RowWriter<2>, T)) {
        loom::model(move || {
            let table = RowTable::new();
            table.copies.reserve(2);
            table.serials.reserve(2);
            let mut writer = RowWriter::new(table.clone());
            for number in 0..2 {
                writer.push(1);
                write(&mut writer, number, 1, 10 + u64::from(number));
            }
            let prepared = before(&mut writer);

            let reader = loom::thread::spawn(move || {
                table.read(table.current(0), 1, |row| [row.slot(0), row.slot(1)])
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
    fn loom_a_reader_sees_neither_an_append_nor_the_change_after_it() {
        for changed_in in [2, 3] {
            loom::model(move || {
                let table = RowTable::<2>::new();
                table.copies.reserve(0);
                table.serials.reserve(0);
                let mut writer = RowWriter::new(table.clone());
                writer.push(1);
                writer.try_append(0, 1, 10, |_| ());
                writer.set_oldest(1);

                let reader = loom::thread::spawn(move || {
                    table.read(table.current(0), 1, |row| (row.len(), row.slot(0)))
                });
                writer.try_append(0, 2, 20, |_| panic!("an append saves no copy"));
                writer.make_mut(0, changed_in, |_| ()).set_slot(0, 30);

                assert_eq!(reader.join().unwrap(), (1, 10));
            });
        }
    }

    #[test]
    fn loom_a_reader_passes_a_copy_that_is_reused() {
        check(
            |writer| {
                write(writer, 0, 2, 20);
                write(writer, 0, 3, 30).unwrap()
            },
            |writer, of_version_2| {
                writer.set_oldest(1);
                writer.free(of_version_2);
                assert_eq!(write(writer, 1, 4, 41), Some(of_version_2));
            },
        );
    }
}
