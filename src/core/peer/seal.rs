//! Frame authentication. Each frame ends with a MAC over a counter and its bytes, keyed per connection and direction, so a frame that is
//! modified, dropped, replayed, reordered or reflected fails verification. Frames are not encrypted here. Inside TLS the MAC is all zeros.
//!
//! ```text
//! batch u32 | length u32 | kind u8, fields | batch | MAC 32        length: of kind, fields and batch
//!     0     |     0      |       -         |   -   | MAC 32        a ping
//! ```

/// Size of the MAC at the end of each frame.
pub const MAC_BYTES: usize = 32;
/// The head of a keepalive frame: a message of length 0.
pub const PING: &[u8] = &[0; 4];

/// Computes or verifies the MACs of one direction. Each frame must be passed exactly once, in order.
pub struct FrameMac {
    /// `None` inside TLS.
    key: Option<[u8; 32]>,
    counter: u64,
}

/// The MAC state of both directions at one end of a connection.
pub struct SessionKeys {
    pub send: FrameMac,
    pub receive: FrameMac,
}

impl FrameMac {
    pub(super) fn new(key: [u8; 32]) -> FrameMac {
        FrameMac { key: Some(key), counter: 0 }
    }

    pub(super) fn within_tls() -> FrameMac {
        FrameMac { key: None, counter: 0 }
    }

    fn next(&mut self, parts: &[&[u8]]) -> blake3::Hash {
        let Some(key) = &self.key else { return blake3::Hash::from_bytes([0; MAC_BYTES]) };
        let mut hasher = blake3::Hasher::new_keyed(key);
        hasher.update(&self.counter.to_le_bytes());
        for part in parts {
            hasher.update(part);
        }
        self.counter += 1;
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

/// Returns the prefix and the MAC that frame a message. `head` is the message's length and fields, which `batch` follows.
pub fn frame_around(seal: &mut FrameMac, head: &[u8], batch: &[u8]) -> ([u8; 4], [u8; MAC_BYTES]) {
    let before = (batch.len() as u32).to_le_bytes();
    let mac = seal.seal(&[&before, head, batch]);
    (before, mac)
}
