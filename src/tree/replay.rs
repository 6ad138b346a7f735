//! Applies logged batches, without responses or watch events.

use super::prefetch::TxnPlanner;
use super::{ApplyOptions, ApplyOutput, TreeState};
use falconer_wire::batch::Batch;

impl TreeState {
    /// Applies the next batch of the log without producing responses or watch events.
    pub fn replay(&mut self, batch: &Batch) {
        let mut ahead = TxnPlanner::new(batch.txns().map(|txn| txn.changes()));
        let mut output = ApplyOutput::default();
        for txn in batch.txns() {
            let plans = ahead.step(self);
            self.apply_unsettled(txn, plans, &mut output, ApplyOptions::default());
        }
        self.settle();
    }
}

#[cfg(test)]
mod tests {
    use super::super::model::{TreeModel, batch_of, model_request};
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_replay_equals_the_model(requests in prop::collection::vec(model_request(), 0..120)) {
            let mut model = TreeModel::new();
            let mut state = TreeState::new(true);
            for request in &requests {
                if let Some((op, ..)) = model.prepare(request) {
                    state.replay(&batch_of(model.zxid, &op));
                }
            }
            model.assert_equals(&state);
            prop_assert_eq!(
                (state.digest(), state.scrub()),
                (Some(state.compute_digest()), Ok(()))
            );
        }
    }
}
