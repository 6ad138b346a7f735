//! Finds the other backups in a downloaded bucket, or on the Helm chart's volume.
//!
//! `upload.sh` never replaces a backup with another one. It leaves the first in place, and uploads
//! each later one to a subdirectory `since-TIME`. Only the operator knows which one is wanted, and
//! selects the first as `DIR/.`.

use super::archive::{BackupArchive, is_backup_file};
use super::moment::utc;
use crate::error::CliError;
use falconer_runtime::logging::stderr_line;
use falconer_wire::shell;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const PREFIX: &str = "since-";

/// Fails with a list of the candidates if `dir` does not select one backup.
pub(super) fn check_is_selected(dir: &Path) -> Result<(), CliError> {
    let candidates = candidates(dir);
    if candidates.is_empty() {
        return Ok(());
    }
    let mut text = format!(
        "{} holds backups of separate histories. Nothing was changed; name one of these paths, \
         which are listed oldest first:",
        dir.display()
    );
    for path in candidates {
        let summary = summarize(&path).unwrap_or_else(|error| error.to_string());
        text += &format!("\n{}  {summary}", shell::quote(path.display()));
    }
    Err(CliError::Usage(text))
}

/// For a command that only reads: prints a warning for each backup in a subdirectory of `dir`.
pub(super) fn warn_about(dir: &Path) {
    for other in candidates(dir).iter().filter(|path| *path != dir) {
        stderr_line!(
            "warning: {} is a separate backup. To use it instead, name that directory",
            other.display()
        );
    }
}

/// Returns the backups in and below `dir`, oldest first, or none if `dir` is unambiguous.
fn candidates(dir: &Path) -> Vec<PathBuf> {
    // `Path` itself ignores a final dot.
    if dir.as_os_str().as_bytes().ends_with(b"/.") {
        return Vec::new();
    }
    let is_later = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default();
        name.to_string_lossy().starts_with(PREFIX)
    };
    let holds_backup = |path: &PathBuf| entries(path).any(|file| is_backup_file(&file));

    let mut found: Vec<PathBuf> = entries(dir).filter(holds_backup).collect();
    if !found.iter().any(is_later) {
        return Vec::new();
    }
    found.sort_by_key(|path| (is_later(path), path.clone()));
    let own = Some(dir.join(".")).filter(holds_backup);
    own.into_iter().chain(found).collect()
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// Describes the period and the latest state of a backup. The newest backup may be that of an empty
/// ensemble, which only its size shows.
fn summarize(dir: &Path) -> Result<String, CliError> {
    let archive = BackupArchive::open(dir)?;
    let latest = archive.state_at(None)?;
    let time = |ms: Option<i64>| ms.map_or("an unknown time".into(), utc);
    let files = entries(dir).filter(|file| is_backup_file(file));
    let bytes: u64 = files
        .flat_map(std::fs::metadata)
        .map(|file| file.len())
        .sum();
    Ok(format!(
        "from {} to {} UTC, {} nodes at the end, {:.1} MiB",
        time(archive.start_ms(&archive.bases[0])),
        time(archive.end_ms(&latest)),
        latest.state.node_count(),
        bytes as f64 / f64::from(1 << 20)
    ))
}
