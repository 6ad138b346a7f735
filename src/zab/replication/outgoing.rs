//! The progress of sending a snapshot to one learner.
//!
//! The learner's first request says where to start. Each later one reports how much it has stored,
//! and the sender stays one window ahead.

use falconer_log::snapshot::SnapshotPointer;

#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotSend {
    pub pointer: SnapshotPointer,
    window_bytes: u64,
    /// The learner's last request.
    requested: Option<u64>,
    /// Offset of the next chunk.
    next: u64,
    /// Offset of the chunk that is being read.
    reading: Option<u64>,
}

impl SnapshotSend {
    pub(crate) fn new(pointer: SnapshotPointer, window_bytes: usize) -> SnapshotSend {
        SnapshotSend {
            pointer,
            window_bytes: window_bytes as u64,
            requested: None,
            next: 0,
            reading: None,
        }
    }

    pub(crate) fn on_request(&mut self, offset: u64) {
        let repeats = self.requested.is_some_and(|requested| offset < requested);
        self.next = if repeats {
            offset
        } else {
            self.next.max(offset)
        };
        self.requested = Some(offset);
    }

    /// Returns the offset of the chunk to read now, if the window has room and no read is in
    /// flight.
    pub(crate) fn next_read(&mut self) -> Option<u64> {
        let is_due = self.reading.is_none()
            && self.next < self.pointer.bytes
            && self.next <= self.requested? + self.window_bytes;
        is_due.then(|| *self.reading.insert(self.next))
    }

    /// Completes a read of `bytes` at `offset`. Returns whether to send them.
    pub(crate) fn on_read(&mut self, offset: u64, bytes: usize) -> bool {
        let is_next = self.reading.take_if(|reading| *reading == offset) == Some(self.next);
        self.next += if is_next { bytes as u64 } else { 0 };
        is_next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::batch::LogPosition;

    /// Returns the offsets of the chunks of 10 bytes that follow each request.
    fn chunks(window_bytes: usize, requests: &[u64]) -> Vec<Vec<u64>> {
        let mut send = SnapshotSend::new(
            SnapshotPointer {
                position: LogPosition::default(),
                bytes: 100,
                digest: 1,
            },
            window_bytes,
        );
        assert_eq!(send.next_read(), None);
        let respond = |offset: &u64| {
            send.on_request(*offset);
            std::iter::from_fn(|| send.next_read().filter(|offset| send.on_read(*offset, 10)))
                .collect()
        };
        requests.iter().map(respond).collect()
    }

    #[test]
    fn the_sender_stays_one_window_ahead() {
        assert_eq!(
            chunks(25, &[30, 40, 40, 80, 90]),
            [vec![30, 40, 50], vec![60], vec![], vec![80, 90], vec![]]
        );
        assert_eq!(chunks(15, &[30, 0]), [[30, 40], [0, 10]]);
    }
}
