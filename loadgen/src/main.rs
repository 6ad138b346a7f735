//! `falconer-loadgen`: a load generator for servers that speak the ZooKeeper client protocol. It
//! verifies every response.
//!
//! ```text
//! main ── args, spec (TOML) ──> plan ── control ──> setup and cleanup of the tree
//!                                └─> coordinator: stages, seconds, commands ──> worker (one per thread): event loop
//!                        report <── meter, tally <───────────── connection, session + workload (requests, checks)
//! ```
//!
//! `record` and `import` write a `trace`, which a plan replays like any workload. With
//! `generators`, each host runs its plan as a `job`.
//!
//! Exit status: 0 if every response was correct, 1 if one was wrong, 2 if the run could not be
//! performed, 3 if a condition failed. All test nodes are created under the root node (`--root`).

#![forbid(unsafe_code)]

mod acl;
mod actions;
mod args;
mod arrivals;
mod background;
mod clock;
mod connection;
mod control;
mod coordinator;
mod cpu_times;
mod description;
mod failure;
mod gates;
mod generators;
mod group;
mod help;
mod import;
mod input;
mod job;
mod knee;
mod knob;
mod local;
mod meter;
mod operation;
mod output;
mod pace;
mod plan;
mod process;
mod profile;
mod progress;
mod record;
mod report;
mod restart;
mod results;
mod run;
mod scale;
mod secrets;
mod security;
mod server;
mod server_metrics;
mod side;
mod significance;
mod spec;
mod stage;
mod stats;
mod template;
mod trace;
mod tune;
mod unused_flags;
mod worker;
mod workload;

use args::{Arguments, Command, OutputArgs, RunArgs};
use arrivals::Schedule;
use background::{BackgroundCommand, RunningCommand};
use clap::CommandFactory;
use falconer_loadgen::content;
use gates::Gates;
use output::{print, print_line, warn};
use plan::{PlanError, RunObserver, RunPlan};
use progress::ProgressDisplay;
use report::compare::{self, SideReports};
use report::{MemoryUnit, Report};
use run::{environment, run_once, spec_of};
use spec::WorkloadSpec;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

fn main() -> ExitCode {
    let status = run_command();
    if status == ExitCode::SUCCESS && output::has_failed() {
        ExitCode::from(2)
    } else {
        status
    }
}

fn run_command() -> ExitCode {
    let arguments = match Arguments::read() {
        Ok(arguments) => arguments,
        Err(error) => {
            warn(error);
            return ExitCode::from(2);
        }
    };
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
        // The first signal ends the measured phase; the second ends the program.
        let registered =
            signal_hook::flag::register_conditional_shutdown(signal, 2, interrupted.clone())
                .and_then(|_| signal_hook::flag::register(signal, interrupted.clone()));
        if let Err(error) = registered {
            warn(format_args!("cannot install signal handlers: {error}"));
            return ExitCode::from(2);
        }
    }
    let result = match &arguments.command {
        None => run(&arguments.run, &interrupted).map(|report| (report, &arguments.run.output)),
        Some(Command::Replay(options)) => {
            replay(options, &interrupted).map(|report| (report, &options.output))
        }
        Some(Command::Record(options)) => {
            return exit_code(record::record(options, &interrupted).map_err(PlanError::Refused));
        }
        Some(Command::Recorder {
            sorting_bytes,
            trace,
        }) => {
            return exit_code(
                record::write_trace(trace, *sorting_bytes).map_err(PlanError::Refused),
            );
        }
        Some(Command::Import(options)) => {
            return exit_code(import::import(options, &interrupted).map_err(PlanError::Refused));
        }
        Some(Command::Worker) => {
            return ExitCode::from(if job::serve(&interrupted) { 0 } else { 2 });
        }
        Some(Command::List { workload }) => return list(workload.as_deref()),
        Some(Command::Man { directory }) => return exit_code(write_man_pages(directory)),
        Some(Command::Compare(options)) => return compare(options, &interrupted),
        Some(Command::Merge { reports, output }) => merge(reports).map(|report| (report, output)),
        Some(Command::Tune(options)) => return exit_code(tune::tune(options, &interrupted)),
        Some(Command::Scale(options)) => return exit_code(scale::scale(options, &interrupted)),
        Some(Command::Fill(options)) => {
            fill(options, &interrupted).map(|report| (report, &options.output))
        }
        Some(Command::Clean { target, output }) => clean(target).map(|report| (report, output)),
    };
    match result.and_then(|(report, output)| publish_report(&report, output)) {
        Ok(status) => ExitCode::from(status),
        Err(error) => failed(&error),
    }
}

