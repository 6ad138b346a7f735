//! The file `keep` of a continuous backup: how far back a restore must be able to go, as text such
//! as `30days`.
//!
//! The directory remembers the period, so that a start without `--keep` cannot shorten it.

use super::archive::BackupArchive;
use super::file_error;
use super::take::sync_parent;
use crate::error::CliError;
use crate::storage::private_files;
use humantime::{format_duration, parse_duration};
use std::fs;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::time::Duration;

const FILE: &str = "keep";
const NEXT_FILE: &str = "keep.new";
const DEFAULT: Duration = Duration::from_hours(7 * 24);

/// Returns `None` if the file is missing or unreadable.
pub(super) fn read(dir: &Path) -> Option<Duration> {
    parse_duration(fs::read_to_string(dir.join(FILE)).ok()?.trim()).ok()
}

pub(super) fn write(dir: &Path, period: Duration) -> Result<(), CliError> {
    let next = dir.join(NEXT_FILE);
    let replace = || {
        let mut options = private_files::options();
        let mut file = options.create(true).truncate(true).open(&next)?;
        writeln!(file, "{}", format_duration(period))?;
        file.sync_all()?;
        fs::rename(&next, dir.join(FILE))
    };
    replace().map_err(|error| match error.kind() {
        // The period that the files show makes none of them obsolete, so a restart does not help.
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => CliError::Failed(format!(
            "{}: {error}. A --keep (BACKUP_KEEP) below {} frees space",
            next.display(),
            format_duration(period)
        )),
        _ => file_error(&next)(error),
    })?;
    sync_parent(&next)
}

/// Returns the period of a directory that records none: the default, or the age of its oldest full
/// backup in whole hours if that is longer. No file is obsolete at that moment.
pub(super) fn shown_by(archive: &BackupArchive) -> Duration {
    let files = archive.bases.iter().filter(|base| base.path.is_some());
    let oldest = files.map(|base| base.age()).max().unwrap_or_default();
    let hours = (oldest.as_secs() / 3600).saturating_add(1);
    Duration::from_secs(hours.saturating_mul(3600)).max(DEFAULT)
}
