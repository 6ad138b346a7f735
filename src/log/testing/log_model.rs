//! Test harness: a model of the history, and a server that runs the real `Journal` and recovery
//! code on a `SimDisk`. The model tracks every appended batch and how many were reported as
//! durable.

use super::power;
use crate::config::LogConfig;
use crate::disk::{Disk, Errno};
use crate::job::LogJob;
use crate::journal::{DiskFailure, Journal, JournalEffect, LogWriteBuffer};
use crate::missing::MissingFiles;
use crate::newest;
use crate::recovery::{FormatOptions, RecoveredLog, RecoveryError};
use crate::segment;
use crate::segment::file_name;
use crate::snapshot::SnapshotFile;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, BatchBuilder, LogPosition};
use falconer_wire::limits::BLOCK_BYTES;
use falconer_wire::random::SimRng;
use falconer_wire::txn::{Change, Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use std::collections::BTreeSet;
use std::iter::successors;

pub const CLUSTER: u128 = 0xc1;
pub const SEGMENT_BYTES: u64 = 16 * BLOCK_BYTES as u64;

pub const FORMAT: FormatOptions = FormatOptions {
    cluster: CLUSTER,
    server: 1,
    disk_id: 77,
    segment_bytes: SEGMENT_BYTES,
    member: true,
    after_damage: false,
    bootstraps: false,
};

pub const CONFIG: LogConfig = LogConfig {
    slots: 3,
    slots_for_peers: 5,
    slots_for_fallback: 0,
    prepare_bytes: 6 * BLOCK_BYTES as u64,
    write_bytes_max: 1 << 20,
    snapshot_payload_bytes: 70 << 10,
    payload_bytes_max: u64::MAX,
    snapshot_txns: 50,
    early_percent_max: 0,
    spacing: 1,
    snapshots_retained: 2,
    mark_idle_ms: 5,
    retry_ms: 100,
};

/// The position and bytes of every batch appended so far.
#[derive(Clone, Default)]
pub struct LogModel {
    pub history: Vec<(LogPosition, Vec<u8>)>,
    /// Number of batches reported as durable.
    pub acked: usize,
    pub formatted: bool,
}

impl LogModel {
    pub fn tail(&self) -> LogPosition {
        self.history.last().map_or(LogPosition::default(), |b| b.0)
    }

    /// Returns the number of batches up to and including `position`.
    pub(crate) fn count_to(&self, position: LogPosition) -> usize {
        if position == LogPosition::default() {
            return 0;
        }
        1 + self
            .history
            .iter()
            .position(|b| b.0 == position)
            .expect("a position of the history")
    }

    /// Loads the history and asserts that it has every acknowledged batch and only appended ones.
    /// Returns the number of batches.
    pub fn check<D: Disk>(&self, disk: &D, found: &RecoveredLog) -> usize {
        let start = found
            .snapshot
            .map_or(LogPosition::default(), |s| s.position);
        let mut chunks = Vec::new();
        found
            .load_snapshot(disk, |chunk| chunks.extend_from_slice(chunk), |_, _| ())
            .unwrap();
        assert_eq!(
            chunks,
            if found.snapshot.is_some() {
                snapshot_of(start)
            } else {
                Vec::new()
            }
        );
        let mut count = self.count_to(start);
        let mut progress = 0;
        let replay = |batch: &Batch| {
            assert_eq!(
                (batch.position(), batch.bytes()),
                (self.history[count].0, &self.history[count].1[..])
            );
            count += 1;
        };
        found
            .replay(disk, found.tail.zxid, replay, |done, total| {
                progress = total - done
            })
            .unwrap();
        assert_eq!(progress, 0);
        assert_eq!(count, self.count_to(found.tail));
        assert!(
            count >= self.acked,
            "{} batches were durable, {count} are left",
            self.acked
        );
        count
    }

    /// Checks the recovered history and drops the unacknowledged batches that did not survive.
    pub fn restart<D: Disk>(&mut self, disk: &D, found: &RecoveredLog) {
        let count = self.check(disk, found);
        self.history.truncate(count);
        self.acked = count;
    }
}

/// Returns stand-in snapshot contents that identify the position.
pub fn snapshot_of(position: LogPosition) -> Vec<u8> {
    let mut bytes = position.chain.to_le_bytes().to_vec();
    bytes.resize(
        100 + (position.zxid.0 % 3000) as usize,
        position.zxid.0 as u8,
    );
    bytes
}

pub fn batch_of(after: LogPosition, first_zxid: Zxid, sizes: &[usize]) -> Batch {
    batch_with(after, first_zxid, sizes, Zxid::ZERO)
}

/// Builds a batch with the commit watermark `committed`.
pub(crate) fn batch_with(
    after: LogPosition,
    first_zxid: Zxid,
    sizes: &[usize],
    committed: Zxid,
) -> Batch {
    batch_in(CLUSTER, after, first_zxid, sizes, committed)
}

/// Builds a batch for the given cluster.
pub(crate) fn batch_in(
    cluster: u128,
    after: LogPosition,
    first_zxid: Zxid,
    sizes: &[usize],
    committed: Zxid,
) -> Batch {
    let mut builder = BatchBuilder::default();
    for (zxid, size) in successors(Some(first_zxid), |zxid| Some(zxid.next())).zip(sizes) {
        let data = vec![zxid.0 as u8; *size];
        let change = Change::SetData {
            path: "/x",
            path_hash: 1,
            data: Some(&data),
            version: 1,
        };
        let txn = Txn {
            zxid,
            time_ms: 5,
            session: 1,
            origin: Origin::default(),
            op: Op::Change(change),
        };
        builder.push(&txn).unwrap();
    }
    builder.close(
        cluster,
        committed,
        after.chain,
        AlignedBuf::with_capacity(BLOCK_BYTES),
    )
}

/// Opens the directory as a server does, formatting it first if necessary.
pub fn start<D: Disk>(disk: &D, model: &mut LogModel) -> Result<RecoveredLog, RecoveryError> {
    power::open(disk, &FORMAT, &mut model.formatted)
}

/// A running server.
pub struct LogTestServer<'d, D: Disk> {
    pub disk: &'d D,
    pub journal: Journal,
    pub now_ms: u64,
    jobs: Vec<LogJob>,
    deleted: BTreeSet<String>,
    newest_record: Option<D::File>,
    rng: SimRng,
    snapshot: Option<LogPosition>,
}

