//! A full backup: a snapshot in Falconer's or ZooKeeper's format, from which changes can be
//! replayed.

use super::input::BackupInput;
use super::moment::now_ms;
use super::{STANDARD_STREAM, damaged};
use crate::error::CliError;
use crate::storage::format::FileFormat;
use falconer_log::snapshot::{self, SnapshotFileError, stream};
use falconer_runtime::data_dir::ReadOnlyDisk;
use falconer_runtime::hash_seed;
use falconer_tree::TreeState;
use falconer_tree::snapshot::SnapshotLoader;
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;
use falconer_zookeeper as zookeeper;
use falconer_zookeeper::ZkTreeRecords;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Default)]
pub(super) struct BaseSnapshot {
    /// `None` is the empty tree at the start of every history.
    pub path: Option<PathBuf>,
    /// 0 for the empty tree and for ZooKeeper's format.
    pub cluster: u128,
    pub position: LogPosition,
    /// The records of a snapshot that is not read from its file again: one from a pipe, a compressed
    /// one, or one in ZooKeeper's format, which must be parsed completely to learn its zxid.
    records: Option<Vec<Vec<u8>>>,
    is_zookeepers: bool,
}

/// Summary of a base whose checksums, records and tree digest were verified.
pub(super) struct VerifiedBase {
    pub bytes: u64,
    pub nodes: usize,
    pub sessions: usize,
    pub zxid: Zxid,
}

impl BaseSnapshot {
    pub(super) fn open(path: &Path) -> Result<BaseSnapshot, CliError> {
        BaseSnapshot::of(path, BackupInput::open(path)?)
    }

    /// `input` must have been opened from `path`.
    pub(super) fn of(path: &Path, input: BackupInput) -> Result<BaseSnapshot, CliError> {
        match input.format {
            Some(FileFormat::ZooKeeperSnapshot(_)) => BaseSnapshot::convert(path, input.contents),
            Some(FileFormat::Batches | FileFormat::JsonDump) => {
                let remedy = "`falconer load` reads the output of `dump`; for a continuous \
                              backup, name its directory";
                Err(CliError::Failed(format!(
                    "{}: not a full backup. {remedy}",
                    path.display()
                )))
            }
            _ if !input.is_plain_file => {
                BaseSnapshot::read(path, input.contents).map_err(|error| damaged(path, &error))
            }
            Some(FileFormat::Snapshot) | None => {
                let (disk, name) = ReadOnlyDisk::beside(path);
                let (cluster, position) =
                    snapshot::describe(&disk, &name).map_err(|error| damaged(path, &error))?;
                Ok(BaseSnapshot {
                    path: Some(path.into()),
                    cluster,
                    position,
                    records: None,
                    is_zookeepers: false,
                })
            }
        }
    }

    fn read(path: &Path, source: impl Read) -> Result<BaseSnapshot, SnapshotFileError> {
        let mut records = Vec::new();
        let (cluster, position) = stream::read(source, |chunk| records.push(chunk.to_vec()))?;
        Ok(BaseSnapshot {
            path: Some(path.into()),
            cluster,
            position,
            records: Some(records),
            is_zookeepers: false,
        })
    }

    fn convert(path: &Path, source: impl Read) -> Result<BaseSnapshot, CliError> {
        let snapshot = zookeeper::read_snapshot(source).map_err(|error| damaged(path, &error))?;
        let history = zookeeper::alone(snapshot).map_err(|error| damaged(path, &error))?;
        let zxid = history.last;
        let mut records = Vec::new();
        let Ok(_) = ZkTreeRecords {
            tree: &history.tree,
            zxid,
        }
        .write(|chunk| {
            records.push(chunk.to_vec());
            Ok::<_, Infallible>(())
        });
        Ok(BaseSnapshot {
            path: Some(path.into()),
            cluster: 0,
            position: LogPosition { zxid, chain: 0 },
            records: Some(records),
            is_zookeepers: true,
        })
    }

    /// Whether `mirror --to-backup` wrote the file.
    pub(super) fn is_migration(&self) -> bool {
        self.cluster == 0 && self.path.is_some() && !self.is_zookeepers
    }

    /// Loads the tree and verifies all checksums. `progress` receives the number of bytes read.
    pub(super) fn load(&self, progress: impl FnMut(u64)) -> Result<TreeState, CliError> {
        let Some(path) = &self.path else {
            return Ok(TreeState::with_seed(true, hash_seed()));
        };
        let mut loader = SnapshotLoader::with_seed(true, hash_seed());
        if let Some(records) = &self.records {
            for chunk in records {
                loader.push(chunk);
            }
        } else {
            let (disk, name) = ReadOnlyDisk::beside(path);
            snapshot::read(
                &disk,
                &name,
                self.cluster,
                |chunk| loader.push(chunk),
                progress,
            )
            .map_err(|error| damaged(path, &error))?;
        }
        let state = loader.finish().map_err(|error| damaged(path, &error))?;
        if state.applied() == self.position.zxid {
            Ok(state)
        } else {
            Err(damaged(path, &SnapshotFileError::Header))
        }
    }

    /// Verifies the base by loading it.
    pub(super) fn verify(&self, progress: impl FnMut(u64)) -> Result<VerifiedBase, CliError> {
        let state = self.load(progress)?;
        let bytes = match (&self.records, &self.path) {
            (_, Some(path)) if path != STANDARD_STREAM && path.is_file() => {
                std::fs::metadata(path)?.len()
            }
            (records, _) => records
                .iter()
                .flatten()
                .map(|chunk| chunk.len() as u64)
                .sum(),
        };
        Ok(VerifiedBase::of(&state, bytes))
    }

    pub(super) fn age(&self) -> Duration {
        self.written_ms().map_or(Duration::MAX, |written_ms| {
            Duration::from_millis((now_ms() - written_ms).max(0) as u64)
        })
    }

    /// Returns the modification time of the file, in milliseconds since 1970.
    pub(super) fn written_ms(&self) -> Option<i64> {
        let written = std::fs::metadata(self.path.as_ref()?)
            .ok()?
            .modified()
            .ok()?;
        Some(
            written
                .duration_since(std::time::UNIX_EPOCH)
                .ok()?
                .as_millis() as i64,
        )
    }
}

impl VerifiedBase {
    pub(super) fn of(state: &TreeState, bytes: u64) -> VerifiedBase {
        VerifiedBase {
            bytes,
            nodes: state.node_count(),
            sessions: state.session_count(),
            zxid: state.applied(),
        }
    }

    /// Returns the summary for `--json`.
    pub(super) fn record(&self, file: &Path) -> Value {
        let VerifiedBase {
            bytes,
            nodes,
            sessions,
            zxid,
        } = self;
        json!({
            "file": file.display().to_string(),
            "bytes": bytes,
            "nodes": nodes,
            "sessions": sessions,
            "zxid": zxid.to_string(),
        })
    }
}
