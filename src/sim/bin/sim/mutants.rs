//! Mutation testing: for each known bug, reports whether and after how many seeds it is detected. A
//! saved plan must pass without the bug.

use super::{SimArgs, fail};
use falconer_sim::mutants::{MUTANTS, NOTICED_BY};
use falconer_sim::regressions::{self, Regression};
use falconer_wire::marks;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

/// Distance between the first seeds of two searches.
const SEEDS_APART: u64 = 100_000;

/// A mutant whose recorded seed is higher is searched for only from that seed. Other seeds would
/// take minutes to detect it.
const REPEATED_SEED_MAX: u64 = 30;

/// Returns the first seed of each search for a mutant.
fn first_seeds(name: &str, repeats: u64) -> impl Iterator<Item = u64> {
    let recorded = NOTICED_BY
        .iter()
        .find(|(known, _)| *known == name)
        .map_or(0, |(_, seed)| *seed);
    let searches = if recorded > REPEATED_SEED_MAX {
        1
    } else {
        repeats
    };
    (0..searches).map(move |round| {
        if round == 0 {
            recorded
        } else {
            round * SEEDS_APART
        }
    })
}

/// Returns the name and description of a mutant. Exits if there is none.
fn find(name: &str) -> &'static (&'static str, &'static str) {
    MUTANTS
        .iter()
        .find(|(known, _)| *known == name)
        .unwrap_or_else(|| fail(&format!("unknown mutant {name}")))
}

pub(crate) fn activate(name: Option<&str>) {
    marks::activate(name.map(|name| find(name).0));
}

/// A detection of a mutant.
struct MutantDetection {
    seed: u64,
    seeds: u64,
    printed: String,
}

/// Searches for every mutant and exits, with code 0 if all were detected every time. A mutant that
/// has saved plans must be detected by one of them.
pub(crate) fn hunt(args: &SimArgs, seconds: f64) -> ! {
    let mut survivors = Vec::new();
    let mut has_stale_plans = false;
    let selected = args
        .mutant
        .as_deref()
        .map_or(MUTANTS, |name| std::slice::from_ref(find(name)));
    for (name, what) in selected {
        let plans = match args.collect {
            None => saved_plans(name),
            Some(_) => Vec::new(),
        };
        if let Some(file) = plans.iter().find(|file| plan_detects(file, name)) {
            println!("{name} detected by the plan {file}: {what}");
            continue;
        }
        if !plans.is_empty() {
            let plans = plans.join(", ");
            println!("{name} is NOT DETECTED by {plans}; save a new plan with --collect");
            has_stale_plans = true;
        }
        let started = Instant::now();
        let caught: Vec<_> = first_seeds(name, args.repeats)
            .map(|first| hunt_one(args, seconds, name, first))
            .collect();
        let after = started.elapsed().as_secs_f64() / caught.len() as f64;
        let mut seeds: Vec<u64> = caught.iter().flatten().map(|caught| caught.seeds).collect();
        seeds.sort_unstable();
        match (seeds.len() == caught.len(), seeds.get(seeds.len() / 2)) {
            (true, Some(median)) => {
                println!(
                    "{name} detected after {median} seeds (at most {}), {after:.1} s: {what}",
                    seeds[seeds.len() - 1]
                )
            }
            _ => println!(
                "{name} SURVIVES {} of {} hunts, {after:.1} s: {what}",
                caught.len() - seeds.len(),
                caught.len()
            ),
        }
        if let Some(caught) = caught.iter().flatten().next() {
            println!("      seed {}: {}", caught.seed, caught.printed);
        }
        if seeds.len() < caught.len() {
            survivors.push(*name);
        }
    }
    let detected = selected.len() - survivors.len();
    println!(
        "{detected} of {} mutants detected; survivors: {survivors:?}",
        selected.len()
    );
    std::process::exit(i32::from(has_stale_plans || !survivors.is_empty()));
}

/// Returns the names of the regression plans that were saved for the mutant.
fn saved_plans(name: &str) -> Vec<String> {
    // Outside the repository there are no plans, and the search uses seeds alone.
    regressions::all(Path::new(regressions::DIRECTORY))
        .unwrap_or_default()
        .into_iter()
        .filter(|(_, saved)| saved.mutant.as_deref() == Some(name))
        .map(|(file, _)| file)
        .collect()
}

fn plan_detects(file: &str, name: &str) -> bool {
    let output = Command::new(std::env::current_exe().expect("the executable has a path"))
        .args(["--no-shrink", "--mutant", name, "--plan"])
        .arg(Path::new(regressions::DIRECTORY).join(file))
        .output()
        .expect("the simulator can be started");
    output.status.code() == Some(1)
}

fn hunt_one(args: &SimArgs, seconds: f64, name: &str, first: u64) -> Option<MutantDetection> {
    let mut command = Command::new(std::env::current_exe().expect("the executable has a path"));
    let minutes = (seconds / 60.0).to_string();
    command.args([
        "--seeds",
        "1000000",
        "--minutes",
        &minutes,
        "--mutant",
        name,
        "--seed",
        &first.to_string(),
    ]);
    command.args(["--threads", &args.threads.to_string()]);
    match &args.collect {
        None => command.arg("--no-shrink"),
        Some(directory) => command
            .arg("--keep")
            .arg(directory.join(format!("{name}.toml"))),
    };
    let output = command.output().expect("the simulator can be started");
    if output.status.code() != Some(1) {
        return None;
    }
    let text = String::from_utf8_lossy(&output.stderr);
    let mut lines = text.lines();
    let seed = lines
        .next()
        .and_then(|line| line.split(' ').nth(1))
        .and_then(|seed| seed.parse().ok())
        .unwrap_or(first);
    let printed = lines.nth(1).unwrap_or("").chars().take(110).collect();
    if let Some(directory) = &args.collect {
        passes_without(&directory.join(format!("{name}.toml")));
    }
    Some(MutantDetection {
        seed,
        seeds: seed - first + 1,
        printed,
    })
}

/// Exits if the plan fails without the mutant, which indicates a different bug.
fn passes_without(file: &Path) {
    if let Err(error) = Regression::read(file) {
        fail(&error);
    }
    let status = Command::new(std::env::current_exe().expect("it runs"))
        .arg("--no-shrink")
        .arg("--plan")
        .arg(file)
        .status();
    if !status.is_ok_and(|status| status.success()) {
        fail(&format!("{} fails without any known bug", file.display()));
    }
}
