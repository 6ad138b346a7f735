//! Stores a peer's snapshot on a background thread, and loads its tree. If memory allows, nodes are
//! loaded as their chunks arrive.

use super::task::{FatalDiskError, TaskResult};
use crate::pipeline::load::{LoadError, read_snapshot};
use falconer_log::DiskFailure;
use falconer_log::disk::{Disk, Errno};
use falconer_log::incoming::IncomingSnapshot;
use falconer_log::snapshot::{SnapshotFileError, SnapshotPointer};
use falconer_tree::TreeState;
use falconer_tree::snapshot::{JobRunner, SnapshotLoader, run_in_order};
use std::sync::{Arc, Mutex};

/// Connects a pipeline to the worker of its snapshot lane. It names the snapshot whose tree fits
/// beside the current one, with its hash seed.
#[derive(Clone, Default)]
pub struct LoadPermit(Arc<Mutex<Option<(SnapshotPointer, u64)>>>);

impl LoadPermit {
    pub(crate) fn set(&self, permitted: Option<(SnapshotPointer, u64)>) {
        *self.0.lock().expect("lock poisoned") = permitted;
    }

    fn hash_seed_for(&self, pointer: SnapshotPointer) -> Option<u64> {
        self.0
            .lock()
            .expect("lock poisoned")
            .filter(|(permitted, _)| *permitted == pointer)
            .map(|(_, hash_seed)| hash_seed)
    }
}

pub(super) struct SnapshotReceiver<D: Disk + Clone> {
    disk: D,
    pub permit: LoadPermit,
    pub run_jobs: JobRunner,
    incoming: Option<IncomingSnapshot<D>>,
    /// Has all records that have arrived of this snapshot.
    loader: Option<(SnapshotPointer, SnapshotLoader)>,
    /// The tree of the last snapshot received, until the snapshot is installed.
    verified: Option<(SnapshotPointer, Box<TreeState>)>,
    /// The last snapshot that was rejected. The leader may offer it many times.
    rejected: Option<SnapshotPointer>,
}

impl<D: Disk + Clone> SnapshotReceiver<D> {
    pub(super) fn new(disk: D) -> SnapshotReceiver<D> {
        let permit = LoadPermit::default();
        SnapshotReceiver {
            disk,
            permit,
            run_jobs: run_in_order,
            incoming: None,
            loader: None,
            verified: None,
            rejected: None,
        }
    }

    /// Frees the nodes of a transfer that may never end. If it does, its file is read again.
    pub(super) fn release_memory(&mut self) {
        self.loader = None;
        self.verified = None;
    }

    pub(super) fn store(
        &mut self,
        pointer: SnapshotPointer,
        cluster: u128,
        offset: u64,
        bytes: &[u8],
        last: bool,
    ) -> Result<TaskResult, FatalDiskError> {
        let bad = match self.add(pointer, cluster, offset, bytes) {
            Ok(end) if !last => {
                return Ok(TaskResult::ChunkStored {
                    pointer,
                    end: Some(end),
                });
            }
            Ok(_) => match self
                .incoming
                .take()
                .expect("a chunk was just stored")
                .finish()
            {
                Ok(pointer) => return Ok(TaskResult::SnapshotReceived(pointer)),
                Err(bad) => bad,
            },
            Err(bad) => bad,
        };
        // Unless the disk has failed, the snapshot is fetched again.
        match bad {
            SnapshotFileError::Io(errno) if errno.is_failure() => {
                return Err(DiskFailure {
                    file: pointer.file_name(),
                    offset: 0,
                    errno,
                }
                .into());
            }
            // The chunks that were queued behind a failed one.
            SnapshotFileError::Misplaced(_) => {}
            _ => {
                tracing::warn!(offset, error = %bad, "cannot store the leader's snapshot; fetching it again")
            }
        }
        self.abandon();
        Ok(TaskResult::ChunkStored { pointer, end: None })
    }

