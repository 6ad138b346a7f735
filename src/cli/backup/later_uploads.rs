//! Points out the other backups in a downloaded bucket.
//!
//! `upload.sh` never replaces a backup with another one. It leaves the first in place, and uploads
//! each later one to a subdirectory `since-TIME`. Only the operator knows which one is wanted.

use super::coverage::Coverage;
use super::moment::utc;
use falconer_runtime::logging::stderr_line;
use std::path::{Path, PathBuf};

const PREFIX: &str = "since-";

/// Prints a warning for each backup that was uploaded beside the one in `dir`.
pub(super) fn warn_about(dir: &Path) {
    for other in list(dir) {
        let end = match Coverage::read(&other).latest() {
            Some(last) => format!(", up to {} UTC", utc(last.time_ms)),
            None => String::new(),
        };
        stderr_line!(
            "warning: {} is a separate backup that was uploaded later{end}. To use it instead, name that directory",
            other.display()
        );
    }
}

fn list(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> = entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
        .map(|entry| entry.path())
        .filter(|path| path.is_dir())
        .collect();
    found.sort_unstable();
    found
}
