//! Buffers that one request passes on to the next. The allocator would cycle through memory that has left the CPU cache.

use super::{PlannedChange, PrepareOutcome};
use falconer_wire::txn::{Change, Op};
use std::borrow::Cow;

/// Larger buffers are freed.
const CHANGES_MAX: usize = 64;
const PATH_BYTES_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct SpareBuffers {
    planned: Vec<PlannedChange<'static>>,
    changes: Vec<Change<'static>>,
    path: String,
}

/// Returns an empty vector for items with another lifetime. The standard library collects in place, which keeps the allocation.
#[inline]
fn emptied<T, U>(mut items: Vec<T>) -> Vec<U> {
    items.clear();
    if items.capacity() > CHANGES_MAX { Vec::new() } else { items.into_iter().filter_map(|_| None).collect() }
}

impl SpareBuffers {
    #[inline]
    pub(super) fn take_planned<'r>(&mut self, capacity: usize) -> Vec<PlannedChange<'r>> {
        self.planned.reserve_exact(capacity);
        std::mem::take(&mut self.planned)
    }

    #[inline]
    pub(super) fn take_path(&mut self) -> String {
        std::mem::take(&mut self.path)
    }

    /// Like [`PrepareOutcome::op`].
    #[inline(always)]
    pub(crate) fn op<'o>(&mut self, outcome: &'o PrepareOutcome<'_>) -> Op<'o> {
        let PrepareOutcome::Multi(Ok(planned)) = outcome else { return outcome.op() };
        let mut changes: Vec<Change<'o>> = std::mem::take(&mut self.changes);
        changes.extend(planned.iter().map(PlannedChange::change));
        Op::Multi(changes)
    }

    #[inline(always)]
    pub(crate) fn recycle_op(&mut self, op: &mut Op<'_>) {
        if let Op::Multi(changes) = op {
            self.changes = emptied(std::mem::take(changes));
        }
    }

    #[inline(always)]
    pub(crate) fn recycle(&mut self, outcome: &mut PrepareOutcome<'_>) {
        match outcome {
            PrepareOutcome::Change(Ok(change)) => self.recycle_path(change),
            PrepareOutcome::Multi(Ok(planned)) => {
                planned.iter_mut().for_each(|change| self.recycle_path(change));
                self.planned = emptied(std::mem::take(planned));
            }
            _ => {}
        }
    }

    #[inline(always)]
    fn recycle_path(&mut self, change: &mut PlannedChange<'_>) {
        if let PlannedChange::Create { path: Cow::Owned(path), .. } = change
            && path.capacity() <= PATH_BYTES_MAX
        {
            std::mem::swap(&mut self.path, path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_buffer_is_kept() {
        for (capacity, kept) in [(CHANGES_MAX, CHANGES_MAX), (CHANGES_MAX + 1, 0)] {
            let mut spare = SpareBuffers::default();
            let mut planned = spare.take_planned(capacity);
            planned.push(PlannedChange::Check);
            spare.recycle(&mut PrepareOutcome::Multi(Ok(planned)));
            assert_eq!((spare.planned.len(), spare.planned.capacity()), (0, kept));
        }
    }
}
