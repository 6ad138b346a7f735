//! Compares profiles with the default.
//!
//! For a shipped profile, one run at each load finds where it is most promising. That choice favours
//! lucky runs, so only new rounds, which alternate with the default, decide. A profile that the user
//! has named gets such rounds at every load, since a loss matters as much as a gain.

use super::ceiling::Ceiling;
use super::measurement::{Load, Measure, Run, Trial, median};
use crate::knob::Settings;
use crate::plan::PlanError;
use crate::profile::Profile;
use crate::report::{Doubt, DoubtCounts};
use crate::significance::Ratio;
use serde::Serialize;

/// A profile is confirmed only if one run exceeded the default by this factor.
const GAIN_MIN: f64 = 1.05;
/// The interval of three rounds is too wide to show a usual gain.
const EXTRA_ROUNDS: u32 = 2;

/// A profile at one load.
#[derive(Serialize)]
pub(super) struct ProfileResult {
    pub profile: String,
    pub workload: String,
    pub load: Load,
    /// The rates of the default and of the profile in each round. Empty if no load was promising.
    pub rounds: Vec<(f64, f64)>,
    /// The profile's rate as a multiple of the default's.
    pub ratio: Option<Ratio>,
    pub is_better: bool,
    pub is_worse: bool,
    /// Why the result cannot be trusted.
    pub unreliable: Option<String>,
}

impl ProfileResult {
    /// `compared` is the number of results that could show a difference.
    fn of(
        profile: &Profile,
        trial: Trial,
        rounds: &[(Run, Run)],
        compared: usize,
    ) -> ProfileResult {
        let rates = |(default, changed): &(Run, Run)| (default.ops_per_s, changed.ops_per_s);
        let rates: Vec<(f64, f64)> = rounds.iter().map(rates).collect();
        let ratio = Ratio::of(&rates, compared);
        let significant = ratio.filter(Ratio::is_significant);
        ProfileResult {
            profile: profile.name.clone(),
            workload: trial.workload.name,
            load: trial.load,
            rounds: rates,
            ratio,
            is_better: significant.is_some_and(|ratio| ratio.middle > 1.0),
            is_worse: significant.is_some_and(|ratio| ratio.middle < 1.0),
            unreliable: unreliable_because(rounds.iter().flat_map(|(one, other)| [one, other])),
        }
    }
}

fn unreliable_because<'a>(runs: impl IntoIterator<Item = &'a Run>) -> Option<String> {
    let mut counts = DoubtCounts::default();
    for run in runs {
        counts.add(Doubt::of(run.limited_by.kind));
    }
    counts.text("runs")
}

pub(super) fn runs_max(ceilings: &[Ceiling], named: &[Profile], rounds: u32) -> usize {
    let loads = ceilings.iter().map(|one| 1 + usize::from(one.is_raised()));
    let loads: usize = loads.sum();
    let round_runs = 2 * (rounds + EXTRA_ROUNDS) as usize;
    if named.is_empty() {
        Profile::promising().len() * (loads + round_runs)
    } else {
        named.len() * loads * round_runs
    }
}

/// Returns a result for each of the `named` profiles at each load. Without any, it returns one for
/// each shipped profile.
pub(super) fn compare(
    ceilings: &[Ceiling],
    named: &[Profile],
    rounds: u32,
    measure: &mut Measure<'_>,
) -> Result<Vec<ProfileResult>, PlanError> {
    let rounds = rounds + EXTRA_ROUNDS;
    if named.is_empty() {
        return try_shipped(ceilings, rounds, measure);
    }

    let mut results = Vec::new();
    for profile in named {
        let trials = trials(ceilings, profile);
        let compared = named.len() * trials.len();
        for (trial, _) in trials {
            let rounds = alternate(&trial, rounds, measure)?;
            results.push(ProfileResult::of(profile, trial, &rounds, compared));
        }
    }
    Ok(results)
}

fn try_shipped(
    ceilings: &[Ceiling],
    rounds: u32,
    measure: &mut Measure<'_>,
) -> Result<Vec<ProfileResult>, PlanError> {
    let profiles = Profile::promising();
    let mut results = Vec::new();
    for profile in &profiles {
        let (trial, (default, changed)) = most_promising(ceilings, profile, measure)?;
        results.push(if changed.ops_per_s >= GAIN_MIN * default.ops_per_s {
            let rounds = alternate(&trial, rounds, measure)?;
            ProfileResult::of(profile, trial, &rounds, profiles.len())
        } else {
            ProfileResult {
                unreliable: unreliable_because([&default, &changed]),
                ..ProfileResult::of(profile, trial, &[], profiles.len())
            }
        });
    }
    Ok(results)
}

