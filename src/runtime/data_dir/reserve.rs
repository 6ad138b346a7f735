//! Disk space that a server sets aside, so that sessions and deletes can still be logged when the
//! disk is full.
//!
//! On a copy-on-write file system even overwriting a preallocated segment needs free space, and on
//! any other the log can be reused only after a snapshot. The reserve consists of unnamed files,
//! which vanish with the process. They are closed one at a time when such a write finds the disk
//! full. Writes that grow the tree are then rejected until the reserve is complete again.

use super::directory::Directory;
use super::locked::LockedDirectory;
use crate::os::sys;
use falconer_log::disk::Errno;
use std::fs::File;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

const PIECES: usize = 4;
/// Minimum interval between releases, because a file system may free the space with a delay.
const RELEASE_EVERY: Duration = Duration::from_secs(1);
const NOISE_BYTES: usize = 1 << 20;

/// The reserve on one file system.
pub(super) struct DiskReserve {
    dir: Arc<LockedDirectory>,
    piece_bytes: u64,
    state: Mutex<ReserveState>,
    is_in_use: AtomicBool,
}

#[derive(Default)]
struct ReserveState {
    pieces: Vec<File>,
    released_at: Option<Instant>,
}

impl DiskReserve {
    /// Sets `bytes` aside in `dir`, or as much as fits. An incomplete reserve counts as in use.
    pub(super) fn new(dir: Arc<LockedDirectory>, bytes: u64) -> DiskReserve {
        let piece_bytes = (bytes / PIECES as u64).max(1);
        let reserve = DiskReserve {
            dir,
            piece_bytes,
            state: Mutex::default(),
            is_in_use: AtomicBool::new(false),
        };
        // One piece's worth stays free for the log.
        let fitting = (reserve.free_bytes() / piece_bytes)
            .saturating_sub(1)
            .min(PIECES as u64);
        if !reserve.fill(fitting as usize) {
            reserve.begin_use();
        }
        reserve
    }

    pub(super) fn is_in_use(&self) -> bool {
        self.is_in_use.load(Ordering::Relaxed)
    }

    /// Frees space for a write of the log or the superblock.
    pub(super) fn release_for_log(&self) {
        self.release(0);
    }

    /// Frees space for a snapshot. Half of the reserve stays for the log.
    pub(super) fn release_for_snapshot(&self) {
        self.release(PIECES / 2);
    }

    /// Completes the reserve if the disk has that much space and as much again as the whole
    /// reserve.
    pub(super) fn refill(&self) {
        if !self.is_in_use() {
            return;
        }
        let missing = PIECES - self.state().pieces.len();
        if self.free_bytes() >= (missing + PIECES) as u64 * self.piece_bytes && self.fill(PIECES) {
            self.is_in_use.store(false, Ordering::Relaxed);
            tracing::info!(path = %self.dir.path().display(), "the disk has free space again");
        }
    }

    fn release(&self, kept: usize) {
        self.begin_use();
        let mut state = self.state();
        if state.pieces.len() > kept
            && state
                .released_at
                .is_none_or(|at| at.elapsed() >= RELEASE_EVERY)
        {
            state.released_at = Some(Instant::now());
            state.pieces.pop();
        }
    }

    fn begin_use(&self) {
        if !self.is_in_use.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                path = %self.dir.path().display(),
                "the disk is full; using the reserved space for sessions and deletes"
            );
        }
    }

    /// Allocates pieces until there are `count`. Returns false if the reserve is incomplete for
    /// lack of a resource.
    fn fill(&self, count: usize) -> bool {
        while self.state().pieces.len() < count {
            match allocate(&self.dir.get(), self.piece_bytes) {
                Ok(piece) => self.state().pieces.push(piece),
                Err(error)
                    if error
                        .raw_os_error()
                        .is_some_and(|code| !Errno(code).is_failure()) =>
                {
                    return false;
                }
                Err(error) => {
                    tracing::warn!(
                        path = %self.dir.path().display(),
                        %error,
                        "cannot reserve disk space; continuing without a reserve"
                    );
                    return true;
                }
            }
        }
        self.state().pieces.len() == PIECES
    }

    /// If the file system does not report its free space, the allocation decides. Space without
    /// free inodes does not count.
    pub(super) fn free_bytes(&self) -> u64 {
        let dir = self.dir.get();
        if dir
            .free_inodes()
            .is_some_and(|free| free < 2 * PIECES as u64)
        {
            return 0;
        }
        dir.room()
            .ok()
            .filter(|(_, total)| *total > 0)
            .map_or(u64::MAX, |(free, _)| free)
    }

    fn state(&self) -> MutexGuard<'_, ReserveState> {
        self.state.lock().expect("lock poisoned")
    }
}

fn allocate(dir: &Directory, bytes: u64) -> io::Result<File> {
    let mut file = dir.create_unnamed()?;
    if !sys::preallocate(&file, bytes)? {
        // Random bytes, because zeros take no space where data is compressed.
        let mut noise = vec![0; NOISE_BYTES];
        for _ in 0..bytes.div_ceil(NOISE_BYTES as u64) {
            getrandom::fill(&mut noise).map_err(|error| io::Error::other(error.to_string()))?;
            file.write_all(&noise)?;
        }
        file.sync_data()?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_leave_half_of_the_reserve_for_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let locked = Arc::new(LockedDirectory::open(dir.path()).unwrap());
        let reserve = DiskReserve::new(locked.clone(), 1 << 20);
        assert!(!reserve.is_in_use());
        assert_eq!(locked.get().entries().unwrap(), [("lock".into(), false)]);
        let left_after = |release: fn(&DiskReserve)| {
            reserve.state().released_at = None;
            release(&reserve);
            reserve.state().pieces.len()
        };
        assert_eq!(
            [(); 3].map(|()| left_after(DiskReserve::release_for_snapshot)),
            [3, 2, 2]
        );
        assert_eq!(
            [(); 3].map(|()| left_after(DiskReserve::release_for_log)),
            [1, 0, 0]
        );
        assert!(reserve.is_in_use());
        reserve.refill();
        assert!(!reserve.is_in_use() && reserve.state().pieces.len() == PIECES);
    }
}
