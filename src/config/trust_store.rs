//! A trust store that a configuration file names.

use falconer_client::Password;
use std::path::PathBuf;

/// A trust store and the password that opens it.
#[derive(Clone, PartialEq, Eq)]
pub struct TrustStoreFile {
    pub(crate) path: PathBuf,
    pub(crate) password: Password,
    pub(crate) password_file: Option<PathBuf>,
}
