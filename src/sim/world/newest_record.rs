//! Writes the record of the [`newest`] segment to a simulated disk, as a server's log writer does.
//!
//! A crash during a header's write leaves the old record, which is the order that could hide a
//! loss. The tests of the log also cut the power while the record is being written.

use falconer_log::disk::{Disk, Errno};
use falconer_log::recovery::RecoveredLog;
use falconer_log::superblock::Superblock;
use falconer_log::testing::disk::SimDisk;
use falconer_log::{LogWriteBuffer, newest};

/// A server that cannot write the record runs without one.
pub(super) fn begin_run(disk: &SimDisk, found: &RecoveredLog) {
    let written = newest::begin_run(disk, &found.superblock, found.last_segment())
        .and_then(|file| disk.sync(&file))
        .and_then(|()| disk.sync_names());
    if written.is_err() {
        disk.remove(newest::FILE_NAME).expect("the disk works");
    }
}

/// Makes the record durable that goes with the journal's write of `frame`, if there is one.
pub(super) fn write(
    disk: &SimDisk,
    superblock: &Superblock,
    offset: u64,
    frame: &LogWriteBuffer,
) -> Result<(), Errno> {
    if let Some(record) = newest::record_for(superblock, offset, frame)
        && let Some(file) = disk.open(newest::FILE_NAME)?
    {
        disk.write_at(&file, 0, &record)?;
        disk.sync(&file)?;
    }
    Ok(())
}
