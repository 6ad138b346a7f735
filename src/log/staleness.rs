//! Detects data files that are intact but come from different points in time, such as a log
//! directory restored from an old copy.
//!
//! The superblock and the log constrain each other. An epoch is promised and a slot is counted
//! before the log uses them, and a watermark is written only after the log has reached it. A
//! complete old copy of all files cannot be detected here.

use super::disk::Disk;
use super::recovery::RecoveredLog;
use super::snapshot;
use falconer_wire::zxid::Zxid;

impl RecoveredLog {
    /// Returns whether the superblock is older than the log. It may then lack promises that this
    /// server has made.
    pub fn has_stale_superblock(&self) -> bool {
        self.superblock.promised_epoch < self.tail.zxid.epoch()
            || self.superblock.slots < self.slots
    }

    /// Returns the highest zxid that the other files prove this server to have acknowledged, if the
    /// log ends before it.
    pub fn lost_writes<D: Disk>(&self, disk: &D) -> Option<Zxid> {
        let superblock = &self.superblock;
        let watermarks = superblock
            .seen
            .iter()
            .filter(|seen| seen.disk_id == superblock.disk_id)
            .map(|seen| seen.zxid);
        // With peers, a snapshot may be ahead of the log: it comes from the leader, or the other
        // servers committed its last batches.
        let is_proof = |zxid: &Zxid| {
            !superblock.has_seen_peers()
                && snapshot::describe(disk, &snapshot::file_name(*zxid))
                    .is_ok_and(|(cluster, _)| cluster == superblock.cluster)
        };
        watermarks
            .chain(self.garbage.iter().copied().filter(is_proof))
            .max()
            .filter(|zxid| self.corrupt_range.is_none() && *zxid > self.tail.zxid)
    }
}
