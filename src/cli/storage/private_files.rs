//! Files that hold user data: only their owner can read them, and an interrupted command does not
//! leave them behind.

use procfs::process::Process;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How long a service may take to stop by itself after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

static REGISTRY: Mutex<Registry> = Mutex::new(Registry {
    unfinished: Vec::new(),
    handles_signals: false,
});

/// The paths to remove when a signal ends the process. The signal thread holds the lock until the
/// process has ended.
struct Registry {
    unfinished: Vec<PathBuf>,
    handles_signals: bool,
}

fn registry() -> MutexGuard<'static, Registry> {
    REGISTRY.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns options that open a file for writing, and give a new file the mode 0600.
pub(crate) fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).mode(0o600);
    options
}

/// Returns a builder of directories with the mode 0700.
pub(crate) fn directory() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(0o700);
    builder
}

/// Creates a temporary file without a name, which disappears even if the process is killed. The
/// path is valid while the file is open.
pub(crate) fn anonymous() -> io::Result<(File, PathBuf)> {
    let file = tempfile::tempfile()?;
    let path = format!("/proc/self/fd/{}", file.as_raw_fd()).into();
    Ok((file, path))
}

/// A file or directory that is removed when this value is dropped, and when SIGINT, SIGTERM or
/// SIGHUP arrives.
///
/// From the first use on, these signals end the process. A command that must outlive them calls
/// [`stop_flag`] first.
pub(crate) struct Unfinished(PathBuf);

impl Unfinished {
    /// Calls `create`, which must create `path` or fail.
    pub(crate) fn create<T>(
        path: PathBuf,
        create: impl FnOnce(&Path) -> io::Result<T>,
    ) -> io::Result<(Unfinished, T)> {
        let mut registry = registry();
        if !registry.handles_signals {
            registry.on_signal(
                &[SIGHUP, SIGINT, SIGTERM]
                    .into_iter()
                    .filter(|signal| !is_ignored(*signal))
                    .collect::<Vec<_>>(),
                None,
            )?;
        }
        let created = create(&path)?;
        registry.unfinished.push(path.clone());
        Ok((Unfinished(path), created))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Calls `commit`, which no signal interrupts. If it succeeds, the path is no longer removed.
    pub(crate) fn finish<E>(self, commit: impl FnOnce(&Path) -> Result<(), E>) -> Result<(), E> {
        let mut registry = registry();
        commit(&self.0)?;
        registry.unfinished.retain(|path| *path != self.0);
        Ok(())
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        let mut registry = registry();
        if let Some(index) = registry.unfinished.iter().position(|path| *path == self.0) {
            remove(&registry.unfinished.swap_remove(index));
        }
    }
}

/// For a service: returns a flag that SIGINT and SIGTERM set. If the process is still running after
/// [`STOP_TIMEOUT`], its unfinished files are removed and it exits with code 0.
pub(crate) fn stop_flag() -> io::Result<Arc<AtomicBool>> {
    let stop = Arc::new(AtomicBool::new(false));
    let hangup = (!is_ignored(SIGHUP)).then_some(SIGHUP);
    registry().on_signal(
        &[SIGINT, SIGTERM]
            .into_iter()
            .chain(hangup)
            .collect::<Vec<_>>(),
        Some(stop.clone()),
    )?;
    Ok(stop)
}

impl Registry {
    fn on_signal(&mut self, signals: &[i32], stop: Option<Arc<AtomicBool>>) -> io::Result<()> {
        let mut signals = Signals::new(signals)?;
        std::thread::Builder::new()
            .name("cleanup".into())
            .spawn(move || {
                let Some(signal) = signals.forever().next() else {
                    return;
                };
                let stop = stop.filter(|_| signal != SIGHUP);
                if let Some(stop) = &stop {
                    stop.store(true, Ordering::Relaxed);
                    std::thread::sleep(STOP_TIMEOUT);
                }
                let registry = registry();
                for path in &registry.unfinished {
                    remove(path);
                }
                if stop.is_none() {
                    // Returns only for a signal that it does not know.
                    let _ = emulate_default_handler(signal);
                }
                std::process::exit(0);
            })?;
        self.handles_signals = true;
        Ok(())
    }
}

fn remove(path: &Path) {
    // The command is already failing or ending, and has a more useful error to report.
    let _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
}

/// Returns true if the process was started with `signal` ignored, as under `nohup`.
pub(crate) fn is_ignored(signal: i32) -> bool {
    let status = Process::myself().and_then(|process| process.status());
    status.is_ok_and(|status| status.sigign >> (signal - 1) & 1 == 1)
}
