//! Recovery at startup: reads a data directory and determines the server's persistent state and the
//! end of its log.
//!
//! Everything is read and validated by the rules in `log` before anything is modified. Only then is
//! a torn tail truncated and the boot counter incremented.
//!
//! ```text
//! inspect: superblock -> slots -> newest usable snapshot -> frames from there to the end -> torn or corrupt?
//! open:    sync -> inspect -> truncate the torn tail -> superblock{boot + 1}
//! ```
//! Corruption is reported as an error and never skipped. Members of an ensemble fetch the corrupt
//! part from peers; see `repair`.

use super::corrupt_range::CorruptRange;
use super::directory::{is_data_file, read_superblock};
use super::disk::{Disk, Errno};
use super::error::{corrupt, io};
use super::release;
use super::scan::LogSegment;
use super::segment::{SEGMENT_BYTES_SERVING_MIN, SegmentHeader, file_name};
use super::slots::SegmentSlots;
use super::snapshot::{self, SnapshotFileError, SnapshotPointer};
use super::superblock::{self, EpochPromise, Superblock};
use super::verify::{LogGrowth, check_no_hidden_frames, scan_log};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::LogPosition;
use falconer_wire::data_format;
use falconer_wire::limits::BLOCK_BYTES;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeSet;

pub use super::error::RecoveryError;
pub use super::format::{FormatOptions, format, format_with_snapshot, prepare, unformat};
pub(crate) use super::segment::SLOTS_AT_FORMAT;

/// A starting server scans this many segments before its snapshot, so that a peer that lags a
/// little needs no snapshot.
const OLDER_SEGMENTS_SCANNED: usize = 4;

/// The state recovered from a data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoveredLog {
    /// The superblock on disk. After [`open`], its `boot` is the number of this startup.
    pub superblock: Superblock,
    pub(super) salt: u64,
    /// The last batch in the log. A member of an ensemble learns from its peers how much of the log
    /// is committed.
    pub tail: LogPosition,
    /// The highest zxid known to be committed: the snapshot's, or the highest commit watermark in
    /// the log.
    pub committed: Zxid,
    /// The snapshot to load. `None` means starting from an empty state.
    pub snapshot: Option<SnapshotPointer>,
    /// File and offset of a torn tail that was truncated. It held nothing acknowledged.
    pub cut: Option<(String, u64)>,
    /// Path and error of the superblock's snapshot, if it was unusable and recovery started from an
    /// earlier point.
    pub fell_back: Option<(String, SnapshotFileError)>,
    /// All segments of the log, oldest first.
    pub(super) segments: Vec<LogSegment>,
    pub(super) positions: Vec<LogPosition>,
    /// Slots that hold no part of the log.
    pub(super) blank: Vec<u32>,
    /// Those of them that have released their disk space.
    pub(super) released: Vec<u32>,
    /// Those of them whose files are missing.
    pub(super) missing_slots: Vec<u32>,
    /// The number of segment files.
    pub(super) slots: u32,
    /// The highest generation ever assigned to a segment.
    pub(super) generation: u64,
    /// Index in `segments` of the first segment needed for replay.
    pub(super) first_segment: usize,
    /// Offset of the next frame in the last segment.
    pub(super) end: u64,
    /// Offsets of frames after `end` that were part of the same write as a torn frame.
    pub(super) orphans: Vec<u64>,
    pub(super) marked: bool,
    /// The last batch that a later frame records as durable. Batches after it belong to the last
    /// write.
    pub vouched: LogPosition,
    pub(super) since: LogGrowth,
    /// Snapshots on disk that can serve as a fallback, oldest first, including `snapshot`.
    pub(super) snapshots: Vec<Zxid>,
    /// Snapshot files newer than `snapshot`, which are to be removed.
    pub(super) garbage: Vec<Zxid>,
    /// A corrupt range that peers must repair before any history is loaded. See [`super::repair`].
    pub corrupt_range: Option<CorruptRange>,
    pub(super) spare: usize,
}

