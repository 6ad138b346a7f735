//! Reads a backup: a single snapshot file, or a directory written by `backup --follow`.
//!
//! ```text
//! <zxid>.base      snapshot of the tree after that transaction (docs/internals/data-files.md)
//! <zxid>.changes   the batches after that transaction in wire format, up to the start of the next file
//! ```
//! Each batch carries the hash of its predecessor, which exposes missing, corrupt and foreign batches.

use crate::batch_reader::{ReadBatchError, read_batch};
use crate::error::CliError;
use falconer_core::log::snapshot::{self, SnapshotFileError, SnapshotPointer};
use falconer_core::tree::snapshot::SnapshotLoader;
use falconer_core::tree::{ApplyOptions, ApplyOutput, TreeState};
use falconer_runtime::hash_seed;
use falconer_runtime::os::files::ReadOnlyDisk;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::txn::{ArchivedOp, ArchivedTxn};
use falconer_wire::zxid::Zxid;
use serde_json::{Value, json};
use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io::{self, BufReader, ErrorKind};
use std::path::{Path, PathBuf};

use super::moment::PointInTime;
use super::steps::who;

/// A snapshot from which changes are replayed.
#[derive(Clone, Debug)]
pub struct BaseSnapshot {
    /// `None` is the empty tree at the start of every history.
    pub path: Option<PathBuf>,
    pub cluster: u128,
    pub position: LogPosition,
}

impl BaseSnapshot {
    fn of(path: &Path) -> Result<BaseSnapshot, CliError> {
        let (disk, name) = ReadOnlyDisk::beside(path);
        let (cluster, position) = snapshot::describe(&disk, &name).map_err(|bad| damaged(path, &bad))?;
        Ok(BaseSnapshot { path: Some(path.into()), cluster, position })
    }

    /// Loads the tree and verifies all checksums. `progress` receives the number of bytes read.
    pub fn load(&self, progress: impl FnMut(u64)) -> Result<TreeState, CliError> {
        let Some(path) = &self.path else { return Ok(TreeState::with_seed(true, hash_seed())) };
        let mut loader = SnapshotLoader::with_seed(true, hash_seed());
        self.read(path, |chunk| loader.push(chunk), progress)?;
        loader.finish().map_err(|bad| damaged(path, &bad))
    }

    fn read(&self, path: &Path, on_chunk: impl FnMut(&[u8]), progress: impl FnMut(u64)) -> Result<SnapshotPointer, CliError> {
        let (disk, name) = ReadOnlyDisk::beside(path);
        snapshot::read(&disk, &name, self.cluster, on_chunk, progress).map_err(|bad| damaged(path, &bad))
    }
}

pub fn damaged(path: &Path, what: &dyn std::fmt::Display) -> CliError {
    CliError::Damaged(format!("{}: {what}", path.display()))
}

/// The files of one backup, oldest first.
#[derive(Debug)]
pub struct BackupArchive {
    pub path: PathBuf,
    pub bases: Vec<BaseSnapshot>,
    /// Changes files, each with the zxid after which it starts.
    pub changes: Vec<(Zxid, PathBuf)>,
}

/// Lists the files that are named by a zxid and `ending`, in zxid order.
fn numbered(dir: &Path, ending: &str) -> io::Result<Vec<(Zxid, PathBuf)>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.strip_suffix(ending));
        if let Some(zxid) = name.filter(|name| name.len() == 16).and_then(|name| Zxid::from_hex(name).ok()) {
            found.push((zxid, path));
        }
    }
    found.sort_unstable();
    Ok(found)
}

pub fn base_name(zxid: Zxid) -> String {
    format!("{zxid:016x}.base")
}

pub fn changes_name(zxid: Zxid) -> String {
    format!("{zxid:016x}.changes")
}

impl BackupArchive {
    pub fn open(path: &Path) -> Result<BackupArchive, CliError> {
        let unreadable = |error: io::Error| CliError::Failed(format!("{}: {error}", path.display()));
        if std::fs::metadata(path).map_err(unreadable)?.is_file() {
            return Ok(BackupArchive { path: path.into(), bases: vec![BaseSnapshot::of(path)?], changes: Vec::new() });
        }
        let changes = numbered(path, ".changes").map_err(unreadable)?;
        let mut bases =
            numbered(path, ".base").map_err(unreadable)?.iter().map(|(_, path)| BaseSnapshot::of(path)).collect::<Result<Vec<_>, _>>()?;
        if changes.first().is_some_and(|(zxid, _)| *zxid == Zxid::ZERO) {
            bases.insert(0, BaseSnapshot { path: None, cluster: 0, position: LogPosition::default() });
        }
        if bases.is_empty() {
            return Err(CliError::Failed(format!("{}: no backup found", path.display())));
        }
        Ok(BackupArchive { path: path.into(), bases, changes })
    }