impl<'d, D: Disk> LogTestServer<'d, D> {
    pub fn new(disk: &'d D, found: &RecoveredLog, seed: u64) -> LogTestServer<'d, D> {
        let journal = Journal::new(found, CONFIG, u128::from(seed));
        LogTestServer {
            disk,
            journal,
            now_ms: 1000,
            jobs: Vec::new(),
            deleted: BTreeSet::new(),
            newest_record: None,
            rng: SimRng::new(seed),
            snapshot: None,
        }
    }

    /// Starts a server and runs `steps` random steps. Returns an error if the process would exit.
    pub fn run(
        disk: &'d D,
        model: &mut LogModel,
        seed: u64,
        steps: u32,
    ) -> Result<LogTestServer<'d, D>, DiskFailure> {
        let failed = |error: RecoveryError| DiskFailure {
            file: format!("start: {error}"),
            offset: 0,
            errno: Errno::EIO,
        };
        let found = start(disk, model).map_err(failed)?;
        model.restart(disk, &found);
        let mut server = LogTestServer::new(disk, &found, seed);
        let record = newest::begin_run(disk, &found.superblock, found.last_segment());
        server.newest_record = Some(record.map_err(|errno| DiskFailure {
            file: newest::FILE_NAME.into(),
            offset: 0,
            errno,
        })?);

        server.new_epoch(model)?;
        for _ in 0..steps {
            server.step(model)?;
        }
        Ok(server)
    }

    /// Appends the first record of a new epoch, as every startup does.
    fn new_epoch(&mut self, model: &mut LogModel) -> Result<(), DiskFailure> {
        let zxid = Zxid::begin(model.tail().zxid.epoch() + 1);
        self.append(model, batch_of(model.tail(), zxid, &[0]))
    }

    fn step(&mut self, model: &mut LogModel) -> Result<(), DiskFailure> {
        match self.rng.below(16) {
            0..=8 => self.append_random(model),
            9 | 10 => self.tick(model, 10),
            11..=14 => self.background(model),
            _ => self.snapshot(model),
        }
    }

    pub(crate) fn append_random(&mut self, model: &mut LogModel) -> Result<(), DiskFailure> {
        let sizes: Vec<usize> = match self.rng.below(8) {
            0 => vec![20_000 + self.rng.below(30_000)],
            1 | 2 => vec![10; 1 + self.rng.below(20)],
            _ => vec![self.rng.below(6000)],
        };
        let zxid = model.tail().zxid.next();
        self.append(model, batch_of(model.tail(), zxid, &sizes))
    }

    /// Appends if the journal is ready.
    pub fn append(&mut self, model: &mut LogModel, batch: Batch) -> Result<(), DiskFailure> {
        if !self.journal.ready() {
            return Ok(());
        }
        model
            .history
            .push((batch.position(), batch.bytes().to_vec()));
        let mut effects = Vec::new();
        let mut more = self.rng.below(12).saturating_sub(7);
        let next = |bytes: u64| {
            more = more.checked_sub(1)?;
            let batch = batch_of(model.tail(), model.tail().zxid.next(), &[more * 2000]);
            (batch.frame().len() as u64 <= bytes).then(|| {
                model
                    .history
                    .push((batch.position(), batch.bytes().to_vec()));
                batch
            })
        };
        self.journal.append(batch, next, &mut effects);
        self.execute(model, effects)
    }

