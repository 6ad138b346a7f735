//! The client's side of TLS, for the command line: whom to trust, and what to show. Refuses to trust anybody by default.

use super::acceptor::{BadTls, certified_key, provider};
use super::trust::ServerVerifier;
use super::{Clients, Policy, Store};
use rustls::sign::SingleCertAndKey;
use rustls::{AlertDescription, CertificateError, ClientConfig, Error};
use std::sync::Arc;

/// Settings for sessions with servers whose certificates come from `trusted`; `own` is shown to servers that ask.
pub fn client_config(trusted: &Store, own: Option<&Store>) -> Result<Arc<ClientConfig>, BadTls> {
    let policy = Policy { clients: Clients::None, versions: Vec::new(), ciphers: Vec::new() };
    let (provider, versions) = provider(&policy)?;
    let own = own.map(|own| certified_key(&provider, own)).transpose()?;
    let provider = Arc::new(provider);
    let servers = Arc::new(ServerVerifier::new(&provider, trusted)?);
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&versions).map_err(|_| BadTls::Versions)?;
    let builder = builder.dangerous().with_custom_certificate_verifier(servers);
    Ok(Arc::new(match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    }))
}

/// What an error of TLS means to whoever sits at the keyboard.
pub fn meaning(error: &Error) -> String {
    use AlertDescription as Alert;
    use CertificateError as Bad;
    let known = match error {
        Error::AlertReceived(Alert::CertificateRequired) => "the server wants to see a certificate: --tls-cert names one",
        Error::AlertReceived(Alert::CertificateExpired) => {
            "to the server your certificate has expired: get a new one, or compare the clocks"
        }
        Error::AlertReceived(Alert::CertificateRevoked) => "your certificate was revoked: get a new one",
        Error::AlertReceived(Alert::UnknownCA) => {
            "the server does not trust whoever signed your certificate: ssl.trustStore.location says there whom it trusts"
        }
        // Java has these for everything that can be wrong with one, and for none.
        Error::AlertReceived(Alert::BadCertificate | Alert::CertificateUnknown) => {
            "the server does not take your certificate, or wants to see one (--tls-cert): its log says more"
        }
        Error::AlertReceived(Alert::ProtocolVersion) => {
            "the server has neither TLS 1.3 nor 1.2: ssl.enabledProtocols says there which versions it takes"
        }
        Error::AlertReceived(Alert::HandshakeFailure | Alert::InsufficientSecurity) => {
            "the server has no cipher suite in common with this client, or wants to see a certificate: its log says more"
        }
        Error::AlertReceived(alert) => return format!("the server ends the TLS session ({alert:?}); its log says why"),
        Error::InvalidMessage(_) => "the server does not speak TLS on this port",
        Error::InvalidCertificate(Bad::UnknownIssuer) => "its certificate does not come from an authority in --tls-ca",
        Error::InvalidCertificate(Bad::Expired | Bad::ExpiredContext { .. }) => "its certificate has expired",
        Error::InvalidCertificate(Bad::NotValidForName | Bad::NotValidForNameContext { .. }) => {
            "its certificate is for another host: `falconer tls check` shows for which"
        }
        _ => return error.to_string(),
    };
    known.to_owned()
}
