//! One run of a workload, from its name to its report. Every command that measures is made of such
//! runs.

use crate::args::{LoadArgs, TargetArgs};
use crate::generators;
use crate::group::GroupSpec;
use crate::pace::Pace;
use crate::plan::{PlanError, RunObserver, RunPlan};
use crate::progress::ProgressDisplay;
use crate::report::{JVM_WARM_UP, JointRun, MemoryUnit, ReplaySummary, Report, RunEnvironment};
use crate::server_metrics::MetricsPage;
use crate::spec::{Recipe, WorkloadSpec};
use std::sync::atomic::AtomicBool;

pub(crate) fn environment(target: &TargetArgs, seed: u64) -> Result<RunEnvironment, PlanError> {
    for page in target
        .metrics
        .iter()
        .filter(|page| MetricsPage::plain(page).read().is_empty())
    {
        crate::output::warn(format_args!(
            "--metrics: http://{page}/metrics returns no metrics, so the report may lack them"
        ));
    }
    RunEnvironment::collect(
        &target.servers,
        &target.security,
        target.disk.as_deref(),
        seed,
    )
    .map_err(PlanError::Refused)
}

/// Loads a workload and applies the command-line overrides.
pub(crate) fn spec_of(
    workload: &str,
    load: &LoadArgs,
) -> Result<(String, WorkloadSpec), PlanError> {
    let (name, mut spec) = WorkloadSpec::find(workload).map_err(PlanError::Refused)?;
    load.apply(&mut spec).map_err(PlanError::Refused)?;
    Ok((name, spec))
}

/// Performs one run and builds its report.
pub(crate) fn run_once(
    name: &str,
    plan: &RunPlan<'_>,
    live: &mut ProgressDisplay,
    interrupted: &AtomicBool,
) -> Result<Report, PlanError> {
    let mut header = environment(plan.target, plan.load.seed)?;
    header.has_cold_jvm &= plan.load.warmup < JVM_WARM_UP;
    let plan = &RunPlan {
        responsive_servers: header.responsive_servers(&plan.target.servers),
        ..plan.clone()
    };
    if !plan.load.generators.is_empty() {
        return generators::run(name, plan, header, interrupted);
    }
    let findings = plan.execute(&mut RunObserver {
        display: live,
        interrupted,
    })?;
    live.end();
    let extra = if plan.spec.recipe == Recipe::Idle {
        MemoryUnit::Sessions(plan.spec.connections)
    } else {
        MemoryUnit::None
    };
    let mut report = Report::new(
        name,
        title(name, plan, &header, findings.pace),
        header,
        &findings.measured,
        extra,
    );
    report.offered_per_s = plan
        .schedule
        .as_ref()
        .map(|schedule| schedule.mean_rate(findings.measured.elapsed));
    if let (Some(trace), Some(pace)) = (&plan.spec.trace, findings.pace) {
        report.offered_per_s = pace.offered_per_s();
        report.replay = Some(ReplaySummary::new(&trace.header, &findings.measured.tally));
    }
    report.events_unchecked = !plan.spec.checks_events();
    report.has_tasks = plan.spec.has_tasks();
    let joint = |start_at: u64| {
        JointRun::new(
            start_at,
            vec![plan.target.root.clone()],
            &findings.measured.tally,
            &report.header.servers,
        )
    };
    report.joint = plan
        .start_at
        .map(|start| start.0)
        .or(plan.on_step.map(|_| 0))
        .map(joint);
    report.checked_at_end = findings.checked_at_end;
    report.under_way = plan.spec.actors();
    Ok(report)
}

fn counted(count: u32, singular: &str, plural: &str) -> String {
    let noun = if count == 1 { singular } else { plural };
    format!("{count} {noun}")
}

fn title(name: &str, plan: &RunPlan<'_>, header: &RunEnvironment, pace: Option<Pace>) -> String {
    let spec = plan.spec;
    let load = plan.load;
    let loop_text = match &plan.schedule {
        Some(schedule) => format!("open loop, {:?} arrivals", schedule.arrivals).to_lowercase(),
        None => "closed loop".into(),
    };
    let servers = header.servers.join(",");
    let connections = counted(spec.connections, "connection", "connections");
    let threads = counted(load.threads, "thread", "threads");
    if let Some(pace) = pace {
        let speed = match pace.times() {
            Some(times) => format!("{times:.2} times the recorded speed"),
            None if pace.keeps_pauses => "the clients' own speed".into(),
            None => "the maximum speed".into(),
        };
        let pipelined = if load.pipeline { ", pipelined" } else { "" };
        let copies = counted(pace.copies, "copy", "copies");
        return format!(
            "{name} on {servers}: {connections}, {copies} of the trace at {speed}{pipelined}, {threads}"
        );
    }
    let clients = |group: &GroupSpec| match group.name.as_str() {
        "" => format!("{connections} x {} outstanding", group.outstanding),
        name => format!(
            "{} {name} x {} outstanding",
            group.connections, group.outstanding
        ),
    };
    let groups: Vec<String> = spec.groups().iter().map(clients).collect();
    let each = if groups.len() > 1 { " each" } else { "" };
    format!(
        "{name} on {servers}: {}, {}, {threads}{each}, {loop_text}",
        groups.join(" and "),
        spec.size
    )
}
