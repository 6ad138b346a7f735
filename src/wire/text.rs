//! UTF-8 validation with a fast path for ASCII. Nearly all paths and names are short ASCII strings,
//! which the standard library validates byte by byte.

/// Returns `bytes` as a string, or `None` if they are not valid UTF-8.
#[inline]
pub fn of(bytes: &[u8]) -> Option<&str> {
    if is_ascii(bytes) {
        // SAFETY: ASCII is UTF-8.
        return Some(unsafe { std::str::from_utf8_unchecked(bytes) });
    }
    std::str::from_utf8(bytes).ok()
}

/// Checks eight bytes at a time. The last word may overlap the previous one.
#[inline]
fn is_ascii(bytes: &[u8]) -> bool {
    let Some(last) = bytes.last_chunk() else {
        return bytes.is_ascii();
    };
    let all = bytes
        .as_chunks()
        .0
        .iter()
        .fold(u64::from_ne_bytes(*last), |all, word| {
            all | u64::from_ne_bytes(*word)
        });
    all & u64::from_ne_bytes([0x80; 8]) == 0
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_non_ascii_byte_is_detected_at_every_offset() {
        for (len, at) in (1..40).flat_map(|len| (0..len).map(move |at| (len, at))) {
            let mut bytes = vec![b'a'; len];
            assert_eq!(super::of(&bytes), Some(&*"a".repeat(len)));
            bytes[at] = 0xc3;
            assert_eq!(super::of(&bytes), None);
            bytes.insert(at + 1, 0xa4);
            assert!(super::of(&bytes).is_some_and(|text| text.contains('ä')));
        }
    }
}
