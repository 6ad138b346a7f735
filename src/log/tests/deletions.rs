//! Tests of files that another program deletes: each file and each pair, in young and old logs.

use crate::continuation::add_note;
use crate::disk::Disk;
use crate::newest;
use crate::recovery::{self, FormatOptions, RecoveryError, inspect, open};
use crate::salvage::salvage;
use crate::segment::{file_name, slot_of};
use crate::superblock;
use crate::testing::disk::SimDisk;
use crate::testing::log_model::{CLUSTER, FORMAT, LogModel, LogTestServer, write_snapshot};
use falconer_wire::limits::BLOCK_BYTES;

const AGES: [u32; 4] = [4, 30, 70, 140];

/// Returns an idle server whose last write follows its last snapshot.
fn running<'d>(disk: &'d SimDisk, model: &mut LogModel, steps: u32) -> LogTestServer<'d, SimDisk> {
    let mut server = LogTestServer::run(disk, model, steps.into(), steps).unwrap();
    for _ in 0..30 {
        server.snapshot(model).unwrap();
        server.background(model).unwrap();
    }
    server.append_random(model).unwrap();
    server.tick(model, 1000).unwrap();
    server
}

fn stopped(steps: u32) -> (SimDisk, LogModel) {
    let disk = SimDisk::new(1);
    let mut model = LogModel::default();
    running(&disk, &mut model, steps);
    (disk, model)
}

/// Returns each name by itself, and each pair.
fn selections(names: &[String]) -> Vec<Vec<String>> {
    let mut all = Vec::new();
    for (index, name) in names.iter().enumerate() {
        all.push(vec![name.clone()]);
        all.extend(
            names[..index]
                .iter()
                .map(|other| vec![other.clone(), name.clone()]),
        );
    }
    all
}

fn without(disk: &SimDisk, names: &[String]) -> SimDisk {
    let copy = disk.fork();
    for name in names {
        copy.remove(name).unwrap();
    }
    copy
}

#[test]
fn a_stopped_server_needs_exactly_the_segments_after_its_snapshot() {
    for steps in AGES {
        let (disk, model) = stopped(steps);
        let intact = inspect(&disk).unwrap();
        let names: Vec<String> = (0..intact.slots).map(file_name).collect();
        for deleted in selections(&names) {
            let copy = without(&disk, &deleted);
            let mut needed = intact.segments[intact.first_segment..].iter();
            let Some(gap) =
                needed.find(|segment| deleted.contains(&file_name(segment.header.slot)))
            else {
                assert_eq!(model.check(&copy, &open(&copy).unwrap()), model.acked);
                assert_eq!(inspect(&copy).unwrap().missing_segments(), [""; 0]);
                continue;
            };

            assert!(
                open(&copy)
                    .unwrap_err()
                    .to_string()
                    .contains("the file is missing")
            );
            let kept = gap.header.base.zxid.max(intact.superblock.snapshot_zxid());
            assert_eq!(salvage(&copy).unwrap().log.tail.zxid, kept, "{deleted:?}");
        }
    }
}

#[test]
fn the_record_of_an_earlier_run_proves_nothing() {
    let (disk, model) = stopped(AGES[0]);
    let unused = open(&disk).unwrap().blank[0];
    disk.remove(&file_name(unused)).unwrap();
    assert!(inspect(&disk).is_err());
    assert_eq!(salvage(&disk).unwrap().log.tail, model.tail());
}

#[test]
fn the_whole_history_is_salvaged_without_a_superblock() {
    for steps in AGES {
        let (disk, model) = stopped(steps);
        let copy = without(&disk, &superblock::FILES.map(String::from));
        assert_eq!(
            model.check(&copy, &salvage(&copy).unwrap().log),
            model.acked
        );
    }
}

