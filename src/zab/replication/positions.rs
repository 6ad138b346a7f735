//! In-memory index of the log's batch ends, used to compare logs. Costs 24 bytes per batch and is
//! trimmed with the log.

use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;

/// Batch ends, oldest first. The first is the base, the position just before the log starts.
#[derive(Clone, Debug)]
pub struct Positions {
    ends: VecDeque<LogPosition>,
}

impl Positions {
    /// `ends` must be non-empty and strictly increasing.
    pub fn new(ends: impl IntoIterator<Item = LogPosition>) -> Positions {
        let ends: VecDeque<LogPosition> = ends.into_iter().collect();
        assert!(!ends.is_empty(), "a log has a base");
        assert!(
            ends.iter()
                .zip(ends.iter().skip(1))
                .all(|(a, b)| a.zxid < b.zxid),
            "zxids of batch ends must increase"
        );
        Positions { ends }
    }

    pub fn base(&self) -> LogPosition {
        self.ends[0]
    }

    pub fn last(&self) -> LogPosition {
        self.ends[self.ends.len() - 1]
    }

    pub fn push(&mut self, end: LogPosition) {
        assert!(
            end.zxid > self.last().zxid,
            "zxids of batch ends must increase"
        );
        self.ends.push_back(end);
    }

    /// Returns the batch end at exactly `zxid`.
    pub fn at(&self, zxid: Zxid) -> Option<LogPosition> {
        // Most callers ask for one of the last batches, and a binary search would miss the cache.
        let recent = self.ends.iter().rev().take(4).position(|p| p.zxid == zxid);
        let i = recent.map_or_else(
            || self.ends.partition_point(|p| p.zxid < zxid),
            |back| self.ends.len() - 1 - back,
        );
        self.ends.get(i).copied().filter(|p| p.zxid == zxid)
    }

    /// Returns the last batch end before `zxid`.
    pub fn before(&self, zxid: Zxid) -> LogPosition {
        let i = self.ends.partition_point(|p| p.zxid < zxid);
        self.ends[i.checked_sub(1).expect("the base comes before every batch")]
    }

    /// Whether a batch ends at `position`, with the same zxid and chain hash.
    pub fn has(&self, position: LogPosition) -> bool {
        self.at(position.zxid) == Some(position)
    }

    /// Returns the last batch end in `epoch`, which may be the base.
    pub(crate) fn last_of(&self, epoch: u32) -> Option<LogPosition> {
        let i = self.ends.partition_point(|p| p.zxid.epoch() <= epoch);
        let last = *self.ends.get(i.checked_sub(1)?)?;
        (last.zxid.epoch() == epoch).then_some(last)
    }

    /// Returns the last batch end of every epoch, oldest first.
    pub fn epochs(&self) -> Vec<LogPosition> {
        let mut table = Vec::new();
        let mut i = 0;
        while i < self.ends.len() {
            let of = self.ends[i].zxid.epoch();
            i = self.ends.partition_point(|p| p.zxid.epoch() <= of);
            table.push(self.ends[i - 1]);
        }
        table
    }

    /// Removes the entries after `to`, which must be present.
    pub fn truncate(&mut self, to: LogPosition) {
        assert!(
            self.has(to),
            "the truncation point must be a batch end in the log"
        );
        let keep = self.ends.partition_point(|p| p.zxid <= to.zxid);
        self.ends.truncate(keep);
    }

    /// Removes entries before `base`, always keeping the last one.
    pub(crate) fn trim(&mut self, base: LogPosition) {
        while self.ends.len() > 1 && self.ends[0].zxid < base.zxid {
            self.ends.pop_front();
        }
    }

    /// Resets the index after a snapshot is installed.
    pub fn restart(&mut self, base: LogPosition) {
        self.ends.clear();
        self.ends.push_back(base);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn p(epoch: u32, counter: u32) -> LogPosition {
        LogPosition {
            zxid: Zxid::new(epoch, counter),
            chain: u128::from(epoch * 1000 + counter),
        }
    }

    #[test]
    fn positions_are_looked_up_truncated_and_trimmed() {
        let mut log = Positions::new([p(1, 4), p(1, 9), p(3, 0), p(3, 5), p(7, 0)]);
        assert_eq!(log.epochs(), [p(1, 9), p(3, 5), p(7, 0)]);
        assert_eq!(
            (
                log.last_of(1),
                log.last_of(2),
                log.last_of(3),
                log.last_of(9)
            ),
            (Some(p(1, 9)), None, Some(p(3, 5)), None)
        );
        assert!(
            log.has(p(3, 0))
                && !log.has(p(3, 1))
                && !log.has(LogPosition {
                    chain: 1,
                    ..p(3, 0)
                })
        );
        log.truncate(p(3, 0));
        assert_eq!(log.last(), p(3, 0));
        log.trim(p(1, 9));
        assert_eq!((log.base(), log.at(p(1, 4).zxid)), (p(1, 9), None));
        log.restart(p(8, 1));
        assert_eq!((log.base(), log.last()), (p(8, 1), p(8, 1)));
    }
}
