//! The thread that watches what other programs do to the directories of a running server.
//!
//! A check may block, start a repair and write the file `acknowledged`. So only this thread checks,
//! and others wait for it only briefly.

use super::FileDisk;
use super::deletions::FileChanges;
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::time::{Duration, Instant};
use std::{io, thread};

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// A status reports the previous check if the next one takes longer than this.
const STATUS_WAIT: Duration = Duration::from_millis(250);

/// Asks for a check.
struct CheckRequest {
    /// The server is about to exit.
    is_last: bool,
    /// The watcher drops this after the check.
    _done: mpsc::Sender<()>,
}

pub(super) struct FileWatcher {
    last_result: Arc<Mutex<FileChanges>>,
    requests: mpsc::Sender<CheckRequest>,
}

impl FileWatcher {
    pub(super) fn start(disk: Weak<FileDisk>) -> io::Result<FileWatcher> {
        let last_result = Arc::new(Mutex::default());
        let (requests, received) = mpsc::channel();
        let result = last_result.clone();
        thread::Builder::new()
            .name("files".into())
            .spawn(move || watch(&disk, &result, &received))?;
        Ok(FileWatcher {
            last_result,
            requests,
        })
    }

    fn wait_for_check(&self, is_last: bool, wait: Duration) {
        let (_done, is_done) = mpsc::channel();
        if self.requests.send(CheckRequest { is_last, _done }).is_ok() {
            let _ = is_done.recv_timeout(wait);
        }
    }
}

fn watch(disk: &Weak<FileDisk>, result: &Mutex<FileChanges>, asked: &mpsc::Receiver<CheckRequest>) {
    let mut requests: Vec<CheckRequest> = Vec::new();
    let mut contents_due = Instant::now();
    while let Some(disk) = disk.upgrade() {
        if requests.iter().any(|request| request.is_last) {
            disk.check_before_exit();
            return disk.write_stop_record();
        }

        // This reads from the disk, so requests do not make it more frequent.
        if Instant::now() >= contents_due {
            disk.check_contents();
            contents_due = Instant::now() + CHECK_EVERY;
        }
        let changes = disk.check_files();
        *result.lock().expect("lock is not poisoned") = changes;
        drop(disk);

        requests.clear();
        let until_due = contents_due.saturating_duration_since(Instant::now());
        requests.extend(asked.recv_timeout(until_due));
        requests.extend(asked.try_iter());
    }
}

impl FileDisk {
    /// Makes [`FileDisk::file_changes`] current, unless the disk is slow.
    pub(crate) fn wait_for_file_check(&self) {
        if let Some(watcher) = self.watcher.get() {
            watcher.wait_for_check(false, STATUS_WAIT);
        }
    }

    /// Returns what other programs had done to the directories at the last check.
    pub(crate) fn file_changes(&self) -> FileChanges {
        let Some(watcher) = self.watcher.get() else {
            return FileChanges::default();
        };
        let changes = watcher.last_result.lock().expect("lock is not poisoned");
        changes.clone()
    }

    /// Makes the last check of this run. A disk that hangs holds up the caller only for `wait`.
    pub(crate) fn stop_watching(&self, wait: Duration) {
        if let Some(watcher) = self.watcher.get() {
            watcher.wait_for_check(true, wait);
        }
    }
}
