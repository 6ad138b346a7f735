//! Measures a workload with several numbers of shards, and with a thread for each serial stage.

use super::measurement::{Measure, Run, Trial};
use crate::knob::Settings;
use crate::plan::PlanError;
use falconer_host::cpu_list::counted;
use serde::Serialize;

/// The threads of the sequencer and of the apply stage.
pub(super) const SERIAL_THREADS: u32 = 2;
const SHARDS_KEY: &str = "threads.shards";

/// The runs with one number of shards, one per round.
#[derive(Serialize)]
pub(super) struct ShardRuns {
    pub shards: u32,
    /// Whether the server has a CPU for every thread.
    pub fits: bool,
    pub runs: Vec<Run>,
}

/// Returns the shard counts to compare, in ascending order. Unless they are given, they are the
/// powers of two below the most that have a CPU each, and that number.
pub(super) fn counts(given: &[u32], cpus: usize) -> Vec<u32> {
    let most = (cpus as u32).saturating_sub(SERIAL_THREADS).min(256);
    let mut counts = given.to_vec();
    if counts.is_empty() && most >= 2 {
        counts.extend((0..).map(|power| 1 << power).take_while(|n| *n < most));
        counts.push(most);
    }
    counts.sort_unstable();
    counts.dedup();
    counts
}

fn settings(shards: u32) -> Settings {
    let pairs: [(&str, toml::Value); 3] = [
        (SHARDS_KEY, shards.into()),
        ("threads.pipeline", "dedicated".into()),
        ("tuning.apply", "dedicated".into()),
    ];
    pairs.map(|(key, value)| (key.into(), value)).into()
}

/// Repeats `trial` with each of `counts`, on a server with `cpus`.
pub(super) fn compare(
    trial: &Trial,
    counts: &[u32],
    rounds: u32,
    cpus: usize,
    measure: &mut Measure<'_>,
) -> Result<Vec<ShardRuns>, PlanError> {
    let empty = |&shards: &u32| ShardRuns {
        shards,
        fits: (shards + SERIAL_THREADS) as usize <= cpus,
        runs: Vec::new(),
    };
    let mut all: Vec<ShardRuns> = counts.iter().map(empty).collect();
    for _ in 0..rounds {
        for one in &mut all {
            one.runs.push(measure(&Trial {
                settings: settings(one.shards),
                label: counted(one.shards as usize, "shard"),
                ..trial.clone()
            })?);
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn by_default_every_thread_has_a_cpu() {
        assert_eq!(
            [1, 3, 4, 14].map(|cpus| counts(&[], cpus)),
            [vec![], vec![], vec![1, 2], vec![1, 2, 4, 8, 12]]
        );
        assert_eq!(counts(&[4, 1, 4], 1), [1, 4]);
    }
}
