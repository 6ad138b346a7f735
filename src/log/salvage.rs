//! Reads as much of a history as the remaining files hold, for `falconer recover`. Read-only.
//!
//! A server must not start from the result: the missing files may have held its newest writes or
//! its promise.

use super::directory::read_superblock;
use super::disk::Disk;
use super::error::RecoveryError;
use super::recovery::{RecoveredLog, inspect_slots, verify};
use super::segment::{SegmentHeader, file_name, read_start, slot_of};
use super::slots::SegmentSlots;
use super::snapshot;
use super::superblock::{self, Superblock, SuperblockError};
use falconer_wire::batch::LogPosition;
use falconer_wire::limits::BLOCK_BYTES;
use std::collections::BTreeSet;

/// What is left of a directory that lacks files.
pub struct Salvage {
    /// The history up to the first gap.
    pub log: RecoveredLog,
    /// The names of the files that are missing or truncated.
    pub missing: Vec<String>,
    /// Segments after a gap hold further writes, which cannot be applied.
    pub has_later_segments: bool,
    /// The missing files exist, but a server of another ensemble has overwritten them.
    pub is_overwritten: bool,
}

/// Returns `None` if no file is missing, or if the remaining ones are corrupt too.
pub fn salvage<D: Disk>(disk: &D) -> Option<Salvage> {
    let headers = read_headers(disk)?;
    match read_superblock(disk) {
        Ok((superblock, _)) => salvage_overwritten(disk, superblock, &headers)
            .or_else(|| salvage_with(disk, superblock, &headers, &[], false)),
        Err(RecoveryError::Superblock {
            bad: SuperblockError::Lost,
            ..
        }) => salvage_with(disk, infer_superblock(disk, &headers)?, &headers, &[], true),
        Err(_) => None,
    }
}

/// Salvages a volume that was mounted under a running server of release 0.6.0 or earlier. That
/// server has written its superblock there, and perhaps segments and snapshots.
fn salvage_overwritten<D: Disk>(
    disk: &D,
    superblock: Superblock,
    headers: &[SegmentHeader],
) -> Option<Salvage> {
    // This superblock has replaced a quarantined one, which still describes the log and its snapshots.
    if superblock.after_damage {
        return None;
    }

    let salvage_cluster = |cluster: u128| {
        let (own, foreign): (Vec<SegmentHeader>, Vec<SegmentHeader>) =
            headers.iter().partition(|header| header.cluster == cluster);
        let lost: Vec<u32> = foreign.iter().map(|header| header.slot).collect();
        salvage_with(disk, infer_superblock(disk, &own)?, &own, &lost, true)
    };

    let clusters = BTreeSet::from_iter(headers.iter().map(|header| header.cluster));
    let others = clusters.into_iter().filter(|id| *id != superblock.cluster);
    let longest = others
        .filter_map(salvage_cluster)
        .max_by_key(|salvaged| salvaged.log.tail.zxid)?;

    // A stray segment in an otherwise intact directory must not displace its data.
    let own_tail = salvage_cluster(superblock.cluster).map(|own| own.log.tail.zxid);
    (longest.log.tail.zxid > own_tail.unwrap_or_default()).then_some(Salvage {
        is_overwritten: true,
        ..longest
    })
}

/// Reads the log of `superblock`, whose segments have `headers`, without the `lost` slots.
fn salvage_with<D: Disk>(
    disk: &D,
    superblock: Superblock,
    headers: &[SegmentHeader],
    lost: &[u32],
    lacks_superblock: bool,
) -> Option<Salvage> {
    let from = superblock.snapshot_zxid();
    let slots = SegmentSlots::read_remaining(disk, &superblock, from, lost).ok()?;

    let mut missing = Vec::from_iter(lacks_superblock.then(|| superblock::FILE_NAME.to_string()));
    missing.extend(slots.missing.iter().copied().map(file_name));
    // Without any segment, the log is more likely on another volume than lost.
    if missing.is_empty() || slots.missing.len() == slots.count as usize {
        return None;
    }

    let has_no_log = slots.run.is_empty();
    let log = match inspect_slots(disk, (superblock, 0), slots, None, 0) {
        Ok(log) => log,
        Err(RecoveryError::Corrupt(end))
            if has_no_log || end.after < superblock.snapshot_zxid() =>
        {
            snapshot_alone(disk, superblock)?
        }
        Err(_) => return None,
    };
    let has_later_segments = newest(headers).is_some_and(|last| last.base.zxid > log.tail.zxid);
    Some(Salvage {
        log,
        missing,
        has_later_segments,
        is_overwritten: false,
    })
}

fn snapshot_alone<D: Disk>(disk: &D, superblock: Superblock) -> Option<RecoveredLog> {
    let pointer = verify(disk, &superblock, superblock.snapshot_zxid()).ok()?;
    Some(RecoveredLog {
        superblock,
        snapshot: Some(pointer),
        ..RecoveredLog::nothing(superblock.cluster, 0, pointer.position)
    })
}

/// Derives a superblock from the newest of `headers` and the newest intact snapshot of its cluster.
fn infer_superblock<D: Disk>(disk: &D, headers: &[SegmentHeader]) -> Option<Superblock> {
    let newest = newest(headers)?;
    let names = disk.list().ok()?;
    let length = |name: &String| disk.len(&disk.open(name).ok()??).ok();
    let segments = || names.iter().filter(|name| slot_of(name).is_some());

    let mut superblock =
        RecoveredLog::nothing(newest.cluster, 0, LogPosition::default()).superblock;
    superblock.server = newest.server;
    superblock.slots = segments().filter_map(|name| slot_of(name)).max()? + 1;
    // This is only the length below which a file counts as truncated.
    superblock.segment_bytes = superblock
        .segment_bytes
        .min(segments().filter_map(length).max()?);

    let mut snapshots = names
        .iter()
        .rev()
        .filter_map(|name| snapshot::zxid_of(name));
    superblock.snapshot = snapshots.find_map(|zxid| verify(disk, &superblock, zxid).ok());
    Some(superblock)
}

fn newest(headers: &[SegmentHeader]) -> Option<&SegmentHeader> {
    headers.iter().max_by_key(|header| header.generation)
}

fn read_headers<D: Disk>(disk: &D) -> Option<Vec<SegmentHeader>> {
    let header =
        |name: &String| SegmentHeader::decode(&read_start(disk, name).ok()??[..BLOCK_BYTES]);
    let names = disk.list().ok()?;
    let segments = names.iter().filter(|name| slot_of(name).is_some());
    Some(segments.filter_map(header).collect())
}
