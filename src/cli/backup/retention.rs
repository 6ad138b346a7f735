//! Deletes the files of a continuous backup that no restore within its period needs.

use super::archive::BackupArchive;
use super::coverage::Coverage;
use super::file_error;
use super::held_dir::HeldDirectory;
use super::period;
use crate::error::CliError;
use crate::output::CommandOutput;
use falconer_runtime::logging::stderr_line;
use falconer_wire::zxid::Zxid;
use humantime::format_duration;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

pub(super) struct Retention {
    keep: Duration,
    /// Whether the directory records `keep`.
    is_recorded: bool,
    is_announced: bool,
    /// Bases that failed verification, and therefore cannot replace older files.
    corrupt: Vec<Zxid>,
}

impl Retention {
    /// `requested` is the value of `--keep`, which alone can shorten the period.
    pub(super) fn open(archive: &BackupArchive, requested: Option<Duration>) -> Retention {
        let recorded = period::read(&archive.path);
        let keep = requested
            .or(recorded)
            .unwrap_or_else(|| period::shown_by(archive));
        Retention {
            keep,
            is_recorded: recorded == Some(keep),
            is_announced: false,
            corrupt: Vec::new(),
        }
    }

    /// Returns the same period for a new directory.
    pub(super) fn for_successor(&self) -> Retention {
        Retention {
            keep: self.keep,
            is_recorded: false,
            is_announced: false,
            corrupt: Vec::new(),
        }
    }

    /// Deletes the obsolete files, and records the period if it is new.
    pub(super) fn apply(
        &mut self,
        dir: &HeldDirectory,
        coverage: &mut Coverage,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        self.prune(dir, coverage, out)?;
        if !self.is_recorded {
            period::write(dir.path(), self.keep)?;
            self.is_recorded = true;
        }

        // A short period that once freed a full disk must not stay in force unnoticed.
        if !std::mem::replace(&mut self.is_announced, true) {
            stderr_line!(
                "{}: keeping backups for {}; --keep changes that",
                dir.named().display(),
                format_duration(self.keep)
            );
        }
        Ok(())
    }

    /// Writes nothing, so it also works on a full disk.
    fn prune(
        &mut self,
        dir: &HeldDirectory,
        coverage: &mut Coverage,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let archive = BackupArchive::open(dir.path())?;
        let needed = archive
            .bases
            .iter()
            .rfind(|base| base.age() >= self.keep && !self.corrupt.contains(&base.position.zxid));
        let Some(needed) = needed else { return Ok(()) };
        let zxid = needed.position.zxid;
        let obsolete = files_before(&archive, needed.position.zxid);
        if obsolete.is_empty() {
            return Ok(());
        }
        if let Err(error) = needed.verify(|_| ()) {
            stderr_line!(
                "{}; keeping the older files",
                dir.reword(&error.to_string())
            );
            self.corrupt.push(zxid);
            return self.prune(dir, coverage, out);
        }
        for path in obsolete {
            std::fs::remove_file(path).map_err(file_error(path))?;
            let shown = dir.shown(path);
            let file = shown.display();
            out.result(
                &json!({ "deleted": file.to_string() }),
                format_args!("{file}: deleted, older than {}", format_duration(self.keep)),
            )?;
        }
        coverage.forget_before(zxid);
        Ok(())
    }
}

/// Returns the files that a replay from the base at `zxid` does not read.
fn files_before(archive: &BackupArchive, zxid: Zxid) -> Vec<&PathBuf> {
    let bases = archive
        .bases
        .iter()
        .filter(|base| base.position.zxid < zxid)
        .filter_map(|base| base.path.as_ref());
    let unreadable = archive
        .unreadable
        .iter()
        .filter(|base| base.zxid < zxid)
        .map(|base| &base.path);
    let first = archive
        .changes
        .iter()
        .rposition(|(start, _)| *start <= zxid)
        .unwrap_or(0);
    bases
        .chain(unreadable)
        .chain(archive.changes[..first].iter().map(|(_, path)| path))
        .collect()
}
