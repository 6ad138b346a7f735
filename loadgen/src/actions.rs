//! Shell commands scheduled during a run (`--at 10s 'command'`), and the time that throughput takes
//! to recover from each.
//!
//! Commands are never waited for, and their output goes to standard error.

use crate::secrets::shown_command;
use crate::stats::TICK_NS;
use serde::{Deserialize, Serialize};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Throughput has recovered once it reaches this fraction of its earlier mean.
const RECOVERED: f64 = 0.9;
/// Length of the throughput window, in 100 ms ticks.
const WINDOW_TICKS: usize = 5;
/// Low counts are noisy: a drop of fewer than this many standard deviations is ignored.
const NOISE_DEVIATIONS: f64 = 4.0;

/// A command and its start time, relative to the start of the measured phase.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Action {
    pub at: Duration,
    pub command: String,
    /// The service under load in a comparison.
    pub side: Option<String>,
}

/// The outcome of a scheduled command.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct ActionResult {
    pub command: String,
    /// Start time in seconds since the start of the measured phase.
    pub at_s: f64,
    /// Exit status; `None` if the command was still running at the end of the phase.
    pub exit: Option<i32>,
    /// Seconds from its start until throughput stayed above 90% of its earlier mean; `None` if it
    /// never did.
    pub recovery_s: Option<f64>,
}

/// The scheduled commands of a run, ordered by start time.
pub(crate) struct ActionSchedule<'a> {
    waiting: Vec<&'a Action>,
    started: Vec<(ActionResult, Option<Child>)>,
}

impl<'a> ActionSchedule<'a> {
    pub(crate) fn new(actions: &'a [Action]) -> ActionSchedule<'a> {
        let mut waiting: Vec<&Action> = actions.iter().collect();
        waiting.sort_by_key(|action| action.at);
        ActionSchedule {
            waiting,
            started: Vec::new(),
        }
    }

    /// Starts the commands that are due.
    pub(crate) fn start_due(&mut self, elapsed: Duration) {
        while self
            .waiting
            .first()
            .is_some_and(|action| action.at <= elapsed)
        {
            let action = self.waiting.remove(0);
            let mut command = Command::new("sh");
            command
                .args(["-c", &action.command])
                .stdin(Stdio::null())
                .stdout(std::io::stderr());
            command.envs(action.side.iter().map(|side| ("FALCONER_SIDE", side)));
            let child = command.spawn();
            if let Err(error) = &child {
                crate::output::warn(format_args!(
                    "--at {:?}: cannot start the command: {error}",
                    action.at
                ));
            }
            let done = ActionResult {
                command: shown_command(&action.command),
                at_s: elapsed.as_secs_f64(),
                exit: None,
                recovery_s: None,
            };
            self.started.push((done, child.ok()));
        }
    }

    /// Returns the commands that were started, with the exit status of those that have ended.
    pub(crate) fn finish(self) -> Vec<ActionResult> {
        for action in &self.waiting {
            crate::output::warn(format_args!(
                "--at {:?}: the run ended before the command was due",
                action.at
            ));
        }
        let finish = |(mut done, child): (ActionResult, Option<Child>)| {
            done.exit = child
                .and_then(|mut child| child.try_wait().ok().flatten())
                .and_then(|status| status.code());
            done
        };
        self.started.into_iter().map(finish).collect()
    }
}

/// Computes the recovery times. `ticks` holds the operations completed per 100 ms.
pub(crate) fn compute_recovery_times(actions: &mut [ActionResult], ticks: &[u32]) {
    let tick_s = TICK_NS as f64 / 1e9;
    let starts: Vec<usize> = actions
        .iter()
        .map(|action| (action.at_s / tick_s) as usize)
        .collect();
    for (at, action) in actions.iter_mut().enumerate() {
        let from = starts[at];
        let end = starts
            .get(at + 1)
            .map_or(ticks.len(), |&next| next.min(ticks.len()));
        let before = &ticks[..from.min(ticks.len())];
        if before.is_empty() || from >= end {
            continue;
        }
        let mean = before.iter().map(|&ops| f64::from(ops)).sum::<f64>() / before.len() as f64
            * WINDOW_TICKS as f64;
        let least = (RECOVERED * mean).min(mean - NOISE_DEVIATIONS * mean.sqrt());
        let windows = ticks[from..end].windows(WINDOW_TICKS);
        let is_low = |window: &[u32]| f64::from(window.iter().sum::<u32>()) < least;
        let last_low = windows.clone().rposition(is_low);
        action.recovery_s = match last_low {
            None => Some(0.0),
            // Throughput recovered at the end of the last low window.
            Some(low) if low + 1 < windows.len() => Some((low + WINDOW_TICKS) as f64 * tick_s),
            Some(_) => None,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn action(at_s: f64) -> ActionResult {
        ActionResult {
            command: "x".into(),
            at_s,
            exit: None,
            recovery_s: None,
        }
    }

    #[test]
    fn recovery_time_ends_when_throughput_stays_restored() {
        let mut ticks = vec![100; 100];
        ticks[32..45].fill(0);
        let mut actions = [action(3.0), action(7.0)];
        compute_recovery_times(&mut actions, &ticks);
        let recovery = actions[0].recovery_s.unwrap();
        assert!((1.5..2.1).contains(&recovery), "{recovery}");
        assert_eq!(actions[1].recovery_s, Some(0.0));
        ticks[80..].fill(10);
        compute_recovery_times(&mut actions, &ticks);
        assert_eq!(actions[1].recovery_s, None);
        // 300 operations per second, with one half second of 130 instead of 150.
        let mut few = vec![30; 100];
        few[50..55].fill(26);
        compute_recovery_times(&mut actions[..1], &few);
        assert_eq!(actions[0].recovery_s, Some(0.0));
    }

    #[test]
    fn commands_start_when_they_are_due() {
        let list = [(2, "exit $FALCONER_SIDE"), (0, "true")].map(|(seconds, command)| Action {
            at: Duration::from_secs(seconds),
            command: command.into(),
            side: Some("3".into()),
        });
        let mut actions = ActionSchedule::new(&list);
        actions.start_due(Duration::from_secs(1));
        assert_eq!((actions.waiting.len(), actions.started.len()), (1, 1));
        actions.start_due(Duration::from_secs(2));
        for (_, child) in &mut actions.started {
            child.as_mut().unwrap().wait().unwrap();
        }
        let done = actions.finish();
        assert_eq!(
            done.iter().map(|done| done.exit).collect::<Vec<_>>(),
            [Some(0), Some(3)]
        );
    }
}
