//! Workers that divide even the smallest batches, without threads.

use crate::parallel::Workers;

/// Runs up to this many tasks one after another, last first, so that writes are not applied in zxid order.
pub struct InlineWorkers(pub usize);

impl Workers for InlineWorkers {
    fn count(&self) -> usize {
        self.0
    }

    fn task_changes_min(&self) -> usize {
        1
    }

    fn run(&self, count: usize, task: &(dyn Fn(usize) + Sync)) {
        (0..count).rev().for_each(task);
    }
}
