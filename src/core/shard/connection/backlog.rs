//! Queued output that precedes a connection's output buffer: long responses, placeholders for
//! responses that another thread is still building, and bursts of events.
//!
//! It is sent in chunks, so that no loop iteration copies or encrypts much of it. Nothing after a
//! placeholder is sent until it is filled.

use std::collections::VecDeque;

/// Maximum size of a chunk.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;

/// Bytes to send, or `None` for a placeholder.
pub(crate) type OutputPart = Option<Vec<u8>>;

/// The queued output of one connection.
#[derive(Default)]
pub(crate) struct OutputBacklog {
    parts: VecDeque<OutputPart>,
    /// Bytes already taken from the first part.
    taken_bytes: usize,
    /// Total size of all parts. A part counts in full until it is completely taken, because its
    /// memory is held that long.
    bytes: usize,
    placeholders: usize,
}

impl OutputBacklog {
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether any placeholder is unfilled.
    pub(crate) fn has_placeholder(&self) -> bool {
        self.placeholders > 0
    }

    /// Returns whether [`OutputBacklog::take`] would return data.
    pub(crate) fn is_ready(&self) -> bool {
        matches!(self.parts.front(), Some(Some(_)))
    }

    pub(crate) fn push(&mut self, part: OutputPart) {
        match &part {
            Some(bytes) if bytes.is_empty() => return,
            Some(bytes) => self.bytes += bytes.len(),
            None => self.placeholders += 1,
        }
        self.parts.push_back(part);
    }

    /// Fills the first placeholder.
    pub(crate) fn fill(&mut self, reply: Vec<u8>) {
        self.placeholders -= 1;
        self.bytes += reply.len();
        *self
            .parts
            .iter_mut()
            .find(|part| part.is_none())
            .expect("the backlog has a placeholder") = Some(reply);
    }

    /// Drops the first placeholder and everything after it.
    pub(crate) fn truncate_at_placeholder(&mut self) {
        while self.has_placeholder() {
            match self
                .parts
                .pop_back()
                .expect("the backlog has a placeholder")
            {
                Some(bytes) => self.bytes -= bytes.len(),
                None => self.placeholders -= 1,
            }
        }
    }

    /// Takes the next chunk.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        let mut chunk = Vec::with_capacity((self.bytes - self.taken_bytes).min(CHUNK_BYTES));
        while chunk.len() < CHUNK_BYTES
            && let Some(Some(part)) = self.parts.front()
        {
            let end = part.len().min(self.taken_bytes + CHUNK_BYTES - chunk.len());
            chunk.extend_from_slice(&part[self.taken_bytes..end]);
            self.taken_bytes = end;
            if end == part.len() {
                self.taken_bytes = 0;
                self.bytes -= end;
                self.parts.pop_front();
            }
        }
        chunk
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_ordered_and_stops_at_a_placeholder() {
        let mut backlog = OutputBacklog::default();
        let part = |byte| Some(vec![byte]);
        for part in [part(1), None, part(3), None, part(5)] {
            backlog.push(part);
        }
        assert_eq!(
            (backlog.take(), backlog.take(), backlog.is_ready()),
            (vec![1], vec![], false)
        );
        backlog.fill(vec![2; CHUNK_BYTES + 1]);
        assert_eq!(
            (backlog.take().len(), backlog.bytes()),
            (CHUNK_BYTES, CHUNK_BYTES + 3)
        );
        backlog.truncate_at_placeholder();
        assert_eq!(
            (backlog.take(), backlog.bytes(), backlog.is_empty()),
            (vec![2, 3], 0, true)
        );
    }
}
