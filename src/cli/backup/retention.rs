//! Deletes the files of a continuous backup that no restore within `--keep` needs.

use super::archive::BackupArchive;
use super::coverage::Coverage;
use super::file_error;
use super::held_dir::HeldDirectory;
use crate::error::CliError;
use crate::output::CommandOutput;
use falconer_runtime::logging::stderr_line;
use falconer_wire::zxid::Zxid;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

pub(super) struct Retention {
    keep: Duration,
    /// Bases that failed verification, and therefore cannot replace older files.
    corrupt: Vec<Zxid>,
}

impl Retention {
    pub(super) fn new(keep: Duration) -> Retention {
        Retention {
            keep,
            corrupt: Vec::new(),
        }
    }

    /// Writes nothing, so it also works on a full disk.
    pub(super) fn prune(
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
                format_args!("{file}: deleted, older than --keep"),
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
