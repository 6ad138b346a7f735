//! `falconer verify`: checks a backup by doing what a restore does. It verifies all checksums,
//! loads every snapshot and replays every change.

use super::archive::{BackupArchive, NOTHING_RESTORABLE};
use super::base::BaseSnapshot;
use super::input::{BackupInput, is_directory};
use super::later_uploads;
use super::moment::{PointInTime, utc};
use crate::error::CliError;
use crate::output::{CommandOutput, OutputFormat};
use crate::storage::format::FileFormat;
use crate::subtree::archive::read_archive;
use crate::terminal::progress::ByteProgress;
use clap::Args;
use falconer_wire::zxid::Zxid;
use serde_json::json;
use std::path::PathBuf;

/// Verify a backup and show the time range that it can restore.
#[derive(Args, Debug)]
pub struct Verify {
    /// A file written by `backup`, the console or `dump --archive`, or a directory written by
    /// `backup --follow`. A file may be compressed with gzip, and - is standard input.
    backup: PathBuf,
    #[command(flatten)]
    format: OutputFormat,
}

impl Verify {
    pub(crate) fn run(&self) -> Result<(), CliError> {
        let mut out = CommandOutput::new(self.format.json, false);
        out.ignore_closed_pipe();
        let is_directory = is_directory(&self.backup);
        let archive = if is_directory {
            later_uploads::warn_about(&self.backup);
            BackupArchive::open(&self.backup)?
        } else {
            let input = BackupInput::open(&self.backup)?;
            match input.format {
                Some(FileFormat::Batches) => return self.check_subtree(input, &mut out),
                Some(FileFormat::JsonDump) => {
                    let why = "a JSON dump has no checksums to verify; use `dump --archive`";
                    return Err(CliError::Failed(format!(
                        "{}: {why}",
                        self.backup.display()
                    )));
                }
                _ => BackupArchive::of_file(&self.backup, BaseSnapshot::of(&self.backup, input)?),
            }
        };
        let mut faults: Vec<String> = archive
            .unreadable
            .iter()
            .map(|base| base.error.clone())
            .chain(archive.coverage_fault())
            .collect();
        for base in &archive.bases {
            let Some(path) = &base.path else { continue };
            let mut progress = ByteProgress::new("read", true);
            let found = base.verify(|bytes| progress.add(bytes));
            drop(progress);
            if let Some(found) = note_fault(found, &mut faults)? {
                let nodes = found.nodes;
                let sessions = found.sessions;
                let zxid = found.zxid;
                let line = format_args!(
                    "ok  {}: {nodes} nodes and {sessions} sessions as of zxid {zxid}",
                    path.display()
                );
                out.result(&found.record(path), line)?;
            }
        }
        let ranges = if is_directory {
            replay_all(&archive, &mut faults)?
        } else {
            Vec::new()
        };
        ranges.iter().try_for_each(|range| range.print(&mut out))?;
        match faults.join("\n") {
            faults if faults.is_empty() => Ok(()),
            faults if is_directory => Err(CliError::Damaged(format!(
                "{faults}\n{}",
                describe(&ranges)
            ))),
            faults => Err(CliError::Damaged(faults)),
        }
    }

    /// Verifies a file written by `dump --archive`.
    fn check_subtree(
        &self,
        mut input: BackupInput,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let path = self.backup.display();
        let mut nodes = 0_u64;
        let mut data_bytes = 0;
        let read = read_archive(&mut input.contents, |entry| {
            nodes += 1;
            data_bytes += entry.data.map_or(0, |data| data.len() as u64);
        });
        read.map_err(|error| match error {
            CliError::Damaged(what) => CliError::Damaged(format!("{path}: {what}")),
            other => other,
        })?;
        let record = json!({ "file": path.to_string(), "nodes": nodes, "data_bytes": data_bytes });
        out.result(
            &record,
            format_args!("ok  {path}: a subtree of {nodes} nodes with {data_bytes} bytes of data"),
        )
    }
}

