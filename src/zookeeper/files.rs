//! Classifies the files in a ZooKeeper `version-2` directory by name. A snapshot's name gives the
//! zxid that it covers, and a log's name gives its first zxid.

use super::compressed::Compression;
use falconer_wire::zxid::Zxid;

/// Subdirectory of ZooKeeper's data and log directories that holds the files.
pub const VERSION_DIR: &str = "version-2";

/// A parsed snapshot file name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotName {
    pub name: String,
    pub zxid: Zxid,
    pub compression: Compression,
}

/// A parsed transaction log file name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogName {
    pub name: String,
    /// The zxid of its first transaction.
    pub first: Zxid,
}

/// The snapshots and logs of one server, oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ZkDataFiles {
    pub snapshots: Vec<SnapshotName>,
    pub logs: Vec<LogName>,
}

impl ZkDataFiles {
    /// Selects the snapshots and logs from a directory listing.
    pub fn among(names: impl IntoIterator<Item = String>) -> ZkDataFiles {
        let mut files = ZkDataFiles::default();
        for name in names {
            if let Some((zxid, compression)) = snapshot(&name) {
                files.snapshots.push(SnapshotName {
                    name,
                    zxid,
                    compression,
                });
            } else if let Some(first) = name.strip_prefix("log.").and_then(hex) {
                files.logs.push(LogName { name, first });
            }
        }
        files.snapshots.sort_by_key(|snapshot| snapshot.zxid);
        files.logs.sort_by_key(|log| log.first);
        files
    }

    pub fn is_empty(&self) -> bool {
        self.snapshots.is_empty() && self.logs.is_empty()
    }

    /// Returns the logs that may contain transactions after `zxid`.
    pub(crate) fn logs_after(&self, zxid: Zxid) -> &[LogName] {
        let behind = self
            .logs
            .partition_point(|log| log.first <= zxid || log.first == zxid.next());
        &self.logs[behind.saturating_sub(1)..]
    }
}

fn snapshot(name: &str) -> Option<(Zxid, Compression)> {
    let rest = name.strip_prefix("snapshot.")?;
    let (digits, compression) = match rest.split_once('.') {
        None => (rest, Compression::None),
        Some((digits, "gz")) => (digits, Compression::Gzip),
        Some((digits, "snappy")) => (digits, Compression::Snappy),
        Some(_) => return None,
    };
    Some((hex(digits)?, compression))
}

fn hex(digits: &str) -> Option<Zxid> {
    let written = !digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    written.then(|| Zxid::from_hex(digits).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_classified_by_name() {
        let names = [
            "log.9",
            "snapshot.a.snappy",
            "snapshot.100000001",
            "snapshot.0.gz",
            "log.1",
            "snapshot.5.tmp",
            "log.+1",
            "acceptedEpoch",
            "log.b",
        ];
        let files = ZkDataFiles::among(names.map(String::from));
        let snapshots: Vec<_> = files
            .snapshots
            .iter()
            .map(|s| (s.zxid.0, s.compression))
            .collect();
        assert_eq!(
            snapshots,
            [
                (0, Compression::Gzip),
                (0xa, Compression::Snappy),
                (0x1_0000_0001, Compression::None)
            ]
        );
        let after = |zxid| {
            files
                .logs_after(Zxid(zxid))
                .iter()
                .map(|log| log.first.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            (after(0), after(7), after(8), after(0xa), after(u64::MAX)),
            (
                vec![1, 9, 0xb],
                vec![1, 9, 0xb],
                vec![9, 0xb],
                vec![0xb],
                vec![0xb]
            )
        );
    }
}
