//! `falconer inspect`: prints a data file of Falconer or ZooKeeper, recognised by its magic number.
//! It only reads and takes no lock, so a running server may be using the file.

use super::base::BaseSnapshot;
use super::damaged;
use super::input::BackupInput;
use super::moment::utc;
use super::printer::{ChangeEvent, ChangeOrigin, ChangePrinter, NodeValue};
use super::replay::ChangesFile;
use super::steps::steps;
use crate::error::{CliError, each};
use crate::output::{NodeDataJson, NodeJson, kind};
use crate::storage::epochs::parse_zxid;
use crate::storage::format::FileFormat;
use clap::Args;
use falconer_log::disk::Errno;
use falconer_log::inspect::{self, SegmentItem};
use falconer_log::segment;
use falconer_log::superblock::{self, Superblock};
use falconer_runtime::data_dir::ReadOnlyDisk;
use falconer_tree::path;
use falconer_wire::batch::Batch;
use falconer_wire::record::Stat;
use falconer_wire::zxid::Zxid;
use falconer_zookeeper as zookeeper;
use falconer_zookeeper::{Compression, ZkTxnOp};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{BufReader, Read, Write};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

/// Print the contents of data files, backups and ZooKeeper files.
#[derive(Args, Debug)]
pub struct Inspect {
    /// Files to decode.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Print only the transactions after this zxid, such as 0x100000005. The files must be log
    /// segments.
    #[arg(long, value_name = "ZXID", value_parser = parse_zxid)]
    after: Option<Zxid>,
    /// Print data in full, however long.
    #[arg(long)]
    full: bool,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
}

impl Inspect {
    pub(crate) fn run(&self) -> Result<(), CliError> {
        let mut to = ChangePrinter::new(self.json, self.full);
        each(&self.files, |file| {
            if self.files.len() > 1 && !self.json && self.after.is_none() {
                writeln!(to.out, "{}:", file.display())?;
            }
            let shown = inspect(file, self.after, &mut to);
            to.out.flush()?;
            shown
        })
    }
}

fn inspect(file: &Path, after: Option<Zxid>, to: &mut ChangePrinter) -> Result<(), CliError> {
    if file.is_dir() {
        return Err(CliError::Usage(format!(
            "{0} is a directory: name the files in it, as in {1}/log.*",
            file.display(),
            falconer_wire::shell::quote(file.display())
        )));
    }
    // The decoders open the file again, and would find a pipe without its first bytes.
    let is_pipe = |found: Metadata| found.file_type().is_fifo();
    if file.metadata().is_ok_and(is_pipe) {
        return Err(CliError::Usage(format!(
            "{} is a pipe: save its contents to a file, and name that",
            file.display()
        )));
    }
    let unreadable =
        |error: std::io::Error| CliError::Failed(format!("{}: {error}", file.display()));
    let mut source = BufReader::new(File::open(file).map_err(unreadable)?);
    let mut magic = Vec::new();
    source
        .by_ref()
        .take(8)
        .read_to_end(&mut magic)
        .map_err(unreadable)?;
    // A log file exists before its first record. Any other file that is empty or starts with zeros
    // has lost its contents.
    let is_log = file
        .file_name()
        .is_some_and(|name| name.to_string_lossy().starts_with("log."))
        || file.extension().is_some_and(|end| end == "changes");
    let is_unused = is_log && magic.iter().all(|byte| *byte == 0);
    match magic.get(..4) {
        Some(b"FSEG") => segment(file, after, to),
        _ if after.is_some() && is_unused => Ok(()),
        _ if after.is_some() => Err(CliError::Usage(format!(
            "{}: --after needs log segments, named log.NNNN",
            file.display()
        ))),
        _ if magic == *b"FALCONER" => superblock(file, to),
        Some(b"FSNP") => snapshot(file, to),
        Some(b"FBAT") => changes(file, to),
        Some(b"ZKLG") => zookeeper_log(file, to),
        _ if let Some(compression) = Compression::of_snapshot(&magic) => {
            match BackupInput::open(file)?.format {
                Some(FileFormat::Snapshot) => snapshot(file, to),
                _ => zookeeper_snapshot(file, compression, to),
            }
        }
        _ if is_unused => fields(to, &[("holds", "nothing yet".into())]),
        _ => Err(damaged(
            file,
            &"not a Falconer or ZooKeeper data file, or its header is corrupt",
        )),
    }
}

