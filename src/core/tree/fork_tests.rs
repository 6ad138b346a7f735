//! Compares batches that are applied in forks with a tree that applies each transaction in order.

use super::model::{OwnedChange, OwnedOp, batch_of, push_txn};
use super::owner::NodeOwner;
use super::*;
use crate::handoff::committed::{BatchApplier, CommittedBatch, ParallelApply};
use crate::parallel::Workers;
use crate::testing::random::SimRng;
use crate::testing::workers::InlineWorkers;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::BatchBuilder;
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::txn::Origin;
use std::collections::{BTreeSet, VecDeque};

struct ThreadWorkers;

#[cfg(test)]
impl Workers for ThreadWorkers {
    fn count(&self) -> usize {
        4
    }

    fn task_changes_min(&self) -> usize {
        1
    }

    fn run(&self, count: usize, task: &(dyn Fn(usize) + Sync)) {
        std::thread::scope(|scope| (0..count).for_each(|index| drop(scope.spawn(move || task(index)))));
    }
}

/// Returns a change in one of a few small subtrees. Some are inconsistent with `state`.
fn random_change(state: &TreeState, subtree: usize, rng: &mut SimRng) -> OwnedChange {
    let mut path = format!("/{subtree}");
    while state.find(&path).is_some() && rng.chance(if path::levels(&path) == 1 { 95 } else { 60 }) {
        path = format!("{path}/{}", rng.below(3).to_string().repeat(if rng.chance(2) { 300 } else { 1 }));
    }
    let data = rng.chance(90).then(|| vec![rng.roll() as u8; if rng.chance(8) { 4096 } else { rng.below(99) }]);
    let Some(node) = state.find(&path).filter(|_| rng.chance(98)) else {
        let owner = *rng.pick(&[0, 0, 0, 0, 7, NodeOwner::Container.raw(), NodeOwner::Ttl(50).raw()]);
        let parent_creates = state.find(path::parent(&path).unwrap()).unwrap().creates() + 1;
        return OwnedChange::Create { path, data, acl: rng.below(5), owner, parent_creates };
    };
    match rng.below(100) {
        0 => OwnedChange::DeleteTree { path },
        1 => OwnedChange::SetAcl { path, acl: rng.below(4), aversion: 1 },
        2..70 if node.num_children() == 0 => OwnedChange::Delete { path },
        _ => OwnedChange::SetData { path, data, version: node.version() + 1 },
    }
}

fn outcomes(committed: &CommittedBatch) -> Vec<impl PartialEq + std::fmt::Debug> {
    let steps = committed.steps().map(|(_, step)| {
        let changes = step.changes.iter().map(|change| (change.kind, committed.path(change), &change.acl, &change.parent_acl));
        (step.results, step.has_skipped, Vec::from_iter(changes), step.before.map(|view| (view.applied(), view.digest())))
    });
    steps.collect()
}

/// Returns what the digest does not cover.
fn indexes(state: &TreeState) -> impl PartialEq + std::fmt::Debug {
    let due = state.idle_containers().chain(state.unused_containers(i64::MAX)).chain(state.expired_ttl(i64::MAX));
    let tops = state.find("/").unwrap().child_nodes().flat_map(|top| top.child_nodes().chain([top, top.parent()]));
    let totals = Vec::from_iter(tops.map(|node| (node.descendants(), node.weight_below(), node.subtree_bytes())));
    let counts = (state.applied(), state.ephemeral_count(), state.data_bytes(), state.skipped_changes());
    (BTreeSet::from_iter(due.map(|node| node.path())), totals, counts, state.ephemerals(7), state.long_data.clone())
}