/// Returns the trials of each workload at its ceiling and with blocking clients, each with the
/// default's run at that load.
fn trials<'a>(ceilings: &'a [Ceiling], profile: &Profile) -> Vec<(Trial, &'a Run)> {
    let mut trials = Vec::new();
    for ceiling in ceilings {
        let trial_at = |load| Trial {
            settings: profile.settings.clone(),
            label: format!("profile {}", profile.name),
            ..ceiling.trial_at(load)
        };
        trials.push((trial_at(ceiling.best().load), median(ceiling.runs())));
        let lightest = &ceiling.steps[0];
        if lightest.load != ceiling.best().load {
            trials.push((trial_at(lightest.load), &lightest.run));
        }
    }
    trials
}

/// Returns the trial that gained most over the default, with the default's run and its own.
fn most_promising(
    ceilings: &[Ceiling],
    profile: &Profile,
    measure: &mut Measure<'_>,
) -> Result<(Trial, (Run, Run)), PlanError> {
    let mut tried = Vec::new();
    for (trial, default) in trials(ceilings, profile) {
        let changed = measure(&trial)?;
        tried.push((trial, (default.clone(), changed)));
    }
    let gain = |(default, changed): &(Run, Run)| changed.ops_per_s / default.ops_per_s;
    let best = tried
        .into_iter()
        .max_by(|a, b| gain(&a.1).total_cmp(&gain(&b.1)));
    Ok(best.expect("there is a workload"))
}

/// Returns the runs of the default and of `changed` in each round.
fn alternate(
    changed: &Trial,
    rounds: u32,
    measure: &mut Measure<'_>,
) -> Result<Vec<(Run, Run)>, PlanError> {
    let default = Trial {
        settings: Settings::new(),
        label: String::new(),
        ..changed.clone()
    };
    let mut pairs = Vec::new();
    for round in 0..rounds {
        // The second run may find the machine warmed up or throttled.
        pairs.push(if round.is_multiple_of(2) {
            (measure(&default)?, measure(changed)?)
        } else {
            let first = measure(changed)?;
            (measure(&default)?, first)
        });
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use super::super::measurement::Workload;
    use super::*;
    use crate::content::XorShiftRng;
    use crate::report::Limit;

    /// Returns the results for a server whose rate grows with the load and is multiplied by
    /// `factor`.
    fn results(named: &[Profile], mut factor: impl FnMut(&Trial) -> f64) -> Vec<ProfileResult> {
        let mut measure = |trial: &Trial| {
            let rate = trial.load.in_flight() as f64 * factor(trial);
            Ok(Run::example(rate, Limit::Shards))
        };
        let loads = [1, 8].map(|outstanding| Load {
            connections: 50,
            outstanding,
        });
        let mut ceiling = Ceiling::with_loads(Workload::example("write"), loads.into());
        ceiling.raise(&mut measure).unwrap();

        compare(&[ceiling], named, 3, &mut measure).unwrap()
    }

    /// Returns the better shipped profiles and their loads.
    fn winners(factor: impl FnMut(&Trial) -> f64) -> Vec<String> {
        let results = results(&[], factor);
        let better = results.iter().filter(|result| result.is_better);
        better
            .map(|result| format!("{} at {}", result.profile, result.load))
            .collect()
    }

    #[test]
    fn a_gain_for_blocking_clients_alone_is_found() {
        let mut rng = XorShiftRng::new(1);
        let found = winners(|trial| {
            let helps = trial.label == "profile throughput" && trial.load.outstanding == 1;
            (1.0 + 0.1 * rng.unit()) * if helps { 1.3 } else { 1.0 }
        });
        assert_eq!(found, ["throughput at 50 x 1"]);
    }

    #[test]
    fn a_named_profile_shows_its_loss_beside_its_gain() {
        let mut rng = XorShiftRng::new(1);
        let found = results(&[Profile::find("small").unwrap()], |trial| {
            let factor = match (trial.settings.is_empty(), trial.load.outstanding) {
                (true, _) => 1.0,
                (false, 1) => 1.3,
                (false, _) => 0.5,
            };
            factor * (1.0 + 0.05 * rng.unit())
        });
        let verdict = |one: &ProfileResult| (one.load.outstanding, one.is_better, one.is_worse);
        assert_eq!(
            found.iter().map(verdict).collect::<Vec<_>>(),
            [(8, false, true), (1, true, false)]
        );
    }

    #[test]
    fn noise_is_rarely_called_better() {
        let mut rng = XorShiftRng::new(1);
        let wrong = (0..400).filter(|_| !winners(|_| 1.0 + 0.5 * rng.unit()).is_empty());
        assert!(wrong.count() <= 20);
    }
}
