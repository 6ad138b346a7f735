//! Serves changes that are no longer in memory. Runs on one background thread per server.
//!
//! It rebuilds the changes between two snapshots at most once for all readers, and keeps them in a temporary file (`span`). A slow reader
//! therefore holds no memory, and readers at different positions do not undo each other's work. Errors end the reader's feed; unlike those
//! of replication, they never stop the server.

use super::span::{PastTree, Span, SpanError};
use super::{ChangeBatch, FeedHub};
use crate::log::disk::Disk;
use crate::log::feed::LogReaderMap;
use crate::log::snapshot;
use falconer_wire::batch::LogPosition;
use falconer_wire::feed::FeedError;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of spans. The least recently used one is dropped first.
const SPANS_MAX: usize = 8;
/// Time after which an unused span is dropped.
const SPAN_IDLE_MS: u64 = 60_000;
/// Time for which the tree of the last rebuild is kept. A fast reader returns within it, and needs only the log since then to reach the
/// shard's buffer; loading a snapshot each time could leave it behind for good.
const TREE_IDLE_MS: u64 = 10_000;

/// The data directory as the pipeline sees it at one moment.
pub struct ArchiveSource {
    pub(crate) cluster: u128,
    pub(crate) log: LogReaderMap,
    pub(crate) log_base: LogPosition,
    /// The end of the last batch applied to the live tree. The log may hold uncommitted batches after it.
    pub(crate) committed: Zxid,
    /// The current snapshot. A newer file may be incomplete.
    pub(crate) snapshot_zxid: Option<Zxid>,
    pub(crate) hash_seed: u64,
    pub(crate) free_memory_bytes: u64,
}

impl ArchiveSource {
    /// Returns whether the log reaches back to the empty tree.
    pub(super) fn starts_empty(&self) -> bool {
        self.log_base == LogPosition::default()
    }

    /// Returns the last zxid that can be rebuilt. A quorum can commit a batch before it is durable here.
    fn end(&self) -> Zxid {
        let durable = self.log.durable().zxid;
        if falconer_wire::mutant!(FeedDeliversUncommitted) { durable } else { self.committed.min(durable) }
    }
}

/// A shard's request to the archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchiveRead {
    pub(crate) after: Zxid,
    /// Asks for this session's watermark, if it is later than `after`, instead of the changes.
    pub(crate) watermark_of: Option<i64>,
}

/// The result of an [`ArchiveRead`], to be passed to `Shard::archive_reply`.
pub struct ArchiveReply(pub(crate) ArchiveOutcome);

pub(crate) enum ArchiveOutcome {
    /// The next batches; at least one.
    Batches(Vec<ChangeBatch>),
    Watermark(Option<Zxid>),
    /// The changes are not on this server's disk yet.
    NotYet,
    Failed(FeedError),
}

/// Reads old changes from a data directory.
pub struct FeedArchive<D: Disk> {
    disk: D,
    hub: Arc<FeedHub>,
    cluster: u128,
    /// Each with the time of its last use. The most recently used one is last.
    spans: Vec<(Span<D::File>, u64)>,
    /// The tree after the last rebuild, and the time at which [`FeedArchive::expire`] first saw it. A rebuild can take long.
    tree: Option<(PastTree, Option<u64>)>,
}

impl<D: Disk> FeedArchive<D> {
    pub fn new(disk: D, hub: Arc<FeedHub>) -> FeedArchive<D> {
        FeedArchive { disk, hub, cluster: 0, spans: Vec::new(), tree: None }
    }

    /// Serves a read. `source` is `None` while a peer's snapshot is being installed.
    pub fn read(&mut self, source: Option<ArchiveSource>, read: ArchiveRead, now_ms: u64) -> ArchiveReply {
        let Some(source) = source else { return ArchiveReply(ArchiveOutcome::NotYet) };
        if std::mem::replace(&mut self.cluster, source.cluster) != source.cluster {
            (self.spans, self.tree) = (Vec::new(), None);
        }
        let outcome = match read.watermark_of {
            Some(session) => self.find_watermark(&source, session, read.after, now_ms),
            None => self.read_changes(&source, read.after, now_ms),
        };
        ArchiveReply(outcome.unwrap_or_else(|error| {
            tracing::warn!(after = %read.after, %error, "cannot rebuild old changes for a consumer");
            self.spans.clear();
            ArchiveOutcome::Failed(FeedError::Unavailable)
        }))
    }

