//! Decrypts password-protected PKCS#8 keys and PKCS#12 contents, with the current and legacy algorithms of OpenSSL and keytool.

use super::der::{DerReader, tag};
use cbc::Decryptor;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt, InnerIvInit, KeyInit};
use ring::{digest, pbkdf2};
use std::num::NonZeroU32;

/// Limits key derivation to about a second, so that a file cannot stall startup. keytool uses 10,000 iterations, OpenSSL 2,048.
const ROUNDS_MAX: u32 = 2_000_000;

const PBES2: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 5, 13];
const PBKDF2: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 5, 12];
/// OID prefix. The last arc selects the cipher: 3 is 3DES, 5 is 128-bit RC2, 6 is 40-bit RC2.
const PKCS12_SHA1: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 12, 1];
const HMAC: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 2];
const DES3_CBC: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 3, 7];
/// OID prefix. The last arc selects the key length.
const AES_CBC: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 1];

/// The reason why decryption failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DecryptError {
    /// The encoding is malformed.
    Damaged,
    /// An unsupported algorithm, or too many iterations.
    Unknown,
    WrongPassword,
}

/// Decrypts an `EncryptedPrivateKeyInfo`: an algorithm and an octet string.
pub fn open(encrypted: &[u8], password: &str) -> Result<Vec<u8>, DecryptError> {
    let mut parts = DerReader(encrypted).open(tag::SEQUENCE).ok_or(DecryptError::Damaged)?;
    let algorithm = parts.open(tag::SEQUENCE).ok_or(DecryptError::Damaged)?;
    let data = parts.take(tag::OCTET_STRING).ok_or(DecryptError::Damaged)?;
    decrypt(algorithm, data.content, password)
}

/// Decrypts `data` with `algorithm`, an OID followed by its parameters.
pub fn decrypt(mut algorithm: DerReader<'_>, data: &[u8], password: &str) -> Result<Vec<u8>, DecryptError> {
    let kind = algorithm.take(tag::OID).ok_or(DecryptError::Damaged)?.content;
    let parameters = algorithm.open(tag::SEQUENCE).ok_or(DecryptError::Unknown)?;
    match kind.strip_prefix(PKCS12_SHA1) {
        Some(&[cipher]) => decrypt_pkcs12(cipher, parameters, data, password),
        _ if kind == PBES2 => decrypt_pbes2(parameters, data, password),
        _ => Err(DecryptError::Unknown),
    }
}

/// Validates an iteration count.
pub(super) fn rounds(number: Option<u32>) -> Result<NonZeroU32, DecryptError> {
    let number = number.and_then(NonZeroU32::new).ok_or(DecryptError::Damaged)?;
    if number.get() > ROUNDS_MAX { Err(DecryptError::Unknown) } else { Ok(number) }
}

fn decrypt_pbes2(mut parameters: DerReader<'_>, data: &[u8], password: &str) -> Result<Vec<u8>, DecryptError> {
    let mut derivation = parameters.open(tag::SEQUENCE).ok_or(DecryptError::Damaged)?;
    let mut cipher = parameters.open(tag::SEQUENCE).ok_or(DecryptError::Damaged)?;
    if derivation.take(tag::OID).is_none_or(|kind| kind.content != PBKDF2) {
        return Err(DecryptError::Unknown);
    }
    let mut derivation = derivation.open(tag::SEQUENCE).ok_or(DecryptError::Damaged)?;
    let salt = derivation.take(tag::OCTET_STRING).ok_or(DecryptError::Damaged)?.content;
    let rounds = rounds(derivation.number())?;
    // Skip the optional key length, which the cipher implies.
    derivation.take(tag::INTEGER);
    let hash = match derivation.open(tag::SEQUENCE).and_then(|mut hash| hash.take(tag::OID)) {
        None => pbkdf2::PBKDF2_HMAC_SHA1,
        Some(hash) => match hash.content.strip_prefix(HMAC) {
            Some([7]) => pbkdf2::PBKDF2_HMAC_SHA1,
            Some([9]) => pbkdf2::PBKDF2_HMAC_SHA256,
            Some([10]) => pbkdf2::PBKDF2_HMAC_SHA384,
            Some([11]) => pbkdf2::PBKDF2_HMAC_SHA512,
            _ => return Err(DecryptError::Unknown),
        },
    };
    let kind = cipher.take(tag::OID).ok_or(DecryptError::Damaged)?.content;
    let iv = cipher.take(tag::OCTET_STRING).ok_or(DecryptError::Damaged)?.content;
    let key = |bytes: usize| {
        let mut key = vec![0; bytes];
        pbkdf2::derive(hash, rounds, salt, password.as_bytes(), &mut key);
        key
    };
    match kind.strip_prefix(AES_CBC) {
        Some([2]) => cbc::<aes::Aes128>(&key(16), iv, data),
        Some([22]) => cbc::<aes::Aes192>(&key(24), iv, data),
        Some([42]) => cbc::<aes::Aes256>(&key(32), iv, data),
        _ if kind == DES3_CBC => cbc::<des::TdesEde3>(&key(24), iv, data),
        _ => Err(DecryptError::Unknown),
    }
}

