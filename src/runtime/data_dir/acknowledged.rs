//! The file `acknowledged`, which keeps the next start from serving less than this run has
//! acknowledged. It exists only while the configured paths do not lead to all of the data.
//!
//! ```text
//! disk <disk id in hexadecimal>
//! zxid <the last durable zxid in hexadecimal>
//! path <where the data directory is, if the configured path leads elsewhere>
//! ```
//! Unlike a data file, it follows the configured path, because that is where the next start looks.
//! If the path leads nowhere, the file is in the nearest directory above it, and is named after the
//! rest of the path: `/srv/a-data.acknowledged` for `/srv/a/data`. If that place is not
//! writable, the file is in the directory of `records`.

use super::FileDisk;
use super::displacement::holds_only_own_data;
use crate::records;
use falconer_log::superblock::Superblock;
use falconer_log::verdict::AcknowledgedRecord;
use falconer_wire::zxid::Zxid;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

const NAME: &str = "acknowledged";

fn read(file: PathBuf) -> Option<AcknowledgedRecord> {
    let text = std::fs::read_to_string(&file).ok()?;
    let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
    Some(AcknowledgedRecord {
        disk_id: u128::from_str_radix(field("disk ")?, 16).ok()?,
        zxid: Zxid(u64::from_str_radix(field("zxid ")?, 16).ok()?),
        data_dir: field("path ").map(PathBuf::from),
        file,
    })
}

fn write(record: &AcknowledgedRecord) -> io::Result<()> {
    let mut text = format!(
        "disk {:032x}\nzxid {:016x}\n",
        record.disk_id, record.zxid.0
    );
    if let Some(path) = &record.data_dir {
        text += &format!("path {}\n", path.display());
    }
    records::write(&record.file, &text)
}

/// Returns the places of the record for the data directory `configured`, from the inside out.
fn places(configured: &Path) -> impl Iterator<Item = PathBuf> {
    configured.ancestors().map(move |above| {
        let rest = configured.strip_prefix(above).expect("an ancestor");
        match rest.to_string_lossy().replace('/', "-") {
            rest if rest.is_empty() => above.join(NAME),
            rest => above.join(format!("{rest}.{NAME}")),
        }
    })
}

#[derive(Default)]
pub(super) struct AcknowledgedWrites {
    durable: AtomicU64,
    /// The record that this run has last tried to write.
    written: Mutex<Option<AcknowledgedRecord>>,
}

impl FileDisk {
    /// Call before the writes up to `zxid` are acknowledged.
    pub(crate) fn on_durable(&self, zxid: Zxid) {
        self.acknowledged.durable.store(zxid.0, Ordering::Relaxed);
    }

    pub(super) fn durable(&self) -> Zxid {
        Zxid(self.acknowledged.durable.load(Ordering::Relaxed))
    }

    /// Returns the records that earlier runs have left for this data directory.
    pub(crate) fn acknowledged_records(&self) -> Vec<AcknowledgedRecord> {
        let configured = self.data.configured();
        places(configured)
            .chain(records::second_place(configured, NAME))
            .filter(|file| records::is_trusted(file, configured))
            .filter_map(read)
            .collect()
    }

    /// Call once the data directory is accepted, formatted or quarantined.
    pub(crate) fn remove_acknowledged_records(&self) {
        for record in self.acknowledged_records() {
            remove(&record);
        }
    }

    /// Writes the record if the paths do not lead to all of the data, and otherwise removes it.
    pub(super) fn update_acknowledged_record(&self, own: &Superblock, is_incomplete: bool) {
        let written = &self.acknowledged.written;
        let mut written = written.lock().expect("lock is not poisoned");
        let next = is_incomplete.then(|| self.next_record(own)).flatten();
        if next == *written {
            return;
        }

        let last = std::mem::replace(&mut *written, next);
        let is_new_place =
            last.as_ref().map(|last| &last.file) != written.as_ref().map(|next| &next.file);
        if let Some(last) = last.filter(|_| is_new_place) {
            remove(&last);
        }

        if let Some(next) = &*written
            && let Err(error) = write(next)
            && is_new_place
        {
            tracing::warn!(
                path = %next.file.display(),
                %error,
                "cannot write this file; a restart on this path may lack acknowledged writes"
            );
        }
    }

    fn next_record(&self, own: &Superblock) -> Option<AcknowledgedRecord> {
        // The operator has discarded the data, so the next start is meant to be empty.
        let in_use = self.data.get();
        if in_use.is_deleted() {
            return None;
        }

        // The directory of another server must stay as it is.
        let configured = self.data.configured();
        let is_displaced = self.data.is_displaced();
        if is_displaced && configured.is_dir() && !holds_only_own_data(configured, own) {
            return None;
        }

        let usual = places(configured).find(|file| file.parent().is_some_and(Path::is_dir))?;
        let second = records::second_place(configured, NAME);
        Some(AcknowledgedRecord {
            file: second
                .filter(|_| !records::is_writable(&usual))
                .unwrap_or(usual),
            disk_id: own.disk_id,
            zxid: self.durable(),
            data_dir: in_use.location().filter(|_| is_displaced),
        })
    }
}

fn remove(record: &AcknowledgedRecord) {
    // A record that stays behind is harmless: the data that it asks for is there.
    let _ = std::fs::remove_file(&record.file);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_above_the_directory_is_named_after_the_rest_of_the_path() {
        assert_eq!(
            Vec::from_iter(places(Path::new("/srv/a/data"))),
            [
                "/srv/a/data/acknowledged",
                "/srv/a/data.acknowledged",
                "/srv/a-data.acknowledged",
                "/srv-a-data.acknowledged"
            ]
            .map(PathBuf::from)
        );
    }
}