/// Prints named values, one per line or as one JSON object.
fn fields(to: &mut ChangePrinter, record: &[(&str, Value)]) -> Result<(), CliError> {
    if to.out.json {
        return to
            .out
            .record(&record.iter().cloned().collect::<BTreeMap<_, _>>());
    }
    for (name, value) in record {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        writeln!(to.out, "{:16} {text}", name.replace('_', " "))?;
    }
    Ok(())
}

fn hex(number: impl std::fmt::LowerHex) -> String {
    format!("{number:#x}")
}

fn superblock(file: &Path, to: &mut ChangePrinter) -> Result<(), CliError> {
    let (disk, name) = ReadOnlyDisk::beside(file);
    if !superblock::FILES.contains(&name.as_str()) {
        return Err(CliError::Usage(format!(
            "{}: a superblock file must have its original name, superblock",
            file.display()
        )));
    }
    let (found, _) = Superblock::read(&disk)
        .map_err(|bad| damaged(file, &bad))?
        .ok_or_else(|| damaged(file, &"the file has disappeared"))?;
    let snapshot = found
        .snapshot
        .map_or(Value::Null, |snapshot| snapshot.file_name().into());
    fields(
        to,
        &[
            ("server", found.server.into()),
            ("cluster", hex(found.cluster).into()),
            ("incarnation", hex(found.disk_id).into()),
            ("sequence", found.sequence.into()),
            ("starts", found.boot.into()),
            ("promised_epoch", found.promised_epoch.into()),
            ("promised_to", found.promised_to.into()),
            ("is_member", found.member.into()),
            ("after_damage", found.after_damage.into()),
            ("snapshot", snapshot),
            ("segments", found.slots.into()),
            ("segment_bytes", found.segment_bytes.into()),
            ("log_floor", found.log_floor.into()),
        ],
    )
}

fn segment(file: &Path, after: Option<Zxid>, to: &mut ChangePrinter) -> Result<(), CliError> {
    let (disk, name) = ReadOnlyDisk::beside(file);
    let slot = segment::slot_of(&name).ok_or_else(|| {
        CliError::Usage(format!(
            "{}: a log segment must have its original name, log.NNNN",
            file.display()
        ))
    })?;
    let mut done = Ok(());
    let seen = inspect::segment(&disk, slot, |item| {
        if done.is_ok() {
            done = match item {
                SegmentItem::Batch { batch, .. } => show(batch, after, to),
                _ if after.is_some() => Ok(()),
                SegmentItem::Header(header) => fields(
                    to,
                    &[
                        ("segment", header.sequence.into()),
                        ("generation", header.generation.into()),
                        ("server", header.server.into()),
                        ("cluster", hex(header.cluster).into()),
                        ("follows_zxid", hex(header.base.zxid).into()),
                    ],
                ),
                SegmentItem::End { offset, why } => {
                    fields(to, &[("ends_at", offset.into()), ("because", why.into())])
                }
            };
        }
    });
    let seen: Result<bool, Errno> = seen;
    match seen {
        Ok(true) => done,
        Ok(false) => Err(damaged(file, &"the segment header is corrupt")),
        Err(errno) => Err(CliError::Failed(format!("{}: {errno}", file.display()))),
    }
}

fn changes(file: &Path, to: &mut ChangePrinter) -> Result<(), CliError> {
    let mut changes = ChangesFile::open(file)?;
    while let Some(batch) = changes.next()? {
        show(&batch, None, to)?;
    }
    Ok(())
}

fn show(batch: &Batch, after: Option<Zxid>, to: &mut ChangePrinter) -> Result<(), CliError> {
    for txn in batch
        .txns()
        .filter(|txn| Some(txn.zxid.to_native()) > after)
    {
        for step in steps(&txn.op) {
            let origin = ChangeOrigin::of(
                txn.zxid.to_native(),
                txn.time_ms.to_native(),
                txn.session.to_native(),
            );
            to.print(&ChangeEvent {
                origin: Some(origin),
                change: &step.what,
                path: step.path,
                old: None,
                new: step.data,
            })?;
        }
    }
    Ok(())
}

/// Prints one node of a snapshot.
fn node(
    to: &mut ChangePrinter,
    path: &str,
    data: Option<&[u8]>,
    stat: &Stat,
) -> Result<(), CliError> {
    if to.out.json {
        return to.out.record(&NodeJson {
            path,
            data: Some(NodeDataJson::of(data)),
            stat: Some(stat.into()),
        });
    }
    let change = format!(
        "{}, version {}, {} bytes, set at {} by zxid {:#x}",
        kind(stat),
        stat.version,
        stat.data_length,
        utc(stat.mtime),
        stat.mzxid
    );
    to.print(&ChangeEvent {
        origin: None,
        change: &change,
        path,
        old: None,
        new: None,
    })
}

