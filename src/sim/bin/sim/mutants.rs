//! Mutation testing: for each known bug, reports whether and after how many seeds it is detected. A
//! saved plan must pass without the bug.

use super::{SimArgs, fail, trial};
use falconer_sim::mutants::MUTANTS;
use falconer_sim::regressions::{self, SavedPlan};
use falconer_wire::marks;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

/// Distance between the first seeds of two searches.
const SEEDS_APART: u64 = 100_000;

/// Returns the name and description of a mutant. Exits if there is none.
pub(crate) fn find(name: &str) -> &'static (&'static str, &'static str) {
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
/// has saved plans must be detected by each of them.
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
        let mut is_detected = false;
        for (file, saved) in &plans {
            if trial::violation(&saved.plan, Some(name)).is_some() {
                println!("{name} detected by the plan {file}: {what}");
                is_detected = true;
            } else {
                println!("{name} is NOT DETECTED by {file}; save a new plan with --refresh");
                has_stale_plans = true;
            }
        }
        if is_detected {
            continue;
        }
        // A bug has a plan because a search takes long.
        if !plans.is_empty() {
            survivors.push(*name);
            continue;
        }

        let started = Instant::now();
        let caught: Vec<_> = (0..args.repeats)
            .map(|round| hunt_one(args, seconds, name, round * SEEDS_APART))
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

/// Returns the plans that were saved for the mutant, with their file names.
fn saved_plans(name: &str) -> Vec<(String, SavedPlan)> {
    // Outside the repository there are no plans, and the search uses seeds alone.
    let directory = Path::new(regressions::DIRECTORY);
    if !directory.exists() {
        return Vec::new();
    }

    SavedPlan::read_all(directory)
        .unwrap_or_else(|error| fail(&error))
        .into_iter()
        .filter(|(_, saved)| saved.mutant.as_deref() == Some(name))
        .collect()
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
    let saved = SavedPlan::read(file).unwrap_or_else(|error| fail(&error));
    if trial::violation(&saved.plan, None).is_some() {
        fail(&format!("{} fails without any known bug", file.display()));
    }
}
