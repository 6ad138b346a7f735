//! Formats a data directory whose history starts with a snapshot and a log after it.
//!
//! The log grows while the directory has no superblock, so completing the format takes the same
//! time whatever the directory holds. The caller also gets the result of recovery without reading
//! anything back.

use super::directory::{has_no_superblock, is_unfinished};
use super::disk::{Disk, Errno};
use super::error::{RecoveryError, io};
use super::format::{self, FormatOptions};
use super::recovery::RecoveredLog;
use super::scan::LogSegment;
use super::segment::{
    self, FIRST_FRAME, LocalHeader, LogLocation, SLOTS_AT_FORMAT, SegmentHeader, file_name,
};
use super::snapshot::SnapshotPointer;
use super::verify::LogGrowth;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::limits::BLOCK_BYTES;
use falconer_wire::zxid::Zxid;

pub use super::directory::{TAKEOVER_MARKER, is_unsealed_takeover};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// Generation of the first segment, which is above the log floor of a directory with an initial
/// snapshot.
const FIRST_GENERATION: u64 = 2;

/// The log of a prepared directory that holds a snapshot but no superblock yet.
pub struct InitialLog {
    format: FormatOptions,
    snapshot: SnapshotPointer,
    salt: u64,
    /// Segment n is in slot n.
    segments: Vec<LogSegment>,
    /// Every batch boundary, starting with the snapshot's.
    positions: Vec<LogPosition>,
    committed: Zxid,
    since: LogGrowth,
    /// Offset of the next frame in the last segment.
    end: u64,
}

impl InitialLog {
    /// Starts an empty log after `snapshot`. `salt` must be secret and random.
    pub fn new(format: FormatOptions, snapshot: SnapshotPointer, salt: u64) -> InitialLog {
        let positions = vec![snapshot.position];
        let committed = snapshot.position.zxid;
        InitialLog {
            format,
            snapshot,
            salt,
            segments: Vec::new(),
            positions,
            committed,
            since: LogGrowth::default(),
            end: FIRST_FRAME,
        }
    }

    /// Returns the position of the last batch, or of the snapshot.
    pub fn tail(&self) -> LogPosition {
        self.positions[self.positions.len() - 1]
    }

    /// Appends `batch` and a durability mark, and syncs them. After an error the log must be
    /// discarded.
    pub fn append<D: Disk>(&mut self, disk: &D, batch: &mut Batch) -> Result<(), Errno> {
        let header = *batch.header();
        let frame_bytes = batch.frame().len() as u64;
        assert!(
            header.prev_chain == self.tail().chain && header.cluster == self.format.cluster,
            "a batch must continue the hash chain"
        );
        if self.segments.is_empty() || self.end + frame_bytes + BLOCK > self.format.segment_bytes {
            self.start_segment(disk)?;
        }
        let after = self.tail();
        let mark_at = self.end + frame_bytes;
        let segment = self.segments.last_mut().expect("a segment was started");
        // The superblock is written after the last sync, so each frame may declare everything
        // before it durable.
        let local = |offset, bytes| {
            LocalHeader::new(
                &segment.header,
                offset,
                bytes,
                LogLocation {
                    sequence: segment.header.sequence,
                    offset,
                },
            )
        };
        local(self.end, header.bytes).stamp(batch);
        let file = disk
            .open(&file_name(segment.header.slot))?
            .ok_or(Errno::EIO)?;
        disk.write_at(&file, self.end, batch.frame())?;
        disk.write_at(&file, mark_at, &local(mark_at, 0).mark(batch.position()))?;
        disk.sync(&file)?;
        segment.note(after, self.end);
        self.positions.push(batch.position());
        self.since.add(&header, frame_bytes);
        self.committed = self.committed.max(header.committed);
        self.end = mark_at + BLOCK;
        Ok(())
    }

    fn start_segment<D: Disk>(&mut self, disk: &D) -> Result<(), Errno> {
        let slot = self.segments.len() as u32;
        if slot >= SLOTS_AT_FORMAT {
            segment::prepare(disk, slot, self.format.segment_bytes)?;
        }
        let header = SegmentHeader {
            cluster: self.format.cluster,
            server: self.format.server,
            sequence: u64::from(slot) + 1,
            generation: FIRST_GENERATION + u64::from(slot),
            salt: self.salt,
            base: self.tail(),
            previous: self
                .segments
                .last()
                .map_or(0, |last| last.header.generation),
            slot,
        };
        disk.write_at(
            &disk.open(&file_name(slot))?.ok_or(Errno::EIO)?,
            0,
            &header.block(),
        )?;
        self.segments.push(LogSegment::new(header));
        self.end = FIRST_FRAME;
        Ok(())
    }

