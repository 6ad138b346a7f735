//! Progress reporting and Ctrl-C handling for long operations. Progress goes to standard error if
//! that is a terminal.

use super::interrupt::DeferredSignals;
use crate::error::CliError;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

const SHOW_EVERY: Duration = Duration::from_millis(200);

/// Counts processed nodes. While it exists, SIGINT and SIGTERM stop the operation only between
/// steps.
pub(crate) struct NodeProgress {
    /// Past participle for messages, such as "deleted".
    done_what: &'static str,
    done: u64,
    /// 0 if unknown.
    total: u64,
    terminal: bool,
    shown: Option<Instant>,
    started: Instant,
    signals: DeferredSignals,
}

impl NodeProgress {
    pub(crate) fn new(done_what: &'static str, total: u64) -> NodeProgress {
        let terminal = std::io::stderr().is_terminal();
        NodeProgress {
            done_what,
            done: 0,
            total,
            terminal,
            shown: None,
            started: Instant::now(),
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
        let since = self.shown.unwrap_or(self.started);
        if self.terminal && since.elapsed() >= SHOW_EVERY {
            self.shown = Some(Instant::now());
            let of = if self.total > 0 {
                format!(" of {}", self.total)
            } else {
                String::new()
            };
            // Progress output is best effort.
            let _ = write!(
                std::io::stderr(),
                "\r{}{of} nodes {} ",
                self.done,
                self.done_what
            );
        }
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

impl Drop for NodeProgress {
    fn drop(&mut self) {
        if self.shown.is_some() {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

/// Counts processed bytes. Does not handle Ctrl-C.
pub(crate) struct ByteProgress {
    done_what: &'static str,
    done: u64,
    terminal: bool,
    shown: Instant,
    has_shown: bool,
}

impl ByteProgress {
    /// Progress is displayed only if `show` is true and standard error is a terminal.
    pub(crate) fn new(done_what: &'static str, show: bool) -> ByteProgress {
        let terminal = show && std::io::stderr().is_terminal();
        ByteProgress {
            done_what,
            done: 0,
            terminal,
            shown: Instant::now(),
            has_shown: false,
        }
    }

    pub(crate) fn add(&mut self, bytes: u64) {
        self.done += bytes;
        if self.terminal && self.shown.elapsed() >= SHOW_EVERY {
            self.shown = Instant::now();
            self.has_shown = true;
            // Progress output is best effort.
            let _ = write!(
                std::io::stderr(),
                "\r{} MiB {} ",
                self.done >> 20,
                self.done_what
            );
        }
    }
}

impl Drop for ByteProgress {
    fn drop(&mut self) {
        if self.has_shown {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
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
