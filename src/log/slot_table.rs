//! The state of each slot of the log, and the order of the segments in them.
//!
//! ```text
//! Blank ── take ──> InLog ── truncate ──> Truncated ── next header is durable ──> Blank
//!   │                 └── obsolete ──> reused by take, or released like a blank slot
//!   └── release ──> Released ──> Refilling ──> Blank
//! ```
//! A slot whose file another program has removed keeps its state until the log can do without it.
//! It is then recreated as a released one.

use super::recovery::RecoveredLog;
use super::release;
use super::scan::LogSegment;
use super::segment::SegmentHeader;
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeSet, VecDeque};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SlotState {
    /// Ready for a new segment.
    Blank,
    /// Holds one of [`SlotTable::segments`].
    InLog,
    /// Holds a truncated segment. Recovery would still use it until the next segment header is
    /// durable, so it must not be reused.
    Truncated,
    /// Has no disk space.
    Released,
    /// Has regained its disk space up to this offset.
    Refilling(u64),
}

/// How many slots are in each state. The journal asks for these with every write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct SlotCounts {
    blank: usize,
    in_log: usize,
    truncated: usize,
    released: usize,
    refilling: usize,
}

impl SlotCounts {
    fn of(states: &[SlotState]) -> SlotCounts {
        let mut counts = SlotCounts::default();
        for state in states {
            *counts.counter(*state) += 1;
        }
        counts
    }

    fn counter(&mut self, state: SlotState) -> &mut usize {
        match state {
            SlotState::Blank => &mut self.blank,
            SlotState::InLog => &mut self.in_log,
            SlotState::Truncated => &mut self.truncated,
            SlotState::Released => &mut self.released,
            SlotState::Refilling(_) => &mut self.refilling,
        }
    }
}

pub(super) struct SlotTable {
    /// By slot.
    states: Vec<SlotState>,
    counts: SlotCounts,
    /// Slots whose files are missing.
    missing: BTreeSet<u32>,
    /// Segments of the log, oldest first. The last is the one being written.
    segments: VecDeque<LogSegment>,
    /// True if the last segment was truncated. It accepts no more frames, and the truncated ones
    /// stay in the file.
    is_sealed: bool,
    /// Sequence number for the next segment if `segments` is empty.
    first_sequence: u64,
}

impl SlotTable {
    pub(super) fn new(recovered: &RecoveredLog) -> SlotTable {
        // While the log awaits a repair, a slot with a corrupt header is neither blank nor among
        // the segments. It may hold needed batches, so it must not be reused.
        let mut states = vec![SlotState::InLog; recovered.slots as usize];
        for slot in &recovered.blank {
            states[*slot as usize] = SlotState::Blank;
        }
        for slot in &recovered.released {
            states[*slot as usize] = SlotState::Released;
        }

        SlotTable {
            counts: SlotCounts::of(&states),
            states,
            missing: BTreeSet::new(),
            segments: recovered.segments.iter().cloned().collect(),
            is_sealed: false,
            first_sequence: 1,
        }
    }

    fn set(&mut self, slot: u32, state: SlotState) {
        let before = std::mem::replace(&mut self.states[slot as usize], state);
        *self.counts.counter(before) -= 1;
        *self.counts.counter(state) += 1;
    }

    fn state(&self, slot: u32) -> SlotState {
        self.states[slot as usize]
    }

    fn slots_in(&self, state: SlotState) -> impl DoubleEndedIterator<Item = u32> {
        (0..self.states.len() as u32).filter(move |slot| self.state(*slot) == state)
    }

    fn lacks_space(&self, slot: u32) -> bool {
        matches!(
            self.state(slot),
            SlotState::Released | SlotState::Refilling(_)
        )
    }

    // ---- the segments

    pub(super) fn segments(&self) -> &VecDeque<LogSegment> {
        &self.segments
    }

    /// Returns the segment being written.
    pub(super) fn current(&self) -> Option<&SegmentHeader> {
        self.segments
            .back()
            .filter(|_| !self.is_sealed)
            .map(|segment| &segment.header)
    }

    /// Returns the segment before the newest one.
    pub(super) fn previous(&self) -> Option<&SegmentHeader> {
        self.segments
            .iter()
            .nth_back(1)
            .map(|segment| &segment.header)
    }

