//! Parses the key stores and trust stores that ZooKeeper installations use: PEM, PKCS#12 and JKS. The format is detected from the
//! content. Errors never contain a password.

use super::der::{DerReader, DerValue, tag};
use super::password::{self, DecryptError, Pkcs12KeyPurpose};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer};
use sha1::{Digest, Sha1};
use std::num::NonZeroU32;

/// The contents of a key store or trust store.
#[derive(Default)]
pub struct KeyStore {
    pub keys: Vec<PrivateKeyDer<'static>>,
    /// All certificates, in file order.
    pub certificates: Vec<CertificateDer<'static>>,
    /// The certificates that Java would trust if the file were used as a trust store.
    pub trusted: Vec<CertificateDer<'static>>,
    /// DER revocation lists. Only PEM files can contain them.
    pub revocations: Vec<Vec<u8>>,
}

/// An unusable store. Displays as a predicate that follows the file name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeyStoreError {
    #[error("is not PEM, PKCS#12 or JKS; convert BCFKS, JCEKS and others with `keytool -importkeystore -deststoretype pkcs12`")]
    Unknown,
    #[error("is corrupt")]
    Damaged,
    #[error("cannot be decrypted: wrong password")]
    WrongPassword,
    #[error("uses unsupported encryption; convert it with `openssl pkcs8 -topk8 -v2 aes256`")]
    Cipher,
}

impl From<DecryptError> for KeyStoreError {
    fn from(closed: DecryptError) -> KeyStoreError {
        match closed {
            DecryptError::Damaged => KeyStoreError::Damaged,
            DecryptError::Unknown => KeyStoreError::Cipher,
            DecryptError::WrongPassword => KeyStoreError::WrongPassword,
        }
    }
}

const JKS_MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];

/// Parses a store in any supported format.
pub fn read(bytes: &[u8], password: &str) -> Result<KeyStore, KeyStoreError> {
    if bytes.starts_with(&JKS_MAGIC) {
        read_jks(bytes, password)
    } else if bytes.first() == Some(&tag::SEQUENCE) {
        read_pkcs12(bytes, password)
    } else if bytes.windows(10).any(|window| window == b"-----BEGIN") {
        read_pem(bytes, password)
    } else {
        Err(KeyStoreError::Unknown)
    }
}

// ---- PEM

fn read_pem(bytes: &[u8], password: &str) -> Result<KeyStore, KeyStoreError> {
    let text = String::from_utf8_lossy(bytes);
    let (mut store, mut rest) = (KeyStore::default(), &*text);
    while let Some((_, after)) = rest.split_once("-----BEGIN ") {
        let (label, body) = after.split_once("-----").ok_or(KeyStoreError::Damaged)?;
        let (body, after) = body.split_once(&format!("-----END {label}-----")).ok_or(KeyStoreError::Damaged)?;
        rest = after;
        let der = || -> Result<Vec<u8>, KeyStoreError> {
            // OpenSSL's traditional key format declares its encryption in headers.
            if body.contains("ENCRYPTED") {
                return Err(KeyStoreError::Cipher);
            }
            let digits: String = body.split_ascii_whitespace().collect();
            STANDARD.decode(digits).map_err(|_| KeyStoreError::Damaged)
        };
        match label {
            "CERTIFICATE" | "TRUSTED CERTIFICATE" | "X509 CERTIFICATE" => store.certificates.push(der()?.into()),
            "PRIVATE KEY" => store.keys.push(PrivatePkcs8KeyDer::from(der()?).into()),
            "ENCRYPTED PRIVATE KEY" => store.keys.push(PrivatePkcs8KeyDer::from(password::open(&der()?, password)?).into()),
            "RSA PRIVATE KEY" => store.keys.push(PrivatePkcs1KeyDer::from(der()?).into()),
            "EC PRIVATE KEY" => store.keys.push(PrivateSec1KeyDer::from(der()?).into()),
            "X509 CRL" => store.revocations.push(der()?),
            _ => {}
        }
    }
    store.trusted.clone_from(&store.certificates);
    Ok(store)
}

// ---- JKS: big endian, ends with a SHA-1 checksum of the file

/// A cursor over a JKS file.
struct JksReader<'a>(&'a [u8]);

impl<'a> JksReader<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], KeyStoreError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(KeyStoreError::Damaged)?;
        self.0 = rest;
        Ok(taken)
    }

    fn number(&mut self, bytes: usize) -> Result<usize, KeyStoreError> {
        Ok(self.take(bytes)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    fn certificate(&mut self) -> Result<CertificateDer<'static>, KeyStoreError> {
        let kind = self.number(2)?;
        self.take(kind)?;
        let len = self.number(4)?;
        Ok(self.take(len)?.to_vec().into())
    }
}

