//! Restarts a server whose tree or snapshot is corrupt, and keeps a record of it in the data
//! directory.
//!
//! The record outlives the restart. It feeds `status` and the metrics, and keeps a recurring fault
//! from filling the disk with quarantines.

use crate::data_dir::{FileDisk, FilesError};
use crate::lifecycle::{EXIT_CORRUPT, StartError, die, give_up, restart};
use crate::logging;
use falconer_admin::integrity::{REPAIR_FILE, RepairRecord};
use falconer_config::Settings;
use falconer_core::integrity::{Corruption, IntegrityConfig, Repair};
use falconer_core::pipeline::LoadError;
use falconer_log::disk::{Disk, Errno};
use falconer_log::recovery::{self, RecoveredLog};

/// Repairs less than this far apart count as a recurrence of one fault.
const RECURRENCE_MS: i64 = 3_600_000;
/// A server that is outvoted again after this many repairs in a row exits.
const IN_A_ROW_MAX: u64 = 3;

/// Returns the record in the data directory, unless it is missing or unreadable.
pub(crate) fn last_repair(disk: &FileDisk) -> Option<RepairRecord> {
    serde_json::from_slice(&disk.data_dir().read(REPAIR_FILE).ok()?).ok()
}

fn is_recent(record: &RepairRecord, wall_ms: i64) -> bool {
    (record.at_ms..record.at_ms + RECURRENCE_MS).contains(&wall_ms)
}

pub(crate) fn integrity_config(
    disk: &FileDisk,
    config: &Settings,
    wall_ms: i64,
) -> IntegrityConfig {
    let was_reloaded =
        last_repair(disk).is_some_and(|last| !last.quarantined && is_recent(&last, wall_ms));
    IntegrityConfig {
        scrub_interval_ms: config.data.scrub_interval_ms,
        was_reloaded,
    }
}

/// Returns the repair to make, or `None` if the server must exit. `allowed` is what the ensemble
/// allows, and `earlier` counts the repairs in a row before this one. The files of a server with
/// corrupt memory are intact, so it can always fall back on them.
fn choose(
    corruption: &Corruption,
    allowed: Repair,
    earlier: u64,
    has_room: bool,
) -> Option<Repair> {
    match corruption {
        Corruption::Memory { .. } if earlier > 0 || !has_room => Some(Repair::Reload),
        Corruption::Minority { .. } if allowed == Repair::Resync && earlier >= IN_A_ROW_MAX => None,
        _ => Some(allowed),
    }
}

/// Whether each directory could hold its files twice more: once for the new copy, and once as a
/// margin.
fn has_room_for_quarantine(disk: &FileDisk) -> bool {
    disk.directories().iter().all(|dir| {
        dir.room()
            .is_ok_and(|(free_bytes, _)| free_bytes > 2 * dir.used_bytes())
    })
}

/// Restarts a server that has left service because of `corruption`.
pub(crate) fn restart_corrupt_server(
    disk: &FileDisk,
    corruption: &Corruption,
    allowed: Repair,
    wall_ms: i64,
) -> ! {
    let last = last_repair(disk).unwrap_or_default();
    let earlier = if is_recent(&last, wall_ms) {
        last.in_a_row
    } else {
        0
    };
    let Some(repair) = choose(corruption, allowed, earlier, has_room_for_quarantine(disk)) else {
        logging::announce_fatal(format_args!(
            "{corruption}, although it was repaired {earlier} times in a row. Exiting. Test or \
             replace the machine, then delete {}",
            disk.path(REPAIR_FILE)
        ));
        std::process::exit(EXIT_CORRUPT.into())
    };
    let quarantined = repair == Repair::Resync;
    let record = RepairRecord {
        at_ms: wall_ms,
        cause: corruption.to_string(),
        quarantined,
        count: last.count + 1,
        in_a_row: earlier + 1,
    };
    if let Err(error) = write_record(disk, &record) {
        tracing::warn!(
            path = %disk.path(REPAIR_FILE),
            %error,
            "cannot record the repair; status and metrics will not show it"
        );
    }
    if quarantined {
        restart_in_quarantine(disk);
    }
    restart("the tree will be loaded again from the data files")
}

pub(crate) fn restart_in_quarantine(disk: &FileDisk) -> ! {
    disk.condemn().unwrap_or_else(|error| match &error {
        FilesError::Io { error: cause, .. }
            if cause
                .raw_os_error()
                .is_some_and(|code| !Errno(code).is_failure()) =>
        {
            give_up(&error)
        }
        _ => die(&error),
    });
    restart("the data files will be quarantined and the data fetched from the other servers")
}

fn write_record(disk: &FileDisk, record: &RepairRecord) -> Result<(), Errno> {
    let file = disk.create(REPAIR_FILE)?;
    disk.write_at(
        &file,
        0,
        &serde_json::to_vec_pretty(record).expect("the record has only plain fields"),
    )?;
    disk.sync(&file)?;
    disk.sync_names()
}

/// Handles a failure to load the tree at startup. Release 0.1.0 could write or accept a snapshot of
/// a corrupt tree, with valid checksums. Such a file is renamed, so that the next start uses an
/// older snapshot or, failing that, the other servers. Returns if neither can help.
pub(crate) fn restart_without_bad_snapshot(
    disk: &FileDisk,
    config: &Settings,
    recovered: &RecoveredLog,
    error: LoadError,
) -> StartError {
    let (LoadError::Records(_), Some(snapshot)) = (&error, recovered.snapshot) else {
        return error.into();
    };
    let dir = disk.data_dir();
    let name = snapshot.file_name();
    let corrupt_name = format!("corrupt-{name}");
    let path = dir.path().join(&name);
    let quarantined = dir.path().join(&corrupt_name);
    let has_peers = config.ensemble.as_ref().is_some_and(|ensemble| {
        ensemble.servers.len() > 1 || recovered.superblock.has_seen_peers()
    });
    if let Err(error) = dir.rename(&name, &dir, &corrupt_name) {
        tracing::warn!(path = %path.display(), %error, "cannot rename the corrupt snapshot");
    } else if has_peers || recovery::inspect(disk).is_ok() {
        tracing::error!(path = %quarantined.display(), %error, "renamed a corrupt snapshot");
        restart("the data will be recovered without the corrupt snapshot");
    } else if let Err(error) = dir.rename(&corrupt_name, &dir, &name) {
        tracing::warn!(
            path = %quarantined.display(),
            %error,
            "cannot restore the name of the corrupt snapshot"
        );
    }
    error.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_tree::TreeDamage;
    use falconer_wire::zxid::Zxid;

    #[test]
    fn a_recurring_fault_does_not_fill_the_disk_or_stop_a_server_that_is_needed() {
        use Repair::{Reload, Resync};
        let memory = Corruption::Memory {
            zxid: Zxid(1),
            damage: TreeDamage::Digest,
        };
        let minority = Corruption::Minority { zxid: Zxid(1) };
        let cases = [
            (Resync, 0, true),
            (Resync, 0, false),
            (Resync, 2, true),
            (Resync, 3, true),
            (Reload, 0, true),
            (Reload, 9, true),
        ];
        let chosen = |corruption| {
            cases.map(|(allowed, earlier, has_room)| choose(corruption, allowed, earlier, has_room))
        };
        assert_eq!(
            chosen(&memory),
            [Resync, Reload, Reload, Reload, Reload, Reload].map(Some)
        );
        assert_eq!(
            chosen(&minority),
            [
                Some(Resync),
                Some(Resync),
                Some(Resync),
                None,
                Some(Reload),
                Some(Reload)
            ]
        );
    }
}
