//! Standard error for the server's log. A reader that has stalled, such as a hung log collector,
//! loses lines instead of blocking the threads that write them.
//!
//! Writes are synchronous, so that a line is out before a crash. The descriptor stays blocking,
//! because other processes may share it.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::io::{self, Write};
use std::sync::Mutex;

/// A write of up to this size does not block on a pipe or socket that is ready.
const PIECE_BYTES: usize = libc::PIPE_BUF;
/// How long the reader may take to make room. It must stay well below the election timeout.
const READER_WAIT: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 100_000_000,
};

/// Lines dropped since the reader stalled.
static DROPPED: Mutex<u64> = Mutex::new(0);

/// Writes each buffer as one line.
#[derive(Clone, Copy)]
pub(crate) struct LogOutput {
    pub is_json: bool,
}

impl LogOutput {
    fn drop_notice(self, lines: u64) -> String {
        // The last line may have been cut short.
        if self.is_json {
            format!(
                "\n{}\n",
                serde_json::json!({ "level": "WARN", "message": "the log's reader stalled", "dropped_lines": lines })
            )
        } else {
            format!("\nfalconer: the log's reader stalled; dropped {lines} lines\n")
        }
    }
}

impl Write for LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut dropped = DROPPED
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        if *dropped > 0 && write_within(self.drop_notice(*dropped).as_bytes(), Timespec::default())
        {
            *dropped = 0;
        }
        if *dropped > 0 || !write_within(line, READER_WAIT) {
            *dropped += 1;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns false if the reader made no room within `wait`. Write errors are ignored, because there
/// is nowhere to report them.
fn write_within(bytes: &[u8], wait: Timespec) -> bool {
    let mut stderr = io::stderr().lock();
    bytes.chunks(PIECE_BYTES).all(|piece| {
        let is_ready = rustix::io::retry_on_intr(|| {
            poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&wait))
        }) != Ok(0);
        if is_ready {
            let _ = stderr.write_all(piece);
        }
        is_ready
    })
}
