//! Replaces node names by keyed hashes. The key is random and never stored, so a guessed name
//! cannot be confirmed.
//!
//! Equal names stay equal, and keep their length if that is at least [`NAME_BYTES_MIN`]. A name
//! that ends in ten digits gets ten other digits, because it may be that of a sequential node.

use super::split_sequence;
use ring::hmac;

/// Shorter hashes would collide.
const NAME_BYTES_MIN: usize = 8;
const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyz";
/// Five digits.
const HALF_NUMBER: u64 = 100_000;
const FEISTEL_ROUNDS: u8 = 10;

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
        match split_sequence(name) {
            Some((stem, digits)) => self.letters(stem) + &self.permute(stem, digits),
            None => self.letters(name),
        }
    }

    fn letters(&self, text: &str) -> String {
        if text.is_empty() {
            return String::new();
        }
        let blocks = (0u32..).flat_map(|block| {
            hmac::sign(&self.0, &[&block.to_be_bytes(), text.as_bytes()].concat())
                .as_ref()
                .to_vec()
        });
        blocks
            .take(text.len().max(NAME_BYTES_MIN))
            .map(|byte| char::from(LETTERS[usize::from(byte) % LETTERS.len()]))
            .collect()
    }

    /// Maps ten digits to ten others with a Feistel network. A hash would merge some of the names
    /// in a large directory.
    fn permute(&self, stem: &str, digits: &str) -> String {
        let mut number: u64 = digits.parse().expect("these are ten digits");
        for round in 0..FEISTEL_ROUNDS {
            let low = number % HALF_NUMBER;
            // No name contains the slash, so `letters` never signs the same message.
            let message = format!("{round}/{low}/{stem}");
            let tag = hmac::sign(&self.0, message.as_bytes());
            let mask = u32::from_be_bytes(*tag.as_ref().first_chunk().expect("a tag has 32 bytes"));
            number = low * HALF_NUMBER + (number / HALF_NUMBER + u64::from(mask)) % HALF_NUMBER;
        }
        format!("{number:010}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_are_replaced_consistently() {
        let names = Anonymiser::new().unwrap();
        let path = names.path("/customers/é/customers/log-0000000007/4915112345");
        let parts: Vec<&str> = path.split('/').collect();
        assert_eq!(
            parts.iter().map(|part| part.len()).collect::<Vec<_>>(),
            [0, 9, 8, 9, 18, 10]
        );
        assert!(
            parts[1] == parts[3]
                && split_sequence(parts[4]).is_some()
                && !path.contains("0000000007")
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
