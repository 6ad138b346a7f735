//! Parses the key stores and trust stores that ZooKeeper installations use: PEM, PKCS#12 and JKS.
//! The format is detected from the content. Errors never contain a password.

use super::error::KeyStoreError;
use super::identity::TlsRole;
use super::password::{self, utf16};
use super::trust_settings::{self, TrustedRoles};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use der::asn1::OctetString;
use der::oid::ObjectIdentifier;
use der::oid::db::{rfc2985, rfc5911};
use der::{Any, AnyRef, Decode, EncodingRules, Sequence, SliceReader};
use pkcs12::cms::encrypted_data::EncryptedData;
use pkcs12::pbe_params::EncryptedPrivateKeyInfo;
use pkcs12::safe_bag::SafeContents;
use pkcs12::{CertBag, MacData, SafeBag};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer,
};
use sha1::{Digest, Sha1};
use std::collections::HashSet;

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
    /// Those of `trusted` for which the file says whom they may authenticate.
    pub(super) limited: Vec<(CertificateDer<'static>, TrustedRoles)>,
}

impl KeyStore {
    /// Returns the entries that may authenticate the other side if it has `role`.
    pub(super) fn trusted_for(&self, role: TlsRole) -> Vec<CertificateDer<'static>> {
        let excluded = self
            .limited
            .iter()
            .filter(|(_, roles)| !roles.includes(role));
        let excluded: HashSet<&[u8]> = excluded.map(|(entry, _)| &entry[..]).collect();
        let allowed = self
            .trusted
            .iter()
            .filter(|entry| !excluded.contains(&entry[..]));
        allowed.cloned().collect()
    }
}

const JKS_MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];

/// Parses a store in any supported format.
pub fn read(bytes: &[u8], password: &str) -> Result<KeyStore, KeyStoreError> {
    if bytes.starts_with(&JKS_MAGIC) {
        read_jks(bytes, password)
    } else if bytes.first() == Some(&super::der::tag::SEQUENCE) {
        read_pkcs12(bytes, password)
    } else if bytes.windows(10).any(|window| window == b"-----BEGIN") {
        read_pem(bytes, password)
    } else {
        Err(KeyStoreError::Unknown)
    }
}

// ---- PEM

pub(super) fn read_pem(bytes: &[u8], password: &str) -> Result<KeyStore, KeyStoreError> {
    let text = String::from_utf8_lossy(bytes);
    let mut store = KeyStore::default();
    let mut rest = &*text;
    while let Some((_, after)) = rest.split_once("-----BEGIN ") {
        let (label, body) = after.split_once("-----").ok_or(KeyStoreError::Damaged)?;
        let (body, after) = body
            .split_once(&format!("-----END {label}-----"))
            .ok_or(KeyStoreError::Damaged)?;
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
            "CERTIFICATE" | "X509 CERTIFICATE" => store.certificates.push(der()?.into()),
            "TRUSTED CERTIFICATE" => {
                let (certificate, roles) =
                    trust_settings::split(&der()?).ok_or(KeyStoreError::Damaged)?;
                store.certificates.push(certificate.clone());
                store.limited.push((certificate, roles));
            }
            "PRIVATE KEY" => store.keys.push(PrivatePkcs8KeyDer::from(der()?).into()),
            "ENCRYPTED PRIVATE KEY" => store
                .keys
                .push(PrivatePkcs8KeyDer::from(password::decrypt_key(&der()?, password)?).into()),
            "RSA PRIVATE KEY" => store.keys.push(PrivatePkcs1KeyDer::from(der()?).into()),
            "EC PRIVATE KEY" => store.keys.push(PrivateSec1KeyDer::from(der()?).into()),
            "X509 CRL" => store.revocations.push(der()?),
            _ => {}
        }
    }
    store.trusted.clone_from(&store.certificates);
    Ok(store)
}

// ---- JKS: big endian, ends with a SHA-1 checksum of the file. The `jks` crate would add second
// versions of three dependencies.

/// A cursor over a JKS file.
struct JksReader<'a>(&'a [u8]);

impl<'a> JksReader<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], KeyStoreError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(KeyStoreError::Damaged)?;
        self.0 = rest;
        Ok(taken)
    }

    fn number(&mut self, bytes: usize) -> Result<usize, KeyStoreError> {
        Ok(self
            .take(bytes)?
            .iter()
            .fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    fn certificate(&mut self) -> Result<CertificateDer<'static>, KeyStoreError> {
        let kind = self.number(2)?;
        self.take(kind)?;
        let len = self.number(4)?;
        Ok(self.take(len)?.to_vec().into())
    }
}

