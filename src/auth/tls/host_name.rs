//! Matches a certificate against the name or address of a host.

use super::certificate::Certificate;
use super::end_entity::EndEntity;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

/// Returns true if the certificate matches `host`. Uses the common name if there are no alternative
/// names, as in ZooKeeper's manual.
pub(super) fn matches_host(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let Some(fields) = Certificate::read(certificate) else {
        return false;
    };
    if fields.alternative_names.is_none() {
        return fields
            .common_name()
            .is_some_and(|name| matches_common_name(&name, host));
    }
    let certificate = &EndEntity::new(certificate).der;
    let (Ok(parsed), Ok(name)) = (
        ParsedCertificate::try_from(certificate),
        ServerName::try_from(host),
    ) else {
        return false;
    };
    verify_server_name(&parsed, &name).is_ok()
}

/// A wildcard stands for the first label of a host name.
pub(super) fn matches_common_name(name: &str, host: &str) -> bool {
    match name.strip_prefix("*.").zip(host.split_once('.')) {
        Some((domain, (_, rest))) => {
            host.parse::<std::net::IpAddr>().is_err() && domain.eq_ignore_ascii_case(rest)
        }
        None => name.eq_ignore_ascii_case(host),
    }
}
