//! The bytes that ZooKeeper may have hashed for `digest` credentials.
//!
//! ZooKeeper decodes credentials in its JVM's default charset, and encodes them again before it
//! hashes them. That changes any that are not ASCII, so a migrated ACL may hold the hash of another
//! spelling. Decoding loses information, so such a spelling is only matched, and never stored.

use std::char::REPLACEMENT_CHARACTER;

/// Longer credentials get no other spellings, which would count against the limit on a connection's
/// identities.
const SPELLED_BYTES_MAX: usize = 1024;

/// Returns the spellings that differ from `credentials`.
pub(super) fn decoded_spellings(credentials: &[u8]) -> Vec<String> {
    if credentials.is_ascii() || credentials.len() > SPELLED_BYTES_MAX {
        return Vec::new();
    }
    let latin1 = || credentials.iter().copied().map(char::from);
    let ascii = |substitute: char| {
        latin1()
            .map(|c| if c.is_ascii() { c } else { substitute })
            .collect()
    };
    let mut spellings = vec![
        decode_utf8_like_java(credentials),
        ascii(REPLACEMENT_CHARACTER),
        // Older releases of ZooKeeper encode in the default charset too.
        ascii('?'),
        latin1().collect(),
    ];
    spellings.sort_unstable();
    spellings.dedup();
    spellings.retain(|spelling| spelling.as_bytes() != credentials);
    spellings
}

/// Unlike [`String::from_utf8_lossy`], replaces an encoded surrogate with a single character.
fn decode_utf8_like_java(mut bytes: &[u8]) -> String {
    let mut text = String::new();
    while let Some(chunk) = bytes.utf8_chunks().next() {
        text += chunk.valid();
        bytes = &bytes[chunk.valid().len()..];
        let invalid_len = match bytes {
            [] => break,
            [0xed, 0xa0..=0xbf, 0x80..=0xbf, ..] => 3,
            [0xed, 0xa0..=0xbf, ..] => 2,
            _ => chunk.invalid().len(),
        };
        text.push(REPLACEMENT_CHARACTER);
        bytes = &bytes[invalid_len..];
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_credentials_that_are_not_ascii_have_other_spellings() {
        assert_eq!(decoded_spellings(b"bob:secret"), [""; 0]);
        assert_eq!(
            decoded_spellings("b:ä".as_bytes()),
            ["b:??", "b:Ã¤", "b:\u{fffd}\u{fffd}"]
        );
        assert_eq!(decoded_spellings(b"b:\xe4"), ["b:?", "b:ä", "b:\u{fffd}"]);
    }
}
