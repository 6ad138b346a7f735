//! OpenSSL's `TRUSTED CERTIFICATE`: a certificate, followed by the purposes for which it is trusted
//! and rejected. Distributions ship distrusted authorities in this form, so the purposes count.

use super::der::{DerReader, tag};
use super::identity::TlsRole;
use rustls::pki_types::CertificateDer;

// The contents of object identifiers.
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 0x25, 0];

/// Whom an entry of a trust store may authenticate.
#[derive(Clone, Copy)]
pub(super) struct TrustedRoles {
    servers: bool,
    clients: bool,
}

impl TrustedRoles {
    pub(super) fn includes(self, role: TlsRole) -> bool {
        match role {
            TlsRole::Server => self.servers,
            TlsRole::Client => self.clients,
            TlsRole::Peer => self.servers && self.clients,
        }
    }
}

/// Returns the certificate and its roles, or `None` if the encoding is malformed.
pub(super) fn split(der: &[u8]) -> Option<(CertificateDer<'static>, TrustedRoles)> {
    let mut values = DerReader(der);
    let certificate = values.take(tag::SEQUENCE)?.whole;
    let mut settings = if values.is_empty() {
        values
    } else {
        values.open(tag::SEQUENCE)?
    };
    let trusted = settings.open(tag::SEQUENCE);
    let rejected = settings.open(tag::context(0));
    // An alias and a key id may follow. A list that cannot be parsed must not pass for one of them.
    while !settings.is_empty() {
        settings.value()?;
    }

    let allows = |purpose| {
        let is_trusted = trusted.map_or(Some(true), |list| covers(list, purpose))?;
        let is_rejected = rejected.map_or(Some(false), |list| covers(list, purpose))?;
        Some(is_trusted && !is_rejected)
    };
    let roles = TrustedRoles {
        servers: allows(SERVER_AUTH)?,
        clients: allows(CLIENT_AUTH)?,
    };
    Some((certificate.to_vec().into(), roles))
}

/// Returns whether a list of purposes covers `purpose`, or `None` if it is malformed.
fn covers(mut list: DerReader<'_>, purpose: &[u8]) -> Option<bool> {
    let mut is_listed = false;
    while !list.is_empty() {
        is_listed |= [purpose, ANY_PURPOSE].contains(&list.take(tag::OID)?.content);
    }
    Some(is_listed)
}
