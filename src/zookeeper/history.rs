//! Rebuilds a ZooKeeper server's final state from its newest valid snapshot, if any, and all later
//! transactions.
//!
//! The result is verified by the file checksums, by gapless zxids, and by the tree digest that
//! ZooKeeper logs with each transaction since 3.6. Digests may differ while replay repairs a fuzzy
//! snapshot, but after the first match all must match. Anything that cannot be verified is listed
//! in [`ZkHistory::doubts`] for the caller to judge.

use super::files::ZkDataFiles;
use super::snapshot::{self, ZkSnapshot};
use super::tree::{ZkAclId, ZkTree};
use super::txn::{ZkTxn, zxid_of};
use super::txn_log::ZkTxnLogReader;
use super::{ZkReadError, ZkReadErrorKind};
use falconer_tree::path;
use falconer_wire::members::Members;
use falconer_wire::zxid::Zxid;
use serde::{Deserialize, Serialize};
use std::io::{self, Read};
use std::mem::discriminant;

/// Size of a transaction's session, cxid, zxid, time and type, which identify it.
const TXN_HEADER_BYTES: usize = 32;

/// A callback that opens a file by name.
pub(crate) type ZkFileOpener<'o> = dyn FnMut(&str) -> io::Result<Box<dyn Read>> + 'o;

/// The reason why a state cannot be rebuilt.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ZkLoadError {
    #[error("{file}: {damage}")]
    Damaged { file: String, damage: ZkReadError },
    #[error("{snapshot} and the log are inconsistent: {path} has no {what}")]
    Misfit {
        snapshot: String,
        path: String,
        what: &'static str,
    },
}

/// A warning that the rebuilt state may be incomplete or wrong, although the files are well-formed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ImportWarning {
    #[error("no log reaches {snapshot}: any later writes would be missing")]
    NoLog { snapshot: String },
    #[error(
        "{snapshot} was written while the tree changed, up to zxid {needed}, and no log goes beyond {last}: some writes between them may be missing"
    )]
    Incomplete {
        snapshot: String,
        last: Zxid,
        needed: Zxid,
    },
    #[error("{file}: zxid {zxid} is out of order, and does not repeat an earlier transaction")]
    Conflict { file: String, zxid: Zxid },
    #[error(
        "{path} is a TTL node of ZooKeeper 3.5.3 (emulate353TTLNodes): such nodes would be missing, so create them again first"
    )]
    OldTtl { path: String },
    #[error(
        "sessions of the server with myid 255 have ids that look like TTLs: {sessions} sessions and their {nodes} ephemeral nodes would be missing, as if they had expired"
    )]
    SessionsLikeTtls { sessions: usize, nodes: usize },
    #[error("{file}: zxid {next} follows {last}: transactions between them are missing")]
    Gap {
        file: String,
        last: Zxid,
        next: Zxid,
    },
    #[error("{file}: the tree does not match ZooKeeper's digest at zxid {zxid}")]
    Digest { file: String, zxid: Zxid },
    #[error(
        "{newest} is unusable ({damage}), and no digest verifies that {used} and the log produce the same state"
    )]
    Older {
        newest: String,
        damage: ZkReadError,
        used: String,
    },
    #[error(
        "there is no snapshot, and {file} does not begin in the first epoch: any earlier writes would be missing"
    )]
    NoSnapshot { file: String },
    #[error("process {pid} has {file} open: any further writes would be missing")]
    Running { file: String, pid: u32 },
}

/// The result of comparing the tree with ZooKeeper's digests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DigestStatus {
    /// A digest has matched. Any later mismatch is reported as a warning.
    Equal,
    /// No digest has matched yet, as expected while a fuzzy snapshot is being repaired.
    NotYet,
    /// No digest has been seen. ZooKeeper has none before 3.6.
    Never,
}

/// The state rebuilt from the files of one server.
pub struct ZkHistory {
    pub tree: ZkTree,
    /// The zxid of the last transaction that the tree reflects.
    pub last: Zxid,
    /// Name of the snapshot that replay started from.
    pub snapshot: String,
    /// Number of transactions replayed.
    pub txns: u64,
    /// True if ZooKeeper's digest matched after the last transaction.
    pub proven: bool,
    /// Number of ephemeral nodes deleted because their session no longer existed.
    pub orphans: usize,
    pub doubts: Vec<ImportWarning>,
}

fn damaged(file: &str) -> impl Fn(ZkReadError) -> ZkLoadError + '_ {
    move |damage| ZkLoadError::Damaged {
        file: file.to_string(),
        damage,
    }
}

