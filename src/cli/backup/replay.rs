//! Reads the `.changes` files of a backup and applies their transactions to a tree.

use super::moment::PointInTime;
use super::steps::client_name;
use super::{damaged, file_error};
use crate::error::CliError;
use crate::storage::batch_reader::{ReadBatchError, read_batch};
use falconer_tree::{ApplyOptions, ApplyOutput, TreeState};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::txn::{ArchivedOp, ArchivedTxn};
use falconer_wire::zxid::Zxid;
use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io::{BufReader, ErrorKind};
use std::path::{Path, PathBuf};

/// A replay in progress: the tree at one point, and the batches after it.
pub(super) struct BackupReplay {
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
    pub(super) fn new(state: TreeState, changes: BatchReader) -> BackupReplay {
        BackupReplay {
            state,
            changes,
            next: None,
            time_ms: None,
            clients: HashMap::new(),
        }
    }

    /// Returns whether [`Self::forward`] has stopped before a later transaction.
    pub(super) fn has_later_txn(&self) -> bool {
        self.next.is_some()
    }

    /// Replays up to `until`. Calls `before` ahead of each transaction, with the tree, the
    /// transaction and its client. Returns false if the batches ended first, at a gap or at the end
    /// of the backup.
    pub(super) fn forward(
        &mut self,
        until: PointInTime,
        mut before: impl FnMut(&TreeState, &ArchivedTxn<'_>, Option<&String>) -> Result<(), CliError>,
    ) -> Result<bool, CliError> {
        loop {
            // The next batch may be corrupt.
            if until == PointInTime::Zxid(self.state.applied()) {
                return Ok(true);
            }
            let batch = match self.next.take() {
                Some(batch) => batch,
                None => match self.changes.next()? {
                    Some(batch) => batch,
                    None => return Ok(false),
                },
            };
            let applied = self.state.applied();
            let mut reached = false;
            for txn in batch.txns().filter(|txn| txn.zxid.to_native() > applied) {
                reached = until.is_before(txn.zxid.to_native(), txn.time_ms.to_native());
                if reached {
                    break;
                }
                let session = txn.session.to_native();
                before(&self.state, txn, self.clients.get(&session))?;
                match &txn.op {
                    ArchivedOp::Identify { address, user } => {
                        drop(self.clients.insert(session, client_name(address, user)))
                    }
                    ArchivedOp::CloseSession => drop(self.clients.remove(&session)),
                    _ => {}
                }
                self.state
                    .apply(txn, &mut ApplyOutput::default(), ApplyOptions::default());
                self.time_ms = txn.known_time_ms().or(self.time_ms);
            }
            if reached {
                self.next = Some(batch);
                return Ok(true);
            }
        }
    }
}

/// Reads the batches after a base, up to the first gap.
pub(super) struct BatchReader {
    files: VecDeque<(Zxid, PathBuf)>,
    file: Option<ChangesFile>,
    /// Position of the last batch that was returned.
    at: LogPosition,
}

impl BatchReader {
    /// `files` are listed with the zxid after which they start, and the first must include the
    /// batch after `start`.
    pub(super) fn new(files: &[(Zxid, PathBuf)], start: LogPosition) -> BatchReader {
        BatchReader {
            files: files.iter().cloned().collect(),
            file: None,
            at: start,
        }
    }

    pub(super) fn next(&mut self) -> Result<Option<Batch>, CliError> {
        loop {
            let Some(file) = &mut self.file else {
                // After a gap, the history continues only from a later base.
                let Some((_, path)) = self
                    .files
                    .pop_front()
                    .filter(|(begins, _)| *begins <= self.at.zxid)
                else {
                    return Ok(None);
                };
                self.file = Some(ChangesFile::open(&path)?);
                continue;
            };
            let Some(batch) = file.next()? else {
                self.file = None;
                continue;
            };
            let at = self.at;
            let here = batch.position();
            if (here.zxid == at.zxid && here != at)
                || (here.zxid > at.zxid && batch.header().prev_chain != at.chain)
            {
                return Err(damaged(
                    &file.path,
                    &format!("the hash chain breaks after zxid {}", at.zxid),
                ));
            }
            if here.zxid > at.zxid {
                self.at = here;
                return Ok(Some(batch));
            }
        }
    }

    /// Returns the position of the last batch that was read.
    pub(super) fn at(&self) -> LogPosition {
        self.at
    }
}

/// Reader of one `.changes` file.
pub(super) struct ChangesFile {
    pub path: PathBuf,
    source: BufReader<File>,
    /// Offset after the last complete batch.
    pub offset: u64,
}

impl ChangesFile {
    pub(super) fn open(path: &Path) -> Result<ChangesFile, CliError> {
        let file = File::open(path).map_err(file_error(path))?;
        Ok(ChangesFile {
            path: path.into(),
            source: BufReader::with_capacity(1 << 20, file),
            offset: 0,
        })
    }

    /// Returns `None` at the end of the file and at a torn write, which `backup --follow` repeats.
    pub(super) fn next(&mut self) -> Result<Option<Batch>, CliError> {
        match read_batch(&mut self.source) {
            Ok(batch) => {
                self.offset += batch.as_ref().map_or(0, |batch| batch.bytes().len() as u64);
                Ok(batch)
            }
            Err(ReadBatchError::Io(error)) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
            Err(ReadBatchError::Io(error)) => Err(file_error(&self.path)(error)),
            Err(ReadBatchError::Batch(bad)) => Err(damaged(
                &self.path,
                &format!("corrupt at byte {}: {bad}", self.offset),
            )),
        }
    }
}