#[test]
fn a_log_is_salvaged_after_another_ensemble_has_overwritten_its_superblock() {
    let intruder = SimDisk::new(2);
    let format = FormatOptions {
        cluster: CLUSTER + 1,
        ..FORMAT
    };
    recovery::format(&intruder, &format).unwrap();

    for steps in AGES {
        let (disk, model) = stopped(steps);
        for name in superblock::FILES {
            disk.overwrite(name, 0, &intruder.contents(name));
        }
        assert!(matches!(inspect(&disk), Err(RecoveryError::Foreign { .. })));

        let salvaged = salvage(&disk).unwrap();
        assert!(salvaged.is_overwritten);
        assert_eq!(model.check(&disk, &salvaged.log), model.acked);
    }
}

#[test]
fn only_a_note_in_the_last_segment_shows_that_the_log_has_continued_elsewhere() {
    let (disk, _) = stopped(AGES[2]);
    let found = inspect(&disk).unwrap();
    assert!(found.segments.len() > 1);

    for segment in &found.segments {
        assert_eq!(found.continued_in(&disk), None);
        let name = file_name(segment.header.slot);
        let mut block = disk.contents(&name)[..BLOCK_BYTES].to_vec();
        add_note(&mut block, &segment.header, "/srv/log");
        disk.overwrite(&name, 0, &block);
    }
    assert_eq!(found.continued_in(&disk).as_deref(), Some("/srv/log"));
    assert_eq!(inspect(&disk).unwrap(), found);
}

#[test]
fn a_running_server_replaces_any_files_and_a_crash_meanwhile_hides_no_loss() {
    for steps in AGES {
        let mut names = stopped(steps).0.list().unwrap();
        names.retain(|name| name != newest::FILE_NAME);
        let segments = names
            .iter()
            .filter(|name| slot_of(name).is_some())
            .cloned()
            .collect();
        for (case, deleted) in selections(&names).into_iter().chain([segments]).enumerate() {
            let disk = SimDisk::new(1);
            let mut model = LogModel::default();
            let mut server = running(&disk, &mut model, steps);
            for name in &deleted {
                disk.remove(name).unwrap();
            }

            let mut rounds = 0;
            while server.check_files(&mut model).unwrap() {
                if case % 2 == 0 && rounds < 5 {
                    server.append_random(&mut model).unwrap();
                }
                server.snapshot(&mut model).unwrap();
                server.background(&mut model).unwrap();
                if let Ok(found) = inspect(&disk) {
                    assert_eq!(found.tail, model.tail(), "{deleted:?}");
                }
                rounds += 1;
                assert!(rounds < 200, "{deleted:?} after {steps} steps");
            }

            disk.power_on_worst();
            assert_eq!(model.check(&disk, &open(&disk).unwrap()), model.acked);
        }
    }
}

#[test]
fn a_complete_snapshot_replaces_deleted_files_before_the_superblock_names_it() {
    let cases = AGES.map(|steps| (steps, "log."));
    for (steps, prefix) in cases.into_iter().chain([(AGES[3], "snapshot.")]) {
        let disk = SimDisk::new(1);
        let mut model = LogModel::default();
        let mut server = running(&disk, &mut model, steps);
        for name in disk.list().unwrap() {
            if name.starts_with(prefix) {
                disk.remove(&name).unwrap();
            }
        }
        assert!(server.check_files(&mut model).unwrap());
        assert!(inspect(&disk).is_err());

        let pointer = write_snapshot(&disk, model.tail()).unwrap();
        let torn = disk.fork();
        torn.overwrite(&pointer.file_name(), pointer.bytes - 8, &[1; 8]);
        assert!(inspect(&torn).is_err());

        disk.power_on_worst();
        assert_ne!(inspect(&disk).unwrap().superblock.snapshot, Some(pointer));
        assert_eq!(model.check(&disk, &open(&disk).unwrap()), model.acked);
        assert_eq!(inspect(&disk).unwrap().superblock.snapshot, Some(pointer));
    }
}
