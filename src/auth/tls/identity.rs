//! Chooses the key and the certificate chain to present, from a key store that may hold several.

use super::certificate::Certificate;
use super::crypto::{PROVIDER, load_ec_key};
use super::error::TlsConfigError;
use super::store::KeyStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::CertifiedKey;

/// The side of a connection on which a certificate is presented.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TlsRole {
    Server,
    Client,
    /// Both, since servers dial each other.
    Peer,
}

/// Returns the best key for `role` at the current time, with its chain in leaf-to-root order. The
/// first of equally good keys wins.
pub(super) fn certified_key(
    store: &KeyStore,
    role: TlsRole,
) -> Result<CertifiedKey, TlsConfigError> {
    let now = UnixTime::now().as_secs() as i64;
    let certificates: Vec<_> = store
        .certificates
        .iter()
        .filter_map(|der| Certificate::read(der))
        .collect();
    let mut candidates = Vec::new();
    let mut error = TlsConfigError::NoKey;
    for der in &store.keys {
        let native = PROVIDER.key_provider.load_private_key(der.clone_key()).ok();
        let is_native = native.is_some();
        let Some(key) = native.or_else(|| load_ec_key(der)) else {
            continue;
        };
        error = TlsConfigError::NoCertificate;
        for own in certificates.iter().filter(|own| {
            key.public_key()
                .is_some_and(|public| own.key == public.as_ref())
        }) {
            // In order of importance. Release 0.1.0 presents only keys that ring loads, so they win
            // a tie.
            let defects = [
                role != TlsRole::Client && !own.is_for_servers,
                role != TlsRole::Server && !own.is_for_clients,
                !own.may_sign_handshakes(),
                !own.is_valid_at(now),
                role != TlsRole::Client && own.alternative_names.is_none(),
                own.is_ca(),
                !is_native,
            ];
            candidates.push((defects, own, key.clone()));
        }
    }
    let (_, own, key) = candidates
        .into_iter()
        .min_by_key(|(defects, ..)| *defects)
        .ok_or(error)?;
    Ok(CertifiedKey::new(chain(own, &certificates, now), key))
}

fn chain<'a>(
    own: &'a Certificate<'a>,
    all: &'a [Certificate<'a>],
    now: i64,
) -> Vec<CertificateDer<'static>> {
    let mut chain = vec![own];
    while let Some(&last) = chain.last().filter(|last| last.issuer != last.subject) {
        let mut issuers: Vec<_> = all
            .iter()
            .filter(|issuer| issuer.subject == last.issuer)
            .collect();
        // A renewed CA often keeps its name.
        issuers.sort_by_key(|issuer| (!issuer.has_issued(last), !issuer.is_valid_at(now)));
        match issuers.first() {
            Some(issuer) if !chain.iter().any(|known| known.der() == issuer.der()) => {
                chain.push(issuer)
            }
            _ => break,
        }
    }
    chain
        .iter()
        .map(|certificate| certificate.der().to_vec().into())
        .collect()
}
