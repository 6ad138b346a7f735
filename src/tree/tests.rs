//! Tests of stored paths and deferred totals over many versions.

use super::block::is_path;
use super::model::{OwnedChange, OwnedOp, batch_of};
use super::snapshot::{SnapshotEncoder, SnapshotLoader};
use super::{NodeRef, TreeState, TreeView, path};
use falconer_wire::jute;
use falconer_wire::random::SimRng;
use falconer_wire::zxid::Zxid;

fn apply(state: &mut TreeState, change: OwnedChange) {
    let batch = batch_of(
        state.applied().max(Zxid::begin(1)).next(),
        &OwnedOp::One(change),
    );
    state.replay(&batch);
    assert_eq!(state.skipped_changes(), 0);
}

/// Creates the node and any missing ancestors.
fn create(state: &mut TreeState, path: &str) {
    if state.find(path).is_none() {
        let parent = path::parent(path).unwrap();
        create(state, parent);
        let parent_creates = state.find(parent).unwrap().creates() + 1;
        apply(
            state,
            OwnedChange::Create {
                path: path.into(),
                data: Some(vec![1; 3]),
                acl: 0,
                owner: 0,
                parent_creates,
            },
        );
    }
}

/// Checks the totals and the encoded list of each node against a walk. Returns the totals including
/// the node.
fn walk(node: NodeRef<'_>) -> [usize; 3] {
    let mut names = Vec::new();
    let mut encoded = Vec::new();
    let mut sums = [0, 0, node.data_bytes()];
    for child in node.child_nodes() {
        jute::write_string(&mut names, child.name());
        for (sum, part) in sums.iter_mut().zip(walk(child)) {
            *sum += part;
        }
    }
    node.encode_children(&mut encoded, usize::MAX);
    assert_eq!(encoded, names);
    assert_eq!(
        [
            node.descendants() as usize,
            node.weight_below(),
            node.subtree_bytes() as usize
        ],
        sums,
        "{}",
        node.path()
    );
    [
        sums[0] + 1,
        sums[1] + path::weight(&node.path()) as usize,
        sums[2],
    ]
}

#[test]
fn every_view_has_exact_totals_however_late_it_is_read() {
    let mut rng = SimRng::new(1);
    let mut state = TreeState::new(true);
    let mut views = Vec::new();
    for step in 0..6000 {
        let parent = format!("/a/{}/c/{}", rng.below(3), rng.below(3));
        let path = format!(
            "{parent}/{}{}",
            "n".repeat(*rng.pick(&[0, 0, 0, 7, 15, 23, 300])),
            rng.below(20)
        );
        match (state.find(&path).is_some(), rng.below(400)) {
            (false, _) => create(&mut state, &path),
            (true, 0) => apply(
                &mut state,
                OwnedChange::DeleteTree {
                    path: path::parent(&parent).unwrap().into(),
                },
            ),
            (true, size @ 1..200) => apply(
                &mut state,
                OwnedChange::SetData {
                    path,
                    data: Some(vec![0; size]),
                    version: step,
                },
            ),
            (true, _) => apply(&mut state, OwnedChange::Delete { path }),
        }
        if step % 3 == 0 {
            let view = state.publish();
            if step % 83 == 0 {
                views.push(view);
            }
        }
    }
    for view in views {
        assert_eq!(
            (walk(view.find("/").unwrap())[0], view.scrub()),
            (view.node_count(), Ok(()))
        );
    }
}

#[test]
fn a_reused_number_inherits_neither_totals_nor_children() {
    let mut state = TreeState::new(true);
    create(&mut state, "/a/b/c/d");
    for path in ["/a/b/c/d", "/a/b/c", "/a/b"] {
        apply(&mut state, OwnedChange::Delete { path: path.into() });
    }
    state.write_totals();
    for path in ["/x/y/z", "/a/b/c/d"] {
        create(&mut state, path);
    }
    assert_eq!(
        (walk(state.find("/").unwrap())[0], state.scrub()),
        (11, Ok(()))
    );
}

#[test]
fn only_a_busy_parent_stores_its_path() {
    let mut state = TreeState::new(true);
    for number in 0..40 {
        create(&mut state, &format!("/a/b/c/{number}"));
    }
    let mut records = Vec::new();
    let mut loader = SnapshotLoader::new(true);
    let mut encoder = SnapshotEncoder::new(state.publish());
    while encoder.write(1 << 20, &mut records) {}
    loader.push(&records);
    for view in [&*state, &*loader.finish().unwrap()] as [&TreeView; 2] {
        let nodes = ["/a/b", "/a/b/c", "/a/b/c/7"].map(|path| view.find(path).unwrap());
        assert_eq!(
            nodes.map(|node| (node.name(), is_path(node.node().label()))),
            [("b", false), ("c", true), ("7", false)]
        );
        assert_eq!((nodes[1].data(), view.scrub()), (Some(&[1; 3][..]), Ok(())));
    }
}
