//! Regression plans, replayed by the tests. Each reproduces a fixed bug or detects a mutant. The
//! whole plan is stored, because code changes can alter what a seed generates.

use crate::plan::RunPlan;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

pub use crate::compat::plan::{Regression, all};

/// The plans' directory, relative to the repository root.
pub const DIRECTORY: &str = "src/sim/regressions";

/// The contents of a regression file.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedPlan {
    /// Description of the bug.
    pub what: String,
    /// The mutant that the plan detects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mutant: Option<String>,
    pub plan: RunPlan,
}

/// An error in reading or writing a regression file.
#[derive(Debug, thiserror::Error)]
pub enum RegressionFileError {
    #[error("{path}: {error}")]
    Io {
        path: PathBuf,
        error: std::io::Error,
    },
    #[error("cannot parse plan {path}: {why}")]
    Text { path: PathBuf, why: String },
}

impl SavedPlan {
    pub fn read(path: &Path) -> Result<SavedPlan, RegressionFileError> {
        let mut saved = read_toml(path)?;
        saved.plan.decode_released_options();
        Ok(saved)
    }

    /// Reads all files in `directory`, sorted by name.
    pub fn read_all(directory: &Path) -> Result<Vec<(String, SavedPlan)>, RegressionFileError> {
        read_each(directory, SavedPlan::read)
    }

    pub fn write(&self, path: &Path) -> Result<(), RegressionFileError> {
        write_toml(path, self)
    }
}

pub(crate) fn read_toml(path: &Path) -> Result<SavedPlan, RegressionFileError> {
    let text = std::fs::read_to_string(path).map_err(|error| RegressionFileError::Io {
        path: path.into(),
        error,
    })?;
    toml::from_str(&text).map_err(|error| RegressionFileError::Text {
        path: path.into(),
        why: error.to_string(),
    })
}

pub(crate) fn write_toml(path: &Path, saved: &impl Serialize) -> Result<(), RegressionFileError> {
    let text = toml::to_string(saved).map_err(|error| RegressionFileError::Text {
        path: path.into(),
        why: error.to_string(),
    })?;
    std::fs::write(path, text).map_err(|error| RegressionFileError::Io {
        path: path.into(),
        error,
    })
}

pub(crate) fn read_each<T>(
    directory: &Path,
    read: fn(&Path) -> Result<T, RegressionFileError>,
) -> Result<Vec<(String, T)>, RegressionFileError> {
    let bad = |error| RegressionFileError::Io {
        path: directory.into(),
        error,
    };
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(bad)? {
        paths.push(entry.map_err(bad)?.path());
    }
    paths.sort();
    let name = |path: &Path| {
        path.file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    };
    paths
        .iter()
        .map(|path| Ok((name(path), read(path)?)))
        .collect()
}
