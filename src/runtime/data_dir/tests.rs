//! Tests of the data directory on real file systems.

use super::quarantine::{QUARANTINE_STAGING, quarantine_dir_name};
use super::*;
use falconer_log::is_data_file;
use falconer_log::recovery::{self, FormatOptions};
use falconer_log::testing::log_model::{self, LogModel, LogTestServer, start};
use std::os::unix::fs::PermissionsExt;

#[test]
fn more_parts_than_one_system_call_takes_are_written_in_order() {
    let directory = tempfile::tempdir().unwrap();
    let disk = FileDisk::open(directory.path(), directory.path()).unwrap();
    let parts: Vec<Vec<u8>> = (0..3000)
        .map(|number| vec![number as u8; number % 7])
        .collect();
    disk.write_parts_at(
        &disk.create("changes.0").unwrap(),
        5,
        &Vec::from_iter(parts.iter().map(Vec::as_slice)),
    )
    .unwrap();
    assert_eq!(
        std::fs::read(directory.path().join("changes.0")).unwrap()[5..],
        parts.concat()
    );
}

#[test]
fn a_snapshot_write_that_o_direct_rejects_goes_through_the_page_cache() {
    let dir = tempfile::tempdir_in("/var/tmp").unwrap();
    let disk = FileDisk::open(dir.path(), dir.path()).unwrap();
    let file = disk.create("snapshot.0000000100000001").unwrap();
    disk.bypass_cache(&file, true);

    disk.write_at(&file, 0, b"no whole block").unwrap();
    let mut read = [0; 14];
    disk.read_back_at(&file, 0, &mut read).unwrap();
    assert_eq!(&read, b"no whole block");
}

/// Runs a server several times on real files, with separate log and data directories.
fn run_repeatedly(root: &Path) {
    let data = root.join("data");
    let log = root.join("log");
    let mut model = LogModel::default();
    for run in 1..4 {
        let disk = FileDisk::open(&data, &log).unwrap();
        LogTestServer::run(&disk, &mut model, run, 120).unwrap();
    }
    let disk = FileDisk::open_existing(&data, &log).unwrap();
    let found = start(&disk, &mut model).unwrap();
    assert_eq!(model.check(&disk, &found), model.history.len());
    assert_eq!(found.superblock.boot, 4);
    assert!(log.join("log.0000").exists() && data.join("superblock").exists());
    for name in disk.list().unwrap() {
        let mode = std::fs::metadata(disk.path(&name))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
    assert_eq!(
        std::fs::metadata(&data).unwrap().permissions().mode() & 0o777,
        0o700
    );
}

#[test]
fn the_log_works_on_a_real_disk() {
    run_repeatedly(tempfile::tempdir().unwrap().path());
    // The default temporary directory may be in memory, so also test on a disk.
    if let Ok(dir) = tempfile::tempdir_in("/var/tmp") {
        run_repeatedly(dir.path());
    }
}

#[test]
fn the_log_works_on_tmpfs() {
    let Ok(dir) = tempfile::tempdir_in("/dev/shm") else {
        return;
    };
    run_repeatedly(dir.path());
}

#[test]
fn the_log_works_without_o_direct() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = LogModel::default();
    for run in 1..3 {
        let mut disk = FileDisk::open(dir.path(), dir.path()).unwrap();
        disk.direct = false;
        LogTestServer::run(&disk, &mut model, run, 120).unwrap();
    }
}

#[test]
fn an_interrupted_quarantine_is_completed() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    let log = root.path().join("log");
    for number in 1..3 {
        LogTestServer::run(
            &FileDisk::open(&data, &log).unwrap(),
            &mut LogModel::default(),
            1,
            120,
        )
        .unwrap();
        let disk = FileDisk::open(&data, &log).unwrap();
        let names: Vec<String> = disk
            .list()
            .unwrap()
            .into_iter()
            .filter(|name| is_data_file(name))
            .collect();
        assert!(names.len() > 2 && disk.has_quarantine() == (number > 1));
        // Simulate a crash during the move, which the next start must complete.
        std::fs::create_dir(data.join(QUARANTINE_STAGING)).unwrap();
        std::fs::rename(
            data.join("superblock"),
            data.join(QUARANTINE_STAGING).join("superblock"),
        )
        .unwrap();
        assert!(disk.is_quarantine_pending());
        assert_eq!(
            disk.quarantine().unwrap(),
            data.canonicalize()
                .unwrap()
                .join(quarantine_dir_name(number))
        );
        assert!(
            !disk.is_quarantine_pending()
                && !disk.list().unwrap().iter().any(|name| is_data_file(name))
        );
        let both = FileDisk::open_existing(
            &data.join(quarantine_dir_name(number)),
            &log.join(quarantine_dir_name(number)),
        )
        .unwrap();
        let kept: Vec<String> = both
            .list()
            .unwrap()
            .into_iter()
            .filter(|name| is_data_file(name))
            .collect();
        assert_eq!(kept, names);
        assert!(recovery::inspect(&both).is_ok());
    }
}

