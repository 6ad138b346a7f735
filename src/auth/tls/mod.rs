//! TLS without file or socket access: callers pass bytes in and out.
//!
//! [`Session`] encrypts and decrypts one client connection, and [`Acceptor`] is the configuration that these sessions share. [`Channel`]
//! and [`LinkTls`] are their counterparts for peer links. The cryptography is rustls with ring, which use their own random numbers and
//! read the system clock to check certificate validity.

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
#[doc(hidden)]
pub use trust::is_ca;

#[cfg(test)]
mod tests;
