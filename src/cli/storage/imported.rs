//! Initializes an empty data directory from ZooKeeper's state.
//!
//! The cluster id is derived from that state, so servers that import the same state form one
//! ensemble without coordinating.

use crate::storage::epochs;
use crate::storage::new_data_dir::{NewDataDirError, local_options};
use falconer_core::pipeline::new_data_dir::{NewDataDir, UnsealedDataDir};
use falconer_runtime::data_dir::FileDisk;
use falconer_tree::TreeState;
use falconer_wire::batch::LogPosition;
use falconer_zookeeper::{TreeSummary, ZkTreeRecords};
use std::convert::Infallible;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// Writes the tree to a prepared data directory for the given server id, and loads it. It takes
/// effect with [`UnsealedDataDir::seal`].
pub(crate) fn store(
    disk: &FileDisk,
    server: u16,
    records: &ZkTreeRecords<'_>,
) -> Result<(TreeSummary, UnsealedDataDir, TreeState), NewDataDirError> {
    let mut hash = Xxh3::new();
    let Ok(contents) = records.write(|piece| {
        hash.update(piece);
        Ok::<_, Infallible>(())
    });
    let position = LogPosition {
        zxid: records.zxid,
        chain: hash.digest128(),
    };
    let cluster = xxh3_128(&position.chain.to_le_bytes());
    let epoch = epochs::of_new_history(disk.dirs().0, records.zxid);
    let new = NewDataDir {
        server: u64::from(server),
        cluster,
        position,
        epoch,
    };
    let (stored, state) = new.store_and_load(disk, local_options()?, |file| {
        records.write(|piece| file.push(piece)).map(drop)
    })?;
    Ok((contents, stored, state))
}
