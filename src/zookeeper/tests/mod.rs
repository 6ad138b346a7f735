//! Tests with intact and corrupted files of a real ZooKeeper 3.9.3, captured by
//! `tests/interop/capture_files.py`.

mod takeover;

use super::compressed::Compression;
use super::convert::ZkTxnConverter;
use super::history::ZkReplay;
use super::snapshot::ZkSnapshot;
use super::tree::{ZkNode, ZkTree};
use super::txn::{ZkTxn, zxid_of};
use super::txn_log::ZkTxnLogReader;
use super::{
    ImportWarning, ZkDataFiles, ZkHistory, ZkLoadError, ZkTreeRecords, load, snapshot,
    write_snapshot,
};
use falconer_tree::TreeState;
use falconer_tree::owner::NodeOwner;
use falconer_tree::snapshot::SnapshotLoader;
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, Cursor, Read};

macro_rules! files {
    ($scenario:literal: $($name:literal)*) => {
        ZkTestFiles(BTreeMap::from([$(($name.to_string(), include_bytes!(concat!("../../../tests/golden/files/", $scenario, "/", $name)).to_vec())),*]))
    };
}

fn one_log() -> ZkTestFiles {
    files!("log": "snapshot.0" "log.1")
}

/// Files whose newest snapshot is fuzzy: it contains some later transactions.
fn fuzzy() -> ZkTestFiles {
    files!("fuzzy": "snapshot.0" "snapshot.fb" "snapshot.1cb" "log.1" "log.12f" "log.1fb")
}

/// The files of one server, in memory.
#[derive(Clone)]
struct ZkTestFiles(BTreeMap<String, Vec<u8>>);

impl ZkTestFiles {
    fn load(&self) -> Result<ZkHistory, ZkLoadError> {
        load(&ZkDataFiles::among(self.0.keys().cloned()), &mut |name| {
            self.open(name)
        })
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(Cursor::new(self.0[name].clone())))
    }

    fn without(mut self, name: &str) -> ZkTestFiles {
        self.0.remove(name).unwrap();
        self
    }

    fn entries(&self, log: &str) -> Vec<Vec<u8>> {
        let mut log = ZkTxnLogReader::open(&self.0[log][..]).unwrap().unwrap();
        std::iter::from_fn(|| log.next_entry().unwrap().map(<[u8]>::to_vec)).collect()
    }
}

/// Loads the history as a Falconer server would.
fn state_of(history: &ZkHistory) -> TreeState {
    state_of_tree(&history.tree, history.last)
}

fn state_of_tree(tree: &ZkTree, zxid: Zxid) -> TreeState {
    let mut loader = SnapshotLoader::new(true);
    let Ok(contents) = ZkTreeRecords { tree, zxid }.write(|piece| {
        loader.push(piece);
        Ok::<_, Infallible>(())
    });
    let state = loader.finish().unwrap();
    assert_eq!(
        (state.node_count(), state.session_count(), state.applied()),
        (contents.nodes, contents.sessions, zxid)
    );
    assert_eq!(state.ephemeral_count(), contents.ephemerals);
    state
}

