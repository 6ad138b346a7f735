//! Imports a ZooKeeper snapshot and log with valid checksums. If the converted records load, they
//! must contain every node.
#![no_main]

use falconer_fuzz::sums::{zookeeper_log, zookeeper_snapshot};
use falconer_tree::snapshot::SnapshotLoader;
use falconer_zookeeper::{ZkDataFiles, ZkTreeRecords, load};
use libfuzzer_sys::fuzz_target;
use std::convert::Infallible;
use std::io::{Cursor, Read};

fuzz_target!(|data: &[u8]| {
    let Some((len, rest)) = data.split_first_chunk::<2>() else {
        return;
    };
    let (body, entries) = rest.split_at(usize::from(u16::from_be_bytes(*len)).min(rest.len()));
    let (snapshot, log) = (zookeeper_snapshot(body), zookeeper_log(entries));
    let files = ZkDataFiles::among(["snapshot.0", "log.1"].map(String::from));
    let mut open = |name: &str| {
        let bytes = if name == "log.1" { &log } else { &snapshot };
        Ok(Box::new(Cursor::new(bytes.clone())) as Box<dyn Read>)
    };
    let Ok(history) = load(&files, &mut open) else {
        return;
    };
    let mut loader = SnapshotLoader::new(true);
    let records = ZkTreeRecords {
        tree: &history.tree,
        zxid: history.last,
    };
    let Ok(_) = records.write(|piece| {
        loader.push(piece);
        Ok::<_, Infallible>(())
    });
    if let Ok(state) = loader.finish() {
        assert_eq!(state.node_count(), history.tree.nodes().len());
    }
});
