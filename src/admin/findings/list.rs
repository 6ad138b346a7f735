//! A finding, and the list to which the checks add theirs.

use crate::severity::Severity;
use serde::Serialize;

/// A problem and its remedy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Finding {
    pub severity: Severity,
    pub what: String,
    pub advice: String,
}

pub(super) const MIXED_VERSIONS: &str = "Servers run different versions";
pub(super) const MIXED_SETTINGS: &str = "Servers have different settings";

impl Finding {
    /// Whether a rolling upgrade or a rolling change of settings causes this finding, so that it
    /// must not keep that from continuing.
    pub fn is_part_of_rolling_change(&self) -> bool {
        self.what.starts_with(MIXED_VERSIONS) || self.what.starts_with(MIXED_SETTINGS)
    }
}

pub(super) struct FindingList(pub Vec<Finding>);

impl FindingList {
    pub(super) fn add(&mut self, severity: Severity, what: String, advice: impl Into<String>) {
        // Server names are lower case; capitalize one that starts the sentence.
        let what = what
            .strip_prefix("server ")
            .map(|rest| format!("Server {rest}"))
            .unwrap_or(what);
        self.0.push(Finding {
            severity,
            what,
            advice: advice.into(),
        });
    }
}
