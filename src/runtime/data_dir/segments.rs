//! The file of the newest segment, which the server holds open.
//!
//! Writes follow that file wherever an operator moves it. If the log then continues in another
//! file, the moved one gets a [note](falconer_log::continuation) before any further write is
//! acknowledged.

use super::FileDisk;
use super::error::errno;
use super::write_locks::{lock_for_ring, unlock_after_ring};
use falconer_log::continuation;
use falconer_log::disk::Errno;
use falconer_log::segment::{self, FIRST_FRAME, LocalHeader, SegmentHeader};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::limits::BLOCK_BYTES;
use rustix::fs::OFlags;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// Bounds the reads of one check of the newest segment.
const FRAMES_CHECKED_MAX: usize = 32;
/// Bounds the descriptors of an idle server whose segments a job archives again and again.
const EARLIER_MAX: usize = 8;

pub(crate) struct OpenSegment {
    pub header: SegmentHeader,
    pub file: File,
    /// The offset of the last completed write of this run.
    written_at: AtomicU64,
    /// The offset of the frame at which the next check of the contents starts.
    checked_at: AtomicU64,
    is_overwritten: AtomicBool,
}

impl OpenSegment {
    fn new(header: SegmentHeader, file: File) -> Arc<OpenSegment> {
        lock_for_ring(&file, &segment::file_name(header.slot));
        Arc::new(OpenSegment {
            header,
            file,
            written_at: AtomicU64::new(0),
            checked_at: AtomicU64::new(0),
            is_overwritten: AtomicBool::new(false),
        })
    }

    pub(super) fn name(&self) -> String {
        segment::file_name(self.header.slot)
    }

    pub(crate) fn on_written(&self, offset: u64) {
        if self.checked_at.load(Ordering::Relaxed) < FIRST_FRAME {
            self.checked_at.store(offset, Ordering::Relaxed);
        }
        self.written_at.store(offset, Ordering::Release);
    }

