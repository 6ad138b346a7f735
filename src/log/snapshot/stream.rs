//! Reads a snapshot file from a stream whose length is unknown, such as an upload or a download.

use super::{
    CHUNK_HEADER_BYTES, END_BYTES, SnapshotFileError, TRAILER_MAGIC, check_trailer, chunk_len,
    decode_header, get,
};
use crc32c::{crc32c, crc32c_append};
use falconer_wire::batch::LogPosition;
use std::io::Read;
use xxhash_rust::xxh3::Xxh3;

/// Returns the cluster id and position from the header at the start of `source`.
pub fn describe(mut source: impl Read) -> Result<(u128, LogPosition), SnapshotFileError> {
    let mut header = [0; END_BYTES];
    read_exact(&mut source, &mut header)?;
    let cluster = u128::from_le_bytes(get(&header, 8));
    Ok((cluster, decode_header(&header, cluster)?))
}

/// Verifies a snapshot and passes each chunk to `on_chunk`. The chunks are valid only if this
/// succeeds, with the result of [`describe`].
pub fn read(
    mut source: impl Read,
    mut on_chunk: impl FnMut(&[u8]),
) -> Result<(u128, LogPosition), SnapshotFileError> {
    let mut end = [0; END_BYTES];
    read_exact(&mut source, &mut end)?;
    let description = describe(end.as_slice())?;
    let mut hash = Xxh3::new();
    let mut chunks = 0;
    let mut payload_bytes = 0;
    let mut payload = Vec::new();
    hash.update(&end);
    loop {
        let (header, rest) = end.split_at_mut(CHUNK_HEADER_BYTES);
        read_exact(&mut source, header)?;
        if u32::from_le_bytes(get(header, 0)) == TRAILER_MAGIC {
            read_exact(&mut source, rest)?;
            check_trailer(&end, chunks, payload_bytes, hash.digest128())?;
            return if matches!(source.read(&mut [0]), Ok(0)) {
                Ok(description)
            } else {
                Err(SnapshotFileError::Trailer)
            };
        }
        // The buffer grows with the data that arrives, so a corrupt length allocates nothing.
        let len = chunk_len(header, chunks, u64::MAX)?;
        payload.clear();
        if source
            .by_ref()
            .take(len as u64)
            .read_to_end(&mut payload)
            .ok()
            != Some(len)
        {
            return Err(SnapshotFileError::Trailer);
        }
        if crc32c_append(crc32c(&header[..12]), &payload) != u32::from_le_bytes(get(header, 12)) {
            return Err(SnapshotFileError::Chunk(chunks));
        }
        hash.update(header);
        hash.update(&payload);
        on_chunk(&payload);
        chunks += 1;
        payload_bytes += len as u64;
    }
}

/// A stream that fails is a truncated snapshot.
fn read_exact(source: &mut impl Read, into: &mut [u8]) -> Result<(), SnapshotFileError> {
    source
        .read_exact(into)
        .map_err(|_| SnapshotFileError::Trailer)
}