fn open_file(open: &mut ZkFileOpener<'_>, name: &str) -> Result<Box<dyn Read>, ZkReadError> {
    open(name).map_err(|error| ZkReadError {
        offset: 0,
        fault: ZkReadErrorKind::Unreadable(error.to_string()),
    })
}

/// Returns a server's last zxid without loading its state.
pub fn last_zxid(files: &ZkDataFiles, open: &mut ZkFileOpener<'_>) -> Result<Zxid, ZkLoadError> {
    let mut last = files
        .snapshots
        .last()
        .map_or(Zxid::ZERO, |snapshot| snapshot.zxid);
    for file in files.logs.iter().rev() {
        let mut logged = None;
        read_log(&file.name, open, |zxid, _| {
            logged = logged.max(Some(zxid));
            Ok(())
        })?;
        if let Some(logged) = logged {
            last = last.max(logged);
            break;
        }
    }
    Ok(last)
}

/// Calls `entry` with the zxid and bytes of each entry of a log.
fn read_log(
    name: &str,
    open: &mut ZkFileOpener<'_>,
    mut entry: impl FnMut(Zxid, &[u8]) -> Result<(), ZkReadError>,
) -> Result<(), ZkLoadError> {
    let mut read = || {
        let Some(mut log) = ZkTxnLogReader::open(open_file(open, name)?)? else {
            return Ok(());
        };
        loop {
            let begin = log.offset();
            let Some(bytes) = log.next_entry()? else {
                return Ok(());
            };
            let wrong = |what| ZkReadError {
                offset: begin,
                fault: ZkReadErrorKind::Wrong(what),
            };
            let zxid = zxid_of(bytes).map_err(|_| wrong("log entry has no zxid"))?;
            entry(zxid, bytes).map_err(|damage| ZkReadError {
                offset: begin,
                ..damage
            })?;
        }
    };
    read().map_err(damaged(name))
}

/// Rebuilds the state from a server's files.
pub fn load(files: &ZkDataFiles, open: &mut ZkFileOpener<'_>) -> Result<ZkHistory, ZkLoadError> {
    let mut newest_is_bad = None;
    for file in files.snapshots.iter().rev() {
        let read = open_file(open, &file.name)
            .and_then(|source| snapshot::read(file.compression.open(source)));
        match read {
            Ok(found) => {
                return ZkReplay::new(found, &file.name, file.zxid)
                    .read_logs(files, open)?
                    .finish(newest_is_bad);
            }
            Err(damage) => {
                newest_is_bad = newest_is_bad.or_else(|| Some((file.name.clone(), damage)))
            }
        }
    }
    match newest_is_bad {
        Some((file, damage)) => Err(ZkLoadError::Damaged { file, damage }),
        None => load_without_snapshot(files, open),
    }
}

/// Replays the logs onto an empty tree. A ZooKeeper 3.4 server with few writes has no snapshot.
fn load_without_snapshot(
    files: &ZkDataFiles,
    open: &mut ZkFileOpener<'_>,
) -> Result<ZkHistory, ZkLoadError> {
    let tree = ZkTree::fresh();
    let digest = Some((Zxid::ZERO, tree.digest()));
    let replay = ZkReplay::new(ZkSnapshot { tree, digest }, "an empty tree", Zxid::ZERO);
    let mut history = replay.read_logs(files, open)?.finish(None)?;
    // The first epoch is 0 for a standalone server and 1 for an ensemble.
    if let Some(log) = files
        .logs
        .first()
        .filter(|log| log.first.epoch() > 1 && !history.proven)
    {
        history.doubts.push(ImportWarning::NoSnapshot {
            file: log.name.clone(),
        });
    }
    Ok(history)
}

/// Builds the state from a snapshot without logs, as exchanged by ZooKeeper's AdminServer.
pub fn alone(snapshot: ZkSnapshot) -> Result<ZkHistory, ZkLoadError> {
    let zxid = snapshot.digest.map_or(Zxid::ZERO, |(zxid, _)| zxid);
    ZkReplay::new(snapshot, "the snapshot", zxid).finish(None)
}

/// A snapshot and the transactions replayed onto it so far.
pub(super) struct ZkReplay {
    tree: ZkTree,
    snapshot: String,
    /// The zxid in the snapshot's name.
    from: Zxid,
    /// The zxid from which the fuzzy snapshot is consistent, and the digest at that zxid.
    consistent_at: Option<(Zxid, u64)>,
    last: Zxid,
    txns: u64,
    /// The highest zxid in any log.
    logged: Zxid,
    checked: DigestStatus,
    /// True if the digest matched after the last transaction.
    proven: bool,
    doubts: Vec<ImportWarning>,
}

