//! Prefetches the nodes that upcoming requests and changes will access.
//!
//! A large tree does not fit in the CPU caches, so an isolated lookup spends most of its time
//! waiting for memory. Prefetching is only a hint and never affects results.

use super::heap::HeapHandle;
use super::path_index::{NODE_LINES, TOGETHER};
use super::{PathPlan, PathUse, TreeState, TreeView, path};
use falconer_wire::prefetch;
use falconer_wire::txn::ArchivedChange;
use smallvec::SmallVec;
use std::ops::Range;

/// Trees with fewer nodes fit in a core's caches and are not prefetched.
const NODES_MIN: usize = 2000;

/// The changes that are prefetched as a group. Even a prefetch waits for a TLB miss, and only
/// prefetches that follow each other closely wait together.
const GROUP_CHANGES: usize = 2 * TOGETHER;

impl TreeView {
    /// Returns whether the tree is large enough to gain from prefetching.
    #[inline]
    pub fn is_worth_prefetching(&self) -> bool {
        self.node_count() >= NODES_MIN
    }

    /// Returns the `items` unchanged, and prefetches the nodes at their paths one group at a time.
    #[inline]
    pub fn prefetching<T>(
        &self,
        items: impl Iterator<Item = T>,
        path: impl Fn(&T) -> &str,
    ) -> impl Iterator<Item = T> {
        let mut items = items.fuse();
        let mut group = [const { None }; TOGETHER];
        let mut next = TOGETHER;
        std::iter::from_fn(move || {
            if next == TOGETHER {
                if !self.is_worth_prefetching() {
                    return items.next();
                }
                let mut keys = SmallVec::<u64, TOGETHER>::new();
                for (slot, item) in group.iter_mut().zip(&mut items) {
                    keys.push(self.root.nodes.key(path(slot.insert(item))));
                }
                self.prefetch_keys(&keys);
                next = 0;
            }
            next += 1;
            group[next - 1].take()
        })
    }

    fn prefetch_keys(&self, keys: &[u64]) {
        // A single lookup has no other cache misses to overlap with.
        if keys.len() > 1 {
            let nodes = &self.root.nodes;
            let found = nodes.prefetch(self.reader.mem(), keys);
            nodes.prefetch_lineages(self.reader.mem(), &found);
        }
    }
}

/// The plans of consecutive changes, which are prefetched one group at a time as they are taken.
#[derive(Default)]
pub struct PathPlans {
    plans: Vec<PathPlan>,
    prefetched: usize,
    /// The paths of the sequential creates in order, without their digits.
    prefixes: Vec<u8>,
    /// The part of `prefixes` that belongs to the plans before `prefetched`.
    prefetched_prefix_bytes: usize,
}

impl PathPlans {
    #[inline]
    pub(super) fn push(&mut self, plan: PathPlan) {
        self.plans.push(plan);
    }

    /// See [`PathPlan::new`].
    #[inline]
    pub fn add(&mut self, tree: &TreeView, path: &[u8], path_use: PathUse) {
        if path_use == PathUse::CreateSequential {
            self.prefixes.extend_from_slice(path);
        }
        self.plans.push(PathPlan::new(tree, path, path_use));
    }

    /// Returns the index that the next plan will have.
    #[inline]
    pub fn next_index(&self) -> usize {
        self.plans.len()
    }

    pub fn clear(&mut self) {
        self.plans.clear();
        self.prefetched = 0;
        self.prefixes.clear();
        self.prefetched_prefix_bytes = 0;
    }

    /// Returns the plan of the change that is applied next.
    #[inline]
    pub fn get(&mut self, state: &TreeState, index: usize) -> PathPlan {
        while index >= self.prefetched {
            self.prefetch_group(state);
        }

        // Another core may have written the plans of the next group.
        if let Some(upcoming) = self.plans.get(index + GROUP_CHANGES) {
            prefetch::value(upcoming);
        }
        self.plans[index]
    }

    fn prefetch_group(&mut self, state: &TreeState) {
        let start = self.prefetched;
        assert!(start < self.plans.len(), "the plan has been added");
        self.prefetched = self.plans.len().min(start + GROUP_CHANGES);
        let group = &self.plans[start..self.prefetched];
        state.prefetch_changes(group);

        if self.prefetched_prefix_bytes < self.prefixes.len() {
            let prefixes = &self.prefixes[self.prefetched_prefix_bytes..];
            self.prefetched_prefix_bytes += state.prefetch_sequential(group, prefixes);
        }
    }
}

/// Plans a sequence of transactions in groups, and prefetches what applying them reads.
pub struct TxnPlanner<I: Iterator> {
    /// The changes of each transaction that has not been planned yet.
    upcoming: std::iter::Peekable<I>,
    plans: Vec<PathPlan>,
    /// The number of plans of each transaction in the group.
    counts: [u8; GROUP_CHANGES],
    /// The transactions of the group that are not applied yet.
    unapplied: Range<usize>,
    /// The position of the next plan.
    next: usize,
}

