//! A second directory for the records that must outlive the data directory: the saved membership, and
//! the files `acknowledged` and `stopped`.
//!
//! Each record has a usual place, beside the configuration or the data directory. A sandboxed
//! service can write to neither, so its unit provides this directory. A record is named after its
//! usual path there: `etc-falconer-falconer.toml.members`.

use rustix::fs::Access;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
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

/// Returns whether `file` exists, and belongs to this user or to the owner of `data_dir`. Another
/// user must not hold up a start with a file in a shared directory such as /tmp.
pub(crate) fn is_trusted(file: &Path, data_dir: &Path) -> bool {
    let dir_owner = data_dir.metadata().map_or(0, |metadata| metadata.uid());
    let owners = [dir_owner, rustix::process::geteuid().as_raw()];
    file.symlink_metadata()
        .is_ok_and(|metadata| metadata.is_file() && owners.contains(&metadata.uid()))
}

/// Writes the record at the absolute `path` durably.
pub(crate) fn write(path: &Path, text: &str) -> io::Result<()> {
    // Overwritten in place, so that a crash cannot leave an earlier record empty. Another user's
    // named pipe must not block the caller.
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(path)?;
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)?;
    file.sync_data()?;
    File::open(path.parent().expect("the path is absolute"))?.sync_all()
}
