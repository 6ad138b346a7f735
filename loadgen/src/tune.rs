//! `tune`: searches for the server settings that sustain the highest rate under a latency goal.
//!
//! The search tries the shipped profiles, then changes one setting at a time, and keeps each change
//! that helps. It is biased towards lucky runs, so it only nominates a candidate. New rounds, which
//! alternate between the candidate and the default, decide whether the gain exceeds the noise.

use crate::args::TuneArgs;
use crate::arrivals::{RateStep, Schedule};
use crate::knee;
use crate::knob::{Knob, Settings, shipped_profiles};
use crate::local::{LocalBench, bench_load, profile_text};
use crate::output::{print, print_line};
use crate::pace::search_rate_min;
use crate::plan::PlanError;
use crate::progress::ProgressDisplay;
use crate::report::si;
use crate::significance::Ratio;
use falconer_host::table::markdown_table;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

/// The search keeps a change only if it raises the rate by this factor.
const GAIN_MIN: f64 = 1.05;
/// A run with fewer operations says nothing about a rate.
const RUN_OPS_MIN: f64 = 20.0;
/// The relative resolution of [`knee::find_max`].
const RESOLUTION: f64 = 1.0 / 16.0;
/// The usual number of runs in one rating.
const RUNS_PER_RATING: u32 = 12;
/// `tune` gives up when more than half of at least this many runs are inconclusive, and have driven
/// the rate far down.
const INCONCLUSIVE_SAMPLE_MIN: u32 = 24;
const OUT_OF_TIME: &str = "not tested within --budget";

fn label(settings: &Settings) -> String {
    let mut rest = settings.clone();
    let mut parts = Vec::new();
    for (name, profile) in shipped_profiles() {
        if is_included(&profile, &rest) {
            parts.push(format!("the {name} profile"));
            rest.retain(|key, _| !profile.contains_key(key));
        }
    }
    parts.extend(rest.iter().map(|(key, value)| format!("{key} = {value}")));
    if parts.is_empty() {
        "default".into()
    } else {
        parts.join(", ")
    }
}

fn is_included(change: &Settings, settings: &Settings) -> bool {
    change
        .iter()
        .all(|(key, value)| settings.get(key) == Some(value))
}

/// Returns the changes to try, in order. Without `knobs`, these are the built-in ones for `cpus`.
fn changes(knobs: &[Knob], cpus: usize) -> Vec<Settings> {
    let mut changes = Vec::new();
    let mut knobs = knobs.to_vec();
    if knobs.is_empty() {
        changes.extend(shipped_profiles().into_iter().map(|(_, profile)| profile));
        knobs = Knob::defaults(cpus);
    }
    for Knob { key, values } in knobs {
        for value in values {
            changes.push(Settings::from([(key.clone(), value)]));
        }
    }
    changes
}

/// The result of a search and its confirmation.
struct Tuning {
    /// One table row per tested candidate: its settings, its rate and the decision.
    trials: Vec<Vec<String>>,
    candidate: Settings,
    /// The rates of the default and of the candidate in each round of the confirmation.
    rounds: Vec<(f64, f64)>,
}

impl Tuning {
    /// `measure` returns the highest rate that settings sustain in a round, or 0 if that is far
    /// below the default's. `has_time` gets the number of ratings so far, and tells whether a
    /// number of further ones fits the budget.
    fn run(
        changes: &[Settings],
        rounds: u32,
        has_time: impl Fn(u32, u32) -> bool,
        mut measure: impl FnMut(&Settings, u32) -> Result<f64, PlanError>,
    ) -> Result<Tuning, PlanError> {
        let default = Settings::new();
        let mut candidate = Settings::new();
        let mut ratings = 1;
        let mut best = measure(&default, 0)?;
        let mut trials = vec![vec![label(&default), si(best), String::new()]];
        for change in changes {
            if is_included(change, &candidate) {
                continue;
            }
            let mut settings = candidate.clone();
            settings.extend(change.clone());
            // A candidate is of no use without its confirmation.
            if !has_time(ratings, 1 + 2 * rounds) {
                trials.push(vec![label(&settings), "-".into(), OUT_OF_TIME.into()]);
                continue;
            }
            ratings += 1;
            trials.push(match measure(&settings, 0) {
                Ok(rate) if rate >= best * GAIN_MIN => {
                    best = rate;
                    candidate = settings;
                    vec![label(&candidate), si(rate), "kept".into()]
                }
                Ok(0.0) => vec![label(&settings), "-".into(), "far below the default".into()],
                Ok(rate) => vec![label(&settings), si(rate), String::new()],
                Err(error @ PlanError::ServerStart(_)) => {
                    vec![label(&settings), "-".into(), error.to_string()]
                }
                Err(error) => return Err(error),
            });
        }
        let mut pairs = Vec::new();
        for round in (1..=rounds).filter(|_| !candidate.is_empty()) {
            let sides = if round.is_multiple_of(2) {
                [&default, &candidate]
            } else {
                [&candidate, &default]
            };
            let first = measure(sides[0], round)?;
            let second = measure(sides[1], round)?;
            pairs.push(if round.is_multiple_of(2) {
                (first, second)
            } else {
                (second, first)
            });
        }
        Ok(Tuning {
            trials,
            candidate,
            rounds: pairs,
        })
    }

