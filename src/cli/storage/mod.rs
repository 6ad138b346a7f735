//! The files and data directories that several commands read or create.

pub(crate) mod batch_reader;
pub(crate) mod epochs;
pub(crate) mod format;
pub(crate) mod imported;
pub(crate) mod new_data_dir;
pub(crate) mod private_files;
