//! Keeps long computations, such as snapshots and scrubs, on the CPUs that no thread is pinned to.
//!
//! A pinned shard cannot avoid a thread on its CPU, and its reads would wait for that thread's time
//! slice. A lower priority is no remedy: a busy shard would then keep a snapshot from finishing.

use super::sys;
use std::sync::OnceLock;

/// Unset if the placement has no spare CPU.
static CPUS: OnceLock<Vec<usize>> = OnceLock::new();

/// Call before any thread calls [`enter`].
pub(crate) fn set(cpus: &[usize]) {
    if !cpus.is_empty() {
        CPUS.get_or_init(|| cpus.into());
    }
}

pub(crate) fn are(cpus: &[usize]) -> bool {
    CPUS.get().is_some_and(|spare| spare == cpus)
}

/// Restricts the calling thread to the spare CPUs, if there are any.
pub(crate) fn enter() {
    if let Some(cpus) = CPUS.get() {
        // If the cpuset has lost them, the thread stays where it is.
        let _ = sys::stay_on(cpus);
    }
}

/// Lets a thread that has called [`enter`] use all background CPUs for `work`.
pub(crate) fn leave_for(work: impl FnOnce()) {
    if CPUS.get().is_some() {
        // A failure only slows the work.
        let _ = sys::stay_on(&sys::background_cpus());
    }
    work();
    enter();
}