#[test]
fn a_complete_log_is_replayed_onto_the_empty_snapshot() {
    let history = one_log().load().unwrap();
    assert_eq!(
        (history.doubts.as_slice(), history.proven, history.orphans),
        (&[][..], true, 0)
    );
    assert_eq!(
        (history.snapshot.as_str(), history.txns),
        ("snapshot.0", history.last.0)
    );
    let state = state_of(&history);
    let data = |path: &str| state.find(path).unwrap().data().map(<[u8]>::to_vec);
    assert_eq!(
        (data("/all/null"), data("/all/empty"), data("/all/ä-漢")),
        (None, Some(vec![]), Some("ö".into()))
    );
    assert_eq!(data("/all/bytes").unwrap(), b"version 2");
    assert!(state.find("/all/doomed").is_none() && state.find("/all/gone").is_none());
    let owner = |path: &str| NodeOwner::of(state.find(path).unwrap().owner());
    assert_eq!(
        (owner("/all/ttl"), owner("/all/container")),
        (NodeOwner::Ttl(3_600_000), NodeOwner::Container)
    );
    let NodeOwner::Session(session) = owner("/all/here-1") else {
        panic!("an ephemeral node")
    };
    assert_eq!(
        state.ephemerals(session),
        ["/all/here-1", "/all/queue/lock-0000000006"]
    );
    assert_eq!(state.session(session).unwrap().timeout_ms, 30_000);
    let queue = state.find("/all/queue").unwrap().stat();
    assert_eq!((queue.num_children, queue.cversion), (5, 8 + 3));
    let acl = |path: &str| {
        state
            .acl(state.find(path).unwrap().acl_id())
            .iter()
            .map(|acl| (acl.perms, acl.id.clone()))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        acl("/all/acl-ip"),
        [(31, "127.0.0.0/8".to_string()), (5, "10.0.0.1".to_string())]
    );
    let used = String::from_utf8(data("/zookeeper/quota/all/zookeeper_stats").unwrap()).unwrap();
    let nodes = state.find("/all").unwrap().descendants() + 1;
    assert!(
        used.starts_with(&format!("count={nodes},bytes=")),
        "{used} for {nodes} nodes"
    );
}

#[test]
fn compressed_fuzzy_and_digestless_snapshots_load() {
    let scenarios = [
        files!("gzip": "snapshot.0.gz" "snapshot.34.gz" "snapshot.5d.gz" "log.1" "log.36" "log.5f"),
        files!("snappy": "snapshot.0.snappy" "snapshot.20.snappy" "snapshot.46.snappy" "log.1" "log.22" "log.48"),
        files!("no-digest": "snapshot.0" "snapshot.2f" "snapshot.6b" "log.1" "log.31" "log.6d"),
        fuzzy(),
    ];
    for (disk, proven) in scenarios.into_iter().zip([true, true, false, true]) {
        let history = disk.load().unwrap();
        let newest = ZkDataFiles::among(disk.0.keys().cloned())
            .snapshots
            .pop()
            .unwrap();
        assert_eq!(
            (history.doubts.as_slice(), history.proven, &history.snapshot),
            (&[][..], proven, &newest.name)
        );
        let all = state_of(&history);
        // Replaying all logs from the first snapshot must give the same state.
        let older = disk
            .0
            .keys()
            .filter(|name| name.starts_with("snapshot.") && !name.starts_with("snapshot.0"))
            .cloned()
            .collect::<Vec<_>>();
        let first = older
            .iter()
            .fold(disk.clone(), |disk, name| disk.without(name))
            .load()
            .unwrap();
        assert_eq!(
            (first.doubts.as_slice(), first.txns, first.last),
            (&[][..], history.last.0, history.last)
        );
        assert_eq!(state_of(&first).digest(), all.digest());
    }
}

#[test]
fn a_fuzzy_snapshot_is_incomplete_without_its_log() {
    let (whole, _) = snapshot::read(&fuzzy().0["snapshot.1cb"][..])
        .unwrap()
        .digest
        .unwrap();
    assert!(whole > Zxid(0x1cb), "{whole}");
    let cut_off = fuzzy()
        .without("log.12f")
        .without("log.1fb")
        .load()
        .unwrap();
    let incomplete = ImportWarning::Incomplete {
        snapshot: "snapshot.1cb".into(),
        last: Zxid(0x1cb),
        needed: whole,
    };
    assert!(cut_off.doubts.contains(&incomplete), "{:?}", cut_off.doubts);
    assert_eq!(state_of(&cut_off).applied(), whole);
}