impl<'t, I: Iterator<Item = &'t [ArchivedChange<'t>]>> TxnPlanner<I> {
    pub fn new(txns: I) -> Self {
        TxnPlanner {
            upcoming: txns.peekable(),
            plans: Vec::new(),
            counts: [0; GROUP_CHANGES],
            unapplied: 0..0,
            next: 0,
        }
    }

    /// Call before applying each transaction. Returns the plans of its changes, or none for a long
    /// multi.
    #[inline]
    pub fn step(&mut self, state: &TreeState) -> &mut [PathPlan] {
        if self.unapplied.is_empty() {
            self.plan_group(state);
        }
        let txn = self.unapplied.next();
        let count = txn.map_or(0, |txn| usize::from(self.counts[txn]));
        self.next += count;
        &mut self.plans[self.next - count..self.next]
    }

    fn plan_group(&mut self, state: &TreeState) {
        self.plans.clear();
        let mut txns = 0;
        while let Some(changes) = self.upcoming.next_if(|changes| {
            self.plans.len() + changes.len() <= GROUP_CHANGES && txns < GROUP_CHANGES
        }) {
            let plans = changes
                .iter()
                .map(|change| PathPlan::of_change(state, change));
            self.plans.extend(plans);
            self.counts[txns] = changes.len() as u8;
            txns += 1;
        }
        if txns == 0 {
            self.upcoming.next();
        }
        self.unapplied = 0..txns;
        self.next = 0;
        state.prefetch_changes(&self.plans);
    }
}

impl TreeState {
    /// Prefetches the buckets of the names that the sequential creates among `plans` will probably
    /// get. Returns how many bytes of `prefixes` are theirs.
    fn prefetch_sequential(&self, plans: &[PathPlan], prefixes: &[u8]) -> usize {
        let mut keys = SmallVec::<u64, GROUP_CHANGES>::new();
        let mut path = SmallVec::<u8, 256>::new();
        let mut used_bytes = 0;
        // The parent of the last one, and the number that its next child gets.
        let mut next = None;

        for plan in plans
            .iter()
            .filter(|plan| plan.path_use == PathUse::CreateSequential)
        {
            let prefix = &prefixes[used_bytes..][..plan.path_bytes as usize];
            used_bytes += prefix.len();
            let Some(parent) = self.parent_numbers.guess(plan.parent_hash) else {
                continue;
            };
            let creates = match next {
                Some((last, creates)) if last == parent => creates,
                _ => self.record(parent).children.stat().creates,
            };
            next = Some((parent, path::next_creates(creates)));

            path.clear();
            path.extend_from_slice_copy(prefix);
            path.extend_from_slice_copy(&path::sequence_digits(creates));
            keys.push(self.root.nodes.key(&path));
        }
        self.root.nodes.prefetch_buckets(self.heap.mem(), &keys);
        used_bytes
    }

    /// Prefetches the nodes of a group of changes. For creates and deletes, also prefetches the
    /// parents and their child lists. Each stage finds the addresses for the next.
    fn prefetch_changes(&self, paths: &[PathPlan]) {
        if paths.len() < 2 || !self.is_worth_prefetching() {
            return;
        }
        let nodes = &self.root.nodes;
        let mem = self.heap.mem();

        let mut with_parent = SmallVec::<&PathPlan, GROUP_CHANGES>::new();
        with_parent.extend(paths.iter().filter(|path| path.has_parent()));
        with_parent.dedup_by_key(|path| path.parent_hash);
        for path in &with_parent {
            self.parent_numbers.prefetch(path.parent_hash);
        }

        let mut new_keys = SmallVec::<u64, GROUP_CHANGES>::new();
        let mut existing = SmallVec::<&PathPlan, GROUP_CHANGES>::new();
        for path in paths {
            match path.path_use {
                PathUse::Create => new_keys.push(path.key),
                PathUse::Delete | PathUse::Update => existing.push(path),
                PathUse::CreateSequential | PathUse::None => {}
            }
        }
        nodes.prefetch_absent(mem, &new_keys);

        // Only the block of a node leads to its parent, unless the change deletes it.
        let mut updated = SmallVec::<HeapHandle, GROUP_CHANGES>::new();
        for group in existing.chunks(TOGETHER) {
            let keys: SmallVec<u64, TOGETHER> = group.iter().map(|path| path.key).collect();
            for (path, node) in group.iter().zip(nodes.prefetch(mem, &keys)) {
                if !path.has_parent() {
                    updated.push(node);
                }
            }
        }

        let mut parents = SmallVec::<(u32, usize), GROUP_CHANGES>::new();
        parents.extend(with_parent.iter().filter_map(|path| {
            let number = self.parent_numbers.guess(path.parent_hash)?;
            Some((number, path.name_bytes()))
        }));
        nodes.prefetch_records(mem, parents.iter().map(|(number, _)| *number));

        for (number, name_bytes) in parents {
            let record = self.record(number);
            mem.prefetch(record.node, NODE_LINES);
            record.children.prefetch_for(mem, name_bytes);
        }
        for group in updated.chunks(TOGETHER) {
            nodes.prefetch_lineages(mem, group);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::model::{OwnedChange, OwnedOp, batch_of};
    use super::*;
    use falconer_wire::zxid::Zxid;

    #[test]
    fn prefetching_returns_every_item_in_order() {
        let create = |path, parent_creates| OwnedChange::Create {
            path,
            data: None,
            acl: 0,
            owner: 0,
            parent_creates,
        };
        let changes = (1..=NODES_MIN as u32 / 2)
            .flat_map(|n| [create(format!("/{n}"), n), create(format!("/{n}/a"), 1)]);
        let mut state = TreeState::new(false);
        let batch = batch_of(Zxid::new(1, 1), &OwnedOp::Multi(changes.collect()));
        for txn in batch.txns() {
            state.apply(txn, &mut Default::default(), Default::default());
        }
        assert!(state.is_worth_prefetching());
        for count in [0, 1, TOGETHER, TOGETHER + 1, 3 * TOGETHER - 1] {
            let paths = (0..count).map(|n| format!("/{n}/a"));
            assert!(state.prefetching(paths.clone(), String::as_str).eq(paths));
        }
    }
}