fn read_jks(bytes: &[u8], password: &str) -> Result<KeyStore, KeyStoreError> {
    let (content, sum) = bytes
        .split_last_chunk::<20>()
        .ok_or(KeyStoreError::Damaged)?;
    let password = utf16(password);
    let expected = Sha1::new()
        .chain_update(&password)
        .chain_update("Mighty Aphrodite")
        .chain_update(content)
        .finalize();
    // Like Java, read a trust store without its password. The checksum cannot be verified then.
    if !password.is_empty() && expected[..] != sum[..] {
        return Err(KeyStoreError::WrongPassword);
    }
    let mut store = KeyStore::default();
    let mut rest = JksReader(&content[4..]);
    let _version = rest.number(4)?;
    let count = rest.number(4)?;
    for _ in 0..count {
        let kind = rest.number(4)?;
        let alias = rest.number(2)?;
        // Skip the alias and the timestamp.
        rest.take(alias + 8)?;
        match kind {
            1 => {
                let len = rest.number(4)?;
                store.keys.push(open_jks_key(rest.take(len)?, &password)?);
                for position in 0..rest.number(4)? {
                    let certificate = rest.certificate()?;
                    if position == 0 {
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

/// Decrypts Sun's proprietary `EncryptedPrivateKeyInfo`: a salt, the key XORed with a SHA-1
/// keystream, and a checksum of the key.
fn open_jks_key(
    encrypted: &[u8],
    password: &[u8],
) -> Result<PrivateKeyDer<'static>, KeyStoreError> {
    let encrypted = EncryptedPrivateKeyInfo::from_der(encrypted)?.encrypted_data;
    let mut data = JksReader(encrypted.as_bytes());
    let salt = data.take(20)?;
    let (hidden, check) = data
        .0
        .split_last_chunk::<20>()
        .ok_or(KeyStoreError::Damaged)?;
    let sum = |of: &[u8]| {
        Sha1::new()
            .chain_update(password)
            .chain_update(of)
            .finalize()
    };
    let mut key = hidden.to_vec();
    let mut stream = sum(salt);
    for chunk in key.chunks_mut(20) {
        for (byte, mask) in chunk.iter_mut().zip(&stream) {
            *byte ^= mask;
        }
        stream = sum(&stream);
    }
    if sum(&key)[..] != check[..] {
        return Err(KeyStoreError::WrongPassword);
    }
    Ok(PrivatePkcs8KeyDer::from(key).into())
}

// ---- PKCS#12 (RFC 7292)

/// The attribute with which keytool marks trusted certificates.
const JAVA_TRUSTED: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.113894.746875.1.1");

#[derive(Sequence)]
struct Pfx {
    version: u8,
    auth_safe: ContentInfo,
    mac_data: Option<MacData>,
}

/// Unlike the type in `cms`, this keeps the header of the content, which says whether a string is
/// split into parts.
#[derive(Sequence)]
struct ContentInfo {
    content_type: ObjectIdentifier,
    /// The explicit tag around the content.
    tagged: Any,
}

/// The format allows BER, whose indefinite lengths Bouncy Castle writes.
fn read_pkcs12(bytes: &[u8], password: &str) -> Result<KeyStore, KeyStoreError> {
    // Like Java, ignore any bytes after the store.
    let file = Pfx::decode(&mut SliceReader::new_with_encoding_rules(
        bytes,
        EncodingRules::Ber,
    )?)?;
    let content = plaintext(&file.auth_safe, password)?.ok_or(KeyStoreError::Damaged)?;
    if let Some(mac) = &file.mac_data {
        password::verify_mac(mac, &content, password)?;
    }
    let mut store = KeyStore::default();
    for safe in Vec::<ContentInfo>::from_ber(&content)? {
        let Some(bags) = plaintext(&safe, password)? else {
            continue;
        };
        for bag in SafeContents::from_ber(&bags)? {
            read_bag(&bag, password, &mut store)?;
        }
    }
    // OpenSSL does not write keytool's attribute. A store without keys can only be a trust store.
    if store.keys.is_empty() && store.trusted.is_empty() {
        store.trusted.clone_from(&store.certificates);
    }
    Ok(store)
}

/// Returns the content of `info` if it is plain or password-encrypted data, or `None` for other
/// content types.
fn plaintext(info: &ContentInfo, password: &str) -> Result<Option<Vec<u8>>, KeyStoreError> {
    match info.content_type {
        rfc5911::ID_DATA => Ok(Some(
            OctetString::from_ber(info.tagged.value())?
                .as_bytes()
                .to_vec(),
        )),
        rfc5911::ID_ENCRYPTED_DATA => {
            let info = EncryptedData::from_ber(info.tagged.value())?.enc_content_info;
            info.encrypted_content
                .map(|data| password::decrypt(&info.content_enc_alg, data.as_bytes(), password))
                .transpose()
        }
        _ => Ok(None),
    }
}

fn read_bag(bag: &SafeBag, password: &str, store: &mut KeyStore) -> Result<(), KeyStoreError> {
    let value = AnyRef::from_ber(&bag.bag_value)?.value();
    match bag.bag_id {
        pkcs12::PKCS_12_KEY_BAG_OID => store
            .keys
            .push(PrivatePkcs8KeyDer::from(value.to_vec()).into()),
        pkcs12::PKCS_12_PKCS8_KEY_BAG_OID => store
            .keys
            .push(PrivatePkcs8KeyDer::from(password::decrypt_key(value, password)?).into()),
        pkcs12::PKCS_12_CERT_BAG_OID => {
            let certificate =
                CertificateDer::from(CertBag::from_ber(value)?.cert_value.as_bytes().to_vec());
            // The local key id pairs a certificate with its key.
            let mut attributes = bag.bag_attributes.iter().flat_map(|set| set.iter());
            if attributes.any(|attribute| {
                matches!(
                    attribute.oid,
                    rfc2985::PKCS_9_AT_LOCAL_KEY_ID | JAVA_TRUSTED
                )
            }) {
                store.trusted.push(certificate.clone());
            }
            store.certificates.push(certificate);
        }
        _ => {}
    }
    Ok(())
}
