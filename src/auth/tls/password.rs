//! Password-based decryption and MACs of PKCS#8 and PKCS#12, with the current and legacy algorithms
//! of OpenSSL and keytool.
//!
//! This module only maps algorithm identifiers to library calls. The `pkcs5` and `p12-keystore`
//! crates do that too, but reject files that release 0.1.0 opens: salts of more than 32 bytes,
//! 128-bit RC2, and PEM keys with PKCS#12 encryption.

use super::error::KeyStoreError;
use cbc::Decryptor;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt, InnerIvInit, KeyInit};
use der::asn1::OctetString;
use der::oid::ObjectIdentifier;
use der::oid::db::{rfc5911, rfc5912, rfc6268};
use der::{Any, Decode, Sequence};
use pkcs12::MacData;
use pkcs12::cms::spki::AlgorithmIdentifierOwned;
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use pkcs12::pbe_params::{EncryptedPrivateKeyInfo, Pbes2Params, Pkcs12PbeParams};
use ring::{hmac, pbkdf2};
use sha1::Sha1;
use sha2::{Sha256, Sha384, Sha512};
use std::num::NonZeroU32;

/// Limits key derivation to about a second, so that a file cannot stall startup. keytool uses
/// 10,000 iterations, OpenSSL 2,048.
const ITERATIONS_MAX: i32 = 2_000_000;

const PBES2: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.5.13");
const HMAC_WITH_SHA_1: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.2.7");

/// RFC 8018, appendix A.2. The `pkcs12` crate's version lacks the default for `prf`.
#[derive(Sequence)]
struct Pbkdf2Params {
    salt: OctetString,
    iterations: i32,
    key_length: Option<u16>,
    prf: Option<AlgorithmIdentifierOwned>,
}

/// Decrypts an `EncryptedPrivateKeyInfo` to a PKCS#8 key.
pub(super) fn decrypt_key(der: &[u8], password: &str) -> Result<Vec<u8>, KeyStoreError> {
    let (key, _) = EncryptedPrivateKeyInfo::from_der_partial(der)?;
    decrypt(
        &key.encryption_algorithm,
        key.encrypted_data.as_bytes(),
        password,
    )
}

pub(super) fn decrypt(
    algorithm: &AlgorithmIdentifierOwned,
    data: &[u8],
    password: &str,
) -> Result<Vec<u8>, KeyStoreError> {
    let (cipher, key_bytes): (Cipher, _) = match algorithm.oid {
        PBES2 => return decrypt_pbes2(&parameters(algorithm)?.decode_as()?, data, password),
        pkcs12::PKCS_12_PBE_WITH_SHAAND3_KEY_TRIPLE_DES_CBC => (cbc::<des::TdesEde3>, 24),
        pkcs12::PKCS_12_PBE_WITH_SHAAND128_BIT_RC2_CBC => (cbc::<rc2::Rc2>, 16),
        pkcs12::PKCS_12_PBEWITH_SHAAND40_BIT_RC2_CBC => (cbc::<rc2::Rc2>, 5),
        _ => return Err(KeyStoreError::Cipher),
    };
    let Pkcs12PbeParams { salt, iterations } = parameters(algorithm)?.decode_as()?;
    check_iterations(iterations)?;
    let derive = |purpose, bytes| {
        derive_key::<Sha1>(
            &bmp_string(password),
            salt.as_bytes(),
            purpose,
            iterations,
            bytes,
        )
    };
    cipher(
        &derive(Pkcs12KeyType::EncryptionKey, key_bytes)?,
        &derive(Pkcs12KeyType::Iv, 8)?,
        data,
    )
}

