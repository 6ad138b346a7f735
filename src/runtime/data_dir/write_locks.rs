//! Keeps a run from using the log while a write of an earlier run can still reach it.
//!
//! A process exits without waiting for its io_uring writes, so a slow disk can complete one after
//! the next run has acknowledged other writes at the same offset. The kernel keeps the written file
//! open until then, and a `flock` lasts as long as the open file. Every ring write therefore goes
//! through a descriptor with a shared lock, and a starting server waits for an exclusive one.
//!
//! A file is locked only while the server may write to it, so files that were moved away from a
//! running server do not block a start. Commands that only read the log do not wait: a write in
//! flight was never acknowledged.

use super::FileDisk;
use super::error::{FilesError, io_error_at};
use falconer_log::disk::Disk;
use falconer_log::{newest, segment};
use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{io, thread};

const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// A healthy disk ends the last write of a killed process within this time, which needs no message.
const SILENT_WAIT: Duration = Duration::from_millis(500);
/// `CIFS_SUPER_MAGIC` and `SMB2_SUPER_MAGIC`.
const SMB_TYPES: [u32; 2] = [0xff53_4d42, 0xfe53_4d42];

/// Call before a ring writes through `file`, which is called `name`. Does not block.
pub(crate) fn lock_for_ring(file: &File, name: &str) {
    // SMB enforces locks, and a shared one denies writes even to its holder.
    if rustix::fs::fstatfs(file).is_ok_and(|stat| SMB_TYPES.contains(&(stat.f_type as u32))) {
        return;
    }

    // Another program's lock must not stop the log.
    if let Err(error) = file.try_lock_shared() {
        tracing::warn!(
            path = name,
            %error,
            "cannot lock this file; a restart will not wait for an unfinished write to it"
        );
    }
}

/// Call once no ring write through `file` is in flight.
pub(crate) fn unlock_after_ring(file: &File) {
    // After a failure, closing the file releases the lock.
    let _ = file.unlock();
}

impl FileDisk {
    /// Waits until no write of an earlier run is in flight. Call before the log is read. Calls
    /// `on_delay` for each file that takes long.
    pub(crate) fn wait_for_earlier_writes(&self, on_delay: impl Fn()) -> Result<(), FilesError> {
        // Recovery reports a directory or a file that cannot be opened.
        let names = self.list().unwrap_or_default();
        for name in names.iter().filter(|name| is_written_by_ring(name)) {
            let Ok(Some(file)) = self.open(name) else {
                continue;
            };

            let path = self.path(name);
            let report = || {
                tracing::warn!(
                    path,
                    "waiting for the disk to finish a write of the previous run, which could \
                     otherwise overwrite newer data; check dmesg for disk errors"
                );
                on_delay();
            };
            wait_until_unlocked(file.0, report)
                .map_err(|error| io_error_at(Path::new(&path), error))?;
        }
        Ok(())
    }
}

fn is_written_by_ring(name: &str) -> bool {
    segment::slot_of(name).is_some() || name == newest::FILE_NAME
}

/// Takes the file, because closing it releases the lock again.
fn wait_until_unlocked(file: File, on_delay: impl FnOnce()) -> io::Result<()> {
    let started = Instant::now();
    while started.elapsed() < SILENT_WAIT {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => thread::sleep(RETRY_INTERVAL),
            locked => return Ok(locked?),
        }
    }

    on_delay();
    file.lock()
}
