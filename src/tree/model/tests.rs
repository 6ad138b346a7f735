//! Property tests that compare the state, its views and its snapshots with the model.

use super::*;
use proptest::prelude::*;
use std::collections::VecDeque;

/// Applies one transaction and checks its results and notifications.
fn apply_and_compare(
    state: &mut TreeState,
    zxid: Zxid,
    op: &OwnedOp,
    results: &[OpResult],
    changes: &[ChangeNotice],
) {
    let batch = batch_of(zxid, op);
    let mut applied = ApplyOutput::default();
    for txn in batch.txns() {
        state.apply(
            txn,
            &mut applied,
            ApplyOptions {
                results: true,
                paths: true,
            },
        );
    }
    assert_eq!(applied.results, results);
    let txn = batch.txns().next().expect("the batch has one");
    let seen: Vec<ChangeNotice> = applied
        .changes
        .iter()
        .map(|c| (c.kind, c.path.in_txn(txn).to_owned()))
        .collect();
    assert_eq!(seen, changes);
    for change in &applied.changes {
        assert!(!state.acl(change.acl).is_empty() && !state.acl(change.parent_acl).is_empty());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn the_state_agrees_with_the_model(intents in prop::collection::vec(model_request(), 1..150)) {
        let mut model = TreeModel::new();
        let mut state = TreeState::new(true);
        model.assert_equals(&state);
        for (i, intent) in intents.iter().enumerate() {
            if let Some((op, results, changes)) = model.prepare(intent) {
                apply_and_compare(&mut state, model.zxid, &op, &results, &changes);
                prop_assert_eq!(state.digest(), Some(state.compute_digest()));
                if i % 10 == 0 {
                    model.assert_equals(&state);
                }
            }
        }
        model.assert_equals(&state);
    }

    #[test]
    fn a_reverted_state_agrees_with_the_model(intents in prop::collection::vec(model_request(), 1..300), every in 5..80usize) {
        let mut model = TreeModel::new();
        let mut state = TreeState::new(true);
        for intents in intents.chunks(every) {
            let committed = state.publish();
            let mut lost = model.clone();
            apply_all(&mut lost, &mut state, intents);
            state.tidy(4);
            state.revert_to(&committed);
            drop(committed);
            model.assert_equals(&state);
            prop_assert_eq!(state.digest(), Some(state.compute_digest()));

            // The same zxids now carry other writes.
            apply_all(&mut model, &mut state, &intents[intents.len() / 3..]);
            model.assert_equals(&state);
        }
    }

    #[test]
    fn a_batch_is_settled_when_it_is_published(intents in prop::collection::vec(model_request(), 1..150), batch_txns in 2..60usize) {
        let mut model = TreeModel::new();
        let mut state = TreeState::new(true);
        for intents in intents.chunks(batch_txns) {
            // Repeating a request makes runs of sequential creates.
            for intent in intents.iter().flat_map(|intent| [intent, intent]) {
                let Some((op, results, _)) = model.prepare(intent) else {
                    continue;
                };
                let batch = batch_of(model.zxid, &op);
                let mut applied = ApplyOutput::default();
                for txn in batch.txns() {
                    state.apply_unsettled(
                        txn,
                        &[],
                        &mut applied,
                        ApplyOptions {
                            results: true,
                            paths: true,
                        },
                    );
                }
                prop_assert_eq!(applied.results, results);
            }
            let view = state.publish();
            prop_assert_eq!(view.digest(), Some(view.compute_digest()));
            model.assert_equals(&state);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    /// Rule 3 of the heap. With no view held, publishing frees all that a step has retired, and a
    /// debug build panics when it reads a freed object.
    #[test]
    fn no_retired_object_is_reachable(intents in prop::collection::vec(model_request(), 1..40)) {
        let mut model = TreeModel::new();
        let mut state = TreeState::new(true);
        for intent in &intents {
            apply_all(&mut model, &mut state, std::slice::from_ref(intent));
            // The first call settles the step, which retires objects too.
            state.publish();
            state.publish();
            prop_assert_eq!(state.heap.garbage_bytes(), 0);
            model.assert_equals(&state);
            prop_assert_eq!(state.scrub(), Ok(()));
        }
    }

    /// Holds views for widely varying times, one until the end, while memory is freed and reused.
    #[test]
    fn old_views_stay_as_they_were(intents in prop::collection::vec(model_request(), 1..400), every in 1..20usize) {
        let mut model = TreeModel::new();
        let mut state = TreeState::new(true);
        let first = (model.clone(), state.publish());
        let mut held = VecDeque::new();
        for (i, intent) in intents.iter().enumerate() {
            apply_all(&mut model, &mut state, std::slice::from_ref(intent));
            if i % every == 0 {
                held.push_back((model.clone(), state.publish()));
            }
            if held.len() > 5 {
                let (then, view) = held.remove(i % 5).unwrap();
                then.assert_view_equals(&view);
                prop_assert_eq!(
                    (view.digest(), view.scrub()),
                    (Some(view.compute_digest()), Ok(()))
                );
            }
        }
        drop(state);
        for (then, view) in held.into_iter().chain([first]) {
            then.assert_view_equals(&view);
        }
    }
}

/// Writes a snapshot in chunks of `budget` * 256 bytes while applying `intents`. Returns the chunks
/// and the model at the snapshot's zxid.
fn snapshot_during_writes(
    model: &mut TreeModel,
    state: &mut TreeState,
    intents: &[ModelRequest],
    budget: usize,
) -> (Vec<Vec<u8>>, TreeModel) {
    let cut = model.clone();
    let mut chunks = Vec::new();
    let mut walk = snapshot::SnapshotEncoder::new(state.publish());
    let mut intents = intents.iter();
    loop {
        let mut chunk = Vec::new();
        let more = walk.write(budget * 256, &mut chunk);
        chunks.push(chunk);
        if !more {
            return (chunks, cut);
        }
        for intent in intents.by_ref().take(3) {
            if let Some((op, results, changes)) = model.prepare(intent) {
                apply_and_compare(state, model.zxid, &op, &results, &changes);
            }
        }
    }
}

fn load(chunks: &[Vec<u8>], with_digest: bool) -> Result<TreeState, snapshot::SnapshotLoadError> {
    let mut loader = snapshot::SnapshotLoader::new(with_digest);
    for chunk in chunks {
        loader.push(chunk);
    }
    loader.finish()
}

fn apply_all(model: &mut TreeModel, state: &mut TreeState, intents: &[ModelRequest]) {
    for intent in intents {
        if let Some((op, results, changes)) = model.prepare(intent) {
            apply_and_compare(state, model.zxid, &op, &results, &changes);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn a_snapshot_is_the_state_at_its_cut(
        before in prop::collection::vec(model_request(), 1..100),
        meanwhile in prop::collection::vec(model_request(), 0..80),
        after in prop::collection::vec(model_request(), 0..40),
        budget in 1..20usize,
    ) {
        let mut model = TreeModel::new();
        let mut state = TreeState::new(true);
        apply_all(&mut model, &mut state, &before);
        let digest = state.digest();
        let applied = state.applied();
        let (chunks, mut cut) = snapshot_during_writes(&mut model, &mut state, &meanwhile, budget);
        model.assert_equals(&state);
        let mut loaded = load(&chunks, true).unwrap();
        prop_assert_eq!((loaded.digest(), loaded.applied()), (digest, applied));
        prop_assert_eq!(loaded.compute_digest(), digest.unwrap());
        cut.assert_equals(&loaded);
        // The loaded state must continue exactly like one that was never reloaded, including its
        // ACL ids.
        let mut replica = TreeState::new(true);
        let mut replica_model = TreeModel::new();
        apply_all(&mut replica_model, &mut replica, &before);
        apply_all(&mut replica_model, &mut replica, &after);
        apply_all(&mut cut, &mut loaded, &after);
        cut.assert_equals(&loaded);
        prop_assert_eq!(loaded.digest(), replica.digest());
        for path in cut.nodes.keys() {
            prop_assert_eq!(
                loaded.find(path).unwrap().acl_id(),
                replica.find(path).unwrap().acl_id()
            );
        }
    }

    #[test]
    fn damaged_snapshots_are_refused_without_a_panic(
        before in prop::collection::vec(model_request(), 1..60),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        cut in any::<prop::sample::Index>(),
    ) {
        let mut model = TreeModel::new();
        let mut state = TreeState::new(true);
        apply_all(&mut model, &mut state, &before);
        let (chunks, _) = snapshot_during_writes(&mut model, &mut state, &[], 1000);
        let whole = chunks.concat();
        prop_assert!(load(&[whole[..cut.index(whole.len())].to_vec()], true).is_err());
        let mut bytes = whole.clone();
        for (at, byte) in damage {
            bytes[at.index(whole.len() - 17)] = byte; // not the digest itself
        }
        let loaded = load(&[bytes.clone()], true);
        prop_assert!(
            bytes == whole || loaded.is_err() || loaded.is_ok_and(|l| l.digest() == state.digest())
        );
    }
}
