//! Benchmarks of the tree, write validation and watches. All use the same tree of 10,000 nodes in
//! ten directories.

use crate::Work;
use falconer_core::acl::identities::Identities;
use falconer_core::conn_id::ConnId;
use falconer_core::prepare::{PlannedChange, Preparer, Requester};
use falconer_core::watch::{WatchKind, WatchSearch, Watches};
use falconer_tree::snapshot::SnapshotEncoder;
use falconer_tree::{ApplyOptions, ApplyOutput, TreeState, path};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::BatchBuilder;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::record::event;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};
use falconer_wire::txn::{Change, Op, Origin, Txn};
use falconer_wire::zxid::Zxid;

const NODES: usize = 10_000;
const DIRECTORIES: usize = 10;
const DATA: [u8; 100] = [7; 100];
const SESSION: i64 = 0x77;

fn node(i: usize) -> String {
    format!("/tenant-{}/node-{i:010}", i % DIRECTORIES)
}

/// Returns the paths of 100 nodes spread over the tree.
fn hundred() -> Vec<String> {
    (0..100).map(|i| node(i * 97 % NODES)).collect()
}

/// A populated tree. Collects changes into batches and applies them, as the pipeline does.
struct TreeFixture {
    state: TreeState,
    builder: BatchBuilder,
    spare: Option<AlignedBuf>,
    zxid: Zxid,
}

impl TreeFixture {
    fn new() -> TreeFixture {
        let spare = Some(AlignedBuf::with_capacity(BATCH_BYTES_POOLED));
        let mut grown = TreeFixture {
            state: TreeState::new(false),
            builder: BatchBuilder::default(),
            spare,
            zxid: Zxid::begin(1),
        };
        for directory in 0..DIRECTORIES {
            grown.create(&format!("/tenant-{directory}"), directory as u32 + 1);
        }
        for i in 0..NODES {
            grown.create(&node(i), (i / DIRECTORIES) as u32 + 1);
        }
        grown.apply();
        grown
    }

    fn push(&mut self, change: Change<'_>) {
        self.push_op(Op::Change(change));
    }

    fn push_op(&mut self, op: Op<'_>) {
        let txn = Txn {
            zxid: self.zxid.next(),
            time_ms: 1,
            session: SESSION,
            origin: Origin::default(),
            op,
        };
        if self.builder.count() == 512 || self.builder.push(&txn).is_err() {
            self.apply();
            self.builder
                .push(&txn)
                .expect("the transaction fits an empty batch");
        }
        self.zxid = self.zxid.next();
    }

    fn create(&mut self, path: &str, parent_creates: u32) {
        let path_hash = path::hash(path);
        self.push(Change::Create {
            path,
            path_hash,
            data: Some(&DATA),
            acl: None,
            owner: 0,
            parent_creates,
            with_stat: false,
        });
    }

    fn apply(&mut self) {
        if self.builder.is_empty() {
            return;
        }
        let batch = self.builder.close(
            1,
            Zxid::ZERO,
            0,
            self.spare.take().expect("the buffer was returned"),
        );
        let mut applied = ApplyOutput::default();
        for txn in batch.txns() {
            self.state.apply(
                txn,
                &mut applied,
                ApplyOptions {
                    results: true,
                    paths: true,
                },
            );
        }
        drop(applied);
        self.spare = Some(batch.into_buffer());
    }
}

pub(crate) fn read() -> Work {
    let grown = TreeFixture::new();
    let paths = hundred();
    Box::new(move || {
        let found = paths
            .iter()
            .map(|path| grown.state.find(path).expect("the node exists"));
        found
            .map(|node| node.stat().version as usize + node.data().map_or(0, <[u8]>::len))
            .sum()
    })
}

pub(crate) fn apply_sets() -> Work {
    let mut grown = TreeFixture::new();
    let paths = hundred();
    Box::new(move || {
        for path in &paths {
            grown.push(Change::SetData {
                path,
                path_hash: path::hash(path),
                data: Some(&DATA),
                version: 1,
            });
        }
        grown.apply();
        grown.state.applied().0 as usize
    })
}

