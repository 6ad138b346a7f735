//! Records which shards a committed batch concerns, apart from their watches.

use falconer_wire::txn::{ArchivedOp, ArchivedTxn};

/// Collected while a batch is applied, so that no other thread walks the batch to find out.
#[derive(Clone, Copy, Default)]
pub struct BatchAudience {
    /// One bit per shard that has submitted a transaction. Shards that are 64 apart share a bit.
    origins: u64,
    /// A transaction is not a node write. A session's end, for example, closes its connection on
    /// any shard.
    concerns_all: bool,
}

impl BatchAudience {
    pub(super) const EVERY_SHARD: BatchAudience = BatchAudience {
        origins: u64::MAX,
        concerns_all: true,
    };

    /// `is_own`: a shard of this process has submitted the transaction.
    #[inline]
    pub(super) fn add(&mut self, txn: &ArchivedTxn<'_>, is_own: bool) {
        if is_own {
            self.origins |= bit(txn.origin.shard.to_native().into());
        }
        self.concerns_all |= !matches!(
            txn.op,
            ArchivedOp::Change(_)
                | ArchivedOp::Multi(_)
                | ArchivedOp::Error { .. }
                | ArchivedOp::MultiError { .. }
        );
    }

    /// Returns false only if `shard` has submitted none of the transactions.
    pub fn may_be_from(self, shard: usize) -> bool {
        self.origins & bit(shard) != 0
    }

    pub(crate) fn concerns_all(self) -> bool {
        self.concerns_all
    }
}

fn bit(shard: usize) -> u64 {
    1 << (shard % u64::BITS as usize)
}