    /// Returns the position at which the oldest segment starts.
    pub(super) fn base(&self) -> Option<LogPosition> {
        self.segments.front().map(|segment| segment.header.base)
    }

    /// Returns the number of segments that hold nothing after `zxid`, and have a successor.
    pub(super) fn segments_before(&self, zxid: Zxid) -> usize {
        self.segments
            .partition_point(|segment| segment.header.base.zxid <= zxid)
            .saturating_sub(1)
    }

    /// Starts the next segment, whose header `build` makes from its slot, its sequence number and
    /// the generation of its predecessor. A blank slot is preferred to the oldest segment, to
    /// retain as much history as possible. Without a blank slot, that segment must be obsolete.
    pub(super) fn take(
        &mut self,
        build: impl FnOnce(u32, u64, u64) -> SegmentHeader,
    ) -> SegmentHeader {
        let blank = self.slots_in(SlotState::Blank).next();
        let slot = blank.unwrap_or_else(|| self.pop_oldest().expect("a slot is available"));
        self.set(slot, SlotState::InLog);
        // The host creates a missing file when it writes the header.
        self.missing.remove(&slot);

        let header = match self.segments.back() {
            Some(last) => build(slot, last.header.sequence + 1, last.header.generation),
            None => build(slot, self.first_sequence, 0),
        };
        self.segments.push_back(LogSegment::new(header));
        self.is_sealed = false;
        header
    }

    fn pop_oldest(&mut self) -> Option<u32> {
        self.segments.pop_front().map(|segment| segment.header.slot)
    }

    /// Frees the slots of the oldest `count` segments.
    fn free_oldest(&mut self, count: usize) {
        for _ in 0..count {
            let slot = self.pop_oldest().expect("the log has that many segments");
            self.set(slot, SlotState::Blank);
        }
    }

    /// Frees the slots of truncated segments. Call when the newest segment's header is durable.
    pub(super) fn free_truncated(&mut self) {
        let truncated: Vec<u32> = self.slots_in(SlotState::Truncated).collect();
        for slot in truncated {
            self.set(slot, SlotState::Blank);
        }
    }

    /// Truncates the log so that it ends at `to`.
    pub(super) fn truncate(&mut self, to: LogPosition) {
        while let Some(last) = self
            .segments
            .pop_back_if(|last| last.header.base.zxid >= to.zxid)
        {
            assert!(
                last.header.base.zxid > to.zxid || last.header.base == to,
                "the truncation point is not in this log"
            );
            self.set(last.header.slot, SlotState::Truncated);
            self.first_sequence = last.header.sequence;
        }
        self.is_sealed = true;
    }

    /// Frees all segments. Call when the superblock's log floor has risen above them.
    pub(super) fn discard_log(&mut self) {
        self.free_oldest(self.segments.len());
        self.free_truncated();
        self.is_sealed = false;
        self.first_sequence = 1;
    }

    /// Records that the frame at `offset` of the current segment follows the batch `after`.
    pub(super) fn note_frame(&mut self, after: LogPosition, offset: u64) {
        self.segments
            .back_mut()
            .expect("a segment is being written")
            .note(after, offset);
    }

    // ---- disk space

    pub(super) fn blank_count(&self) -> usize {
        self.counts.blank
    }

    pub(super) fn truncated_count(&self) -> usize {
        self.counts.truncated
    }

    /// Returns the number of slots that have all of their disk space.
    pub(super) fn allocated_count(&self) -> u32 {
        (self.states.len() - self.counts.released - self.counts.refilling) as u32
    }

    /// Adds a slot whose file is prepared, and that the superblock now counts.
    pub(super) fn add(&mut self) {
        self.states.push(SlotState::Blank);
        self.counts.blank += 1;
    }

    /// Gives up the disk space of a blank slot, or else of the oldest segment, which must be
    /// obsolete.
    pub(super) fn release(&mut self) -> Option<u32> {
        let blank = self.slots_in(SlotState::Blank).next_back();
        let slot = blank.or_else(|| self.pop_oldest())?;
        self.set(slot, SlotState::Released);
        Some(slot)
    }

