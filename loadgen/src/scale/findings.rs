//! Everything that `scale` has measured, and its form as JSON.

use super::ceiling::Ceiling;
use super::machine::Machine;
use super::measurement::{median, range, usual_limit};
use super::profiles::ProfileResult;
use crate::report::Doubt;
use serde::Serialize;
use serde_json::json;

#[derive(Default, Serialize)]
pub(super) struct Findings {
    pub interrupted: bool,
    pub machine: Machine,
    pub workloads: Vec<Ceiling>,
    pub profiles: Vec<ProfileResult>,
}

impl Findings {
    /// Returns all runs, and the conclusions that the answer draws from them.
    pub(super) fn to_json(&self) -> String {
        let mut all = json!(self);
        all["machine"]["version"] = json!(self.machine.version());
        for (at, ceiling) in self.workloads.iter().enumerate() {
            let runs = ceiling.runs();
            let (low, high) = range(runs);
            all["workloads"][at]["ceiling"] = json!({
                "load": ceiling.best().load,
                "ops_per_s": median(runs).ops_per_s,
                "ops_per_s_min": low,
                "ops_per_s_max": high,
                "p99_us": median(runs).p99_us,
                "limited_by": usual_limit(runs),
                "unreliable": ceiling.doubt().map(Doubt::text),
            });
        }
        all.to_string()
    }
}