/// Nodes are written one by one while transactions continue. Replay must repair the snapshot
/// whenever each node was captured.
#[test]
fn replaying_the_log_onto_any_fuzzy_snapshot_gives_the_same_state() {
    let disk = one_log();
    let entries = disk.entries("log.1");
    let start = || snapshot::read(&disk.0["snapshot.0"][..]).unwrap().tree;
    let replay = |tree: &mut ZkTree, entries: &[Vec<u8>]| {
        for entry in entries {
            tree.apply(&ZkTxn::decode(entry).unwrap());
        }
    };
    let mut last = start();
    let zxid = Zxid(entries.len() as u64);
    replay(&mut last, &entries);
    for begin in (0..entries.len()).step_by(11) {
        for pace in [1, 3, 10] {
            let mut now = start();
            replay(&mut now, &entries[..begin]);
            let mut mixed = ZkTree::default();
            let mut at = begin;
            for (id, timeout_ms) in now.sessions() {
                mixed.add_session(id, timeout_ms);
            }
            let mut next = Some("/".to_string());
            while let Some(path) = next {
                if let Some(ZkNode { data, acl, stat }) = now.node(&path) {
                    let acl = if *acl == super::tree::ZkAclId::OPEN {
                        *acl
                    } else {
                        mixed.intern(now.acl(*acl))
                    };
                    mixed.insert(
                        &path,
                        ZkNode {
                            data: data.clone(),
                            acl,
                            stat: *stat,
                        },
                    );
                }
                let until = (at + pace).min(entries.len());
                replay(&mut now, &entries[at..until]);
                at = until;
                next = now
                    .nodes()
                    .map(|(path, _)| path)
                    .find(|after| *after > path.as_str())
                    .map(str::to_string);
            }
            replay(&mut mixed, &entries[begin..]);
            assert_eq!(
                mixed.digest(),
                last.digest(),
                "from {begin}, {pace} at a time"
            );
            assert_eq!(
                state_of_tree(&mixed, zxid).digest(),
                state_of_tree(&last, zxid).digest()
            );
        }
    }
}

#[test]
fn a_checkpoint_and_the_converted_log_give_the_imported_state() {
    for (disk, logs) in [
        (one_log(), &["log.1"][..]),
        (fuzzy(), &["log.1", "log.12f", "log.1fb"]),
    ] {
        let entries: Vec<Vec<u8>> = logs.iter().flat_map(|log| disk.entries(log)).collect();
        let imported = state_of(&disk.load().unwrap());
        let usage = |state: &TreeState| state.quota("/all").map(|quota| quota.used);
        for checkpoint in (1..entries.len()).step_by(37) {
            let mut tree = snapshot::read(&disk.0["snapshot.0"][..]).unwrap().tree;
            for entry in &entries[..checkpoint] {
                tree.apply(&ZkTxn::decode(entry).unwrap());
            }
            tree.add_config_node();
            tree.recount_quotas();
            let position = LogPosition {
                zxid: Zxid(checkpoint as u64),
                chain: 1,
            };
            let mut state = state_of_tree(&tree, position.zxid);
            let mut converter = ZkTxnConverter::new(7, position);
            for txn in entries[checkpoint..]
                .iter()
                .map(|entry| ZkTxn::decode(entry).unwrap())
            {
                converter.push(&txn, &tree).unwrap();
                tree.apply(&txn);
            }
            converter.close_batch();
            for batch in &converter.take_batches() {
                state.replay(batch);
            }
            let found = (
                state.skipped_changes(),
                state.applied(),
                state.digest(),
                usage(&state),
            );
            assert_eq!(
                found,
                (0, imported.applied(), imported.digest(), usage(&imported)),
                "checkpoint at {checkpoint}"
            );
        }
    }
}

#[test]
fn a_snapshot_omits_ephemeral_nodes_without_a_session() {
    let mut tree = ZkTree::fresh();
    let root = tree.node("/").unwrap().clone();
    tree.insert(
        "/orphan",
        ZkNode {
            stat: super::tree::ZkPersistedStat {
                owner: 5,
                ..root.stat
            },
            ..root
        },
    );
    assert_eq!(
        (
            state_of_tree(&tree, Zxid(1)).node_count(),
            tree.live_node_count()
        ),
        (4, 4)
    );
}