fn decrypt_pkcs12(cipher: u8, mut parameters: DerReader<'_>, data: &[u8], password: &str) -> Result<Vec<u8>, DecryptError> {
    let salt = parameters.take(tag::OCTET_STRING).ok_or(DecryptError::Damaged)?.content;
    let rounds = rounds(parameters.number())?;
    let derive = |purpose, bytes| derive_pkcs12(&digest::SHA1_FOR_LEGACY_USE_ONLY, purpose, password, salt, rounds, bytes);
    let iv = derive(Pkcs12KeyPurpose::Iv, 8);
    match cipher {
        3 => cbc::<des::TdesEde3>(&derive(Pkcs12KeyPurpose::Key, 24), &iv, data),
        5 => cbc::<rc2::Rc2>(&derive(Pkcs12KeyPurpose::Key, 16), &iv, data),
        6 => cbc::<rc2::Rc2>(&derive(Pkcs12KeyPurpose::Key, 5), &iv, data),
        _ => Err(DecryptError::Unknown),
    }
}

fn cbc<C: BlockCipherDecrypt + KeyInit>(key: &[u8], iv: &[u8], data: &[u8]) -> Result<Vec<u8>, DecryptError> {
    let cipher = C::new_from_slice(key).map_err(|_| DecryptError::Damaged)?;
    let decryptor = Decryptor::<C>::inner_iv_slice_init(cipher, iv).map_err(|_| DecryptError::Damaged)?;
    let mut plain = data.to_vec();
    // A wrong key yields invalid padding in about 255 of 256 cases.
    let bytes = decryptor.decrypt_padded::<Pkcs7>(&mut plain).map_err(|_| DecryptError::WrongPassword)?.len();
    plain.truncate(bytes);
    Ok(plain)
}

/// The ID byte of the PKCS#12 key derivation.
#[derive(Clone, Copy)]
pub enum Pkcs12KeyPurpose {
    Key = 1,
    Iv = 2,
    Mac = 3,
}

/// The key derivation of PKCS#12 (RFC 7292, appendix B.2).
pub fn derive_pkcs12(
    hash: &'static digest::Algorithm,
    purpose: Pkcs12KeyPurpose,
    password: &str,
    salt: &[u8],
    rounds: NonZeroU32,
    bytes: usize,
) -> Vec<u8> {
    let block = hash.block_len();
    let characters: Vec<u8> = password.encode_utf16().chain([0]).flat_map(u16::to_be_bytes).collect();
    let fill = |with: &[u8]| with.iter().copied().cycle().take(with.len().next_multiple_of(block)).collect::<Vec<u8>>();
    let mut input = [fill(salt), fill(&characters)].concat();
    let mut derived = Vec::new();
    while derived.len() < bytes {
        let mut context = digest::Context::new(hash);
        context.update(&vec![purpose as u8; block]);
        context.update(&input);
        let mut sum = context.finish();
        for _ in 1..rounds.get() {
            sum = digest::digest(hash, sum.as_ref());
        }
        derived.extend_from_slice(sum.as_ref());
        let add = sum.as_ref().iter().copied().cycle().take(block).collect::<Vec<u8>>();
        input.chunks_exact_mut(block).for_each(|chunk| add_one_more(chunk, &add));
    }
    derived.truncate(bytes);
    derived
}

/// Sets `chunk` to `chunk + add + 1`, big endian, discarding the overflow.
fn add_one_more(chunk: &mut [u8], add: &[u8]) {
    let mut carry = 1;
    for (byte, more) in chunk.iter_mut().zip(add).rev() {
        let sum = u16::from(*byte) + u16::from(*more) + carry;
        (*byte, carry) = (sum as u8, sum >> 8);
    }
}
