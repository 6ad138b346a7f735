//! Projects the runs with several shard counts to a larger machine, if they can support that.
//!
//! The model assumes a core for every thread. A serial stage keeps its measured cost per operation.
//! Each of `n` shards costs `divided / n + repeated`, because shards share the requests but each of
//! them reads every commit. Each round gets its own model, and their spread gives the range.

use super::measurement::Run;
use super::shards::ShardRuns;
use crate::significance::Ratio;
use crate::stage::Stage;
use serde::Serialize;

/// Two counts always lie on a line, and so cannot contradict the model.
const COUNTS_MIN: usize = 3;
/// Projections are for these multiples of the most shards that were measured.
const FACTORS: [u32; 2] = [2, 4];
/// A range whose ends differ by more than this factor says nothing.
const SPREAD_MAX: f64 = 2.0;

/// The 95% interval of the projected rate with a number of shards.
#[derive(Debug, Serialize)]
pub(super) struct Projection {
    pub shards: u32,
    pub ops_per_s_low: f64,
    pub ops_per_s_high: f64,
}

/// CPU time per operation in microseconds, fitted to one round.
struct CostModel {
    divided_us: f64,
    repeated_us: f64,
    /// The most expensive serial stage with the most shards.
    serial_us: f64,
}

impl CostModel {
    /// Fits a line to the shards' total cost by least squares. The shard counts ascend.
    fn fit(round: &[(u32, &Run)]) -> CostModel {
        let mean = |term: &dyn Fn(f64, f64) -> f64| {
            let terms = round
                .iter()
                .map(|(shards, run)| term(f64::from(*shards), run.cost_us(Stage::Shards)));
            terms.sum::<f64>() / round.len() as f64
        };
        let mean_n = mean(&|n, _| n);
        let mean_us = mean(&|_, us| us);
        let slope =
            mean(&|n, us| (n - mean_n) * (us - mean_us)) / mean(&|n, _| (n - mean_n).powi(2));

        // Noise must not make either part negative.
        let repeated_us = slope.clamp(0.0, mean_us / mean_n);
        let (_, last) = round[round.len() - 1];
        CostModel {
            divided_us: mean_us - repeated_us * mean_n,
            repeated_us,
            serial_us: last
                .cost_us(Stage::Pipeline)
                .max(last.cost_us(Stage::Apply)),
        }
    }

    /// Returns the operations per second at which the first stage saturates.
    fn rate(&self, shards: u32) -> f64 {
        let shard_us = self.divided_us / f64::from(shards) + self.repeated_us;
        1e6 / shard_us.max(self.serial_us)
    }
}

/// Returns the projections that the runs support, which may be none.
pub(super) fn project(measured: &[ShardRuns]) -> Vec<Projection> {
    // Threads that share a CPU work in larger batches, and so seem cheaper than they are.
    let usable: Vec<&ShardRuns> = measured.iter().filter(|one| one.fits).collect();
    let Some(most) = usable.last().filter(|_| usable.len() >= COUNTS_MIN) else {
        return Vec::new();
    };

    let model = |round: usize| {
        let runs = usable.iter().map(|one| (one.shards, &one.runs[round]));
        CostModel::fit(&runs.collect::<Vec<_>>())
    };
    let models: Vec<CostModel> = (0..most.runs.len()).map(model).collect();
    let projection = |factor: u32| {
        let shards = most.shards * factor;
        let rates: Vec<_> = models.iter().map(|one| (1.0, one.rate(shards))).collect();
        let Ratio { low, high, .. } = Ratio::of(&rates, 1)?;
        (high <= SPREAD_MAX * low).then_some(Projection {
            shards,
            ops_per_s_low: low,
            ops_per_s_high: high,
        })
    };
    FACTORS.into_iter().filter_map(projection).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Limit;

    /// The shards divide 4 us, each repeats 0.1 us, and the sequencer takes 0.5 us. Each round
    /// multiplies these by its factor.
    fn measured(factors: &[f64]) -> Vec<ShardRuns> {
        let runs = |shards: u32| {
            let run = |factor: &f64| Run {
                stage_us: [4.0 + 0.1 * f64::from(shards), 0.5, 0.3, 9.0].map(|us| us * factor),
                ..Run::example(1e5, Limit::Shards)
            };
            ShardRuns {
                shards,
                fits: true,
                runs: factors.iter().map(run).collect(),
            }
        };
        [1, 2, 4].map(runs).into()
    }

    #[test]
    fn the_range_surrounds_the_rate_of_the_most_expensive_stage() {
        let projected = project(&measured(&[0.98, 1.0, 1.02]));
        assert_eq!(projected.len(), 2);
        for (one, (shards, rate)) in projected.iter().zip([(8, 1e6 / 0.6), (16, 1e6 / 0.5)]) {
            assert_eq!(one.shards, shards);
            assert!((0.9 * rate..rate).contains(&one.ops_per_s_low), "{one:?}");
            assert!((rate..1.1 * rate).contains(&one.ops_per_s_high), "{one:?}");
        }
    }

    #[test]
    fn noise_one_round_missing_costs_or_shared_cpus_give_no_projection() {
        assert!(project(&measured(&[0.7, 1.0, 1.4])).is_empty());
        assert!(project(&measured(&[1.0])).is_empty());
        assert!(project(&measured(&[0.0; 3])).is_empty());

        let mut crowded = measured(&[1.0; 3]);
        crowded[2].fits = false;
        assert!(project(&crowded).is_empty());
    }
}