impl RecoveredLog {
    /// Returns an empty log at `tail`, as [`open`] would find in a new directory, for a server
    /// without storage.
    pub fn nothing(cluster: u128, server: u16, tail: LogPosition) -> RecoveredLog {
        let superblock = Superblock {
            sequence: 1,
            parent: 0,
            cluster,
            server: u64::from(server),
            disk_id: cluster,
            promised_epoch: tail.zxid.epoch(),
            promised_to: 0,
            member: true,
            version: data_format::FIRST,
            after_damage: false,
            bootstraps: false,
            log_floor: 0,
            boot: 1,
            segment_bytes: SEGMENT_BYTES_SERVING_MIN,
            slots: SLOTS_AT_FORMAT,
            snapshot: None,
            seen: Default::default(),
        };
        RecoveredLog {
            salt: 0,
            superblock,
            tail,
            committed: tail.zxid,
            snapshot: None,
            cut: None,
            fell_back: None,
            segments: Vec::new(),
            positions: vec![tail],
            blank: (0..SLOTS_AT_FORMAT).collect(),
            released: Vec::new(),
            missing_slots: Vec::new(),
            slots: SLOTS_AT_FORMAT,
            generation: 0,
            first_segment: 0,
            end: 0,
            orphans: Vec::new(),
            marked: true,
            vouched: tail,
            since: LogGrowth::default(),
            snapshots: Vec::new(),
            garbage: Vec::new(),
            corrupt_range: None,
            spare: 0,
        }
    }

    /// Mixes a random number into the run id, because an old copy of the disk would repeat earlier
    /// boot numbers.
    pub fn salted(self, salt: u64) -> RecoveredLog {
        RecoveredLog { salt, ..self }
    }

    /// Returns the id of this run for transaction origins. It differs between runs even if the disk
    /// was replaced and the boot counter restarted.
    pub fn run(&self) -> u32 {
        let mut bytes = [0; 20];
        bytes[..16].copy_from_slice(&self.superblock.disk_id.to_le_bytes());
        bytes[16..].copy_from_slice(&self.superblock.boot.to_le_bytes());
        if falconer_wire::mutant!(RunsShareName) {
            self.superblock.boot
        } else {
            xxhash_rust::xxh3::xxh3_64_with_seed(&bytes, self.salt) as u32
        }
    }

    /// Returns whether the history is empty.
    pub fn is_empty(&self) -> bool {
        self.tail == LogPosition::default()
    }

    /// Returns the server's durable promise.
    pub fn promise(&self) -> EpochPromise {
        self.superblock.promise()
    }

    /// Returns the highest zxid that this server has seen any disk acknowledge, including its own,
    /// if it is beyond the local log.
    pub fn missing(&self) -> Option<Zxid> {
        self.superblock
            .seen
            .iter()
            .map(|seen| seen.zxid)
            .max()
            .filter(|zxid| *zxid > self.tail.zxid)
    }

    /// Returns the batch boundaries in the log, oldest first, starting with the base of a segment.
    /// The list reaches back before the snapshot if older segments are intact: after [`inspect`] to
    /// the oldest one, and after [`open`] by a few segments.
    pub fn positions(&self) -> &[LogPosition] {
        &self.positions
    }

    /// Returns the names of the segment files that are missing, and that the log does without.
    pub fn missing_segments(&self) -> Vec<String> {
        self.missing_slots.iter().copied().map(file_name).collect()
    }

    /// Returns the header of the segment in which the log ends.
    pub fn last_segment(&self) -> Option<SegmentHeader> {
        self.segments.last().map(|last| last.header)
    }

    /// Returns the name of the segment that holds the last record, or `None` if a snapshot does.
    pub fn segment_of_tail(&self) -> Option<String> {
        let has_records = |segment: &&LogSegment| segment.header.base.zxid < self.tail.zxid;
        let segment = self.segments.iter().rfind(has_records)?;
        Some(file_name(segment.header.slot))
    }