fn snapshot(file: &Path, to: &mut ChangePrinter) -> Result<(), CliError> {
    let base = BaseSnapshot::open(file)?;
    let state = base.load(|_| ())?;
    fields(
        to,
        &[
            ("zxid", hex(base.position.zxid).into()),
            ("cluster", hex(base.cluster).into()),
            ("nodes", state.node_count().into()),
            ("sessions", state.session_count().into()),
        ],
    )?;
    for (id, session) in state.sessions() {
        let change = format!("session {}, timeout {} ms", hex(id), session.timeout_ms);
        to.print(&ChangeEvent {
            origin: None,
            change: &change,
            path: "",
            old: None,
            new: None,
        })?;
    }
    let mut waiting: Vec<_> = state.find(path::ROOT).into_iter().collect();
    while let Some(next) = waiting.pop() {
        let stat = Stat {
            ephemeral_owner: next.owner(),
            ..next.stat()
        };
        node(to, &next.path(), next.data(), &stat)?;
        let children: Vec<_> = next.child_nodes().collect();
        waiting.extend(children.into_iter().rev());
    }
    Ok(())
}

// ZooKeeper's file formats.

fn zookeeper_log(file: &Path, to: &mut ChangePrinter) -> Result<(), CliError> {
    let bad = |damage: zookeeper::ZkReadError| damaged(file, &damage);
    let Some(mut log) = zookeeper::ZkTxnLogReader::open(File::open(file)?).map_err(bad)? else {
        return Ok(());
    };
    while let Some(entry) = log.next_entry().map_err(bad)? {
        let txn =
            zookeeper::ZkTxn::decode(entry).map_err(|_| damaged(file, &"malformed transaction"))?;
        let ops = if let ZkTxnOp::Multi(ops) = &txn.op {
            ops.as_slice()
        } else {
            std::slice::from_ref(&txn.op)
        };
        for op in ops {
            let text;
            let (change, path, data) = match op {
                ZkTxnOp::Create { path, data, .. } => ("created", &**path, Some(*data)),
                ZkTxnOp::Delete { path } => ("deleted", &**path, None),
                ZkTxnOp::SetData { path, data, .. } => ("set", &**path, Some(*data)),
                ZkTxnOp::SetAcl { path, .. } => ("access control list set", &**path, None),
                ZkTxnOp::CreateSession { timeout_ms } => {
                    text = format!("session begun, timeout {timeout_ms} ms");
                    (text.as_str(), "", None)
                }
                ZkTxnOp::CloseSession { .. } => ("session ended", "", None),
                ZkTxnOp::Multi(_) | ZkTxnOp::Nothing => ("refused, or a check", "", None),
            };
            to.print(&ChangeEvent {
                origin: Some(ChangeOrigin::of(txn.zxid, txn.time_ms, txn.session)),
                change,
                path,
                old: None,
                new: data.map(NodeValue::of),
            })?;
        }
    }
    Ok(())
}

fn zookeeper_snapshot(
    file: &Path,
    compression: Compression,
    to: &mut ChangePrinter,
) -> Result<(), CliError> {
    let tree = zookeeper::read_snapshot(compression.open(BufReader::new(File::open(file)?)))
        .map_err(|damage| damaged(file, &damage))?
        .tree;
    fields(
        to,
        &[
            ("nodes", tree.nodes().len().into()),
            ("sessions", tree.sessions().len().into()),
        ],
    )?;
    for (id, timeout_ms) in tree.sessions() {
        let change = format!("session {}, timeout {timeout_ms} ms", hex(id));
        to.print(&ChangeEvent {
            origin: None,
            change: &change,
            path: "",
            old: None,
            new: None,
        })?;
    }
    for (path, found) in tree.nodes() {
        let stat = found.stat;
        let stat = Stat {
            czxid: stat.czxid.into(),
            mzxid: stat.mzxid.into(),
            ctime: stat.ctime_ms,
            mtime: stat.mtime_ms,
            version: stat.version,
            cversion: stat.creates,
            aversion: stat.aversion,
            ephemeral_owner: stat.owner,
            data_length: found.data.as_ref().map_or(0, |data| data.len() as i32),
            num_children: 0,
            pzxid: stat.pzxid.into(),
        };
        node(to, path, found.data.as_deref(), &stat)?;
    }
    Ok(())
}
