//! Selects the batches that can be applied while recovery still scans the log, so that a start
//! reads the log only once.
//!
//! These are the batches that continue the snapshot and that a later batch records as committed. A
//! scan that succeeds confirms all of them.

use super::load::copy;
use super::recovery::RecoveredLog;
use super::snapshot::SnapshotPointer;
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, LogPosition};
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;

pub struct ScannedBatches {
    /// The end of the last batch taken. `None` once a frame was left to the regular replay, which
    /// also reports any error in it.
    reached: Option<LogPosition>,
    until: Zxid,
    committed: Zxid,
    waiting: VecDeque<Batch>,
}

impl ScannedBatches {
    /// Takes the batches after `snapshot` that end at or before `until`.
    pub fn new(snapshot: LogPosition, until: Zxid) -> ScannedBatches {
        ScannedBatches {
            reached: Some(snapshot),
            until,
            committed: snapshot.zxid,
            waiting: VecDeque::new(),
        }
    }

    /// Adds the next frame of the scan. `spare` provides a buffer for reuse.
    pub fn push(&mut self, frame: &[u8], spare: impl FnOnce() -> AlignedBuf) {
        let Some(reached) = self.reached.take() else {
            return;
        };
        let Ok(batch) = Batch::check(copy(frame, spare())) else {
            return;
        };
        if batch.header().prev_chain == reached.chain && batch.position().zxid <= self.until {
            self.reached = Some(batch.position());
            self.committed = self.committed.max(batch.header().committed);
            self.waiting.push_back(batch);
        }
    }

    pub fn pop_committed(&mut self) -> Option<Batch> {
        self.waiting.pop_front_if(|batch| {
            batch.position().zxid <= self.committed || mutant!(PreloadsUncommitted)
        })
    }
}

impl RecoveredLog {
    /// Returns whether a tree that was loaded from `snapshot`, and has applied scanned batches up
    /// to `applied`, is a committed state of this history.
    pub fn confirms(&self, snapshot: SnapshotPointer, applied: Zxid) -> bool {
        self.snapshot == Some(snapshot)
            && (applied <= self.committed.max(snapshot.position.zxid)
                || mutant!(PreloadsUncommitted))
    }
}
