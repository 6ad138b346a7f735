//! Standard error for the server's log. A dedicated thread writes it, because a write can block for
//! as long as a log collector or a disk hangs. Lines that overflow its queue are dropped.

use crate::os::sys;
use std::io::{self, Write};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const QUEUE_BYTES_MAX: usize = 1 << 20;
const STACK_BYTES: usize = 128 << 10;
/// How long a caller waits for an idle writer, so that its line is normally out before a crash.
const LINE_WAIT: Duration = Duration::from_millis(5);
/// How long an exit or a restart waits for the queued lines.
const FLUSH_WAIT: Duration = Duration::from_secs(1);

static QUEUE: Mutex<LineQueue> = Mutex::new(LineQueue::EMPTY);
/// Notified whenever `LineQueue::is_busy` changes.
static CHANGED: Condvar = Condvar::new();

struct LineQueue {
    lines: Vec<Vec<u8>>,
    bytes: usize,
    /// The number of lines that were dropped after `lines`.
    dropped: u64,
    /// The CPUs to which the writer must move.
    cpus: Option<Vec<usize>>,
    /// The writer has work, here or in progress.
    is_busy: bool,
}

impl LineQueue {
    const EMPTY: LineQueue = LineQueue {
        lines: Vec::new(),
        bytes: 0,
        dropped: 0,
        cpus: None,
        is_busy: false,
    };

    fn push(&mut self, line: &[u8]) {
        if self.bytes < QUEUE_BYTES_MAX {
            self.bytes += line.len();
            self.lines.push(line.into());
        } else {
            self.dropped += 1;
        }
    }
}

fn lock() -> MutexGuard<'static, LineQueue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Wakes the writer, and waits up to `wait` for it to finish.
fn hand_over(mut queue: MutexGuard<'_, LineQueue>, wait: Duration) {
    queue.is_busy = true;
    CHANGED.notify_all();
    drop(CHANGED.wait_timeout_while(queue, wait, |queue| queue.is_busy));
}

/// Queues each buffer as one line.
pub(super) struct LogOutput;

impl Write for LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut queue = lock();
        queue.push(line);
        if !queue.is_busy {
            hand_over(queue, LINE_WAIT);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) fn start_writer(is_json: bool) -> io::Result<()> {
    std::thread::Builder::new()
        .name("messages".into())
        .stack_size(STACK_BYTES)
        .spawn(move || write_lines(is_json))?;
    sys::at_exit(flush);
    Ok(())
}

/// Moves the writer, which starts before the server has placed its threads.
pub(crate) fn confine_writer(cpus: &[usize]) {
    if super::LOG.get().is_some() {
        let mut queue = lock();
        queue.cpus = Some(cpus.into());
        hand_over(queue, FLUSH_WAIT);
    }
}

/// Waits a limited time for the queued lines to be written.
pub(crate) extern "C" fn flush() {
    drop(CHANGED.wait_timeout_while(lock(), FLUSH_WAIT, |queue| queue.is_busy));
}

/// Errors are ignored, because there is nowhere to report them.
fn write_lines(is_json: bool) {
    loop {
        let work = take_work();
        if let Some(cpus) = work.cpus {
            let _ = sys::stay_on(&cpus);
        }

        let notice = (work.dropped > 0).then(|| drop_notice(work.dropped, is_json).into_bytes());
        // One write per line, because other processes may share the descriptor.
        for line in work.lines.into_iter().chain(notice) {
            let _ = io::stderr().write_all(&line);
        }
    }
}

fn take_work() -> LineQueue {
    let mut queue = lock();
    while queue.lines.is_empty() && queue.cpus.is_none() {
        queue.is_busy = false;
        CHANGED.notify_all();
        queue = CHANGED.wait(queue).unwrap_or_else(PoisonError::into_inner);
    }

    let work = std::mem::replace(&mut *queue, LineQueue::EMPTY);
    queue.is_busy = true;
    work
}

fn drop_notice(lines: u64, is_json: bool) -> String {
    let message = "the log's reader stalled";
    if is_json {
        let event =
            serde_json::json!({ "level": "WARN", "message": message, "dropped_lines": lines });
        format!("{event}\n")
    } else {
        format!("falconer: {message}; dropped {lines} lines\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_counts_the_lines_that_it_drops() {
        let mut queue = LineQueue::EMPTY;
        for _ in 0..1030 {
            queue.push(&[b'x'; 1024]);
        }
        assert_eq!((queue.lines.len(), queue.dropped), (1024, 6));
        assert!(drop_notice(queue.dropped, false).ends_with("dropped 6 lines\n"));
    }
}
