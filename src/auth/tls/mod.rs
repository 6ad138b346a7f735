//! TLS without file or socket access: callers pass bytes in and out.
//!
//! [`TlsSession`] encrypts and decrypts one client connection, and [`TlsAcceptor`] is the
//! configuration that these sessions share. [`PeerTlsSession`] and [`PeerTlsConfig`] are their
//! counterparts for peer links. The cryptography is rustls with ring and RustCrypto, which use
//! their own random numbers. The system clock is read to choose certificates and to check their
//! validity.

mod acceptor;
mod certificate;
mod chain;
mod client;
mod crypto;
pub mod der;
mod end_entity;
mod error;
mod expiry;
mod host_name;
mod identity;
mod inspect;
mod link;
pub mod name;
mod password;
mod pss;
mod revocation;
mod session;
mod store;
mod trust;
mod trust_settings;

pub use acceptor::reverify_client;
pub use acceptor::{ClientAuth, TlsAcceptor, TlsPolicy};
pub use certificate::Certificate;
pub use client::skip_host_verification;
pub use client::{client_config, client_config_within, meaning};
pub use error::{KeyStoreError, TlsConfigError};
pub use expiry::CertificateTerm;
pub use inspect::{CertificateSummary, HandshakeProbe, check_chain, is_for};
pub use link::{BadCertificate, PeerTlsConfig, PeerTlsSession, is_not_tls};
pub use revocation::read_revocations;
pub use session::{TlsSession, TlsSessionError};
pub use store::{KeyStore, read as read_store};
pub use trust::is_ca;

#[cfg(test)]
mod tests;
