//! Reports the data that would be lost by discarding the log from its first corruption on, for
//! `falconer recover --show`. Read-only.

use super::disk::Disk;
use super::error::{LogCorruption, RecoveryError, to_recovery_error};
use super::recovery::{RecoveredLog, inspect};
use super::scan::{SegmentReader, any_headers};
use super::segment::{LocalHeader, file_name};
use super::slots::SegmentSlots;
use super::superblock::Superblock;
use falconer_wire::zxid::Zxid;
use std::fmt;

/// The data after the first corruption. All counts are lower bounds, because unreadable batches
/// cannot be counted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DataLoss {
    pub damage: LogCorruption,
    /// Batches and transactions after the corruption whose headers are readable.
    pub batches: u64,
    pub txns: u64,
    /// The highest zxid found after the corruption.
    pub last_zxid: Zxid,
}

impl fmt::Display for DataLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LogCorruption {
            path,
            offset,
            after,
            why,
            ..
        } = &self.damage;
        writeln!(f, "{path}: corrupt at byte {offset}: {why}")?;
        writeln!(f, "kept: everything up to zxid {after}")?;
        if self.batches == 0 {
            return write!(f, "lost: everything after that; none of it is readable");
        }
        let DataLoss {
            batches,
            txns,
            last_zxid,
            ..
        } = self;
        write!(
            f,
            "lost: everything after that, up to zxid {last_zxid} at least; "
        )?;
        write!(
            f,
            "{batches} batches with {txns} transactions are still readable after the corruption"
        )
    }
}

/// Returns the recovered state if the log is intact, or the expected loss if it is corrupt. Other
/// errors are passed on.
pub fn describe_loss<D: Disk>(
    disk: &D,
) -> Result<Result<Box<RecoveredLog>, DataLoss>, RecoveryError> {
    let damage = match inspect(disk) {
        Ok(found) => return Ok(Ok(Box::new(found))),
        Err(RecoveryError::Corrupt(damage)) => damage,
        Err(other) => return Err(other),
    };
    let superblock = match Superblock::read(disk) {
        Ok(Some((superblock, _))) => superblock,
        // Not expected: `inspect` has just read the superblock.
        Ok(None) | Err(_) => {
            return Err(RecoveryError::Unformatted {
                directory: disk.directory(),
            });
        }
    };
    let mut loss = DataLoss {
        last_zxid: damage.after,
        damage,
        batches: 0,
        txns: 0,
    };
    // Segments that were truncated earlier are not a loss. If the headers are inconsistent, count
    // every segment.
    let slots = SegmentSlots::read(disk, &superblock).ok();
    for slot in 0..superblock.slots {
        let generation = match &slots {
            Some(slots) if slots.blank.contains(&slot) => continue,
            Some(slots) => slots
                .run
                .iter()
                .find(|header| header.slot == slot)
                .map(|header| header.generation),
            None => None,
        };
        count_after_corruption(disk, &superblock, slot, generation, &mut loss)?;
    }
    Ok(Err(loss))
}

/// Counts the batches after the corruption in one segment file, restricted to `generation` if it is
/// known.
fn count_after_corruption<D: Disk>(
    disk: &D,
    superblock: &Superblock,
    slot: u32,
    generation: Option<u64>,
    loss: &mut DataLoss,
) -> Result<(), RecoveryError> {
    let opened = SegmentReader::open(disk, slot, superblock.segment_bytes).map_err(|errno| {
        RecoveryError::Io {
            path: disk.path(&file_name(slot)),
            offset: 0,
            errno,
        }
    })?;
    let Some(mut reader) = opened else {
        return Ok(());
    };
    let after = loss.damage.after;
    let count = |local: LocalHeader, batch: Option<falconer_wire::batch::BatchHeader>| {
        let counts = generation.is_none_or(|generation| generation == local.generation);
        let Some(batch) =
            batch.filter(|b| counts && b.cluster == superblock.cluster && b.first_zxid > after)
        else {
            return;
        };
        loss.batches += 1;
        loss.txns += u64::from(batch.count);
        loss.last_zxid = loss.last_zxid.max(batch.last_zxid);
    };
    any_headers(&mut reader, count).map_err(|fault| to_recovery_error(disk, slot, after, fault))
}
