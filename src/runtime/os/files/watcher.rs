//! The thread that watches what other programs do to the directories of a running server.
//!
//! A check may block, start a repair and write the file `acknowledged`. So only this thread checks,
//! and the status reads its last result.

use super::FileDisk;
use super::deletions::FileChanges;
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::time::Duration;
use std::{io, thread};

const CHECK_EVERY: Duration = Duration::from_millis(500);

/// Closed by the watcher once it has made its last check.
type Done = mpsc::Sender<()>;

pub(super) struct FileWatcher {
    last_result: Arc<Mutex<FileChanges>>,
    stop: mpsc::Sender<Done>,
}

impl FileWatcher {
    pub(super) fn start(disk: Weak<FileDisk>) -> io::Result<FileWatcher> {
        let last_result = Arc::new(Mutex::default());
        let (stop, stop_request) = mpsc::channel();
        let result = last_result.clone();
        thread::Builder::new()
            .name("files".into())
            .spawn(move || watch(&disk, &result, &stop_request))?;
        Ok(FileWatcher { last_result, stop })
    }
}

fn watch(disk: &Weak<FileDisk>, result: &Mutex<FileChanges>, stop: &mpsc::Receiver<Done>) {
    let mut done = None;
    while let Some(disk) = disk.upgrade() {
        if done.is_some() {
            return disk.check_before_exit();
        }

        disk.check_contents();
        let changes = disk.check_files();
        *result.lock().expect("lock is not poisoned") = changes;
        drop(disk);
        done = stop.recv_timeout(CHECK_EVERY).ok();
    }
}

impl FileDisk {
    /// Returns what the last check has found. Does not block.
    pub(crate) fn file_changes(&self) -> FileChanges {
        self.watcher
            .get()
            .map_or_else(FileChanges::default, |watcher| {
                let changes = watcher.last_result.lock().expect("lock is not poisoned");
                changes.clone()
            })
    }

    /// Makes the last check of this run. A disk that hangs holds up the caller only for `wait`.
    pub(crate) fn stop_watching(&self, wait: Duration) {
        let (done, is_done) = mpsc::channel();
        if let Some(watcher) = self.watcher.get()
            && watcher.stop.send(done).is_ok()
        {
            let _ = is_done.recv_timeout(wait);
        }
    }
}
