//! Hash algorithms for the `digest` scheme, by their Java names. All servers of an ensemble, and
//! the clients that write ACLs, must use the same one. Weak algorithms are included for
//! compatibility.

use md5::Md5;
use sha1::{Digest, Sha1};
use sha2::{Sha224, Sha256, Sha384, Sha512, Sha512_224, Sha512_256};
use sha3::{Sha3_224, Sha3_256, Sha3_384, Sha3_512};
use std::fmt;

/// A digest hash algorithm.
#[derive(Clone, Copy)]
pub struct DigestAlgorithm {
    pub name: &'static str,
    hash: fn(&[u8]) -> Vec<u8>,
}

fn hash<D: Digest>(bytes: &[u8]) -> Vec<u8> {
    D::digest(bytes).to_vec()
}

/// ZooKeeper's default.
pub const DEFAULT: DigestAlgorithm = DigestAlgorithm {
    name: "SHA1",
    hash: hash::<Sha1>,
};

static ALL: [DigestAlgorithm; 12] = [
    DEFAULT,
    DigestAlgorithm {
        name: "SHA-224",
        hash: hash::<Sha224>,
    },
    DigestAlgorithm {
        name: "SHA-256",
        hash: hash::<Sha256>,
    },
    DigestAlgorithm {
        name: "SHA-384",
        hash: hash::<Sha384>,
    },
    DigestAlgorithm {
        name: "SHA-512",
        hash: hash::<Sha512>,
    },
    DigestAlgorithm {
        name: "SHA-512/224",
        hash: hash::<Sha512_224>,
    },
    DigestAlgorithm {
        name: "SHA-512/256",
        hash: hash::<Sha512_256>,
    },
    DigestAlgorithm {
        name: "SHA3-224",
        hash: hash::<Sha3_224>,
    },
    DigestAlgorithm {
        name: "SHA3-256",
        hash: hash::<Sha3_256>,
    },
    DigestAlgorithm {
        name: "SHA3-384",
        hash: hash::<Sha3_384>,
    },
    DigestAlgorithm {
        name: "SHA3-512",
        hash: hash::<Sha3_512>,
    },
    DigestAlgorithm {
        name: "MD5",
        hash: hash::<Md5>,
    },
];

impl DigestAlgorithm {
    pub fn all() -> impl Iterator<Item = DigestAlgorithm> {
        ALL.iter().copied()
    }

    /// Looks up an algorithm by any of its Java names, ignoring case.
    pub fn named(name: &str) -> Option<DigestAlgorithm> {
        let name = if ["SHA", "SHA-1"]
            .iter()
            .any(|other| name.eq_ignore_ascii_case(other))
        {
            DEFAULT.name
        } else {
            name
        };
        ALL.iter()
            .find(|known| name.eq_ignore_ascii_case(known.name))
            .copied()
    }

    pub fn of(self, bytes: &[u8]) -> Vec<u8> {
        (self.hash)(bytes)
    }
}

impl PartialEq for DigestAlgorithm {
    fn eq(&self, other: &DigestAlgorithm) -> bool {
        self.name == other.name
    }
}

impl Eq for DigestAlgorithm {}

impl fmt::Debug for DigestAlgorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// Compares two secrets in constant time for a given length.
pub fn same_secret(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |diff, (x, y)| diff | (x ^ y)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn java_names_select_their_algorithms() {
        let lengths = ALL.map(|algorithm| algorithm.of(b"").len());
        assert_eq!(lengths, [20, 28, 32, 48, 64, 28, 32, 28, 32, 48, 64, 16]);
        assert!(
            ALL.iter()
                .all(|known| DigestAlgorithm::named(&known.name.to_lowercase()) == Some(*known))
        );
        assert_eq!(
            (
                DigestAlgorithm::named("sha-1"),
                DigestAlgorithm::named("SHA"),
                DigestAlgorithm::named("CRC32")
            ),
            (Some(DEFAULT), Some(DEFAULT), None)
        );
    }
}