/// ZooKeeper records the digest after applying a transaction, and a snapshot may end between the
/// two.
#[test]
fn a_snapshot_may_be_one_transaction_ahead_of_its_digest() {
    let disk = one_log();
    let entries = disk.entries("log.1");
    let mut noticed = 0;
    for sealed in 1..entries.len() {
        let mut tree = snapshot::read(&disk.0["snapshot.0"][..]).unwrap().tree;
        for entry in &entries[..sealed] {
            tree.apply(&ZkTxn::decode(entry).unwrap());
        }
        let digest = tree.digest();
        tree.apply(&ZkTxn::decode(&entries[sealed]).unwrap());
        let differs = tree.digest() != digest;
        let zxid = Zxid(sealed as u64);
        let mut replay = ZkReplay::new(
            ZkSnapshot {
                tree,
                digest: Some((zxid, digest)),
            },
            "snapshot",
            zxid,
        );
        if sealed % 2 == 0 {
            let doubts = replay.finish(None).unwrap().doubts;
            assert_eq!(
                doubts.contains(&ImportWarning::Digest {
                    file: "snapshot".into(),
                    zxid
                }),
                differs,
                "{doubts:?}"
            );
            noticed += usize::from(differs);
            continue;
        }
        for (entry, zxid) in entries[sealed..].iter().zip(sealed as u64 + 1..) {
            replay.entry("log.1", Zxid(zxid), entry).unwrap();
        }
        let history = replay.finish(None).unwrap();
        assert_eq!(
            (history.doubts.as_slice(), history.proven),
            (&[][..], true),
            "digest taken at {zxid}"
        );
    }
    assert!(noticed > 10);
}

#[test]
fn a_crash_may_tear_the_last_entry() {
    let disk = one_log();
    let whole = disk.load().unwrap();
    let log = &disk.0["log.1"];
    let last = disk.entries("log.1").pop().unwrap();
    let begin = log
        .windows(last.len())
        .rposition(|window| window == last)
        .unwrap();
    for cut in [begin + last.len(), begin + 20, begin, begin - 2, begin - 6] {
        for length in [log.len(), cut] {
            let mut torn = log[..cut].to_vec();
            torn.resize(length, 0);
            let mut disk = disk.clone();
            disk.0.insert("log.1".into(), torn);
            let history = disk.load().unwrap();
            assert_eq!(
                (history.last, history.proven, history.doubts.len()),
                (whole.last.previous(), true, 0),
                "truncated at {cut}"
            );
        }
    }
}

#[test]
fn no_corrupt_byte_changes_the_state_undetected() {
    let disk = one_log();
    let expected = state_of(&disk.load().unwrap()).digest();
    let entries: usize = 16
        + disk
            .entries("log.1")
            .iter()
            .map(|entry| entry.len() + 13)
            .sum::<usize>();
    for (name, len) in [
        ("snapshot.0", disk.0["snapshot.0"].len()),
        ("log.1", entries),
    ] {
        for at in (0..len).filter(|at| !(8..16).contains(at)) {
            let mut disk = disk.clone();
            disk.0.get_mut(name).unwrap()[at] ^= 0x10;
            if let Ok(history) = disk.load() {
                let unharmed = state_of(&history).digest() == expected;
                // Corrupting the end of the last entry makes it look torn.
                let torn = name == "log.1" && at > entries - 100;
                assert!(
                    unharmed || torn || !history.doubts.is_empty(),
                    "{name}: byte {at}"
                );
            }
        }
    }
}

