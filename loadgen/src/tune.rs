//! `tune`: searches for the server settings that sustain the highest rate under a latency goal.
//!
//! The search tries the shipped profiles, then changes one setting at a time, and keeps each change
//! that helps. A candidate gets a full rating only if it sustains a rate just above the best so far.
//! The search is biased towards lucky runs, so it only nominates a candidate. New rounds, which
//! alternate between the candidate and the baseline, decide whether the gain exceeds the noise. The
//! baseline is the default or the user's profile, and a candidate holds only its changes to that.

use crate::args::TuneArgs;
use crate::arrivals::Schedule;
use crate::knee;
use crate::knob::{Knob, Settings};
use crate::local::{LocalBench, bench_load, profile_text};
use crate::output::{check_file, print, print_line};
use crate::pace::search_rate_min;
use crate::plan::PlanError;
use crate::profile::Profile;
use crate::progress::ProgressDisplay;
use crate::report::{DoubtCounts, Limit, qualified, si};
use crate::significance::Ratio;
use falconer_host::table::markdown_table;
use std::cell::OnceCell;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

/// The search keeps a change only if it raises the rate by this factor.
const GAIN_MIN: f64 = 1.05;
/// A run with fewer operations says nothing about a rate.
const RUN_OPS_MIN: f64 = 20.0;
/// The relative resolution of [`knee::find_max`].
const RESOLUTION: f64 = 1.0 / 16.0;
/// The usual number of runs in one rating.
const RUNS_PER_RATING: u32 = 10;
/// The usual number of runs that reject a candidate.
const RUNS_PER_REJECTION: u32 = 2;
/// `tune` gives up when more than half of at least this many runs are inconclusive, and have driven
/// the rate far down.
const INCONCLUSIVE_SAMPLE_MIN: u32 = 24;
const OUT_OF_TIME: &str = "not tested within --budget";

fn label(settings: &Settings) -> String {
    let mut rest = settings.clone();
    let mut parts = Vec::new();
    for Profile {
        name,
        settings: profile,
    } in Profile::promising()
    {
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
        changes.extend(
            Profile::promising()
                .into_iter()
                .map(|profile| profile.settings),
        );
        knobs = Knob::defaults(cpus);
    }
    for Knob { key, values } in knobs {
        for value in values {
            changes.push(Settings::from([(key.clone(), value)]));
        }
    }
    changes
}

/// The purpose of a rating.
#[derive(Clone, Copy)]
enum Rating {
    /// A candidate of the search, which is of use only if it sustains this rate.
    Above(f64),
    /// A round of the confirmation, or 0 for the baseline's first rating.
    Round(u32),
}

/// The result of a search and its confirmation.
#[derive(Default)]
struct Tuning {
    /// The name of the user's profile, if the search starts from one.
    profile: Option<String>,
    /// The numbers of candidates that were rated, and that the budget had no time for.
    tested: usize,
    untested: usize,
    /// One table row per tested candidate: its settings, its rate and the decision.
    trials: Vec<Vec<String>>,
    candidate: Settings,
    /// The rates of the baseline and of the candidate in each round of the confirmation.
    rounds: Vec<(f64, f64)>,
    is_interrupted: bool,
}

impl Tuning {
    /// `measure` returns the highest rate that settings sustain, or 0 if that is too low to be of
    /// use. `has_time` tells whether a number of further ratings fits the budget. After an
    /// interrupt, the result has the ratings so far.
    fn run(
        profile: Option<&str>,
        changes: &[Settings],
        rounds: u32,
        has_time: impl Fn(u32) -> bool,
        mut measure: impl FnMut(&Settings, Rating) -> Result<f64, PlanError>,
    ) -> Result<Tuning, PlanError> {
        let mut tuning = Tuning {
            profile: profile.map(Into::into),
            ..Tuning::default()
        };
        // A candidate is of no use without its confirmation.
        let outcome = tuning
            .search(changes, || has_time(1 + 2 * rounds), &mut measure)
            .and_then(|()| tuning.confirm(rounds, &mut measure));
        match outcome {
            Err(PlanError::Interrupted) => tuning.is_interrupted = true,
            outcome => outcome?,
        }
        Ok(tuning)
    }

