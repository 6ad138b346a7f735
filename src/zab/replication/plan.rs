//! Plans how a follower's log becomes a prefix of the leader's, in one round trip. Positions are
//! compared by zxid and chain hash, which distinguishes histories with equal zxids. If truncating
//! and appending cannot work, the follower gets a snapshot.

use super::positions::Positions;
use falconer_wire::batch::LogPosition;
use falconer_wire::mutant;

/// How the leader syncs a follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncPlan {
    /// The follower's log is a prefix of ours: send the batches after it.
    Diff,
    /// The follower first truncates to this position.
    Trunc(LogPosition),
    Snap,
}

/// Plans the sync of a follower. `table` holds the last batch end of each epoch in the follower's
/// log, oldest first. Its last entry is the end of that log; its first may be the log's base.
pub fn plan(leader: &Positions, table: &[LogPosition]) -> SyncPlan {
    let Some(last) = table.last() else {
        return SyncPlan::Snap;
    };
    for theirs in table.iter().rev() {
        // An epoch that is absent from our log is discarded entirely.
        let Some(ours) = leader.last_of(theirs.zxid.epoch()) else {
            continue;
        };
        let common = if theirs.zxid <= ours.zxid {
            *theirs
        } else {
            ours
        };
        if common.zxid < leader.base().zxid {
            return SyncPlan::Snap;
        }
        // The histories fork within this epoch. A snapshot would silently replace what the follower
        // has committed since.
        if !leader.has(common) {
            continue;
        }
        if mutant!(SyncsByZxidAlone)
            && leader.base().zxid <= last.zxid
            && last.zxid <= leader.last().zxid
        {
            return SyncPlan::Diff;
        }
        return if common == *last {
            SyncPlan::Diff
        } else {
            SyncPlan::Trunc(common)
        };
    }
    SyncPlan::Snap
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::zxid::Zxid;

    fn p(epoch: u32, counter: u32) -> LogPosition {
        LogPosition {
            zxid: Zxid::new(epoch, counter),
            chain: u128::from(epoch * 1000 + counter),
        }
    }

    fn leader() -> Positions {
        Positions::new([p(1, 4), p(1, 9), p(3, 0), p(3, 5), p(3, 7), p(7, 0)])
    }

    #[test]
    fn a_follower_whose_log_is_a_prefix_gets_a_diff() {
        assert_eq!(plan(&leader(), &[p(1, 9), p(3, 5)]), SyncPlan::Diff);
        assert_eq!(plan(&leader(), &[p(1, 4)]), SyncPlan::Diff);
        assert_eq!(
            plan(&leader(), &[p(1, 9), p(3, 7), p(7, 0)]),
            SyncPlan::Diff
        );
    }

    #[test]
    fn a_diverged_tail_is_truncated() {
        assert_eq!(
            plan(&leader(), &[p(1, 9), p(3, 9)]),
            SyncPlan::Trunc(p(3, 7))
        );
        assert_eq!(plan(&leader(), &[p(1, 12)]), SyncPlan::Trunc(p(1, 9)));
        assert_eq!(
            plan(&leader(), &[p(1, 9), p(2, 3)]),
            SyncPlan::Trunc(p(1, 9))
        );
        assert_eq!(
            plan(&leader(), &[p(1, 9), p(3, 5), p(4, 0)]),
            SyncPlan::Trunc(p(3, 5))
        );
    }

    #[test]
    fn a_follower_outside_our_log_gets_a_snapshot() {
        assert_eq!(plan(&leader(), &[p(1, 2)]), SyncPlan::Snap);
        assert_eq!(plan(&leader(), &[LogPosition::default()]), SyncPlan::Snap);
        assert_eq!(plan(&leader(), &[p(2, 5)]), SyncPlan::Snap);
        let other_history = LogPosition {
            chain: 5,
            ..p(3, 5)
        };
        assert_eq!(plan(&leader(), &[other_history]), SyncPlan::Snap);
        assert_eq!(
            plan(&leader(), &[p(1, 9), other_history]),
            SyncPlan::Trunc(p(1, 9)),
            "the follower refuses if it has committed more"
        );
    }

    #[test]
    fn a_log_that_starts_at_zero_needs_no_snapshot() {
        let from_zero = Positions::new([LogPosition::default(), p(1, 0)]);
        assert_eq!(plan(&from_zero, &[LogPosition::default()]), SyncPlan::Diff);
        assert_eq!(
            plan(&from_zero, &[LogPosition::default(), p(2, 0)]),
            SyncPlan::Trunc(LogPosition::default())
        );
    }
}
