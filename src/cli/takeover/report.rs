//! Progress output of a switch. A separate thread writes it, so that a slow or closed standard
//! output can neither stall nor abort the switch.

use falconer_host::escape::Escaped;
use std::io::{self, Write};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

/// Maximum time to wait for the last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct SwitchReport {
    begin: Instant,
    lines: Sender<String>,
    /// Disconnects when the writer thread exits.
    writes: Receiver<()>,
}

impl SwitchReport {
    /// Starts the thread that writes to standard output.
    pub(super) fn begin() -> SwitchReport {
        let (lines, to_write) = mpsc::channel::<String>();
        let (alive, writes) = mpsc::channel::<()>();
        thread::spawn(move || {
            // Lines that cannot be written are dropped.
            for line in &to_write {
                let _ = io::stdout().write_all(line.as_bytes());
            }
            drop(alive);
        });
        SwitchReport {
            begin: Instant::now(),
            lines,
            writes,
        }
    }

    pub(super) fn progress(&self, what: &str) {
        let line = format!(
            "{:7.3} s  {}\n",
            self.begin.elapsed().as_secs_f64(),
            Escaped(what)
        );
        self.lines
            .send(line)
            .expect("the writer thread outlives the sender");
    }

    /// Waits briefly for the remaining lines to be written.
    pub(super) fn end(self) {
        drop(self.lines);
        let _ = self.writes.recv_timeout(FLUSH_TIMEOUT);
    }
}
