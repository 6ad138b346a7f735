//! Output of a mirror: one line per state change, and periodic progress lines.

use crate::error::CliError;
use crate::output::CommandOutput;
use crate::subtree::transfer::plan::ChangeCounts;
use falconer_admin::date::log_date;
use serde::Serialize;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const FIRST_PROGRESS: Duration = Duration::from_secs(2);

/// Says when a long read should report its progress.
pub(super) struct ProgressTimer {
    due: Instant,
}

impl ProgressTimer {
    pub(super) fn new() -> ProgressTimer {
        ProgressTimer {
            due: Instant::now() + FIRST_PROGRESS,
        }
    }

    pub(super) fn is_due(&mut self) -> bool {
        let now = Instant::now();
        let is_due = now >= self.due;
        if is_due {
            self.due = now + PROGRESS_INTERVAL;
        }
        is_due
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum MirrorState {
    Copying,
    /// A comparison found no differences.
    Equal,
    Following,
    /// The source or the target is unreachable.
    Waiting,
}

#[derive(Serialize)]
struct MirrorReportJson<'a> {
    time_ms: i64,
    state: MirrorState,
    /// Changes since the previous line.
    #[serde(flatten)]
    done: ChangeCounts,
    /// Highest replication lag among these changes.
    behind_ms: u64,
    message: &'a str,
}

pub(super) struct MirrorReport {
    pub out: CommandOutput,
    done: ChangeCounts,
    /// Changes since the mirror started.
    pub total: ChangeCounts,
    behind: Duration,
    last_printed: Instant,
}

impl MirrorReport {
    pub(super) fn new(json: bool) -> MirrorReport {
        let none = ChangeCounts::default();
        MirrorReport {
            out: CommandOutput::new(json, false),
            done: none,
            total: none,
            behind: Duration::ZERO,
            last_printed: Instant::now(),
        }
    }

    pub(super) fn add(&mut self, done: ChangeCounts) {
        self.done += done;
        self.total += done;
    }

    /// Records the replication lag of a change that has just been applied.
    pub(super) fn note_behind(&mut self, behind: Duration) {
        self.behind = self.behind.max(behind);
    }

    /// Reports that a comparison of `nodes` nodes found no differences.
    pub(super) fn print_equal(&mut self, nodes: usize) -> Result<(), CliError> {
        let done = if self.done == ChangeCounts::default() {
            String::new()
        } else {
            format!("; {}", self.done)
        };
        self.print(MirrorState::Equal, &format!("equal: {nodes} nodes{done}"))
    }

    pub(super) fn print(&mut self, state: MirrorState, message: &str) -> Result<(), CliError> {
        let time_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis() as i64;
        let line = MirrorReportJson {
            time_ms,
            state,
            done: self.done,
            behind_ms: self.behind.as_millis() as u64,
            message,
        };
        self.out
            .result(&line, format_args!("{}  {message}", log_date(time_ms)))?;
        self.done = ChangeCounts::default();
        self.behind = Duration::ZERO;
        self.last_printed = Instant::now();
        Ok(())
    }

    /// Prints a progress line if one is due and something has changed.
    pub(super) fn print_progress(&mut self, state: MirrorState) -> Result<(), CliError> {
        if self.last_printed.elapsed() < PROGRESS_INTERVAL || self.done == ChangeCounts::default() {
            return Ok(());
        }
        let message = match state {
            MirrorState::Copying => format!("copying: {} so far", self.total),
            _ => format!(
                "following: {}; at most {:.3} s behind",
                self.done,
                self.behind.as_secs_f64()
            ),
        };
        self.print(state, &message)
    }
}
