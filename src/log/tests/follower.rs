//! Test harness for the log operations that replication needs: append, truncate, promise and
//! snapshot installation.
//!
//! The model tracks every history that may be on disk after a crash: the current one, and each
//! alternative that no durable write has ruled out yet.

use crate::disk::{Disk, Errno};
use crate::incoming::IncomingSnapshot;
use crate::outgoing::OutgoingSnapshots;
use crate::reader::{self, LogReadError, LogReaderMap};
use crate::recovery::{RecoveredLog, RecoveryError};
use crate::snapshot::{SnapshotFileError, SnapshotPointer};
use crate::testing::disk::SimDisk;
use crate::testing::log_model::{
    CLUSTER, CONFIG, FORMAT, batch_of, batch_with, snapshot_of, write, write_snapshot,
};
use crate::testing::power;
use crate::{
    DiskFailure, EpochPromise, Journal, JournalEffect, LogJob, LogWriteBuffer, LogWriteId,
};
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::limits::BLOCK_BYTES;
use falconer_wire::random::SimRng;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;

type LoggedBatch = (LogPosition, Vec<u8>);

fn count_to(history: &[LoggedBatch], position: LogPosition) -> Option<usize> {
    if position == LogPosition::default() {
        return Some(0);
    }
    history
        .iter()
        .position(|entry| entry.0 == position)
        .map(|index| index + 1)
}

fn end(history: &[LoggedBatch], count: usize) -> LogPosition {
    count
        .checked_sub(1)
        .map_or(LogPosition::default(), |last| history[last].0)
}

/// A history and the number of its batches that were reported as durable.
#[derive(Clone, Default)]
pub(super) struct ExpectedHistory {
    pub history: Vec<LoggedBatch>,
    pub acked: usize,
}

/// The states that recovery is allowed to find.
#[derive(Clone)]
pub(super) struct FollowerLogModel {
    pub now: ExpectedHistory,
    pub former: Vec<ExpectedHistory>,
    /// Number of committed batches. These are never truncated.
    pub committed: usize,
    /// The last promise reported as durable.
    pub promised: EpochPromise,
    /// Promises requested since then, in order.
    pub requested: Vec<EpochPromise>,
    pub formatted: bool,
    pub tally: ScenarioCounts,
}

/// Event counts, to detect a scenario that exercises nothing.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct ScenarioCounts {
    pub cuts: u32,
    pub cuts_in_flight: u32,
    pub promises: u32,
    pub installs: u32,
    pub snapshots: u32,
    pub fed: u32,
    pub gone: u32,
    pub reverted: u32,
}

impl Default for FollowerLogModel {
    fn default() -> FollowerLogModel {
        let promised = EpochPromise {
            epoch: 0,
            to: 0,
            cluster: CLUSTER,
            member: FORMAT.member,
            version: 1,
        };
        let now = ExpectedHistory::default();
        let former = Vec::new();
        let requested = Vec::new();
        FollowerLogModel {
            now,
            former,
            committed: 0,
            promised,
            requested,
            formatted: false,
            tally: ScenarioCounts::default(),
        }
    }
}

/// Loads the recovered history and returns the snapshot's position and the batches after it.
fn load<D: Disk>(disk: &D, found: &RecoveredLog) -> (LogPosition, Vec<LoggedBatch>) {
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
    let mut batches = Vec::new();
    let mut take = |batch: &Batch| batches.push((batch.position(), batch.bytes().to_vec()));
    found
        .replay(disk, found.committed, &mut take, |_, _| ())
        .unwrap();
    for batch in &found.pending(disk, found.committed).unwrap() {
        take(batch);
    }
    assert_eq!(found.tail, batches.last().map_or(start, |last| last.0));
    (start, batches)
}

impl ExpectedHistory {
    /// Returns the number of this history's batches on disk, or `None` if the disk holds another
    /// history or lacks acknowledged batches.
    fn count(
        &self,
        found: &RecoveredLog,
        start: LogPosition,
        batches: &[LoggedBatch],
    ) -> Option<usize> {
        let from = count_to(&self.history, start)?;
        let count = from + batches.len();
        let same = self.history.get(from..count)? == batches && count >= self.acked;
        let ends = found.positions();
        let first = count_to(&self.history, ends[0])?;
        assert_eq!(
            first + ends.len() - 1,
            count,
            "the positions reach the tail"
        );
        assert!(
            !same
                || ends[1..]
                    .iter()
                    .zip(&self.history[first..count])
                    .all(|(end, entry)| *end == entry.0)
        );
        same.then_some(count)
    }
}

