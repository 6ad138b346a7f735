//! Clients that own their socket and block the calling thread, with their settings and errors.

pub mod access;
pub(crate) mod consumer;
pub mod dial;
pub mod error;
pub mod four_letters;
#[cfg(feature = "http")]
pub mod http;
mod java_client;
pub mod login;
pub mod saved_passwords;
#[cfg(feature = "clap")]
pub mod tls_options;