fn compare(seed: u64, subtrees: usize, batches: usize, workers: Box<dyn Workers>) {
    let [mut ahead, mut serial, mut forked] = [(); 3].map(|()| TreeState::with_seed(true, seed));
    let (mut rng, mut parallel, mut builder) = (SimRng::new(seed), ParallelApply::new(workers), BatchBuilder::default());
    let (mut old_views, mut has_forked, mut subtree) = (VecDeque::new(), false, 0);
    for number in 0..batches {
        for _ in 0..60 {
            subtree = if rng.chance(40) { subtree } else { rng.below(subtrees) };
            let mut change = |subtree| random_change(&ahead, subtree, &mut rng);
            let op = match ahead.applied().counter() % 499 {
                0 => OwnedOp::CreateSession(7),
                490 => OwnedOp::Close(7),
                at if at % 5 == 0 => OwnedOp::Multi(vec![change(subtree), OwnedChange::Check, change(subtree / 2)]),
                _ => OwnedOp::One(change(subtree)),
            };
            let (zxid, sequence) = (ahead.applied().max(Zxid::begin(1)).next(), if rng.chance(3) { Origin::BEHIND_READS } else { 0 });
            push_txn(&mut builder, zxid, Origin { sequence, server: rng.below(2) as u16, ..Origin::default() }, &op);
            batch_of(zxid, &op).txns().for_each(|txn| ahead.apply(txn, &mut ApplyOutput::default(), ApplyOptions::default()));
        }
        let batch = Arc::new(builder.close(9, Zxid::ZERO, 7, AlignedBuf::with_capacity(BATCH_BYTES_POOLED)));
        let applier = BatchApplier::new(&batch, 0, 0, None);
        let (expected, committed) = (applier.apply(&mut serial, None), applier.apply(&mut forked, Some(&mut parallel)));
        assert_eq!((outcomes(&committed), forked.digest()), (outcomes(&expected), serial.digest()), "seed {seed}, batch {number}");
        has_forked |= forked.forks.is_some();
        if number % 10 == 9 {
            assert_eq!(indexes(&forked), indexes(&serial), "seed {seed}, batch {number}");
            old_views.push_back(committed.view().clone());
            old_views.drain(..old_views.len() - 1).for_each(|view| assert_eq!(view.scrub(), Ok(())));
            forked.drop_spares();
        }
    }
    assert_eq!((has_forked, forked.scrub()), (true, Ok(())));
    drop(old_views);
    assert_nothing_leaks(forked, subtrees);
}

/// Deletes all nodes, which must leave only the blocks of the index and the record table.
fn assert_nothing_leaks(mut state: TreeState, subtrees: usize) {
    let (nodes, empty) = (state.node_count(), TreeState::new(true));
    for path in (0..subtrees).map(|subtree| format!("/{subtree}")) {
        let batch = batch_of(state.applied().next(), &OwnedOp::One(OwnedChange::DeleteTree { path }));
        batch.txns().for_each(|txn| state.apply(txn, &mut ApplyOutput::default(), ApplyOptions::default()));
    }
    state.drop_spares();
    for _ in 0..100 {
        state.tidy(1);
        state.publish();
    }
    assert_eq!((state.heap.garbage_bytes(), state.acls.bytes()), (0, empty.acls.bytes()));
    assert!(state.heap.used_bytes() <= empty.heap.used_bytes() + 2000 + 72 * state.root.nodes.numbers() as usize + 12 * nodes);
}

#[test]
fn forks_give_the_results_of_zxid_order() {
    (0..6).for_each(|seed| compare(seed, 8 << (seed / 2), 20, Box::new(InlineWorkers(2 + seed as usize % 3))));
}

/// The tree is large enough that forks add a level to the index.
#[test]
fn forks_on_threads_give_the_results_of_zxid_order() {
    compare(1, 300, 100, Box::new(ThreadWorkers));
}

#[test]
fn quotas_count_writes_that_could_be_divided() {
    let (mut state, mut parallel) = (TreeState::new(true), ParallelApply::new(Box::new(InlineWorkers(2))));
    let (mut zxid, mut builder, stats) = (Zxid::begin(1), BatchBuilder::default(), "/zookeeper/quota/q/zookeeper_stats");
    let setup = [("/zookeeper/quota/q", 1), ("/zookeeper/quota/q/zookeeper_limits", 1), (stats, 2), ("/q", 1), ("/q/a", 1), ("/q/b", 2)];
    for creates in [&setup[..], &[("/q/a/x", 1), ("/q/b/x", 1)]] {
        for &(path, parent_creates) in creates {
            zxid = zxid.next();
            let create = OwnedChange::Create { path: path.to_string(), data: None, acl: 0, owner: 0, parent_creates };
            push_txn(&mut builder, zxid, Origin::default(), &OwnedOp::One(create));
        }
        let batch = Arc::new(builder.close(9, Zxid::ZERO, 7, AlignedBuf::with_capacity(BATCH_BYTES_POOLED)));
        BatchApplier::new(&batch, 0, 0, None).apply(&mut state, Some(&mut parallel));
    }
    assert_eq!(state.find(stats).unwrap().data(), Some(&b"count=5,bytes=0"[..]));
}
