//! Detects at startup that intact data files lack acknowledged writes, because an operator has
//! moved, replaced or hidden files under the last run.

use crate::lifecycle::EXIT_CORRUPT;
use crate::logging;
use crate::os::files::{AcknowledgedRecord, FileDisk};
use falconer_core::log::recovery::RecoveredLog;

const MANUAL: &str = "docs/operating/recover-from-disaster.md#moved-directories";

/// Why the data files are incomplete.
pub(super) enum LostWrites {
    /// The last run had more data than the configured paths lead to.
    Recorded(AcknowledgedRecord),
    /// The files were moved, and the log has continued in this directory.
    ContinuedIn(String),
}

impl LostWrites {
    /// Examines a directory that has no data.
    pub(super) fn of_empty(disk: &FileDisk) -> Option<LostWrites> {
        let records = disk.acknowledged_records();
        records.into_iter().next().map(LostWrites::Recorded)
    }

    pub(super) fn of(disk: &FileDisk, found: &RecoveredLog) -> Option<LostWrites> {
        // The end of a corrupt log is unknown until peers have repaired it.
        let is_ahead = |record: &AcknowledgedRecord| {
            found.corrupt_range.is_none()
                && record.disk_id == found.superblock.disk_id
                && record.zxid > found.tail.zxid
        };
        let recorded = disk.acknowledged_records().into_iter().find(is_ahead);

        let continued = found.continued_in(disk).map(LostWrites::ContinuedIn);
        continued.or(recorded.map(LostWrites::Recorded))
    }

    pub(super) fn cause(&self, disk: &FileDisk) -> String {
        let (data_dir, log_dir) = disk.dirs();
        match self {
            LostWrites::Recorded(record) => {
                let location = record.data_dir.as_ref().map_or(String::new(), |path| {
                    format!("; its data directory was then {}", path.display())
                });
                format!(
                    "{} lacks acknowledged writes: the server had reached zxid {} when its files \
                     were moved, replaced or hidden by a mount{location}",
                    data_dir.display(),
                    record.zxid
                )
            }
            LostWrites::ContinuedIn(other) => format!(
                "{} lacks acknowledged writes: its files were moved while the server ran, and the \
                 log has continued in {other}",
                log_dir.display()
            ),
        }
    }

    /// Ends a server that has no peer to fetch the writes from.
    pub(super) fn exit(&self, disk: &FileDisk) -> ! {
        let remedy = match self {
            LostWrites::Recorded(record) => format!(
                "Start the server on those files. To start without the writes, delete {}",
                record.file.display()
            ),
            LostWrites::ContinuedIn(_) => {
                "Move the files back with `mv -n`, which keeps the newer \
                                           ones, and start the server there"
                    .into()
            }
        };
        logging::announce_fatal(format_args!(
            "{}. Nothing was changed. {remedy}. See {MANUAL}",
            self.cause(disk)
        ));
        std::process::exit(EXIT_CORRUPT.into())
    }
}