#[test]
fn missing_transactions_are_reported() {
    let doubts = |disk: ZkTestFiles| disk.load().unwrap().doubts;
    let disk =
        || files!("no-digest": "snapshot.0" "snapshot.2f" "snapshot.6b" "log.1" "log.31" "log.6d");
    let no_log = disk().without("log.1").without("log.31").without("log.6d");
    assert_eq!(
        doubts(no_log),
        [ImportWarning::NoLog {
            snapshot: "snapshot.6b".into()
        }]
    );
    let gap = disk()
        .without("snapshot.6b")
        .without("snapshot.2f")
        .without("log.31");
    assert_eq!(
        doubts(gap),
        [ImportWarning::Gap {
            file: "log.6d".into(),
            last: Zxid(0x30),
            next: Zxid(0x6d)
        }]
    );
    let mut damaged = disk();
    damaged.0.get_mut("snapshot.6b").unwrap()[300] ^= 1;
    assert!(
        matches!(&doubts(damaged)[..], [ImportWarning::Older { newest, .. }] if newest == "snapshot.6b")
    );
    let no_snapshot = disk()
        .without("snapshot.0")
        .without("snapshot.2f")
        .without("snapshot.6b")
        .without("log.1");
    assert_eq!(
        doubts(no_snapshot),
        [ImportWarning::Gap {
            file: "log.31".into(),
            last: Zxid(0),
            next: Zxid(0x31)
        }]
    );
}

#[test]
fn logs_without_a_snapshot_give_the_same_state() {
    let no_digest = files!("no-digest": "snapshot.0" "log.1" "log.31" "log.6d");
    for (disk, proven) in [(one_log(), true), (no_digest, false)] {
        let with = disk.load().unwrap();
        let without = disk.without("snapshot.0").load().unwrap();
        assert_eq!(
            (without.doubts.as_slice(), without.proven, without.txns),
            (&[][..], proven, with.txns)
        );
        assert_eq!(state_of(&without).digest(), state_of(&with).digest());
    }
}

#[test]
fn logs_of_a_later_epoch_need_a_snapshot() {
    let mut log = one_log().0.remove("log.1").unwrap();
    // Keep only the first transaction and move it to epoch 2.
    let payload = 16 + 12..16 + 12 + one_log().entries("log.1")[0].len();
    log.truncate(payload.end + 1);
    log[payload.clone()][12..20].copy_from_slice(&Zxid::new(2, 1).0.to_be_bytes());
    let digest = payload.end - 12..payload.end;
    log[digest].copy_from_slice(&[0; 12]);
    let sum = i64::from(simd_adler32::adler32(&&log[payload]));
    log[16..24].copy_from_slice(&sum.to_be_bytes());
    let disk = ZkTestFiles(BTreeMap::from([("log.200000001".to_string(), log)]));
    assert_eq!(
        disk.load().unwrap().doubts,
        [ImportWarning::NoSnapshot {
            file: "log.200000001".into()
        }]
    );
}

#[test]
fn a_truncated_compressed_snapshot_is_rejected() {
    let disk = files!("snappy": "snapshot.46.snappy");
    let packed = &disk.0["snapshot.46.snappy"];
    for len in 0..packed.len() {
        assert!(
            snapshot::read(Compression::Snappy.open(&packed[..len])).is_err(),
            "{len} bytes"
        );
    }
    assert!(snapshot::read(Compression::Snappy.open(&packed[..])).is_ok());
    assert!(snapshot::read(Compression::Gzip.open(&packed[..])).is_err());
}

#[test]
fn transactions_report_their_zxid() {
    let entries = one_log().entries("log.1");
    assert!(
        entries
            .iter()
            .zip((1..).map(Zxid))
            .all(|(entry, zxid)| zxid_of(entry) == Ok(zxid)
                && ZkTxn::decode(entry).unwrap().zxid == zxid)
    );
}

#[test]
fn an_exported_snapshot_round_trips() {
    for disk in [one_log(), fuzzy()] {
        let history = disk.load().unwrap();
        let state = state_of(&history);
        let mut file = Vec::new();
        let contents = write_snapshot(&state, &mut file).unwrap();
        assert_eq!(
            (contents.nodes, contents.strangers),
            (state.node_count(), 0)
        );
        let back = snapshot::read(&file[..]).unwrap().tree;
        assert_eq!(back.digest(), history.tree.digest());
        assert_eq!(state_of_tree(&back, history.last).digest(), state.digest());
    }
}
