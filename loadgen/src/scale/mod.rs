//! `scale`: finds the most that a server does on a machine, what limits it, and what would help.
//!
//! ```text
//! ceiling, profiles, shards ── trials ──> runner ── measurements ──> findings ──> answer, details ──> document
//! ```
//!
//! The searches choose trials and do no I/O. Each trial is one run on a new server.

mod answer;
mod ceiling;
mod details;
mod document;
mod findings;
mod machine;
mod measurement;
mod profiles;
mod projection;
mod runner;
mod shards;

use crate::args::{LoadArgs, ScaleArgs};
use crate::local::{LocalBench, bench_load};
use crate::output::{check_file, print, print_line};
use crate::plan::PlanError;
use ceiling::Ceiling;
use findings::Findings;
use measurement::Workload;
use runner::Runner;
use std::sync::atomic::AtomicBool;

/// Runs the command and prints its report. After an interrupt, that has the runs so far.
pub(crate) fn scale(options: &ScaleArgs, interrupted: &AtomicBool) -> Result<(), PlanError> {
    let (load, workloads) = bench_load("scale", &options.local, &options.load, &options.workloads)?;
    if let Some(path) = &options.html {
        check_file("--html", path).map_err(PlanError::Refused)?;
    }

    let has_own_servers = options.local.restart.is_none();
    // A run on its own servers has no need to delete its nodes.
    let load = LoadArgs {
        keep: has_own_servers,
        ..load
    };
    let bench = LocalBench::new(&options.local, load.threads, interrupted);
    for profile in &options.profiles {
        bench.check_profile(profile)?;
    }
    // The user's servers may limit the connections from one address.
    let cpus_to_fill = if has_own_servers { bench.cpus } else { 0 };
    let ceiling = |(index, (name, spec)): (usize, &(String, _))| {
        let name = name.clone();
        Ceiling::new(Workload { index, name }, spec, &load, cpus_to_fill)
    };
    let mut findings = Findings {
        workloads: workloads.iter().enumerate().map(ceiling).collect(),
        ..Findings::default()
    };

    let mut runner = Runner::new(&bench, &options.local, &workloads, &load);
    let counts = shards::counts(&options.shards, bench.cpus);
    let outcome = search(&mut findings, &mut runner, &counts, options);
    findings.machine = runner.finish();
    findings.workloads.retain(Ceiling::is_measured);
    match outcome {
        Err(PlanError::Interrupted) if !findings.workloads.is_empty() => {
            findings.interrupted = true;
            publish(&findings, options).and(outcome)
        }
        outcome => outcome.and_then(|()| publish(&findings, options)),
    }
}

/// Performs all runs, the most important first.
fn search(
    findings: &mut Findings,
    runner: &mut Runner<'_>,
    counts: &[u32],
    options: &ScaleArgs,
) -> Result<(), PlanError> {
    let rounds = options.rounds;
    let workloads = &mut findings.workloads;
    let ramp_runs: usize = workloads.iter().map(Ceiling::ramp_runs_max).sum();
    let round_runs = workloads.len() * rounds as usize;
    let profile_runs = profiles::runs_max(workloads, &options.profiles, rounds);
    let shard_runs = round_runs * counts.len();
    runner.expect(ramp_runs + round_runs + profile_runs + shard_runs);

    for ceiling in workloads.iter_mut() {
        runner.phase(ceiling.ramp_runs_max(), |measure| ceiling.raise(measure))?;
    }

    runner.phase(round_runs, |measure| {
        (0..rounds).try_for_each(|_| workloads.iter_mut().try_for_each(|one| one.repeat(measure)))
    })?;

    findings.profiles = runner.phase(profile_runs, |measure| {
        profiles::compare(workloads, &options.profiles, rounds, measure)
    })?;

    let cpus = runner.server_cpus();
    for ceiling in workloads {
        ceiling.shards = runner.phase(rounds as usize * counts.len(), |measure| {
            shards::compare(&ceiling.trial(), counts, rounds, cpus, measure)
        })?;
        ceiling.projection = projection::project(&ceiling.shards);
    }
    Ok(())
}

fn publish(findings: &Findings, options: &ScaleArgs) -> Result<(), PlanError> {
    let mut blocks = answer::blocks(findings);
    blocks.extend(details::blocks(findings));
    if options.json {
        print_line(findings.to_json());
    } else {
        print(document::markdown(&blocks));
    }

    let Some(path) = &options.html else {
        return Ok(());
    };
    std::fs::write(path, document::html(&blocks))
        .map_err(|error| PlanError::Refused(format!("cannot write {}: {error}", path.display())))
}
