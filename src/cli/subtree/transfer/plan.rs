//! The node changes that a transfer makes to a running ensemble. `execute` applies them.

pub(crate) use super::rejection::RejectedChange;

use super::SubtreeEntry;
use super::order::child_counts;
use super::sequence::{CounterAdvance, CounterOptions, parent};
use crate::error::CliError;
use crate::output::CommandOutput;
use crate::path::join;
use crate::subtree::acls;
use crate::subtree::walk::walk_order;
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::limits::{FRAME_BYTES_MAX, MULTI_OPS_MAX};
use falconer_wire::request::{MultiOps, Request};
use serde::Serialize;
use serde_json::json;
use std::collections::{HashMap, HashSet};
use std::fmt::{self, Display};
use std::ops::{AddAssign, Range};

/// Size of the operations in one transaction. The rest of a request is reserved for its header and
/// the `note` operation.
pub(crate) const TXN_BYTES_MAX: usize = FRAME_BYTES_MAX - 4096;

/// Planned changes. Paths are relative to the chroot.
#[derive(Default)]
pub(crate) struct ChangePlan {
    /// Missing ancestors of the subtree, outermost first. These paths include the chroot.
    pub parents: Vec<String>,
    /// The ACL with which those are created; `None` for the open ACL.
    pub parent_acl: Option<EncodedAcl>,
    /// Children first.
    pub delete: Vec<SubtreeEntry>,
    /// In walk order. A mirror's are only sure to have the parents first.
    pub create: Vec<SubtreeEntry>,
    pub set: Vec<SubtreeEntry>,
    pub advance: Vec<CounterAdvance>,
    /// ACL changes, which cannot be part of a transaction.
    pub protect: Vec<SubtreeEntry>,
    /// Whether the new nodes get the data versions of their entries: see `versions`.
    pub keeps_versions: bool,
    /// The positions in `create` of the nodes that are created after the counters: see `quota_room`.
    pub late_creates: HashSet<usize>,
}

impl ChangePlan {
    /// Returns the paths whose sequence counters are advanced.
    pub(super) fn advanced_paths(&self) -> HashSet<&str> {
        self.advance.iter().map(|advance| &*advance.path).collect()
    }

    /// Returns the positions of the creates that are among the first `count` writes.
    pub(super) fn created_by(&self, count: usize) -> HashSet<usize> {
        let count = count.saturating_sub(self.parents.len() + self.delete.len());
        let early = (0..self.create.len()).filter(|index| !self.late_creates.contains(index));
        early.take(count).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tally() == ChangeCounts::default()
    }

    pub(crate) fn tally(&self) -> ChangeCounts {
        let ChangePlan {
            delete,
            create,
            set,
            advance,
            protect,
            ..
        } = self;
        ChangeCounts {
            created: create.len(),
            set: set.len(),
            deleted: delete.len(),
            acl_set: protect.len(),
            counters_advanced: advance.len(),
        }
    }

    /// Plans the counters of the new nodes, and closes the `gaps` of other ones. Each planned create
    /// already advances its parent's counter by one.
    pub(crate) fn plan_counters(
        &mut self,
        gaps: Vec<CounterAdvance>,
        options: &CounterOptions,
    ) -> Result<(), CliError> {
        let mut created: HashMap<&str, u32> = gaps.iter().map(|gap| (&*gap.path, 0)).collect();
        for parent in self.create.iter().filter_map(|entry| parent(&entry.path)) {
            created.entry(parent).and_modify(|count| *count += 1);
        }
        let remaining = gaps.iter().map(|gap| CounterAdvance {
            steps: gap.steps.saturating_sub(created[&*gap.path]),
            ..gap.clone()
        });
        let mut advances: Vec<CounterAdvance> = remaining.filter(|gap| gap.steps > 0).collect();
        for (entry, children) in self.create.iter().zip(child_counts(&self.create)) {
            advances.extend(CounterAdvance::toward(entry, children));
        }
        advances.sort_unstable_by(|a, b| walk_order(&a.path, &b.path));
        self.advance = options.filter(advances)?;
        Ok(())
    }

