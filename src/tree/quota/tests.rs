//! Tests that compare quota accounting with a naive model, across transactions and snapshots.

use crate::snapshot::{SnapshotEncoder, SnapshotLoader};
use crate::*;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::BatchBuilder;
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::txn::{Change, Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// A random change. Paths come from a small set so that every case occurs often.
#[derive(Clone, Debug)]
enum QuotaTestChange {
    Create(String, usize),
    Delete(String),
    SetData(String, usize),
}

/// A direct implementation of ZooKeeper's rules that tracks each node's data length and each
/// quota's usage.
#[derive(Clone, Default)]
struct QuotaModel {
    nodes: BTreeMap<String, usize>,
    creates: BTreeMap<String, u32>,
    versions: BTreeMap<String, i32>,
    sums: BTreeMap<String, (i64, i64)>,
    zxid: Zxid,
}

const TOPS: [&str; 3] = ["/a", "/a/b", "/c"];

fn limits(top: &str) -> String {
    format!("/zookeeper/quota{top}/zookeeper_limits")
}

fn stats(top: &str) -> String {
    format!("/zookeeper/quota{top}/zookeeper_stats")
}

impl QuotaModel {
    fn new() -> QuotaModel {
        let nodes = ["/", "/zookeeper", "/zookeeper/quota", "/zookeeper/config"]
            .map(|path| (path.to_string(), 0));
        QuotaModel {
            nodes: nodes.into(),
            zxid: Zxid::begin(1),
            ..QuotaModel::default()
        }
    }

    fn count(&mut self, path: &str, nodes: i64, bytes: i64) {
        let over =
            |top: &&&str| path::is_within(path, top) && self.nodes.contains_key(&limits(top));
        let innermost = TOPS
            .iter()
            .filter(over)
            .max_by_key(|top| top.len())
            .copied();
        if let Some((count, sum)) = innermost.and_then(|top| self.sums.get_mut(top)) {
            *count += nodes;
            *sum += bytes;
        }
    }

    /// Applies a change to both the model and `state`. Invalid changes are ignored.
    fn apply_change(&mut self, intent: &QuotaTestChange, state: &mut TreeState) {
        let parent = |path: &str| path::parent(path).unwrap().to_string();
        let data = [b'x'; 100];
        let change = match intent {
            QuotaTestChange::Create(path, len)
                if !self.nodes.contains_key(path) && self.nodes.contains_key(&parent(path)) =>
            {
                let creates = self.creates.entry(parent(path)).or_default();
                *creates += 1;
                let parent_creates = *creates;
                self.nodes.insert(path.clone(), *len);
                if let Some(top) = TOPS.iter().find(|top| stats(top) == *path) {
                    let below = self
                        .nodes
                        .iter()
                        .filter(|(path, _)| path::is_within(path, top));
                    let sums = below.fold((0, 0), |(count, bytes), (_, len)| {
                        (count + 1, bytes + *len as i64)
                    });
                    self.sums.insert(top.to_string(), sums);
                }
                self.count(path, 1, *len as i64);
                let data = Some(&data[..*len]);
                Change::Create {
                    path,
                    path_hash: path::hash(path),
                    data,
                    acl: None,
                    owner: 0,
                    parent_creates,
                    with_stat: true,
                }
            }
            QuotaTestChange::Delete(path)
                if self.nodes.contains_key(path)
                    && !self
                        .nodes
                        .keys()
                        .any(|other| other != path && path::is_within(other, path)) =>
            {
                let len = self.nodes.remove(path).unwrap();
                self.creates.remove(path);
                self.versions.remove(path);
                if let Some(top) = TOPS.iter().find(|top| stats(top) == *path) {
                    self.sums.remove(*top);
                }
                self.count(path, -1, -(len as i64));
                Change::Delete {
                    path,
                    path_hash: path::hash(path),
                }
            }
            QuotaTestChange::SetData(path, len) if self.nodes.contains_key(path) => {
                let old = self.nodes.insert(path.clone(), *len).unwrap();
                self.count(path, 0, *len as i64 - old as i64);
                let version = self.versions.entry(path.clone()).or_default();
                *version += 1;
                Change::SetData {
                    path,
                    path_hash: path::hash(path),
                    data: Some(&data[..*len]),
                    version: *version,
                }
            }
            _ => return,
        };
        self.zxid = self.zxid.next();
        apply(state, self.zxid, Op::Change(change));
    }

    fn assert_equals(&self, state: &TreeState) {
        for top in TOPS {
            let text = self
                .sums
                .get(top)
                .map(|(count, bytes)| format!("count={count},bytes={bytes}").into_bytes());
            assert_eq!(
                state
                    .find(&stats(top))
                    .and_then(|node| node.data().map(<[u8]>::to_vec)),
                text,
                "{top}"
            );
        }
        assert_eq!(state.digest(), Some(state.compute_digest()));
        let mut bytes = 0;
        let mut next = Some(0);
        while let Some(at) = next {
            let (nodes, beyond) = state.part(at);
            bytes += nodes
                .map(|node| (node.path().len() + node.data_bytes()) as u64)
                .sum::<u64>();
            next = beyond;
        }
        assert_eq!(state.data_bytes(), bytes);
    }
}

fn apply(state: &mut TreeState, zxid: Zxid, op: Op<'_>) {
    let mut builder = BatchBuilder::default();
    builder
        .push(&Txn {
            zxid,
            time_ms: 0,
            session: 1,
            origin: Origin::default(),
            op,
        })
        .unwrap();
    let batch = builder.close(
        9,
        Zxid::ZERO,
        7,
        AlignedBuf::with_capacity(BATCH_BYTES_POOLED),
    );
    let mut applied = ApplyOutput::default();
    for txn in batch.txns() {
        state.apply(
            txn,
            &mut applied,
            ApplyOptions {
                results: true,
                paths: true,
            },
        )
    }
    // Updating a stats node produces no watch notification.
    assert!(applied.changes.len() <= 1);
}

fn path_of(pick: usize) -> String {
    let node = ["/a", "/a/b", "/a/b/x", "/a/y", "/c", "/c/z", "/d"];
    let home = [
        "/zookeeper/quota/a",
        "/zookeeper/quota/a/b",
        "/zookeeper/quota/c",
    ];
    match pick % 16 {
        n @ 0..=6 => node[n].into(),
        n @ 7..=9 => home[n - 7].into(),
        n @ 10..=12 => limits(TOPS[n - 10]),
        n => stats(TOPS[n - 13]),
    }
}

fn random_change() -> impl Strategy<Value = QuotaTestChange> {
    prop_oneof![
        5 => (0..16usize, 0..100usize).prop_map(|(pick, len)| QuotaTestChange::Create(path_of(pick), len)),
        1 => (0..16usize).prop_map(|pick| QuotaTestChange::Delete(path_of(pick))),
        2 => (0..7usize, 0..100usize).prop_map(|(pick, len)| QuotaTestChange::SetData(path_of(pick), len)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn sums_agree_with_a_naive_count_across_a_snapshot(
        before in prop::collection::vec(random_change(), 1..120),
        meanwhile in prop::collection::vec(random_change(), 0..60),
        budget in 1..6usize,
    ) {
        let mut naive = QuotaModel::new();
        let mut state = TreeState::new(true);
        for intent in &before {
            naive.apply_change(intent, &mut state);
            naive.assert_equals(&state);
        }
        let mut cut = naive.clone();
        let digest = state.digest();
        let mut loader = SnapshotLoader::new(true);
        let mut walk = SnapshotEncoder::new(state.publish());
        let mut rest = meanwhile.iter();
        let mut more = true;
        while more {
            let mut chunk = Vec::new();
            more = walk.write(budget * 256, &mut chunk);
            loader.push(&chunk);
            for intent in rest.by_ref().take(3) {
                naive.apply_change(intent, &mut state);
            }
        }
        let mut loaded = loader.finish().unwrap();
        prop_assert_eq!(loaded.digest(), digest);
        cut.assert_equals(&loaded);
        for intent in rest {
            naive.apply_change(intent, &mut state);
        }
        for intent in &meanwhile {
            cut.apply_change(intent, &mut loaded);
        }
        cut.assert_equals(&loaded);
        naive.assert_equals(&state);
        prop_assert_eq!(loaded.digest(), state.digest());
    }
}

#[test]
fn texts_are_read_as_zookeeper_writes_them() {
    let track = |count, bytes, count_hard, bytes_hard| {
        Some(QuotaValues {
            count,
            bytes,
            count_hard,
            bytes_hard,
        })
    };
    for (text, read) in [
        ("count=5,bytes=100", track(5, 100, -1, -1)),
        (
            "count=5,bytes=100=;byteHardLimit=7;countHardLimit=8",
            track(5, 100, 8, 7),
        ),
        ("count=-1,bytes=-1,countHardLimit=3", track(-1, -1, 3, -1)),
        ("count=,bytes=1", track(-1, 1, -1, -1)),
        ("", track(-1, -1, -1, -1)),
        ("count=many", None),
        ("xyz", track(-1, -1, -1, -1)),
    ] {
        assert_eq!(QuotaValues::parse(text.as_bytes()), read, "{text}");
    }
    assert_eq!(QuotaValues::parse(b"\xff"), None);
    assert_eq!(QuotaValues::parse(&b"count=1,".repeat(33)), None);
}

#[test]
fn only_the_innermost_quota_counts() {
    let mut naive = QuotaModel::new();
    let mut state = TreeState::new(true);
    for path in [
        "/a",
        "/a/b",
        "/ab",
        "/zookeeper/quota/a",
        "/zookeeper/quota/a/b",
        "/zookeeper/quota/zookeeper_limits",
    ] {
        naive.apply_change(&QuotaTestChange::Create(path.into(), 1), &mut state);
    }
    assert!(!state.has_quotas() && state.quota("/a").is_none());
    for top in ["/a", "/a/b"] {
        naive.apply_change(&QuotaTestChange::Create(stats(top), 0), &mut state);
        naive.apply_change(&QuotaTestChange::Create(limits(top), 0), &mut state);
    }
    naive.apply_change(&QuotaTestChange::Create("/a/b/x".into(), 9), &mut state);
    let used = |path| {
        state
            .quota(path)
            .map(|quota| (quota.top, quota.used.count, quota.used.bytes))
    };
    assert_eq!(
        (used("/a"), used("/a/y")),
        (Some(("/a", 2, 2)), Some(("/a", 2, 2)))
    );
    assert_eq!(
        (used("/a/b"), used("/a/b/x/y")),
        (Some(("/a/b", 2, 10)), Some(("/a/b", 2, 10)))
    );
    assert_eq!((used("/"), used("/ab"), used("")), (None, None, None));
}

#[test]
fn a_write_of_the_same_size_still_replaces_an_unusual_text() {
    let mut naive = QuotaModel::new();
    let mut state = TreeState::new(true);
    for path in ["/a", "/zookeeper/quota/a", &stats("/a"), &limits("/a")] {
        naive.apply_change(&QuotaTestChange::Create(path.into(), 0), &mut state);
    }
    let set = |state: &mut TreeState, path: &str, data: &str| {
        let change = Change::SetData {
            path,
            path_hash: path::hash(path),
            data: Some(data.as_bytes()),
            version: state.find(path).unwrap().version() + 1,
        };
        apply(state, state.applied().next(), Op::Change(change));
    };
    for (written, expected) in [
        ("count=1,bytes=2", "count=1,bytes=2"),
        ("count=01,bytes=-0", "count=1,bytes=0"),
        ("count=1,bytes=2=;byteHardLimit=3", "count=1,bytes=2"),
        ("", "count=-1,bytes=-1"),
        ("count=many", "count=many"),
    ] {
        set(&mut state, &stats("/a"), written);
        set(&mut state, "/a", "");
        let stored = state.find(&stats("/a")).unwrap().data();
        assert_eq!(stored, Some(expected.as_bytes()));
    }
}

#[test]
fn the_search_finds_what_comparing_every_root_finds() {
    let tops = ["/a", "/a/é", "/a/é/b/c", "/ab", "/long-name"];
    let paths = [
        "/",
        "/a",
        "/a/",
        "/aé",
        "/a/é",
        "/a/éé",
        "/a/è",
        "/a/é/b",
        "/a/é/b/c",
        "/a/é/b/cé",
        "/a/é/b/c/d",
        "/ab/c",
        "/abc",
        "/long-name/x",
        "/long-names",
    ];
    for subset in 0..1 << tops.len() {
        let chosen = || {
            (0..tops.len())
                .filter(|at| subset >> at & 1 == 1)
                .map(|at| tops[at])
        };
        let mut quotas = super::Quotas::new(subset);
        for top in chosen() {
            quotas.node_created(&limits(top));
        }
        for path in paths {
            let covering = chosen().filter(|top| path::is_within(path, top));
            assert_eq!(
                quotas.covering(path).map(|root| &*root.top),
                covering.max_by_key(|top| top.len()),
                "{path}"
            );
        }
    }
}