    fn search(
        &mut self,
        changes: &[Settings],
        has_time: impl Fn() -> bool,
        measure: &mut impl FnMut(&Settings, Rating) -> Result<f64, PlanError>,
    ) -> Result<(), PlanError> {
        let default = Settings::new();
        let mut best = measure(&default, Rating::Round(0))?;
        self.trials
            .push(vec![self.column().into(), si(best), String::new()]);

        for change in changes {
            if is_included(change, &self.candidate) {
                continue;
            }
            let mut settings = self.candidate.clone();
            settings.extend(change.clone());
            let name = label(&settings);
            if !has_time() {
                self.trials.push(vec![name, "-".into(), OUT_OF_TIME.into()]);
                self.untested += 1;
                continue;
            }

            let needed = best * GAIN_MIN;
            let rated = measure(&settings, Rating::Above(needed));
            self.tested += usize::from(rated.is_ok());
            self.trials.push(match rated {
                Ok(rate) if rate >= needed => {
                    best = rate;
                    self.candidate = settings;
                    vec![name, si(rate), "kept".into()]
                }
                Ok(0.0) => vec![name, format!("below {}", si(needed)), String::new()],
                Ok(rate) => vec![name, si(rate), String::new()],
                Err(error @ PlanError::ServerStart(_)) => {
                    vec![name, "-".into(), error.to_string()]
                }
                Err(error) => return Err(error),
            });
        }
        Ok(())
    }

    fn confirm(
        &mut self,
        rounds: u32,
        measure: &mut impl FnMut(&Settings, Rating) -> Result<f64, PlanError>,
    ) -> Result<(), PlanError> {
        let default = Settings::new();
        for round in (1..=rounds).filter(|_| !self.candidate.is_empty()) {
            let mut rate = |settings| measure(settings, Rating::Round(round));
            self.rounds.push(if round.is_multiple_of(2) {
                (rate(&default)?, rate(&self.candidate)?)
            } else {
                let first = rate(&self.candidate)?;
                (rate(&default)?, first)
            });
        }
        Ok(())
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

    /// Names the baseline in a table.
    fn column(&self) -> &str {
        self.profile.as_deref().unwrap_or("default")
    }

    /// Names the baseline in a sentence.
    fn baseline(&self) -> &str {
        self.profile.as_deref().unwrap_or("the default")
    }

    fn verdict(&self) -> String {
        let baseline = self.baseline();
        // Whoever stops when the rounds look good would turn noise into a gain.
        if self.is_interrupted && !self.candidate.is_empty() {
            let name = label(&self.candidate);
            return format!("Interrupted. The best candidate so far, {name}, is not confirmed.");
        }
        if self.is_interrupted {
            return format!("Interrupted. No candidate has beaten {baseline} so far.");
        }
        if self.tested == 0 {
            return "No candidate was tested.".into();
        }
        if self.untested == 0 {
            return self.conclusion();
        }
        format!(
            "{} Only {} of {} candidates were tested within --budget.",
            self.conclusion(),
            self.tested,
            self.tested + self.untested
        )
    }

    fn conclusion(&self) -> String {
        let baseline = self.baseline();
        let Some(Ratio { middle, low, high }) = self.ratio() else {
            return format!("Nothing beats {baseline} beyond noise.");
        };
        let gain = format!(
            "{middle:.2} times the rate of {baseline} (95% interval {low:.2} to {high:.2})"
        );
        match self.winner() {
            Some(settings) => format!("Best: {}. It sustains {gain}.", label(settings)),
            None => format!(
                "Nothing beats {baseline} beyond noise. The best candidate, {}, sustains {gain}.",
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
                    header([
                        "confirmation",
                        &format!("{}, ops/s", self.column()),
                        "candidate, ops/s",
                    ]),
                    rounds.collect(),
                ]
                .concat(),
            );
        }
        text
    }
}