    /// Returns the slot that is being refilled, and the offset at which that continues.
    pub(super) fn refilling(&self) -> Option<(u32, u64)> {
        if self.counts.refilling == 0 {
            return None;
        }
        (0..)
            .zip(&self.states)
            .find_map(|(slot, state)| match state {
                SlotState::Refilling(offset) => Some((slot, *offset)),
                _ => None,
            })
    }

    /// Returns a released slot, and the offset at which its refill starts.
    pub(super) fn first_released(&self) -> Option<(u32, u64)> {
        let slot = self.slots_in(SlotState::Released).next()?;
        Some((slot, release::KEPT_BYTES))
    }

    pub(super) fn on_partly_refilled(&mut self, slot: u32, offset: u64) {
        self.set(slot, SlotState::Refilling(offset));
    }

    pub(super) fn on_refilled(&mut self, slot: u32) {
        self.set(slot, SlotState::Blank);
    }

    pub(super) fn abandon_refill(&mut self) {
        if let Some((slot, _)) = self.refilling() {
            self.set(slot, SlotState::Released);
        }
    }

    // ---- missing files

    pub(super) fn on_missing(&mut self, slot: u32) {
        self.missing.insert(slot);
    }

    fn is_missing(&self, segment: &LogSegment) -> bool {
        self.missing.contains(&segment.header.slot)
    }

    /// Returns whether the file of the newest segment is missing.
    pub(super) fn is_newest_missing(&self) -> bool {
        self.segments
            .back()
            .is_some_and(|last| self.is_missing(last))
    }

    /// Returns whether a segment that recovery from the snapshot at `floor` reads is missing.
    pub(super) fn lacks_needed_segment(&self, floor: Zxid) -> bool {
        let mut needed = self.segments.range(self.segments_before(floor)..);
        needed.any(|segment| self.is_missing(segment))
    }

    /// Returns a released slot whose file is missing. The caller recreates that file.
    pub(super) fn take_missing_released(&mut self) -> Option<u32> {
        let slot = *self.missing.iter().find(|slot| self.lacks_space(**slot))?;
        self.missing.remove(&slot);
        self.set(slot, SlotState::Released);
        Some(slot)
    }

    /// Releases and returns a slot whose file is missing, if the snapshot at `floor` makes it
    /// unnecessary. The caller recreates that file.
    pub(super) fn take_missing_obsolete(&mut self, floor: Zxid) -> Option<u32> {
        if self.missing.is_empty() {
            return None;
        }

        // The segments before a gap are of no use either.
        let mut obsolete = self.segments.range(..self.segments_before(floor));
        if let Some(gap) = obsolete.rposition(|segment| self.is_missing(segment)) {
            self.free_oldest(gap + 1);
        }

        let is_blank = |slot: &&u32| self.state(**slot) == SlotState::Blank;
        let slot = *self.missing.iter().find(is_blank)?;
        self.set(slot, SlotState::Released);
        self.take_missing_released()
    }

    // ---- invariants

    /// Panics unless a job may discard the contents of `slot`.
    pub(super) fn assert_disposable(&self, slot: u32) {
        assert!(
            self.lacks_space(slot),
            "a job overwrites slot {slot}, which is {:?}",
            self.state(slot)
        );
    }

    pub(super) fn assert_invariants(&self, slot_count: u32) {
        assert_eq!(self.states.len(), slot_count as usize);
        assert_eq!(self.counts, SlotCounts::of(&self.states));
        assert!(self.counts.refilling <= 1, "one slot is refilled at a time");

        let mut owners = BTreeSet::new();
        for segment in &self.segments {
            let slot = segment.header.slot;
            assert!(owners.insert(slot), "two segments are in slot {slot}");
            assert_eq!(self.state(slot), SlotState::InLog, "slot {slot}");
        }

        let headers = || self.segments.iter().map(|segment| &segment.header);
        for (before, after) in headers().zip(headers().skip(1)) {
            assert!(
                after.previous == before.generation
                    && after.generation > before.generation
                    && after.sequence == before.sequence + 1
                    && after.base.zxid >= before.base.zxid,
                "{after:?} does not continue {before:?}"
            );
        }
    }
}
