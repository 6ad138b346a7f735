//! A shadow server's data directory. The tree is written and loaded before writes pause, and the
//! log is appended as the switch proceeds. Only the last batches and the superblock are written
//! during the pause.
//!
//! The superblock seals the directory. A marker file names the attempt, so that a restarted shadow
//! knows what it has committed to, and keeps a server from starting on an unsealed directory.

use super::link::ZkLeaderLink;
use crate::storage::imported;
use crate::storage::new_data_dir::{prepare, random};
use falconer_config::Settings;
use falconer_core::pipeline::new_data_dir::UnsealedDataDir;
use falconer_log::disk::{Disk, Errno};
use falconer_log::initial::{InitialLog, TAKEOVER_MARKER, discard_unfinished};
use falconer_log::recovery::{self, RecoveredLog, RecoveryError};
use falconer_runtime::PreparedData;
use falconer_runtime::data_dir::FileDisk;
use falconer_tree::TreeState;
use falconer_wire::batch::Batch;
use falconer_zookeeper::{ZkFollower, ZkTreeRecords};
use std::error::Error;

pub(super) type StoreResult<T> = Result<T, Box<dyn Error>>;

pub(super) struct ShadowStore {
    disk: FileDisk,
    server: u16,
    /// The attempt that the directory's files belong to, if it has any.
    attempt: Option<i64>,
    /// Lost when the process restarts, even if the directory is sealed.
    checkpoint: Option<Checkpoint>,
    is_sealed: bool,
}

/// An attempt's snapshot and log, and the tree that they produce.
struct Checkpoint {
    epoch: u32,
    log: InitialLog,
    /// The state after every batch except the barrier's, which the first leader commits.
    state: TreeState,
    /// The follower that has reached the barrier. It is kept because freeing its tree takes time.
    finished: Option<ZkFollower>,
    /// Set by sealing.
    recovered: Option<RecoveredLog>,
}

impl ShadowStore {
    /// Opens and locks the directory. It must be empty, or hold the files of a switch that this
    /// server has not served from.
    pub(super) fn open(config: &Settings) -> StoreResult<ShadowStore> {
        let disk = FileDisk::open(&config.data.dir, &config.data.log_dir)?;
        let attempt = read_marker(&disk)?;
        if attempt.is_some() {
            discard_unfinished(&disk)?;
        }
        let mut store = ShadowStore {
            disk,
            server: config.server.id,
            attempt,
            checkpoint: None,
            is_sealed: false,
        };
        let dir = config.data.dir.display();
        match recovery::inspect(&store.disk) {
            Err(RecoveryError::Unformatted { .. } | RecoveryError::Unfinished { .. }) => {
                store.reset()?
            }
            Err(error) => Err(error)?,
            // A server has formatted the directory again, and has never received any data.
            Ok(found) if attempt.is_some() && found.is_empty() => store.reset()?,
            Ok(found) if attempt.is_some() && !has_joined_a_quorum(&found) => {
                store.is_sealed = true
            }
            Ok(_) if attempt.is_some() => Err(format!(
                "the switch is complete and {dir} holds its data: run `falconer serve` on this \
                 and every other new server. DO NOT START THE OLD SERVERS. Only if you have \
                 rolled back with `falconer export`, move the data away instead"
            ))?,
            Ok(_) => Err(format!(
                "{dir} already contains data: run `falconer serve` to serve it, or move it away \
                 to start a takeover"
            ))?,
        }
        Ok(store)
    }

    pub(super) fn attempt(&self) -> Option<i64> {
        self.attempt
    }

    /// Returns the attempt that this server has committed to.
    pub(super) fn sealed_attempt(&self) -> Option<i64> {
        self.attempt.filter(|_| self.is_sealed)
    }

    /// Removes the files of an attempt, and preallocates the log for the next one.
    pub(super) fn reset(&mut self) -> StoreResult<()> {
        self.clear()?;
        // Fails if the directory has files of another program, which must not get the marker.
        prepare(&self.disk)?;
        Ok(write_marker(&self.disk, &[])?)
    }

    fn clear(&mut self) -> StoreResult<()> {
        if self.attempt.is_some() {
            recovery::unformat(&self.disk)?;
            self.attempt = None;
            self.checkpoint = None;
            self.is_sealed = false;
        }
        Ok(self.disk.remove(TAKEOVER_MARKER)?)
    }

    /// Writes and loads the tree at the attempt's checkpoint. Returns the chain hash, which covers
    /// the whole tree.
    pub(super) fn write_checkpoint(
        &mut self,
        attempt: i64,
        link: &ZkLeaderLink,
    ) -> StoreResult<u128> {
        let lease = link.reach_checkpoint(attempt)?;
        lease.check_nodes()?;
        if self.attempt.is_some() {
            self.reset()?;
        }
        write_marker(&self.disk, &attempt.to_le_bytes())?;
        self.attempt = Some(attempt);
        let records = ZkTreeRecords {
            tree: lease.tree(),
            zxid: lease.zxid(),
        };
        let (contents, stored, state) = imported::store(&self.disk, self.server, &records)?;
        tracing::info!(
            nodes = contents.nodes,
            sessions = contents.sessions,
            zxid = %lease.zxid(),
            "snapshot written"
        );
        drop(lease);
        let UnsealedDataDir {
            format,
            epoch,
            snapshot,
        } = stored;
        link.with_follower(|follower| {
            follower.start_log(attempt, format.cluster, snapshot.position)
        })?;
        let log = InitialLog::new(format, snapshot, random()? as u64);
        self.checkpoint = Some(Checkpoint {
            epoch,
            log,
            state,
            finished: None,
            recovered: None,
        });
        Ok(snapshot.position.chain)
    }

