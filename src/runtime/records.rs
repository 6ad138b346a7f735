//! A second directory for the records that must outlive the data directory: the saved membership and
//! the file `acknowledged`.
//!
//! Each record has a usual place, beside the configuration or the data directory. A sandboxed
//! service can write to neither, so its unit provides this directory. A record is named after its
//! usual path there: `etc-falconer-falconer.toml.members`.

use rustix::fs::Access;
use std::path::{Path, PathBuf};

/// The packaged unit's directory. Commands that run outside the unit need its records too.
const PACKAGED_DIR: &str = "/var/lib/falconer-records";
/// Marks the directory among those of `StateDirectory=`.
const SUFFIX: &str = "-records";

fn directory() -> Option<PathBuf> {
    let state_dirs = std::env::var_os("STATE_DIRECTORY").unwrap_or_default();
    std::env::split_paths(&state_dirs)
        .filter(|dir| dir.to_string_lossy().ends_with(SUFFIX))
        .chain([PACKAGED_DIR.into()])
        .find(|dir| dir.is_dir())
}

/// Returns the place in the second directory for a record of the kind `extension` about `subject`,
/// if this host has that directory.
pub(crate) fn second_place(subject: &Path, extension: &str) -> Option<PathBuf> {
    let subject = std::path::absolute(subject).ok()?;
    let name = subject
        .to_string_lossy()
        .trim_matches('/')
        .replace('/', "-");
    Some(directory()?.join(format!("{name}.{extension}")))
}

/// Returns whether this process may create or replace the file at the absolute `path`.
pub(crate) fn is_writable(path: &Path) -> bool {
    path.parent()
        .is_some_and(|dir| rustix::fs::access(dir, Access::WRITE_OK).is_ok())
}