    /// Advances the superblock to the next run, in memory only. For `is_new`, see `open_as`.
    pub fn next_run(mut self, is_new: bool) -> RecoveredLog {
        let mut next = Superblock {
            boot: self.superblock.boot + 1,
            slots: self.slots,
            ..self.superblock.successor()
        };
        // Nothing is known about the history until a corrupt range is repaired.
        if self.corrupt_range.is_none() {
            next.snapshot = self.snapshot;
            next.bootstraps |= is_new && self.is_empty() && !next.after_damage;
        }
        self.superblock = next;
        self
    }

    /// Truncates a torn tail and writes the superblock from [`RecoveredLog::next_run`]. This must
    /// be the first write of a run.
    pub fn begin_run<D: Disk>(&self, disk: &D) -> Result<(), RecoveryError> {
        if let Some(last) = self.segments.last() {
            let name = file_name(last.header.slot);
            let torn = self
                .cut
                .iter()
                .map(|cut| cut.1)
                .chain(self.orphans.iter().copied());
            truncate_torn_tail(disk, &name, &torn.collect::<BTreeSet<u64>>())
                .map_err(|e| io(disk, &name, self.end, e))?;
        }

        // The next boot number voids the proof that these files were not needed.
        for &slot in &self.missing_slots {
            release::recreate(disk, slot, self.superblock.segment_bytes)
                .map_err(|e| io(disk, &file_name(slot), 0, e))?;
        }

        self.superblock
            .write(disk, self.spare)
            .map_err(|e| io(disk, superblock::FILE_NAME, 0, e))
    }
}

/// Syncs and reads the directory, truncates a torn tail and increments the boot counter.
pub fn open<D: Disk>(disk: &D) -> Result<RecoveredLog, RecoveryError> {
    open_as(disk, false, || ())
}

/// Like [`open`]. `is_new` is the operator's request to bootstrap a new ensemble; it is ignored if
/// the directory has a history or replaces a corrupt one. `settled` is called once reads are known
/// to come from stable storage.
pub(crate) fn open_as<D: Disk>(
    disk: &D,
    is_new: bool,
    settled: impl FnOnce(),
) -> Result<RecoveredLog, RecoveryError> {
    let found = sync_and_inspect(disk, without_verdict(settled))?.next_run(is_new);
    found.begin_run(disk)?;
    Ok(found)
}

/// Waits for another thread that reads the [`named_snapshot`], and returns that snapshot if its
/// file is intact.
pub(crate) type SnapshotVerdict = Box<dyn FnOnce() -> Option<SnapshotPointer>>;

pub(super) fn without_verdict(settled: impl FnOnce()) -> impl FnOnce() -> Option<SnapshotVerdict> {
    || {
        settled();
        None
    }
}

/// Another thread that loads the [`named_snapshot`] while recovery scans the log.
pub trait ConcurrentLoad {
    /// Receives each batch after that snapshot, and the size of the segments that hold them. The
    /// scan may still fail later.
    fn on_frame(&mut self, _frame: &[u8], _log_bytes: u64) {}

    /// See `SnapshotVerdict`.
    fn verdict(self) -> Option<SnapshotPointer>;
}

impl ConcurrentLoad for SnapshotVerdict {
    fn verdict(self) -> Option<SnapshotPointer> {
        self()
    }
}

/// Like [`sync_and_inspect_beside`], for a thread that needs no batches.
pub fn sync_and_inspect<D: Disk>(
    disk: &D,
    settled: impl FnOnce() -> Option<SnapshotVerdict>,
) -> Result<RecoveredLog, RecoveryError> {
    sync_and_inspect_beside(disk, settled)
}

/// Like [`inspect`], but reads stable storage. For `settled`, see `open_as`. If it starts a load,
/// the log is scanned on the assumption that the snapshot is intact, and the inspection is repeated
/// if it is not.
pub fn sync_and_inspect_beside<D: Disk, L: ConcurrentLoad>(
    disk: &D,
    settled: impl FnOnce() -> Option<L>,
) -> Result<RecoveredLog, RecoveryError> {
    sync_and_drop_caches(disk)?;
    if let Some(mut load) = settled()
        && let Some((named, _)) = named_snapshot(disk)
    {
        let on_frame = &mut |frame: &[u8], log_bytes| load.on_frame(frame, log_bytes);
        let found = inspect_with(
            disk,
            read_superblock(disk)?,
            Some((named, on_frame)),
            OLDER_SEGMENTS_SCANNED,
        );
        if load.verdict() == Some(named) {
            return found;
        }
    }
    inspect_with(disk, read_superblock(disk)?, None, OLDER_SEGMENTS_SCANNED)
}

