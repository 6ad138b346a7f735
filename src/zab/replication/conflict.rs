//! Detects that a sync instruction would discard committed writes.
//!
//! This happens only after servers were set back, by old copies of their disks or by a restore.
//! Such servers may use an epoch a second time. The two histories then have the same zxids, but
//! share no write of that epoch.

use crate::context::ZabContext;
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;

/// This server has committed the writes after `shared`, up to `committed`, and the leader does not
/// have them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryConflict {
    pub shared: Zxid,
    pub committed: Zxid,
}

impl HistoryConflict {
    pub(crate) const DISCONNECT_REASON: &str = "peer asked to truncate committed transactions";

    /// Returns the committed writes that a source lacks if it asks for a truncation at `to`.
    pub(crate) fn in_truncation(cx: &ZabContext, to: LogPosition) -> Option<HistoryConflict> {
        let positions = cx.log.positions();
        let is_epoch_reused = positions.base().zxid <= to.zxid && !positions.has(to);
        let shared = if is_epoch_reused {
            Zxid::begin(to.zxid.epoch())
        } else {
            to.zxid
        };
        HistoryConflict::after(cx, shared)
    }

    /// Returns the committed writes that the leader lacks if it responds to our log positions with
    /// a snapshot at `snapshot`.
    ///
    /// The leader's log continues from its snapshot. If it had a later commit of ours, it would
    /// have found a common position and needed no snapshot.
    pub(crate) fn in_snapshot(cx: &ZabContext, snapshot: LogPosition) -> Option<HistoryConflict> {
        if snapshot.zxid >= cx.log.committed() {
            return None;
        }
        // The histories differ from the first epoch that both logs cover, at the latest.
        let covered = snapshot.zxid.max(cx.log.positions().base().zxid);
        HistoryConflict::after(cx, Zxid::begin(covered.epoch()))
    }

    fn after(cx: &ZabContext, shared: Zxid) -> Option<HistoryConflict> {
        let durable = cx.log.durable().zxid;
        let watermark = cx.watermarks.own_commits(cx.me(), cx.disk.id(), durable);
        let committed = cx.log.committed().max(watermark);
        (shared < committed).then_some(HistoryConflict { shared, committed })
    }
}

impl std::fmt::Display for HistoryConflict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "data loss: the ensemble continued without the committed writes after zxid {}, up to \
             {}, which only this server's log holds. To list them and rejoin, see \
             docs/operating/recover-from-disaster.md#resolve-a-conflicting-history",
            self.shared, self.committed
        )
    }
}
