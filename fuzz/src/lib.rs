//! Fixtures for the fuzz targets: a standalone server and an ensemble member without I/O, a data
//! directory to corrupt, and checksum correction, which lets corrupt input reach the decoders.

pub mod history;
pub mod input;
pub mod member;
pub mod server;
pub mod sums;
