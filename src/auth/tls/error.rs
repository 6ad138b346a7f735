//! The reasons why a key store or a TLS configuration is unusable.

use super::crypto::java_name;
use rustls::crypto::ring;

/// An unusable store. Displays as a predicate that follows the file name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeyStoreError {
    #[error(
        "is not PEM, PKCS#12 or JKS; convert BCFKS, JCEKS and others with `keytool \
         -importkeystore -deststoretype pkcs12`"
    )]
    Unknown,
    #[error("is corrupt")]
    Damaged,
    #[error("cannot be decrypted: wrong password")]
    WrongPassword,
    #[error("uses unsupported encryption; convert it with `openssl pkcs8 -topk8 -v2 aes256`")]
    Cipher,
}

impl From<der::Error> for KeyStoreError {
    fn from(_: der::Error) -> KeyStoreError {
        KeyStoreError::Damaged
    }
}

/// An unusable TLS configuration. Displays as a predicate that follows the name of a file or
/// setting.
#[derive(Debug, thiserror::Error)]
pub enum TlsConfigError {
    #[error(
        "contains no supported private key (RSA of 2048 to 4096 bits, P-256, P-384, P-521, Ed25519)"
    )]
    NoKey,
    #[error("contains no certificate for its private key")]
    NoCertificate,
    #[error("contains no certificate to trust")]
    NoTrust,
    #[error("contains an invalid revocation list: {0}")]
    Revocations(String),
    #[error("lists no supported version; use TLSv1.2 or TLSv1.3")]
    Versions,
    #[error(
        "lists no cipher suite that is supported with these versions; supported suites: {}",
        cipher_names()
    )]
    Ciphers,
}

fn cipher_names() -> String {
    ring::ALL_CIPHER_SUITES
        .iter()
        .map(java_name)
        .collect::<Vec<_>>()
        .join(", ")
}
