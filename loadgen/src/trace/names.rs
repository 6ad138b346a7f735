//! Replaces node names by keyed hashes. The key is random and never stored, so a guessed name
//! cannot be confirmed.
//!
//! Equal names stay equal, and keep their length if that is at least [`NAME_BYTES_MIN`]. Low
//! sequence numbers stay, because their order affects a server's cost.

use super::split_sequence;
use ring::hmac;

/// Shorter hashes would collide.
const NAME_BYTES_MIN: usize = 8;
const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyz";
const DIGITS: &[u8] = b"0123456789";

pub(super) struct Anonymiser(hmac::Key);

impl Anonymiser {
    pub(super) fn new() -> Result<Anonymiser, String> {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &ring::rand::SystemRandom::new());
        key.map(Anonymiser)
            .map_err(|_| "cannot get random numbers for --anonymise".into())
    }

    pub(super) fn path(&self, path: &str) -> String {
        path.split('/')
            .map(|name| self.name(name))
            .collect::<Vec<_>>()
            .join("/")
    }

    fn name(&self, name: &str) -> String {
        let (stem, digits) = split_sequence(name).unwrap_or((name, ""));
        let stem = self.hash(
            stem,
            if stem.is_empty() {
                0
            } else {
                stem.len().max(NAME_BYTES_MIN)
            },
            LETTERS,
        );
        // Other numbers, such as times or account numbers, are as private as any name.
        if digits.starts_with("00") {
            stem + digits
        } else {
            stem + &self.hash(name, digits.len(), DIGITS)
        }
    }

    fn hash(&self, text: &str, length: usize, alphabet: &[u8]) -> String {
        let blocks = (0u32..).flat_map(|block| {
            hmac::sign(&self.0, &[&block.to_be_bytes(), text.as_bytes()].concat())
                .as_ref()
                .to_vec()
        });
        blocks
            .take(length)
            .map(|byte| char::from(alphabet[usize::from(byte) % alphabet.len()]))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_replaced_consistently_and_only_low_sequence_numbers_stay() {
        let names = Anonymiser::new().unwrap();
        let path = names.path("/customers/é/customers/log-0000000007/4915112345");
        let parts: Vec<&str> = path.split('/').collect();
        assert_eq!(
            parts.iter().map(|part| part.len()).collect::<Vec<_>>(),
            [0, 9, 8, 9, 18, 10]
        );
        assert!(
            parts[1] == parts[3]
                && parts[4].ends_with("0000000007")
                && !path.contains("customers")
                && !path.contains("4915112345")
        );
        assert_eq!(names.path("/"), "/");
        assert_ne!(
            names.path("/customers"),
            Anonymiser::new().unwrap().path("/customers")
        );
    }
}