    /// Notices that another program has copied older contents into the file. Reads the disk.
    pub(super) fn check_contents(&self) {
        let written_at = self.written_at.load(Ordering::Acquire);
        if written_at < FIRST_FRAME {
            return;
        }

        // A read error proves nothing.
        let checked_at = self.checked_at.swap(written_at, Ordering::Relaxed);
        if self
            .has_frames(checked_at, written_at)
            .is_ok_and(|has| !has)
        {
            self.is_overwritten.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether the file still has its header, and the frames from `first` to `last`. Frames
    /// that were written after a copy are intact, so the last one alone proves little.
    fn has_frames(&self, first: u64, last: u64) -> io::Result<bool> {
        let mut offset = first;
        for _ in 0..FRAMES_CHECKED_MAX {
            if offset >= last {
                break;
            }
            let Some(frame) = self.read_frame(offset)? else {
                return Ok(false);
            };
            offset += frame.frame_bytes();
        }

        Ok(self.has_header()? && self.read_frame(last)?.is_some())
    }

    pub(super) fn has_header(&self) -> io::Result<bool> {
        Ok(SegmentHeader::decode(&self.read_block(0)?) == Some(self.header))
    }

    fn read_frame(&self, offset: u64) -> io::Result<Option<LocalHeader>> {
        let frame = LocalHeader::decode(&self.read_block(offset)?);
        Ok(frame.filter(|frame| frame.belongs(&self.header, offset)))
    }

    fn read_block(&self, offset: u64) -> io::Result<AlignedBuf> {
        let mut block = AlignedBuf::with_capacity(BLOCK_BYTES);
        self.file.read_exact_at(&mut block, offset)?;
        Ok(block)
    }

    fn is_deleted(&self) -> bool {
        self.file.metadata().is_ok_and(|own| own.nlink() == 0)
    }

    fn note_continuation(&self, log_dir: &Path) -> io::Result<()> {
        let mut block = self.read_block(0)?;
        // The file may hold another segment by now.
        if SegmentHeader::decode(&block) != Some(self.header) {
            return Ok(());
        }

        continuation::add_note(&mut block, &self.header, &log_dir.to_string_lossy());
        self.file.write_all_at(&block, 0)?;
        self.file.sync_data()
    }
}

/// The event loop takes this lock, so it is never held during I/O.
#[derive(Default)]
pub(super) struct OpenSegments(Mutex<SegmentFiles>);

#[derive(Default)]
pub(super) struct SegmentFiles {
    /// The file `newest-segment`.
    pub record: Option<Arc<File>>,
    newest: Option<Arc<OpenSegment>>,
    /// Those before it, until a later one gets a frame. An idle log starts segments without frames
    /// while it replaces missing files.
    earlier: Vec<Arc<OpenSegment>>,
}

impl SegmentFiles {
    /// Returns the generation of the newest segment, or 0 if there is none.
    pub(super) fn generation(&self) -> u64 {
        let newest = self.newest.as_ref();
        newest.map_or(0, |newest| newest.header.generation)
    }
}

impl FileDisk {
    /// Opens the segment in which an earlier run has ended.
    pub(super) fn continue_segment(&self, header: SegmentHeader) -> Result<(), Errno> {
        let file = self.segment(header.slot)?;
        self.segment_files().newest = Some(OpenSegment::new(header, file));
        Ok(())
    }

    pub(crate) fn newest_segment(&self) -> Option<Arc<OpenSegment>> {
        self.segment_files().newest.clone()
    }

    /// Opens the slot of a new segment of length `bytes`. Call before its header is written,
    /// while no log write is in flight.
    pub(crate) fn begin_segment(
        &self,
        header: SegmentHeader,
        bytes: u64,
    ) -> Result<Arc<OpenSegment>, Errno> {
        let segment = OpenSegment::new(header, self.open_to_reuse(header.slot, bytes)?);

        // A header that the disk has refused is written again. An open file keeps its disk space.
        let is_kept = |last: &Arc<OpenSegment>| last.header != header && !last.is_deleted();
        if let Some(last) = self.newest_segment().filter(is_kept) {
            if self.segment_files().earlier.len() == EARLIER_MAX {
                self.leave_earlier_segments();
            }
            self.segment_files().earlier.push(last);
        }

        let replaced = self.segment_files().newest.replace(segment.clone());
        if let Some(replaced) = &replaced {
            unlock_after_ring(&replaced.file);
        }
        // Closing a deleted file frees its blocks, which must not happen under the lock.
        drop(replaced);
        Ok(segment)
    }

    /// Closes the earlier segments, and leaves a note in those that were moved. Call before the first
    /// frame of a segment. Until then the moved files lack no write, so a server may start on them.
    pub(crate) fn leave_earlier_segments(&self) {
        let earlier = std::mem::take(&mut self.segment_files().earlier);
        let dir = self.log().get();

        for segment in earlier {
            if !dir.has_lost(&segment.name(), &segment.file) || segment.is_deleted() {
                continue;
            }

            let log_dir = dir.location().unwrap_or_else(|| dir.path().into());
            if let Err(error) = segment.note_continuation(&log_dir) {
                tracing::error!(
                    path = segment.name(),
                    %error,
                    "cannot mark a moved segment as outdated; do not start a server on the moved files"
                );
            }
        }
    }

    /// Returns whether the name of `segment` no longer leads to what the server has written.
    pub(super) fn is_replaced(&self, segment: &OpenSegment) -> bool {
        segment.is_overwritten.load(Ordering::Relaxed)
            || self.log().get().has_lost(&segment.name(), &segment.file)
    }

    /// A slot's old contents are obsolete, so a file that is missing or shorter than `bytes` is
    /// created on the spot.
    fn open_to_reuse(&self, slot: u32, bytes: u64) -> Result<File, Errno> {
        let name = segment::file_name(slot);
        if !self.lacks(&name, bytes) {
            return self.segment(slot);
        }

        let created = self.create_in(self.log(), |dir| {
            let file = dir.open_file(&name, self.flags_for(&name) | OFlags::CREATE)?;
            // The length comes last, so that the next attempt repeats a step that has failed.
            dir.sync()?;
            file.set_len(bytes)?;
            file.sync_all()?;
            Ok(file)
        });
        self.note_deletion(name);
        created.map_err(errno)
    }

    pub(super) fn segment_files(&self) -> MutexGuard<'_, SegmentFiles> {
        self.segments.0.lock().expect("lock is not poisoned")
    }
}
