//! The change files: recorded batches in the data directory, oldest first and without gaps.
//!
//! A file is called `changes.ZXID` and holds the batches after that zxid, each as a length, a
//! checksum and [`ChangeBatch::store`]. The files are only a cache of the history and are never
//! synced. Whatever fails to be written, read or verified is dropped together with everything
//! older, so an error shortens the history but never stops the server or leaves a hole.

use super::{ChangeBatch, Watermarks};
use crc32c::crc32c_append;
use falconer_log::disk::{Disk, Errno};
use falconer_wire::feed::FeedPosition;
use falconer_wire::jute::JuteReader;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;
use std::ops::Range;

const PREFIX: &str = "changes.";
/// Seeds the checksums, so that files in another format are dropped.
const FORMAT: u32 = 3;
/// A record's length and checksum.
const HEADER_BYTES: usize = 16;
/// Distance between the offsets that a file's index holds.
const SEEK_BYTES: u64 = 32 << 10;
/// Size from which one read or write takes no further record.
const IO_BYTES: usize = 256 << 10;
/// A file takes a sixteenth of the limit, within this range.
const FILE_BYTES: (u64, u64) = (4 << 10, 8 << 20);

/// Returns whether a file in the data directory belongs to the change feed.
pub fn is_change_file(name: &str) -> bool {
    name.starts_with(PREFIX)
}

fn start_of(name: &str) -> Option<Zxid> {
    u64::from_str_radix(name.strip_prefix(PREFIX)?, 16)
        .ok()
        .map(Zxid)
}

/// Returns the zxid after which the newest change file starts. Unless files are corrupt, no earlier
/// change remains to be recorded.
pub fn newest_change_file<D: Disk>(disk: &D) -> Option<Zxid> {
    disk.list()
        .ok()?
        .iter()
        .filter_map(|name| start_of(name))
        .max()
}

/// The disk space of the change files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangeFileLimits {
    /// Never exceeded.
    pub bytes_max: u64,
    /// Beyond this size, a file is kept only for `keep_ms`, except during and shortly after a
    /// backfill.
    pub bytes_kept: u64,
    pub keep_ms: u64,
}

