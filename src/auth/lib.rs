//! Authentication mechanisms, shared by the server and its clients: TLS and key stores, SASL,
//! Kerberos and password digests.
//!
//! Only [`gssapi`] calls the operating system. The other modules transform bytes, and the caller
//! does the I/O.

pub mod digest;
pub mod digest_user;
pub mod gssapi;
mod java_regex;
pub mod kerberos;
pub mod principals;
pub mod sasl;
pub mod tls;