impl ZkReplay {
    /// Starts a replay. The snapshot contains everything up to `zxid` and possibly later changes.
    pub(super) fn new(snapshot: ZkSnapshot, name: &str, zxid: Zxid) -> ZkReplay {
        let mut replay = ZkReplay {
            tree: snapshot.tree,
            snapshot: name.to_string(),
            from: zxid,
            consistent_at: snapshot.digest,
            last: zxid,
            txns: 0,
            logged: Zxid::ZERO,
            checked: DigestStatus::Never,
            proven: false,
            doubts: Vec::new(),
        };
        replay.compare(name, None);
        replay
    }

    pub(super) fn tree(&self) -> &ZkTree {
        &self.tree
    }

    /// Returns the zxid of the last transaction.
    pub(super) fn last(&self) -> Zxid {
        self.last
    }

    pub(super) fn checked(&self) -> DigestStatus {
        self.checked
    }

    /// Returns the warnings so far.
    pub(super) fn doubts(&self) -> &[ImportWarning] {
        &self.doubts
    }

    /// Applies the transactions of the log files.
    fn read_logs(
        mut self,
        files: &ZkDataFiles,
        open: &mut ZkFileOpener<'_>,
    ) -> Result<ZkReplay, ZkLoadError> {
        // The zxid and a hash of the header of each transaction so far, in order.
        let mut replayed = Vec::new();
        for log in files.logs_after(self.from) {
            read_log(&log.name, open, |zxid, entry| {
                let header = entry.get(..TXN_HEADER_BYTES).unwrap_or(entry);
                let identity = (zxid, crc32fast::hash(header));
                if zxid > self.last {
                    replayed.push(identity);
                } else if zxid > self.from {
                    // A follower can log a proposal again when it synchronizes with a leader.
                    let is_repeated = replayed.binary_search(&identity).is_ok();
                    return if is_repeated {
                        Ok(())
                    } else {
                        self.apply_out_of_order(&log.name, zxid, entry)
                    };
                }
                self.entry(&log.name, zxid, entry)
            })?;
        }
        Ok(self)
    }

    /// Applies the transaction anyway, as ZooKeeper does.
    fn apply_out_of_order(
        &mut self,
        file: &str,
        zxid: Zxid,
        entry: &[u8],
    ) -> Result<(), ZkReadError> {
        self.tree.apply(&decode(entry)?);
        self.txns += 1;
        self.proven = false;
        self.warn_once(ImportWarning::Conflict {
            file: file.to_string(),
            zxid,
        });
        Ok(())
    }

    /// Applies one transaction, unless it is at or before the snapshot's zxid.
    pub(super) fn entry(
        &mut self,
        file: &str,
        zxid: Zxid,
        entry: &[u8],
    ) -> Result<(), ZkReadError> {
        self.logged = self.logged.max(zxid);
        if zxid <= self.from {
            return Ok(());
        }
        if zxid <= self.last {
            return Err(invalid_entry("transaction is out of order"));
        }
        if !follows(self.last, zxid) {
            self.doubts.push(ImportWarning::Gap {
                file: file.to_string(),
                last: self.last,
                next: zxid,
            });
        }
        let txn = decode(entry)?;
        self.tree.apply(&txn);
        self.last = zxid;
        self.txns += 1;
        self.compare(file, txn.digest);
        Ok(())
    }

    /// Compares the tree with the transaction's digest, and with the snapshot's digest at its zxid.
    /// ZooKeeper records a digest after changing the tree, so a snapshot can be one transaction
    /// ahead of its digest. The next transaction resolves that mismatch.
    fn compare(&mut self, file: &str, logged: Option<u64>) {
        let zxid = self.last;
        let sealed = self
            .consistent_at
            .filter(|(whole, _)| *whole == zxid)
            .map(|(_, digest)| digest);
        let is_whole = self.checked == DigestStatus::Equal
            || self.consistent_at.is_some_and(|(whole, _)| whole < zxid);
        let mut digests = logged.into_iter().chain(sealed).peekable();
        self.proven =
            digests.peek().is_some() && digests.all(|digest| self.tree.has_digest(digest));
        let differs = !self.proven && logged.or(sealed).is_some();
        self.checked = match self.checked {
            _ if self.proven => DigestStatus::Equal,
            DigestStatus::Never if differs => DigestStatus::NotYet,
            before => before,
        };
        if differs && is_whole {
            self.warn_digest_mismatch(file);
        }
    }

