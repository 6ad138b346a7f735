//! Presents an end-entity certificate to webpki in a form that it accepts.
//!
//! webpki applies the rules of public CAs, and rejects some certificates that Java accepts and
//! OpenSSL makes by default. Such a certificate is encoded again as version 3, without the
//! extensions that restrict nothing. webpki validates the path of that copy, and
//! [`OriginalSignature`] makes it verify the issuer's signature over the original bytes. The same
//! method gives a certificate the alternative name that its common name stands for, or removes all
//! its extensions.

use super::certificate::Certificate;
use super::der::{DerReader, encode, tag};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use x509_parser::prelude::{ParsedExtension, X509Extension, X509Version};

const VERSION_3: [u8; 5] = [tag::context(0), 3, tag::INTEGER, 1, 2];
/// Serial number, signature algorithm, issuer, validity, subject and key.
const BASIC_FIELDS: usize = 6;
const ALTERNATIVE_NAMES_OID: [u8; 5] = [tag::OID, 3, 0x55, 0x1d, 0x11];
/// The tags of two kinds of alternative name.
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;

pub(super) struct EndEntity<'a> {
    /// The certificate for webpki.
    pub(super) der: CertificateDer<'a>,
    rewrite: Option<Rewrite<'a>>,
}

/// The signed part of a certificate, before and after.
#[derive(Debug)]
struct Rewrite<'a> {
    original: &'a [u8],
    copy: Vec<u8>,
}

impl<'a> EndEntity<'a> {
    pub(super) fn new(der: &'a [u8]) -> EndEntity<'a> {
        EndEntity::without_needless_extensions(der).unwrap_or(EndEntity {
            der: der.into(),
            rewrite: None,
        })
    }

    /// Returns the certificate without extensions, which has a path whenever the original has one.
    /// It takes no time to parse.
    pub(super) fn bare(der: &'a [u8]) -> EndEntity<'a> {
        EndEntity::rewritten(der, |_| Some(Vec::new())).unwrap_or(EndEntity {
            der: der.into(),
            rewrite: None,
        })
    }

    /// Returns the certificate with its common name as the only alternative name, if Java would
    /// check that against name constraints: it is an IP address or a host name, and there is no
    /// alternative name of that kind.
    pub(super) fn named_by_subject(certificate: &Certificate<'a>) -> Option<EndEntity<'a>> {
        let name = certificate.common_name()?;
        let is_label = |label: &str| {
            !label.is_empty()
                && !label.starts_with('-')
                && label
                    .bytes()
                    .all(|c| c.is_ascii_alphanumeric() || c == b'-')
        };
        let (kind, name) = match name.parse() {
            Ok(IpAddr::V4(address)) => (IP_ADDRESS, address.octets().to_vec()),
            Ok(IpAddr::V6(address)) => (IP_ADDRESS, address.octets().to_vec()),
            Err(_) => name
                .split('.')
                .all(is_label)
                .then(|| (DNS_NAME, name.as_bytes().to_vec()))?,
        };
        let mut names = certificate.alternative_names.unwrap_or(DerReader(&[]));
        if std::iter::from_fn(|| names.value()).any(|other| other.tag == kind) {
            return None;
        }
        let value = encode(
            tag::OCTET_STRING,
            &encode(tag::SEQUENCE, &encode(kind, &name)?)?,
        )?;
        EndEntity::rewritten(certificate.der(), |_| {
            encode(
                tag::SEQUENCE,
                &[&ALTERNATIVE_NAMES_OID[..], &value].concat(),
            )
        })
    }

    /// Returns `None` if the certificate needs no change, or is malformed.
    fn without_needless_extensions(der: &'a [u8]) -> Option<EndEntity<'a>> {
        let parsed = Certificate::read(der)
            .filter(|certificate| certificate.der() == der)?
            .parsed;
        if parsed.version != X509Version::V1 && !parsed.extensions().iter().any(restricts_nothing) {
            return None;
        }
        EndEntity::rewritten(der, |mut encoded| {
            let mut kept = Vec::new();
            for extension in parsed.extensions() {
                let bytes = encoded.value()?.whole;
                kept.extend(if restricts_nothing(extension) {
                    &[]
                } else {
                    bytes
                });
            }
            Some([&kept, encoded.0].concat())
        })
    }

    /// Encodes the certificate as version 3, with the extensions that `edit` makes of its own.
    fn rewritten(
        der: &'a [u8],
        edit: impl FnOnce(DerReader<'a>) -> Option<Vec<u8>>,
    ) -> Option<EndEntity<'a>> {
        let mut rest = DerReader(der).open(tag::SEQUENCE)?;
        let signed = rest.take(tag::SEQUENCE)?;
        let mut fields = signed.inside();
        let mut content = VERSION_3.to_vec();
        let version = fields.take(tag::context(0));
        for _ in 0..BASIC_FIELDS {
            content.extend(fields.value()?.whole);
        }
        let has_extensions =
            version.is_some_and(|version| version.whole == VERSION_3) && !fields.is_empty();
        let extensions = edit(if has_extensions {
            fields.open(tag::context(3))?.open(tag::SEQUENCE)?
        } else {
            DerReader(&[])
        })?;
        if !extensions.is_empty() {
            content.extend(encode(
                tag::context(3),
                &encode(tag::SEQUENCE, &extensions)?,
            )?);
        }
        let copy = encode(tag::SEQUENCE, &content).filter(|_| fields.is_empty())?;
        let der = encode(tag::SEQUENCE, &[&copy, rest.0].concat())?.into();
        Some(EndEntity {
            der,
            rewrite: Some(Rewrite {
                original: signed.whole,
                copy,
            }),
        })
    }

    /// Adapts `algorithm` for validating this certificate's path. Once `failures_left` signatures
    /// were invalid, all further ones are.
    pub(super) fn adapt<'s>(
        &'s self,
        algorithm: &'static dyn SignatureVerificationAlgorithm,
        failures_left: &'s AtomicUsize,
    ) -> OriginalSignature<'s> {
        OriginalSignature {
            algorithm,
            rewrite: self.rewrite.as_ref(),
            failures_left,
        }
    }
}

/// Returns true for an extension that webpki rejects, although it does not limit the use of the key
/// for TLS.
fn restricts_nothing(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::BasicConstraints(constraints) => constraints.ca,
        ParsedExtension::ExtendedKeyUsage(usage) => usage.any,
        ParsedExtension::CertificatePolicies(policies) => {
            extension.critical
                && policies
                    .iter()
                    .all(|policy| policy.policy_qualifiers.is_none())
        }
        _ => false,
    }
}

/// Verifies the original bytes when asked about the copy. The copy is never a CA, so this cannot
/// apply to an issuer in the path.
#[derive(Debug)]
pub(super) struct OriginalSignature<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    rewrite: Option<&'a Rewrite<'a>>,
    failures_left: &'a AtomicUsize,
}

impl SignatureVerificationAlgorithm for OriginalSignature<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let message = self
            .rewrite
            .filter(|rewrite| rewrite.copy == message)
            .map_or(message, |rewrite| rewrite.original);
        if self.failures_left.load(Ordering::Relaxed) == 0 {
            return Err(InvalidSignature);
        }
        self.algorithm
            .verify_signature(public_key, message, signature)
            .inspect_err(|_| _ = self.failures_left.fetch_sub(1, Ordering::Relaxed))
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
