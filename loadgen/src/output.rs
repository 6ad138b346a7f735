//! Standard output and standard error. Unlike `print!`, these never abort a run, whose files and
//! exit status matter more than its text.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

static HAS_FAILED: AtomicBool = AtomicBool::new(false);

/// Writes to standard output. A reader that has closed the pipe wants no more, so that is not a
/// failure.
pub(crate) fn print(text: impl Display) {
    let mut out = io::stdout();
    if let Err(error) = write!(out, "{text}").and_then(|()| out.flush())
        && error.kind() != ErrorKind::BrokenPipe
        && !HAS_FAILED.swap(true, Ordering::Relaxed)
    {
        warn(format_args!("cannot write to standard output: {error}"));
    }
}

pub(crate) fn print_line(text: impl Display) {
    print(format_args!("{text}\n"));
}

/// Writes a line to standard error, after the program's name.
pub(crate) fn warn(text: impl Display) {
    // There is nowhere to report a failure.
    let _ = writeln!(io::stderr(), "falconer-loadgen: {text}");
}

/// Checks the file of `flag` before a long command measures what it could not write.
pub(crate) fn check_file(flag: &str, path: &Path) -> Result<(), String> {
    let is_missing = |dir: &Path| !dir.as_os_str().is_empty() && !dir.is_dir();
    if path.is_dir() || path.parent().is_some_and(is_missing) {
        return Err(format!(
            "{flag} {}: expected a file in an existing directory",
            path.display()
        ));
    }
    Ok(())
}

/// Returns whether any standard output was lost.
pub(crate) fn has_failed() -> bool {
    HAS_FAILED.load(Ordering::Relaxed)
}
