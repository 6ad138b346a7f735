//! Runs one measurement on several generators, each started by a command such as ssh, and merges
//! their reports.
//!
//! The only channel is the command's standard input and output, so no port is opened and no clock
//! must agree:
//!
//! ```text
//! to a generator     the job, the workload's file     "go"                         the end of the input stops it
//! from a generator   Step(Opened)                     Step(Measuring), Step(Measured), Report or Failed; Alive every second
//! ```
//! This process applies no load. It watches the servers and runs the commands of `--at`.

mod link;

use crate::actions::{ActionSchedule, compute_recovery_times};
use crate::arrivals::RateStep;
use crate::coordinator::{RunError, RunStep};
use crate::pace::Speed;
use crate::plan::{PlanError, RunPlan, root};
use crate::report::{self, Report, RunEnvironment};
use link::Links;
use serde::{Deserialize, Serialize};
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
const AUTH_VARIABLE: &str = "FALCONER_AUTH";
const SASL_VARIABLE: &str = "FALCONER_SASL";

/// One generator's share of a run: the original command line, and what differs from it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Job {
    pub version: String,
    pub arguments: Vec<String>,
    /// The values of [`AUTH_VARIABLE`] and [`SASL_VARIABLE`].
    pub auth: Option<String>,
    pub sasl: Option<String>,
    pub workload: String,
    /// The size of the workload's file, which follows the job; `None` for a built-in workload.
    pub file_bytes: Option<u64>,
    pub servers: Vec<String>,
    pub root: String,
    pub rates: Option<Vec<RateStep>>,
    pub speed: Option<Speed>,
    pub ops: Option<u64>,
    pub outstanding: Option<u32>,
    pub seed: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Message {
    Alive,
    Step(RunStep),
    Report(Box<Report>),
    Failed(String),
}

fn job(name: &str, plan: &RunPlan<'_>, index: usize) -> Job {
    let load = plan.load;
    let count = plan.load.generators.len();
    Job {
        version: VERSION.into(),
        arguments: std::env::args_os()
            .map(|word| word.to_string_lossy().into_owned())
            .collect(),
        auth: std::env::var(AUTH_VARIABLE).ok(),
        sasl: std::env::var(SASL_VARIABLE).ok(),
        workload: name.into(),
        file_bytes: None,
        servers: plan
            .target
            .servers
            .iter()
            .map(|server| server.name())
            .collect(),
        root: format!("{}/generator-{}", plan.target.root, index + 1),
        rates: plan
            .schedule
            .as_ref()
            .map(|schedule| schedule.scaled(1.0 / count as f64).steps),
        speed: load.speed,
        ops: load.ops.map(|ops| ops.div_ceil(count as u64)),
        outstanding: load.outstanding,
        seed: load.seed.wrapping_add(index as u64),
    }
}

/// Performs one run on the generators of `--generators`.
pub(crate) fn run(
    name: &str,
    plan: &RunPlan<'_>,
    header: RunEnvironment,
    interrupted: &AtomicBool,
) -> Result<Report, PlanError> {
    let owner = root::prepare(plan.target, &[])?;
    let result = measure(name, plan, header, interrupted);
    let cleanup = if plan.load.keep {
        Ok(0)
    } else {
        root::remove_test_nodes(&plan.survivors(), owner)
    };
    result.and_then(|report| cleanup.map(|_| report))
}

fn measure(
    name: &str,
    plan: &RunPlan<'_>,
    header: RunEnvironment,
    interrupted: &AtomicBool,
) -> Result<Report, PlanError> {
    let monitor = plan.monitor();
    let hosts = &plan.load.generators;
    let before = monitor.sample().map_err(RunError::from)?;
    let mut links = Links::new(
        Duration::from_millis(plan.target.reply_timeout_ms),
        interrupted,
    );
    for (index, host) in hosts.iter().enumerate() {
        links.start(
            host,
            &plan.load.launch,
            job(name, plan, index),
            plan.spec.file.as_deref(),
        )?;
    }
    links.wait_for(RunStep::Opened, || {})?;
    links.go();
    links.wait_for(RunStep::Measuring, || {})?;
    let began = Instant::now();
    let mut schedule = ActionSchedule::new(plan.actions);
    let start = monitor.sample_with_metrics().map_err(RunError::from)?;
    links.wait_for(RunStep::Measured, || schedule.start_due(began.elapsed()))?;
    let after = monitor.sample_with_metrics().map_err(RunError::from)?;
    let mut actions = schedule.finish();
    let reports = links.reports()?;

    let mut merged = report::combine(&reports);
    if let Some(joint) = merged.joint.take() {
        compute_recovery_times(&mut actions, &joint.ticks);
    }
    merged.title = format!("{}, on each of {}", reports[0].1.title, hosts.join(", "));
    merged.header = header;
    merged.actions = actions;
    merged.set_server_costs(&before, &start, &after);
    Ok(merged)
}
