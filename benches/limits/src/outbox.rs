//! One connection's unsent responses. A response to a write, and everything after it, waits until
//! the write is durable.

use std::collections::VecDeque;

#[derive(Default)]
pub(crate) struct Outbox {
    pub(crate) bytes: Vec<u8>,
    /// Offsets into `bytes`, each with the log position that the bytes from there on wait for.
    holds: VecDeque<(usize, u64)>,
}

impl Outbox {
    /// Holds the bytes from `offset` on until the log is durable up to `position`.
    pub(crate) fn hold(&mut self, offset: usize, position: u64) {
        self.holds.push_back((offset, position));
    }

    pub(crate) fn is_held(&self) -> bool {
        !self.holds.is_empty()
    }

    /// Removes the responses that may be sent, in exchange for the empty buffer `spare`.
    pub(crate) fn take_ready(&mut self, durable: u64, spare: &mut Vec<u8>) -> Option<Vec<u8>> {
        while self
            .holds
            .front()
            .is_some_and(|(_, position)| *position <= durable)
        {
            self.holds.pop_front();
        }
        let ready = self
            .holds
            .front()
            .map_or(self.bytes.len(), |(offset, _)| *offset);
        if ready == 0 {
            return None;
        }
        spare.extend_from_slice(&self.bytes[ready..]);
        self.bytes.truncate(ready);
        for (offset, _) in &mut self.holds {
            *offset -= ready;
        }
        Some(std::mem::replace(&mut self.bytes, std::mem::take(spare)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_leaves_only_after_its_write_is_durable() {
        let mut outbox = Outbox {
            bytes: b"read,first,second".to_vec(),
            ..Outbox::default()
        };
        outbox.hold(5, 100);
        outbox.hold(11, 200);
        let mut ready = |durable| {
            outbox
                .take_ready(durable, &mut Vec::new())
                .map(|bytes| String::from_utf8(bytes).unwrap())
        };
        assert_eq!(ready(0).as_deref(), Some("read,"));
        assert_eq!(ready(99), None);
        assert_eq!(ready(199).as_deref(), Some("first,"));
        assert_eq!(ready(200).as_deref(), Some("second"));
        assert_eq!(ready(200), None);
    }
}