    pub fn tick(&mut self, model: &mut LogModel, passed_ms: u64) -> Result<(), DiskFailure> {
        self.now_ms += passed_ms;
        let mut effects = Vec::new();
        self.journal.tick(self.now_ms, &mut effects);
        self.execute(model, effects)
    }

    /// Reports the files that a test has deleted, and returns whether there are any.
    pub fn check_files(&mut self, model: &mut LogModel) -> Result<bool, DiskFailure> {
        let lacks = |name: &str, _| matches!(self.disk.open(name), Ok(None));
        let files = MissingFiles::find(self.journal.superblock(), lacks);
        self.deleted = files.names().into_iter().collect();
        let mut effects = Vec::new();
        self.journal.on_missing_files(&files, &mut effects);
        self.execute(model, effects)?;
        Ok(!files.names().is_empty())
    }

    /// Runs the pending job, if any.
    pub(crate) fn background(&mut self, model: &mut LogModel) -> Result<(), DiskFailure> {
        let Some(job) = self.jobs.pop() else {
            return Ok(());
        };
        let result = job.run(self.disk);
        let mut effects = Vec::new();
        self.journal
            .background_done(result, self.now_ms, &mut effects);
        self.execute(model, effects)
    }

    /// Starts a snapshot if one is due, and writes it on the next call, after the log has advanced.
    pub fn snapshot(&mut self, model: &mut LogModel) -> Result<(), DiskFailure> {
        let Some(position) = self.snapshot.take() else {
            if self.journal.wants_snapshot() {
                self.journal.snapshot_started();
                self.snapshot = Some(model.tail());
            }
            return Ok(());
        };
        let result = write_snapshot(self.disk, position);
        let mut effects = Vec::new();
        self.journal
            .snapshot_written(result, self.now_ms, &mut effects);
        self.execute(model, effects)
    }

    /// As in the server, the record and the write reach the disk in any order.
    fn write_with_record(
        &self,
        slot: u32,
        offset: u64,
        frame: &LogWriteBuffer,
    ) -> Result<(), Errno> {
        let record = newest::record_for(self.journal.superblock(), offset, frame);
        let Some((record, file)) = record.zip(self.newest_record.as_ref()) else {
            return write(self.disk, slot, offset, frame.bytes());
        };

        self.disk.write_at(file, 0, &record)?;
        write(self.disk, slot, offset, frame.bytes())?;
        self.disk.sync(file)
    }

    fn execute(
        &mut self,
        model: &mut LogModel,
        mut effects: Vec<JournalEffect>,
    ) -> Result<(), DiskFailure> {
        self.journal.assert_invariants();
        while !effects.is_empty() {
            for effect in std::mem::take(&mut effects) {
                match effect {
                    JournalEffect::Write {
                        op,
                        slot,
                        offset,
                        frame,
                    } => {
                        // Like the server, create a deleted file for a new segment.
                        if offset == 0 && self.deleted.remove(&file_name(slot)) {
                            segment::prepare(self.disk, slot, SEGMENT_BYTES)
                                .expect("the disk works");
                        }
                        let result = self.write_with_record(slot, offset, &frame);
                        self.journal
                            .on_written(op, result, self.now_ms, &mut effects);
                        self.journal.assert_invariants();
                    }
                    JournalEffect::Durable(position) => model.acked = model.count_to(position),
                    JournalEffect::Background(job) => {
                        assert!(self.jobs.is_empty(), "one job at a time");
                        self.jobs.push(job);
                    }
                    JournalEffect::Promised(_) | JournalEffect::Installed(_) => {}
                    JournalEffect::Fatal(failure) => return Err(failure),
                }
            }
        }
        Ok(())
    }
}

pub fn write<D: Disk>(disk: &D, slot: u32, offset: u64, bytes: &[u8]) -> Result<(), Errno> {
    let file = disk.open(&file_name(slot))?.expect("a slot that exists");
    assert!(
        offset + bytes.len() as u64 <= disk.len(&file)?,
        "a segment never grows"
    );
    disk.write_at(&file, offset, bytes)?;
    disk.sync(&file)
}

pub fn write_snapshot<D: Disk>(
    disk: &D,
    position: LogPosition,
) -> Result<crate::snapshot::SnapshotPointer, Errno> {
    let mut file = SnapshotFile::create(disk, CLUSTER, position)?;
    let state = snapshot_of(position);
    let (first, rest) = state.split_at(50);
    let pushed = file.push(first).and_then(|()| file.push(rest));
    match pushed {
        Ok(()) => file.finish(),
        Err(errno) => {
            file.abandon()?;
            Err(errno)
        }
    }
}
