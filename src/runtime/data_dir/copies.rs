//! Notices that a member's log may be an old copy, which must not vote before it has heard its peers.
//!
//! Two traces show a copy: a segment that is younger than its last modification, and a
//! [`stop_record`](super::stop_record) beyond the end of the log. A running server destroys both, so
//! it first writes the file `suspected-copy`, which holds the disk id and stays until the server has
//! had a leader. The operator lifts the suspicion by creating the file `accept-copy`.

use super::FileDisk;
use super::stop_record::StopRecord;
use falconer_log::disk::Disk;
use falconer_log::recovery::RecoveredLog;
use falconer_wire::zxid::Zxid;
use rustix::fs::OFlags;
use std::fs::File;
use std::io::{self, Write};
use std::sync::atomic::Ordering;
use std::time::SystemTime;

const SUSPECTED: &str = "suspected-copy";
const ACCEPTED: &str = "accept-copy";

impl FileDisk {
    /// If the log of a member may be a copy, returns the path that the operator must `touch` to use
    /// it all the same.
    pub(crate) fn accept_copy_path(&self, found: &RecoveredLog) -> Option<String> {
        self.is_suspect(found).then(|| self.path(ACCEPTED))
    }

    fn is_suspect(&self, found: &RecoveredLog) -> bool {
        if found.is_empty() {
            return false;
        }
        // The marker of another disk is left over from the files that a restore has replaced.
        let marker = self.data_dir().read(SUSPECTED);
        if marker.is_ok_and(|text| text == marker_text(found).as_bytes()) {
            return !self.data_dir().contains(ACCEPTED);
        }
        let mut records = self.stop_records();
        self.recreated_segment(found).is_some() || records.any(|record| shows_copy(&record, found))
    }

    /// Returns the segment with the last record, if it was created after its last modification, as
    /// `cp -a` leaves a file.
    fn recreated_segment(&self, found: &RecoveredLog) -> Option<File> {
        let file = self.open_file(&found.segment_of_tail()?).ok()?;
        let metadata = file.metadata().ok()?;
        // Not every file system keeps a birth time.
        (metadata.created().ok()? > metadata.modified().ok()?).then_some(file)
    }

    /// Makes the verdict on a member's log outlast this run. Call before the first write to the log.
    pub(crate) fn settle_suspicion(&self, found: &RecoveredLog) {
        let settled = if self.is_suspect(found) {
            self.keep_suspicion(found)
        } else {
            self.drop_suspicion(found)
        };
        if let Err(error) = settled {
            let path = self.path(SUSPECTED);
            tracing::warn!(%path, %error, "cannot record whether the log may be a copy");
        }
    }

    fn keep_suspicion(&self, found: &RecoveredLog) -> io::Result<()> {
        let dir = self.data_dir();
        dir.remove_file(ACCEPTED)?;
        // Written in place, because the marker may be the only trace that is left.
        let mut marker = dir.open_file(SUSPECTED, OFlags::WRONLY | OFlags::CREATE)?;
        let text = marker_text(found);
        marker.write_all(text.as_bytes())?;
        marker.set_len(text.len() as u64)?;
        marker.sync_all()?;
        dir.sync()?;
        // An idle log would otherwise raise the suspicion again after a leader has lifted it.
        self.recreated_segment(found)
            .map_or(Ok(()), |file| file.set_modified(SystemTime::now()))
    }

    fn drop_suspicion(&self, found: &RecoveredLog) -> io::Result<()> {
        // An empty directory may be a mistake, and the end of a corrupt log is unknown.
        if !found.is_empty() && found.corrupt_range.is_none() {
            self.remove_stop_records_after(found.tail.zxid);
        }
        self.records_stop
            .store(!found.is_empty(), Ordering::Release);
        self.remove_markers()
    }

    /// Call once a member has had a leader, whose log replaces every doubt about its own.
    pub(crate) fn lift_suspicion(&self) {
        self.remove_stop_records_after(self.durable());
        self.records_stop.store(true, Ordering::Release);
        // A marker that stays behind only makes the next start wait for its peers.
        let _ = self.remove_markers();
    }

    fn remove_stop_records_after(&self, zxid: Zxid) {
        for record in self.stop_records().filter(|record| record.zxid > zxid) {
            record.remove();
        }
    }

    fn remove_markers(&self) -> io::Result<()> {
        let dir = self.data_dir();
        if !dir.contains(SUSPECTED) && !dir.contains(ACCEPTED) {
            return Ok(());
        }
        dir.remove_file(SUSPECTED)?;
        dir.remove_file(ACCEPTED)?;
        dir.sync()
    }
}

fn marker_text(found: &RecoveredLog) -> String {
    format!("disk {:032x}\n", found.superblock.disk_id)
}

fn shows_copy(record: &StopRecord, found: &RecoveredLog) -> bool {
    let superblock = &found.superblock;
    // A restore on every server can repeat the cluster id. It leaves a new disk without a segment.
    let is_restored = record.disk_id != superblock.disk_id && found.segment_of_tail().is_none();
    // The end of a corrupt log is unknown until peers have repaired it.
    let is_shorter = found.corrupt_range.is_none() && found.tail.zxid < record.zxid;
    record.cluster == superblock.cluster && is_shorter && !is_restored
}
