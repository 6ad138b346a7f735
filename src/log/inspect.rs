//! Lists the contents of a segment file for operators, whether or not the segment is still part of
//! the log. Read-only.

use super::disk::{Disk, Errno};
use super::load::copy;
use super::scan::{ScanEnd, ScanFault, ScanFaultKind, ScanStep, SegmentReader, SegmentScan};
use super::segment::{SegmentHeader, file_name};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::Batch;

/// An item of a segment, reported in file order.
pub enum SegmentItem<'a> {
    Header(&'a SegmentHeader),
    Batch {
        offset: u64,
        batch: &'a Batch,
    },
    /// The end of the frames of the segment's current generation.
    End {
        offset: u64,
        why: &'static str,
    },
}

/// Passes each item of the segment in `slot` to `on_item`, up to the end of its frames. Returns
/// false if its header is unreadable.
pub fn segment<D: Disk>(
    disk: &D,
    slot: u32,
    mut on_item: impl FnMut(SegmentItem<'_>),
) -> Result<bool, Errno> {
    let file = disk.open(&file_name(slot))?.ok_or(Errno::EIO)?;
    let bytes = disk.len(&file)?;
    let mut reader = SegmentReader::open(disk, slot, bytes)?.ok_or(Errno::EIO)?;
    let errno = |fault: ScanFault| {
        if let ScanFaultKind::Io(errno) = fault.kind {
            errno
        } else {
            Errno::EIO
        }
    };
    let Some(header) = SegmentHeader::decode(&reader.first_block().map_err(errno)?) else {
        return Ok(false);
    };
    on_item(SegmentItem::Header(&header));
    let mut scan = SegmentScan::new(header, None);
    let why = loop {
        match scan.next(&mut reader) {
            Ok(ScanStep::Batch(_, frame)) => {
                let offset = scan.offset - frame.len() as u64;
                match Batch::check(copy(frame, AlignedBuf::with_capacity(0))) {
                    Ok(batch) => on_item(SegmentItem::Batch {
                        offset,
                        batch: &batch,
                    }),
                    Err(_) => break "a batch with a valid checksum is malformed",
                }
            }
            Ok(ScanStep::End(ScanEnd::Clean | ScanEnd::Continued)) => {
                break "end of the written data";
            }
            Ok(ScanStep::End(ScanEnd::Stale)) => {
                break "stale data from an earlier use of the file follows";
            }
            Ok(ScanStep::End(ScanEnd::Torn)) => break "torn write",
            Ok(ScanStep::End(ScanEnd::Garbage)) => break "invalid frame",
            Err(ScanFault {
                kind: ScanFaultKind::Io(errno),
                ..
            }) => return Err(errno),
            Err(ScanFault {
                kind: ScanFaultKind::Inconsistent(why),
                ..
            }) => break why,
            Err(ScanFault {
                kind: ScanFaultKind::Batch(_),
                ..
            }) => break "a batch is malformed",
        }
    };
    on_item(SegmentItem::End {
        offset: scan.offset,
        why,
    });
    Ok(true)
}
