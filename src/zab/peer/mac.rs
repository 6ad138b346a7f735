//! Frame authentication. Each frame ends with a MAC over a counter and its bytes, keyed per
//! connection and direction, so a frame that is modified, dropped, replayed, reordered or reflected
//! fails verification. Frames are not encrypted here. Inside TLS the MAC is all zeros.
//!
//! ```text
//! batch u32 | length u32 | kind u8, fields | batch | MAC 32        length: of kind, fields and batch
//!     0     |     0      |       -         |   -   | MAC 32        a ping
//! ```

/// Size of the MAC at the end of each frame.
pub const MAC_BYTES: usize = 32;
/// The head of a keepalive frame: a message of length 0.
pub const PING: &[u8] = &[0; 4];

/// BLAKE3 hashes 16 chunks of 1 KiB in parallel, but only if it gets them in one piece that starts
/// at a multiple of this size.
const GROUP_BYTES: usize = 16 << 10;

/// Computes or verifies the MACs of one direction. Each frame must be passed exactly once, in
/// order.
pub struct FrameMac {
    /// `None` inside TLS.
    key: Option<[u8; 32]>,
    counter: u64,
    /// Collects the first [`GROUP_BYTES`] of a frame.
    first_group: Vec<u8>,
}

/// The MAC state of both directions at one end of a connection.
pub struct SessionKeys {
    pub send: FrameMac,
    pub receive: FrameMac,
}

impl FrameMac {
    pub(super) fn new(key: [u8; 32]) -> FrameMac {
        FrameMac {
            key: Some(key),
            counter: 0,
            first_group: Vec::new(),
        }
    }

    pub(super) fn within_tls() -> FrameMac {
        FrameMac {
            key: None,
            counter: 0,
            first_group: Vec::new(),
        }
    }

    fn next(&mut self, parts: &[&[u8]]) -> blake3::Hash {
        let Some(key) = &self.key else {
            return blake3::Hash::from_bytes([0; MAC_BYTES]);
        };
        let group = &mut self.first_group;
        group.clear();
        group.extend_from_slice(&self.counter.to_le_bytes());
        self.counter += 1;
        let mut gathered_bytes = 0;
        for part in parts.iter().filter(|part| !part.is_empty()) {
            let taken = part.len().min(GROUP_BYTES - group.len());
            // glibc copies more with `rep movsb`, which is very slow on AMD CPUs if both sides have
            // almost the same page offset.
            for chunk in part[..taken].chunks(2048) {
                group.extend_from_slice(chunk);
            }
            gathered_bytes += taken;
        }
        if group.len() < GROUP_BYTES {
            return blake3::keyed_hash(key, group);
        }
        let mut hasher = blake3::Hasher::new_keyed(key);
        hasher.update(group);
        for part in parts {
            let skipped = part.len().min(gathered_bytes);
            hasher.update(&part[skipped..]);
            gathered_bytes -= skipped;
        }
        hasher.finalize()
    }

    /// Returns the MAC of the next frame, which is the concatenation of `parts`.
    pub fn seal(&mut self, parts: &[&[u8]]) -> [u8; MAC_BYTES] {
        *self.next(parts).as_bytes()
    }

    /// Returns true if `mac` is valid for the next frame. Compares in constant time.
    pub fn verify(&mut self, parts: &[&[u8]], mac: &[u8; MAC_BYTES]) -> bool {
        self.next(parts) == *mac
    }
}

/// Returns the prefix and the MAC that frame a message. `head` is the message's length and fields,
/// which `batch` follows.
pub fn frame_around(
    frame_mac: &mut FrameMac,
    head: &[u8],
    batch: &[u8],
) -> ([u8; 4], [u8; MAC_BYTES]) {
    let before = (batch.len() as u32).to_le_bytes();
    let mac = frame_mac.seal(&[&before, head, batch]);
    (before, mac)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mac_covers_the_counter_and_all_parts_however_they_are_split() {
        let key = [7; 32];
        let bytes = (0..3 * GROUP_BYTES)
            .map(|at| (at % 251) as u8)
            .collect::<Vec<u8>>();
        let mut mac = FrameMac::new(key);
        let splits = [
            (0, 0),
            (4, 50),
            (4, GROUP_BYTES - 8),
            (GROUP_BYTES - 8, GROUP_BYTES),
            (GROUP_BYTES, bytes.len()),
            (9, bytes.len()),
        ];
        for (counter, (middle, end)) in (0u64..).zip(splits) {
            let expected =
                blake3::keyed_hash(&key, &[&counter.to_le_bytes(), &bytes[..end]].concat());
            assert_eq!(
                mac.seal(&[&bytes[..middle], &[], &bytes[middle..end]]),
                *expected.as_bytes()
            );
        }
    }
}