fn failed(error: &PlanError) -> ExitCode {
    warn(error);
    ExitCode::from(if matches!(error, PlanError::Incorrect(_)) {
        1
    } else {
        2
    })
}

fn exit_code(result: Result<(), PlanError>) -> ExitCode {
    result.map_or_else(|error| failed(&error), |()| ExitCode::SUCCESS)
}

fn unusable(path: &Path, error: &dyn std::fmt::Display) -> PlanError {
    PlanError::Refused(format!("{}: {error}", path.display()))
}

fn write_man_pages(directory: &Path) -> Result<(), PlanError> {
    let written = std::fs::create_dir_all(directory).and_then(|()| {
        clap_mangen::generate_to(help::with_headings(Arguments::command()), directory)
    });
    written.map_err(|error| unusable(directory, &error))
}

fn read_report(path: &Path) -> Result<Report, PlanError> {
    let text =
        input::read_text(path, input::REPORT_BYTES_MAX).map_err(|error| unusable(path, &error))?;
    serde_json::from_str(&text).map_err(|error| unusable(path, &error))
}

fn merge(files: &[PathBuf]) -> Result<Report, PlanError> {
    let read = |path: &PathBuf| Ok((path.display().to_string(), read_report(path)?));
    report::merge(
        &files
            .iter()
            .map(read)
            .collect::<Result<Vec<_>, PlanError>>()?,
    )
    .map_err(PlanError::Refused)
}

/// Prints the report, writes the output files and evaluates the conditions. Returns the exit
/// status.
fn publish_report(report: &Report, output: &OutputArgs) -> Result<u8, PlanError> {
    match (output.json, output.quiet) {
        (true, _) => print_line(report.to_json()),
        (false, true) => print_line(report::one_line(report)),
        (false, false) => print(report::screen(report)),
    }
    type Format = fn(&Report) -> String;
    let files: [(&Option<PathBuf>, Format); 5] = [
        (&output.save, Report::to_json),
        (&output.csv, report::csv),
        (&output.md, report::md),
        (&output.hgrm, report::hgrm),
        (&output.html, report::html),
    ];
    for (path, format) in files
        .iter()
        .filter_map(|(path, format)| Some((path.as_ref()?, format)))
    {
        std::fs::write(path, format(report)).map_err(|error| unusable(path, &error))?;
    }
    let mut failures = output
        .gates
        .as_ref()
        .map_or(Vec::new(), |gates| gates.failures(report));
    if let Some(path) = &output.baseline {
        failures.extend(gates::regressions(
            report,
            &read_report(path)?,
            f64::from(output.tolerance) / 100.0,
        ));
    }
    for text in &failures {
        warn(format_args!("FAILED {text}"));
    }
    Ok(match (report.is_clean(), failures.is_empty()) {
        (false, _) => 1,
        (true, false) => 3,
        (true, true) => 0,
    })
}

fn list(workload: Option<&str>) -> ExitCode {
    let Some(word) = workload else {
        for word in WorkloadSpec::built_in_names() {
            let (_, spec) = WorkloadSpec::find(word).expect("it is built in");
            print_line(format_args!("{word:18} {}", spec.about));
        }
        return ExitCode::SUCCESS;
    };
    match WorkloadSpec::text(word) {
        Some(text) => {
            print(text);
            ExitCode::SUCCESS
        }
        None => {
            warn(format_args!("unknown workload {word:?}"));
            ExitCode::from(2)
        }
    }
}

/// Like a plain run, but never takes its file for anything else than a trace.
fn replay(options: &RunArgs, interrupted: &AtomicBool) -> Result<Report, PlanError> {
    trace::TraceReader::open(Path::new(options.workload.as_deref().unwrap_or_default()))
        .map_err(PlanError::Refused)?;
    run(options, interrupted)
}

