//! Finds the time at which a server's certificate stops being accepted: when it or one of its
//! issuers expires.

use super::certificate::Certificate;
use rustls::pki_types::CertificateDer;

/// When a certificate expires, and how long its renewal cycle is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CertificateTerm {
    pub expires_unix_s: i64,
    /// The longest validity period of the certificate and of those below it in the chain. A
    /// short-lived issuer of a long-lived leaf is not renewed in time by the leaf's schedule.
    pub lifetime_s: u64,
}

impl CertificateTerm {
    fn of(certificate: &Certificate<'_>, issued_lifetime_s: u64) -> CertificateTerm {
        let (from_s, until_s) = certificate.valid;
        CertificateTerm {
            expires_unix_s: until_s,
            lifetime_s: until_s.abs_diff(from_s).max(issued_lifetime_s),
        }
    }
}

pub(super) fn earliest_expiry(terms: &[CertificateTerm]) -> Option<i64> {
    terms.iter().map(|term| term.expires_unix_s).min()
}

/// Returns the terms from the leaf of the chain `presented` to its root, or none if the leaf is
/// invalid. The server's own trust store stands in for those of its clients.
pub(super) fn chain_terms(
    presented: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Vec<CertificateTerm> {
    let Some(mut current) = presented.first().and_then(|der| Certificate::read(der)) else {
        return Vec::new();
    };
    let mut unused: Vec<_> = presented[1..]
        .iter()
        .chain(trusted)
        .filter_map(|der| Certificate::read(der))
        .collect();

    // A verifier stops at the first root, so a cross-signed copy of that root does not matter. But
    // it may know an intermediate only from the handshake, even if this server has a newer copy.
    let is_root = |certificate: &Certificate<'_>| certificate.subject == certificate.issuer;
    let preference = |issuer: &Certificate<'_>| {
        let is_presented = presented.iter().any(|der| der.as_ref() == issuer.der());
        (
            is_root(issuer),
            is_root(issuer) || is_presented,
            issuer.valid.1,
        )
    };

    let mut term = CertificateTerm::of(&current, 0);
    let mut terms = vec![term];
    while !is_root(&current) {
        let issuers = (0..unused.len()).filter(|&index| unused[index].has_issued(&current));
        let Some(index) = issuers.max_by_key(|&index| preference(&unused[index])) else {
            break;
        };
        current = unused.swap_remove(index);
        term = CertificateTerm::of(&current, term.lifetime_s);
        terms.push(term);
    }
    terms
}
