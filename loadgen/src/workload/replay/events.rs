//! Compares the watch events of a session with those that it is owed.
//!
//! An event may arrive before the write that the trace names as its cause, because writes to
//! different children commute. So the counts are compared only when the session ends.

use crate::stats::Comparison;
use crate::trace::SEQUENCE_DIGITS;
use falconer_wire::record::event;
use std::collections::HashMap;

/// The type and the path of an event, without sequence numbers. The event of a sequential create
/// may arrive before the response that tells its number.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct EventKey {
    kind: i32,
    path: String,
}

impl EventKey {
    pub(super) fn new(kind: i32, path: &str) -> EventKey {
        let mut masked = String::with_capacity(path.len());
        for name in path.split('/').skip(1) {
            masked.push('/');
            let stem = crate::trace::split_sequence(name).map(|(stem, _)| stem);
            masked.push_str(stem.unwrap_or(name));
            if stem.is_some() {
                masked.extend(['#'; SEQUENCE_DIGITS]);
            }
        }
        EventKey { kind, path: masked }
    }

    /// Returns whether the deletion of an ephemeral node causes events of this type.
    pub(super) fn may_follow_deletion(&self) -> bool {
        [event::NODE_DELETED, event::NODE_CHILDREN_CHANGED].contains(&self.kind)
    }
}

impl std::fmt::Display for EventKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = match self.kind {
            event::NODE_CREATED => "NodeCreated",
            event::NODE_DELETED => "NodeDeleted",
            event::NODE_DATA_CHANGED => "NodeDataChanged",
            event::NODE_CHILDREN_CHANGED => "NodeChildrenChanged",
            _ => "unknown",
        };
        write!(f, "{kind} event for {}", self.path)
    }
}

/// An event that a write causes.
pub(super) struct ExpectedEvent {
    pub lane: u32,
    pub key: EventKey,
    /// Servers differ in whether they send it.
    pub is_optional: bool,
}

#[derive(Default)]
struct Count {
    /// The required events minus the received ones.
    owed: i64,
    optional: i64,
}

#[derive(Default)]
pub(super) struct EventBalance(HashMap<EventKey, Count>);

impl EventBalance {
    pub(super) fn expect(&mut self, event: ExpectedEvent) {
        if event.is_optional {
            self.0.entry(event.key).or_default().optional += 1;
        } else {
            self.add(event.key, 1);
        }
    }

    pub(super) fn receive(&mut self, key: EventKey) {
        self.add(key, -1);
    }

    pub(super) fn is_owed(&self, key: &EventKey) -> bool {
        self.0.get(key).is_some_and(|count| count.owed > 0)
    }

    fn add(&mut self, key: EventKey, owed: i64) {
        let count = self.0.entry(key.clone()).or_default();
        count.owed += owed;
        if count.owed == 0 && count.optional == 0 {
            self.0.remove(&key);
        }
    }

    /// Counts the differences at the end of a session. Unless `is_whole`, the write that explains
    /// an event may not have been sent.
    pub(super) fn settle(&mut self, is_whole: bool, comparison: &mut Comparison) {
        for (key, Count { owed, optional }) in self.0.drain() {
            if owed > 0 {
                comparison.count_lost_events(owed as u64, format!("no {key} arrived"));
            } else if is_whole && -owed > optional {
                let count = (-owed - optional) as u64;
                comparison.count_unexpected_events(count, format!("unexpected {key}"));
            }
        }
    }
}