    /// Returns the batches that follow `base`.
    pub fn after(&self, base: &BaseSnapshot) -> BatchReader {
        let first = self.changes.iter().rposition(|(zxid, _)| *zxid <= base.position.zxid);
        let files = self.changes[first.unwrap_or(self.changes.len())..].iter().cloned().collect();
        BatchReader { files, file: None, at: base.position }
    }

    /// Replays up to `moment`, or to the end of the backup if it is `None`.
    pub fn state_at(&self, moment: Option<PointInTime>) -> Result<BackupReplay, CliError> {
        let begins = || format!("{}: the backup starts later, after zxid {}", self.path.display(), self.bases[0].position.zxid);
        let mut past = self.start(self.base_before(moment)?.ok_or_else(|| CliError::Failed(begins()))?)?;
        past.forward(moment.unwrap_or(PointInTime::Zxid(Zxid::MAX)), |_, _, _| Ok(()))?;
        Ok(past)
    }

    /// Loads `base` as the start of a replay.
    pub fn start(&self, base: &BaseSnapshot) -> Result<BackupReplay, CliError> {
        Ok(BackupReplay { state: base.load(|_| ())?, changes: self.after(base), next: None, time_ms: None, clients: HashMap::new() })
    }

    /// Returns true if the backup starts at or before `moment`.
    pub fn reaches(&self, moment: PointInTime) -> Result<bool, CliError> {
        Ok(self.base_before(Some(moment))?.is_some())
    }

    /// Returns the newest base at or before `moment`.
    fn base_before(&self, moment: Option<PointInTime>) -> Result<Option<&BaseSnapshot>, CliError> {
        let newest = self.bases.last().expect("an archive has a base");
        let last = match moment {
            None => return Ok(Some(newest)),
            Some(PointInTime::Zxid(zxid)) => zxid,
            Some(PointInTime::Time(ms)) => match self.last_before(ms)? {
                Some(zxid) => zxid,
                // No transaction lies between the first base and this time.
                None if self.taken_ms(&self.bases[0]).is_some_and(|taken_ms| taken_ms <= ms) => self.bases[0].position.zxid,
                None => Zxid::ZERO,
            },
        };
        Ok(self.bases.iter().rev().find(|base| base.position.zxid <= last))
    }

    /// Returns the last transaction at or before `ms`, by the leader's clock.
    fn last_before(&self, ms: i64) -> Result<Option<Zxid>, CliError> {
        for (_, path) in self.changes.iter().rev() {
            let mut file = ChangesFile::open(path)?;
            let mut last = None;
            while let Some(batch) = file.next()? {
                match batch.txns().take_while(|txn| txn.time_ms.to_native() <= ms).last() {
                    Some(txn) => last = Some(txn.zxid.to_native()),
                    None => break,
                }
            }
            if last.is_some() {
                return Ok(last);
            }
        }
        Ok(None)
    }

    fn taken_ms(&self, base: &BaseSnapshot) -> Option<i64> {
        let written = std::fs::metadata(base.path.as_ref()?).ok()?.modified().ok()?;
        Some(written.duration_since(std::time::UNIX_EPOCH).ok()?.as_millis() as i64)
    }
}

/// A replay in progress: the tree at one point, and the batches after it.
pub struct BackupReplay {
    pub state: TreeState,
    changes: BatchReader,
    /// A partly applied batch.
    next: Option<Batch>,
    /// Time of the last applied transaction.
    pub time_ms: Option<i64>,
    /// Client of each open session, if it was logged after the base.
    pub clients: HashMap<i64, String>,
}

