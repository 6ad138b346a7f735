//! Tests of child logs in whole trees.

use super::log::NAME_BYTES_MAX;
use super::writer::{LOGS_MIN, NODES_PER_LOG};
use crate::model::{OwnedChange, OwnedOp, batch_of};
use crate::{TreeState, TreeView, path};
use falconer_wire::jute;
use falconer_wire::random::SimRng;
use falconer_wire::record::Stat;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeSet;

fn apply(state: &mut TreeState, change: OwnedChange) {
    let zxid = state.applied().max(Zxid::begin(1)).next();
    state.replay(&batch_of(zxid, &OwnedOp::One(change)));
    assert_eq!(state.skipped_changes(), 0);
}

fn create(state: &mut TreeState, path: &str) {
    let parent = state.find(path::parent(path).unwrap()).unwrap();
    let change = OwnedChange::Create {
        path: path.into(),
        data: None,
        acl: 0,
        owner: 0,
        parent_creates: parent.creates() + 1,
    };
    apply(state, change);
}

fn has_log(view: &TreeView, path: &str) -> bool {
    let number = view.find(path).unwrap().number().unwrap();
    view.record(number).children.log().is_some()
}

fn assert_children(view: &TreeView, stat: Stat, names: &BTreeSet<String>) {
    let parent = view.find("/p").unwrap();
    assert_eq!(parent.stat(), stat);
    assert!(parent.children().eq(names));
    assert!(
        parent
            .children_after("n")
            .eq(names.iter().filter(|name| name.as_str() > "n"))
    );

    let mut expected = Vec::new();
    for name in names {
        jute::write_string(&mut expected, name);
    }
    let mut encoded = Vec::new();
    parent.encode_children(&mut encoded, usize::MAX);
    assert_eq!(encoded, expected);
}

#[test]
fn a_view_ignores_the_later_entries_of_a_log() {
    let mut rng = SimRng::new(1);
    let mut state = TreeState::new(true);
    create(&mut state, "/p");
    let mut names = BTreeSet::new();
    let mut views = Vec::new();

    for _ in 0..1500 {
        let len = *rng.pick(&[0, 0, 0, 0, 4, 13, 40, NAME_BYTES_MAX - 2, 300]);
        let name = format!("{}{}", "n".repeat(len), rng.below(20));
        let path = format!("/p/{name}");
        if names.remove(&name) {
            apply(&mut state, OwnedChange::Delete { path });
        } else {
            create(&mut state, &path);
            names.insert(name);
        }

        let stat = state.find("/p").unwrap().stat();
        assert_eq!(stat.num_children as usize, names.len());
        assert_eq!(Zxid(stat.pzxid as u64), state.applied());
        views.push((state.publish(), stat, names.clone()));
    }

    let logged = views.iter().filter(|(view, ..)| has_log(view, "/p"));
    assert!((300..1400).contains(&logged.count()));
    for (view, stat, names) in &views {
        assert_children(view, *stat, names);
    }
}

#[test]
fn versions_share_a_log_until_it_is_full() {
    let mut state = TreeState::new(true);
    create(&mut state, "/p");
    for number in 0..10 {
        create(&mut state, &format!("/p/{number}"));
    }
    let number = state.find("/p").unwrap().number().unwrap();
    let held = state.publish();
    let log = held.record(number).children.object;

    for number in 10..20 {
        create(&mut state, &format!("/p/{number}"));
        state.publish();
    }

    assert!(has_log(&state, "/p"));
    assert_eq!(state.record(number).children.object, log);
    assert_eq!(held.find("/p").unwrap().children().count(), 10);
}

#[test]
fn idle_parents_pass_their_logs_to_busy_ones() {
    let mut state = TreeState::new(true);
    let parents: Vec<String> = (0..50).map(|number| format!("/{number}")).collect();
    for parent in &parents {
        create(&mut state, parent);
        for number in 0..5 {
            create(&mut state, &format!("{parent}/{number}"));
        }
        for _ in 0..40 {
            let path = format!("{parent}/lock");
            create(&mut state, &path);
            apply(&mut state, OwnedChange::Delete { path });
        }
        assert!(has_log(&state, parent), "{parent}");
    }

    let logged = parents.iter().filter(|parent| has_log(&state, parent));
    assert!(logged.count() <= LOGS_MIN + state.node_count() / NODES_PER_LOG);
    assert_eq!(state.scrub(), Ok(()));
}