    fn ratio(&self) -> Option<Ratio> {
        // `Ratio` ignores zeros, but a round without any sustained rate must count against its
        // side.
        Ratio::of(
            &self
                .rounds
                .iter()
                .map(|(default, candidate)| (default.max(1.0), candidate.max(1.0)))
                .collect::<Vec<_>>(),
            1,
        )
    }

    fn winner(&self) -> Option<&Settings> {
        self.ratio()
            .is_some_and(|ratio| ratio.is_significant() && ratio.middle > 1.0)
            .then_some(&self.candidate)
    }

    fn verdict(&self) -> String {
        if self.trials[1..].iter().all(|trial| trial[2] == OUT_OF_TIME) {
            return "No candidate was tested: raise --budget, or lower --rounds or -d.".into();
        }
        let Some(Ratio { middle, low, high }) = self.ratio() else {
            return "Nothing beats the default beyond noise.".into();
        };
        let gain =
            format!("{middle:.2} times the default's rate (95% interval {low:.2} to {high:.2})");
        match self.winner() {
            Some(settings) => format!("Best: {}. It sustains {gain}.", label(settings)),
            None => format!(
                "Nothing beats the default beyond noise. The best candidate, {}, sustains {gain}.",
                label(&self.candidate)
            ),
        }
    }

    fn tables(&self) -> String {
        let header = |cells: [&str; 3]| vec![cells.map(String::from).to_vec()];
        let mut text =
            markdown_table(&[header(["search", "ops/s", ""]), self.trials.clone()].concat());
        if !self.rounds.is_empty() {
            let rounds = self.rounds.iter().zip(1..).map(|((default, best), round)| {
                vec![format!("round {round}"), si(*default), si(*best)]
            });
            text += "\n";
            text += &markdown_table(
                &[
                    header(["confirmation", "default, ops/s", "candidate, ops/s"]),
                    rounds.collect(),
                ]
                .concat(),
            );
        }
        text
    }
}

fn generator_is_bottleneck(invalid_runs: u32, runs: u32) -> PlanError {
    PlanError::Refused(format!(
        "the generator was the bottleneck in {invalid_runs} of {runs} runs; raise -t or use an idle machine"
    ))
}