fn utf16(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

fn read_jks(bytes: &[u8], password: &str) -> Result<KeyStore, KeyStoreError> {
    let (content, sum) = bytes.split_last_chunk::<20>().ok_or(KeyStoreError::Damaged)?;
    let password = utf16(password);
    let expected = Sha1::new().chain_update(&password).chain_update("Mighty Aphrodite").chain_update(content).finalize();
    // Like Java, read a trust store without its password. The checksum cannot be verified then.
    if !password.is_empty() && expected[..] != sum[..] {
        return Err(KeyStoreError::WrongPassword);
    }
    let (mut store, mut rest) = (KeyStore::default(), JksReader(&content[4..]));
    let (_version, count) = (rest.number(4)?, rest.number(4)?);
    for _ in 0..count {
        let kind = rest.number(4)?;
        let alias = rest.number(2)?;
        // Skip the alias and the timestamp.
        rest.take(alias + 8)?;
        match kind {
            1 => {
                let len = rest.number(4)?;
                store.keys.push(open_jks_key(rest.take(len)?, &password)?);
                for place in 0..rest.number(4)? {
                    let certificate = rest.certificate()?;
                    if place == 0 {
                        store.trusted.push(certificate.clone());
                    }
                    store.certificates.push(certificate);
                }
            }
            2 => {
                let certificate = rest.certificate()?;
                store.trusted.push(certificate.clone());
                store.certificates.push(certificate);
            }
            _ => return Err(KeyStoreError::Damaged),
        }
    }
    Ok(store)
}

/// Decrypts Sun's proprietary `EncryptedPrivateKeyInfo`: a salt, the key XORed with a SHA-1 keystream, and a checksum of the key.
fn open_jks_key(encrypted: &[u8], password: &[u8]) -> Result<PrivateKeyDer<'static>, KeyStoreError> {
    let mut parts = DerReader(encrypted).open(tag::SEQUENCE).ok_or(KeyStoreError::Damaged)?;
    parts.take(tag::SEQUENCE).ok_or(KeyStoreError::Damaged)?;
    let mut data = JksReader(parts.take(tag::OCTET_STRING).ok_or(KeyStoreError::Damaged)?.content);
    let salt = data.take(20)?;
    let (hidden, check) = data.0.split_last_chunk::<20>().ok_or(KeyStoreError::Damaged)?;
    let sum = |of: &[u8]| Sha1::new().chain_update(password).chain_update(of).finalize();
    let mut key = hidden.to_vec();
    let mut stream = sum(salt);
    for chunk in key.chunks_mut(20) {
        chunk.iter_mut().zip(&stream).for_each(|(byte, mask)| *byte ^= mask);
        stream = sum(&stream);
    }
    if sum(&key)[..] != check[..] {
        return Err(KeyStoreError::WrongPassword);
    }
    Ok(PrivatePkcs8KeyDer::from(key).into())
}

// ---- PKCS#12 (RFC 7292)

/// 1.2.840.113549.1.7.n: content types.
const CONTENT: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7];
/// 1.2.840.113549.1.12.10.1.n: bag types.
const BAG: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 12, 10, 1];
/// The attribute that pairs a certificate with its key.
const LOCAL_KEY_ID: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 21];
/// 2.16.840.1.113894.746875.1.1: the attribute with which keytool marks trusted certificates.
const JAVA_TRUSTED: &[u8] = &[0x60, 0x86, 0x48, 1, 0x86, 0xf9, 0x66, 0xad, 0xca, 0x7b, 1, 1];
const SHA1: &[u8] = &[0x2b, 14, 3, 2, 26];
/// OID prefix of SHA-2. The last arc selects the digest length.
const SHA2: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2];

fn read_pkcs12(bytes: &[u8], password: &str) -> Result<KeyStore, KeyStoreError> {
    let store = (|| {
        let mut file = DerReader(bytes).open(tag::SEQUENCE)?;
        file.number()?;
        let content = content(file.open(tag::SEQUENCE)?, password).transpose()?;
        Some(content.and_then(|content| {
            check_mac(&content, file, password)?;
            read_safes(&content, password)
        }))
    })();
    let mut store = store.unwrap_or(Err(KeyStoreError::Damaged))?;
    // OpenSSL does not write keytool's attribute. A store without keys can only be a trust store.
    if store.keys.is_empty() && store.trusted.is_empty() {
        store.trusted.clone_from(&store.certificates);
    }
    Ok(store)
}

