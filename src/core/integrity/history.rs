//! The digests after the most recent batches. Batches are identical on all servers, so each batch
//! boundary is a point of comparison.

use falconer_wire::batch::LogPosition;
use std::collections::VecDeque;

/// Covers the time that a query takes to arrive, at the highest batch rates. An entry takes 48
/// bytes.
const BATCHES_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct DigestHistory {
    digests: VecDeque<(LogPosition, u128)>,
}

impl DigestHistory {
    /// Records the digest after the next batch.
    pub(crate) fn push(&mut self, position: LogPosition, digest: u128) {
        if self.digests.len() == BATCHES_MAX {
            self.digests.pop_front();
        }
        self.digests.push_back((position, digest));
    }

    /// Returns `None` if the position is too old or belongs to another history.
    pub(crate) fn at(&self, position: LogPosition) -> Option<u128> {
        let (found, digest) = self.digests.get(
            self.digests
                .partition_point(|(known, _)| known.zxid < position.zxid),
        )?;
        (*found == position).then_some(*digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::zxid::Zxid;

    #[test]
    fn only_recent_positions_of_this_history_are_known() {
        let mut history = DigestHistory::default();
        let position = |zxid, chain| LogPosition {
            zxid: Zxid(zxid),
            chain,
        };
        for batch in 1..=5000 {
            history.push(position(2 * batch, 7), u128::from(batch));
        }
        let found = [
            (10_000, 7),
            (4000, 7),
            (4000, 8),
            (4001, 7),
            (2, 7),
            (10_002, 7),
        ]
        .map(|(zxid, chain)| history.at(position(zxid, chain)));
        assert_eq!(found, [Some(5000), Some(2000), None, None, None, None]);
    }
}
