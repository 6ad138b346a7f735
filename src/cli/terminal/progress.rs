//! Progress reporting and Ctrl-C handling for long operations. Progress goes to standard error if
//! that is a terminal.

use super::interrupt::DeferredSignals;
use crate::error::CliError;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::time::{Duration, Instant};

/// A shorter operation shows no progress.
const SHOW_AFTER: Duration = Duration::from_millis(200);
const REFRESH_HZ: u8 = 5;

/// A line with a count, which disappears when it is dropped.
struct ProgressLine {
    bar: ProgressBar,
    /// `None` once the line is shown, or if it never will be.
    show_at: Option<Instant>,
}

impl ProgressLine {
    /// The line is the count followed by `suffix`.
    fn new(suffix: String, show: bool) -> ProgressLine {
        let style = ProgressStyle::with_template("{pos} {msg}").expect("the template is valid");
        ProgressLine {
            bar: ProgressBar::hidden().with_style(style).with_message(suffix),
            show_at: show.then(|| Instant::now() + SHOW_AFTER),
        }
    }

    fn set(&mut self, count: u64) {
        if self.show_at.take_if(|at| *at <= Instant::now()).is_some() {
            self.bar
                .set_draw_target(ProgressDrawTarget::stderr_with_hz(REFRESH_HZ));
        }
        self.bar.set_position(count);
    }
}

/// Counts processed nodes. While it exists, SIGINT and SIGTERM stop the operation only between
/// steps.
pub(crate) struct NodeProgress {
    /// Past participle for messages, such as "deleted".
    done_what: &'static str,
    done: u64,
    line: ProgressLine,
    signals: DeferredSignals,
}

impl NodeProgress {
    /// `total` is 0 if it is unknown.
    pub(crate) fn new(done_what: &'static str, total: u64) -> NodeProgress {
        let suffix = match total {
            0 => format!("nodes {done_what}"),
            _ => format!("of {total} nodes {done_what}"),
        };
        NodeProgress {
            done_what,
            done: 0,
            line: ProgressLine::new(suffix, true),
            signals: DeferredSignals::new(),
        }
    }

    /// Adds to the count of processed nodes, at a point where the operation cannot stop.
    pub(crate) fn count(&mut self, nodes: usize) {
        self.done += nodes as u64;
    }

    /// Adds to the count of processed nodes. Fails if a signal has arrived.
    pub(crate) fn add(&mut self, nodes: usize) -> Result<(), CliError> {
        self.count(nodes);
        self.signals.check()?;
        self.line.set(self.done);
        Ok(())
    }

    pub(crate) fn done(&self) -> u64 {
        self.done
    }

    /// Adds the number of nodes processed so far to an error.
    pub(crate) fn stopped(&self, why: CliError) -> CliError {
        match self.done {
            0 => why,
            nodes => CliError::Partly {
                why: Box::new(why),
                nodes,
                done: self.done_what,
            },
        }
    }
}

/// Counts processed bytes. Does not handle Ctrl-C.
pub(crate) struct ByteProgress {
    done: u64,
    line: ProgressLine,
}

impl ByteProgress {
    /// Progress is displayed only if `show` is true and standard error is a terminal.
    pub(crate) fn new(done_what: &str, show: bool) -> ByteProgress {
        ByteProgress {
            done: 0,
            line: ProgressLine::new(format!("MiB {done_what}"), show),
        }
    }

    pub(crate) fn add(&mut self, bytes: u64) {
        self.done += bytes;
        self.line.set(self.done >> 20);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use signal_hook::consts::SIGINT;

    #[test]
    fn ctrl_c_stops_between_steps_and_reports_progress() {
        let mut progress = NodeProgress::new("changed", 0);
        progress.add(256).unwrap();
        signal_hook::low_level::raise(SIGINT).unwrap();
        let why = progress.add(44).unwrap_err();
        assert_eq!(
            progress.stopped(why).to_string(),
            "stopped by signal 2; 300 nodes were changed"
        );
    }
}