impl FollowerLogModel {
    pub(super) fn tail(&self) -> LogPosition {
        end(&self.now.history, self.now.history.len())
    }

    /// Asserts that the recovered state is allowed, and adopts it as the current one.
    pub(super) fn restart<D: Disk>(&mut self, disk: &D, found: &RecoveredLog) {
        let (start, batches) = load(disk, found);
        let count = self.now.count(found, start, &batches);
        if count.is_none() {
            let reverted = self
                .former
                .iter()
                .find(|truth| truth.count(found, start, &batches).is_some());
            self.now = reverted
                .expect("the disk holds the current or a former history")
                .clone();
            self.tally.reverted += 1;
        }
        let count = self
            .now
            .count(found, start, &batches)
            .expect("the history was just matched");
        self.now.history.truncate(count);
        self.now.acked = count;
        self.former.clear();
        let at_snapshot = count_to(&self.now.history, start).expect("the history was just matched");
        assert!(
            self.committed <= count,
            "all committed batches are recovered"
        );
        assert!(
            count_to(
                &self.now.history,
                end(
                    &self.now.history,
                    count_to_zxid(&self.now.history, found.committed)
                )
            )
            .is_some()
        );
        self.committed = self.committed.max(at_snapshot);
        let known = count_to_zxid(&self.now.history, found.committed);
        assert!(
            known <= self.committed && known >= at_snapshot,
            "the recovered commit point is within bounds"
        );
        assert!(
            found.promise() == self.promised || self.requested.contains(&found.promise()),
            "{:?} {:?}",
            found.promise(),
            self
        );
        self.promised = found.promise();
        self.requested.clear();
    }
}

impl std::fmt::Debug for FollowerLogModel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "promised {:?}, requested {:?}, {:?}",
            self.promised, self.requested, self.tally
        )
    }
}

/// Returns the number of batches up to and including this zxid.
fn count_to_zxid(history: &[LoggedBatch], zxid: Zxid) -> usize {
    history
        .iter()
        .take_while(|entry| entry.0.zxid <= zxid)
        .count()
}

/// Opens the directory, formatting it first if necessary.
pub(super) fn start<D: Disk>(
    disk: &D,
    model: &mut FollowerLogModel,
) -> Result<RecoveredLog, RecoveryError> {
    power::open(disk, &FORMAT, &mut model.formatted)
}

/// A running follower that performs one operation at a time, in random order.
pub(super) struct TestFollower<'d> {
    disk: &'d SimDisk,
    pub journal: Journal,
    now_ms: u64,
    epoch: u32,
    write: Option<(LogWriteId, u32, u64, LogWriteBuffer)>,
    job: Option<LogJob>,
    rng: SimRng,
    snapshot: Option<LogPosition>,
    installing: Option<ExpectedHistory>,
    maps: Vec<(LogReaderMap, Vec<LoggedBatch>)>,
}

fn fatal(errno: Errno) -> DiskFailure {
    DiskFailure {
        file: "background".to_string(),
        offset: 0,
        errno,
    }
}

impl<'d> TestFollower<'d> {
    pub(super) fn new(disk: &'d SimDisk, found: &RecoveredLog, seed: u64) -> TestFollower<'d> {
        TestFollower {
            disk,
            journal: Journal::new(found, CONFIG, u128::from(seed)),
            now_ms: 1000,
            epoch: found.tail.zxid.epoch().max(found.promise().epoch) + 1,
            write: None,
            job: None,
            rng: SimRng::new(seed),
            snapshot: None,
            installing: None,
            maps: Vec::new(),
        }
    }

    /// Starts a follower and runs `steps` random steps. Returns an error if the process would exit.
    pub(super) fn run(
        disk: &'d SimDisk,
        model: &mut FollowerLogModel,
        seed: u64,
        steps: u32,
    ) -> Result<TestFollower<'d>, DiskFailure> {
        let failed = |error: RecoveryError| DiskFailure {
            file: format!("start: {error}"),
            offset: 0,
            errno: Errno::EIO,
        };
        let found = start(disk, model).map_err(failed)?;
        model.restart(disk, &found);
        let mut follower = TestFollower::new(disk, &found, seed);
        follower.tick(model)?;
        for _ in 0..steps {
            follower.step(model)?;
        }
        Ok(follower)
    }

