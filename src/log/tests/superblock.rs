//! Tests of the state that only the superblock holds: promises, the cluster id, voter status and
//! installed snapshots.

use super::sync_driver::{log, run};
use crate::disk::Disk;
use crate::incoming::IncomingSnapshot;
use crate::recovery::{self, FormatOptions, inspect, open};
use crate::testing::disk::SimDisk;
use crate::testing::log_model::{self, CLUSTER, CONFIG, FORMAT, SEGMENT_BYTES, batch_in, batch_of};
use crate::{EpochPromise, Journal, JournalEffect, LogConfig, LogJob};
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;

fn promise(epoch: u32, to: u64) -> EpochPromise {
    EpochPromise {
        epoch,
        to,
        cluster: CLUSTER,
        member: true,
        version: 1,
    }
}

fn fresh(disk: &SimDisk, format: FormatOptions, config: LogConfig) -> Journal {
    recovery::format(disk, &format).unwrap();
    Journal::new(&open(disk).unwrap(), config, 1)
}

fn job(out: &mut Vec<JournalEffect>) -> LogJob {
    let mut jobs = out.extract_if(.., |effect| matches!(effect, JournalEffect::Background(_)));
    let Some(JournalEffect::Background(job)) = jobs.next() else {
        panic!("a job is due")
    };
    job
}

fn promised(out: &mut Vec<JournalEffect>) -> Vec<EpochPromise> {
    let mut found = Vec::new();
    for effect in out.drain(..) {
        match effect {
            JournalEffect::Promised(promise) => found.push(promise),
            JournalEffect::Background(_) => panic!("nothing else is due"),
            _ => {}
        }
    }
    found
}

#[test]
fn a_promise_waits_for_one_slice_of_a_new_segment_at_most() {
    let disk = SimDisk::new(1);
    let bytes = 2 << 20;
    let mut journal = fresh(
        &disk,
        FormatOptions {
            segment_bytes: bytes,
            ..FORMAT
        },
        LogConfig::default(),
    );
    let mut out = Vec::new();
    journal.tick(0, &mut out);
    let mut slices = 0;
    for epoch in 1..6 {
        let LogJob::Create { part, .. } = job(&mut out) else {
            panic!("a segment is being prepared")
        };
        assert!(part.end - part.start <= 512 << 10);
        slices += 1;
        journal.promise(promise(epoch, 3), &mut out);
        assert!(
            out.is_empty(),
            "a promise is reported only once it is durable"
        );
        LogJob::Create {
            slot: 2,
            bytes,
            part,
        }
        .run(&disk)
        .unwrap();
        journal.background_done(Ok(()), 0, &mut out);
        let write = job(&mut out);
        assert!(matches!(write, LogJob::WriteSuperblock(_)));
        write.run(&disk).unwrap();
        assert_eq!(inspect(&disk).unwrap().promise(), promise(epoch, 3));
        journal.background_done(Ok(()), 0, &mut out);
        assert!(
            out.iter().any(
                |effect| matches!(effect, JournalEffect::Promised(p) if *p == promise(epoch, 3))
            )
        );
        out.retain(|effect| matches!(effect, JournalEffect::Background(_)));
    }
    assert_eq!(
        slices, 5,
        "four slices for the first segment and one for the next"
    );
    assert_eq!(inspect(&disk).unwrap().superblock.slots, 3);
}

#[test]
fn successive_promises_are_reported_in_order() {
    let disk = SimDisk::new(1);
    let mut journal = fresh(
        &disk,
        FORMAT,
        LogConfig {
            slots: 2,
            slots_for_peers: 2,
            ..CONFIG
        },
    );
    let mut out = Vec::new();
    let first = promise(1, 1);
    let second = promise(2, 1);
    let third = promise(2, 2);
    journal.promise(first, &mut out);
    let write = job(&mut out);
    journal.promise(second, &mut out);
    journal.promise(third, &mut out);
    journal.promise(third, &mut out);
    write.run(&disk).unwrap();
    journal.background_done(Ok(()), 0, &mut out);
    let write = job(&mut out);
    assert_eq!(promised(&mut out), [first]);
    write.run(&disk).unwrap();
    journal.background_done(Ok(()), 0, &mut out);
    assert_eq!(
        promised(&mut out),
        [third],
        "the superseded promise is never reported"
    );
    journal.promise(third, &mut out);
    assert_eq!(
        promised(&mut out),
        [third],
        "a durable promise is reported immediately"
    );
    assert_eq!(open(&disk).unwrap().promise(), third);
}

#[test]
#[should_panic(expected = "the promised epoch must not decrease")]
fn a_decreasing_epoch_is_rejected() {
    let disk = SimDisk::new(1);
    let mut journal = fresh(&disk, FORMAT, CONFIG);
    journal.promise(promise(2, 1), &mut Vec::new());
    journal.promise(promise(1, 1), &mut Vec::new());
}