impl Default for ChangeFileLimits {
    fn default() -> ChangeFileLimits {
        ChangeFileLimits {
            bytes_max: 256 << 20,
            bytes_kept: 256 << 20,
            keep_ms: 0,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ChangeFileError {
    #[error(transparent)]
    Io(#[from] Errno),
    #[error("the file is missing, incomplete or corrupt")]
    Corrupt,
}

/// How far the change files reach into the past.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HistoryReach {
    /// The Unix time of the oldest change in the files.
    pub oldest_change_ms: Option<i64>,
    /// The changes before that were dropped for their size, and not because their time was over.
    pub is_cut: bool,
}

impl HistoryReach {
    /// Returns the age of the oldest change at the Unix time `now_ms`, or 0 if there is none.
    pub fn seconds(&self, now_ms: i64) -> u64 {
        let age_ms = now_ms.saturating_sub(self.oldest_change_ms.unwrap_or(now_ms));
        age_ms.max(0) as u64 / 1000
    }
}

fn first_change_ms(batch: &ChangeBatch) -> Option<i64> {
    batch.changes.first().map(|change| change.time_ms)
}

#[derive(Default)]
struct ChangeFile {
    start: Zxid,
    bytes: u64,
    /// The time of the last write, or 0 if an earlier run made it.
    written_ms: u64,
    /// Positions with the offset of the batch that follows them. Empty until a file of an earlier
    /// run has been scanned.
    offsets: Vec<(FeedPosition, u64)>,
    watermarks: Watermarks,
    /// The Unix time of the first change, or `Some(None)` if there is none. `None` until the file
    /// has been read for it.
    first_change_ms: Option<Option<i64>>,
}

impl ChangeFile {
    fn name(&self) -> String {
        format!("{PREFIX}{:016x}", self.start.0)
    }

    /// Accounts for a record at the end of the file.
    fn note(&mut self, batch: &ChangeBatch, bytes: usize) {
        if self
            .offsets
            .last()
            .is_none_or(|(_, offset)| self.bytes >= offset + SEEK_BYTES)
        {
            self.offsets.push((batch.start, self.bytes));
        }
        for (session, zxid) in &batch.marks {
            self.watermarks.on_mark(*session, *zxid);
        }
        self.first_change_ms = Some(self.first_change_ms.flatten().or(first_change_ms(batch)));
        self.bytes += bytes as u64;
    }

    /// Returns the Unix time of the first change. Reads a file of an earlier run once.
    fn first_change_ms<D: Disk>(&mut self, disk: &D) -> Option<i64> {
        if self.first_change_ms.is_none() {
            let mut found = None;
            // A damaged file counts as empty. The first consumer that needs it drops it.
            let _ = self.read(disk, 0, |batch, _| {
                found = first_change_ms(&batch);
                found.is_none()
            });
            self.first_change_ms = Some(found);
        }
        self.first_change_ms.flatten()
    }

    /// Passes the batches from `offset` on, each with the size of its record, to `visit` until it
    /// returns false.
    fn read<D: Disk>(
        &self,
        disk: &D,
        mut offset: u64,
        mut visit: impl FnMut(ChangeBatch, usize) -> bool,
    ) -> Result<(), ChangeFileError> {
        let file = disk.open(&self.name())?.ok_or(ChangeFileError::Corrupt)?;
        let mut buffer = Vec::new();
        let mut wanted = IO_BYTES as u64;
        while offset < self.bytes {
            buffer.resize(wanted.min(self.bytes - offset) as usize, 0);
            disk.read_at(&file, offset, &mut buffer)?;
            let mut rest = &buffer[..];
            wanted = IO_BYTES as u64;
            while offset < self.bytes {
                let mut header = JuteReader::new(rest);
                let bytes = header
                    .i64()
                    .map_or(HEADER_BYTES as u64, |bytes| bytes as u64);
                let checksum = header.i64();
                if !(HEADER_BYTES as u64..=self.bytes - offset).contains(&bytes) {
                    return Err(ChangeFileError::Corrupt);
                }
                let Some((record, later)) = rest.split_at_checked(bytes as usize) else {
                    wanted = wanted.max(bytes);
                    break;
                };
                if checksum != Ok(crc32c_append(FORMAT, &record[HEADER_BYTES..]).into()) {
                    return Err(ChangeFileError::Corrupt);
                }
                let batch = ChangeBatch::load(&mut JuteReader::new(&record[HEADER_BYTES..]))
                    .map_err(|_| ChangeFileError::Corrupt)?;
                if !visit(batch, record.len()) {
                    return Ok(());
                }
                rest = later;
                offset += bytes;
            }
        }
        Ok(())
    }

    /// Indexes the consecutive batches that end at or before `until`, and forgets the rest. Returns
    /// the end of the last one.
    fn scan<D: Disk>(
        &mut self,
        disk: &D,
        until: Zxid,
        mut visit: impl FnMut(&ChangeBatch),
    ) -> Option<FeedPosition> {
        let mut scanned = ChangeFile {
            start: self.start,
            written_ms: self.written_ms,
            ..ChangeFile::default()
        };
        let mut end = None;
        // An error only ends the valid part. The caller checks how far that reaches.
        let _ = self.read(disk, 0, |batch, bytes| {
            let is_next = end.map_or(batch.start.zxid == self.start, |end| batch.start == end)
                && batch.end.zxid <= until;
            if is_next {
                scanned.note(&batch, bytes);
                visit(&batch);
                end = Some(batch.end);
            }
            is_next
        });
        *self = scanned;
        end
    }
}

#[derive(Default)]
pub(super) struct ChangeFiles {
    files: VecDeque<ChangeFile>,
    bytes: u64,
    end: FeedPosition,
    /// The last file takes further records. One from an earlier run does not, because it may have
    /// an invalid tail.
    is_appendable: bool,
    /// See [`HistoryReach::is_cut`].
    is_cut: bool,
}

impl ChangeFiles {
    /// Finds the files of an earlier run. Reads only the last one.
    pub(super) fn open<D: Disk>(disk: &D) -> ChangeFiles {
        let mut found = ChangeFiles::default();
        for name in disk.list().unwrap_or_default() {
            let Some(start) = start_of(&name) else {
                continue;
            };
            let bytes = disk
                .open(&name)
                .ok()
                .flatten()
                .and_then(|file| disk.len(&file).ok())
                .unwrap_or(0);
            found.files.extend(
                Some(ChangeFile {
                    start,
                    bytes,
                    ..ChangeFile::default()
                })
                .filter(|file| file.name() == name),
            );
        }
        found.truncate(disk, Zxid::MAX);
        found
    }

    /// The files hold every change after this zxid, up to [`ChangeFiles::end`].
    pub(super) fn start(&self) -> Zxid {
        self.files.front().map_or(self.end.zxid, |file| file.start)
    }

    pub(super) fn end(&self) -> FeedPosition {
        self.end
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn reach<D: Disk>(&mut self, disk: &D) -> HistoryReach {
        let mut files = self.files.iter_mut();
        HistoryReach {
            oldest_change_ms: files.find_map(|file| file.first_change_ms(disk)),
            is_cut: self.is_cut,
        }
    }

    /// Passes the batches to `visit`, oldest first, until it returns false or a file is invalid.
    pub(super) fn read_from_start<D: Disk>(
        &self,
        disk: &D,
        mut visit: impl FnMut(&ChangeBatch) -> bool,
    ) {
        let mut wants_more = true;
        for file in &self.files {
            let read = file.read(disk, 0, |batch, _| {
                wants_more = visit(&batch);
                wants_more
            });
            // The first consumer that needs an invalid file drops it.
            if read.is_err() || !wants_more {
                return;
            }
        }
    }

    /// Drops the batches that end after `until`, and an invalid tail.
    fn truncate<D: Disk>(&mut self, disk: &D, until: Zxid) {
        self.end = FeedPosition::default();
        self.is_appendable = false;
        while let Some(last) = self.files.back_mut() {
            if let Some(end) = last.scan(disk, until, |_| ()) {
                // If this fails, the next run finds that the file does not lead to its successor.
                let _ = disk
                    .open(&last.name())
                    .map(|file| file.map(|file| disk.allocate(&file, last.bytes)));
                self.end = end;
                break;
            }
            remove(disk, last);
            self.files.pop_back();
        }
        self.bytes = self.files.iter().map(|file| file.bytes).sum();
    }

    /// Drops the oldest `count` files.
    fn drop_oldest<D: Disk>(&mut self, disk: &D, count: usize) {
        self.is_cut = false;
        for file in self.files.drain(..count) {
            remove(disk, &file);
            self.bytes -= file.bytes;
        }
    }

    pub(super) fn clear<D: Disk>(&mut self, disk: &D) {
        self.drop_oldest(disk, self.files.len());
    }

    /// Drops the oldest files until `more_bytes` fit within the limits, or none is left.
    pub(super) fn trim<D: Disk>(
        &mut self,
        disk: &D,
        limits: ChangeFileLimits,
        more_bytes: u64,
        now_ms: u64,
    ) {
        while let Some(oldest) = self.files.front() {
            let is_expired = now_ms >= oldest.written_ms + limits.keep_ms;
            if self.bytes + more_bytes
                <= if is_expired {
                    limits.bytes_kept.min(limits.bytes_max)
                } else {
                    limits.bytes_max
                }
            {
                return;
            }
            self.drop_oldest(disk, 1);
            self.is_cut = limits.keep_ms == 0 || !is_expired;
        }
    }

    /// Appends batches. The files keep only what leads to each batch without a gap.
    pub(super) fn append<'b, D: Disk>(
        &mut self,
        disk: &D,
        batches: impl Iterator<Item = &'b ChangeBatch>,
        limits: ChangeFileLimits,
        now_ms: u64,
    ) {
        let mut batches = batches.peekable();
        let usual_bytes = if limits.keep_ms > 0 {
            limits.bytes_max
        } else {
            limits.bytes_kept.min(limits.bytes_max)
        };
        let file_bytes = (usual_bytes / 16).clamp(FILE_BYTES.0, FILE_BYTES.1);
        while let Some(&first) = batches.peek() {
            if self.end.zxid > first.start.zxid {
                self.truncate(disk, first.start.zxid);
            }
            if self.end != first.start {
                self.clear(disk);
                self.end = first.start;
            }
            let mut end = self.end;
            let mut sizes = Vec::new();
            let mut records = Records::default();
            while records.bytes < IO_BYTES.min(file_bytes as usize)
                && let Some(batch) = batches.next_if(|batch| batch.start == end)
            {
                sizes.extend((batch.end != end).then(|| (batch, records.push(batch))));
                end = batch.end;
            }
            self.trim(disk, limits, records.bytes as u64, now_ms);
            self.is_cut |= records.bytes as u64 > limits.bytes_max;
            if (1..=limits.bytes_max).contains(&(records.bytes as u64)) {
                match self.write(disk, &records, file_bytes, now_ms) {
                    Ok(file) => {
                        for (batch, bytes) in sizes {
                            file.note(batch, bytes);
                        }
                    }
                    Err(error) => {
                        tracing::warn!(
                            %error,
                            "cannot write a change file; dropping the history of the change feed"
                        );
                        self.clear(disk);
                    }
                }
                self.bytes += if self.files.is_empty() {
                    0
                } else {
                    records.bytes as u64
                };
            }
            self.end = end;
        }
    }

    /// Writes records after the last one, and returns their file.
    fn write<D: Disk>(
        &mut self,
        disk: &D,
        records: &Records<'_>,
        file_bytes: u64,
        now_ms: u64,
    ) -> Result<&mut ChangeFile, ChangeFileError> {
        if !self.is_appendable
            || self
                .files
                .back()
                .is_none_or(|last| last.bytes >= file_bytes)
        {
            self.files.push_back(ChangeFile {
                start: self.end.zxid,
                ..ChangeFile::default()
            });
            self.is_appendable = true;
        }
        let last = self.files.back_mut().expect("a file was just added");
        let file = if last.bytes == 0 {
            disk.create(&last.name())?
        } else {
            disk.open(&last.name())?.ok_or(ChangeFileError::Corrupt)?
        };
        disk.write_parts_at(&file, last.bytes, &records.parts())?;
        last.written_ms = now_ms;
        Ok(last)
    }

    /// Adds files that end where these start. Drops them if that is no longer so.
    pub(super) fn prepend<D: Disk>(&mut self, disk: &D, mut older: ChangeFiles) {
        if older.end.zxid != self.start() {
            return older.clear(disk);
        }
        self.bytes += older.bytes;
        older.files.append(&mut self.files);
        self.files = older.files;
    }

    /// Passes the batches of the last file that starts before `zxid` to `visit`, and returns its
    /// start. The later files must have been scanned. Returns `None` if the file is invalid, and
    /// has been dropped with the older ones.
    pub(super) fn scan_before<D: Disk>(
        &mut self,
        disk: &D,
        zxid: Zxid,
        visit: impl FnMut(&ChangeBatch),
    ) -> Option<Zxid> {
        let at = self
            .files
            .partition_point(|file| file.start < zxid)
            .checked_sub(1)?;
        let expected = self.files.get(at + 1).map_or(Some(self.end), |next| {
            next.offsets.first().map(|(start, _)| *start)
        });
        let file = &mut self.files[at];
        let bytes_before = file.bytes;
        let end = file.scan(disk, expected.unwrap_or_default().zxid, visit);
        self.bytes -= bytes_before - file.bytes;
        if end.is_some() && end == expected {
            return Some(file.start);
        }
        self.drop_invalid(disk, at, ChangeFileError::Corrupt);
        None
    }

    fn drop_invalid<D: Disk>(&mut self, disk: &D, at: usize, error: ChangeFileError) {
        tracing::warn!(
            path = disk.path(&self.files[at].name()),
            %error,
            "cannot read a change file; dropping it and the older ones"
        );
        self.drop_oldest(disk, at + 1);
    }

    /// Returns the next batches with transactions after `after`, which must be within a file that
    /// has been written or scanned in this run. Returns `None` if the file is invalid, and has been
    /// dropped with the older ones.
    pub(super) fn read<D: Disk>(&mut self, disk: &D, after: Zxid) -> Option<Vec<ChangeBatch>> {
        let at = self.files.partition_point(|file| file.start <= after) - 1;
        let file = &self.files[at];
        let mut batches = Vec::new();
        let mut bytes = 0;
        let (_, offset) = file.offsets[file
            .offsets
            .partition_point(|(position, _)| position.zxid <= after)
            - 1];
        let read = file.read(disk, offset, |batch, size| {
            if batch.end.zxid > after {
                bytes += size;
                batches.push(batch);
            }
            bytes < IO_BYTES
        });
        read.map_err(|error| self.drop_invalid(disk, at, error))
            .ok()
            .map(|()| batches)
    }

    /// Returns the session's second newest delivery mark, as far as the files that have been
    /// written or scanned in this run show.
    pub(super) fn watermark(&self, session: i64) -> Option<Zxid> {
        self.files
            .iter()
            .flat_map(|file| file.watermarks.last_marks(session))
            .rev()
            .nth(1)
    }
}

/// Consecutive records. Their changes are written from where they are.
#[derive(Default)]
struct Records<'b> {
    heads: Vec<u8>,
    /// The start of each record in `heads`, and its changes.
    records: Vec<(Range<usize>, Vec<&'b [u8]>)>,
    bytes: usize,
}

impl<'b> Records<'b> {
    /// Appends a record and returns its size.
    fn push(&mut self, batch: &'b ChangeBatch) -> usize {
        let start = self.heads.len();
        self.heads.extend_from_slice(&[0; HEADER_BYTES]);
        let changes = batch.store(&mut self.heads);
        let (header, head) = self.heads[start..].split_at_mut(HEADER_BYTES);
        let mut bytes = HEADER_BYTES + head.len();
        let mut checksum = crc32c_append(FORMAT, head);
        for part in &changes {
            bytes += part.len();
            checksum = crc32c_append(checksum, part);
        }
        header.copy_from_slice(
            [bytes as u64, checksum.into()]
                .map(u64::to_be_bytes)
                .as_flattened(),
        );
        self.records.push((start..self.heads.len(), changes));
        self.bytes += bytes;
        bytes
    }

    fn parts(&self) -> Vec<&[u8]> {
        let mut parts = Vec::with_capacity(2 * self.records.len());
        for (head, changes) in &self.records {
            parts.push(&self.heads[head.clone()]);
            parts.extend_from_slice(changes);
        }
        parts
    }
}

fn remove<D: Disk>(disk: &D, file: &ChangeFile) {
    if let Err(error) = disk.remove(&file.name()) {
        tracing::warn!(path = disk.path(&file.name()), %error, "cannot remove a change file");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_log::testing::disk::SimDisk;
    use std::ops::Range;

    const LIMITS: ChangeFileLimits = ChangeFileLimits {
        bytes_max: 64 << 10,
        bytes_kept: 64 << 10,
        keep_ms: 0,
    };

    /// Appends a batch after each of the zxids.
    fn append(
        files: &mut ChangeFiles,
        disk: &SimDisk,
        zxids: Range<u64>,
        limits: ChangeFileLimits,
    ) {
        let at = |zxid| FeedPosition {
            cluster: 1,
            zxid: Zxid(zxid),
            chain: zxid,
        };
        let batch = |zxid| {
            let mut batch = ChangeBatch::at(at(zxid));
            batch.first_zxid = Zxid(zxid + 1);
            batch.end = at(zxid + 1);
            batch
        };
        files.append(
            disk,
            zxids.map(batch).collect::<Vec<_>>().iter(),
            limits,
            1000,
        );
    }

    /// Scans and reads all files. Returns the zxids after which they have a batch.
    fn contents(files: &mut ChangeFiles, disk: &SimDisk) -> Range<u64> {
        std::iter::successors(Some(files.end().zxid), |zxid| {
            files.scan_before(disk, *zxid, |_| ())
        })
        .count();
        let mut after = files.start();
        while after < files.end().zxid {
            for batch in files.read(disk, after).unwrap() {
                assert_eq!(
                    std::mem::replace(&mut after, batch.end.zxid),
                    batch.start.zxid
                );
            }
        }
        assert_eq!(
            disk.list()
                .unwrap()
                .iter()
                .map(|name| disk.contents(name).len() as u64)
                .sum::<u64>(),
            files.bytes()
        );
        files.start().0..after.0
    }

    #[test]
    fn the_files_stay_within_their_limit_and_survive_a_restart() {
        let disk = SimDisk::new(1);
        let mut files = ChangeFiles::default();
        append(&mut files, &disk, 0..5000, LIMITS);
        let kept = contents(&mut files, &disk);
        assert!(
            (LIMITS.bytes_max * 3 / 4..=LIMITS.bytes_max).contains(&files.bytes())
                && kept.start > 0
                && kept.end == 5000
        );
        assert_eq!(contents(&mut ChangeFiles::open(&disk), &disk), kept);
        append(
            &mut files,
            &disk,
            5000..5001,
            ChangeFileLimits {
                bytes_max: 0,
                ..LIMITS
            },
        );
        assert_eq!(contents(&mut files, &disk), 5001..5001);
    }

    #[test]
    fn files_beyond_the_kept_size_expire() {
        let disk = SimDisk::new(1);
        let mut files = ChangeFiles::default();
        let limits = ChangeFileLimits {
            bytes_kept: 9000,
            keep_ms: 500,
            ..LIMITS
        };
        append(&mut files, &disk, 0..500, limits);
        files.trim(&disk, limits, 0, 1499);
        assert_eq!(contents(&mut files, &disk), 0..500);
        files.trim(&disk, limits, 0, 1500);
        assert!((1..=9000).contains(&files.bytes()));
        assert!(!files.reach(&disk).is_cut);
    }

    #[test]
    fn only_a_size_limit_cuts_the_history() {
        for keep_ms in [0, 500] {
            let disk = SimDisk::new(1);
            let mut files = ChangeFiles::default();
            let limits = ChangeFileLimits { keep_ms, ..LIMITS };
            append(&mut files, &disk, 0..100, limits);
            assert!(!files.reach(&disk).is_cut);
            append(&mut files, &disk, 100..5000, limits);
            assert!(files.reach(&disk).is_cut);

            // A gap, and then no space at all.
            append(&mut files, &disk, 5001..5002, limits);
            assert!(!files.reach(&disk).is_cut);
            files.clear(&disk);
            let bytes_max = 0;
            append(
                &mut files,
                &disk,
                5002..5003,
                ChangeFileLimits {
                    bytes_max,
                    ..limits
                },
            );
            assert!(files.reach(&disk).is_cut);
        }
    }

    #[test]
    fn a_batch_replaces_later_ones_and_a_gap_drops_earlier_ones() {
        let disk = SimDisk::new(1);
        let mut files = ChangeFiles::default();
        append(&mut files, &disk, 0..500, LIMITS);
        append(&mut files, &disk, 300..310, LIMITS);
        assert_eq!(contents(&mut ChangeFiles::open(&disk), &disk), 0..310);
        append(&mut files, &disk, 311..320, LIMITS);
        assert_eq!(contents(&mut files, &disk), 311..320);
    }

    #[test]
    fn corruption_anywhere_shortens_the_history_without_a_hole() {
        for (file, offset) in
            (0..3).flat_map(|file| (0..200).step_by(7).map(move |offset| (file, offset)))
        {
            let disk = SimDisk::new(1);
            append(&mut ChangeFiles::default(), &disk, 0..150, LIMITS);
            let name = &disk.list().unwrap()[file];
            disk.write_at(
                &disk.open(name).unwrap().unwrap(),
                offset,
                &[!disk.contents(name)[offset as usize]],
            )
            .unwrap();
            let kept = contents(&mut ChangeFiles::open(&disk), &disk);
            assert!(
                !kept.is_empty() && (kept.start > 0) != (kept.end < 150),
                "{name} at {offset}: {kept:?}"
            );
        }
    }
}
