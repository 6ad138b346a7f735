//! Recomputes the checksums of each on-disk format, so that corrupt input passes verification and
//! reaches the decoders. The offsets are those of `docs/internals/data-files.md`.

use crc32c::{crc32c, crc32c_append};
use falconer_wire::batch::LOCAL_HEADER_BYTES;
use simd_adler32::adler32;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// Reads the `u32` at `at`, or 0 if it is out of bounds.
fn u32_at(bytes: &[u8], at: usize) -> usize {
    bytes.get(at..at + 4).map_or(0, |b| {
        u32::from_le_bytes(b.try_into().expect("four bytes")) as usize
    })
}

fn put(bytes: &mut [u8], at: usize, value: &[u8]) {
    if let Some(room) = bytes.get_mut(at..at + value.len()) {
        room.copy_from_slice(value);
    }
}

/// Corrects the chain hash of the batch that follows the 64-byte local header. The batch's own
/// header gives its length.
pub fn batch(frame: &mut [u8]) {
    let len = u32_at(frame, LOCAL_HEADER_BYTES + 56);
    let Some(all) = frame
        .get(LOCAL_HEADER_BYTES..LOCAL_HEADER_BYTES + len)
        .filter(|all| all.len() >= 96)
    else {
        return;
    };
    let mut hash = Xxh3::new();
    hash.update(&all[..80]);
    hash.update(&[0; 16]);
    hash.update(&all[96..]);
    let sum = hash.digest128().to_le_bytes();
    put(frame, LOCAL_HEADER_BYTES + 80, &sum);
}

/// Corrects both checksums of the frame at the start of `bytes`, and the chain hash of its batch.
pub fn frame(bytes: &mut [u8]) {
    let len = u32_at(bytes, 36);
    batch(bytes);
    let Some(body) = bytes.get(LOCAL_HEADER_BYTES..LOCAL_HEADER_BYTES + len) else {
        return;
    };
    let sum = crc32c_append(crc32c(&bytes[..56]), body).to_le_bytes();
    put(bytes, 56, &sum);
    let sum = crc32c(&bytes[..60]).to_le_bytes();
    put(bytes, 60, &sum);
}

/// Corrects the checksum of the first copy of a segment header.
pub fn segment(block: &mut [u8]) {
    if block.len() >= 96 {
        let sum = crc32c(&block[..92]).to_le_bytes();
        put(block, 92, &sum);
    }
}

/// Corrects the magic and the checksum of one superblock copy.
pub fn superblock(block: &mut [u8]) {
    if block.len() >= 512 {
        put(block, 0, b"FALCONER");
        put(block, 16, &[0; 16]);
        let sum = xxh3_128(&block[..512]).to_le_bytes();
        put(block, 16, &sum);
    }
}

/// Corrects the header, chunks and trailer of a snapshot file. Skips the remaining chunks after one
/// whose length is out of bounds.
pub fn snapshot(file: &mut [u8]) {
    const END: usize = 64;
    let Some(end) = file.len().checked_sub(END).filter(|end| *end >= END) else {
        return;
    };
    let sum = crc32c(&file[..60]).to_le_bytes();
    put(file, 60, &sum);
    let mut at = END;
    let mut chunks = 0u64;
    let mut payload_bytes = 0u64;
    while at + 16 <= end {
        let len = u32_at(file, at + 8);
        if len > end - at - 16 {
            break;
        }
        let sum =
            crc32c_append(crc32c(&file[at..at + 12]), &file[at + 16..at + 16 + len]).to_le_bytes();
        put(file, at + 12, &sum);
        at = at + 16 + len;
        chunks += 1;
        payload_bytes += len as u64;
    }
    let digest = xxh3_128(&file[..end]).to_le_bytes();
    put(file, end + 8, &chunks.to_le_bytes());
    put(file, end + 16, &payload_bytes.to_le_bytes());
    put(file, end + 24, &digest);
    let sum = crc32c(&file[end..end + 60]).to_le_bytes();
    put(file, end + 60, &sum);
}

/// Wraps `body` (sessions, ACLs and nodes) in the header, end marker and checksum of a ZooKeeper
/// snapshot.
pub fn zookeeper_snapshot(body: &[u8]) -> Vec<u8> {
    let mut file = [
        b"ZKSN",
        &2i32.to_be_bytes()[..],
        &[0; 8],
        body,
        &[0, 0, 0, 1, b'/'],
    ]
    .concat();
    let seal = i64::from(adler32(&file.as_slice())).to_be_bytes();
    file.extend(seal);
    file.extend([0, 0, 0, 1, b'/']);
    file
}

/// Builds a ZooKeeper transaction log from `entries`, each of which has a two-byte length prefix.
pub fn zookeeper_log(mut entries: &[u8]) -> Vec<u8> {
    let mut file = [b"ZKLG", &2i32.to_be_bytes()[..], &[0; 8]].concat();
    while let Some((len, rest)) = entries.split_first_chunk::<2>() {
        let (entry, rest) = rest.split_at(usize::from(u16::from_be_bytes(*len)).min(rest.len()));
        file.extend(i64::from(adler32(&entry)).to_be_bytes());
        file.extend((entry.len() as i32).to_be_bytes());
        file.extend(entry);
        file.push(b'B');
        entries = rest;
    }
    file
}
