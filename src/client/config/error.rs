//! Configuration errors. Each one prevents startup and prints as a single line with the location
//! and the remedy.

use std::fmt;
use std::path::{Path, PathBuf};

/// The source of a setting: a line in a file, or a flag.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConfigLocation {
    Line { file: PathBuf, line: usize },
    Flag(&'static str),
}

impl ConfigLocation {
    #[doc(hidden)]
    pub fn line(file: &Path, line: usize) -> ConfigLocation {
        ConfigLocation::Line {
            file: file.to_owned(),
            line,
        }
    }
}

impl fmt::Display for ConfigLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigLocation::Line { file, line } => write!(f, "{}:{line}", file.display()),
            ConfigLocation::Flag(name) => write!(f, "{name}"),
        }
    }
}

/// A reason why the configuration cannot be loaded. `Display` prints a single line.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{}: cannot be read: {error}{}", file.display(), access_remedy(error))]
    Unreadable {
        file: PathBuf,
        error: std::io::Error,
    },
    #[error("{place}: {what}")]
    Syntax { place: ConfigLocation, what: String },
    #[error("{place}: unknown key {key:?}{}", nearest.map(|n| format!(", did you mean {n:?}?")).unwrap_or_default())]
    Unknown {
        place: ConfigLocation,
        key: String,
        nearest: Option<&'static str>,
    },
    #[error("{place}: {key}: bad value {value:?}, allowed: {allowed}")]
    BadValue {
        place: ConfigLocation,
        key: String,
        value: String,
        allowed: String,
    },
    /// Two settings conflict, or a required setting is missing.
    #[error("{0}")]
    Relation(String),
    #[error("{place}: {what}")]
    Refused { place: ConfigLocation, what: String },
    #[error("{named_by}: {name:?} is neither a profile ({known}) nor a file")]
    NoProfile {
        named_by: &'static str,
        name: String,
        known: String,
    },
}

fn access_remedy(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::PermissionDenied => {
            ". Give this user access to the file and its directory, with chown or chmod"
        }
        _ => "",
    }
}
