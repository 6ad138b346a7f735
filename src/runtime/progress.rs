//! Progress of loading the data at startup, shared with the threads that report it.

use crate::logging;
use falconer_admin::Loading;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

/// Interval between progress messages.
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// The steps of a start, in order. After a snapshot, the log is checked while it is replayed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LoadPhase {
    /// Only if a write of the previous run is still in flight.
    WaitingForDisk,
    CheckingLog,
    ReadingSnapshot,
    BuildingTree,
    ReplayingLog,
}

/// Progress of loading the data at startup.
pub(crate) struct LoadProgress {
    started: Instant,
    state: Mutex<LoadState>,
    /// Number of cores whose loops have not started.
    loading: AtomicUsize,
    /// Time from startup until the last core was ready.
    took_ms: AtomicU64,
}

#[derive(Clone, Copy)]
struct LoadState {
    phase: LoadPhase,
    snapshot_bytes: u64,
    /// Of the snapshot and then the log. The total includes the log once its size is known.
    done_bytes: u64,
    total_bytes: u64,
    /// The time since the start at which `done_bytes` last changed.
    done_after: Duration,
}

impl LoadProgress {
    pub(crate) fn new(cores: usize) -> LoadProgress {
        let state = LoadState {
            phase: LoadPhase::CheckingLog,
            snapshot_bytes: 0,
            done_bytes: 0,
            total_bytes: 0,
            done_after: Duration::ZERO,
        };
        LoadProgress {
            started: Instant::now(),
            state: Mutex::new(state),
            loading: AtomicUsize::new(cores),
            took_ms: AtomicU64::new(0),
        }
    }

    /// Starts a thread that prints the progress until loading ends.
    pub(crate) fn report_regularly(self: &Arc<Self>) -> io::Result<()> {
        let progress = Arc::downgrade(self);
        let report = move || {
            thread::sleep(REPORT_EVERY);
            while let Some(text) = progress.upgrade().and_then(|progress| progress.describe()) {
                logging::announce(format_args!("{text}"));
                thread::sleep(REPORT_EVERY);
            }
        };
        thread::Builder::new()
            .name("progress".into())
            .spawn(report)
            .map(drop)
    }

    fn state(&self) -> MutexGuard<'_, LoadState> {
        self.state.lock().expect("lock poisoned")
    }

    pub(crate) fn begin(&self, phase: LoadPhase) {
        self.state().phase = phase;
    }

    pub(crate) fn set_sizes(&self, snapshot_bytes: u64, total_bytes: u64) {
        let mut state = self.state();
        state.snapshot_bytes = snapshot_bytes;
        state.total_bytes = total_bytes;
    }

    /// Records how many bytes are loaded.
    pub(crate) fn set_done(&self, bytes: u64) {
        let mut state = self.state();
        state.done_bytes = bytes;
        state.done_after = self.started.elapsed();
    }

    pub(crate) fn is_loading(&self) -> bool {
        self.loading.load(Ordering::Relaxed) > 0
    }

    /// Returns the progress and its description at one instant, or `None` once loading has
    /// finished.
    pub(crate) fn report(&self) -> Option<(Loading, String)> {
        let state = self.is_loading().then(|| *self.state())?;
        Some((
            Loading {
                done_bytes: state.done_bytes,
                total_bytes: state.total_bytes,
            },
            state.describe(self.started.elapsed()),
        ))
    }

    /// Returns the bytes, the phase and the remaining time as text, or `None` once loading has
    /// finished.
    pub(crate) fn describe(&self) -> Option<String> {
        self.report().map(|(_, description)| description)
    }

    /// Records that one more core has its view of the tree.
    pub(crate) fn has_loaded(&self, now_ms: u64) {
        self.took_ms.fetch_max(now_ms, Ordering::Relaxed);
        self.loading.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns how long loading took; 0 until a core is ready.
    pub(crate) fn took_ms(&self) -> u64 {
        self.took_ms.load(Ordering::Relaxed)
    }
}

impl LoadState {
    fn describe(&self, elapsed: Duration) -> String {
        let done_mib = self.done_bytes >> 20;
        let total_mib = self.total_bytes >> 20;
        match self.remaining(elapsed) {
            _ if self.total_bytes == 0 => format!("loading data: {}", self.phase),
            Some(left) => format!(
                "loading data: {done_mib} of {total_mib} MiB, {}, about {} s left",
                self.phase,
                left.as_secs() + 1
            ),
            None => format!(
                "loading data: {done_mib} of {total_mib} MiB, {}",
                self.phase
            ),
        }
    }

    /// Extrapolates the speed so far. Building the tree takes about as long as reading its
    /// snapshot.
    fn remaining(&self, elapsed: Duration) -> Option<Duration> {
        let built_bytes = if self.phase == LoadPhase::ReplayingLog {
            self.snapshot_bytes
        } else {
            0
        };
        let done = self.done_bytes + built_bytes;
        let total = self.total_bytes + self.snapshot_bytes;
        (self.done_bytes > 0).then(|| {
            self.done_after
                .mul_f64(total as f64 / done as f64)
                .saturating_sub(elapsed)
        })
    }
}

impl fmt::Display for LoadPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LoadPhase::WaitingForDisk => {
                "waiting for the disk to finish a write of the previous run"
            }
            LoadPhase::CheckingLog => "verifying the log",
            LoadPhase::ReadingSnapshot => "reading the snapshot",
            LoadPhase::BuildingTree => "building the tree",
            LoadPhase::ReplayingLog => "replaying the log",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remaining_time_falls_through_all_phases() {
        let describe = |phase, done_mib: u64, done_after_s, elapsed_s| {
            let done_bytes = done_mib << 20;
            let done_after = Duration::from_secs(done_after_s);
            LoadState {
                phase,
                snapshot_bytes: 400 << 20,
                done_bytes,
                total_bytes: 600 << 20,
                done_after,
            }
            .describe(Duration::from_secs(elapsed_s))
        };
        assert_eq!(
            describe(LoadPhase::ReadingSnapshot, 0, 0, 1),
            "loading data: 0 of 600 MiB, reading the snapshot"
        );
        assert_eq!(
            describe(LoadPhase::ReadingSnapshot, 200, 2, 2),
            "loading data: 200 of 600 MiB, reading the snapshot, about 9 s left"
        );
        assert_eq!(
            describe(LoadPhase::BuildingTree, 400, 4, 7),
            "loading data: 400 of 600 MiB, building the tree, about 4 s left"
        );
        assert_eq!(
            describe(LoadPhase::ReplayingLog, 600, 10, 12),
            "loading data: 600 of 600 MiB, replaying the log, about 1 s left"
        );
    }
}
