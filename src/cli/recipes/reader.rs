//! Waits until the reader of standard output has read what was printed, without ignoring signals.
//!
//! A completed write proves nothing: a pipe buffers thousands of lines, and discards them when its
//! reader exits.

use super::{check_running_until, handled_signals, sys};
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::output::{CommandOutput, NodeDataJson, NodeJson};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::{ioctl_fionread, retry_on_intr};
use signal_hook::consts::SIGCHLD;
use signal_hook::iterator::Signals;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::thread;
use std::time::{Duration, Instant};

/// The kernel has no event for a pipe that becomes empty, so the command polls at growing
/// intervals.
const PAUSE_MIN: Duration = Duration::from_micros(50);
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// How long a command that only prints may take to stop by itself after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Prints a queue item, and returns like [`wait_until_read`]. The end of the session is an error
/// too.
pub(super) fn hand_over(
    path: &str,
    item: &[u8],
    is_json: bool,
    connection: &mut ClientConnection,
) -> Result<Option<i32>, CliError> {
    // The write blocks if the item is larger than the pipe, and a signal must still free the claim.
    let (path, item) = (path.to_owned(), item.to_vec());
    let writer = thread::Builder::new()
        .name("output".into())
        .spawn(move || print(&path, &item, is_json))?;
    let signal = wait_until(
        || Ok(writer.is_finished() && is_all_read()?),
        |pause| check_running_until(connection, Instant::now() + pause),
    )?;
    writer.join().expect("printing does not panic")?;
    Ok(signal)
}

/// Waits until all output has been read. A closed pipe or a failure of `sleep` before that is an
/// error. Returns a signal that `sleep` has met after the reader had finished.
pub(super) fn wait_until_read(
    sleep: impl FnMut(Duration) -> Result<(), CliError>,
) -> Result<Option<i32>, CliError> {
    wait_until(is_all_read, sleep)
}

/// Lets a signal end the process even while a full pipe blocks its output.
pub(super) fn exit_soon_after_signal() -> io::Result<()> {
    let mut signals = Signals::new(handled_signals())?;
    thread::Builder::new().name("exit".into()).spawn(move || {
        if let Some(number) = signals.forever().find(|number| *number != SIGCHLD) {
            thread::sleep(STOP_TIMEOUT);
            std::process::exit(128 + number);
        }
    })?;
    Ok(())
}

fn print(path: &str, item: &[u8], is_json: bool) -> Result<(), CliError> {
    let mut out = CommandOutput::new(is_json, false);
    if is_json {
        out.record(&NodeJson {
            path,
            data: Some(NodeDataJson::of(Some(item))),
            stat: None,
        })?;
    } else {
        out.data_line(item)?;
    }
    Ok(out.flush()?)
}

fn wait_until(
    is_done: impl Fn() -> io::Result<bool>,
    mut sleep: impl FnMut(Duration) -> Result<(), CliError>,
) -> Result<Option<i32>, CliError> {
    let mut pause = PAUSE_MIN;
    while !is_done()? {
        match sleep(pause) {
            // Otherwise the next run would repeat what the reader has just read.
            Err(CliError::Signal(number)) if is_done().unwrap_or(false) => return Ok(Some(number)),
            slept => slept?,
        }
        pause = PAUSE_MAX.min(2 * pause);
    }
    Ok(None)
}

/// Returns true if no output is left unread. A file or a terminal has no reader to wait for.
fn is_all_read() -> io::Result<bool> {
    let stdout = io::stdout();
    let is_read = match FileType::from_raw_mode(fstat(&stdout)?.st_mode) {
        FileType::Fifo => {
            // Comes first, because a reader may read the item and exit between the two calls.
            let is_closed = has_error(&stdout)?;
            match ioctl_fionread(&stdout)? {
                0 => Some(true),
                _ => (!is_closed).then_some(false),
            }
        }
        FileType::Socket => {
            // A peer that closes with unread data sets an error, and then empties the queue.
            let is_empty = !sys::has_queued_output(stdout.as_fd())?;
            (!has_error(&stdout)?).then_some(is_empty)
        }
        _ => Some(true),
    };
    is_read.ok_or(ErrorKind::BrokenPipe.into())
}

fn has_error(output: &impl AsFd) -> io::Result<bool> {
    let mut polled = [PollFd::new(output, PollFlags::empty())];
    retry_on_intr(|| poll(&mut polled, Some(&Timespec::default())))?;
    Ok(polled[0].revents().contains(PollFlags::ERR))
}