#[test]
fn an_empty_disk_joins_another_ensemble() {
    let disk = SimDisk::new(1);
    let mut journal = fresh(
        &disk,
        FormatOptions {
            member: false,
            ..FORMAT
        },
        CONFIG,
    );
    assert!(!journal.superblock().member);
    // Batches that were written for the old ensemble and then truncated do not prevent the change.
    let batch = batch_of(LogPosition::default(), Zxid::begin(1), &[10]);
    run(&disk, &mut journal, |journal, out| {
        journal.append(batch, |_| None, out);
    });
    run(&disk, &mut journal, |journal, out| {
        journal.truncate(LogPosition::default(), out)
    });
    let other = EpochPromise {
        epoch: 1,
        to: 2,
        cluster: CLUSTER + 1,
        member: false,
        version: 2,
    };
    let mut out = Vec::new();
    journal.promise(other, &mut out);
    assert!(
        !journal.ready(),
        "appends are blocked while the cluster id changes"
    );
    run(&disk, &mut journal, |_, effects| effects.append(&mut out));
    assert!(journal.ready() && journal.superblock().cluster == other.cluster);
    let found = open(&disk).unwrap();
    assert_eq!(
        (found.promise(), found.tail),
        (other, LogPosition::default())
    );
    let batch = batch_in(
        other.cluster,
        LogPosition::default(),
        Zxid::begin(2),
        &[10],
        Zxid::ZERO,
    );
    let tail = batch.position();
    run(&disk, &mut journal, |journal, out| {
        journal.append(batch, |_| None, out);
    });
    assert_eq!(open(&disk).unwrap().tail, tail);
}

#[test]
#[should_panic(expected = "cannot change the cluster id of a non-empty log")]
fn a_server_with_a_history_cannot_change_cluster() {
    let disk = SimDisk::new(1);
    let (mut journal, _) = log(&disk, SEGMENT_BYTES, CONFIG, 1, 10);
    journal.promise(
        EpochPromise {
            cluster: CLUSTER + 1,
            ..promise(1, 1)
        },
        &mut Vec::new(),
    );
}

#[test]
fn a_snapshot_replaces_the_log() {
    let disk = SimDisk::new(1);
    let (mut journal, ends) = log(&disk, SEGMENT_BYTES, CONFIG, 20, 5000);
    let leader = SimDisk::new(2);
    // The snapshot is before the local tail. The local batches after it were never committed.
    let at = LogPosition {
        zxid: ends[10].zxid,
        chain: 99,
    };
    let pointer = log_model::write_snapshot(&leader, at).unwrap();
    assert!(journal.receivable(&pointer));
    let mut incoming = IncomingSnapshot::create(&disk, CLUSTER, pointer).unwrap();
    incoming
        .write(0, &leader.contents(&pointer.file_name()))
        .unwrap();
    assert_eq!(incoming.finish(), Ok(pointer));
    let crashed = disk.fork();
    assert_eq!(
        open(&crashed).unwrap().tail,
        ends[20],
        "nothing is changed before it is installed"
    );

    let mut out = Vec::new();
    journal.install(pointer, &mut out);
    assert!(!journal.ready());
    run(&disk, &mut journal, |_, effects| effects.append(&mut out));
    assert!(journal.ready() && !journal.receivable(&pointer));
    assert_eq!(
        (journal.appended(), journal.durable().0, journal.log_base()),
        (at, at, at)
    );
    let found = open(&disk).unwrap();
    assert_eq!(
        (found.tail, found.committed, found.positions()),
        (at, at.zxid, &[at][..])
    );
    // The same snapshot can be installed again after a restart.
    let mut journal = Journal::new(&found, CONFIG, 3);
    run(&disk, &mut journal, |journal, out| {
        journal.install(pointer, out)
    });
    let batch = batch_of(at, Zxid::begin(2), &[10]);
    let tail = batch.position();
    run(&disk, &mut journal, |journal, out| {
        journal.append(batch, |_| None, out);
    });
    let found = open(&disk).unwrap();
    assert_eq!((found.tail, found.positions()), (tail, &[at, tail][..]));
    assert!(found.pending(&disk, at.zxid).unwrap().len() == 1 && found.snapshot == Some(pointer));
}

#[test]
fn a_local_snapshot_that_finishes_too_late_is_dropped() {
    let disk = SimDisk::new(1);
    let (mut journal, ends) = log(
        &disk,
        SEGMENT_BYTES,
        LogConfig {
            snapshot_txns: 5,
            ..CONFIG
        },
        10,
        50,
    );
    assert!(journal.wants_snapshot());
    journal.snapshot_started();
    let own = log_model::write_snapshot(&disk, ends[8]).unwrap();
    let pointer = log_model::write_snapshot(
        &disk,
        LogPosition {
            zxid: Zxid::begin(5),
            chain: 7,
        },
    )
    .unwrap();
    run(&disk, &mut journal, |journal, out| {
        journal.install(pointer, out)
    });
    run(&disk, &mut journal, |journal, out| {
        journal.snapshot_written(Ok(own), 0, out)
    });
    assert_eq!(journal.superblock().snapshot, Some(pointer));
    assert!(
        disk.open(&own.file_name()).unwrap().is_none()
            && disk.open(&pointer.file_name()).unwrap().is_some()
    );
}