impl BackupReplay {
    /// Replays up to `until`. Calls `before` ahead of each transaction, with the tree, the transaction and its client.
    pub fn forward(
        &mut self,
        until: PointInTime,
        mut before: impl FnMut(&TreeState, &ArchivedTxn<'_>, Option<&String>) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        loop {
            let batch = match self.next.take() {
                Some(batch) => batch,
                None => match self.changes.next()? {
                    Some(batch) => batch,
                    None => return Ok(()),
                },
            };
            let (applied, mut reached) = (self.state.applied(), false);
            for txn in batch.txns().filter(|txn| txn.zxid.to_native() > applied) {
                reached = until.is_before(txn.zxid.to_native(), txn.time_ms.to_native());
                if reached {
                    break;
                }
                let session = txn.session.to_native();
                before(&self.state, txn, self.clients.get(&session))?;
                match &txn.op {
                    ArchivedOp::Identify { address, user } => drop(self.clients.insert(session, who(address, user))),
                    ArchivedOp::CloseSession => drop(self.clients.remove(&session)),
                    _ => {}
                }
                self.state.apply(txn, &mut ApplyOutput::default(), ApplyOptions::default());
                self.time_ms = Some(txn.time_ms.to_native());
            }
            if reached {
                self.next = Some(batch);
                return Ok(());
            }
        }
    }
}

/// Reads the batches after a base, up to the first gap.
pub struct BatchReader {
    files: VecDeque<(Zxid, PathBuf)>,
    file: Option<ChangesFile>,
    /// Position of the last batch that was returned.
    at: LogPosition,
}

impl BatchReader {
    pub fn next(&mut self) -> Result<Option<Batch>, CliError> {
        loop {
            let Some(file) = &mut self.file else {
                // After a gap, the history continues only from a later base.
                let Some((_, path)) = self.files.pop_front().filter(|(begins, _)| *begins <= self.at.zxid) else { return Ok(None) };
                self.file = Some(ChangesFile::open(&path)?);
                continue;
            };
            let Some(batch) = file.next()? else {
                self.file = None;
                continue;
            };
            let (at, here) = (self.at, batch.position());
            if here.zxid == at.zxid && here != at || here.zxid > at.zxid && batch.header().prev_chain != at.chain {
                return Err(damaged(&file.path, &format!("the hash chain breaks after zxid {}", at.zxid)));
            }
            if here.zxid > at.zxid {
                self.at = here;
                return Ok(Some(batch));
            }
        }
    }

    /// Returns the position of the last batch that was read.
    pub fn at(&self) -> LogPosition {
        self.at
    }
}

/// Reader of one `.changes` file.
pub struct ChangesFile {
    pub path: PathBuf,
    source: BufReader<File>,
    /// Offset after the last complete batch.
    pub offset: u64,
}

impl ChangesFile {
    pub fn open(path: &Path) -> Result<ChangesFile, CliError> {
        let file = File::open(path).map_err(|error| CliError::Failed(format!("{}: {error}", path.display())))?;
        Ok(ChangesFile { path: path.into(), source: BufReader::with_capacity(1 << 20, file), offset: 0 })
    }

    /// Returns `None` at the end of the file and at a torn write, which `backup --follow` repeats.
    pub fn next(&mut self) -> Result<Option<Batch>, CliError> {
        match read_batch(&mut self.source) {
            Ok(batch) => {
                self.offset += batch.as_ref().map_or(0, |batch| batch.bytes().len() as u64);
                Ok(batch)
            }
            Err(ReadBatchError::Io(error)) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
            Err(ReadBatchError::Io(error)) => Err(CliError::Failed(format!("{}: {error}", self.path.display()))),
            Err(ReadBatchError::Batch(bad)) => Err(damaged(&self.path, &format!("corrupt at byte {}: {bad}", self.offset))),
        }
    }
}

/// Summary of a base whose checksums, records and tree digest were verified.
pub struct VerifiedBase {
    pub bytes: u64,
    pub nodes: usize,
    pub sessions: usize,
    pub zxid: Zxid,
}

impl VerifiedBase {
    /// Returns the summary for `--json`.
    pub fn record(&self, file: &Path) -> Value {
        let VerifiedBase { bytes, nodes, sessions, zxid } = self;
        json!({ "file": file.display().to_string(), "bytes": bytes, "nodes": nodes, "sessions": sessions, "zxid": zxid.to_string() })
    }
}

/// Verifies a base by loading it.
pub fn check_base(path: &Path, progress: impl FnMut(u64)) -> Result<VerifiedBase, CliError> {
    let (base, bytes) = (BaseSnapshot::of(path)?, std::fs::metadata(path)?.len());
    let state = base.load(progress)?;
    if state.applied() != base.position.zxid {
        return Err(damaged(path, &SnapshotFileError::Header));
    }
    Ok(VerifiedBase { bytes, nodes: state.node_count(), sessions: state.session_count(), zxid: state.applied() })
}
