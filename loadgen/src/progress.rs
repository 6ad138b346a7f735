//! Progress on standard error: lines of results, and below them a bar for work of a known size. Only
//! announcements and status lines appear without a terminal.

use crate::coordinator::SecondStats;
use crate::report::{si, us_text};
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

const BAR_WIDTH: usize = 30;
const CLEAR_LINE: &str = "\r\x1b[K";

fn bar(share: f64) -> String {
    let done = "█".repeat((share * BAR_WIDTH as f64) as usize);
    format!("{done:░<BAR_WIDTH$}")
}

struct ProgressBar {
    label: &'static str,
    done: u64,
    total: u64,
    started: Instant,
}

impl ProgressBar {
    fn text(&self, elapsed: Duration) -> String {
        let share = (self.done as f64 / self.total.max(1) as f64).min(1.0);
        let left = if self.done > 0 {
            format!(
                ", {:.0} s left",
                elapsed.as_secs_f64() * (1.0 - share) / share
            )
        } else {
            String::new()
        };
        format!(
            "{} {} {} of {}{left}",
            self.label,
            bar(share),
            si(self.done as f64),
            si(self.total as f64)
        )
    }
}

/// The progress display.
pub(crate) struct ProgressDisplay {
    shown: bool,
    has_rows: bool,
    /// Nested bars, outermost first. The last one is shown.
    bars: Vec<ProgressBar>,
}

impl ProgressDisplay {
    /// `wanted` is false for quiet or JSON output.
    pub(crate) fn new(wanted: bool) -> ProgressDisplay {
        ProgressDisplay {
            shown: wanted && std::io::stderr().is_terminal(),
            has_rows: false,
            bars: Vec::new(),
        }
    }

    /// Writes `lines` above the bar.
    fn draw(&self, lines: &str) {
        if self.shown {
            let bar = self
                .bars
                .last()
                .map_or(String::new(), |bar| bar.text(bar.started.elapsed()));
            // Ignore errors: the terminal may have been closed.
            let _ = write!(std::io::stderr(), "{CLEAR_LINE}{lines}{bar}");
        }
    }

    /// Shows a bar of `total` steps while `work` runs.
    pub(crate) fn with_bar<T>(
        &mut self,
        label: &'static str,
        total: u64,
        work: impl FnOnce(&mut ProgressDisplay) -> T,
    ) -> T {
        self.bars.push(ProgressBar {
            label,
            done: 0,
            total,
            started: Instant::now(),
        });
        self.draw("");
        let result = work(self);
        self.bars.pop();
        self.draw("");
        result
    }

    pub(crate) fn advance(&mut self, steps: u64) {
        if let Some(bar) = self.bars.last_mut() {
            bar.done += steps;
        }
        self.draw("");
    }

    /// Prints the result of one of several runs.
    pub(crate) fn note(&self, text: &str) {
        self.draw(&format!("{text}\n"));
    }

    /// Like [`ProgressDisplay::note`], but also without a terminal.
    pub(crate) fn announce(&self, text: &str) {
        if self.shown {
            self.note(text)
        } else {
            crate::output::warn(text)
        }
    }

    /// Shows how far a long command is. A terminal has only the latest status, with a bar for
    /// `share`, until [`ProgressDisplay::clear`]. Elsewhere each status is a line.
    pub(crate) fn status(&self, share: f64, brief: &str, detail: &str) {
        if self.shown {
            self.draw(&format!("{} {brief}", bar(share)));
        } else {
            crate::output::warn(format_args!("{brief}{detail}"));
        }
    }

    pub(crate) fn clear(&self) {
        self.draw("");
    }

    /// Prints the stats of a completed second.
    pub(crate) fn row(&mut self, row: &SecondStats) {
        self.has_rows = true;
        let p50 = us_text(row.p50_us);
        let p99 = us_text(row.p99_us);
        let max = us_text(row.max_us);
        let mut line = format!(
            "{:4} s  {:>8} ops/s  p50 {p50:>8}  p99 {p99:>8}  max {max:>8}",
            row.second + 1,
            si(row.ops as f64)
        );
        if row.wrong + row.disconnects > 0 {
            line += &format!(
                "  {} errors, {} connections lost",
                row.wrong, row.disconnects
            );
        }
        self.note(&line);
    }

    /// Prints a blank line between the progress and the report.
    pub(crate) fn end(&mut self) {
        if std::mem::take(&mut self.has_rows) {
            self.note("");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_estimates_the_time_left() {
        let bar = |done| {
            ProgressBar {
                label: "setup",
                done,
                total: 30_000,
                started: Instant::now(),
            }
            .text(Duration::from_secs(4))
        };
        assert_eq!(
            bar(10_000),
            format!(
                "setup {}{} 10.0k of 30.0k, 8 s left",
                "█".repeat(10),
                "░".repeat(20)
            )
        );
        assert!(
            bar(0).ends_with("░ 0 of 30.0k") && bar(40_000).ends_with("█ 40.0k of 30.0k, 0 s left")
        );
    }
}
