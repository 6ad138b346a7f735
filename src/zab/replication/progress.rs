//! Tracks whether a learner keeps up. Under constant writes no learner has every committed batch,
//! so it is enough to have what was committed one election timeout ago.

use falconer_wire::zxid::Zxid;

/// Catch-up progress of one learner.
#[derive(Clone, Debug)]
pub(crate) struct CatchUpProgress {
    /// The commit zxid that the learner must reach next.
    goal: Zxid,
    since_ms: u64,
    /// The learner reached the previous goal in time.
    was_in_time: bool,
}

impl CatchUpProgress {
    pub(crate) fn new(committed: Zxid, now_ms: u64) -> CatchUpProgress {
        CatchUpProgress {
            goal: committed,
            since_ms: now_ms,
            was_in_time: false,
        }
    }

    pub(crate) fn keeps_up(&self, now_ms: u64, timeout_ms: u64) -> bool {
        self.was_in_time && now_ms <= self.since_ms + timeout_ms
    }

    /// Records that the learner's log is durable up to `acked`.
    pub(crate) fn acknowledged(
        &mut self,
        acked: Zxid,
        committed: Zxid,
        now_ms: u64,
        timeout_ms: u64,
    ) {
        if acked >= self.goal {
            self.was_in_time = acked >= committed || now_ms <= self.since_ms + timeout_ms;
            self.goal = committed;
            self.since_ms = now_ms;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns when a learner that acknowledges `rate` transactions per ms, `lag_ms` late, keeps up
    /// with one commit per ms.
    fn keeps_up_at(behind: u32, rate: u32, lag_ms: u32) -> Option<u32> {
        let mut pace = CatchUpProgress::new(Zxid::new(1, behind), 0);
        (lag_ms..20_000).find(|ms| {
            let committed = behind + ms;
            let acked = (rate * (ms - lag_ms)).min(behind + ms - lag_ms);
            pace.acknowledged(
                Zxid::new(1, acked),
                Zxid::new(1, committed),
                u64::from(*ms),
                300,
            );
            pace.keeps_up(u64::from(*ms), 300)
        })
    }

    #[test]
    fn a_learner_with_a_small_constant_lag_keeps_up() {
        assert_eq!(keeps_up_at(0, 1, 5), Some(5));
        assert!(keeps_up_at(10_000, 3, 5).is_some_and(|ms| (4000..6000).contains(&ms)));
        assert_eq!(
            keeps_up_at(0, 1, 2000),
            None,
            "a lag of two seconds is too much"
        );
        assert_eq!(
            keeps_up_at(1000, 1, 5),
            None,
            "the learner never closes the gap"
        );
    }

    #[test]
    fn a_learner_that_falls_behind_stops_keeping_up() {
        let mut pace = CatchUpProgress::new(Zxid::ZERO, 0);
        pace.acknowledged(Zxid::new(1, 5), Zxid::new(1, 9), 50, 300);
        assert!(pace.keeps_up(60, 300));
        pace.acknowledged(Zxid::new(1, 6), Zxid::new(1, 900), 100, 300);
        assert!(pace.keeps_up(350, 300) && !pace.keeps_up(351, 300));
    }
}
