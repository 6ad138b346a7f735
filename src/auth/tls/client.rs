//! Client-side TLS configuration and error messages for the command line. There are no default
//! trust anchors.

use super::acceptor::provider;
use super::error::TlsConfigError;
use super::identity::{TlsRole, certified_key};
use super::trust::ServerVerifier;
use super::{ClientAuth, KeyStore, TlsPolicy};
use rustls::sign::SingleCertAndKey;
use rustls::{AlertDescription, CertificateError, ClientConfig, Error};
use std::sync::Arc;

/// Builds a configuration that verifies servers against `trusted` and presents `own` when a server
/// requests a certificate.
pub fn client_config(
    trusted: &KeyStore,
    own: Option<&KeyStore>,
) -> Result<Arc<ClientConfig>, TlsConfigError> {
    let policy = TlsPolicy {
        clients: ClientAuth::None,
        versions: Vec::new(),
        ciphers: Vec::new(),
    };
    client_config_within(&policy, trusted, own)
}

/// Like [`client_config`], with only the versions and cipher suites of `policy`.
pub fn client_config_within(
    policy: &TlsPolicy,
    trusted: &KeyStore,
    own: Option<&KeyStore>,
) -> Result<Arc<ClientConfig>, TlsConfigError> {
    let (provider, versions) = provider(policy)?;
    let own = own
        .map(|own| certified_key(own, TlsRole::Client))
        .transpose()?;
    let servers = Arc::new(ServerVerifier::new(trusted, true)?);
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&versions)
        .map_err(|_| TlsConfigError::Versions)?;
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(servers);
    Ok(Arc::new(match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    }))
}

/// Makes `config` accept a trusted certificate for any host, as `ssl.hostnameVerification=false`
/// does in ZooKeeper's client.
pub fn skip_host_verification(
    config: &mut Arc<ClientConfig>,
    trusted: &KeyStore,
) -> Result<(), TlsConfigError> {
    Arc::make_mut(config)
        .dangerous()
        .set_certificate_verifier(Arc::new(ServerVerifier::new(trusted, false)?));
    Ok(())
}

/// Explains a TLS error to a command line user, with a remedy where there is one.
pub fn meaning(error: &Error) -> String {
    use AlertDescription as Alert;
    use CertificateError as Bad;
    let known = match error {
        Error::AlertReceived(Alert::CertificateRequired) => {
            "the server requires a client certificate: pass --tls-cert"
        }
        Error::AlertReceived(Alert::CertificateExpired) => {
            "the server rejected your certificate as expired: renew it, or check the clocks"
        }
        Error::AlertReceived(Alert::CertificateRevoked) => {
            "your certificate was revoked: get a new one"
        }
        Error::AlertReceived(Alert::UnknownCA) => {
            "the server does not trust the issuer of your certificate: check its ssl.trustStore.location"
        }
        // Java sends these alerts for every certificate problem, including a missing certificate.
        Error::AlertReceived(Alert::BadCertificate | Alert::CertificateUnknown) => {
            "the server rejected your certificate, or requires one (--tls-cert): see its log"
        }
        Error::AlertReceived(Alert::ProtocolVersion) => {
            "the server supports neither TLS 1.3 nor 1.2: check its ssl.enabledProtocols"
        }
        Error::AlertReceived(Alert::HandshakeFailure | Alert::InsufficientSecurity) => {
            "the server has no cipher suite in common with this client, or requires a client certificate: see its log"
        }
        Error::AlertReceived(alert) => {
            return format!("the server closed the TLS session with alert {alert:?}: see its log");
        }
        Error::InvalidMessage(_) => "the server does not speak TLS on this port",
        Error::InvalidCertificate(Bad::UnknownIssuer) => {
            "the server's certificate was not issued by a CA in --tls-ca"
        }
        Error::InvalidCertificate(Bad::Expired | Bad::ExpiredContext { .. }) => {
            "the server's certificate has expired"
        }
        Error::InvalidCertificate(Bad::NotValidForName | Bad::NotValidForNameContext { .. }) => {
            "the server's certificate is for another host: `falconer tls check` lists its names"
        }
        _ => return error.to_string(),
    };
    known.to_owned()
}
