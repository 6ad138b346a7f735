//! Regression plans, replayed by the tests. Each reproduces a fixed bug or detects a mutant. The
//! whole plan is stored, because code changes can alter what a seed generates.

use crate::plan::RunPlan;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The plans' directory, relative to the repository root.
pub const DIRECTORY: &str = "src/sim/regressions";

/// The contents of a regression file.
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
        let text = std::fs::read_to_string(path).map_err(|error| io_error(path, error))?;
        toml::from_str(&text).map_err(|error| text_error(path, error))
    }

    /// Reads all files in `directory`, sorted by name.
    pub fn read_all(directory: &Path) -> Result<Vec<(String, SavedPlan)>, RegressionFileError> {
        let unreadable = |error| io_error(directory, error);
        let mut plans = Vec::new();
        for entry in std::fs::read_dir(directory).map_err(unreadable)? {
            let entry = entry.map_err(unreadable)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            plans.push((name, SavedPlan::read(&entry.path())?));
        }
        plans.sort_by(|(one, _), (other, _)| one.cmp(other));
        Ok(plans)
    }

    pub fn write(&self, path: &Path) -> Result<(), RegressionFileError> {
        let text = toml::to_string(self).map_err(|error| text_error(path, error))?;
        std::fs::write(path, text).map_err(|error| io_error(path, error))
    }
}

fn io_error(path: &Path, error: std::io::Error) -> RegressionFileError {
    RegressionFileError::Io {
        path: path.into(),
        error,
    }
}

fn text_error(path: &Path, error: impl ToString) -> RegressionFileError {
    RegressionFileError::Text {
        path: path.into(),
        why: error.to_string(),
    }
}
