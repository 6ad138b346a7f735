//! Tests of how the log shares a small disk with the snapshots, beside a peer that has stopped.

use super::sync_driver::{log, run};
use crate::disk::{Disk, Errno};
use crate::reader::{self, LogReadError};
use crate::testing::disk::{DiskFault, SimDisk};
use crate::testing::log_model::{self, CONFIG, SEGMENT_BYTES, batch_of};
use crate::{
    DiskRoom, Journal, JournalEffect, LogConfig, LogJob, recovery, release, segment, snapshot,
};
use falconer_wire::batch::LogPosition;

const GENEROUS: LogConfig = LogConfig {
    slots_for_peers: 60,
    ..CONFIG
};
/// By default each snapshot counts as this large, whatever its file holds.
const SNAPSHOT_BYTES: u64 = 2 * SEGMENT_BYTES;

struct SmallDisk {
    disk: SimDisk,
    segments_max: u64,
    journal: Journal,
    ends: Vec<LogPosition>,
    refusals: u32,
    snapshot_bytes: u64,
    has_stopped_peer: bool,
    /// Leaves the first step of the next segment in `held_job`, instead of running it.
    holds_next_segment: bool,
    held_job: Option<LogJob>,
}

impl SmallDisk {
    fn new(segments_max: u64) -> SmallDisk {
        let disk = SimDisk::new(1);
        let (journal, ends) = log(&disk, SEGMENT_BYTES, GENEROUS, 1, 5000);
        SmallDisk {
            disk,
            segments_max,
            journal,
            ends,
            refusals: 0,
            snapshot_bytes: SNAPSHOT_BYTES,
            has_stopped_peer: true,
            holds_next_segment: false,
            held_job: None,
        }
    }

    fn tail(&self) -> LogPosition {
        self.ends[self.ends.len() - 1]
    }

    fn allocated_segments(&self) -> u64 {
        let is_allocated = |name: &&String| {
            segment::slot_of(name)
                .is_some_and(|slot| !release::is_marked(&self.disk.contents(name), slot))
        };
        self.disk
            .list()
            .unwrap()
            .iter()
            .filter(is_allocated)
            .count() as u64
    }

    fn free_bytes(&self) -> u64 {
        let snapshots = self
            .disk
            .list()
            .unwrap()
            .iter()
            .filter_map(|name| snapshot::zxid_of(name))
            .count() as u64;
        (self.segments_max * SEGMENT_BYTES).saturating_sub(
            self.allocated_segments() * SEGMENT_BYTES + snapshots * self.snapshot_bytes,
        )
    }

    /// Executes the effects, and measures the disk after each job.
    fn settle(&mut self, mut effects: Vec<JournalEffect>, now_ms: u64) {
        while let Some(effect) = effects.pop() {
            match effect {
                JournalEffect::Write {
                    op,
                    slot,
                    offset,
                    frame,
                } => {
                    log_model::write(&self.disk, slot, offset, frame.bytes()).unwrap();
                    self.journal.on_written(op, Ok(()), now_ms, &mut effects);
                }
                JournalEffect::Background(
                    job @ (LogJob::Create { .. } | LogJob::Refill { .. }),
                ) if self.holds_next_segment => {
                    self.held_job = Some(job);
                }
                JournalEffect::Background(job) => {
                    let result = job.run(&self.disk);
                    self.journal.set_disk_room(DiskRoom {
                        free_bytes: self.free_bytes(),
                        holds_snapshots: true,
                    });
                    self.journal.background_done(result, now_ms, &mut effects);
                }
                _ => {}
            }
        }
    }

    /// Appends a batch, and returns the time.
    fn append(&mut self) -> u64 {
        let batch = batch_of(self.tail(), self.tail().zxid.next(), &[5000]);
        let mut effects = Vec::new();
        let now_ms = 1000 * self.ends.len() as u64;
        self.journal.observe(self.snapshot_bytes, now_ms);
        self.journal.set_disk_room(DiskRoom {
            free_bytes: self.free_bytes(),
            holds_snapshots: true,
        });
        self.journal
            .retain(self.has_stopped_peer.then(|| self.ends[1].zxid));
        self.ends.push(batch.position());
        self.journal.append(batch, |_| None, &mut effects);
        self.settle(effects, now_ms);
        now_ms
    }

    /// Appends batches, and writes each snapshot that becomes due at once.
    fn write(&mut self, batches: u32) {
        for _ in 0..batches {
            let now_ms = self.append();
            if self.journal.wants_snapshot() {
                self.journal.snapshot_started();
                let fits = self.free_bytes() >= self.snapshot_bytes;
                let mut effects = Vec::new();
                self.refusals += u32::from(!fits);
                let written = if fits {
                    log_model::write_snapshot(&self.disk, self.tail())
                } else {
                    Err(Errno::ENOSPC)
                };
                self.journal.snapshot_written(written, now_ms, &mut effects);
                self.settle(effects, now_ms);
            }
        }
    }

    /// Starts another segment, and returns the job that follows if the disk then lacks
    /// `missing_bytes` for the rest of that segment and a snapshot.
    fn job_beside_started_segment(&mut self, missing_bytes: u64) -> Option<LogJob> {
        self.holds_next_segment = true;
        while self.held_job.is_none() {
            self.write(1);
        }
        let first_step = self.held_job.take().unwrap();
        let (LogJob::Create { part, .. } | LogJob::Refill { part, .. }) = &first_step else {
            unreachable!("only a segment's job is held");
        };
        self.journal.set_disk_room(DiskRoom {
            free_bytes: SEGMENT_BYTES - part.end + self.snapshot_bytes - missing_bytes,
            holds_snapshots: true,
        });

        let mut effects = Vec::new();
        let result = first_step.run(&self.disk);
        self.journal.background_done(result, 0, &mut effects);
        effects.into_iter().find_map(|effect| match effect {
            JournalEffect::Background(next) => Some(next),
            _ => None,
        })
    }