    /// Returns whether the ACL of a new or changed node uses the scheme `auth`, whose meaning
    /// depends on the session that writes it.
    pub(super) fn names_caller(&self) -> bool {
        let entries = self.create.iter().chain(&self.protect);
        entries
            .filter_map(|entry| entry.acl.as_ref())
            .any(|acl| acls::names_caller(&acl.list()))
    }

    pub(crate) fn show(&self, out: &mut CommandOutput) -> Result<(), CliError> {
        let mut print = |mark: &str, change: &str, path: &str| {
            out.result(
                &json!({ "change": change, "path": path }),
                format_args!("{mark} {path}"),
            )
        };
        let parts = [
            ("-", "delete", &self.delete),
            ("+", "create", &self.create),
            ("~", "set", &self.set),
            ("a", "set_acl", &self.protect),
        ];
        for (mark, change, part) in parts {
            part.iter()
                .try_for_each(|entry| print(mark, change, &entry.path))?;
        }
        self.advance
            .iter()
            .try_for_each(|advance| print("#", "advance_counter", &advance.path))
    }
}

/// Like `ClientConnection::full_path`, for requests that are built while the connection is in use.
pub(super) fn with_chroot(chroot: &str, path: &str) -> String {
    match chroot {
        "" => path.into(),
        chroot => join(chroot, path),
    }
}

/// Returns an upper bound on the size of `request` in a transaction.
pub(crate) fn encoded_bytes(request: &Request<'_>) -> usize {
    MultiOps::encode_ops(std::slice::from_ref(request)).len()
}

/// Splits requests of these sizes into transactions that fit a server's default limits.
pub(crate) fn transactions(request_bytes: impl Iterator<Item = usize>) -> Vec<Range<usize>> {
    let mut transactions: Vec<Range<usize>> = Vec::new();
    let mut bytes = 0;
    for (at, own) in request_bytes.enumerate() {
        match transactions.last_mut() {
            Some(open) if bytes + own <= TXN_BYTES_MAX && open.len() < MULTI_OPS_MAX - 1 => {
                open.end += 1;
                bytes += own;
            }
            _ => {
                transactions.push(at..at + 1);
                bytes = own;
            }
        }
    }
    transactions
}

/// Number of changed nodes, by kind of change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub(crate) struct ChangeCounts {
    pub created: usize,
    pub set: usize,
    pub deleted: usize,
    pub acl_set: usize,
    #[serde(skip_serializing_if = "is_zero")]
    pub counters_advanced: usize,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

impl AddAssign for ChangeCounts {
    fn add_assign(&mut self, more: ChangeCounts) {
        self.created += more.created;
        self.set += more.set;
        self.deleted += more.deleted;
        self.acl_set += more.acl_set;
        self.counters_advanced += more.counters_advanced;
    }
}

impl Display for ChangeCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ChangeCounts {
            created,
            set,
            deleted,
            acl_set,
            counters_advanced,
        } = self;
        let counts = [
            (created, "created"),
            (set, "set"),
            (deleted, "deleted"),
            (acl_set, "with a changed ACL"),
            (counters_advanced, "with an advanced sequence counter"),
        ];
        let parts: Vec<_> = counts
            .iter()
            .filter(|(count, _)| **count > 0)
            .map(|(count, what)| format!("{count} {what}"))
            .collect();
        if parts.is_empty() {
            f.write_str("nothing changed")
        } else {
            f.write_str(&parts.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_fit_the_default_request_limit() {
        let sizes = [400_000, 400_000, 400_000, FRAME_BYTES_MAX, 400_000];
        assert_eq!(transactions(sizes.into_iter()), [0..2, 2..3, 3..4, 4..5]);
        assert!(transactions(std::iter::empty()).is_empty());
    }

    #[test]
    fn change_counts_are_formatted() {
        let mut tally = ChangeCounts {
            created: 1,
            ..ChangeCounts::default()
        };
        tally += ChangeCounts {
            set: 1,
            deleted: 2,
            ..ChangeCounts::default()
        };
        assert_eq!(
            (tally.to_string(), ChangeCounts::default().to_string()),
            (
                "1 created, 1 set, 2 deleted".into(),
                "nothing changed".into()
            )
        );
    }
}
