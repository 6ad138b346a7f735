//! Reads a backup: a single snapshot file, or a directory written by `backup --follow`.
//!
//! ```text
//! <zxid>.base      snapshot of the tree after that transaction (docs/internals/data-files.md)
//! <zxid>.changes   the batches after that transaction in wire format, up to the start of the next file
//! coverage.json    the periods during which the backup was complete
//! keep             how far back a restore must be able to go
//! ```
//! Each batch carries the hash of its predecessor, which exposes missing, corrupt and foreign
//! batches. The state at a point in time is returned only if the backup proves it: a point before
//! the start, in a gap or after the end is [`CliError::Gone`]. A corrupt base is replaced by an
//! older one and the changes since. Transactions that were saved but are no longer there are
//! [`CliError::Damaged`].

use super::base::BaseSnapshot;
use super::coverage::Coverage;
use super::input::is_directory;
use super::moment::{PointInTime, utc};
use super::replay::{BackupReplay, BatchReader, ChangesFile};
use super::{damaged, file_error};
use crate::error::CliError;
use falconer_runtime::logging::stderr_line;
use falconer_wire::shell;
use falconer_wire::zxid::Zxid;
use std::io;
use std::path::{Path, PathBuf};

pub(super) const NOTHING_RESTORABLE: &str = "Nothing in this backup can be restored";

/// The files of one backup, oldest first.
pub(super) struct BackupArchive {
    pub path: PathBuf,
    /// Never empty.
    pub bases: Vec<BaseSnapshot>,
    pub unreadable: Vec<UnreadableBase>,
    /// Changes files, each with the zxid after which it starts.
    pub changes: Vec<(Zxid, PathBuf)>,
    /// `None` for the log of a running server, which ends at the present.
    coverage: Option<Coverage>,
}

/// A base with a corrupt header.
pub(super) struct UnreadableBase {
    pub zxid: Zxid,
    pub path: PathBuf,
    pub error: String,
}

