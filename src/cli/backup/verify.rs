//! `falconer verify`: checks a backup by doing what a restore does. It verifies all checksums, loads every snapshot and replays every
//! change.

use super::archive::BackupArchive;
use super::base::BaseSnapshot;
use super::format::FileFormat;
use super::moment::{PointInTime, utc};
use crate::error::CliError;
use crate::output::{CommandOutput, OutputFormat};
use crate::progress::ByteProgress;
use crate::subtree_archive::read_archive;
use clap::Args;
use serde_json::json;
use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;

/// Verify a backup and show the time range that it can restore.
#[derive(Args, Debug)]
pub struct Verify {
    /// A file written by `backup`, the console or `dump --archive`, or a directory written by `backup --follow`.
    backup: PathBuf,
    #[command(flatten)]
    format: OutputFormat,
}

impl Verify {
    pub fn run(&self) -> Result<(), CliError> {
        let mut out = CommandOutput::new(self.format.json, false);
        if self.backup.is_file() {
            match FileFormat::of_file(&self.backup)? {
                Some(FileFormat::Batches) => return self.check_subtree(&mut out),
                Some(FileFormat::JsonDump) => {
                    let why = "a JSON dump has no checksums to verify; use `dump --archive`";
                    return Err(CliError::Failed(format!("{}: {why}", self.backup.display())));
                }
                _ => {}
            }
        }
        let archive = BackupArchive::open(&self.backup)?;
        for base in &archive.bases {
            if let Some(path) = &base.path {
                let mut progress = ByteProgress::new("read", true);
                let found = base.verify(|bytes| progress.add(bytes))?;
                drop(progress);
                let (nodes, sessions, zxid) = (found.nodes, found.sessions, found.zxid);
                let line = format_args!("ok  {}: {nodes} nodes and {sessions} sessions as of zxid {zxid}", path.display());
                out.result(&found.record(path), line)?;
            }
        }
        let mut from = archive.bases.first().filter(|_| self.backup.is_dir());
        while let Some(base) = from {
            from = check_changes(&archive, base, &mut out)?;
        }
        Ok(())
    }

    /// Verifies a file written by `dump --archive`.
    fn check_subtree(&self, out: &mut CommandOutput) -> Result<(), CliError> {
        let (path, mut nodes, mut data_bytes) = (self.backup.display(), 0_u64, 0);
        let read = read_archive(&mut BufReader::new(File::open(&self.backup)?), |entry| {
            nodes += 1;
            data_bytes += entry.data.map_or(0, |data| data.len() as u64);
        });
        read.map_err(|error| match error {
            CliError::Damaged(what) => CliError::Damaged(format!("{path}: {what}")),
            other => other,
        })?;
        let record = json!({ "file": path.to_string(), "nodes": nodes, "data_bytes": data_bytes });
        out.result(&record, format_args!("ok  {path}: a subtree of {nodes} nodes with {data_bytes} bytes of data"))
    }
}

/// Replays the changes after `base` and reports their range. Returns the base after the gap, if they end at one.
fn check_changes<'a>(
    archive: &'a BackupArchive,
    base: &BaseSnapshot,
    out: &mut CommandOutput,
) -> Result<Option<&'a BaseSnapshot>, CliError> {
    let (mut replay, mut first_txn_ms) = (archive.start(base)?, None);
    replay.forward(PointInTime::END, |_, txn, _| {
        first_txn_ms = first_txn_ms.or(txn.known_time_ms());
        Ok(())
    })?;
    let (from, to) = (base.position.zxid, replay.state.applied());
    if let Some((first_ms, last_ms)) = first_txn_ms.into_iter().chain(archive.start_ms(base)).min().zip(archive.end_ms(&replay)) {
        let (first, last) = (utc(first_ms), utc(last_ms));
        out.result(
            &json!({ "from": first, "to": last, "from_zxid": from.to_string(), "to_zxid": to.to_string() }),
            format_args!("ok  restorable from {first} to {last} UTC, zxid {from} to {to}"),
        )?;
    }
    let Some(next) = archive.base_after(&replay) else { return archive.check_end(&replay, None).map(|()| None) };
    let record = json!({ "gap_after_zxid": to.to_string(), "gap_until_zxid": next.position.zxid.to_string() });
    out.result(&record, format_args!("gap the backup {}", archive.gap_text(&replay, next)))?;
    Ok(Some(next))
}
