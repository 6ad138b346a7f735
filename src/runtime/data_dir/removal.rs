//! Removes large files without stalling the log.
//!
//! On a file system mounted with `discard`, freeing 200 MB at once blocks log writes for about 100
//! ms. The file is therefore unlinked immediately and a thread truncates it in chunks. A file that
//! is open elsewhere or has another hard link is not truncated.
//!
//! A nearly full disk gets the space back at once. The log removes a snapshot there because it
//! needs that space for its next segment, and would otherwise find the disk full and reject writes.

use super::directory::Directory;
use crate::os::sys;
use falconer_core::feed::is_change_file;
use falconer_wire::limits::SEGMENT_BYTES;
use rustix::fs::OFlags;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};
use std::{io, thread};

const CHUNK_BYTES: u64 = 2 << 20;
/// After each chunk the thread sleeps for as long as the chunk took, plus this.
const PAUSE: Duration = Duration::from_millis(1);
/// Time for a reader that resolved the name just before the unlink to finish opening the file.
const GRACE: Duration = Duration::from_millis(200);

/// Unlinks the file, if it exists, and returns the truncating thread, if one was started. The caller
/// need not join it.
pub(super) fn remove(
    dir: &Directory,
    name: &str,
) -> io::Result<Option<thread::JoinHandle<io::Result<()>>>> {
    // A change file must free its space at once, and syncing it would write data that is about to
    // be discarded.
    let is_gradual = !is_change_file(name) && !is_space_needed(dir, name);
    let file = is_gradual
        .then(|| dir.open_file(name, OFlags::RDWR).ok())
        .flatten();
    dir.remove_file(name)?;
    let is_large = |file: &File| {
        file.metadata()
            .is_ok_and(|metadata| metadata.len() > CHUNK_BYTES)
    };
    // If anything fails from here on, closing the file frees the remaining blocks.
    Ok(file.filter(is_large).and_then(|file| {
        thread::Builder::new()
            .name("removal".into())
            .spawn(move || shrink(&file))
            .ok()
    }))
}

/// Returns whether the disk lacks room for a log segment and another file like `name`.
fn is_space_needed(dir: &Directory, name: &str) -> bool {
    let (Ok(file), Ok((free_bytes, total_bytes))) = (dir.facts(name), dir.room()) else {
        return false;
    };
    total_bytes > 0 && free_bytes < SEGMENT_BYTES as u64 + file.bytes
}

fn shrink(file: &File) -> io::Result<()> {
    thread::sleep(GRACE);
    if file.metadata()?.nlink() > 0 || !sys::is_open_once(file) {
        return Ok(());
    }
    for chunks in (0..file.metadata()?.len() / CHUNK_BYTES).rev() {
        let begin = Instant::now();
        file.set_len(chunks * CHUNK_BYTES)?;
        file.sync_data()?;
        thread::sleep(begin.elapsed() + PAUSE);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_linked_or_open_elsewhere_is_not_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let [path, link] = ["snapshot", "link"].map(|name| dir.path().join(name));
        File::create(&path)
            .unwrap()
            .set_len(3 * CHUNK_BYTES)
            .unwrap();
        let held = Directory::open(dir.path()).unwrap();
        let remove_all = |name| remove(&held, name).unwrap().map(|thread| thread.join());
        std::fs::hard_link(&path, &link).unwrap();
        remove_all("snapshot");
        let reader = File::open(&link).unwrap();
        remove_all("link");
        assert_eq!(
            (
                reader.metadata().unwrap().len(),
                path.exists(),
                link.exists()
            ),
            (3 * CHUNK_BYTES, false, false)
        );
    }
}
