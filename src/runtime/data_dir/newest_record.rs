//! Keeps the file `newest-segment` ([`falconer_log::newest`]) open for the event loop, and replaces
//! it after a deletion. Without it, a start cannot tell that the missing segments are obsolete.

use super::FileDisk;
use falconer_log::disk::Disk;
use falconer_log::newest;
use falconer_log::recovery::RecoveredLog;
use falconer_log::superblock::Superblock;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;

const NEXT_NAME: &str = "newest-segment.new";

impl FileDisk {
    pub(super) fn begin_newest_record(&self, recovered: &RecoveredLog) {
        match newest::begin_run(self, &recovered.superblock, recovered.last_segment()) {
            Ok(file) => self.segment_files().record = Some(Arc::new(file.0)),
            Err(error) => {
                // A failed write may still have left a valid record, which would go stale.
                let _ = self.remove(newest::FILE_NAME);
                let path = self.path(newest::FILE_NAME);
                tracing::warn!(%path, %error, "cannot write this file; the next start needs every log segment");
            }
        }
    }

    /// Returns the file that must record each new segment. Call after [`FileDisk::begin_segment`].
    pub(crate) fn newest_record(&self) -> Option<Arc<File>> {
        self.segment_files().record.clone()
    }

    /// Creates the file again if it was deleted. A moved one stays current where it is.
    pub(super) fn replace_newest_record(&self, own: &Superblock) {
        let is_deleted = |file: Arc<File>| file.metadata().is_ok_and(|file| file.nlink() == 0);
        if self.newest_record().is_some_and(is_deleted) {
            // The next check tries again, and the repair does not depend on the file.
            let _ = self.create_newest_record(own);
        }
    }

    /// The file gets its name only once the event loop updates it, so it is never stale.
    fn create_newest_record(&self, own: &Superblock) -> io::Result<()> {
        let dir = self.log().get();
        let flags = self.flags_for(newest::FILE_NAME);
        let file = Arc::new(dir.replace_file(NEXT_NAME, flags)?);
        loop {
            let generation = self.segment_files().generation();
            file.write_all_at(&newest::record(own, generation), 0)?;
            file.sync_all()?;

            // A segment that has begun meanwhile is recorded only in the deleted file.
            let mut files = self.segment_files();
            if files.generation() == generation {
                let deleted = files.record.replace(file);
                // Closing a deleted file frees its blocks, which must not happen under the lock.
                drop(files);
                drop(deleted);
                break;
            }
        }
        dir.rename(NEXT_NAME, &dir, newest::FILE_NAME)?;
        dir.sync()
    }
}