    pub(super) fn step(&mut self, model: &mut FollowerLogModel) -> Result<(), DiskFailure> {
        match self.rng.below(64) {
            0..=19 => self.append(model),
            20..=37 => self.complete(model),
            38..=47 => self.background(model),
            48..=50 => self.tick(model),
            51..=53 => self.snapshot(model),
            54 | 55 => self.promise(model),
            56..=59 => self.truncate(model),
            60 => self.install(model),
            _ => self.feed(model),
        }
    }

    /// Completes all writes and jobs in flight.
    pub(super) fn settle(&mut self, model: &mut FollowerLogModel) -> Result<(), DiskFailure> {
        for _ in 0..40 {
            self.complete(model)?;
            self.background(model)?;
        }
        self.tick(model)
    }

    fn call(
        &mut self,
        model: &mut FollowerLogModel,
        act: impl FnOnce(&mut Journal, &mut Vec<JournalEffect>),
    ) -> Result<(), DiskFailure> {
        let mut effects = Vec::new();
        act(&mut self.journal, &mut effects);
        self.execute(model, effects)
    }

    fn execute(
        &mut self,
        model: &mut FollowerLogModel,
        effects: Vec<JournalEffect>,
    ) -> Result<(), DiskFailure> {
        for effect in effects {
            match effect {
                JournalEffect::Write {
                    op,
                    slot,
                    offset,
                    frame,
                } => {
                    assert!(self.write.is_none(), "one write at a time");
                    self.write = Some((op, slot, offset, frame));
                }
                JournalEffect::Background(job) => {
                    assert!(self.job.replace(job).is_none(), "one job at a time")
                }
                JournalEffect::Durable(position) => self.durable(model, position),
                JournalEffect::Promised(promise) => {
                    if promise != model.promised {
                        let requested = model
                            .requested
                            .iter()
                            .position(|requested| *requested == promise)
                            .expect("the promise was requested");
                        model.requested.drain(..=requested);
                    }
                    model.promised = promise;
                    model.tally.promises += 1;
                }
                JournalEffect::Installed(pointer) => {
                    model.now = self
                        .installing
                        .take()
                        .expect("the installation was requested");
                    model.former.clear();
                    model.committed = model.now.history.len();
                    assert_eq!(
                        (model.tail(), self.journal.appended()),
                        (pointer.position, self.journal.durable().0)
                    );
                    model.tally.installs += 1;
                }
                JournalEffect::Fatal(failure) => return Err(failure),
            }
        }
        assert!(self.installing.is_some() || self.journal.appended() == model.tail());
        Ok(())
    }

    fn durable(&mut self, model: &mut FollowerLogModel, position: LogPosition) {
        assert!(self.installing.is_none(), "the log is being replaced");
        model.now.acked =
            count_to(&model.now.history, position).expect("a durable batch is in the history");
        model.former.clear();
    }

    pub(super) fn append(&mut self, model: &mut FollowerLogModel) -> Result<(), DiskFailure> {
        if !self.journal.ready() {
            return Ok(());
        }
        let sizes: Vec<usize> = match self.rng.below(8) {
            0 => vec![20_000 + self.rng.below(30_000)],
            1 | 2 => vec![10; 1 + self.rng.below(20)],
            _ => vec![self.rng.below(6000)],
        };
        let tail = model.tail();
        let first = if tail.zxid.epoch() == self.epoch {
            tail.zxid.next()
        } else {
            Zxid::begin(self.epoch)
        };
        let batch = batch_with(
            tail,
            first,
            &sizes,
            end(&model.now.history, model.committed).zxid,
        );
        model
            .now
            .history
            .push((batch.position(), batch.bytes().to_vec()));
        let mut more = VecDeque::new();
        for _ in 0..self.rng.below(9).saturating_sub(5) {
            let batch = batch_of(
                model.tail(),
                model.tail().zxid.next(),
                &[self.rng.below(6000)],
            );
            model
                .now
                .history
                .push((batch.position(), batch.bytes().to_vec()));
            more.push_back(batch);
        }
        let mut effects = Vec::new();
        self.journal.append(
            batch,
            |bytes| more.pop_front_if(|batch| batch.frame().len() as u64 <= bytes),
            &mut effects,
        );
        model
            .now
            .history
            .truncate(model.now.history.len() - more.len());
        self.execute(model, effects)
    }

