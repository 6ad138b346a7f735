//! Lets linked servers notice that their peer secrets have come to differ. A link outlives the
//! secret that authenticated it, so the mistake would otherwise show only at the next restart.
//!
//! A fingerprint could confirm a guess of the secret. It therefore travels only on authenticated,
//! encrypted links, and appears in no status.

use falconer_auth::digest::DigestAlgorithm;

const BYTES: usize = 8;

/// The fingerprints of the current secret, and of the old one or else the current one again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct SecretFingerprints([[u8; BYTES]; 2]);

impl SecretFingerprints {
    pub(crate) fn of(current: &[u8], old: Option<&[u8]>) -> SecretFingerprints {
        let sha256 = DigestAlgorithm::named("SHA-256").expect("a built-in algorithm");
        SecretFingerprints([current, old.unwrap_or(current)].map(|secret| {
            let hash = sha256.of(&[b"falconer peer secret fingerprint", secret].concat());
            *hash.first_chunk().expect("the hash has 32 bytes")
        }))
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<SecretFingerprints> {
        let (current, old) = bytes.split_first_chunk()?;
        Some(SecretFingerprints([*current, old.try_into().ok()?]))
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        self.0.as_flattened()
    }

    /// Whether a handshake between the two servers would find a common secret.
    pub(super) fn overlaps(&self, other: &SecretFingerprints) -> bool {
        self.0.iter().any(|own| other.0.contains(own))
    }
}