/// Lists the files that are named by a zxid and `ending`, in zxid order.
fn numbered(dir: &Path, ending: &str) -> io::Result<Vec<(Zxid, PathBuf)>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .and_then(|name| name.strip_suffix(ending));
        if let Some(zxid) = name
            .filter(|name| name.len() == 16)
            .and_then(|name| Zxid::from_hex(name).ok())
        {
            found.push((zxid, path));
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// Returns whether `path` is named like a data file of a continuous backup.
pub(super) fn is_backup_file(path: &Path) -> bool {
    path.extension()
        .is_some_and(|kind| kind == "base" || kind == "changes")
}

pub(super) fn base_name(zxid: Zxid) -> String {
    format!("{zxid:016x}.base")
}

pub(super) fn changes_name(zxid: Zxid) -> String {
    format!("{zxid:016x}.changes")
}

impl BackupArchive {
    pub(super) fn open(path: &Path) -> Result<BackupArchive, CliError> {
        if !is_directory(path) {
            return Ok(BackupArchive::of_file(path, BaseSnapshot::open(path)?));
        }
        // A running backup updates the coverage last, so it must be read first.
        let coverage = Some(Coverage::read(path));
        let changes = numbered(path, ".changes").map_err(file_error(path))?;
        let mut bases = Vec::new();
        let mut files = Vec::new();
        let mut unreadable = Vec::new();
        for (zxid, path) in numbered(path, ".base").map_err(file_error(path))? {
            match BaseSnapshot::open(&path) {
                Ok(base) => {
                    bases.push(base);
                    files.push(path);
                }
                Err(CliError::Damaged(error)) => {
                    unreadable.push(UnreadableBase { zxid, path, error })
                }
                Err(error) => return Err(error),
            }
        }
        if let Some(other) = bases
            .iter()
            .position(|base| base.cluster != bases[0].cluster)
        {
            let one = files[0].display();
            let other = files[other].display();
            let remedy = "move the .base and .changes files of one ensemble to another directory; \
                          `falconer inspect` shows a file's cluster";
            return Err(CliError::Failed(format!(
                "{one} and {other} are backups of different ensembles; {remedy}"
            )));
        }
        if changes.first().is_some_and(|(zxid, _)| *zxid == Zxid::ZERO) {
            bases.insert(0, BaseSnapshot::default());
        }
        if bases.is_empty() {
            return Err(match unreadable.pop() {
                Some(base) => CliError::Damaged(format!("{}. {NOTHING_RESTORABLE}", base.error)),
                None if changes.is_empty() => CliError::Failed(format!(
                    "{}: no backup found; name a backup file, or a directory that `falconer \
                     backup --follow` has written",
                    path.display()
                )),
                None => damaged(
                    path,
                    &format!("no .base file is left. {NOTHING_RESTORABLE}"),
                ),
            });
        }
        Ok(BackupArchive {
            path: path.into(),
            bases,
            unreadable,
            changes,
            coverage,
        })
    }

    pub(super) fn of_file(path: &Path, base: BaseSnapshot) -> BackupArchive {
        BackupArchive {
            path: path.into(),
            bases: vec![base],
            unreadable: Vec::new(),
            changes: Vec::new(),
            coverage: Some(Coverage::default()),
        }
    }

    /// Wraps the log that was downloaded from a running server, and the snapshot at which it
    /// starts.
    pub(super) fn of_server(base: BaseSnapshot, log: PathBuf) -> BackupArchive {
        BackupArchive {
            path: PathBuf::new(),
            changes: vec![(base.position.zxid, log)],
            bases: vec![base],
            unreadable: Vec::new(),
            coverage: None,
        }
    }

    pub(super) fn coverage_fault(&self) -> Option<String> {
        self.coverage.as_ref()?.fault.clone()
    }

    /// Returns the highest zxid that the backup is known to hold, without reading its changes.
    pub(super) fn last_known_zxid(&self) -> Zxid {
        let last = self.coverage.as_ref().and_then(Coverage::latest);
        let covered = last.map_or(Zxid::ZERO, |last| last.zxid);
        covered.max(self.newest().position.zxid)
    }

    pub(super) fn newest(&self) -> &BaseSnapshot {
        self.bases.last().expect("an archive has a base")
    }

    /// Returns the batches that follow `base`.
    pub(super) fn after(&self, base: &BaseSnapshot) -> BatchReader {
        let first = self
            .changes
            .iter()
            .rposition(|(zxid, _)| *zxid <= base.position.zxid);
        BatchReader::new(
            &self.changes[first.unwrap_or(self.changes.len())..],
            base.position,
        )
    }

    /// Loads `base` as the start of a replay.
    pub(super) fn start(&self, base: &BaseSnapshot) -> Result<BackupReplay, CliError> {
        Ok(BackupReplay::new(base.load(|_| ())?, self.after(base)))
    }

    /// Replays up to `moment`, or to the end of the backup if it is `None`.
    pub(super) fn state_at(&self, moment: Option<PointInTime>) -> Result<BackupReplay, CliError> {
        let base = match moment {
            None => self.newest(),
            Some(moment) => self.base_before(moment)?.ok_or_else(|| {
                self.missing(
                    moment,
                    format!("starts at {}", self.start_text(&self.bases[0])),
                )
            })?,
        };
        self.advance(self.start_at_or_before(base)?, moment)
    }

    /// Loads `newest` or, if it is corrupt, the last intact base before it.
    fn start_at_or_before(&self, newest: &BaseSnapshot) -> Result<BackupReplay, CliError> {
        let older = self
            .bases
            .iter()
            .rfind(|base| base.position.zxid < newest.position.zxid);
        match (self.start(newest), older) {
            (Err(CliError::Damaged(why)), Some(older)) => {
                stderr_line!("{why}; using an older full backup");
                self.start_at_or_before(older)
            }
            (started, _) => started,
        }
    }

    /// Continues `replay` like [`BackupArchive::state_at`]. It skips gaps that end before `moment`.
    pub(super) fn advance(
        &self,
        mut replay: BackupReplay,
        moment: Option<PointInTime>,
    ) -> Result<BackupReplay, CliError> {
        while !replay.forward(moment.unwrap_or(PointInTime::END), |_, _, _| Ok(()))?
            && !self.ends_after(&replay, moment)
        {
            match (self.base_after(&replay), moment) {
                (Some(next), Some(moment)) if !self.starts_by(next, moment)? => {
                    self.check_gap(&replay, next)?;
                    return Err(self.missing(moment, self.gap_text(&replay, next)));
                }
                (Some(next), _) => replay = self.start(next)?,
                (None, _) => return self.check_end(&replay, moment).map(|()| replay),
            }
        }
        Ok(replay)
    }

    /// For a replay that has run out of batches: returns true if its state was still current at
    /// `moment`.
    pub(super) fn ends_after(&self, replay: &BackupReplay, moment: Option<PointInTime>) -> bool {
        match moment {
            Some(PointInTime::Zxid(zxid)) => zxid <= replay.state.applied(),
            _ if self.coverage.is_none() => true,
            Some(PointInTime::Time(ms)) => self.end_ms(replay).is_some_and(|end_ms| ms <= end_ms),
            None => false,
        }
    }

    /// For a replay that has run out of batches: returns the base at which the backup continues
    /// after the gap.
    pub(super) fn base_after(&self, replay: &BackupReplay) -> Option<&BaseSnapshot> {
        self.bases
            .iter()
            .find(|base| base.position.zxid > replay.state.applied())
    }

    /// For a replay that has run out of batches and bases: fails if it was to reach a `moment`, or
    /// if a file is missing.
    pub(super) fn check_end(
        &self,
        replay: &BackupReplay,
        moment: Option<PointInTime>,
    ) -> Result<(), CliError> {
        let end = replay.state.applied();
        if let Some((start, path)) = self.changes.iter().find(|(start, _)| *start > end) {
            return Err(damaged(
                path,
                &format!(
                    "the transactions between zxid {end} and the start of this file, {start}, are \
                     missing"
                ),
            ));
        }
        if let Some(base) = self.unreadable.iter().find(|base| base.zxid > end) {
            return Err(CliError::Damaged(base.error.clone()));
        }
        if let Some(latest) = self
            .coverage
            .as_ref()
            .and_then(Coverage::latest)
            .filter(|latest| latest.zxid > end)
        {
            return Err(self.lost(end, latest.zxid));
        }
        moment.map_or(Ok(()), |moment| {
            Err(self.missing(
                moment,
                format!("ends at {}", point_text(end, self.end_ms(replay))),
            ))
        })
    }

    /// For a replay that has run out of batches: fails if the gap before `next` is due to a missing
    /// or truncated file.
    pub(super) fn check_gap(
        &self,
        replay: &BackupReplay,
        next: &BaseSnapshot,
    ) -> Result<(), CliError> {
        let end = replay.state.applied();
        let recorded = self
            .coverage
            .as_ref()
            .and_then(|coverage| coverage.continued_after(end));
        let later_file = self
            .changes
            .iter()
            .map(|(start, _)| *start)
            .find(|start| *start > end && *start < next.position.zxid);
        recorded.or(later_file).map_or(Ok(()), |saved| {
            Err(self.lost(end, saved.min(next.position.zxid)))
        })
    }

    fn lost(&self, end: Zxid, saved: Zxid) -> CliError {
        let cause = "a file was deleted or truncated, or this is an incomplete copy";
        damaged(
            &self.path,
            &format!(
                "the transactions after zxid {end} up to {saved} were saved but are missing: \
                 {cause}"
            ),
        )
    }

    /// Returns true if `base` is the state at `moment` or an earlier one.
    pub(super) fn starts_by(
        &self,
        base: &BaseSnapshot,
        moment: PointInTime,
    ) -> Result<bool, CliError> {
        Ok(match moment {
            PointInTime::Zxid(zxid) => base.position.zxid <= zxid,
            PointInTime::Time(ms) => {
                base.path.is_none()
                    || self.start_ms(base).is_some_and(|start_ms| start_ms <= ms)
                    || self
                        .last_before(ms)?
                        .is_some_and(|last| base.position.zxid <= last)
            }
        })
    }

    /// Returns the newest base that certainly precedes `moment`.
    fn base_before(&self, moment: PointInTime) -> Result<Option<&BaseSnapshot>, CliError> {
        let last = match moment {
            PointInTime::Zxid(zxid) => Some(zxid),
            PointInTime::Time(ms) => self.last_before(ms)?,
        };
        match self
            .bases
            .iter()
            .rfind(|base| Some(base.position.zxid) <= last)
        {
            None => Ok(self
                .starts_by(&self.bases[0], moment)?
                .then_some(&self.bases[0])),
            found => Ok(found),
        }
    }

    /// Returns the last transaction at or before `ms`, by the leader's clock.
    fn last_before(&self, ms: i64) -> Result<Option<Zxid>, CliError> {
        for (_, path) in self.changes.iter().rev() {
            let mut file = ChangesFile::open(path)?;
            let mut last = None;
            // An earlier result is safe here, and the replay reports the corruption if it has to
            // pass it.
            'file: while let Some(batch) = file.next().or_else(|error| {
                if matches!(error, CliError::Damaged(_)) {
                    Ok(None)
                } else {
                    Err(error)
                }
            })? {
                for txn in batch.txns() {
                    match txn.known_time_ms() {
                        Some(time_ms) if time_ms > ms => break 'file,
                        Some(_) => last = Some(txn.zxid.to_native()),
                        None => {}
                    }
                }
            }
            if last.is_some() {
                return Ok(last);
            }
        }
        Ok(None)
    }

    /// Returns the earliest time at which `base` is known to have been the current state.
    pub(super) fn start_ms(&self, base: &BaseSnapshot) -> Option<i64> {
        self.coverage
            .as_ref()?
            .start_ms(base.position.zxid)
            .or_else(|| base.written_ms())
    }

    /// For a replay that has applied no transaction with a time: returns the time of its base.
    pub(super) fn base_time_ms(&self, replay: &BackupReplay) -> Option<i64> {
        let applied = replay.state.applied();
        self.start_ms(
            self.bases
                .iter()
                .rfind(|base| base.position.zxid <= applied)?,
        )
    }

    /// Returns the latest time at which the state of `replay` is known to have been current.
    pub(super) fn end_ms(&self, replay: &BackupReplay) -> Option<i64> {
        self.coverage
            .as_ref()
            .and_then(|coverage| coverage.end_ms(replay.state.applied()))
            .max(replay.time_ms)
    }

    fn start_text(&self, base: &BaseSnapshot) -> String {
        point_text(base.position.zxid, self.start_ms(base))
    }

    /// Describes the gap between the end of `replay` and `next`.
    pub(super) fn gap_text(&self, replay: &BackupReplay, next: &BaseSnapshot) -> String {
        format!(
            "has a gap from {} to {}",
            point_text(replay.state.applied(), self.end_ms(replay)),
            self.start_text(next)
        )
    }

    fn missing(&self, moment: PointInTime, reason: String) -> CliError {
        let path = shell::quote(self.path.display());
        CliError::Gone(match self.coverage {
            Some(_) => {
                format!(
                    "the state at {moment} is not available: the backup {reason}. `falconer \
                     verify {path}` lists what it covers"
                )
            }
            None => format!(
                "the state at {moment} is not available: the server's log {reason}. Use --from \
                 with a continuous backup"
            ),
        })
    }
}

fn point_text(zxid: Zxid, time_ms: Option<i64>) -> String {
    time_ms.map_or_else(
        || format!("zxid {zxid}"),
        |ms| format!("{} UTC (zxid {zxid})", utc(ms)),
    )
}
