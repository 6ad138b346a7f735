//! Tests that an inconsistent multi leaves no trace, and neither do writes that are reverted.

use crate::model::{OwnedChange, OwnedOp, batch_of};
use crate::owner::NodeOwner;
use crate::{ApplyOptions, ApplyOutput, NodeRef, OpResult, TreeState, TreeView, path};
use falconer_wire::code::Code;
use falconer_wire::random::SimRng;
use falconer_wire::zxid::Zxid;
use std::fmt::Write;

const SESSION: i64 = 7;
const STATS: &str = "/zookeeper/quota/a/zookeeper_stats";
const PATHS: [&str; 16] = [
    "/a",
    "/a",
    "/a/b",
    "/a/b",
    "/a/b/c",
    "/a/b/d",
    "/a/c",
    "/a/d",
    "/a/e",
    "/a/f",
    "/a-",
    "/a/",
    "/zookeeper/quota",
    "/zookeeper/quota/a",
    "/zookeeper/quota/a/zookeeper_limits",
    STATS,
];

/// Applies `op` and returns whether it was skipped.
fn apply(state: &mut TreeState, op: &OwnedOp) -> bool {
    let batch = batch_of(state.applied().max(Zxid::begin(1)).next(), op);
    let mut applied = ApplyOutput::default();
    let everything = ApplyOptions {
        results: true,
        paths: true,
    };
    for txn in batch.txns() {
        state.apply(txn, &mut applied, everything);
    }

    if applied.has_skipped {
        assert_eq!(
            applied.results,
            [OpResult::Error(Code::RUNTIME_INCONSISTENCY)]
        );
        assert_eq!(applied.changes, []);
    }
    applied.has_skipped
}

fn create(path: &str, parent_creates: u32) -> OwnedChange {
    OwnedChange::Create {
        path: path.into(),
        data: None,
        acl: 0,
        owner: 0,
        parent_creates,
    }
}

fn random_change(state: &TreeState, rng: &mut SimRng) -> OwnedChange {
    let path = rng.pick(&PATHS).to_string();
    let parent = path::parent(&path).and_then(|parent| state.find(parent));
    let creates = parent.map_or(0, |parent| parent.creates());
    let container = NodeOwner::Container.raw();
    let ttl = NodeOwner::Ttl(5).raw();
    let owner = *rng.pick(&[0, 0, 0, 0, 0, container, ttl, SESSION, SESSION + 1]);
    // A client may write a quota's usage in another form than the server's.
    let data = Some(b"count=1,bytes=+2".repeat(*rng.pick(&[0, 1, 1, 300])));
    let acl = rng.below(8);

    match rng.below(14) {
        0..8 => OwnedChange::Create {
            path,
            data,
            acl,
            owner,
            parent_creates: creates + if rng.chance(95) { 1 } else { 2 },
        },
        8 | 9 => OwnedChange::Delete { path },
        10 => OwnedChange::DeleteTree { path },
        11 | 12 => OwnedChange::SetData {
            path,
            data,
            version: rng.below(9) as i32,
        },
        _ => OwnedChange::SetAcl {
            path,
            acl,
            aversion: 1,
        },
    }
}

fn describe_subtree(view: &TreeView, node: NodeRef<'_>, out: &mut String) {
    let path = node.path();
    let totals = (node.descendants(), node.weight_below(), node.bytes_below());
    let acl = view.acl(node.acl_id());
    let fields = (
        node.stat(),
        node.owner(),
        node.data(),
        acl,
        view.quota(&path),
    );
    writeln!(out, "{path} {totals:?} {fields:?}").unwrap();

    for child in node.child_nodes() {
        describe_subtree(view, child, out);
    }
}

/// Returns everything that a client or a peer can observe.
fn describe(view: &TreeView) -> String {
    let sessions: Vec<_> = view
        .sessions()
        .map(|(id, session)| (id, session.owner, session.ephemeral_weight()))
        .collect();
    let sums = (
        view.node_count(),
        view.data_bytes(),
        view.ephemeral_count(),
        sessions,
    );
    let mut out = format!(
        "{:?} {sums:?} {:?}\n",
        view.digest(),
        view.ephemerals(SESSION)
    );
    describe_subtree(view, view.find("/").unwrap(), &mut out);
    out
}

fn reaped(state: &TreeState) -> [Vec<String>; 3] {
    [
        state.idle_containers().map(|node| node.path()).collect(),
        state
            .unused_containers(i64::MAX)
            .map(|node| node.path())
            .collect(),
        state
            .expired_ttl(i64::MAX)
            .map(|node| node.path())
            .collect(),
    ]
}

/// The oracle is a second tree that applies the same changes one at a time.
#[test]
fn a_multi_is_undone_exactly_if_one_of_its_changes_is_inconsistent() {
    let mut rng = SimRng::new(1);
    let mut state = TreeState::new(true);
    let mut oracle = TreeState::new(true);
    for tree in [&mut state, &mut oracle] {
        assert!(!apply(tree, &OwnedOp::CreateSession(SESSION)));
        tree.start_counting_sets();
    }

    for round in 0..300 {
        // In odd rounds, the multi replaces blocks that no version has published.
        let held = (round % 2 == 0).then(|| state.publish());
        let before = describe(&state);
        let reaped_before = reaped(&state);

        let mut changes = Vec::new();
        while changes.len() < 8 {
            let change = random_change(&oracle, &mut rng);
            let is_inconsistent = apply(&mut oracle, &OwnedOp::One(change.clone()));
            changes.push(change);
            if is_inconsistent {
                assert!(apply(&mut state, &OwnedOp::Multi(changes.clone())));
                assert_eq!(describe(&state), before, "{changes:?}");
                assert_eq!(reaped(&state), reaped_before, "{changes:?}");
                changes.pop();
            }
        }

        assert!(
            !apply(&mut state, &OwnedOp::Multi(changes.clone())),
            "{changes:?}"
        );
        assert_eq!(state.node_count(), oracle.node_count());
        assert_eq!(state.scrub(), Ok(()));
        if let Some(held) = held {
            assert_eq!(describe(&held), before);
        }
    }
    assert!(state.skipped_changes() > 1000);
}

