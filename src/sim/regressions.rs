//! Regression plans, replayed by the tests. Each reproduces a fixed bug or detects a mutant. The
//! whole plan is stored, because code changes can alter what a seed generates. Unknown fields are
//! rejected.

use crate::plan::SimPlan;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The plans' directory, relative to the repository root.
pub const DIRECTORY: &str = "src/sim/regressions";

/// The contents of a regression file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Regression {
    /// Description of the bug.
    pub what: String,
    /// The mutant that the plan detects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mutant: Option<String>,
    pub plan: SimPlan,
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

impl Regression {
    pub fn read(path: &Path) -> Result<Regression, RegressionFileError> {
        let text = std::fs::read_to_string(path).map_err(|error| RegressionFileError::Io {
            path: path.into(),
            error,
        })?;
        toml::from_str(&text).map_err(|error| RegressionFileError::Text {
            path: path.into(),
            why: error.to_string(),
        })
    }

    pub fn write(&self, path: &Path) -> Result<(), RegressionFileError> {
        let text = toml::to_string(self).map_err(|error| RegressionFileError::Text {
            path: path.into(),
            why: error.to_string(),
        })?;
        std::fs::write(path, text).map_err(|error| RegressionFileError::Io {
            path: path.into(),
            error,
        })
    }
}

/// Reads all regression files in `directory`, sorted by name.
pub fn all(directory: &Path) -> Result<Vec<(String, Regression)>, RegressionFileError> {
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
        .map(|path| Ok((name(path), Regression::read(path)?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world;

    #[test]
    fn regression_plans_pass() {
        let kept = all(&Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions")).unwrap();
        assert!(!kept.is_empty());
        for (name, Regression { plan, .. }) in kept {
            println!("{name}");
            world::run(plan);
        }
    }
}
