//! Progress of loading the data at startup, shared with the threads that report it.

use crate::admin::Loading;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Progress of loading the data at startup.
pub(crate) struct LoadProgress {
    done: Arc<AtomicU64>,
    total: u64,
    /// Number of cores whose loops have not started.
    loading: AtomicUsize,
    /// Time from startup until the last core was ready.
    took_ms: AtomicU64,
}

impl LoadProgress {
    /// `total` bytes must be loaded before the `cores` can start; `done` counts the bytes loaded.
    pub(crate) fn new(cores: usize, total: u64, done: Arc<AtomicU64>) -> LoadProgress {
        LoadProgress { done, total, loading: AtomicUsize::new(cores), took_ms: AtomicU64::new(0) }
    }

    /// Records how many bytes are loaded.
    pub(crate) fn set_done(&self, bytes: u64) {
        self.done.store(bytes, Ordering::Relaxed);
    }

    /// Returns the progress, or `None` once loading has finished.
    pub(crate) fn loading(&self) -> Option<Loading> {
        let loading = self.loading.load(Ordering::Relaxed) > 0;
        loading.then(|| Loading { done_bytes: self.done.load(Ordering::Relaxed), total_bytes: self.total })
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

impl fmt::Display for LoadProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} MiB", self.done.load(Ordering::Relaxed) >> 20, self.total >> 20)
    }
}