/// Returns the plaintext of a `ContentInfo` that holds data or password-encrypted data, or `None` for other content types.
fn content(mut info: DerReader<'_>, password: &str) -> Result<Option<Vec<u8>>, KeyStoreError> {
    let (kind, value) = (info.take(tag::OID), info.open(tag::context(0)));
    let (Some(kind), Some(mut value)) = (kind, value) else { return Err(KeyStoreError::Damaged) };
    match kind.content.strip_prefix(CONTENT) {
        Some([1]) => Ok(value.take(tag::OCTET_STRING).map(|data| data.content.to_vec())),
        Some([6]) => {
            let encrypted = (|| {
                let mut data = value.open(tag::SEQUENCE)?;
                data.number()?;
                let mut data = data.open(tag::SEQUENCE)?;
                data.take(tag::OID)?;
                // An implicitly tagged [0] octet string.
                Some((data.open(tag::SEQUENCE)?, data.take(0x80)?.content))
            })();
            let (algorithm, data) = encrypted.ok_or(KeyStoreError::Damaged)?;
            Ok(Some(password::decrypt(algorithm, data, password)?))
        }
        _ => Ok(None),
    }
}

/// Verifies the MAC over the content, if present. It distinguishes a wrong password from a corrupt file.
fn check_mac(content: &[u8], mut file: DerReader<'_>, password: &str) -> Result<(), KeyStoreError> {
    let Some(mut mac) = file.open(tag::SEQUENCE) else { return Ok(()) };
    let parts = (|| {
        let mut sum = mac.open(tag::SEQUENCE)?;
        let algorithm = sum.open(tag::SEQUENCE)?.take(tag::OID)?.content;
        Some((algorithm, sum.take(tag::OCTET_STRING)?.content, mac.take(tag::OCTET_STRING)?.content))
    })();
    let (algorithm, expected, salt) = parts.ok_or(KeyStoreError::Damaged)?;
    let (hash, keyed) = match algorithm.strip_prefix(SHA2) {
        Some([1]) => (&digest::SHA256, hmac::HMAC_SHA256),
        Some([2]) => (&digest::SHA384, hmac::HMAC_SHA384),
        Some([3]) => (&digest::SHA512, hmac::HMAC_SHA512),
        _ if algorithm == SHA1 => (&digest::SHA1_FOR_LEGACY_USE_ONLY, hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
        // An unknown MAC algorithm. Decryption also detects a wrong password.
        _ => return Ok(()),
    };
    let rounds = if mac.is_empty() { NonZeroU32::MIN } else { password::rounds(mac.number())? };
    let key = password::derive_pkcs12(hash, Pkcs12KeyPurpose::Mac, password, salt, rounds, hash.output_len());
    hmac::verify(&hmac::Key::new(keyed, &key), content, expected).map_err(|_| KeyStoreError::WrongPassword)
}

fn read_safes(content: &[u8], password: &str) -> Result<KeyStore, KeyStoreError> {
    let mut store = KeyStore::default();
    let mut safes = DerReader(content).open(tag::SEQUENCE).ok_or(KeyStoreError::Damaged)?;
    while let Some(info) = safes.open(tag::SEQUENCE) {
        let Some(plain) = self::content(info, password)? else { continue };
        let mut bags = DerReader(&plain).open(tag::SEQUENCE).ok_or(KeyStoreError::WrongPassword)?;
        while let Some(bag) = bags.open(tag::SEQUENCE) {
            read_bag(bag, password, &mut store)?;
        }
    }
    Ok(store)
}

fn read_bag(mut bag: DerReader<'_>, password: &str, store: &mut KeyStore) -> Result<(), KeyStoreError> {
    let (kind, value) = (bag.take(tag::OID), bag.open(tag::context(0)));
    let (Some(kind), Some(mut value)) = (kind, value) else { return Err(KeyStoreError::Damaged) };
    let whole = value.0;
    match kind.content.strip_prefix(BAG) {
        Some([1]) => store.keys.push(PrivatePkcs8KeyDer::from(whole.to_vec()).into()),
        Some([2]) => store.keys.push(PrivatePkcs8KeyDer::from(password::open(whole, password)?).into()),
        Some([3]) => {
            let certificate = (|| {
                let mut value = value.open(tag::SEQUENCE)?;
                value.take(tag::OID)?;
                value.open(tag::context(0))?.take(tag::OCTET_STRING)
            })();
            let certificate = CertificateDer::from(certificate.ok_or(KeyStoreError::Damaged)?.content.to_vec());
            if has_attribute(bag, &[LOCAL_KEY_ID, JAVA_TRUSTED]) {
                store.trusted.push(certificate.clone());
            }
            store.certificates.push(certificate);
        }
        _ => {}
    }
    Ok(())
}

/// Returns true if the bag has an attribute of one of `kinds`.
fn has_attribute(mut bag: DerReader<'_>, kinds: &[&[u8]]) -> bool {
    let Some(mut attributes) = bag.open(tag::SET) else { return false };
    std::iter::from_fn(|| attributes.value())
        .filter_map(|attribute: DerValue<'_>| attribute.inside().take(tag::OID))
        .any(|kind| kinds.contains(&kind.content))
}
