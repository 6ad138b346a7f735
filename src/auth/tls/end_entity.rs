//! Presents an end-entity certificate to webpki in a form that it accepts.
//!
//! webpki applies the rules of public CAs, and rejects some certificates that Java accepts and OpenSSL makes by default. Such a
//! certificate is encoded again as version 3, without the extensions that restrict nothing. webpki validates the path of that copy, and
//! [`OriginalSignature`] makes it verify the issuer's signature over the original bytes.

use super::certificate::Certificate;
use super::der::{DerReader, encode, tag};
use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm};
use x509_parser::prelude::{ParsedExtension, X509Extension, X509Version};

const VERSION_3: [u8; 5] = [tag::context(0), 3, tag::INTEGER, 1, 2];
/// Serial number, signature algorithm, issuer, validity, subject and key.
const BASIC_FIELDS: usize = 6;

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
        EndEntity::rewritten(der).unwrap_or(EndEntity { der: der.into(), rewrite: None })
    }

    /// Returns `None` if the certificate needs no change, or is malformed.
    fn rewritten(der: &'a [u8]) -> Option<EndEntity<'a>> {
        let parsed = Certificate::read(der).filter(|certificate| certificate.der() == der)?.parsed;
        let is_version_1 = parsed.version == X509Version::V1;
        if !is_version_1 && !parsed.extensions().iter().any(restricts_nothing) {
            return None;
        }
        let mut rest = DerReader(der).open(tag::SEQUENCE)?;
        let signed = rest.take(tag::SEQUENCE)?;
        let mut fields = DerReader(if is_version_1 { signed.content } else { signed.content.strip_prefix(&VERSION_3)? });
        let mut content = VERSION_3.to_vec();
        for _ in 0..BASIC_FIELDS {
            content.extend(fields.value()?.whole);
        }
        if !is_version_1 {
            let (mut encoded, mut kept) = (fields.open(tag::context(3))?.open(tag::SEQUENCE)?, Vec::new());
            for extension in parsed.extensions() {
                let bytes = encoded.value()?.whole;
                kept.extend(if restricts_nothing(extension) { &[] } else { bytes });
            }
            kept.extend(encoded.0);
            content.extend(encode(tag::context(3), &encode(tag::SEQUENCE, &kept)?)?);
        }
        let copy = encode(tag::SEQUENCE, &content).filter(|_| fields.is_empty())?;
        let der = encode(tag::SEQUENCE, &[&copy, rest.0].concat())?.into();
        Some(EndEntity { der, rewrite: Some(Rewrite { original: signed.whole, copy }) })
    }

    /// Adapts `algorithm` for validating this certificate's path.
    pub(super) fn adapt(&self, algorithm: &'static dyn SignatureVerificationAlgorithm) -> OriginalSignature<'_> {
        OriginalSignature { algorithm, rewrite: self.rewrite.as_ref() }
    }
}

/// Returns true for an extension that webpki rejects, although it does not limit the use of the key for TLS.
fn restricts_nothing(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::BasicConstraints(constraints) => constraints.ca,
        ParsedExtension::ExtendedKeyUsage(usage) => usage.any,
        ParsedExtension::CertificatePolicies(policies) => {
            extension.critical && policies.iter().all(|policy| policy.policy_qualifiers.is_none())
        }
        _ => false,
    }
}

/// Verifies the original bytes when asked about the copy. The copy is never a CA, so this cannot apply to an issuer in the path.
#[derive(Debug)]
pub(super) struct OriginalSignature<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    rewrite: Option<&'a Rewrite<'a>>,
}

impl SignatureVerificationAlgorithm for OriginalSignature<'_> {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let message = self.rewrite.filter(|rewrite| rewrite.copy == message).map_or(message, |rewrite| rewrite.original);
        self.algorithm.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