    fn restart(&mut self) {
        let found = recovery::open(&self.disk).unwrap();
        assert_eq!(found.tail, self.tail());
        self.journal = Journal::new(&found, GENEROUS, 2);
    }
}

#[test]
fn the_log_grows_for_a_peer_only_into_what_the_snapshots_leave() {
    let mut server = SmallDisk::new(16);
    server.write(300);
    assert_eq!((server.refusals, server.allocated_segments()), (0, 10));
}

#[test]
fn old_snapshots_make_way_before_a_new_one_fails() {
    for segments_max in 8..16 {
        let mut server = SmallDisk::new(segments_max);
        server.write(200);
        assert_eq!(server.refusals, 0, "{segments_max} segments");
    }
}

#[test]
fn a_started_segment_that_the_log_does_not_need_leaves_room_for_a_snapshot() {
    for (is_refill, missing_bytes) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        let mut server = SmallDisk::new(99);
        server.write(100);
        if is_refill {
            server.segments_max = 12;
            server.write(100);
            server.segments_max = 99;
            server.write(20);
        }
        match server.job_beside_started_segment(missing_bytes) {
            None => assert_eq!(missing_bytes, 1),
            Some(LogJob::Create { .. }) => assert_eq!((is_refill, missing_bytes), (false, 0)),
            Some(LogJob::Refill { .. }) => assert_eq!((is_refill, missing_bytes), (true, 0)),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_started_segment_does_not_stay_in_the_way_of_a_snapshot() {
    let mut server = SmallDisk::new(99);
    server.write(100);
    let next = server.job_beside_started_segment(SEGMENT_BYTES);
    assert!(matches!(next, Some(LogJob::Release { .. })), "{next:?}");
}

#[test]
fn a_paused_segment_continues_once_it_keeps_a_snapshot_from_fitting() {
    let mut server = SmallDisk::new(99);
    server.write(100);
    assert_eq!(server.job_beside_started_segment(1), None);

    // Nothing that the log releases or removes makes enough room.
    server.segments_max = 0;
    server.journal.set_disk_room(DiskRoom {
        free_bytes: 0,
        holds_snapshots: true,
    });
    let mut effects = Vec::new();
    server.journal.tick(0, &mut effects);
    server.settle(effects, 0);

    let next = server.held_job;
    assert!(
        matches!(&next, Some(LogJob::Create { part, .. }) if part.start > 0),
        "{next:?}"
    );
}

#[test]
fn a_tight_disk_uses_its_last_spare_segment_during_a_small_snapshot() {
    for (segments_max, snapshot_segments, spare_segments) in [(99, 1, 1), (7, 1, 0), (9, 2, 1)] {
        let mut server = SmallDisk::new(segments_max);
        server.snapshot_bytes = snapshot_segments * SEGMENT_BYTES;
        server.has_stopped_peer = false;
        server.write(100);
        while !server.journal.wants_snapshot() {
            server.append();
        }
        server.journal.snapshot_started();

        server.holds_next_segment = true;
        while server.held_job.is_none() {
            server.append();
        }
        let segments = server.journal.reader_map().segments;
        let floor = server.journal.superblock().snapshot_zxid();
        let bases = segments.iter().map(|segment| segment.header.base.zxid);
        let used_segments = 1 + bases.filter(|base| *base > floor).count() as u64;
        assert_eq!(server.allocated_segments() - used_segments, spare_segments);
    }
}

#[test]
fn a_log_that_fills_the_disk_releases_segments_and_takes_them_back() {
    for restarts in [false, true] {
        let mut server = SmallDisk::new(99);
        server.write(100);
        let slots = server.journal.superblock().slots;
        let old_map = server.journal.reader_map();
        server.segments_max = 12;
        server.write(100);
        assert!(
            slots > 12
                && server.allocated_segments() <= 6
                && server.refusals == 0
                && !server.journal.space_low()
        );
        assert_eq!(
            reader::read(&server.disk, &old_map, server.ends[1], 1).err(),
            Some(LogReadError::Gone)
        );
        if restarts {
            server.restart();
        }
        server.segments_max = 99;
        server.write(40);
        assert!(
            server.allocated_segments() > 8 && server.journal.superblock().slots == slots,
            "released slots are refilled first"
        );
        server.restart();
    }
}

#[test]
fn a_power_cut_during_a_release_loses_nothing() {
    let mut server = SmallDisk::new(99);
    server.write(100);
    for (op, seed) in (1..=4).flat_map(|op| (0..20).map(move |seed| (op, seed))) {
        let disk = server.disk.fork();
        let oldest = server.journal.reader_map().segments[0].header.slot;
        disk.strike(disk.ops() + op, DiskFault::PowerCut);
        assert!(release::release(&disk, oldest).is_err());
        disk.power_on(seed);
        let found = recovery::open(&disk).unwrap();
        assert_eq!(found.tail, server.tail());
        run(
            &disk,
            &mut Journal::new(&found, GENEROUS, 2),
            |journal, out| journal.tick(0, out),
        );
    }
}

#[test]
fn the_snapshot_that_a_learner_fetches_outlives_newer_ones() {
    let mut server = SmallDisk::new(99);
    server.write(20);
    let sent = server.journal.superblock().snapshot.unwrap();
    server.journal.retain_snapshot(Some(sent.position.zxid));
    server.write(80);
    assert!(server.disk.list().unwrap().contains(&sent.file_name()));
    server.journal.retain_snapshot(None);
    server.write(20);
    assert!(!server.disk.list().unwrap().contains(&sent.file_name()));
}
