//! Finds the time at which a server's certificate stops being accepted: when it or one of its
//! issuers expires.

use super::certificate::Certificate;
use rustls::pki_types::CertificateDer;

/// Returns the earliest expiry from the leaf of the chain `presented` to its root, in Unix seconds.
/// The server's own trust store stands in for those of its clients.
pub(super) fn chain_expiry(
    presented: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Option<i64> {
    let mut current = Certificate::read(presented.first()?)?;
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

    let mut expiry = current.valid.1;
    while !is_root(&current) {
        let issuers = (0..unused.len()).filter(|&index| unused[index].has_issued(&current));
        let Some(index) = issuers.max_by_key(|&index| preference(&unused[index])) else {
            break;
        };
        current = unused.swap_remove(index);
        expiry = expiry.min(current.valid.1);
    }
    Some(expiry)
}
