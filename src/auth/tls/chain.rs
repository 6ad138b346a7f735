//! Limits the work that the certificates of an unauthenticated peer can cause.
//!
//! webpki tries every order of the intermediates whose names fit, and verifies up to a hundred
//! signatures. It therefore receives only the few intermediates that can be in a path, and may see
//! only a few signatures fail.

use super::der::{DerReader, tag};
use rustls::pki_types::CertificateDer;

/// Maximum number of intermediates that are considered, in all and with the same subject. A CA that
/// was renewed or cross-signed has several.
const ISSUERS_MAX: usize = 10;
const ISSUERS_PER_NAME_MAX: usize = 4;
/// A real chain has one invalid signature for each CA that shares its name with the actual issuer.
const FAILED_SIGNATURES_MAX: usize = 6;

/// The content of a certificate's distinguished names.
#[derive(Clone, Copy)]
struct Names<'a> {
    issuer: &'a [u8],
    subject: &'a [u8],
}

impl<'a> Names<'a> {
    /// Reads no other field, so the cost does not depend on the size of the certificate.
    fn read(der: &'a [u8]) -> Option<Names<'a>> {
        let mut fields = DerReader(der).open(tag::SEQUENCE)?.open(tag::SEQUENCE)?;
        fields.take(tag::context(0));
        let [_serial, _algorithm, issuer, _validity, subject] =
            std::array::from_fn(|_| fields.value());
        Some(Names {
            issuer: issuer?.content,
            subject: subject?.content,
        })
    }
}

/// The intermediates that may lead from a certificate to a trust anchor.
pub(super) struct CandidateIssuers<'a> {
    pub(super) certificates: Vec<CertificateDer<'a>>,
    /// The issuers that the certificate and these name.
    names: Vec<&'a [u8]>,
}

impl<'a> CandidateIssuers<'a> {
    /// Selects from `others` by name, nearest first.
    pub(super) fn new(own: &'a [u8], others: &'a [CertificateDer<'a>]) -> CandidateIssuers<'a> {
        let mut found = CandidateIssuers {
            certificates: Vec::new(),
            names: Vec::from_iter(Names::read(own).map(|own| own.issuer)),
        };
        let others: Vec<(&[u8], Names<'_>)> = others
            .iter()
            .map_while(|der| Some((&**der, Names::read(der)?)))
            .collect();
        let mut next = 0;
        while let Some(&name) = found.names.get(next) {
            let count_max = ISSUERS_MAX.min(found.certificates.len() + ISSUERS_PER_NAME_MAX);
            for &(der, Names { issuer, .. }) in
                others.iter().filter(|(_, names)| names.subject == name)
            {
                if found.certificates.len() < count_max && !found.certificates.contains(&der.into())
                {
                    found.certificates.push(der.into());
                    if !found.names.contains(&issuer) {
                        found.names.push(issuer);
                    }
                }
            }
            next += 1;
        }
        found
    }

    /// Returns how many signatures may fail, given the subjects of the trust anchors.
    pub(super) fn failures_max<'s>(&self, anchors: impl Iterator<Item = &'s [u8]>) -> usize {
        FAILED_SIGNATURES_MAX
            + anchors
                .filter(|subject| self.names.iter().any(|name| name == subject))
                .count()
    }
}
