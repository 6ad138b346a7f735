//! Loads certificate revocation lists (CRLs). An issuer without a list has revoked nothing, so a
//! file whose lists apply to no trusted certificate would silently disable revocation. Such a file
//! is an error.

use super::certificate::Certificate;
use super::error::TlsConfigError;
use super::store::{self, KeyStore};
use std::cmp::Reverse;
use x509_parser::revocation_list::CertificateRevocationList;

pub(super) fn parse_list(der: &[u8]) -> Result<CertificateRevocationList<'_>, TlsConfigError> {
    let (_, list) = x509_parser::parse_x509_crl(der)
        .map_err(|error| TlsConfigError::Revocations(format!("it is corrupt ({error})")))?;
    Ok(list)
}

/// Parses a PEM file of revocation lists for the trust store `trusted`. The key store `own` may
/// supply intermediate CAs.
///
/// Returns the newest list first, because webpki consults only the first list of an issuer.
pub fn read_revocations(
    pem: &[u8],
    trusted: &KeyStore,
    own: &KeyStore,
) -> Result<Vec<Vec<u8>>, TlsConfigError> {
    let invalid = |why: &str| TlsConfigError::Revocations(why.into());
    let file = store::read_pem(pem, "").map_err(|_| invalid("the PEM encoding is corrupt"))?;
    let mut lists = file
        .revocations
        .iter()
        .map(|der| parse_list(der))
        .collect::<Result<Vec<_>, _>>()?;
    lists.sort_by_key(|list| Reverse((list.last_update(), list.crl_number().cloned())));
    let newest = lists.first().ok_or_else(|| {
        invalid("there is no X509 CRL block; convert a DER file with `openssl crl -inform DER`")
    })?;

    let entries: Vec<_> = trusted
        .trusted
        .iter()
        .filter_map(|der| Certificate::read(der))
        .collect();
    let mut others: Vec<_> = own
        .certificates
        .iter()
        .filter_map(|der| Certificate::read(der))
        .collect();
    let mut issuers: Vec<_> = trusted
        .trusted
        .iter()
        .filter_map(|der| Certificate::read(der))
        .filter(Certificate::is_ca)
        .collect();
    while let Some(next) = others
        .iter()
        .position(|other| other.is_ca() && issuers.iter().any(|issuer| issuer.has_issued(other)))
    {
        issuers.push(others.swap_remove(next));
    }
    // A missing trust store is reported where one is needed.
    let mut applies = entries.is_empty();
    for list in &lists {
        let name = list.issuer();
        let named: Vec<_> = issuers
            .iter()
            .filter(|issuer| issuer.subject == name.as_raw())
            .collect();
        if !named.is_empty()
            && !named.iter().any(|issuer| {
                issuer.has_signed(list.tbs_cert_list.as_ref(), &list.signature_value.data)
            })
        {
            return Err(invalid(&format!(
                "its signature does not match the trusted CA \"{name}\"; get that CA's current list"
            )));
        }
        applies |= !named.is_empty() || entries.iter().any(|entry| entry.issuer == name.as_raw());
    }
    if !applies {
        let name = newest.issuer();
        return Err(invalid(&format!(
            "its issuer \"{name}\" is not in the trust store; add a list of a trusted CA, or trust this one"
        )));
    }
    Ok(lists.iter().map(|list| list.as_raw().to_vec()).collect())
}