fn run(options: &RunArgs, interrupted: &AtomicBool) -> Result<Report, PlanError> {
    let load = &options.load;
    let (name, spec) = spec_of(options.workload.as_deref().unwrap_or("mixed"), load)?;
    let actions = load.actions(None).map_err(PlanError::Refused)?;
    let mut live = ProgressDisplay::new(!options.output.quiet && !options.output.json);
    let plan = RunPlan {
        actions: &actions,
        start_at: options.start_at,
        ..RunPlan::new(&options.target, &spec, load)
    };
    measure(&name, plan, &mut live, interrupted)
}

/// Performs the runs that `--find-max` or `--repeat` ask for, or else one.
fn measure(
    name: &str,
    plan: RunPlan<'_>,
    live: &mut ProgressDisplay,
    interrupted: &AtomicBool,
) -> Result<Report, PlanError> {
    let load = plan.load;
    if let Some(gates) = &load.find_max {
        return find_max(name, plan, gates, live, interrupted);
    }
    let mut reports = Vec::new();
    while (reports.len() as u32) < load.repeat
        && (reports.is_empty() || !interrupted.load(Ordering::Relaxed))
    {
        reports.push(run_once(name, &plan, live, interrupted)?);
    }
    Ok(Report::median(reports))
}

fn find_max(
    name: &str,
    plan: RunPlan<'_>,
    gates: &Gates,
    live: &mut ProgressDisplay,
    interrupted: &AtomicBool,
) -> Result<Report, PlanError> {
    let started = Instant::now();
    let mut first = plan
        .schedule
        .as_ref()
        .map(|schedule| schedule.steps[0].rate);
    let mut rate_min = knee::RATE_MIN;
    // Each run replays the whole trace, so a search from a low rate would take very long.
    if let Some(trace) = &plan.spec.trace {
        let load = args::LoadArgs {
            speed: Some(pace::Speed::Max),
            ..plan.load.clone()
        };
        let closed_loop = RunPlan {
            schedule: None,
            load: &load,
            ..plan.clone()
        };
        let report = run_once(name, &closed_loop, live, interrupted)?;
        live.announce(&format!("maximum speed: {}", report::one_line(&report)));
        if !report.is_clean() || report.ended_early.is_some() {
            return Ok(report);
        }
        first.get_or_insert(knee::FIRST_SHARE * report.ops_per_s);
        rate_min = pace::search_rate_min(
            trace,
            load.total_copies(),
            report.ops_per_s,
            plan.target.limit,
        );
    }
    let first = first.unwrap_or(knee::FIRST_RATE);
    let mut run_time = Duration::ZERO;
    let at_rate = |rate| {
        let before = started.elapsed();
        if plan
            .load
            .budget
            .is_some_and(|budget| before + run_time > budget)
        {
            return Err(PlanError::OutOfBudget);
        }
        let schedule = Schedule::steady(rate, plan.load.arrivals);
        let report = run_once(
            name,
            &RunPlan {
                schedule: Some(schedule),
                ..plan.clone()
            },
            live,
            interrupted,
        )?;
        run_time = started.elapsed() - before;
        live.announce(&format!(
            "{rate:.0}/s offered: {}",
            report::one_line(&report)
        ));
        Ok(report)
    };
    knee::find_max_above(rate_min, first, gates, at_rate)
}

/// Runs the `compare` command and returns its exit status.
fn compare(options: &args::CompareArgs, interrupted: &AtomicBool) -> ExitCode {
    let runs = u64::from(options.rounds) * options.sides.len() as u64;
    match ProgressDisplay::new(true).with_bar("runs", runs, |live| {
        compare_sides(options, live, interrupted)
    }) {
        Ok(sides) => {
            print(if options.json {
                compare::json(&sides) + "\n"
            } else {
                compare::text(&sides)
            });
            if let Some(path) = &options.html
                && let Err(error) = std::fs::write(path, report::compare_html(&sides))
            {
                return failed(&PlanError::Refused(format!(
                    "cannot write {}: {error}",
                    path.display()
                )));
            }
            let all = || sides.iter().flat_map(|side| &side.reports);
            ExitCode::from(u8::from(!all().all(Report::is_clean)))
        }
        Err(error) => failed(&error),
    }
}

