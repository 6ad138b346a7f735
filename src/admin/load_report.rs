//! The response to `wtop`, which `falconer top` and the console show.

use super::stats::ServerStats;
use super::threads::ThreadStats;
use super::top::Top;
use serde::{Deserialize, Serialize};

/// The response to `wtop`: the sources of the load, and the threads that carry it.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct LoadReport {
    #[serde(flatten)]
    pub top: Top,
    pub threads: Vec<ThreadStats>,
}

impl LoadReport {
    pub fn of(stats: &ServerStats) -> LoadReport {
        LoadReport {
            top: stats.top.clone().unwrap_or_default(),
            threads: stats.resources.threads.iter().collect(),
        }
    }

    /// Adds another server's report.
    pub fn merge(&mut self, other: LoadReport) {
        self.top.merge(other.top);
        self.threads.extend(other.threads);
    }
}