/// Deleting the quota's own nodes shortens the text of its usage, in the subtree that is being deleted.
#[test]
fn undoing_restores_totals_that_changed_during_a_subtree_delete() {
    const QUOTA: &str = "/zookeeper/quota/zookeeper";
    let mut state = TreeState::new(true);
    assert!(!apply(&mut state, &OwnedOp::CreateSession(SESSION)));
    let names = ["a", "b", "c", "d", "zookeeper_limits", "zookeeper_stats"];
    let children = names
        .iter()
        .zip(1..)
        .map(|(name, creates)| create(&format!("{QUOTA}/{name}"), creates));
    let nodes = [create(QUOTA, 1)].into_iter().chain(children);
    assert!(!apply(&mut state, &OwnedOp::Multi(nodes.collect())));
    let before = describe(&state);

    let delete = OwnedChange::DeleteTree { path: QUOTA.into() };
    assert!(apply(
        &mut state,
        &OwnedOp::Multi(vec![delete.clone(), delete])
    ));

    assert_eq!(describe(&state), before);
}

#[test]
fn undoing_leaks_no_memory() {
    let mut state = TreeState::new(true);
    let children = (1..=100).map(|number| create(&format!("/a/{number}"), number));
    let nodes = [create("/a", 1)].into_iter().chain(children);
    assert!(!apply(&mut state, &OwnedOp::Multi(nodes.collect())));

    let closed = OwnedChange::SetAcl {
        path: "/a/1".into(),
        acl: 2,
        aversion: 1,
    };
    let multi = OwnedOp::Multi(vec![
        closed,
        create("/a/1/b", 1),
        OwnedChange::DeleteTree { path: "/a".into() },
        create("/a", 2),
        create("/a/b", 1),
        OwnedChange::Delete { path: "/a".into() },
    ]);

    let mut memory_after = |rounds| {
        for _ in 0..rounds {
            assert!(apply(&mut state, &multi));
            state.publish();
            state.publish();
        }
        state.write_totals();
        state.publish();
        state.publish();
        state.memory_bytes()
    };
    assert_eq!(memory_after(50), memory_after(200));
}

#[test]
fn each_subtree_delete_removes_the_nodes_created_earlier_in_the_multi() {
    let mut state = TreeState::new(true);
    let round = |creates| {
        let delete = OwnedChange::DeleteTree { path: "/a".into() };
        [create("/a", creates), create("/a/b", 1), delete]
    };

    assert!(!apply(
        &mut state,
        &OwnedOp::Multi((1..4).flat_map(round).collect())
    ));

    assert!(state.find("/a").is_none());
}

#[test]
fn a_multi_finds_the_stats_node_that_its_earlier_change_has_moved() {
    let mut state = TreeState::new(true);
    let quota = vec![
        create("/a", 1),
        create("/zookeeper/quota/a", 1),
        create("/zookeeper/quota/a/zookeeper_limits", 1),
        create(STATS, 2),
    ];
    assert!(!apply(&mut state, &OwnedOp::Multi(quota)));

    let delete = OwnedChange::Delete { path: STATS.into() };
    assert!(!apply(
        &mut state,
        &OwnedOp::Multi(vec![create("/a/b", 1), delete])
    ));

    assert!(state.find(STATS).is_none());
    assert_eq!(state.scrub(), Ok(()));
}

fn random_op(state: &TreeState, rng: &mut SimRng) -> OwnedOp {
    let session = SESSION + rng.below(2) as i64;
    match rng.below(20) {
        0 | 1 => OwnedOp::CreateSession(session),
        2 => OwnedOp::Attach(session),
        3 => OwnedOp::Close(session),
        _ => OwnedOp::One(random_change(state, rng)),
    }
}

/// The oracle is a second tree that never sees the reverted writes. Later writes must have the same
/// effects on both, which checks what no view shows: the reap index, the ACL counts and the numbers.
#[test]
fn reverted_writes_leave_no_trace() {
    let mut rng = SimRng::new(2);
    let mut state = TreeState::new(true);
    let mut oracle = TreeState::new(true);
    let sorted_reaped = |tree: &TreeState| {
        reaped(tree).map(|mut paths| {
            paths.sort();
            paths
        })
    };

    for round in 0..1500 {
        if round == 300 {
            state.start_counting_sets();
            oracle.start_counting_sets();
        }
        let committed = state.publish();
        let before = describe(&committed);

        for _ in 0..rng.below(30) {
            let op = random_op(&state, &mut rng);
            apply(&mut state, &op);
            if rng.chance(2) {
                state.start_counting_sets();
            }
            if rng.chance(20) {
                state.publish();
            }
        }
        state.revert_to(&committed);

        assert_eq!(describe(&committed), before, "the view is unchanged");
        assert_eq!(describe(&state), describe(&oracle), "round {round}");
        assert_eq!(sorted_reaped(&state), sorted_reaped(&oracle));
        assert_eq!(state.applied(), oracle.applied());
        assert_eq!(state.publish().scrub(), Ok(()));

        for _ in 0..rng.below(6) {
            let op = random_op(&oracle, &mut rng);
            assert_eq!(apply(&mut state, &op), apply(&mut oracle, &op));
        }
    }
}