fn target_of(
    side: &side::Side,
    options: &args::CompareArgs,
) -> Result<args::TargetArgs, PlanError> {
    let mut target = args::TargetArgs {
        servers: side.servers.clone(),
        server_pids: side.pid.into_iter().collect(),
        ..options.target.clone()
    };
    target.security = target
        .load_security()
        .map_err(|error| PlanError::Refused(error.to_string()))?;
    Ok(target)
}

fn compare_sides(
    options: &args::CompareArgs,
    live: &mut ProgressDisplay,
    interrupted: &AtomicBool,
) -> Result<Vec<SideReports>, PlanError> {
    let (name, spec) = spec_of(&options.workload, &options.load)?;
    if let Some(BackgroundCommand { side, .. }) = options
        .during
        .iter()
        .find(|during| options.sides.iter().all(|side| side.name != during.side))
    {
        return Err(PlanError::Refused(format!(
            "--during: no service is named {side}"
        )));
    }
    let mut sides: Vec<SideReports> = options
        .sides
        .iter()
        .map(|side| SideReports {
            name: side.name.clone(),
            reports: Vec::new(),
        })
        .collect();
    let targets = options.sides.iter().map(|side| target_of(side, options));
    let targets = targets.collect::<Result<Vec<_>, _>>()?;
    // Equal shares, because a side with more time could test more rates.
    let searches = options.rounds * options.sides.len() as u32;
    let load = args::LoadArgs {
        budget: options.load.budget.map(|budget| budget / searches),
        ..options.load.clone()
    };
    for round in 0..options.rounds {
        // Alternate the order, since the second service may find the machine warmed up or
        // throttled.
        let mut order: Vec<usize> = (0..options.sides.len()).collect();
        if round % 2 == 1 {
            order.reverse();
        }
        for at in order {
            let side = &options.sides[at];
            let reports = &mut sides[at];
            let actions = options
                .load
                .actions(Some(&side.name))
                .map_err(PlanError::Refused)?;
            let plan = RunPlan {
                actions: &actions,
                ..RunPlan::new(&targets[at], &spec, &load)
            };
            let background = options
                .during
                .iter()
                .filter(|during| during.side == side.name);
            let background = background
                .map(BackgroundCommand::start)
                .collect::<Result<Vec<_>, _>>()
                .map_err(PlanError::Refused)?;
            if load.find_max.is_some() {
                live.announce(&format!("searching on {}, round {}", side.name, round + 1));
            }
            let report = match measure(&name, plan, live, interrupted) {
                // Report the rounds completed before the interrupt.
                Err(error) if error.is_interruption() && round > 0 => return Ok(sides),
                report => report?,
            };
            background
                .into_iter()
                .try_for_each(RunningCommand::stop)
                .map_err(PlanError::Refused)?;
            live.note(&format!(
                "{} {}: {}",
                side.name,
                round + 1,
                report::one_line(&report)
            ));
            live.advance(1);
            reports.reports.push(report);
        }
        if interrupted.load(Ordering::Relaxed) {
            break;
        }
    }
    Ok(sides)
}

fn fill(options: &args::FillOptions, interrupted: &AtomicBool) -> Result<Report, PlanError> {
    let header = environment(&options.target, 0)?;
    let mut live = ProgressDisplay::new(!options.output.quiet && !options.output.json);
    let measured = plan::fill(
        options,
        &mut RunObserver {
            display: &mut live,
            interrupted,
        },
    )?;
    live.end();
    let shape = if options.clickhouse {
        "ClickHouse tables".into()
    } else {
        format!("{} B", options.size)
    };
    let title = format!(
        "fill on {}: {} nodes of {shape}, {} connections x {} outstanding",
        options.target.servers[0], options.nodes, options.connections, options.outstanding
    );
    let report = Report::new(
        "fill",
        title,
        header,
        &measured,
        MemoryUnit::Nodes(options.nodes),
    );
    Ok(Report {
        under_way: options.connections.saturating_mul(options.outstanding),
        ..report
    })
}

fn clean(target: &args::TargetArgs) -> Result<Report, PlanError> {
    let begin = Instant::now();
    let gone = plan::root::clean(target)?;
    Ok(Report::cleaned(
        format!("clean on {}", target.servers[0]),
        gone,
        begin.elapsed(),
    ))
}
