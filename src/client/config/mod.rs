//! The file formats and credentials that the configuration of a client shares with that of a
//! server.

pub mod error;
pub mod jaas;
pub mod password;
pub mod properties;
pub mod text_file;
pub mod tls;
