//! The part of a `digest` identity that logs and monitoring may show.
//!
//! An identity is `USER:HASH`, where the user is the credential up to its first colon. A credential
//! without a colon is all password, and becomes the user as a whole. ACLs store such identities, so
//! they cannot be changed, only recognised: their hash is that of the user alone.

use crate::digest::DigestAlgorithm;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use std::sync::LazyLock;

/// The length of each algorithm's hash, so that only those that fit are computed.
static HASH_BYTES: LazyLock<Vec<usize>> = LazyLock::new(|| {
    DigestAlgorithm::all()
        .map(|algorithm| algorithm.of(b"").len())
        .collect()
});

/// Stands for a user name that may be a password.
const HIDDEN: &str = "(hidden)";

/// Returns the user of the identity `id`, unless it may be a password.
pub fn shown_user(id: &str) -> &str {
    let Some((user, hash)) = id.split_once(':') else {
        return id;
    };
    let Ok(hash) = BASE64_STANDARD.decode(hash) else {
        return user;
    };
    // Bytes that were not UTF-8 are lost, so the hash cannot be compared.
    let is_lossy = user.contains(char::REPLACEMENT_CHARACTER);
    let is_whole_credential = DigestAlgorithm::all()
        .zip(&*HASH_BYTES)
        .filter(|(_, bytes)| **bytes == hash.len())
        .any(|(algorithm, _)| algorithm.of(user.as_bytes()) == hash);
    if is_lossy || is_whole_credential {
        HIDDEN
    } else {
        user
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_credential_without_a_colon_is_hidden() {
        for algorithm in DigestAlgorithm::all() {
            let id = |user: &str, credential: &str| {
                let hash = BASE64_STANDARD.encode(algorithm.of(credential.as_bytes()));
                format!("{user}:{hash}")
            };
            assert_eq!(shown_user(&id("secret", "secret")), HIDDEN);
            assert_eq!(shown_user(&id("ann", "ann:secret")), "ann");
            assert_eq!(shown_user(&id("ann", "ann:")), "ann");
        }
    }
}
