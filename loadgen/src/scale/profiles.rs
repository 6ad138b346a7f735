//! Tests whether a shipped profile beats the default.
//!
//! One run at each load finds where a profile is most promising. That choice favours lucky runs, so
//! only new rounds, which alternate with the default, decide.

use super::ceiling::Ceiling;
use super::measurement::{Load, Measure, Trial, median};
use crate::knob::{Settings, shipped_profiles};
use crate::plan::PlanError;
use crate::significance::Ratio;
use serde::Serialize;

/// A profile is confirmed only if one run exceeded the default by this factor.
const GAIN_MIN: f64 = 1.05;
/// The interval of three rounds is too wide to show a usual gain.
const EXTRA_ROUNDS: u32 = 2;

/// A profile at its most promising load.
#[derive(Serialize)]
pub(super) struct ProfileResult {
    pub profile: &'static str,
    pub workload: String,
    pub load: Load,
    /// The rates of the default and of the profile in each round. Empty if no load was promising.
    pub rounds: Vec<(f64, f64)>,
    /// The profile's rate as a multiple of the default's.
    pub ratio: Option<Ratio>,
    pub is_better: bool,
}

pub(super) fn runs_max(ceilings: &[Ceiling], rounds: u32) -> usize {
    let loads = ceilings.iter().map(|one| 1 + usize::from(one.is_raised()));
    shipped_profiles().len() * (loads.sum::<usize>() + 2 * (rounds + EXTRA_ROUNDS) as usize)
}

/// Returns a result for each profile with which the server starts.
pub(super) fn compare(
    ceilings: &[Ceiling],
    rounds: u32,
    measure: &mut Measure<'_>,
) -> Result<Vec<ProfileResult>, PlanError> {
    let profiles = shipped_profiles();
    let mut results = Vec::new();
    for (profile, settings) in &profiles {
        let (trial, gain) = match most_promising(ceilings, profile, settings, measure) {
            // An older server may lack a setting of the profile.
            Err(PlanError::ServerStart(_)) => continue,
            found => found?,
        };

        let rounds = if gain >= GAIN_MIN {
            alternate(&trial, rounds + EXTRA_ROUNDS, measure)?
        } else {
            Vec::new()
        };
        let ratio = Ratio::of(&rounds, profiles.len());
        results.push(ProfileResult {
            profile,
            workload: trial.workload.name,
            load: trial.load,
            rounds,
            ratio,
            is_better: ratio.is_some_and(|ratio| ratio.is_significant() && ratio.middle > 1.0),
        });
    }
    Ok(results)
}

/// Runs each workload at its ceiling and with blocking clients. Returns the trial that gained most
/// over the default, and by which factor.
fn most_promising(
    ceilings: &[Ceiling],
    profile: &str,
    settings: &Settings,
    measure: &mut Measure<'_>,
) -> Result<(Trial, f64), PlanError> {
    let mut gains = Vec::new();
    for ceiling in ceilings {
        let lightest = &ceiling.steps[0];
        let mut defaults = vec![(ceiling.best().load, median(ceiling.runs()))];
        if lightest.load != ceiling.best().load {
            defaults.push((lightest.load, &lightest.run));
        }

        for (load, default) in defaults {
            let trial = Trial {
                settings: settings.clone(),
                label: format!("profile {profile}"),
                ..ceiling.trial_at(load)
            };
            let gain = measure(&trial)?.ops_per_s / default.ops_per_s;
            gains.push((trial, gain));
        }
    }
    let best = gains.into_iter().max_by(|a, b| a.1.total_cmp(&b.1));
    Ok(best.expect("there is a workload"))
}

/// Returns the rates of the default and of `changed` in each round.
fn alternate(
    changed: &Trial,
    rounds: u32,
    measure: &mut Measure<'_>,
) -> Result<Vec<(f64, f64)>, PlanError> {
    let default = Trial {
        settings: Settings::new(),
        label: String::new(),
        ..changed.clone()
    };
    let mut rate = |trial| measure(trial).map(|run| run.ops_per_s);
    let mut pairs = Vec::new();
    for round in 0..rounds {
        // The second run may find the machine warmed up or throttled.
        pairs.push(if round.is_multiple_of(2) {
            (rate(&default)?, rate(changed)?)
        } else {
            let first = rate(changed)?;
            (rate(&default)?, first)
        });
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use super::super::measurement::{Run, Workload};
    use super::*;
    use crate::content::XorShiftRng;
    use crate::report::Limit;

    /// Returns the better profiles and their loads, for a server whose rate grows with the load and
    /// is multiplied by `factor`.
    fn winners(mut factor: impl FnMut(&Trial) -> f64) -> Vec<String> {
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

        let results = compare(&[ceiling], 3, &mut measure).unwrap();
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
    fn noise_is_rarely_called_better() {
        let mut rng = XorShiftRng::new(1);
        let wrong = (0..400).filter(|_| !winners(|_| 1.0 + 0.5 * rng.unit()).is_empty());
        assert!(wrong.count() <= 20);
    }
}
