//! `cargo sim --seed N` runs simulated ensembles under faults; see src/sim/README.md. At
//! the first violation it reports the seed, the invariant and the shortest failing plan, and exits
//! with code 1. With debug assertions, `--mutants` checks that each known bug is detected.

mod mutants;
mod refresh;
mod shrink;
mod trial;

use clap::Parser;
use falconer_sim::plan::RunPlan;
use falconer_sim::regressions::{self, SavedPlan};
use falconer_sim::scenario::Story;
use falconer_sim::world;
use falconer_wire::marks;
use std::collections::BTreeMap;
use std::panic::PanicHookInfo;
use std::path::{Path, PathBuf};
use std::time::Instant;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs simulated ensembles and checks their invariants.
#[derive(Parser, Clone)]
struct SimArgs {
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of seeds to run.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Stop starting new seeds after this many minutes.
    #[arg(long)]
    minutes: Option<f64>,
    /// Maximum number of events per seed.
    #[arg(long)]
    events: Option<u64>,
    /// Threads that run seeds.
    #[arg(long, default_value_t = 1)]
    threads: u64,
    /// Run only seeds with this scenario; see `falconer_sim::scenario`.
    #[arg(long, value_parser = story)]
    story: Option<Story>,
    /// Run the plan in this file instead of seeds.
    #[arg(long, value_name = "FILE")]
    plan: Option<PathBuf>,
    /// Run every regression plan in this directory instead of seeds.
    #[arg(long, value_name = "DIR", num_args = 0..=1, default_missing_value = regressions::DIRECTORY)]
    regressions: Option<PathBuf>,
    /// File to which the shortest failing plan is written.
    #[arg(long, value_name = "FILE", default_value = "violation.toml")]
    keep: PathBuf,
    /// Print each plan and its statistics.
    #[arg(long)]
    verbose: bool,
    /// Report a violation without shrinking its plan.
    #[arg(long)]
    no_shrink: bool,
    /// Enable one known bug.
    #[arg(long)]
    mutant: Option<String>,
    /// Enable each known bug in turn for this many seconds, and report which are detected.
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "5")]
    mutants: Option<f64>,
    /// With `--mutants`: number of searches per bug, each with different seeds. A rare bug is
    /// detected once, by its saved plan.
    #[arg(long, default_value_t = 1)]
    repeats: u64,
    /// With `--mutants`: save the shortest plan that detects each bug in this directory.
    #[arg(long, value_name = "DIR")]
    collect: Option<PathBuf>,
    /// Replace each saved plan that no longer detects its known bug, searching for at most this many
    /// seconds per plan. With `--mutant`: only that bug's plans, or save its first.
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "120")]
    refresh: Option<f64>,
}

/// Statistics summed over all seeds.
#[derive(Default)]
struct RunTotals {
    seeds: u64,
    events: u64,
    simulated_ms: u64,
    batches: u64,
    epochs: u64,
    faults: BTreeMap<&'static str, u64>,
    /// How often each rare path was taken.
    marks: BTreeMap<&'static str, u64>,
}

fn main() {
    let args = SimArgs::parse();
    if !marks::PRESENT
        && (args.mutants.is_some() || args.mutant.is_some() || args.refresh.is_some())
    {
        fail(&"mutants need a build with debug assertions: omit `--release`");
    }
    if let Some(seconds) = args.mutants {
        mutants::hunt(&args, seconds);
    }
    if let Some(seconds) = args.refresh {
        refresh::refresh(&args, seconds);
    }

    let started = Instant::now();
    let mut total = RunTotals::default();
    if let Some(directory) = &args.regressions {
        replay(&args, directory, &mut total);
    } else if let Some(file) = &args.plan {
        let SavedPlan { plan, .. } = SavedPlan::read(file).unwrap_or_else(|error| fail(&error));
        total.run(&args, plan);
    } else {
        total = run_threads(&args, started);
    }
    let seconds = started.elapsed().as_secs_f64();
    if marks::PRESENT {
        println!("rare paths {:?}", total.marks);
    }
    let RunTotals {
        seeds,
        events,
        simulated_ms,
        batches,
        epochs,
        faults,
        ..
    } = total;
    let rate = events as f64 / seconds / args.threads as f64;
    println!(
        "{seeds} seeds, {events} events, {batches} batches, {epochs} epochs, {} simulated s in {seconds:.1} s",
        simulated_ms / 1000
    );
    println!("{rate:.0} events a second per thread; faults {faults:?}");
}

