//! Applies the changes of a multi one at a time, so that a leader can validate each against the
//! effects of those before it.

use super::apply::TxnApplier;
use super::{ApplyOptions, ApplyOutput, PathPlan, TreeChange, TreeState};
use falconer_wire::code::Code;
use falconer_wire::zxid::Zxid;

/// A multi in progress. It must end with [`MultiApplier::keep`] or [`MultiApplier::undo`].
pub struct MultiApplier<'s, 'o> {
    step: TxnApplier<'s, 'o>,
    applied_changes: u32,
}

impl TreeState {
    /// Starts the next transaction of the history. The arguments are as for
    /// [`TreeState::apply_unsettled`].
    #[inline]
    pub fn begin_multi<'s, 'o>(
        &'s mut self,
        zxid: Zxid,
        time_ms: i64,
        output: &'o mut ApplyOutput,
        want: ApplyOptions,
    ) -> MultiApplier<'s, 'o> {
        let step = self.begin_txn(zxid, time_ms, output, want);
        step.state.record_changes();
        MultiApplier {
            step,
            applied_changes: 0,
        }
    }
}

impl MultiApplier<'_, '_> {
    /// Returns the tree with the changes so far.
    #[inline]
    pub fn state(&self) -> &TreeState {
        self.step.state
    }

    /// See [`TreeState::write_totals`].
    pub fn write_totals(&mut self) {
        self.step.state.write_totals();
    }

    /// Fails only if the change is inconsistent with the tree, which validation should have found.
    #[inline]
    pub fn apply(&mut self, change: TreeChange<'_>, plan: &PathPlan) -> Result<(), Code> {
        let index = self.applied_changes;
        self.applied_changes += 1;
        self.step.change(change, plan, index).map_err(|why| {
            self.step.count_skipped(why);
            Code::RUNTIME_INCONSISTENCY
        })
    }

    #[inline]
    pub fn keep(self) {
        self.step.state.keep_changes();
        self.step.finish();
    }

    /// Leaves no trace of the multi, and its zxid unused.
    pub fn undo(self) {
        self.step.state.undo_changes();
        self.step.out.clear();
    }
}
