//! Initializes an empty data directory from ZooKeeper's state.
//!
//! The cluster id is derived from that state, so servers that import the same state form one ensemble without coordinating.

use crate::new_data_dir::{EPOCH_JUMP, NewDataDir, NewDataDirError, UnsealedDataDir};
use falconer_core::zookeeper::{TreeSummary, ZkHistory, ZkTreeRecords};
use falconer_runtime::os::files::FileDisk;
use falconer_wire::batch::LogPosition;
use std::convert::Infallible;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// Writes `history` to a prepared data directory for the given server id. It takes effect with [`UnsealedDataDir::seal`].
pub fn store(disk: &FileDisk, server: u16, history: &ZkHistory) -> Result<(TreeSummary, UnsealedDataDir), NewDataDirError> {
    let records = ZkTreeRecords { tree: &history.tree, zxid: history.last };
    let mut hash = Xxh3::new();
    let Ok(contents) = records.write(|piece| {
        hash.update(piece);
        Ok::<_, Infallible>(())
    });
    let position = LogPosition { zxid: history.last, chain: hash.digest128() };
    let cluster = xxh3_128(&position.chain.to_le_bytes());
    let epoch = history.last.epoch() + EPOCH_JUMP - 1;
    let new = NewDataDir { server: u64::from(server), cluster, position, epoch };
    let stored = new.store(disk, |file| records.write(|piece| file.push(piece)).map(drop))?;
    Ok((contents, stored))
}
