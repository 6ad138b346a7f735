//! Finds the ends of the frames in a connection's output, so that each can end a TLS record.
//!
//! kazoo and the C client read one frame each time that their socket is readable. The TLS library
//! takes a whole record from the socket, so they would not notice a second frame in it.
//!
//! The output of four-letter commands and of Keeper's compression has no such frames. It is then
//! cut at arbitrary positions, which its readers do not notice.

const LENGTH_BYTES: usize = 4;
/// No frame is shorter than a response header. This keeps other output from causing tiny records.
const BODY_BYTES_MIN: usize = 16;

/// A position in the output, which may be sent in pieces of any size.
#[derive(Default)]
pub(super) struct FrameCursor {
    /// The bytes of the current frame's length that have been seen, and their number.
    length: u32,
    length_bytes: u8,
    /// What remains of its body, once the length is complete.
    body_bytes: usize,
}

impl FrameCursor {
    /// Splits the next piece of the output after each frame.
    pub(super) fn split<'a>(&mut self, mut output: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        std::iter::from_fn(move || {
            let (part, rest) = output.split_at(self.advance(output));
            output = rest;
            (!part.is_empty()).then_some(part)
        })
    }

    /// Moves to the end of the current frame or of `output`. Returns the number of bytes passed.
    fn advance(&mut self, output: &[u8]) -> usize {
        let mut passed = 0;
        while self.body_bytes == 0 && passed < output.len() {
            self.length = (self.length << 8) | u32::from(output[passed]);
            self.length_bytes += 1;
            passed += 1;
            if usize::from(self.length_bytes) == LENGTH_BYTES {
                self.length_bytes = 0;
                self.body_bytes = (self.length as usize).max(BODY_BYTES_MIN);
            }
        }
        let body_bytes = self.body_bytes.min(output.len() - passed);
        self.body_bytes -= body_bytes;
        passed + body_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_frame_ends_a_part_however_the_output_is_cut() {
        let mut output = Vec::new();
        let mut frame_ends = Vec::new();
        for body_bytes in [37, 16, 300, 16, 16] {
            output.extend_from_slice(&u32::to_be_bytes(body_bytes));
            output.resize(output.len() + body_bytes as usize, 0);
            frame_ends.push(output.len());
        }
        for piece_bytes in 1..=output.len() {
            let mut cursor = FrameCursor::default();
            let mut part_ends = vec![0];
            for piece in output.chunks(piece_bytes) {
                for part in cursor.split(piece) {
                    part_ends.push(part_ends.last().unwrap() + part.len());
                }
            }
            let expected: Vec<usize> = (0..=output.len())
                .filter(|end| end % piece_bytes == 0 || frame_ends.contains(end))
                .collect();
            assert_eq!(part_ends, expected, "pieces of {piece_bytes} bytes");
        }
    }
}