/// Syncs every data file and drops its cached pages, so that recovery reads stable storage. A
/// cached block may not be durable, and an fsync that follows a failed one can succeed without
/// writing anything.
fn sync_and_drop_caches<D: Disk>(disk: &D) -> Result<(), RecoveryError> {
    if falconer_wire::mutant!(TrustsPageCache) {
        return Ok(());
    }
    for name in disk
        .list()
        .map_err(|e| io(disk, "", 0, e))?
        .into_iter()
        .filter(|name| is_data_file(name))
    {
        let synced = disk.open(&name).and_then(|file| match file {
            Some(file) => disk.sync(&file).and_then(|()| disk.forget_cache(&file)),
            None => Ok(()),
        });
        synced.map_err(|e| io(disk, &name, 0, e))?;
    }
    disk.sync_names()
        .map_err(|e| io(disk, superblock::FILE_NAME, 0, e))
}

/// Zeroes the first block of each frame of a torn write, so that a later torn write cannot complete
/// one and a later scan cannot run into one.
fn truncate_torn_tail<D: Disk>(disk: &D, name: &str, torn: &BTreeSet<u64>) -> Result<(), Errno> {
    if torn.is_empty() {
        return Ok(());
    }
    let file = disk.open(name)?.ok_or(Errno::EIO)?;
    torn.iter().try_for_each(|offset| {
        disk.write_at(&file, *offset, &AlignedBuf::with_capacity(BLOCK_BYTES))
    })?;
    disk.sync(&file)
}

/// Returns the superblock's snapshot and cluster id without validating the snapshot. [`open`]
/// validates it.
pub fn named_snapshot<D: Disk>(disk: &D) -> Option<(SnapshotPointer, u128)> {
    let (superblock, _) = read_superblock(disk).ok()?;
    Some((superblock.snapshot?, superblock.cluster))
}

/// Reads and validates the directory without modifying it.
pub fn inspect<D: Disk>(disk: &D) -> Result<RecoveredLog, RecoveryError> {
    inspect_with(disk, read_superblock(disk)?, None, usize::MAX)
}

/// A snapshot whose file need not be verified, and the [`ConcurrentLoad::on_frame`] of its reader.
type LoadingSnapshot<'a> = (SnapshotPointer, &'a mut dyn FnMut(&[u8], u64));

/// Takes the result of [`read_superblock`]. Of the segments before the snapshot, at most
/// `older_scanned_max` are read.
fn inspect_with<D: Disk>(
    disk: &D,
    (superblock, spare): (Superblock, usize),
    loading: Option<LoadingSnapshot<'_>>,
    older_scanned_max: usize,
) -> Result<RecoveredLog, RecoveryError> {
    let slots = SegmentSlots::read(disk, &superblock)?;
    let has_gap = !slots.run.is_empty() && slots.reaching(superblock.snapshot_zxid()).is_none();
    // A missing segment counts as released, and stays so if a start that has recreated it fails.
    let lacks_segment = has_gap && !slots.released.is_empty();
    let from_unnamed = || inspect_from_unnamed_snapshot(disk, superblock, spare, slots.clone());
    if lacks_segment && let Some(found) = from_unnamed() {
        return Ok(found);
    }
    if has_gap && let Some(error) = slots.missing_file_error(disk, &superblock) {
        return Err(error);
    }
    let found = inspect_slots(
        disk,
        (superblock, spare),
        slots.clone(),
        loading,
        older_scanned_max,
    );
    match &found {
        Err(RecoveryError::Snapshot {
            bad: SnapshotFileError::Missing,
            ..
        }) => from_unnamed().map_or(found, Ok),
        _ => found,
    }
}