/// Runs the command: prints the report and writes the profile.
pub(crate) fn tune(options: &TuneArgs, interrupted: &AtomicBool) -> Result<(), PlanError> {
    let (load, mut workloads) = bench_load(
        "tune",
        &options.local,
        &options.load,
        std::slice::from_ref(&options.workload),
    )?;
    let load = &load;
    let workload = workloads.remove(0);
    if options.output.is_dir()
        || options
            .output
            .parent()
            .is_some_and(|dir| !dir.as_os_str().is_empty() && !dir.is_dir())
    {
        return Err(PlanError::Refused(format!(
            "--output {}: expected a file in an existing directory",
            options.output.display()
        )));
    }
    let bench = LocalBench::new(&options.local, load.threads, interrupted);
    let mut live = ProgressDisplay::new(true);
    options
        .knobs
        .iter()
        .try_for_each(|knob| bench.check_key(&knob.key, &knob.values[0]))?;
    let changes = changes(&options.knobs, bench.cpus);
    let started = Instant::now();
    let candidates = changes.len() as u32;
    let saturated = bench.run(&bench.start(&Settings::new())?, &workload, load, None)?;
    if saturated.ops == 0 {
        return Err(PlanError::Refused(format!(
            "the workload {} completed no operations, so there is no rate to tune",
            workload.0
        )));
    }
    let searches = 1 + candidates + 2 * options.rounds;
    let expected = (started.elapsed() * RUNS_PER_RATING * searches)
        .min(options.budget.unwrap_or(std::time::Duration::MAX));
    live.announce(&format!(
        "rating the default and up to {candidates} candidates, then confirming the best in {} rounds: about {} min",
        options.rounds,
        expected.as_secs().div_ceil(60)
    ));
    let has_time = |done: u32, more: u32| {
        options
            .budget
            .is_none_or(|budget| started.elapsed() / done * (done + more) <= budget)
    };
    let rate_min = match &workload.1.trace {
        Some(trace) => search_rate_min(
            trace,
            load.total_copies(),
            saturated.ops_per_s,
            options.local.target.limit,
        ),
        None => RUN_OPS_MIN / load.duration().as_secs_f64(),
    };
    let mut runs = 0;
    let mut invalid_runs = 0;
    // The first rating, which is the default's. Later searches start near it, and give up far below
    // it.
    let mut reference: Option<f64> = None;
    let mut measure = |settings: &Settings, round: u32| {
        let server = bench.start(settings)?;
        let at_rate = |rate: f64| {
            if rate < reference.map_or(rate_min, |reference| reference / 4.0) {
                return Err(PlanError::NoRate {
                    rate,
                    why: String::new(),
                });
            }
            let schedule = Schedule {
                steps: vec![RateStep { rate, length: None }],
                arrivals: load.arrivals,
            };
            let report = bench.run(&server, &workload, load, Some(schedule))?;
            runs += 1;
            invalid_runs += u32::from(knee::is_inconclusive(rate, &options.goal, &report));
            // Near the closed loop's rate, inconclusive runs are normal.
            let is_hopeless = runs >= INCONCLUSIVE_SAMPLE_MIN
                && invalid_runs * 2 > runs
                && rate < saturated.ops_per_s / 4.0;
            if is_hopeless {
                Err(generator_is_bottleneck(invalid_runs, runs))
            } else {
                Ok(report)
            }
        };
        // Each round tests different rates. Otherwise a negligible difference could cross the same
        // step every time.
        let offset = 1.0 + RESOLUTION * f64::from(round) / f64::from(options.rounds);
        let rate = match knee::find_max(
            knee::FIRST_SHARE * reference.unwrap_or(saturated.ops_per_s) * offset,
            &options.goal,
            at_rate,
        ) {
            Err(PlanError::NoRate { .. }) if reference.is_some() => 0.0,
            Err(PlanError::NoRate { .. }) if invalid_runs * 2 > runs => {
                return Err(generator_is_bottleneck(invalid_runs, runs));
            }
            Err(PlanError::NoRate { .. }) => {
                return Err(PlanError::Refused(format!(
                    "the default settings meet {} at no rate; relax --goal",
                    options.goal
                )));
            }
            // The completed rate also varies with the random arrivals.
            found => found.map(|report| report.offered_per_s.unwrap_or(report.ops_per_s))?,
        };
        reference.get_or_insert(rate);
        Ok(rate)
    };
    let tuning = live.with_bar("searches", searches.into(), |live| {
        Tuning::run(&changes, options.rounds, has_time, |settings, round| {
            let rate = measure(settings, round).inspect(|rate| {
                live.announce(&format!("{}: {} ops/s", label(settings), si(*rate)))
            });
            live.advance(1);
            rate
        })
    })?;

    let goal = format!(
        "Goal: the highest rate of the workload {} with {}.",
        workload.0, options.goal
    );
    let verdict = tuning.verdict();
    let machine = bench.describe(&saturated);
    print(format_args!(
        "{verdict}\n\n{goal}\n{machine}\n\n{}",
        tuning.tables()
    ));
    if let Some(trace) = &workload.1.trace {
        print_line(format_args!("\nThe trace has {}.", trace.header));
    }
    if invalid_runs > 0 {
        print_line(format_args!(
            "\nThe generator was the bottleneck in {invalid_runs} of {runs} runs, which can hide a \
             gain. Raise -t or use an idle machine."
        ));
    }
    let settings = tuning.winner().map_or(String::new(), profile_text);
    let file = options.output.display();
    std::fs::write(
        &options.output,
        format!("# Written by falconer-loadgen tune. {goal}\n# {machine}\n# {verdict}\n{settings}"),
    )
    .map_err(|error| PlanError::Refused(format!("cannot write {file}: {error}")))?;
    match tuning.winner() {
        Some(_) => print_line(format_args!(
            "\nWrote {file}. Use it with `falconer serve --profile {file}`."
        )),
        None => print_line(format_args!("\nWrote {file}, which changes no setting.")),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::XorShiftRng;

    fn knobs() -> Vec<Settings> {
        let texts = [
            "threads.shards=2,4,8",
            "threads.pinning=none",
            "threads.runtime=epoll",
        ];
        changes(&texts.map(|text| Knob::parse(text).unwrap()), 8)
    }

    #[test]
    fn a_profile_is_found_although_none_of_its_settings_helps_alone() {
        let mut rated = Vec::new();
        let measure = |settings: &Settings, _| {
            rated.push(label(settings));
            let has_both = settings.contains_key("tuning.commit_window_us")
                && settings.contains_key("tuning.wake_window_us");
            Ok(if has_both { 1300.0 } else { 1000.0 })
        };
        let tuning = Tuning::run(&changes(&[], 8), 5, |_, _| true, measure).unwrap();
        assert_eq!(label(tuning.winner().unwrap()), "the throughput profile");
        assert_eq!(rated[..2], ["default", "the throughput profile"]);
    }

    #[test]
    fn a_real_gain_is_found_and_confirmed() {
        let mut rng = XorShiftRng::new(1);
        let tuning = Tuning::run(
            &knobs(),
            5,
            |_, _| true,
            |settings, _| {
                if settings.contains_key("threads.runtime") {
                    return Err(PlanError::ServerStart("unavailable".into()));
                }
                let shards = if settings.get("threads.shards") == Some(&4.into()) {
                    1.5
                } else {
                    1.0
                };
                let pinning = if settings.contains_key("threads.pinning") {
                    0.8
                } else {
                    1.0
                };
                Ok(1000.0 * shards * pinning * (1.0 + 0.03 * rng.unit()))
            },
        );
        let tuning = tuning.unwrap();
        assert_eq!(label(tuning.winner().unwrap()), "threads.shards = 4");
        assert!(tuning.tables().contains("unavailable"));
    }

    #[test]
    fn noise_is_rarely_reported_as_a_gain() {
        let mut rng = XorShiftRng::new(1);
        let mut tune = |_| {
            Tuning::run(
                &knobs(),
                5,
                |_, _| true,
                |_, _| Ok(1000.0 + 400.0 * rng.unit()),
            )
            .unwrap()
        };
        let tunings: Vec<Tuning> = (0..400).map(&mut tune).collect();
        assert!(
            tunings
                .iter()
                .filter(|tuning| !tuning.candidate.is_empty())
                .count()
                > 200
        );
        assert!(
            tunings
                .iter()
                .filter(|tuning| tuning.verdict().starts_with("Nothing beats the default"))
                .count()
                >= 380
        );
    }

    #[test]
    fn the_budget_limits_the_search_and_leaves_time_to_confirm() {
        for (ratings_max, expected_ratings, verdict) in [
            (13, 13, "Best: threads.shards = 2."),
            (11, 1, "No candidate was tested"),
        ] {
            let mut ratings = 0;
            let measure = |settings: &Settings, _| {
                ratings += 1;
                Ok(if settings.is_empty() { 1000.0 } else { 2000.0 })
            };
            let tuning = Tuning::run(
                &knobs(),
                5,
                |done, more| done + more <= ratings_max,
                measure,
            )
            .unwrap();
            assert!(
                ratings == expected_ratings
                    && tuning.verdict().starts_with(verdict)
                    && tuning.tables().contains(OUT_OF_TIME)
            );
        }
    }

    #[test]
    fn an_incorrect_response_ends_the_search() {
        let measure = |settings: &Settings, _| {
            if settings.is_empty() {
                Ok(1.0)
            } else {
                Err(PlanError::Incorrect("stale".into()))
            }
        };
        assert!(matches!(
            Tuning::run(&knobs(), 5, |_, _| true, measure),
            Err(PlanError::Incorrect(_))
        ));
    }
}
