//! Progress on standard error: lines of results, and below them a bar for work of a known size. Only
//! announcements and status lines appear without a terminal.

use crate::coordinator::SecondStats;
use crate::report::{si, us_text};
use indicatif::{ProgressBar, ProgressState, ProgressStyle};
use std::fmt;
use std::io::{IsTerminal, Write};
use std::time::Duration;

/// The resolution of a bar that shows a share.
const SHARE_STEPS: u64 = 1000;

fn bar_style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template)
        .expect("the template is valid")
        .progress_chars("█░")
        .with_key(
            "steps",
            |state: &ProgressState, out: &mut dyn fmt::Write| {
                let total = state.len().unwrap_or(0);
                let _ = out.write_str(&steps_text(state.pos(), total, state.eta()));
            },
        )
}

fn steps_text(done: u64, total: u64, left: Duration) -> String {
    let steps = format!("{} of {}", si(done as f64), si(total as f64));
    match done {
        0 => steps,
        _ => format!("{steps}, {:.0} s left", left.as_secs_f64()),
    }
}

/// The progress display.
pub(crate) struct ProgressDisplay {
    wanted: bool,
    shown: bool,
    has_rows: bool,
    /// The bar of the innermost work. It is hidden if there is none.
    bar: ProgressBar,
}

impl ProgressDisplay {
    /// `wanted` is false for quiet or JSON output.
    pub(crate) fn new(wanted: bool) -> ProgressDisplay {
        ProgressDisplay {
            wanted,
            shown: wanted && std::io::stderr().is_terminal(),
            has_rows: false,
            bar: ProgressBar::hidden(),
        }
    }

    /// Shows a bar of `total` steps while `work` runs, in place of the current one.
    pub(crate) fn with_bar<T>(
        &mut self,
        label: &'static str,
        total: u64,
        work: impl FnOnce(&mut ProgressDisplay) -> T,
    ) -> T {
        if !self.shown {
            return work(self);
        }
        let inner = ProgressBar::new(total)
            .with_style(bar_style("{prefix} {bar:30} {steps}"))
            .with_prefix(label);
        let outer = std::mem::replace(&mut self.bar, inner);
        let result = outer.suspend(|| {
            self.bar.tick();
            let result = work(self);
            self.bar.finish_and_clear();
            result
        });
        self.bar = outer;
        result
    }

    pub(crate) fn advance(&mut self, steps: u64) {
        self.bar.inc(steps);
    }

    /// Prints the result of one of several runs, above the bar.
    pub(crate) fn note(&self, text: &str) {
        if self.shown {
            // `ProgressBar::println` would end the line with padding instead of a line break.
            // Ignore errors: the terminal may have been closed.
            let _ = self.bar.suspend(|| writeln!(std::io::stderr(), "{text}"));
        }
    }

    /// Like [`ProgressDisplay::note`], but also without a terminal.
    pub(crate) fn announce(&self, text: &str) {
        if self.shown {
            self.note(text)
        } else if self.wanted {
            crate::output::warn(text)
        }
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

/// Shows how far a long command is. A terminal has only the latest status, until this is dropped.
/// Elsewhere each status is a line.
pub(crate) struct StatusLine(ProgressBar);

impl StatusLine {
    pub(crate) fn new() -> StatusLine {
        StatusLine(ProgressBar::new(SHARE_STEPS).with_style(bar_style("{bar:30} {wide_msg}")))
    }

    /// A terminal shows a bar for `share` instead of `detail`.
    pub(crate) fn show(&self, share: f64, brief: &str, detail: &str) {
        if self.0.is_hidden() {
            crate::output::warn(format_args!("{brief}{detail}"));
        } else {
            self.0.set_position((share * SHARE_STEPS as f64) as u64);
            self.0.set_message(brief.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_shows_the_time_left_after_its_first_step() {
        let text = |done| steps_text(done, 30_000, Duration::from_secs(8));
        assert_eq!(text(10_000), "10.0k of 30.0k, 8 s left");
        assert_eq!(text(0), "0 of 30.0k");
    }
}