    /// Stores a chunk and returns the offset of the next one.
    fn add(
        &mut self,
        pointer: SnapshotPointer,
        cluster: u128,
        offset: u64,
        bytes: &[u8],
    ) -> Result<u64, SnapshotFileError> {
        if offset == 0 {
            self.abandon();
            self.incoming = Some(IncomingSnapshot::create(
                self.disk.clone(),
                cluster,
                pointer,
            )?);
            self.loader = self
                .permit
                .hash_seed_for(pointer)
                .map(|hash_seed| (pointer, SnapshotLoader::with_seed(true, hash_seed)));
        }
        let file = self
            .incoming
            .as_mut()
            .filter(|file| file.pointer() == pointer)
            .ok_or(SnapshotFileError::Misplaced(0))?;
        file.write(offset, bytes)?;
        file.read_back(|records| {
            if let Some((_, loader)) = &mut self.loader {
                loader.push(records);
            }
        })?;
        Ok(file.received())
    }

    /// Removes the partial file. Call before a local snapshot is written, which may get the same
    /// name.
    pub(super) fn abandon(&mut self) {
        self.release_memory();
        if let Some(file) = self.incoming.take() {
            report_leftover(file.abandon());
        }
    }

    /// Loads a received snapshot before it replaces the log. Its checksums prove only that it is
    /// what the sender wrote.
    pub(super) fn verify(
        &mut self,
        pointer: SnapshotPointer,
        cluster: u128,
        hash_seed: u64,
    ) -> Result<TaskResult, FatalDiskError> {
        match self.build_tree(pointer, cluster, hash_seed) {
            Ok(state) => {
                self.verified = Some((pointer, state));
                return Ok(TaskResult::SnapshotVerified(pointer));
            }
            Err(LoadError::Records(error)) => {
                if self.rejected.replace(pointer) != Some(pointer) {
                    tracing::error!(
                        zxid = %pointer.position.zxid,
                        %error,
                        "rejecting the leader's corrupt snapshot; restart the leader"
                    );
                }
            }
            Err(LoadError::File(SnapshotFileError::Io(errno))) if !errno.is_failure() => {}
            Err(error) => return Err(self.load_failure(pointer, error)),
        }
        report_leftover(self.disk.remove(&pointer.file_name()));
        Ok(TaskResult::ChunkStored { pointer, end: None })
    }

    /// Returns the tree of an installed snapshot.
    pub(super) fn load(
        &mut self,
        pointer: SnapshotPointer,
        cluster: u128,
        hash_seed: u64,
    ) -> Result<TaskResult, FatalDiskError> {
        let verified = self
            .verified
            .take()
            .filter(|(verified, _)| *verified == pointer)
            .map(|(_, state)| state);
        let state = verified.map_or_else(|| self.build_tree(pointer, cluster, hash_seed), Ok);
        state
            .map(TaskResult::Loaded)
            .map_err(|error| self.load_failure(pointer, error))
    }

    fn build_tree(
        &mut self,
        pointer: SnapshotPointer,
        cluster: u128,
        hash_seed: u64,
    ) -> Result<Box<TreeState>, LoadError> {
        let loader = match self
            .loader
            .take()
            .filter(|(loaded, _)| *loaded == pointer && self.incoming.is_none())
        {
            Some((_, loader)) => {
                falconer_wire::mark!("peer snapshot loaded while it arrived");
                loader
            }
            None => read_snapshot(&self.disk, &pointer, cluster, hash_seed, |_| ())?,
        };
        Ok(Box::new(loader.finish_on(self.run_jobs)?))
    }

    fn load_failure(&self, pointer: SnapshotPointer, error: LoadError) -> FatalDiskError {
        FatalDiskError::Load {
            path: self.disk.path(&pointer.file_name()),
            error,
        }
    }
}

/// Logs that a partial snapshot still takes space. The superblock does not name the file, so the
/// next startup removes it.
pub(super) fn report_leftover(removal: Result<(), Errno>) {
    if let Err(errno) = removal {
        tracing::warn!(error = %errno, "cannot remove a partial snapshot");
    }
}