    pub(super) fn complete(&mut self, model: &mut FollowerLogModel) -> Result<(), DiskFailure> {
        if self.installing.is_none() && self.rng.chance(40) && model.committed < model.now.acked {
            model.committed += self.rng.below(model.now.acked - model.committed + 1);
        }
        let Some((op, slot, offset, frame)) = self.write.take() else {
            return Ok(());
        };
        let result = write(self.disk, slot, offset, frame.bytes());
        let now_ms = self.now_ms;
        self.call(model, |journal, out| {
            journal.on_written(op, result, now_ms, out)
        })
    }

    pub(super) fn background(&mut self, model: &mut FollowerLogModel) -> Result<(), DiskFailure> {
        let Some(job) = self.job.take() else {
            return Ok(());
        };
        let result = job.run(self.disk);
        let now_ms = self.now_ms;
        self.call(model, |journal, out| {
            journal.background_done(result, now_ms, out)
        })
    }

    pub(super) fn tick(&mut self, model: &mut FollowerLogModel) -> Result<(), DiskFailure> {
        self.now_ms += 10;
        let now_ms = self.now_ms;
        self.call(model, |journal, out| journal.tick(now_ms, out))
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
    }

    /// Starts a snapshot of the committed state if one is due, and writes it on the next call,
    /// after the log has advanced.
    pub(super) fn snapshot(&mut self, model: &mut FollowerLogModel) -> Result<(), DiskFailure> {
        let Some(position) = self.snapshot.take() else {
            let floor = self
                .journal
                .superblock()
                .snapshot
                .map_or(Zxid::ZERO, |s| s.position.zxid);
            let committed = end(&model.now.history, model.committed);
            if self.installing.is_none() && committed.zxid > floor && self.journal.wants_snapshot()
            {
                self.journal.snapshot_started();
                self.snapshot = Some(committed);
            }
            return Ok(());
        };
        let result = write_snapshot(self.disk, position);
        model.tally.snapshots += u32::from(result.is_ok());
        let now_ms = self.now_ms;
        self.call(model, |journal, out| {
            journal.snapshot_written(result, now_ms, out)
        })
    }

    pub(super) fn promise(&mut self, model: &mut FollowerLogModel) -> Result<(), DiskFailure> {
        let last = model.requested.last().copied().unwrap_or(model.promised);
        let epoch = last.epoch + self.rng.below(3) as u32;
        let promise = EpochPromise {
            epoch,
            to: self.rng.below(5) as u64,
            member: self.rng.chance(80),
            ..last
        };
        model.requested.push(promise);
        self.epoch = self.epoch.max(epoch);
        self.call(model, |journal, out| journal.promise(promise, out))
    }

    /// Truncates at a random batch boundary at or after the commit point.
    pub(super) fn truncate(&mut self, model: &mut FollowerLogModel) -> Result<(), DiskFailure> {
        let most = if self.write.is_some() {
            model.now.acked + 1
        } else {
            model.now.history.len()
        };
        let uncommitted = most
            .min(model.now.history.len())
            .saturating_sub(model.committed);
        if self.installing.is_some() || uncommitted == 0 {
            return Ok(());
        }
        let keep = if self.rng.chance(30) {
            0
        } else {
            self.rng.below(uncommitted)
        };
        self.cut(model, model.committed + keep)
    }

    /// Truncates the log to `count` batches. Later batches use a new epoch.
    pub(super) fn cut(
        &mut self,
        model: &mut FollowerLogModel,
        count: usize,
    ) -> Result<(), DiskFailure> {
        let to = end(&model.now.history, count);
        model.tally.cuts += 1;
        model.tally.cuts_in_flight += u32::from(self.write.is_some());
        model.former.push(model.now.clone());
        model.now.history.truncate(count);
        model.now.acked = model.now.acked.min(count);
        self.epoch += 1;
        self.call(model, |journal, out| journal.truncate(to, out))?;
        assert_eq!(self.journal.durable().0, to);
        Ok(())
    }

