//! Shared scenario steps: opening the directory as a server does, and restoring power after a cut,
//! sometimes with another cut during recovery.

use crate::disk::Disk;
use crate::recovery::{self, FormatOptions, RecoveredLog, RecoveryError};
use crate::testing::disk::{DiskFault, SimDisk};
use falconer_wire::random::SimRng;

/// Opens the directory, formatting it first if necessary. `formatted` tracks whether formatting is
/// known to have completed.
pub fn open<D: Disk>(
    disk: &D,
    format: &FormatOptions,
    formatted: &mut bool,
) -> Result<RecoveredLog, RecoveryError> {
    match recovery::open(disk) {
        Err(RecoveryError::Unformatted { .. }) => {
            assert!(!*formatted, "a formatted directory stays formatted");
            recovery::format(disk, format)?;
            *formatted = true;
            recovery::open(disk)
        }
        other => {
            *formatted |= other.is_ok();
            other
        }
    }
}

fn restore_power(disk: &SimDisk, rng: &mut SimRng) {
    match rng.below(4) {
        0 => disk.power_on_worst(),
        _ => disk.power_on(rng.roll()),
    }
}

/// Restores power. Then, repeatedly and with probability one half, cuts it again early in the next
/// startup.
pub fn on(disk: &SimDisk, rng: &mut SimRng, mut restart: impl FnMut(&SimDisk)) {
    restore_power(disk, rng);
    while rng.below(2) == 0 {
        disk.strike(disk.ops() + 1 + rng.below(8) as u64, DiskFault::PowerCut);
        restart(disk);
        restore_power(disk, rng);
    }
}