/// A server replaces a deleted file with a snapshot, and may end before the superblock names it.
/// Returns the state from such a snapshot, if it is complete and the log continues it.
fn inspect_from_unnamed_snapshot<D: Disk>(
    disk: &D,
    superblock: Superblock,
    spare: usize,
    slots: SegmentSlots,
) -> Option<RecoveredLog> {
    let newest = SnapshotFiles::list(disk, &superblock).ok()?.zxids.pop()?;
    slots.reaching(newest)?;
    let assumed = Superblock {
        snapshot: Some(verify(disk, &superblock, newest).ok()?),
        ..superblock
    };
    let found = inspect_slots(disk, (assumed, spare), slots, None, 0).ok()?;
    // The next superblock must be the successor of the one on disk.
    Some(RecoveredLog {
        superblock,
        ..found
    })
}

/// The part of [`inspect_with`] that follows the choice of the segments.
pub(super) fn inspect_slots<D: Disk>(
    disk: &D,
    (superblock, spare): (Superblock, usize),
    slots: SegmentSlots,
    loading: Option<LoadingSnapshot<'_>>,
    older_scanned_max: usize,
) -> Result<RecoveredLog, RecoveryError> {
    let snapshots = SnapshotFiles::list(disk, &superblock)?;
    let (intact, mut on_frame) = loading.unzip();
    let start = choose_start(disk, &superblock, &slots, &snapshots, intact)?;
    let floor = start
        .snapshot
        .map_or(LogPosition::default(), |s| s.position);

    let (older, needed) = slots.run.split_at(start.first_segment);
    let log_bytes = needed.len() as u64 * superblock.segment_bytes;
    let mut log = scan_log(disk, &superblock, needed, floor, |frame| {
        if let Some(pass) = &mut on_frame {
            pass(frame, log_bytes);
        }
    })?;

    // A segment with a corrupt header may hold the newest writes. Taking it for blank would lose
    // them silently (D22).
    for slot in &slots.unreadable {
        check_no_hidden_frames(disk, &superblock, *slot, slots.run.last(), log.tail.zxid)?;
    }

    let needed = log.segments.len();
    let dropped = log.reach_back(disk, &superblock, older, older_scanned_max);
    let mut blank = [slots.blank, slots.unreadable, dropped].concat();
    blank.sort_unstable();

    let known = superblock.snapshot_zxid();
    Ok(RecoveredLog {
        salt: 0,
        superblock,
        tail: log.tail,
        committed: log.committed.max(known).min(log.tail.zxid),
        snapshot: start.snapshot,
        cut: log.cut,
        orphans: log.orphans,
        fell_back: start.fell_back,
        first_segment: log.segments.len() - needed,
        segments: log.segments,
        positions: log.positions,
        blank,
        released: slots.released,
        missing_slots: slots.missing,
        slots: slots.count,
        generation: slots.generation,
        end: log.end,
        marked: log.marked,
        vouched: log.vouched,
        since: log.since,
        snapshots: snapshots
            .zxids
            .iter()
            .copied()
            .filter(|zxid| *zxid <= floor.zxid)
            .collect(),
        garbage: snapshots
            .zxids
            .iter()
            .copied()
            .filter(|zxid| *zxid > floor.zxid)
            .collect(),
        corrupt_range: None,
        spare,
    })
}

/// Snapshot files in the directory, oldest first.
struct SnapshotFiles {
    zxids: Vec<Zxid>,
}

impl SnapshotFiles {
    fn list<D: Disk>(disk: &D, superblock: &Superblock) -> Result<SnapshotFiles, RecoveryError> {
        let names = disk
            .list()
            .map_err(|e| io(disk, superblock::FILE_NAME, 0, e))?;
        let mut zxids: Vec<Zxid> = names
            .iter()
            .filter_map(|name| snapshot::zxid_of(name))
            .collect();
        zxids.extend(superblock.snapshot.map(|pointer| pointer.position.zxid));
        zxids.sort_unstable();
        zxids.dedup();
        Ok(SnapshotFiles { zxids })
    }
}

