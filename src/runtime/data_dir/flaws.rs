//! Finds and describes the [`Flaw`] of data files, for the server and for the commands that read a
//! stopped server's files.

use super::FileDisk;
use falconer_log::disk::Disk;
use falconer_log::recovery::RecoveredLog;
use falconer_log::superblock;
use falconer_log::verdict::{Evidence, Flaw, Peers, Verdict};

impl FileDisk {
    /// Returns why a server without peers would refuse these readable files.
    pub fn flaw_of(&self, found: &RecoveredLog) -> Option<Flaw> {
        let records = self.acknowledged_records();
        match Evidence::gather(self, Ok(found), records, Peers::None).verdict() {
            Verdict::Refuse(flaw) => Some(flaw),
            _ => None,
        }
    }

    pub fn describe_flaw(&self, flaw: &Flaw) -> String {
        let (data_dir, log_dir) = self.dirs();
        let (data_dir, log_dir) = (data_dir.display(), log_dir.display());
        match flaw {
            Flaw::Unreadable => format!("{data_dir} cannot be recovered"),
            Flaw::Recorded(record) => {
                let location = record.data_dir.as_ref().map_or(String::new(), |path| {
                    format!("; its data directory was then {}", path.display())
                });
                format!(
                    "{data_dir} lacks acknowledged writes: the server had reached zxid {} when its \
                     files were moved, replaced or hidden by a mount{location}",
                    record.zxid
                )
            }
            Flaw::ContinuedIn(other) => format!(
                "{log_dir} lacks acknowledged writes: its files were moved while the server ran, \
                 and the log has continued in {other}"
            ),
            Flaw::StaleLog(zxid) => format!(
                "the log in {log_dir} is an old copy: the server has acknowledged writes up to {zxid}"
            ),
            Flaw::StaleSuperblock => {
                format!("{} is older than the log", self.path(superblock::FILE_NAME))
            }
        }
    }
}
