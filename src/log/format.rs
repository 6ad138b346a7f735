//! Formats a data directory, either empty or with an initial snapshot.
//!
//! The superblock is written last. A directory with no superblock and no sign of use is an
//! interrupted format and can be formatted again. A directory that contains data or foreign files
//! is never modified.

use super::directory::{FORMAT_MARKER, read_superblock};
use super::disk::{Disk, Errno};
use super::error::{RecoveryError, io};
use super::segment::{self, SEGMENT_BYTES_MIN, SLOTS_AT_FORMAT, file_name, slot_of};
use super::snapshot::{self, SnapshotPointer};
use super::superblock::{self, Superblock};
use falconer_wire::data_format;
use falconer_wire::limits::BLOCK_BYTES;

/// Identity and geometry of a new data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FormatOptions {
    pub cluster: u128,
    pub server: u64,
    pub disk_id: u128,
    /// Segment size: a multiple of the block size and at least `SEGMENT_BYTES_MIN`. A server
    /// needs at least `segment::SEGMENT_BYTES_SERVING_MIN`, so that the largest transaction fits.
    pub segment_bytes: u64,
    /// True if the server is a voter from the start: standalone, or part of a new ensemble. See
    /// `EpochPromise::member`.
    pub member: bool,
    /// True if the directory replaces a corrupt one. See `Superblock::after_damage`.
    pub after_damage: bool,
    /// See `Superblock::bootstraps`.
    pub bootstraps: bool,
}

/// Formats an empty data directory. Fails if it already contains data.
pub fn format<D: Disk>(disk: &D, format: &FormatOptions) -> Result<(), RecoveryError> {
    prepare(disk, format.segment_bytes)?;
    finish(disk, format, None, 0, SLOTS_AT_FORMAT).map(drop)
}

/// Finishes formatting a prepared directory, with a snapshot stored there as the start of its
/// history. Its first epoch will follow `epoch`. Until this completes, no server starts on the
/// directory and the whole operation can be repeated.
pub fn format_with_snapshot<D: Disk>(
    disk: &D,
    format: &FormatOptions,
    epoch: u32,
    snapshot: SnapshotPointer,
) -> Result<(), RecoveryError> {
    finish(disk, format, Some(snapshot), epoch, SLOTS_AT_FORMAT).map(drop)
}

/// Reverts the formatting of a directory that holds no acknowledged write.
pub fn unformat<D: Disk>(disk: &D) -> Result<(), Errno> {
    create_format_marker(disk)?;
    // From here on, a crash looks like an interrupted format.
    Superblock::remove(disk)?;
    let is_data = |name: &&String| slot_of(name).is_some() || snapshot::zxid_of(name).is_some();
    disk.list()?
        .iter()
        .filter(is_data)
        .try_for_each(|name| disk.remove(name))?;
    disk.remove(FORMAT_MARKER)
}

/// Creates the log segments, the first and slowest part of formatting. The directory counts as
/// empty until formatting finishes.
pub fn prepare<D: Disk>(disk: &D, segment_bytes: u64) -> Result<(), RecoveryError> {
    let whole = segment_bytes.is_multiple_of(BLOCK_BYTES as u64);
    assert!(
        whole && (SEGMENT_BYTES_MIN..=1 << 31).contains(&segment_bytes),
        "config validates the segment size"
    );
    match read_superblock(disk) {
        Err(RecoveryError::Unformatted { .. }) => {}
        Err(RecoveryError::Unfinished { .. }) => remove_snapshots(disk)?,
        Err(other) => return Err(other),
        Ok(_) => {
            return Err(RecoveryError::Formatted {
                directory: disk.directory(),
            });
        }
    }
    check_no_foreign_files(disk, segment_bytes)?;
    create_format_marker(disk).map_err(|e| io(disk, FORMAT_MARKER, 0, e))?;
    for slot in 0..SLOTS_AT_FORMAT {
        segment::prepare(disk, slot, segment_bytes)
            .map_err(|e| io(disk, &file_name(slot), 0, e))?;
    }
    Ok(())
}

/// Writes the first superblock, for a directory with `slots` segments.
pub(super) fn finish<D: Disk>(
    disk: &D,
    format: &FormatOptions,
    snapshot: Option<SnapshotPointer>,
    epoch: u32,
    slots: u32,
) -> Result<Superblock, RecoveryError> {
    let first = Superblock {
        sequence: 1,
        parent: 0,
        cluster: format.cluster,
        server: format.server,
        disk_id: format.disk_id,
        promised_epoch: epoch,
        promised_to: 0,
        member: format.member,
        version: data_format::FIRST,
        after_damage: format.after_damage,
        bootstraps: format.bootstraps,
        // A nonzero floor records that the snapshot is valid without the log that led up to it.
        log_floor: u64::from(snapshot.is_some()),
        boot: 0,
        segment_bytes: format.segment_bytes,
        slots,
        snapshot,
        seen: Default::default(),
    };
    first
        .write(disk, 1)
        .map_err(|e| io(disk, superblock::FILE_NAME, 0, e))?;
    disk.remove(FORMAT_MARKER)
        .map_err(|e| io(disk, FORMAT_MARKER, 0, e))?;
    Ok(first)
}

fn remove_snapshots<D: Disk>(disk: &D) -> Result<(), RecoveryError> {
    let names = disk.list().map_err(|e| io(disk, "", 0, e))?;
    names
        .iter()
        .filter(|name| snapshot::zxid_of(name).is_some())
        .try_for_each(|name| disk.remove(name).map_err(|e| io(disk, name, 0, e)))
}

/// Creates the format marker. Without it or a superblock, files with Falconer's names are foreign
/// and are never overwritten.
fn create_format_marker<D: Disk>(disk: &D) -> Result<(), Errno> {
    if disk.open(FORMAT_MARKER)?.is_none() {
        disk.create(FORMAT_MARKER)?;
    }
    disk.sync_names()
}

fn check_no_foreign_files<D: Disk>(disk: &D, segment_bytes: u64) -> Result<(), RecoveryError> {
    let mut names = disk.list().map_err(|e| io(disk, "", 0, e))?;
    if names.iter().any(|name| name == FORMAT_MARKER) {
        return Ok(());
    }
    names.retain(|name| slot_of(name).is_some() || snapshot::zxid_of(name).is_some());
    match &names[..] {
        [] => Ok(()),
        // `rm -rf data/*` misses a segment that a stopping server has only just created.
        [name] if is_preallocation(disk, name, segment_bytes) == Ok(true) => Ok(()),
        [name, ..] => Err(RecoveryError::Foreign {
            path: disk.path(name),
            what: "an unknown server or program: the directory has no superblock",
        }),
    }
}

/// Returns whether the file is a segment that a running server has added, and never used.
fn is_preallocation<D: Disk>(disk: &D, name: &str, segment_bytes: u64) -> Result<bool, Errno> {
    let is_added = slot_of(name).is_some_and(|slot| slot >= SLOTS_AT_FORMAT);
    let Some(file) = disk.open(name)?.filter(|_| is_added) else {
        return Ok(false);
    };
    if disk.len(&file)? != segment_bytes {
        return Ok(false);
    }
    let start = segment::read_start(disk, name)?;
    Ok(start.is_some_and(|blocks| blocks.iter().all(|byte| *byte == 0)))
}
