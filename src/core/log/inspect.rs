//! Lists the contents of a segment file for operators, whether or not the segment is still part of the log. Read-only.

use super::disk::{Disk, Errno};
use super::load::copy;
use super::scan::{End, FaultKind, ScanFault, SegmentReader, Step, Walk};
use super::segment::{SegmentHeader, file_name};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::Batch;

/// An item of a segment, reported in file order.
pub enum Item<'a> {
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

/// Passes each item of the segment in `slot` to `tell`, up to the end of its frames. Returns false if its header is unreadable.
pub fn segment<D: Disk>(disk: &D, slot: u32, mut tell: impl FnMut(Item<'_>)) -> Result<bool, Errno> {
    let file = disk.open(&file_name(slot))?.ok_or(Errno::EIO)?;
    let bytes = disk.len(&file)?;
    let mut reader = SegmentReader::open(disk, slot, bytes)?.ok_or(Errno::EIO)?;
    let errno = |fault: ScanFault| if let FaultKind::Io(errno) = fault.kind { errno } else { Errno::EIO };
    let Some(header) = reader.header().map_err(errno)? else { return Ok(false) };
    tell(Item::Header(&header));
    let mut walk = Walk::new(header, None);
    let why = loop {
        match walk.next(&mut reader) {
            Ok(Step::Batch(_, frame)) => {
                let offset = walk.offset - frame.len() as u64;
                match Batch::check(copy(frame, AlignedBuf::with_capacity(0))) {
                    Ok(batch) => tell(Item::Batch { offset, batch: &batch }),
                    Err(_) => break "a batch with a valid checksum is malformed",
                }
            }
            Ok(Step::End(End::Clean | End::Continued)) => break "nothing was written behind this",
            Ok(Step::End(End::Stale)) => break "behind this lies an earlier use of the file",
            Ok(Step::End(End::Torn)) => break "a write that was broken off",
            Ok(Step::End(End::Garbage)) => break "this is no frame",
            Err(ScanFault { kind: FaultKind::Io(errno), .. }) => return Err(errno),
            Err(ScanFault { kind: FaultKind::Misfit(why), .. }) => break why,
            Err(ScanFault { kind: FaultKind::Batch(_), .. }) => break "a batch is malformed",
        }
    };
    tell(Item::End { offset: walk.offset, why });
    Ok(true)
}
