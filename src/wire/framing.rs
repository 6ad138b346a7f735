//! Framing that requests and responses share: the length prefix, and the headers between the parts
//! of a multi.

use crate::jute::write_i32;

/// Fills in the length of the frame that starts at `mark`.
#[inline]
pub fn end_frame(out: &mut [u8], mark: usize) {
    let len = (out.len() - mark - 4) as i32;
    out[mark..mark + 4].copy_from_slice(&len.to_be_bytes());
}

/// Appends the header that precedes each operation or result of a multi and follows the last. `err`
/// is -1 where it is unused.
#[inline]
pub fn multi_header(out: &mut Vec<u8>, kind: i32, done: bool, err: i32) {
    write_i32(out, kind);
    out.push(u8::from(done));
    write_i32(out, err);
}

/// Ends the operations or results of a multi.
pub fn multi_end(out: &mut Vec<u8>) {
    multi_header(out, -1, true, -1);
}
