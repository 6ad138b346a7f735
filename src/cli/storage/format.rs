//! Recognises the files that commands accept, by their first bytes.

use falconer_zookeeper::Compression;

#[derive(Clone, Copy)]
pub(crate) enum FileFormat {
    /// Written by `backup`, and by a server in its data directory.
    Snapshot,
    /// Written by ZooKeeper, by `export` and by the console.
    ZooKeeperSnapshot(Compression),
    /// Written by `dump --archive`, and by `backup --follow` as `.changes` files.
    Batches,
    JsonDump,
}

impl FileFormat {
    pub(crate) fn of(start: &[u8]) -> Option<FileFormat> {
        Some(match start {
            [b'F', b'S', b'N', b'P', ..] => FileFormat::Snapshot,
            [b'F', b'B', b'A', b'T', ..] => FileFormat::Batches,
            [b'{', ..] | [0xef, 0xbb, 0xbf, b'{', ..] | [0xff, 0xfe, b'{', 0, ..] => {
                FileFormat::JsonDump
            }
            _ => FileFormat::ZooKeeperSnapshot(Compression::of_snapshot(start)?),
        })
    }
}
