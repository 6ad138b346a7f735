//! Initializes an empty data directory from ZooKeeper's state.
//!
//! The cluster id is derived from that state, so servers that import the same state form one ensemble without coordinating.

use crate::new_data_dir::{EPOCH_JUMP, NewDataDir, NewDataDirError, Stored};
use falconer_core::zookeeper::{Contents, History, Records};
use falconer_runtime::os::files::FileDisk;
use falconer_wire::batch::Position;
use std::convert::Infallible;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// Writes `history` to a prepared data directory for the given server id. It takes effect with [`Stored::seal`].
pub fn store(disk: &FileDisk, server: u16, history: &History) -> Result<(Contents, Stored), NewDataDirError> {
    let records = Records { tree: &history.tree, zxid: history.last };
    let mut hash = Xxh3::new();
    let Ok(contents) = records.write(|piece| {
        hash.update(piece);
        Ok::<_, Infallible>(())
    });
    let position = Position { zxid: history.last, chain: hash.digest128() };
    let cluster = xxh3_128(&position.chain.to_le_bytes());
    let epoch = history.last.epoch() + EPOCH_JUMP - 1;
    let new = NewDataDir { server: u64::from(server), cluster, position, epoch };
    let stored = new.store(disk, |file| records.write(|piece| file.push(piece)).map(drop))?;
    Ok((contents, stored))
}
