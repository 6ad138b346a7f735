//! `falconer verify`: checks a backup by doing what a restore does. It verifies all checksums, loads every snapshot and replays every
//! change.

use super::archive::{BackupArchive, BaseSnapshot, check_base};
use super::moment::{PointInTime, utc};
use crate::client::OutputFormat;
use crate::error::CliError;
use crate::output::CommandOutput;
use crate::progress::ByteProgress;
use crate::subtree_archive::read_archive;
use clap::Args;
use falconer_wire::batch::MAGIC;
use falconer_wire::zxid::Zxid;
use serde_json::json;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;

/// Verify a backup and show the time range that it can restore.
#[derive(Args, Debug)]
pub struct Verify {
    /// A file written by `backup` or `dump --archive`, or a directory written by `backup --follow`.
    backup: PathBuf,
    #[command(flatten)]
    format: OutputFormat,
}

impl Verify {
    pub fn run(&self) -> Result<(), CliError> {
        let mut out = CommandOutput::new(self.format.json, false);
        if self.backup.is_file() {
            let mut source = BufReader::new(File::open(&self.backup)?);
            match source.fill_buf()? {
                start if start.starts_with(&MAGIC.to_le_bytes()) => return self.check_subtree(&mut source, &mut out),
                [b'{', ..] => {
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
                let found = check_base(path, |bytes| progress.add(bytes))?;
                drop(progress);
                let (nodes, sessions, zxid) = (found.nodes, found.sessions, found.zxid);
                let line = format_args!("ok  {}: {nodes} nodes and {sessions} sessions as of zxid {zxid}", path.display());
                out.result(&found.record(path), line)?;
            }
        }
        let mut from = archive.bases.first();
        while let Some(base) = from {
            let end = check_changes(&archive, base, &mut out)?;
            // After a gap, the history continues from a later base.
            from = archive.bases.iter().find(|later| later.position.zxid > end);
        }
        Ok(())
    }

    /// Verifies a file written by `dump --archive`.
    fn check_subtree(&self, source: &mut impl BufRead, out: &mut CommandOutput) -> Result<(), CliError> {
        let (path, mut nodes, mut data_bytes) = (self.backup.display(), 0_u64, 0);
        let read = read_archive(source, |entry| {
            nodes += 1;
            data_bytes += entry.data.map_or(0, |data| data.len() as u64);
            Ok(())
        });
        read.map_err(|error| match error {
            CliError::Damaged(what) => CliError::Damaged(format!("{path}: {what}")),
            other => other,
        })?;
        let record = json!({ "file": path.to_string(), "nodes": nodes, "data_bytes": data_bytes });
        out.result(&record, format_args!("ok  {path}: a subtree of {nodes} nodes with {data_bytes} bytes of data"))
    }
}

/// Replays the changes after `base` and returns the last zxid.
fn check_changes(archive: &BackupArchive, base: &BaseSnapshot, out: &mut CommandOutput) -> Result<Zxid, CliError> {
    let mut past = archive.start(base)?;
    let mut first_ms = None;
    past.forward(PointInTime::Zxid(Zxid::MAX), |_, txn, _| {
        first_ms.get_or_insert(txn.time_ms.to_native());
        Ok(())
    })?;
    let (from, to) = (base.position.zxid, past.state.applied());
    if let (Some(first_ms), Some(last_ms)) = (first_ms, past.time_ms) {
        let (first, last) = (utc(first_ms), utc(last_ms));
        out.result(
            &json!({ "from": first, "to": last, "from_zxid": from.to_string(), "to_zxid": to.to_string() }),
            format_args!("ok  restorable from {first} to {last} UTC, zxid {from} to {to}"),
        )?;
    }
    Ok(to)
}