/// Says what spoiled `invalid_runs`, of which `starved_runs` lacked a core because of other work.
fn inconclusive(invalid_runs: u32, starved_runs: u32, runs: u32) -> String {
    let (cause, advice) = if starved_runs * 2 > invalid_runs {
        (Limit::OtherWork.name(), "use an idle machine")
    } else {
        ("the generator", "raise -t or use an idle machine")
    };
    format!("{cause} was the bottleneck in {invalid_runs} of {runs} runs; {advice}")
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
    check_file("--output", &options.output).map_err(PlanError::Refused)?;
    let bench = LocalBench::new(&options.local, load.threads, interrupted);
    let mut live = ProgressDisplay::new(true);
    options
        .knobs
        .iter()
        .try_for_each(|knob| bench.check_key(&knob.key, &knob.values[0]))?;
    let profile = options.profile.as_ref();
    profile.map_or(Ok(()), |profile| bench.check_profile(profile))?;
    let profile_name = profile.map(|profile| &*profile.name);
    let baseline = profile.map_or_else(Settings::new, |profile| profile.settings.clone());
    let on_baseline = |change: &Settings| {
        let mut settings = baseline.clone();
        settings.extend(change.clone());
        settings
    };
    let mut changes = changes(&options.knobs, bench.cpus);
    changes.retain(|change| !is_included(change, &baseline));
    let started = Instant::now();
    let candidates = changes.len() as u32;
    let saturated = bench.run(&bench.start(&baseline)?, &workload, load, None)?;
    if saturated.ops == 0 {
        return Err(PlanError::Refused(format!(
            "the workload {} completed no operations, so there is no rate to tune",
            workload.0
        )));
    }
    let run_time = started.elapsed();
    let minutes = |runs: u32| {
        let time = (run_time * runs).min(load.budget.unwrap_or(Duration::MAX));
        time.as_secs().div_ceil(60)
    };
    let search_runs = 2 * RUNS_PER_RATING + candidates * RUNS_PER_REJECTION;
    live.announce(&format!(
        "testing {candidates} candidates: about {} min, or {} min if one has to be confirmed; \
         Ctrl-C prints the results so far",
        minutes(search_runs),
        minutes(search_runs + 2 * options.rounds * RUNS_PER_RATING)
    ));
    // Most candidates are rejected early, so only the default shows how long a rating takes.
    let rating_time = OnceCell::new();
    let has_time = |more: u32| {
        let rating_time = *rating_time.get_or_init(|| started.elapsed());
        load.budget
            .is_none_or(|budget| started.elapsed() + rating_time * more <= budget)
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
    let mut starved_runs = 0;
    let mut doubts = DoubtCounts::default();
    // The first rating, which is the baseline's. Later searches start near it, and give up far
    // below it.
    let mut reference: Option<f64> = None;
    let mut measure = |settings: &Settings, rating: Rating| {
        let server = bench.start(&on_baseline(settings))?;
        let mut last_doubt = None;
        let mut at_rate = |rate: f64| {
            if rate < reference.map_or(rate_min, |reference| reference / 4.0) {
                return Err(PlanError::NoRate {
                    rate,
                    why: String::new(),
                });
            }
            let schedule = Schedule::steady(rate, load.arrivals);
            let report = bench.run(&server, &workload, load, Some(schedule))?;
            runs += 1;
            last_doubt = report.doubt();
            if knee::is_inconclusive(rate, &options.goal, &report) {
                invalid_runs += 1;
                let limit = report.limited_by().map(|limit| limit.kind);
                starved_runs += u32::from(limit == Some(Limit::OtherWork));
            }
            // Near the closed loop's rate, inconclusive runs are normal.
            let is_hopeless = runs >= INCONCLUSIVE_SAMPLE_MIN
                && invalid_runs * 2 > runs
                && rate < saturated.ops_per_s / 4.0;
            if is_hopeless {
                Err(PlanError::Refused(inconclusive(
                    invalid_runs,
                    starved_runs,
                    runs,
                )))
            } else {
                Ok(report)
            }
        };
        let round = match rating {
            Rating::Above(needed) if !knee::sustains(needed, &options.goal, &mut at_rate)? => {
                doubts.add(last_doubt);
                return Ok(0.0);
            }
            Rating::Above(_) => 0,
            Rating::Round(round) => round,
        };
        // Each round tests different rates. Otherwise a negligible difference could cross the same
        // step every time.
        let offset = 1.0 + RESOLUTION * f64::from(round) / f64::from(options.rounds);
        let rate = match knee::find_max(
            knee::FIRST_SHARE * reference.unwrap_or(saturated.ops_per_s) * offset,
            &options.goal,
            at_rate,
        ) {
            Err(PlanError::NoRate { .. }) if reference.is_some() => {
                doubts.add(last_doubt);
                0.0
            }
            Err(PlanError::NoRate { .. }) if invalid_runs * 2 > runs => {
                return Err(PlanError::Refused(inconclusive(
                    invalid_runs,
                    starved_runs,
                    runs,
                )));
            }
            Err(PlanError::NoRate { .. }) => {
                return Err(PlanError::Refused(format!(
                    "{} meets {} at no rate; relax --goal",
                    profile_name.unwrap_or("the default"),
                    options.goal
                )));
            }
            found => {
                let report = found?;
                doubts.add(report.doubt());
                // The completed rate also varies with the random arrivals.
                report.offered_per_s.unwrap_or(report.ops_per_s)
            }
        };
        reference.get_or_insert(rate);
        Ok(rate)
    };
    let ratings = 1 + candidates + 2 * options.rounds;
    let tuning = live.with_bar("ratings", ratings.into(), |live| {
        Tuning::run(
            profile_name,
            &changes,
            options.rounds,
            has_time,
            |settings, rating| {
                let rate = measure(settings, rating).inspect(|rate| {
                    let result = match rate {
                        0.0 => "no gain".into(),
                        rate => format!("{} ops/s", si(*rate)),
                    };
                    let unchanged = profile_name.filter(|_| settings.is_empty());
                    let name = unchanged.map_or_else(|| label(settings), Into::into);
                    live.announce(&format!("{name}: {result}"))
                });
                live.advance(1);
                rate
            },
        )
    })?;

    let goal = format!(
        "Goal: the highest rate of the workload {} with {}.",
        workload.0, options.goal
    );
    let verdict = qualified(tuning.verdict(), doubts.text("ratings"));
    let machine = bench.describe(&saturated.header);
    let limit = saturated.limited_by().map_or(String::new(), |limit| {
        let rate = si(saturated.ops_per_s);
        let baseline = tuning.baseline();
        format!("Without the goal, {baseline} reached {rate} ops/s, limited by {limit}.\n")
    });
    print(format_args!(
        "{verdict}\n\n{goal}\n{limit}{machine}\n\n{}",
        tuning.tables()
    ));
    if let Some(trace) = &workload.1.trace {
        print_line(format_args!("\nThe trace has {}.", trace.header));
    }
    // An unfinished search must not replace the profile of a finished one.
    if tuning.is_interrupted {
        print_line("\nNo profile was written.");
        return Err(PlanError::Interrupted);
    }
    if tuning.tested == 0 {
        let advice = match rating_time.get().filter(|_| tuning.untested > 0) {
            Some(rating_time) => format!(
                "one candidate and its confirmation need a --budget of about {} s, or lower \
                 --rounds or -d",
                (*rating_time * (2 + 2 * options.rounds)).as_secs() + 1
            ),
            None => "give --try values that the server accepts and does not have yet".into(),
        };
        return Err(PlanError::Refused(format!(
            "no candidate was tested, so no profile was written; {advice}"
        )));
    }
    let settings = profile_text(&on_baseline(tuning.winner().unwrap_or(&Settings::new())));
    let file = options.output.display();
    std::fs::write(
        &options.output,
        format!("# Written by falconer-loadgen tune. {goal}\n# {machine}\n# {verdict}\n{settings}"),
    )
    .map_err(|error| PlanError::Refused(format!("cannot write {file}: {error}")))?;
    match tuning.winner() {
        Some(_) => print_line(format_args!(
            "\nWrote {file}. Use it with `falconer serve --profile {}`.",
            falconer_wire::shell::quote(&file)
        )),
        None => print_line(format_args!(
            "\nWrote {file}, which has the settings of {}.",
            tuning.baseline()
        )),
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
            let has_both = settings.contains_key("tuning.huge_pages")
                && settings.contains_key("tuning.snapshot_spacing");
            Ok(if has_both { 1300.0 } else { 1000.0 })
        };
        let tuning = Tuning::run(None, &changes(&[], 8), 5, |_| true, measure).unwrap();
        assert_eq!(label(tuning.winner().unwrap()), "the throughput profile");
        assert_eq!(rated[..2], ["default", "the throughput profile"]);
    }

    #[test]
    fn a_real_gain_is_found_and_confirmed() {
        let mut rng = XorShiftRng::new(1);
        let tuning = Tuning::run(
            None,
            &knobs(),
            5,
            |_| true,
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
                None,
                &knobs(),
                5,
                |_| true,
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
            let ratings = std::cell::Cell::new(0);
            let measure = |settings: &Settings, _| {
                ratings.set(ratings.get() + 1);
                Ok(if settings.is_empty() { 1000.0 } else { 2000.0 })
            };
            let tuning = Tuning::run(
                None,
                &knobs(),
                5,
                |more| ratings.get() + more <= ratings_max,
                measure,
            )
            .unwrap();
            assert!(
                ratings.get() == expected_ratings
                    && tuning.verdict().starts_with(verdict)
                    && tuning.tables().contains(OUT_OF_TIME)
            );
        }
    }

    #[test]
    fn the_search_tries_the_log_without_a_commit_window() {
        let off = Settings::from([("tuning.commit_window_us".into(), 0.into())]);
        assert!(changes(&[], 2).contains(&off));
    }

    #[test]
    fn an_interrupt_keeps_the_ratings_and_confirms_nothing() {
        for (ratings, verdict) in [
            (0, "Interrupted. No candidate"),
            (
                2,
                "Interrupted. The best candidate so far, threads.shards = 2,",
            ),
            (
                14,
                "Interrupted. The best candidate so far, threads.shards = 2,",
            ),
        ] {
            let mut left = (0..ratings).map(Ok).chain([Err(PlanError::Interrupted)]);
            let measure = |settings: &Settings, _| {
                left.next().unwrap()?;
                Ok(if settings.is_empty() { 1000.0 } else { 2000.0 })
            };
            let tuning = Tuning::run(None, &knobs(), 5, |_| true, measure).unwrap();
            assert!(tuning.verdict().starts_with(verdict), "{ratings}");
            assert_eq!(tuning.tables().contains("kept"), ratings > 0);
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
            Tuning::run(None, &knobs(), 5, |_| true, measure),
            Err(PlanError::Incorrect(_))
        ));
    }
}
