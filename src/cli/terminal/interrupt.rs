//! Defers SIGINT and SIGTERM while a command makes changes in several steps, so that it can stop
//! between two of them, clean up, and say how far it got. At all other times they end the process.

use crate::error::CliError;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

struct Handlers {
    /// Number of the last signal, or 0.
    received: Arc<AtomicUsize>,
    /// Whether each signal ends the process at once.
    is_sigint_fatal: Arc<AtomicBool>,
    is_sigterm_fatal: Arc<AtomicBool>,
}

/// Installed once, because removing a handler would leave its signal ignored.
static HANDLERS: LazyLock<Handlers> = LazyLock::new(|| {
    let received = Arc::<AtomicUsize>::default();
    let install = |signal: i32| {
        let is_fatal = Arc::new(AtomicBool::new(true));
        flag::register_conditional_default(signal, is_fatal.clone())
            .and_then(|_| flag::register_usize(signal, received.clone(), signal as usize))
            .expect("a process may handle SIGINT and SIGTERM");
        is_fatal
    };
    Handlers {
        is_sigint_fatal: install(SIGINT),
        is_sigterm_fatal: install(SIGTERM),
        received,
    }
});

/// Defers both signals while it exists.
pub(crate) struct DeferredSignals {
    was_sigint_fatal: bool,
    was_sigterm_fatal: bool,
}

impl DeferredSignals {
    pub(crate) fn new() -> DeferredSignals {
        DeferredSignals {
            was_sigint_fatal: HANDLERS.is_sigint_fatal.swap(false, Ordering::Relaxed),
            was_sigterm_fatal: HANDLERS.is_sigterm_fatal.swap(false, Ordering::Relaxed),
        }
    }

    /// Fails if a signal has arrived.
    pub(crate) fn check(&self) -> Result<(), CliError> {
        match HANDLERS.received.load(Ordering::Relaxed) {
            0 => Ok(()),
            signal => Err(CliError::Signal(signal as i32)),
        }
    }
}

impl Drop for DeferredSignals {
    fn drop(&mut self) {
        HANDLERS
            .is_sigint_fatal
            .store(self.was_sigint_fatal, Ordering::Relaxed);
        HANDLERS
            .is_sigterm_fatal
            .store(self.was_sigterm_fatal, Ordering::Relaxed);
    }
}

/// Keeps SIGINT from ending the process from now on, for a caller that handles it.
pub(crate) fn survive_sigint() {
    HANDLERS.is_sigint_fatal.store(false, Ordering::Relaxed);
}

/// Returns and forgets the last signal that did not end the process.
pub(crate) fn take_signal() -> Option<i32> {
    let signal = HANDLERS.received.swap(0, Ordering::Relaxed);
    (signal != 0).then_some(signal as i32)
}
