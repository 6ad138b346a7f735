//! The files and data directories that several commands read or create.

pub(crate) mod batch_reader;
pub(crate) mod epochs;
pub(crate) mod format;
pub(crate) mod imported;
pub(crate) mod new_data_dir;
pub(crate) mod private_files;

use crate::error::CliError;
use std::path::Path;

/// Returns a function that adds the file's name to an I/O error.
pub(crate) fn file_error(path: &Path) -> impl Fn(std::io::Error) -> CliError {
    move |error| CliError::Failed(format!("{}: {error}", path.display()))
}