#[test]
fn pruning_keeps_the_last_admitted_copy_and_the_files_of_operators() {
    let dir = tempfile::tempdir().unwrap();
    let disk = FileDisk::open(dir.path(), dir.path()).unwrap();
    let kept_after = |disks: &[bool]| {
        for member in disks {
            recovery::format(
                &disk,
                &FormatOptions {
                    member: *member,
                    ..log_model::FORMAT
                },
            )
            .unwrap();
            disk.quarantine().unwrap();
        }
        (1..9)
            .filter(|number| {
                dir.path()
                    .join(quarantine_dir_name(number))
                    .join("log.0000")
                    .exists()
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(
        kept_after(&[true, true, false, false, false, false]),
        [1, 2, 5, 6]
    );
    std::fs::write(dir.path().join("damaged-2/notes"), "").unwrap();
    assert_eq!(kept_after(&[true]), [1, 6, 7]);
    assert!(dir.path().join("damaged-2/notes").exists() && !dir.path().join("damaged-5").exists());
}

#[test]
fn the_quarantined_files_of_another_ensemble_are_never_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let disk = FileDisk::open(dir.path(), dir.path()).unwrap();
    for cluster in [1, 1, 2, 2, 2, 2] {
        let format = FormatOptions {
            cluster,
            member: true,
            ..log_model::FORMAT
        };
        recovery::format(&disk, &format).unwrap();
        disk.quarantine().unwrap();
    }
    let is_kept = |number: &u32| dir.path().join(quarantine_dir_name(number)).exists();
    assert_eq!(Vec::from_iter((1..9).filter(is_kept)), [1, 2, 5, 6]);
}

#[test]
fn symlinks_in_the_directory_are_not_followed() {
    let dir = tempfile::tempdir().unwrap();
    let elsewhere = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&elsewhere, "precious").unwrap();
    for name in &[PROBE, LOCK] {
        std::os::unix::fs::symlink(&elsewhere, dir.path().join(name)).unwrap()
    }
    assert!(FileDisk::open(dir.path(), dir.path()).is_err());
    std::fs::remove_file(dir.path().join(LOCK)).unwrap();
    FileDisk::open(dir.path(), dir.path()).unwrap();
    assert_eq!(std::fs::read(&elsewhere).unwrap(), b"precious");
}

#[test]
fn files_are_written_in_the_locked_directories_whatever_their_paths_name_later() {
    let root = tempfile::tempdir().unwrap();
    let [data, log, moved_data, moved_log] =
        ["data", "log", "moved-data", "moved-log"].map(|name| root.path().join(name));
    let disk = FileDisk::open(&data, &log).unwrap();
    for (path, moved) in [(&data, &moved_data), (&log, &moved_log)] {
        std::fs::rename(path, moved).unwrap();
        std::fs::create_dir(path).unwrap();
    }

    let mut model = LogModel::default();
    LogTestServer::run(&disk, &mut model, 1, 120).unwrap();
    disk.quarantine().unwrap();
    assert_eq!(disk.check_files().displaced, ["data.dir", "data.log_dir"]);

    for path in [data, log] {
        assert_eq!(std::fs::read_dir(path).unwrap().count(), 0);
    }
    let [data, log] = [moved_data, moved_log].map(|dir| dir.join(quarantine_dir_name(1)));
    let kept = ReadOnlyDisk::new(&data, &log);
    let found = recovery::inspect(&kept).unwrap();
    assert_eq!(model.check(&kept, &found), model.history.len());
}

#[test]
fn a_locked_directory_reports_the_holder() {
    let dir = tempfile::tempdir().unwrap();
    let _first = FileDisk::open(dir.path(), dir.path()).unwrap();
    let second = FileDisk::open(dir.path(), dir.path())
        .err()
        .unwrap()
        .to_string();
    assert!(
        second.contains(&format!("is in use by process {};", std::process::id())),
        "{second}"
    );
}

#[test]
fn open_existing_creates_no_directory() {
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("none");
    assert!(FileDisk::open_existing(&missing, &missing).is_err());
    assert!(!missing.exists());
}
