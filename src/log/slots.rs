//! Determines which segment files make up the log, from their headers alone.
//!
//! The header with the highest generation is the end of the log, and each header names the
//! generation of its predecessor. Every slot outside that chain is blank: never used, disconnected
//! from the chain, truncated, or below the superblock's log floor.

use super::disk::Disk;
use super::error::{RecoveryError, corrupt, io, to_recovery_error};
use super::newest;
use super::release;
use super::scan::SegmentReader;
use super::segment::{SLOTS_MAX, SegmentHeader, file_name, read_start, slot_of};
use super::superblock::Superblock;
use falconer_wire::limits::BLOCK_BYTES;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;

/// The classification of all slots by their headers.
#[derive(Clone)]
pub(super) struct SegmentSlots {
    /// The longest chain of consecutive segments that leads to the end of the log, oldest first.
    pub run: Vec<SegmentHeader>,
    pub blank: Vec<u32>,
    /// The blank slots that have released their disk space.
    pub released: Vec<u32>,
    /// Slots whose file is missing or too short. They count as released.
    pub missing: Vec<u32>,
    /// Slots that are not zeroed but have no intact header.
    pub unreadable: Vec<u32>,
    /// The highest generation known to have been assigned.
    pub generation: u64,
    /// The number of slots. It exceeds the superblock's if that is an old copy.
    pub count: u32,
}

impl SegmentSlots {
    /// Fails if a missing file may have been the end of the log. The loss of an earlier segment
    /// shows as a chain that does not reach the snapshot.
    pub(super) fn read<D: Disk>(
        disk: &D,
        superblock: &Superblock,
    ) -> Result<SegmentSlots, RecoveryError> {
        let slots = SegmentSlots::read_remaining(disk, superblock, Zxid::MAX, &[])?;
        match slots.missing_file_error(disk, superblock) {
            Some(error) if !slots.has_end_of_log(disk, superblock) => Err(error),
            _ => Ok(slots),
        }
    }

    fn has_end_of_log<D: Disk>(&self, disk: &D, superblock: &Superblock) -> bool {
        let discarded = superblock.log_floor.saturating_sub(1);
        let last = self.run.last().map_or(discarded, |last| last.generation);
        newest::read(disk, superblock).is_some_and(|newest| newest <= last)
    }

    /// Returns the error for the first missing file, if there is one.
    pub(super) fn missing_file_error<D: Disk>(
        &self,
        disk: &D,
        superblock: &Superblock,
    ) -> Option<RecoveryError> {
        let slot = *self.missing.first()?;
        let why = match disk.open(&file_name(slot)) {
            Ok(Some(_)) => "the file has the wrong length",
            Ok(None) | Err(_) => "the file is missing",
        };
        Some(corrupt(disk, slot, 0, superblock.snapshot_zxid(), why))
    }

    /// Takes missing files and those of the `lost` slots for blank, and the newest chain that starts
    /// by `from` for the log.
    pub(super) fn read_remaining<D: Disk>(
        disk: &D,
        superblock: &Superblock,
        from: Zxid,
        lost: &[u32],
    ) -> Result<SegmentSlots, RecoveryError> {
        assert!(superblock.slots <= SLOTS_MAX);
        let count = count_slots(disk, superblock)?;
        // Start at the log floor, so that the next floor is higher than all earlier ones.
        let generation = superblock.log_floor;
        let mut slots = SegmentSlots {
            run: Vec::new(),
            blank: Vec::new(),
            released: Vec::new(),
            missing: Vec::new(),
            unreadable: Vec::new(),
            generation,
            count,
        };
        let mut headers = BTreeMap::new();
        for slot in 0..count {
            if lost.contains(&slot) {
                slots.add_missing(slot);
                continue;
            }
            let Some(header) = slots.read_one(disk, superblock, slot)? else {
                continue;
            };
            if headers.insert(header.generation, header).is_some() {
                return Err(corrupt(
                    disk,
                    slot,
                    0,
                    header.base.zxid,
                    "two segments have the same generation",
                ));
            }
        }

        slots.link_segments(&mut headers);
        while slots
            .run
            .first()
            .is_some_and(|first| first.base.zxid > from)
        {
            slots
                .blank
                .extend(slots.run.drain(..).map(|header| header.slot));
            slots.link_segments(&mut headers);
        }
        slots
            .blank
            .extend(headers.into_values().map(|header| header.slot));
        Ok(slots)
    }

