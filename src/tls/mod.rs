//! TLS for clients, as a pure part between a socket's bytes and a connection's: [`Session`] turns records into plaintext and
//! plaintext into records, [`Acceptor`] is what all sessions of one set of certificates share. [`Channel`] and [`LinkTls`] are the
//! same for links between servers. The cryptography is rustls' with ring, which brings its own random numbers and its own clock
//! for the validity of certificates.
//! Refuses to touch files and sockets: bytes come in, bytes go out.

mod acceptor;
mod certificate;
mod client;
pub mod der;
mod inspect;
mod link;
pub mod name;
mod password;
mod session;
mod store;
mod trust;

pub use acceptor::{Acceptor, BadTls, Clients, Policy};
pub use certificate::Certificate;
pub use client::{client_config, meaning};
pub use inspect::{Onlooker, Shown, check_chain, is_for};
pub use link::{BadCertificate, Channel, LinkTls, is_not_tls};
pub use session::{Failed, Session};
pub use store::{BadStore, Store, read as read_store};
pub(crate) use trust::is_ca;

#[cfg(test)]
mod tests;