    fn checkpoint(&mut self, attempt: i64) -> StoreResult<(&FileDisk, &mut Checkpoint)> {
        let checkpoint = self
            .checkpoint
            .as_mut()
            .filter(|_| self.attempt == Some(attempt));
        Ok((
            &self.disk,
            checkpoint.ok_or("it has no complete snapshot and log for this switch")?,
        ))
    }

    /// Appends the batches that have filled up. Returns false once there can be no more.
    pub(super) fn extend_log(&mut self, attempt: i64, link: &ZkLeaderLink) -> bool {
        let Ok(batches) = link.with_follower(|follower| follower.take_batches(attempt)) else {
            return false;
        };
        let appended = self
            .checkpoint(attempt)
            .and_then(|(disk, checkpoint)| checkpoint.append(disk, batches));
        if let Err(error) = &appended {
            tracing::error!(
                %error,
                "cannot log ZooKeeper's transactions; this server cannot take part in the switch"
            );
            link.with_follower(|follower| {
                follower.fail_checkpoint(
                    attempt,
                    "it cannot log ZooKeeper's transactions; see its log",
                )
            });
        }
        appended.is_ok()
    }

    /// Appends everything up to the barrier, unless that is done. Returns the chain hash, which
    /// covers the tree and the log.
    pub(super) fn finish_log(&mut self, attempt: i64, link: &ZkLeaderLink) -> StoreResult<u128> {
        let (disk, checkpoint) = self.checkpoint(attempt)?;
        if checkpoint.finished.is_none() {
            // After a failure the link has no checkpoint, so a second call fails too.
            checkpoint.finish(disk, attempt, link.hand_over(attempt)?)?;
        }
        Ok(checkpoint.log.tail().chain)
    }

    /// Makes the directory valid, provided its history has the `chain` hash of the other servers.
    pub(super) fn seal(&mut self, attempt: i64, chain: u128) -> StoreResult<()> {
        let (disk, checkpoint) = self.checkpoint(attempt)?;
        if checkpoint.finished.is_none() || checkpoint.log.tail().chain != chain {
            return Err("its data differs from that of the other new servers".into());
        }
        if checkpoint.recovered.is_none() {
            checkpoint.recovered = Some(checkpoint.log.finish(disk, checkpoint.epoch)?);
        }
        self.is_sealed = true;
        Ok(())
    }

    /// Returns the sealed directory with its loaded tree, and the follower to free once clients are
    /// served. Returns `None` if the server must start from its files, or, without a seal, must
    /// fetch the data from its peers.
    pub(super) fn into_prepared(
        mut self,
    ) -> StoreResult<Option<(PreparedData, Option<ZkFollower>)>> {
        if !self.is_sealed {
            self.clear()?;
        }
        let Some(Checkpoint {
            state,
            finished,
            recovered: Some(recovered),
            ..
        }) = self.checkpoint
        else {
            return Ok(None);
        };
        Ok(Some((
            PreparedData {
                disk: self.disk,
                recovered,
                state,
            },
            finished,
        )))
    }
}

impl Checkpoint {
    fn append(&mut self, disk: &FileDisk, batches: Vec<Batch>) -> StoreResult<()> {
        for mut batch in batches {
            self.log.append(disk, &mut batch)?;
            self.state.replay(&batch);
        }
        if self.state.skipped_changes() > 0 {
            Err("a transaction is inconsistent with the tree".into())
        } else {
            Ok(())
        }
    }

    fn finish(
        &mut self,
        disk: &FileDisk,
        attempt: i64,
        mut follower: ZkFollower,
    ) -> StoreResult<()> {
        let mut batches = follower.finish_log(attempt)?;
        let mut barrier = batches.pop().expect("the barrier has a batch");
        self.append(disk, batches)?;
        let tree = follower.tree();
        if (self.state.node_count(), self.state.session_count())
            != (tree.live_node_count(), tree.sessions().len())
        {
            return Err("its log does not produce ZooKeeper's tree".into());
        }
        self.log.append(disk, &mut barrier)?;
        self.finished = Some(follower);
        Ok(())
    }
}

/// Returns whether a server on this sealed directory has taken part in an election. Merely starting
/// one does not complete the switch.
fn has_joined_a_quorum(found: &RecoveredLog) -> bool {
    found.superblock.promised_to != 0 || found.tail.zxid.epoch() >= found.superblock.promised_epoch
}

fn read_marker(disk: &FileDisk) -> Result<Option<i64>, Errno> {
    let mut bytes = [0; 8];
    match disk.open(TAKEOVER_MARKER)? {
        Some(file) if disk.len(&file)? == bytes.len() as u64 => disk
            .read_at(&file, 0, &mut bytes)
            .map(|()| Some(i64::from_le_bytes(bytes))),
        _ => Ok(None),
    }
}

fn write_marker(disk: &FileDisk, contents: &[u8]) -> Result<(), Errno> {
    let file = disk.create(TAKEOVER_MARKER)?;
    disk.write_at(&file, 0, contents)?;
    disk.sync(&file)?;
    disk.sync_names()
}
