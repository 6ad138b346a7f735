//! Verifies the RSA-PSS signatures on certificates that ring does not: those with the longest
//! possible salt, which is the default of OpenSSL 3.0, and those of a CA whose key has the type
//! RSASSA-PSS.
//!
//! webpki selects an algorithm by the exact encoding of its parameters, so each salt length is an
//! algorithm of its own.

use super::der::{DerReader, encode, tag};
use der::Encode;
use rsa::{BoxedUint, Pss, PublicKey};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};
use sha2::digest::FixedOutputReset;
use sha2::{Digest, Sha256, Sha384, Sha512};

const KEY_BITS: [usize; 4] = [2048, 3072, 4096, 8192];
/// A key of type RSASSA-PSS without parameters.
const PSS_KEY: AlgorithmIdentifier =
    AlgorithmIdentifier::from_slice(&[tag::OID, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 10]);

#[derive(Debug)]
pub(super) struct RsaPss {
    key_id: AlgorithmIdentifier,
    signature_id: AlgorithmIdentifier,
    salt_bytes: usize,
    verify: fn(&PublicKey, salt_bytes: usize, message: &[u8], signature: &[u8]) -> rsa::Result<()>,
}

/// Allocates the algorithms for the rest of the process.
pub(super) fn algorithms() -> &'static [RsaPss] {
    let mut all = with_hash::<Sha256>(alg_id::RSA_PSS_SHA256);
    all.extend(with_hash::<Sha384>(alg_id::RSA_PSS_SHA384));
    all.extend(with_hash::<Sha512>(alg_id::RSA_PSS_SHA512));
    all.leak()
}

/// `standard` identifies the signature whose salt is as long as the hash.
fn with_hash<H: Digest + FixedOutputReset>(standard: AlgorithmIdentifier) -> Vec<RsaPss> {
    let hash_bytes = <H as Digest>::output_size();
    let algorithm = |key_id, salt_bytes| RsaPss {
        key_id,
        signature_id: with_salt(standard, salt_bytes)
            .expect("the standard identifier is well formed"),
        salt_bytes,
        verify: |key, salt_bytes, message, signature| {
            key.verify(
                Pss::<H>::new_with_salt(salt_bytes),
                &H::digest(message),
                signature,
            )
        },
    };
    let longest = |bits| {
        [alg_id::RSA_ENCRYPTION, PSS_KEY].map(|key_id| algorithm(key_id, bits / 8 - hash_bytes - 2))
    };
    KEY_BITS
        .into_iter()
        .flat_map(longest)
        .chain([algorithm(PSS_KEY, hash_bytes)])
        .collect()
}

fn with_salt(standard: AlgorithmIdentifier, salt_bytes: usize) -> Option<AlgorithmIdentifier> {
    let mut fields = DerReader(standard.as_ref());
    let oid = fields.value()?;
    let mut parameters = fields.open(tag::SEQUENCE)?;
    let hash = parameters.value()?;
    let mask = parameters.value()?;
    let salt = encode(tag::context(2), &(salt_bytes as u32).to_der().ok()?)?;
    let parameters = encode(tag::SEQUENCE, &[hash.whole, mask.whole, &salt].concat())?;
    Some(AlgorithmIdentifier::from_slice(
        [oid.whole, &parameters].concat().leak(),
    ))
}

fn read_key(der: &[u8]) -> Option<PublicKey> {
    let mut fields = DerReader(der).open(tag::SEQUENCE)?;
    let mut number = || {
        let bytes = fields.take(tag::INTEGER)?.content;
        Some(bytes.strip_prefix(&[0]).unwrap_or(bytes))
            .filter(|bytes| !bytes.is_empty())
            .map(BoxedUint::from_be_slice_vartime)
    };
    PublicKey::new_with_size_limits(
        number()?,
        number()?,
        KEY_BITS[0]..=KEY_BITS[KEY_BITS.len() - 1],
    )
    .ok()
}

impl SignatureVerificationAlgorithm for RsaPss {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        (self.verify)(
            &read_key(public_key).ok_or(InvalidSignature)?,
            self.salt_bytes,
            message,
            signature,
        )
        .map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.key_id
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature_id
    }
}