    fn add_missing(&mut self, slot: u32) {
        self.missing.push(slot);
        self.released.push(slot);
        self.blank.push(slot);
    }

    /// Returns the slot's header if the segment may be part of the log. Otherwise records the slot
    /// as blank or unreadable.
    fn read_one<D: Disk>(
        &mut self,
        disk: &D,
        superblock: &Superblock,
        slot: u32,
    ) -> Result<Option<SegmentHeader>, RecoveryError> {
        let name = file_name(slot);
        let opened = SegmentReader::open(disk, slot, superblock.segment_bytes)
            .map_err(|e| io(disk, &name, 0, e))?;
        let Some(mut reader) = opened else {
            self.add_missing(slot);
            return Ok(None);
        };
        let blocks = reader
            .view(0, 2 * BLOCK_BYTES)
            .map_err(|fault| to_recovery_error(disk, slot, Zxid::ZERO, fault))?;
        let Some(header) = SegmentHeader::decode(&blocks[..BLOCK_BYTES]) else {
            let is_released = release::is_marked(blocks, slot);
            self.released.extend(is_released.then_some(slot));
            if is_released || blocks.iter().all(|byte| *byte == 0) {
                self.blank.push(slot)
            } else {
                self.unreadable.push(slot)
            }
            return Ok(None);
        };
        self.generation = self.generation.max(header.generation);
        if header.server != superblock.server {
            return Err(RecoveryError::Foreign {
                path: disk.path(&name),
                what: "another server",
            });
        }
        // A discarded segment may be from before this server joined its ensemble.
        if header.generation < superblock.log_floor
            && !falconer_wire::mutant!(ReplacedSegmentsComeBack)
        {
            // The header of another slot may have overwritten that of a current segment.
            if header.slot == slot {
                self.blank.push(slot)
            } else {
                self.unreadable.push(slot)
            }
            return Ok(None);
        }
        if header.cluster != superblock.cluster {
            return Err(RecoveryError::Foreign {
                path: disk.path(&name),
                what: "another server or ensemble",
            });
        }
        if header.slot != slot {
            return Err(RecoveryError::Foreign {
                path: disk.path(&name),
                what: "another slot: it was renamed or copied",
            });
        }
        Ok(Some(header))
    }

    /// Moves the chain that ends with the newest of `headers` into the empty `run`.
    fn link_segments(&mut self, headers: &mut BTreeMap<u64, SegmentHeader>) {
        let mut next = headers.pop_last().map(|(_, last)| last);
        while let Some(header) = next {
            self.run.push(header);
            let before = headers.get(&header.previous);
            let continues = before
                .is_some_and(|before| before.sequence.checked_add(1) == Some(header.sequence));
            next = if continues {
                headers.remove(&header.previous)
            } else {
                None
            };
        }
        self.run.reverse();
    }

    /// Returns the index of the segment that holds, or would hold, the batch after `zxid`.
    pub(super) fn reaching(&self, zxid: Zxid) -> Option<usize> {
        self.run.iter().rposition(|header| header.base.zxid <= zxid)
    }
}

/// Counts the slots up to the last one in use. A slot is used only after the superblock counts it,
/// so a further file is normally blank and still being preallocated. If it has a header, the
/// superblock is older than the log.
fn count_slots<D: Disk>(disk: &D, superblock: &Superblock) -> Result<u32, RecoveryError> {
    let mut count = superblock.slots;
    for name in disk.list().map_err(|e| io(disk, "", 0, e))? {
        let Some(slot) = slot_of(&name).filter(|slot| *slot >= count) else {
            continue;
        };
        let start = read_start(disk, &name).map_err(|e| io(disk, &name, 0, e))?;
        if start
            .and_then(|blocks| SegmentHeader::decode(&blocks[..BLOCK_BYTES]))
            .is_some_and(|header| header.slot == slot)
        {
            count = slot + 1;
        }
    }
    Ok(count)
}