    /// Writes the superblock, and returns what [`super::recovery::inspect`] would find. The first
    /// epoch will follow `epoch`.
    pub fn finish<D: Disk>(&self, disk: &D, epoch: u32) -> Result<RecoveredLog, RecoveryError> {
        let used = self.segments.len() as u32;
        let superblock = format::finish(
            disk,
            &self.format,
            Some(self.snapshot),
            epoch,
            used.max(SLOTS_AT_FORMAT),
        )?;
        Ok(RecoveredLog {
            superblock,
            committed: self.committed,
            snapshot: Some(self.snapshot),
            segments: self.segments.clone(),
            positions: self.positions.clone(),
            blank: (used..superblock.slots).collect(),
            slots: superblock.slots,
            generation: self
                .segments
                .last()
                .map_or(superblock.log_floor, |last| last.header.generation),
            end: self.end,
            since: self.since,
            snapshots: vec![self.snapshot.position.zxid],
            ..RecoveredLog::nothing(self.format.cluster, 0, self.tail())
        })
    }
}

/// Empties a directory whose format was interrupted, including an [`InitialLog`]. Any other
/// directory is left unchanged.
pub fn discard_unfinished<D: Disk>(disk: &D) -> Result<(), RecoveryError> {
    let discard = || {
        if has_no_superblock(disk) && is_unfinished(disk)? {
            format::unformat(disk)
        } else {
            Ok(())
        }
    };
    discard().map_err(|errno| io(disk, "", 0, errno))
}

/// Empties the directory if [`is_unsealed_takeover`].
pub fn discard_unsealed_takeover<D: Disk>(disk: &D) -> Result<(), RecoveryError> {
    if is_unsealed_takeover(disk)? {
        let discarded = format::unformat(disk)
            .and_then(|()| disk.remove(TAKEOVER_MARKER))
            .and_then(|()| disk.sync_names());
        discarded.map_err(|errno| io(disk, TAKEOVER_MARKER, 0, errno))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recovery::{inspect, open, prepare};
    use crate::testing::disk::SimDisk;
    use crate::testing::log_model::{FORMAT, batch_with, write_snapshot};

    fn log_with(disk: &SimDisk, batches: usize) -> InitialLog {
        prepare(disk, FORMAT.segment_bytes).unwrap();
        let snapshot = write_snapshot(
            disk,
            LogPosition {
                zxid: Zxid::new(3, 40),
                chain: 9,
            },
        )
        .unwrap();
        let mut log = InitialLog::new(FORMAT, snapshot, 5);
        for number in 0..batches {
            let tail = log.tail();
            log.append(
                disk,
                &mut batch_with(tail, tail.zxid.next(), &[10, 1000 * number], tail.zxid),
            )
            .unwrap();
        }
        log
    }

    #[test]
    fn the_result_equals_that_of_recovery_after_a_power_failure() {
        for batches in [0, 1, 2, 9, 25] {
            let disk = SimDisk::new(1);
            let predicted = log_with(&disk, batches).finish(&disk, 4000).unwrap();
            disk.power_on_worst();
            discard_unfinished(&disk).unwrap();
            assert_eq!(inspect(&disk).unwrap(), predicted, "{batches} batches");
            assert_eq!(open(&disk).unwrap().tail, predicted.tail);
        }
    }

    #[test]
    fn an_unsealed_takeover_is_neither_corrupt_nor_empty() {
        for batches in [None, Some(0), Some(25)] {
            let disk = SimDisk::new(1);
            disk.create(TAKEOVER_MARKER).unwrap();
            match batches {
                Some(batches) => drop(log_with(&disk, batches)),
                None => prepare(&disk, FORMAT.segment_bytes).unwrap(),
            }
            assert!(
                matches!(inspect(&disk), Err(RecoveryError::Unfinished { .. })),
                "{batches:?}"
            );
            discard_unsealed_takeover(&disk).unwrap();
            assert_eq!(disk.list().unwrap(), [""; 0]);
        }
    }

    #[test]
    fn an_unfinished_log_can_be_discarded() {
        let disk = SimDisk::new(1);
        log_with(&disk, 25);
        disk.power_on_worst();
        assert!(inspect(&disk).is_err());
        discard_unfinished(&disk).unwrap();
        assert!(matches!(
            inspect(&disk),
            Err(RecoveryError::Unformatted { .. })
        ));
    }
}