fn decrypt_pbes2(
    Pbes2Params { kdf, encryption }: &Pbes2Params,
    data: &[u8],
    password: &str,
) -> Result<Vec<u8>, KeyStoreError> {
    let (cipher, key_bytes): (Cipher, _) = match (kdf.oid, encryption.oid) {
        (rfc5911::ID_PBKDF_2, rfc5911::ID_AES_128_CBC) => (cbc::<aes::Aes128>, 16),
        (rfc5911::ID_PBKDF_2, rfc5911::ID_AES_192_CBC) => (cbc::<aes::Aes192>, 24),
        (rfc5911::ID_PBKDF_2, rfc5911::ID_AES_256_CBC) => (cbc::<aes::Aes256>, 32),
        (rfc5911::ID_PBKDF_2, rfc5911::DES_EDE_3_CBC) => (cbc::<des::TdesEde3>, 24),
        _ => return Err(KeyStoreError::Cipher),
    };
    let kdf: Pbkdf2Params = parameters(kdf)?.decode_as()?;
    let prf = match kdf.prf.map(|prf| prf.oid) {
        None | Some(HMAC_WITH_SHA_1) => pbkdf2::PBKDF2_HMAC_SHA1,
        Some(rfc6268::ID_HMAC_WITH_SHA_256) => pbkdf2::PBKDF2_HMAC_SHA256,
        Some(rfc6268::ID_HMAC_WITH_SHA_384) => pbkdf2::PBKDF2_HMAC_SHA384,
        Some(rfc6268::ID_HMAC_WITH_SHA_512) => pbkdf2::PBKDF2_HMAC_SHA512,
        Some(_) => return Err(KeyStoreError::Cipher),
    };
    let mut key = vec![0; key_bytes];
    pbkdf2::derive(
        prf,
        check_iterations(kdf.iterations)?,
        kdf.salt.as_bytes(),
        password.as_bytes(),
        &mut key,
    );
    cipher(&key, parameters(encryption)?.value(), data)
}

/// Verifies the MAC of a PKCS#12 file, which distinguishes a wrong password from a corrupt file.
pub(super) fn verify_mac(
    mac: &MacData,
    content: &[u8],
    password: &str,
) -> Result<(), KeyStoreError> {
    let (derive, algorithm): (Kdf, _) = match mac.mac.algorithm.oid {
        rfc5912::ID_SHA_1 => (derive_key::<Sha1>, hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
        rfc5912::ID_SHA_256 => (derive_key::<Sha256>, hmac::HMAC_SHA256),
        rfc5912::ID_SHA_384 => (derive_key::<Sha384>, hmac::HMAC_SHA384),
        rfc5912::ID_SHA_512 => (derive_key::<Sha512>, hmac::HMAC_SHA512),
        // Decryption also detects a wrong password.
        _ => return Ok(()),
    };
    check_iterations(mac.iterations)?;
    let password = bmp_string(password);
    let key_bytes = algorithm.digest_algorithm().output_len();
    let key = derive(
        &password,
        mac.mac_salt.as_bytes(),
        Pkcs12KeyType::Mac,
        mac.iterations,
        key_bytes,
    )?;
    hmac::verify(
        &hmac::Key::new(algorithm, &key),
        content,
        mac.mac.digest.as_bytes(),
    )
    .map_err(|_| KeyStoreError::WrongPassword)
}

/// Encodes a password as big-endian UTF-16.
pub(super) fn utf16(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

fn bmp_string(password: &str) -> Vec<u8> {
    utf16(&format!("{password}\0"))
}

fn parameters(algorithm: &AlgorithmIdentifierOwned) -> Result<&Any, KeyStoreError> {
    algorithm.parameters.as_ref().ok_or(KeyStoreError::Damaged)
}

fn check_iterations(count: i32) -> Result<NonZeroU32, KeyStoreError> {
    if count > ITERATIONS_MAX {
        return Err(KeyStoreError::Cipher);
    }
    u32::try_from(count)
        .ok()
        .and_then(NonZeroU32::new)
        .ok_or(KeyStoreError::Damaged)
}

type Kdf = fn(
    password: &[u8],
    salt: &[u8],
    Pkcs12KeyType,
    iterations: i32,
    bytes: usize,
) -> der::Result<Vec<u8>>;
type Cipher = fn(key: &[u8], iv: &[u8], data: &[u8]) -> Result<Vec<u8>, KeyStoreError>;

fn cbc<C: BlockCipherDecrypt + KeyInit>(
    key: &[u8],
    iv: &[u8],
    data: &[u8],
) -> Result<Vec<u8>, KeyStoreError> {
    let cipher = C::new_from_slice(key).map_err(|_| KeyStoreError::Damaged)?;
    let decryptor =
        Decryptor::<C>::inner_iv_slice_init(cipher, iv).map_err(|_| KeyStoreError::Damaged)?;
    // A wrong key yields invalid padding in about 255 of 256 cases.
    decryptor
        .decrypt_padded::<Pkcs7>(&mut data.to_vec())
        .map(<[u8]>::to_vec)
        .map_err(|_| KeyStoreError::WrongPassword)
}
