//! The peer secret that the servers of an ensemble share. Only a derived key is kept. During
//! rotation there are two secrets, and a peer that knows either is accepted. The configuration
//! enforces the minimum length.

/// The key with which a server proves that it knows the peer secret. Does not implement `Debug`, so
/// that it cannot be logged.
#[derive(Clone)]
pub struct PeerSecretKey {
    key: [u8; 32],
    old: Option<[u8; 32]>,
    shared: bool,
}

impl PeerSecretKey {
    /// Derives the keys. `old` is the previous secret during a rotation.
    pub fn new(text: &[u8], old: Option<&[u8]>) -> PeerSecretKey {
        let key = |text| blake3::derive_key("falconer peer link 1: the shared secret", text);
        PeerSecretKey {
            key: key(text),
            old: old.map(key),
            shared: true,
        }
    }

    /// Returns a publicly known key for servers on one machine. It detects accidents but not
    /// attacks.
    pub fn none() -> PeerSecretKey {
        PeerSecretKey {
            key: blake3::derive_key("falconer peer link 1: no secret", &[]),
            old: None,
            shared: false,
        }
    }

    /// Returns false for [`PeerSecretKey::none`].
    pub fn is_shared(&self) -> bool {
        self.shared
    }

    /// Returns two MACs over `role` and `transcript`: one with the current key, and one with the
    /// old key or else the current key again.
    pub(super) fn prove(&self, role: &str, transcript: &[u8; 32]) -> [blake3::Hash; 2] {
        [self.key, self.old.unwrap_or(self.key)].map(|key| {
            blake3::Hasher::new_keyed(&key)
                .update(role.as_bytes())
                .update(transcript)
                .finalize()
        })
    }

    /// Returns the local secret that produced one of the peer's `proofs`, if any.
    pub(super) fn matching_secret(
        &self,
        role: &str,
        transcript: &[u8; 32],
        proofs: &[[u8; 32]; 2],
    ) -> Option<PeerSecretKey> {
        let mut own = [Some(self.key), self.old]
            .into_iter()
            .flatten()
            .map(|key| PeerSecretKey {
                key,
                old: None,
                shared: self.shared,
            });
        own.find(|secret| {
            proofs
                .iter()
                .any(|proof| secret.prove(role, transcript)[0] == *proof)
        })
    }

    /// Derives the key for one direction of the connection with this transcript.
    pub(super) fn session_key(&self, context: &'static str, transcript: &[u8; 32]) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key(context);
        hasher.update(&self.key).update(transcript);
        *hasher.finalize().as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proofs_depend_on_every_secret_byte_and_no_secret_differs_from_an_empty_one() {
        let proof = |secret: PeerSecretKey| secret.prove("a", &[0; 32]);
        let new = |text: &[u8]| PeerSecretKey::new(text, None);
        assert_eq!(proof(new(b"one")), proof(new(b"one")));
        assert_ne!(proof(new(b"one")), proof(new(b"one ")));
        assert_ne!(proof(new(b"")), proof(PeerSecretKey::none()));
        assert_ne!(
            PeerSecretKey::none().prove("a", &[0; 32]),
            PeerSecretKey::none().prove("b", &[0; 32])
        );
        assert!(new(b"one").is_shared() && !PeerSecretKey::none().is_shared());
    }

    #[test]
    fn one_common_secret_is_enough_during_rotation() {
        let old = PeerSecretKey::new(b"1", None);
        let both = PeerSecretKey::new(b"2", Some(b"1"));
        let new = PeerSecretKey::new(b"2", None);
        let meet = |one: &PeerSecretKey, other: &PeerSecretKey| {
            let proofs = one.prove("a", &[0; 32]).map(|proof| *proof.as_bytes());
            other
                .matching_secret("a", &[0; 32], &proofs)
                .map(|common| common.key)
        };
        for (one, other, common) in [
            (&old, &both, &old),
            (&both, &old, &old),
            (&both, &new, &new),
            (&new, &both, &new),
            (&both, &both, &new),
        ] {
            assert_eq!(meet(one, other), Some(common.key));
        }
        assert!(meet(&old, &new).is_none() && meet(&new, &old).is_none());
    }
}