pub(crate) fn apply_creates_and_deletes() -> Work {
    let mut grown = TreeFixture::new();
    let paths: Vec<String> = (0..50)
        .map(|i| format!("/tenant-{}/more-{i}", i % DIRECTORIES))
        .collect();
    let mut creates = (NODES / DIRECTORIES) as u32;
    Box::new(move || {
        // Five creates per directory, round-robin.
        for (nth, path) in paths.iter().enumerate() {
            grown.create(path, creates + (nth / DIRECTORIES) as u32 + 1);
        }
        creates += (paths.len() / DIRECTORIES) as u32;
        for path in &paths {
            grown.push(Change::Delete {
                path,
                path_hash: path::hash(path),
            })
        }
        grown.apply();
        grown.state.node_count()
    })
}

/// Applies one multi that creates 500 nodes and deletes them again.
pub(crate) fn apply_multi() -> Work {
    let mut grown = TreeFixture::new();
    let paths: Vec<String> = (0..500).map(|i| format!("/tenant-0/more-{i}")).collect();
    let mut parent_creates = (NODES / DIRECTORIES) as u32;
    Box::new(move || {
        let creates = paths.iter().map(|path| {
            parent_creates += 1;
            Change::Create {
                path,
                path_hash: path::hash(path),
                data: None,
                acl: None,
                owner: 0,
                parent_creates,
                with_stat: false,
            }
        });
        let deletes = paths.iter().map(|path| Change::Delete {
            path,
            path_hash: path::hash(path),
        });
        grown.push_op(Op::Multi(creates.chain(deletes).collect()));
        grown.apply();
        assert_eq!(grown.state.skipped_changes(), 0);
        grown.state.node_count()
    })
}

/// Validates 100 `requests`, without applying them.
fn plan(requests: impl Fn(usize) -> Request<'static> + 'static) -> Work {
    let grown = TreeFixture::new();
    let mut prepare = Preparer::default();
    let anonymous = Identities::default();
    Box::new(move || {
        let mut bytes = 0;
        for i in 0..100 {
            let requester = Requester::new(SESSION, &anonymous, 1, false);
            let mut plan = falconer_tree::PathPlan::NONE;
            bytes += match prepare
                .change(&requester.context(&grown.state), &requests(i), &mut plan)
                .unwrap_or_else(|code| panic!("error {code}"))
            {
                PlannedChange::Create { path, .. } | PlannedChange::SetData { path, .. } => {
                    path.len()
                }
                _ => unreachable!("creates and sets only"),
            };
        }
        bytes
    })
}

pub(crate) fn prepare_sets() -> Work {
    let paths = hundred();
    plan(move |i| Request::SetData {
        path: paths[i].clone().into(),
        data: Some(&DATA),
        version: -1,
    })
}

pub(crate) fn prepare_creates() -> Work {
    plan(|_| {
        Request::Create(CreateRequest {
            path: "/tenant-3/more-".into(),
            data: Some(&DATA),
            acl: OPEN_ACL,
            mode: CreateMode::PersistentSequential,
        })
    })
}

/// Registers 1,000 watches on one node and fires them.
pub(crate) fn watch_fan_out() -> Work {
    let mut watches = Watches::new([0; 16]);
    let mut fired = Vec::new();
    let path = node(5);
    Box::new(move || {
        for conn in 0..1000 {
            watches.add(&path, ConnId::new(conn, 1), WatchKind::Data);
        }
        fired.clear();
        let audience = watches.audience(event::NODE_DATA_CHANGED, &path, WatchSearch::Complete);
        watches.fire(&audience, &mut fired);
        fired.len()
    })
}

/// Writes one snapshot chunk of about 500 nodes. Starts a new snapshot when the last one is
/// complete.
pub(crate) fn snapshot_piece() -> Work {
    let mut grown = TreeFixture::new();
    let mut chunk = Vec::new();
    let mut walk = SnapshotEncoder::new(grown.state.publish());
    Box::new(move || {
        chunk.clear();
        if !walk.write(125_000, &mut chunk) {
            walk = SnapshotEncoder::new(grown.state.publish());
        }
        chunk.len()
    })
}
