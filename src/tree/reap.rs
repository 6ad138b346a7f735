//! Index of the containers and TTL nodes that the server may delete on its own.
//!
//! It holds only childless nodes, so finding the due ones never visits the others. The leader checks
//! age and emptiness again before deleting.

use super::owner::NodeOwner;
use std::collections::BTreeSet;

/// The key of a childless node in the index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReapKey {
    /// A container that has had children.
    Now,
    /// A container that never had children, with its ctime in milliseconds.
    Unused(i64),
    /// A TTL node, with its expiry time (mtime + TTL) in milliseconds.
    At(i64),
}

impl ReapKey {
    /// Returns `None` for a node that the server never reaps.
    pub(super) fn of(
        owner: NodeOwner,
        creates: u32,
        ctime_ms: i64,
        mtime_ms: i64,
    ) -> Option<ReapKey> {
        match owner {
            NodeOwner::None | NodeOwner::Session(_) => None,
            NodeOwner::Container if creates > 0 => Some(ReapKey::Now),
            NodeOwner::Container => Some(ReapKey::Unused(ctime_ms)),
            NodeOwner::Ttl(ttl_ms) => Some(ReapKey::At(mtime_ms.saturating_add(ttl_ms))),
        }
    }
}

#[derive(Default)]
pub(super) struct ReapIndex {
    containers: BTreeSet<u32>,
    unused: BTreeSet<(i64, u32)>,
    ttl: BTreeSet<(i64, u32)>,
}

impl ReapIndex {
    pub(super) fn insert(&mut self, number: u32, due: ReapKey) {
        let new = match due {
            ReapKey::Now => self.containers.insert(number),
            ReapKey::Unused(ctime_ms) => self.unused.insert((ctime_ms, number)),
            ReapKey::At(deadline_ms) => self.ttl.insert((deadline_ms, number)),
        };
        assert!(new, "node {number} is already in the reap index");
    }

    pub(super) fn remove(&mut self, number: u32, due: ReapKey) {
        let there = match due {
            ReapKey::Now => self.containers.remove(&number),
            ReapKey::Unused(ctime_ms) => self.unused.remove(&(ctime_ms, number)),
            ReapKey::At(deadline_ms) => self.ttl.remove(&(deadline_ms, number)),
        };
        assert!(there, "node {number} is not in the reap index");
    }

    pub(super) fn containers(&self) -> impl Iterator<Item = u32> {
        self.containers.iter().copied()
    }

    /// Returns the first Unix time in milliseconds at which a node is due.
    pub(super) fn first_due_ms(&self, never_used_ms: i64) -> Option<i64> {
        let emptied = self.containers.first().map(|_| 0);
        let unused = self.unused.first().filter(|_| never_used_ms > 0);
        let unused = unused.map(|(ctime_ms, _)| ctime_ms.saturating_add(never_used_ms));
        let expired = self.ttl.first().map(|(deadline_ms, _)| *deadline_ms);
        let last_kept_ms = [emptied, unused, expired].into_iter().flatten().min()?;
        Some(last_kept_ms.saturating_add(1))
    }

    /// Returns the never-used containers created before `ms`, oldest first.
    pub(super) fn unused_before(&self, ms: i64) -> impl Iterator<Item = u32> {
        self.unused.range(..(ms, 0)).map(|(_, number)| *number)
    }

    /// Returns the TTL nodes that expired before `ms`, oldest first.
    pub(super) fn expired_before(&self, ms: i64) -> impl Iterator<Item = u32> {
        self.ttl.range(..(ms, 0)).map(|(_, number)| *number)
    }
}
