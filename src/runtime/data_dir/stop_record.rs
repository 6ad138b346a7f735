//! The file `stopped`, in which a member notes where its log ended when it last stopped. It lies
//! outside the data directory, so an old copy of that directory does not bring its own.
//!
//! ```text
//! cluster <cluster id in hexadecimal>
//! disk <disk id in hexadecimal>
//! zxid <the last durable zxid in hexadecimal>
//! ```
//! The file is `/srv/data.stopped` for `/srv/data`, or else in the directory of `records`. A server
//! that can write to neither does without.

use super::FileDisk;
use crate::records;
use falconer_log::superblock;
use falconer_wire::zxid::Zxid;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

const NAME: &str = "stopped";

pub(super) struct StopRecord {
    file: PathBuf,
    pub cluster: u128,
    pub disk_id: u128,
    pub zxid: Zxid,
}

impl StopRecord {
    fn read(file: PathBuf) -> Option<StopRecord> {
        let text = std::fs::read_to_string(&file).ok()?;
        let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
        Some(StopRecord {
            cluster: u128::from_str_radix(field("cluster ")?, 16).ok()?,
            disk_id: u128::from_str_radix(field("disk ")?, 16).ok()?,
            zxid: Zxid::from_hex(field("zxid ")?).ok()?,
            file,
        })
    }

    pub(super) fn remove(&self) {
        // A record that stays behind at worst makes a later start wait for its peers.
        let _ = std::fs::remove_file(&self.file);
    }
}

fn places(data_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let beside = data_dir.with_added_extension(NAME);
    std::iter::once(beside).chain(records::second_place(data_dir, NAME))
}

impl FileDisk {
    pub(super) fn stop_records(&self) -> impl Iterator<Item = StopRecord> {
        let data_dir = self.data.configured();
        places(data_dir)
            .filter(|file| records::is_trusted(file, data_dir))
            .filter_map(StopRecord::read)
    }

    /// Call once the last write of this run is durable.
    pub(super) fn write_stop_record(&self) {
        // A script that deletes the directory during the stop may be deleting its parent too.
        let has_data = self.data_dir().contains(superblock::FILE_NAME);
        if !self.records_stop.load(Ordering::Acquire) || !has_data {
            return;
        }
        let place = places(self.data.configured()).find(|file| records::is_writable(file));
        let (Some(own), Some(file)) = (self.expected_superblock(), place) else {
            return;
        };

        let text = format!(
            "cluster {:032x}\ndisk {:032x}\nzxid {:016x}\n",
            own.cluster,
            own.disk_id,
            self.durable()
        );
        if let Err(error) = records::write(&file, &text) {
            tracing::warn!(
                path = %file.display(),
                %error,
                "cannot write this file; the next start may not recognise an old copy of the log"
            );
        }
    }
}
