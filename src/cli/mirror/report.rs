//! Output of a mirror: one line per state change, and periodic progress lines.

use crate::changes::Tally;
use crate::error::CliError;
use crate::output::Output;
use falconer_runtime::admin::date::log_date;
use serde::Serialize;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Interval between progress lines.
const SAY_EVERY: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Copying,
    /// A comparison found no differences.
    Equal,
    Following,
    /// The source or the target is unreachable.
    Waiting,
}

#[derive(Serialize)]
struct Line<'a> {
    time_ms: i64,
    state: State,
    /// Changes since the previous line.
    #[serde(flatten)]
    done: Tally,
    /// Highest replication lag among these changes.
    behind_ms: u64,
    message: &'a str,
}

pub struct Report {
    pub out: Output,
    done: Tally,
    /// Changes since the mirror started.
    pub total: Tally,
    behind: Duration,
    said: Instant,
}

impl Report {
    pub fn new(json: bool) -> Report {
        let none = Tally::default();
        Report { out: Output::new(json, false), done: none, total: none, behind: Duration::ZERO, said: Instant::now() }
    }

    pub fn add(&mut self, done: Tally) {
        self.done += done;
        self.total += done;
    }

    /// Records the replication lag of a change that has just been applied.
    pub fn note_behind(&mut self, behind: Duration) {
        self.behind = self.behind.max(behind);
    }

    /// Reports that a comparison of `nodes` nodes found no differences.
    pub fn say_equal(&mut self, nodes: usize) -> Result<(), CliError> {
        let done = if self.done == Tally::default() { String::new() } else { format!("; {}", self.done) };
        self.say(State::Equal, &format!("equal: {nodes} nodes{done}"))
    }

    pub fn say(&mut self, state: State, message: &str) -> Result<(), CliError> {
        let time_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
        let line = Line { time_ms, state, done: self.done, behind_ms: self.behind.as_millis() as u64, message };
        self.out.result(&line, format_args!("{}  {message}", log_date(time_ms)))?;
        (self.done, self.behind, self.said) = (Tally::default(), Duration::ZERO, Instant::now());
        Ok(())
    }

    /// Prints a progress line if one is due and something has changed.
    pub fn tell_progress(&mut self, state: State) -> Result<(), CliError> {
        if self.said.elapsed() < SAY_EVERY || self.done == Tally::default() {
            return Ok(());
        }
        let message = match state {
            State::Copying => format!("copying: {} so far", self.total),
            _ => format!("following: {}; at most {:.3} s behind", self.done, self.behind.as_secs_f64()),
        };
        self.say(state, &message)
    }
}
