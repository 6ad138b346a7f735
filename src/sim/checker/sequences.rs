//! Checks F1 from committed names alone, without the model: under one parent, sequence numbers only
//! increase, across deletions, restarts and leader changes.

use super::violated;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;

/// The last sequence number issued under each parent, keyed by the parent's path and czxid.
#[derive(Default)]
pub(super) struct Sequences(BTreeMap<(String, Zxid), u64>);

impl Sequences {
    /// Checks the name of a new sequential node. `requested` is the path without the number.
    pub(super) fn made(&mut self, requested: &str, made: &str, parent: &str, parent_czxid: Zxid) {
        let suffix = made.strip_prefix(requested).unwrap_or("");
        let number = match suffix.parse::<u64>() {
            Ok(number) if suffix.len() == 10 && suffix.bytes().all(|b| b.is_ascii_digit()) => {
                number
            }
            _ => violated(
                "F1",
                format_args!("{made} is not {requested} and ten digits"),
            ),
        };
        match self.0.insert((parent.to_string(), parent_czxid), number) {
            Some(last) if last >= number => {
                violated("F1", format_args!("{made} comes after number {last}"))
            }
            _ => {}
        }
    }

    /// Drops the counters of a deleted subtree.
    pub(super) fn tree_gone(&mut self, path: &str) {
        let inside = |at: &str| {
            at.strip_prefix(path)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        self.0.retain(|(at, _), _| !inside(at));
    }

    /// Drops the counter of a deleted node.
    pub(super) fn gone(&mut self, path: &str, czxid: Zxid) {
        self.0.remove(&(path.to_string(), czxid));
    }
}