struct RecoveryStart {
    snapshot: Option<SnapshotPointer>,
    first_segment: usize,
    fell_back: Option<(String, SnapshotFileError)>,
}

/// Chooses the newest valid snapshot that the log continues: the superblock's, else an older one,
/// else none if the log reaches back to the start of the history.
fn choose_start<D: Disk>(
    disk: &D,
    superblock: &Superblock,
    slots: &SegmentSlots,
    files: &SnapshotFiles,
    intact: Option<SnapshotPointer>,
) -> Result<RecoveryStart, RecoveryError> {
    let Some(pointer) = superblock.snapshot else {
        let start = RecoveryStart {
            snapshot: None,
            first_segment: 0,
            fell_back: None,
        };
        return match slots.run.first() {
            Some(first) if first.base != LogPosition::default() => Err(gap(disk, slots, first)),
            _ => Ok(start),
        };
    };

    let verified = if intact == Some(pointer) {
        Ok(pointer)
    } else {
        verify(disk, superblock, pointer.position.zxid)
    };
    let bad = match verified {
        Ok(found) if found == pointer => {
            // After a peer's snapshot has replaced the log, there may be no segment yet.
            let alone = slots.run.is_empty() && superblock.log_floor > 0;
            let reaching = slots.reaching(pointer.position.zxid).or(alone.then_some(0));
            let first_segment =
                reaching.ok_or_else(|| lost_log(disk, slots, pointer.position.zxid))?;
            return Ok(RecoveryStart {
                snapshot: Some(pointer),
                first_segment,
                fell_back: None,
            });
        }
        Ok(_) => SnapshotFileError::Other,
        Err(bad) => bad,
    };

    // A snapshot of a newer release is not corrupt, so falling back must not discard it.
    let path = disk.path(&pointer.file_name());
    if let SnapshotFileError::Format(_) = bad {
        return Err(RecoveryError::Newer { path });
    }

    // An older snapshot loses nothing only if the log continues from it.
    let older = files
        .zxids
        .iter()
        .rev()
        .filter(|zxid| **zxid < pointer.position.zxid);
    for zxid in older {
        if let (Some(first_segment), Ok(found)) =
            (slots.reaching(*zxid), verify(disk, superblock, *zxid))
        {
            return Ok(RecoveryStart {
                snapshot: Some(found),
                first_segment,
                fell_back: Some((path, bad)),
            });
        }
    }

    match slots.run.first() {
        Some(first) if first.base == LogPosition::default() => Ok(RecoveryStart {
            snapshot: None,
            first_segment: 0,
            fell_back: Some((path, bad)),
        }),
        _ => Err(RecoveryError::Snapshot { path, bad }),
    }
}

pub(super) fn verify<D: Disk>(
    disk: &D,
    superblock: &Superblock,
    zxid: Zxid,
) -> Result<SnapshotPointer, SnapshotFileError> {
    let found = snapshot::read(
        disk,
        &snapshot::file_name(zxid),
        superblock.cluster,
        |_| (),
        |_| (),
    )?;
    if found.position.zxid == zxid {
        Ok(found)
    } else {
        Err(SnapshotFileError::Header)
    }
}

fn gap<D: Disk>(disk: &D, slots: &SegmentSlots, first: &SegmentHeader) -> RecoveryError {
    let slot = slots.unreadable.first().copied().unwrap_or(first.slot);
    corrupt(
        disk,
        slot,
        0,
        first.base.zxid,
        "the log between the snapshot and this segment is missing or unreadable",
    )
}

fn lost_log<D: Disk>(disk: &D, slots: &SegmentSlots, zxid: Zxid) -> RecoveryError {
    match slots.run.first() {
        Some(first) => gap(disk, slots, first),
        None => {
            let slot = slots.unreadable.first().copied().unwrap_or(0);
            corrupt(
                disk,
                slot,
                0,
                zxid,
                "the log at the snapshot's zxid is missing or unreadable",
            )
        }
    }
}
