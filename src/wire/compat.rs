//! Methods that only programs written for earlier releases call.

use crate::batch::Batch;

impl Batch {
    #[doc(hidden)]
    #[deprecated(note = "this hint has no effect")]
    pub fn prefetch_txn(&self, _index: usize) {}
}
