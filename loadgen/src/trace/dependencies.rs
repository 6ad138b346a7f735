//! Finds the earlier requests that a request must wait for, so that a concurrent replay has the
//! results of the recorded order.
//!
//! Each path has two resources: the node, and its set of children. Reads commute with reads, and
//! changes to different children commute. Resources share the slots of a fixed table; a collision
//! only adds an order that the recording had anyway.

use super::{Form, OpKind, TraceOp, slot_of, split_path};
use std::collections::{BTreeMap, HashMap};

const SLOTS: usize = 1 << 15;

/// Lanes, each with a number of its requests.
type Progress = BTreeMap<u32, u64>;

#[derive(Clone, Copy, Hash)]
enum Resource<'a> {
    Node(&'a str),
    Children(&'a str),
    /// The ephemeral nodes of a lane. Its session must not close before another has deleted one of
    /// them.
    Ephemerals(u32),
}

#[derive(Clone, Copy, PartialEq, Default)]
enum Access {
    #[default]
    Read,
    ChangeChild,
    Write,
}

#[derive(Clone, Default)]
struct Slot {
    access: Access,
    /// The latest requests, which commute with each other, and those that they wait for.
    latest: Progress,
    before: Progress,
    /// The latest sequential create. Even its own lane must wait for it, to learn the name.
    named_by: Option<(u32, u64)>,
}

pub(super) struct Dependencies {
    slots: Vec<Slot>,
    /// By pair of lanes, the requests of the second that the first has already waited for.
    awaited: HashMap<(u32, u32), u64>,
    /// The lane of each ephemeral node.
    owners: HashMap<String, u32>,
}

impl Dependencies {
    pub(super) fn new() -> Dependencies {
        Dependencies {
            slots: vec![Slot::default(); SLOTS],
            awaited: HashMap::new(),
            owners: HashMap::new(),
        }
    }

    /// Adds request `number` of a lane, counted from 1, and returns what it must wait for.
    pub(super) fn add(
        &mut self,
        lane: u32,
        number: u64,
        form: Form,
        ops: &[TraceOp],
    ) -> Vec<(u32, u64)> {
        let is_applied = ops.iter().all(TraceOp::is_ok);
        let mut after = Progress::new();
        // Each access, and whether it assigns a sequential name.
        let mut all = Vec::from_iter((form == Form::Close).then_some((
            Resource::Ephemerals(lane),
            Access::Read,
            false,
        )));
        for op in ops {
            let is_named = |access| op.sequential && is_applied && access != Access::ChangeChild;
            all.extend(
                accesses(op, is_applied)
                    .into_iter()
                    .map(|(resource, access)| (resource, access, is_named(access))),
            );
            if is_applied && op.ephemeral {
                self.owners.insert(op.path.clone(), lane);
            } else if is_applied && op.kind == OpKind::Delete {
                all.extend(
                    self.owners
                        .remove(&op.path)
                        .map(|owner| (Resource::Ephemerals(owner), Access::ChangeChild, false)),
                );
            }
        }
        for (resource, access, is_named) in all {
            let slot = &mut self.slots[slot_of(resource, SLOTS)];
            if access == Access::Write || access != slot.access {
                slot.access = access;
                slot.before = std::mem::take(&mut slot.latest);
            }
            slot.latest.insert(lane, number);
            let others = slot
                .before
                .iter()
                .map(|(other, count)| (*other, *count))
                .filter(|(other, _)| *other != lane);
            for (other, count) in others
                .chain(slot.named_by)
                .filter(|request| *request != (lane, number))
            {
                after
                    .entry(other)
                    .and_modify(|known| *known = count.max(*known))
                    .or_insert(count);
            }
            if is_named {
                slot.named_by = Some((lane, number));
            }
        }
        after.retain(|other, count| {
            let awaited = self.awaited.entry((lane, *other)).or_default();
            std::mem::replace(awaited, (*awaited).max(*count)) < *count
        });
        after.into_iter().collect()
    }
}

fn accesses(op: &TraceOp, is_applied: bool) -> Vec<(Resource<'_>, Access)> {
    let node = Resource::Node(&op.path);
    let children = Resource::Children(&op.path);
    let parent = split_path(&op.path).map_or("/", |(parent, _)| parent);
    match op.kind {
        OpKind::WhoAmI | OpKind::GetEphemerals => Vec::new(),
        OpKind::Create | OpKind::Create2 | OpKind::Delete if is_applied => {
            vec![
                (node, Access::Write),
                (children, Access::Read),
                (Resource::Children(parent), Access::ChangeChild),
            ]
        }
        OpKind::Create | OpKind::Create2 => {
            vec![(node, Access::Read), (Resource::Node(parent), Access::Read)]
        }
        OpKind::NoEffect => vec![
            (node, Access::Read),
            (children, Access::Read),
            (Resource::Node(parent), Access::Read),
        ],
        OpKind::Set if is_applied => vec![(node, Access::Write)],
        // Whether a watch is still set depends on the changes that fire it.
        OpKind::Delete
        | OpKind::List
        | OpKind::List2
        | OpKind::CheckWatches
        | OpKind::RemoveWatches => {
            vec![(node, Access::Read), (children, Access::Read)]
        }
        _ => vec![(node, Access::Read)],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_close_waits_for_the_session_that_deleted_one_of_its_nodes() {
        let mut dependencies = Dependencies::new();
        dependencies.add(
            0,
            1,
            Form::Single,
            &[TraceOp {
                ephemeral: true,
                ..TraceOp::new(OpKind::Create, "/a")
            }],
        );
        dependencies.add(1, 1, Form::Single, &[TraceOp::new(OpKind::Delete, "/a")]);
        assert_eq!(dependencies.add(0, 2, Form::Close, &[]), [(1, 1)]);
    }

    #[test]
    fn only_requests_that_conflict_wait() {
        let mut dependencies = Dependencies::new();
        let mut numbers = [0; 3];
        let mut after = |lane: u32, kind, path: &str| {
            numbers[lane as usize] += 1;
            dependencies.add(
                lane,
                numbers[lane as usize],
                Form::Single,
                &[TraceOp {
                    sequential: path.contains('-'),
                    ..TraceOp::new(kind, path)
                }],
            )
        };
        assert_eq!(after(0, OpKind::Create, "/a"), []);
        assert_eq!(
            after(0, OpKind::Create, "/a/x"),
            [],
            "the server keeps a session's order"
        );
        assert_eq!(
            after(1, OpKind::Create, "/a/y"),
            [(0, 1)],
            "siblings do not wait for each other"
        );
        assert_eq!(after(2, OpKind::List, "/a"), [(0, 2), (1, 1)]);
        assert_eq!(
            after(2, OpKind::Get, "/a/x"),
            [],
            "it has waited for that already"
        );
        assert_eq!(after(1, OpKind::Set, "/a/x"), [(2, 2)]);
        assert_eq!(after(0, OpKind::Create, "/s-0000000001"), []);
        assert_eq!(
            after(0, OpKind::Create, "/s-0000000001/child"),
            [(0, 3)],
            "the name must be known"
        );
    }
}
