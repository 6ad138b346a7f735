//! How the files of a running server deal with shortages: an open waits for a free descriptor, and
//! a write that finds the disk full draws on the [reserve](super::reserve). During startup and in
//! offline commands nothing would end the shortage, so the error is returned.

use super::FileDisk;
use super::reserve::DiskReserve;
use super::watcher::FileWatcher;
use falconer_log::DiskRoom;
use falconer_log::disk::Errno;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{io, thread};

const RETRY_EVERY: Duration = Duration::from_millis(10);
const REFILL_EVERY: Duration = Duration::from_secs(2);

/// What a data file holds, which decides its claim to the reserve.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FileRole {
    Superblock,
    Snapshot,
    Segment,
    Changes,
}

impl FileDisk {
    /// Sets `reserve_bytes` aside on the file system of each directory, and starts to watch the
    /// files. From now on, operations other than [`FileDisk::segment`] block while descriptors are
    /// short.
    pub(crate) fn begin_serving(self: &Arc<Self>, reserve_bytes: u64) -> io::Result<()> {
        let mut dirs = Vec::from_iter(self.locked_dirs().cloned());
        dirs.dedup_by_key(|dir| dir.get().device());
        self.reserves.get_or_init(|| {
            dirs.into_iter()
                .map(|dir| DiskReserve::new(dir, reserve_bytes))
                .collect()
        });
        self.measure_room();
        let watcher = FileWatcher::start(Arc::downgrade(self))?;
        self.watcher.get_or_init(|| watcher);

        let disk = Arc::downgrade(self);
        let (log_is_full, requests) = mpsc::sync_channel(1);
        self.log_is_full.get_or_init(|| log_is_full);
        let refill = move || {
            let mut must_release = false;
            while let Some(disk) = disk.upgrade() {
                if let Some(reserve) = disk.reserves().last().filter(|_| must_release) {
                    reserve.release_for_log();
                } else if !disk.ignores_changes() {
                    for reserve in disk.reserves().iter() {
                        reserve.refill();
                    }
                }
                disk.measure_room();
                drop(disk);
                must_release = requests.recv_timeout(REFILL_EVERY).is_ok();
            }
        };
        thread::Builder::new()
            .name("reserve".into())
            .spawn(refill)
            .map(drop)
    }

    /// Updates [`FileDisk::room`]. May block.
    pub(crate) fn measure_room(&self) {
        self.free_bytes.store(
            self.reserves()
                .last()
                .map_or(u64::MAX, DiskReserve::free_bytes),
            Ordering::Relaxed,
        );
    }

    pub(crate) fn room(&self) -> DiskRoom {
        DiskRoom {
            free_bytes: self.free_bytes.load(Ordering::Relaxed),
            holds_snapshots: self.reserves().len() == 1,
        }
    }

    /// Returns whether a disk is so full that its reserve has been drawn on.
    pub(crate) fn is_reserve_in_use(&self) -> bool {
        self.reserves().iter().any(DiskReserve::is_in_use)
    }

    /// Returns how many operations have met an error that is not a disk failure.
    pub(crate) fn shortage_count(&self) -> u64 {
        self.shortages.load(Ordering::Relaxed)
    }

    /// Handles the error of a log write by the event loop, which the journal repeats unless the
    /// disk has failed.
    pub(crate) fn on_log_write_error(&self, errno: Errno) {
        if self.count(errno).is_full()
            && let Some(log_is_full) = self.log_is_full.get()
        {
            // Freeing space can wait for the disk. If the channel is full, a request is pending.
            let _ = log_is_full.try_send(());
        }
    }

    /// Handles the error of a write by a background thread, and returns it.
    pub(super) fn on_write_error(&self, role: FileRole, errno: Errno) -> Errno {
        match (role, self.reserves().first().filter(|_| errno.is_full())) {
            (FileRole::Superblock, Some(reserve)) => reserve.release_for_log(),
            (FileRole::Snapshot, Some(reserve)) => reserve.release_for_snapshot(),
            (FileRole::Segment | FileRole::Changes, _) | (_, None) => {}
        }
        self.count(errno)
    }

    /// Returns false for a new segment that would take the space that the reserve has released.
    pub(super) fn may_create(&self, role: FileRole) -> bool {
        role != FileRole::Segment || !self.reserves().last().is_some_and(DiskReserve::is_in_use)
    }

    /// Opens a file or a directory. A burst of connections can take every descriptor until the
    /// shards have rejected the excess.
    pub(super) fn open_with_retries<T>(&self, open: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let mut is_reported = false;
        loop {
            let opened = open();
            let errno = opened
                .as_ref()
                .err()
                .and_then(io::Error::raw_os_error)
                .map(Errno);
            let Some(errno) = errno.filter(|errno| {
                !errno.is_failure() && !errno.is_full() && self.reserves.get().is_some()
            }) else {
                return opened;
            };
            if !std::mem::replace(&mut is_reported, true) {
                self.count(errno);
                tracing::warn!(error = %errno, "cannot open a data file; retrying");
            }
            thread::sleep(RETRY_EVERY);
        }
    }

    /// The data directory's reserve comes first, and the log directory's last.
    fn reserves(&self) -> &[DiskReserve] {
        self.reserves.get().map_or(&[], Vec::as_slice)
    }

    fn count(&self, errno: Errno) -> Errno {
        self.shortages
            .fetch_add(u64::from(!errno.is_failure()), Ordering::Relaxed);
        errno
    }
}