    /// Drops the tree and the spans that are no longer used.
    pub fn expire(&mut self, now_ms: u64) {
        self.tree.take_if(|(_, since_ms)| now_ms >= *since_ms.get_or_insert(now_ms) + TREE_IDLE_MS);
        self.spans.retain(|(_, used_ms)| now_ms < used_ms + SPAN_IDLE_MS);
    }

    /// Whether there is nothing for [`FeedArchive::expire`] to drop.
    pub fn is_empty(&self) -> bool {
        self.tree.is_none() && self.spans.is_empty()
    }

    fn read_changes(&mut self, source: &ArchiveSource, after: Zxid, now_ms: u64) -> Result<ArchiveOutcome, SpanError> {
        if !self.spans.iter().any(|(span, _)| (span.start..span.end).contains(&after)) {
            let starts = self.starts(source)?;
            if starts.first().is_none_or(|oldest| after < *oldest) {
                return Ok(ArchiveOutcome::Failed(FeedError::TooOld { oldest: starts.first().copied().unwrap_or(source.committed) }));
            }
            if after >= source.end() {
                return Ok(ArchiveOutcome::NotYet);
            }
            self.rebuild(source, &starts, after, now_ms)?;
        }
        self.touch(after, now_ms);
        let (span, _) = self.spans.last().expect("the span was just used");
        span.read(&self.disk, after).map(ArchiveOutcome::Batches)
    }

    /// Searches the spans from the newest back to the one that holds `after`.
    fn find_watermark(&mut self, source: &ArchiveSource, session: i64, after: Zxid, now_ms: u64) -> Result<ArchiveOutcome, SpanError> {
        // The last two marks are often in different spans, and spans can overlap.
        let (starts, mut marks) = (self.starts(source)?, BTreeSet::new());
        for &start in starts.iter().rev().filter(|start| **start < source.end()) {
            if !self.spans.iter().any(|(span, _)| span.start == start) {
                self.rebuild(source, &starts, start, now_ms)?;
            }
            self.touch(start, now_ms);
            marks.extend(self.spans.last().expect("the span was just used").0.watermarks.last_marks(session));
            let watermark = marks.iter().nth_back(1).copied();
            if watermark.is_some() || start <= after {
                return Ok(ArchiveOutcome::Watermark(watermark));
            }
        }
        Ok(ArchiveOutcome::Watermark(None))
    }

    /// Marks the span that holds the changes after `after` as the most recently used.
    fn touch(&mut self, after: Zxid, now_ms: u64) {
        let at = self.spans.iter().position(|(span, _)| (span.start..span.end).contains(&after)).expect("the span exists");
        let (span, _) = self.spans.remove(at);
        self.spans.push((span, now_ms));
    }

    /// Returns the zxids from which the log can be applied, in order: those of the snapshots, and 0 if the log is complete.
    fn starts(&self, source: &ArchiveSource) -> Result<Vec<Zxid>, SpanError> {
        let is_usable = |zxid: &Zxid| *zxid >= source.log_base.zxid && Some(*zxid) <= source.snapshot_zxid;
        let mut starts: Vec<Zxid> = self.disk.list()?.iter().filter_map(|name| snapshot::zxid_of(name)).filter(is_usable).collect();
        starts.extend(source.starts_empty().then_some(Zxid::ZERO));
        starts.sort_unstable();
        starts.dedup();
        Ok(starts)
    }

    /// Builds or extends the span that holds the changes after `after`.
    fn rebuild(&mut self, source: &ArchiveSource, starts: &[Zxid], after: Zxid, now_ms: u64) -> Result<(), SpanError> {
        let next = starts.partition_point(|start| *start <= after);
        let (start, end) = (starts[next - 1], starts.get(next).map_or(source.end(), |next| source.end().min(*next)));
        let kept = self.tree.take().map(|(tree, _)| tree);
        let shorter = self.spans.iter().position(|(span, _)| span.start == start).map(|at| self.spans.remove(at).0);
        let mut span = match shorter.filter(|span| kept.as_ref().is_some_and(|tree| tree.position.zxid == span.end)) {
            Some(span) => span,
            None => Span::new(&self.disk, start)?,
        };
        let mut tree = match kept.filter(|tree| tree.position.zxid == span.end) {
            Some(tree) => tree,
            None => {
                self.hub.update_stats(|stats| stats.rebuilds += 1);
                PastTree::load(&self.disk, source, start)?
            }
        };
        span.extend(&self.disk, &source.log, &mut tree, end)?;
        if self.spans.len() == SPANS_MAX {
            self.spans.remove(0);
        }
        self.spans.push((span, now_ms));
        self.tree = Some((tree, None));
        Ok(())
    }
}