fn story(name: &str) -> Result<Story, String> {
    let known = Story::ALL.iter().find(|story| format!("{story:?}") == name);
    known
        .copied()
        .ok_or_else(|| format!("one of {:?}", Story::ALL))
}

fn fail(error: &dyn std::fmt::Display) -> ! {
    eprintln!("sim: {error}");
    std::process::exit(2)
}

/// Replays every regression plan.
fn replay(args: &SimArgs, directory: &Path, total: &mut RunTotals) {
    let kept = SavedPlan::read_all(directory).unwrap_or_else(|error| fail(&error));
    for (name, SavedPlan { plan, .. }) in &kept {
        println!("{name}");
        total.run(args, plan.clone());
    }
}

fn run_threads(args: &SimArgs, started: Instant) -> RunTotals {
    let threads: Vec<_> = (0..args.threads)
        .map(|thread| {
            let args = args.clone();
            std::thread::spawn(move || run_seeds(&args, thread, started))
        })
        .collect();
    let mut total = RunTotals::default();
    for thread in threads {
        total.add(thread.join().expect("a violation ends the process"));
    }
    total
}

fn run_seeds(args: &SimArgs, thread: u64, started: Instant) -> RunTotals {
    let mut total = RunTotals::default();
    for seed in (args.seed..args.seed + args.seeds)
        .skip(thread as usize)
        .step_by(args.threads as usize)
    {
        if args
            .minutes
            .is_some_and(|minutes| started.elapsed().as_secs_f64() > minutes * 60.0)
        {
            break;
        }
        let plan = RunPlan::of_seed(seed);
        if args.story.is_none() || args.story == plan.story {
            total.run(args, plan);
        }
    }
    total
}

impl RunTotals {
    fn run(&mut self, args: &SimArgs, mut plan: RunPlan) {
        plan.events_max = args.events.unwrap_or(plan.events_max);
        if args.verbose {
            println!("{plan}");
        }
        mutants::activate(args.mutant.as_deref());
        report_violations(args, &plan);
        let report = world::run_plan(plan);
        if args.verbose {
            println!("{report:?}");
        }
        self.seeds += 1;
        self.events += report.events;
        self.simulated_ms += report.simulated_ms;
        self.batches += report.batches;
        self.epochs += report.epochs;
        for (kind, n) in report.faults {
            *self.faults.entry(kind).or_default() += n;
        }
        for (name, n) in marks::take_hits() {
            *self.marks.entry(name).or_default() += n;
        }
    }

    fn add(&mut self, other: RunTotals) {
        self.seeds += other.seeds;
        self.events += other.events;
        self.simulated_ms += other.simulated_ms;
        self.batches += other.batches;
        self.epochs += other.epochs;
        for (kind, n) in other.faults {
            *self.faults.entry(kind).or_default() += n;
        }
        for (name, n) in other.marks {
            *self.marks.entry(name).or_default() += n;
        }
    }
}

/// Installs a panic hook that reports the violation and how to reproduce it, then exits.
fn report_violations(args: &SimArgs, plan: &RunPlan) {
    thread_local! {
        static RUNNING: std::cell::RefCell<Option<(SimArgs, RunPlan)>> = const { std::cell::RefCell::new(None) };
    }
    RUNNING.set(Some((args.clone(), plan.clone())));
    std::panic::set_hook(Box::new(|panic| {
        let Some((args, plan)) = RUNNING.take() else {
            return eprintln!("{panic}");
        };
        report(&args, plan, panic);
        std::process::exit(1);
    }));
}

fn report(args: &SimArgs, plan: RunPlan, panic: &PanicHookInfo<'_>) {
    eprintln!("seed {} violates an invariant\n{panic}", plan.seed);
    if args.no_shrink {
        return;
    }
    let what = panic
        .to_string()
        .lines()
        .nth(1)
        .unwrap_or_default()
        .to_string();
    let shorter = shrink::shrink(args, plan, &what);
    eprintln!("{shorter}");
    match (SavedPlan {
        what,
        mutant: args.mutant.clone(),
        plan: shorter,
    })
    .write(&args.keep)
    {
        Ok(()) => eprintln!("repeat: cargo sim --plan {} --verbose", args.keep.display()),
        Err(error) => eprintln!("cannot save the plan: {error}"),
    }
}
