//! Replaces the saved plans that no longer detect their known bugs.
//!
//! A change to the server shifts the timing of a run, but the plan's faults still suit its bug. The
//! search therefore starts with the same plan under other seeds. The result is not shrunk, because a
//! plan with more faults is more likely to survive the next change.

use super::{SimArgs, fail, mutants, trial};
use falconer_sim::plan::RunPlan;
use falconer_sim::regressions::{DIRECTORY, SavedPlan};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

/// After this many variants of a stale plan, every other candidate is a new plan.
const VARIANTS_FIRST: u64 = 20;

/// Refreshes the plans of `--mutant` or of all known bugs, and exits. The code is 0 if every plan
/// then detects its bug.
pub(crate) fn refresh(args: &SimArgs, seconds: f64) -> ! {
    let searches = searches(args);
    let total = searches.len();
    let queue = Mutex::new(searches.into_iter());
    let next = || queue.lock().expect("no search panics").next();
    let failures = AtomicUsize::new(0);

    std::thread::scope(|scope| {
        for _ in 0..args.threads.max(1) {
            scope.spawn(|| {
                while let Some(search) = next() {
                    if let Err(error) = search.run(args, seconds) {
                        println!("{}: {error}", search.file);
                        failures.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
    });

    let failures = failures.into_inner();
    println!("{} of {total} plans detect their bugs", total - failures);
    std::process::exit(i32::from(failures > 0));
}

/// Returns a search for each selected plan, or for the first plan of `--mutant`.
fn searches(args: &SimArgs) -> Vec<PlanSearch> {
    let all = SavedPlan::read_all(Path::new(DIRECTORY)).unwrap_or_else(|error| fail(&error));
    let mut searches: Vec<_> = all
        .into_iter()
        .filter(|(_, saved)| args.mutant.is_none() || args.mutant == saved.mutant)
        .filter_map(|(file, saved)| {
            let (mutant, _) = mutants::find(&saved.mutant?);
            Some(PlanSearch {
                file,
                mutant,
                what: saved.what,
                saved: Some(saved.plan),
            })
        })
        .collect();

    if let Some(name) = &args.mutant
        && searches.is_empty()
    {
        let (mutant, what) = *mutants::find(name);
        searches.push(PlanSearch {
            file: file_name(mutant),
            mutant,
            what: what.to_owned(),
            saved: None,
        });
    }
    searches
}

/// Turns `VotesTwice` into `votes-twice.toml`.
fn file_name(mutant: &str) -> String {
    let mut name = String::new();
    for letter in mutant.chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name + ".toml"
}

/// The search for the plan of one file.
struct PlanSearch {
    file: String,
    mutant: &'static str,
    what: String,
    saved: Option<RunPlan>,
}

impl PlanSearch {
    fn run(&self, args: &SimArgs, seconds: f64) -> Result<(), String> {
        let mutant = self.mutant;
        let path = Path::new(DIRECTORY).join(&self.file);
        match &self.saved {
            Some(plan) if trial::violation(plan, Some(mutant)).is_some() => return Ok(()),
            None if path.exists() => {
                return Err("the file has the plan of another bug; rename it".to_owned());
            }
            _ => {}
        }

        let started = Instant::now();
        let (runs, violation, plan) = (1..)
            .zip(self.candidates(args))
            .take_while(|_| started.elapsed().as_secs_f64() < seconds)
            .find_map(|(runs, plan)| Some((runs, trial::violation(&plan, Some(mutant))?, plan)))
            .ok_or_else(|| {
                format!(
                    "{mutant} is NOT DETECTED in {seconds} s; try a longer time or another --seed"
                )
            })?;

        // A plan that also fails without the mutant has found a real bug.
        if let Some(what) = trial::violation(&plan, None) {
            let error = format!("{} FAILS without a known bug: {what}", args.keep.display());
            let failing = SavedPlan {
                what,
                mutant: None,
                plan,
            };
            failing
                .write(&args.keep)
                .map_err(|error| error.to_string())?;
            return Err(error);
        }

        let saved = SavedPlan {
            what: self.what.clone(),
            mutant: Some(mutant.to_owned()),
            plan,
        };
        saved.write(&path).map_err(|error| error.to_string())?;
        println!("{}: saved after {runs} runs: {violation:.110}", self.file);
        Ok(())
    }

    /// Returns variants of the saved plan, and new plans with its scenario or that of `--story`.
    fn candidates(&self, args: &SimArgs) -> impl Iterator<Item = RunPlan> {
        let story = args
            .story
            .or(self.saved.as_ref().and_then(|plan| plan.story));
        let mut new_plans = (args.seed..)
            .map(RunPlan::of_seed)
            .filter(move |plan| story.is_none() || plan.story == story);
        let mut seeds = args.seed..;

        (0..).map_while(move |run| match &self.saved {
            Some(plan) if run < VARIANTS_FIRST || run % 2 == 0 => Some(RunPlan {
                seed: seeds.next()?,
                ..plan.clone()
            }),
            _ => new_plans.next(),
        })
    }
}
