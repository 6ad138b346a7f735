//! The bounded queue between the proxy and the recorder, and the format of its entries.
//!
//! ```text
//! kind u8 | connection u64 | microseconds u64 | length u32 | bytes
//! ```

use crate::clock::now_ns;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::sync::{Mutex, MutexGuard};

const HEADER_BYTES: usize = 21;
/// The most that leaves the queue at once, which bounds the time for which the proxy is locked out.
const CHUNK_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    FromClient,
    FromServer,
    /// The connection has ended.
    End,
    /// Only tells the time.
    Tick,
    /// The queue was full. This is the last entry.
    Overflow,
}

const KINDS: [Traffic; 5] = [
    Traffic::FromClient,
    Traffic::FromServer,
    Traffic::End,
    Traffic::Tick,
    Traffic::Overflow,
];

pub(super) struct Tapped {
    pub traffic: Traffic,
    pub connection: u64,
    pub us: u64,
    pub bytes: Vec<u8>,
}

impl Tapped {
    /// Reads the next entry. Fails at the end of the input.
    pub(super) fn read(input: &mut impl Read) -> io::Result<Tapped> {
        let [kind] = read_array(input)?;
        let traffic = *KINDS
            .get(usize::from(kind))
            .ok_or(io::ErrorKind::InvalidData)?;
        let connection = u64::from_be_bytes(read_array(input)?);
        let us = u64::from_be_bytes(read_array(input)?);
        let mut bytes = vec![0; u32::from_be_bytes(read_array(input)?) as usize];
        input.read_exact(&mut bytes)?;
        Ok(Tapped {
            traffic,
            connection,
            us,
            bytes,
        })
    }
}

fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

#[derive(Default)]
struct Queue {
    bytes: VecDeque<u8>,
    is_stopped: bool,
    has_overflowed: bool,
}

impl Queue {
    fn push(&mut self, connection: u64, traffic: Traffic, bytes: &[u8]) {
        self.bytes.push_back(traffic as u8);
        self.bytes.extend(&connection.to_be_bytes());
        self.bytes.extend(&(now_ns() / 1000).to_be_bytes());
        self.bytes.extend(&(bytes.len() as u32).to_be_bytes());
        self.bytes.extend(bytes);
    }

    /// Makes room for `more` bytes, without a capacity above `bytes_max`.
    fn make_room(&mut self, more: usize, bytes_max: usize) -> bool {
        let needed = self.bytes.len() + more;
        if needed <= self.bytes.capacity() {
            return true;
        }
        let capacity = bytes_max.min(2 * needed);
        needed <= capacity
            && self
                .bytes
                .try_reserve_exact(capacity - self.bytes.len())
                .is_ok()
    }
}

/// Once full, the queue stays stopped, because a stream with a gap cannot be decoded.
pub(super) struct Tap {
    queue: Mutex<Queue>,
    bytes_max: usize,
}

impl Tap {
    pub(super) fn new(bytes_max: usize) -> Tap {
        Tap {
            queue: Mutex::default(),
            bytes_max,
        }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no holder panics")
    }

    pub(super) fn send(&self, connection: u64, traffic: Traffic, bytes: &[u8]) {
        let mut queue = self.queue();
        if queue.is_stopped {
            return;
        }
        // The second header is that of a later overflow.
        if queue.make_room(2 * HEADER_BYTES + bytes.len(), self.bytes_max) {
            queue.push(connection, traffic, bytes);
        } else {
            queue.push(connection, Traffic::Overflow, &[]);
            queue.is_stopped = true;
            queue.has_overflowed = true;
        }
    }

    /// Replaces the content of `chunk` by the oldest bytes of the queue.
    pub(super) fn take(&self, chunk: &mut Vec<u8>) {
        let mut queue = self.queue();
        let (oldest, _) = queue.bytes.as_slices();
        chunk.clear();
        chunk.extend_from_slice(&oldest[..oldest.len().min(CHUNK_BYTES)]);
        queue.bytes.drain(..chunk.len());
    }

    pub(super) fn stop(&self) {
        self.queue().is_stopped = true;
    }

    pub(super) fn has_overflowed(&self) -> bool {
        self.queue().has_overflowed
    }
}