/// Adds to a report of corruption what can still be restored.
pub(super) fn with_restorable_ranges(archive: &BackupArchive, error: CliError) -> CliError {
    match error {
        CliError::Damaged(why) if archive.path.is_dir() => {
            match replay_all(archive, &mut Vec::new()) {
                Ok(ranges) => CliError::Damaged(format!("{why}\n{}", describe(&ranges))),
                Err(_) => CliError::Damaged(why),
            }
        }
        error => error,
    }
}

/// Consecutive states that can all be restored.
struct RestorableRange {
    from: Zxid,
    to: Zxid,
    /// The first and last time in UTC, if known.
    times: Option<(String, String)>,
    /// The start of the next range and a description, if the backup was not running in between.
    gap: Option<(Zxid, String)>,
}

impl RestorableRange {
    fn print(&self, out: &mut CommandOutput) -> Result<(), CliError> {
        let from = self.from.to_string();
        let to = self.to.to_string();
        if let Some((first, last)) = &self.times {
            out.result(
                &json!({ "from": first, "to": last, "from_zxid": from, "to_zxid": to }),
                format_args!("ok  restorable from {first} to {last} UTC, zxid {from} to {to}"),
            )?;
        }
        let Some((next, gap)) = &self.gap else {
            return Ok(());
        };
        out.result(
            &json!({ "gap_after_zxid": to, "gap_until_zxid": next.to_string() }),
            format_args!("gap the backup {gap}"),
        )
    }
}

fn describe(ranges: &[RestorableRange]) -> String {
    let one = |RestorableRange {
                   from, to, times, ..
               }: &RestorableRange| {
        format!(
            "zxid {from} to {to}{}",
            times
                .as_ref()
                .map_or(String::new(), |(first, last)| format!(
                    " ({first} to {last} UTC)"
                ))
        )
    };
    match ranges {
        [] => NOTHING_RESTORABLE.into(),
        _ => format!(
            "Still restorable with --at: {}",
            ranges.iter().map(one).collect::<Vec<_>>().join(", ")
        ),
    }
}

/// Moves a report of corruption to `faults`. Other errors end the command.
fn note_fault<T>(
    result: Result<T, CliError>,
    faults: &mut Vec<String>,
) -> Result<Option<T>, CliError> {
    match result {
        Err(CliError::Damaged(why)) => {
            faults.extend((!faults.contains(&why)).then_some(why));
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Replays all changes. After a gap or a fault, continues from the next intact base.
fn replay_all(
    archive: &BackupArchive,
    faults: &mut Vec<String>,
) -> Result<Vec<RestorableRange>, CliError> {
    let mut ranges = Vec::<RestorableRange>::new();
    for base in &archive.bases {
        if ranges
            .last()
            .is_some_and(|range| base.position.zxid <= range.to)
        {
            continue;
        }
        let Some(mut replay) = note_fault(archive.start(base), faults)? else {
            continue;
        };
        let mut first_txn_ms = None;
        let replayed = replay.forward(PointInTime::END, |_, txn, _| {
            first_txn_ms = first_txn_ms.or(txn.known_time_ms());
            Ok(())
        });
        let gap = replayed.and_then(|_| match archive.base_after(&replay) {
            Some(next) => archive
                .check_gap(&replay, next)
                .map(|()| Some((next.position.zxid, archive.gap_text(&replay, next)))),
            None => archive.check_end(&replay, None).map(|()| None),
        });
        let times = first_txn_ms
            .into_iter()
            .chain(archive.start_ms(base))
            .min()
            .zip(archive.end_ms(&replay));
        let times = times.filter(|(first_ms, last_ms)| first_ms <= last_ms);
        let times = times.map(|(first_ms, last_ms)| (utc(first_ms), utc(last_ms)));
        let gap = note_fault(gap, faults)?.flatten();
        ranges.push(RestorableRange {
            from: base.position.zxid,
            to: replay.state.applied(),
            times,
            gap,
        });
    }
    Ok(ranges)
}