    /// Installs a snapshot from a leader whose history diverges after the commit point.
    pub(super) fn install(&mut self, model: &mut FollowerLogModel) -> Result<(), DiskFailure> {
        if self.installing.is_some() || self.rng.chance(60) {
            return Ok(());
        }
        let mut history = model.now.history[..model.committed].to_vec();
        let snapshot = self
            .journal
            .superblock()
            .snapshot
            .map_or(Zxid::ZERO, |s| s.position.zxid);
        for i in 0..1 + self.rng.below(4) as u32 {
            let after = end(&history, history.len());
            let batch = batch_with(after, Zxid::new(self.epoch + 1, i), &[100], snapshot);
            history.push((batch.position(), batch.bytes().to_vec()));
        }
        self.epoch += 1;
        let leader = SimDisk::new(1);
        let pointer = write_snapshot(&leader, end(&history, history.len())).unwrap();
        assert!(
            self.journal.receivable(&pointer),
            "no snapshot of this name exists"
        );
        match receive(self.disk, &leader, pointer) {
            Ok(()) => {}
            Err(SnapshotFileError::Io(errno)) if errno.is_full() => return Ok(()),
            Err(SnapshotFileError::Io(errno)) => return Err(fatal(errno)),
            Err(_) => return Err(fatal(Errno::EIO)),
        }
        let acked = history.len();
        let truth = ExpectedHistory { history, acked };
        model.former.push(truth.clone());
        self.installing = Some(truth);
        self.call(model, |journal, out| journal.install(pointer, out))
    }

    /// Reads the log for a peer with a possibly stale map, and checks the result against the log as
    /// of that map.
    pub(super) fn feed(&mut self, model: &mut FollowerLogModel) -> Result<(), DiskFailure> {
        if self.installing.is_none() && (self.maps.is_empty() || self.rng.chance(50)) {
            let acked = model.now.acked;
            if self.maps.len() == 8 {
                self.maps.remove(0);
            }
            self.maps.push((
                self.journal.reader_map(),
                model.now.history[..acked].to_vec(),
            ));
            assert_eq!(
                self.journal.reader_map().durable().0,
                end(&model.now.history, acked)
            );
            let after = self
                .rng
                .chance(50)
                .then(|| Zxid(self.rng.roll() % model.tail().zxid.next().0));
            self.journal.retain(after);
        }
        if self.maps.is_empty() {
            return Ok(());
        }
        let newest = self.maps.len() - 1;
        let index = if self.rng.chance(50) {
            newest
        } else {
            self.rng.below(newest + 1)
        };
        let (map, history) = &self.maps[index];
        let base = self.journal.log_base();
        let from = self.rng.below(history.len() + 1);
        let after = end(history, from);
        let room = *self.rng.pick(&[0, 10_000, 1 << 20]);
        match reader::read(self.disk, map, after, room) {
            Ok(batches) => {
                let read: Vec<LoggedBatch> = batches
                    .iter()
                    .map(|batch| (batch.position(), batch.bytes().to_vec()))
                    .collect();
                assert_eq!(read, history[from..from + read.len()]);
                assert!(from == history.len() || !read.is_empty());
                assert!(
                    room < 1 << 20 || from + read.len() == history.len(),
                    "the whole log fits in the budget"
                );
                model.tally.fed += 1;
            }
            Err(LogReadError::Gone) => {
                let still = index == newest
                    && map.durable().0 == self.journal.durable().0
                    && self.journal.appended() == model.tail();
                assert!(
                    !still || after.zxid < base.zxid,
                    "a position in the log was reported as gone"
                );
                model.tally.gone += 1;
            }
            Err(other) => panic!("{other}"),
        }
        Ok(())
    }
}

fn receive(
    disk: &SimDisk,
    leader: &SimDisk,
    pointer: SnapshotPointer,
) -> Result<(), SnapshotFileError> {
    let mut incoming = IncomingSnapshot::create(disk, CLUSTER, pointer)?;
    let mut outgoing = OutgoingSnapshots::default();
    let mut buf = [0; BLOCK_BYTES];
    while incoming.received() < pointer.bytes {
        let len = outgoing.read(leader, CLUSTER, 1, &pointer, incoming.received(), &mut buf)?;
        match incoming.write(incoming.received(), &buf[..len]) {
            Err(SnapshotFileError::Io(errno)) if errno.is_full() => {
                incoming.abandon()?;
                return Err(SnapshotFileError::Io(errno));
            }
            other => other?,
        }
    }
    incoming.finish().map(|_| ())
}
