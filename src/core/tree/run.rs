//! Runs of creates below one parent.
//!
//! Siblings are usually created consecutively. During such a run, the parent's stat stays out of the digest, and its ancestors do not count
//! the new nodes. [`TreeState::settle_creates`] completes both, once for the whole run. It must precede any other change and any use of the digest
//! or the subtree totals.

use super::TreeState;
use super::nodes::SubtreeTotals;
use super::path::HashedPath;

/// The parent of the last created node, until its stat changes for another reason.
#[derive(Default)]
pub(super) struct CreateRun {
    /// Empty if there is none.
    path: String,
    number: u32,
    /// Contribution of the parent's stat to the digest, as of the last settlement.
    item: u128,
    /// The totals of the nodes created since then.
    unsettled: Option<SubtreeTotals>,
}

impl CreateRun {
    /// Returns the parent's number if it has this path.
    #[inline]
    pub fn number_of(&self, path: &str) -> Option<u32> {
        (!path.is_empty() && self.path == path).then_some(self.number)
    }

    /// Ends a settled run if its parent has this number.
    #[inline]
    pub fn forget(&mut self, number: u32) {
        if self.number == number {
            self.path.clear();
        }
    }

    pub fn add(&mut self, created: SubtreeTotals) {
        self.unsettled = Some(self.unsettled.expect("the run has begun").plus(created));
    }
}

impl TreeState {
    /// Starts or continues the run below this parent, which is about to gain a child.
    #[inline]
    pub(super) fn begin_create(&mut self, number: u32, path: &str) {
        if self.create_run.path.is_empty() || self.create_run.number != number {
            self.before_stat_change(self.view.root.nodes.numbered(self.heap.mem(), number), HashedPath::of(path));
            path.clone_into(&mut self.create_run.path);
            self.create_run.number = number;
        } else if self.create_run.unsettled.is_none() {
            // The parent has children, so it is not in the reap index.
            let item = self.create_run.item;
            self.digest_with(|all| all.wrapping_sub(item));
        }
        self.create_run.unsettled.get_or_insert_default();
    }

    /// Counts the nodes of the run in the parent's stat item and in the subtree totals.
    #[inline]
    pub(super) fn settle_creates(&mut self) {
        if let Some(created) = self.create_run.unsettled.take() {
            self.settle_run(created);
        }
    }

    fn settle_run(&mut self, created: SubtreeTotals) {
        let number = self.create_run.number;
        let (heap, root) = self.parts();
        root.nodes.count_above(heap, number, created);
        if self.digest().is_some() {
            let parent = self.numbered(number);
            let item = parent.stat_item(HashedPath::of(&self.create_run.path), parent.extra().as_ref());
            self.create_run.item = item;
            self.digest_with(|all| all.wrapping_add(item));
        }
    }
}
