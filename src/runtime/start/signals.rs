//! The server's signals, from the beginning of its start.
//!
//! Default actions would not do while the data loads: SIGHUP and SIGQUIT would kill the server, and
//! the kernel discards SIGTERM for PID 1.

use crate::lifecycle::LifecycleEvent;
use crate::logging;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use std::io;
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::thread::{self, Thread};

/// The state that the thread `signals` acts on.
pub(super) struct SignalHandler {
    /// Unset while the process is a takeover's shadow.
    milestones: OnceLock<mpsc::Sender<LifecycleEvent>>,
    certificates: OnceLock<Thread>,
    stage: Mutex<Stage>,
}

enum Stage {
    /// The server has acknowledged nothing, and a start can be interrupted at any point.
    Loading,
    Running,
    Stopping,
}

/// Handles signals in a process that will become a server later.
pub fn handle_signals() -> io::Result<()> {
    SignalHandler::of_process().map(drop)
}

impl SignalHandler {
    /// Starts the thread unless it runs. A reload that is requested during the start waits in
    /// `milestones`.
    pub(super) fn start(milestones: mpsc::Sender<LifecycleEvent>) -> io::Result<Arc<Self>> {
        let handler = Self::of_process()?;
        handler.milestones.get_or_init(|| milestones);
        Ok(handler)
    }

    fn of_process() -> io::Result<Arc<Self>> {
        static HANDLER: OnceLock<Arc<SignalHandler>> = OnceLock::new();
        if let Some(handler) = HANDLER.get() {
            return Ok(handler.clone());
        }

        let mut signals = Signals::new([SIGTERM, SIGINT, SIGHUP, SIGQUIT])?;
        let handler = Arc::new(SignalHandler {
            milestones: OnceLock::new(),
            certificates: OnceLock::new(),
            stage: Mutex::new(Stage::Loading),
        });

        let own = handler.clone();
        let run = move || {
            for signal in signals.forever() {
                match signal {
                    SIGHUP => own.on_reload(),
                    // Operators and `jstack` send it to ask a JVM for a thread dump.
                    SIGQUIT => logging::announce(
                        "ignoring SIGQUIT: there is no thread dump; `falconer top` shows what the \
                         server is doing",
                    ),
                    _ => own.on_stop(),
                }
            }
        };
        thread::Builder::new().name("signals".into()).spawn(run)?;
        Ok(HANDLER.get_or_init(|| handler).clone())
    }

    /// Makes SIGHUP wake this thread to check for changed files.
    pub(super) fn wake_on_reload(&self, certificates: Thread) {
        self.certificates.get_or_init(|| certificates);
    }

    /// From now on, the first SIGTERM or SIGINT starts a graceful shutdown.
    pub(super) fn on_loaded(&self) {
        *self.stage.lock().expect("lock is not poisoned") = Stage::Running;
    }

    fn on_reload(&self) {
        if let Some(thread) = self.certificates.get() {
            thread.unpark();
        }
        self.send(LifecycleEvent::Reload);
    }

    fn on_stop(&self) {
        let mut stage = self.stage.lock().expect("lock is not poisoned");
        match std::mem::replace(&mut *stage, Stage::Stopping) {
            Stage::Loading => {
                logging::announce("stopping before the server has started");
                std::process::exit(0)
            }
            Stage::Running => self.send(LifecycleEvent::Stopping),
            Stage::Stopping => std::process::exit(1),
        }
    }

    fn send(&self, event: LifecycleEvent) {
        if let Some(milestones) = self.milestones.get() {
            // This fails only if the process is already exiting.
            let _ = milestones.send(event);
        }
    }
}