    fn warn_digest_mismatch(&mut self, file: &str) {
        self.warn_once(ImportWarning::Digest {
            file: file.to_string(),
            zxid: self.last,
        });
    }

    /// Keeps only the first warning of its kind.
    fn warn_once(&mut self, warning: ImportWarning) {
        let is_same_kind = |doubt| discriminant(doubt) == discriminant(&warning);
        if !self.doubts.iter().any(is_same_kind) {
            self.doubts.push(warning);
        }
    }

    /// Checks that the replay is complete, then deletes orphaned ephemeral nodes and updates the
    /// system nodes.
    pub(super) fn finish(
        mut self,
        newest_is_bad: Option<(String, ZkReadError)>,
    ) -> Result<ZkHistory, ZkLoadError> {
        if !self.proven
            && self
                .consistent_at
                .is_some_and(|(whole, _)| whole == self.last)
        {
            self.warn_digest_mismatch(&self.snapshot.clone());
        }
        if self.logged < self.from {
            self.doubts.push(ImportWarning::NoLog {
                snapshot: self.snapshot.clone(),
            });
        }
        let needed = self.consistent_at.map_or(Zxid::ZERO, |(whole, _)| whole);
        let needed = needed.max(self.tree.last_change());
        if needed > self.last {
            self.doubts.push(ImportWarning::Incomplete {
                snapshot: self.snapshot.clone(),
                last: self.last,
                needed,
            });
            // No node may be newer than the tree.
            self.last = needed;
        }
        if let Some(path) = self.tree.first_353_ttl_node() {
            self.doubts
                .push(ImportWarning::OldTtl { path: path.into() });
        }
        if let Some((newest, damage)) = newest_is_bad.filter(|_| !self.proven) {
            self.doubts.push(ImportWarning::Older {
                newest,
                damage,
                used: self.snapshot.clone(),
            });
        }
        let (sessions, nodes) = self.tree.end_sessions_like_ttls(self.last);
        if sessions > 0 {
            self.doubts
                .push(ImportWarning::SessionsLikeTtls { sessions, nodes });
        }
        let orphans = self.tree.delete_orphans(self.last);
        self.update_system_nodes();
        self.check_nodes()?;
        let ZkReplay {
            tree,
            last,
            snapshot,
            txns,
            proven,
            doubts,
            ..
        } = self;
        Ok(ZkHistory {
            tree,
            last,
            snapshot,
            txns,
            proven,
            orphans,
            doubts,
        })
    }

    /// Adds the config node and recounts quotas. Neither affects ZooKeeper's digest, so replay can
    /// continue.
    pub(super) fn update_system_nodes(&mut self) {
        self.tree.add_config_node();
        self.tree.recount_quotas();
    }

    /// Fails if a node still lacks its ACL or its parent after replay.
    pub(super) fn check_nodes(&self) -> Result<(), ZkLoadError> {
        let inconsistent = self.tree.nodes().find_map(|(path, node)| {
            if node.acl == ZkAclId::MISSING {
                return Some((path, "ACL"));
            }
            let parent = path::parent(path)?;
            self.tree.node(parent).is_none().then_some((path, "parent"))
        });
        inconsistent.map_or(Ok(()), |(path, what)| {
            Err(ZkLoadError::Misfit {
                path: path.into(),
                what,
                snapshot: self.snapshot.clone(),
            })
        })
    }
}

/// The caller that knows the entry's offset fills it in.
fn invalid_entry(what: &'static str) -> ZkReadError {
    ZkReadError {
        offset: 0,
        fault: ZkReadErrorKind::Wrong(what),
    }
}

fn decode(entry: &[u8]) -> Result<ZkTxn<'_>, ZkReadError> {
    ZkTxn::decode(entry).map_err(|_| invalid_entry("malformed transaction"))
}

/// Returns whether `next` directly follows `last`. Every write takes a zxid, even if rejected, and
/// a new epoch starts at counter 1.
fn follows(last: Zxid, next: Zxid) -> bool {
    next == last.next() || (next.epoch() > last.epoch() && next.counter() == 1)
}

impl ZkHistory {
    /// Returns the membership in `/zookeeper/config`, which exists since ZooKeeper 3.5.
    pub fn members(&self) -> Option<Members> {
        let config = self.tree.node(path::CONFIG)?.data.as_deref()?;
        Members::parse(std::str::from_utf8(config).ok()?).ok()
    }
}
