//! Commands that hold a lock, leadership, group membership or queue item while a child process
//! runs.
//!
//! The child is stopped before another client can acquire the same resource. It is never restarted;
//! that is up to the caller.

mod announcement;
mod backlog;
mod checkpoint;
mod contender;
mod deadline;
mod follow;
mod guard;
mod identities;
mod lock;
mod member;
mod process_tree;
mod queue;
mod reader;
mod supervisor;
mod sys;
mod watch;
mod watch_start;

pub(crate) use lock::Elect;
pub(crate) use lock::Lock;
pub(crate) use member::MemberArgs;
pub(crate) use queue::QueueArgs;
pub(crate) use supervisor::run_if_requested as supervise_if_requested;
pub(crate) use watch::WatchArgs;

use crate::connection::{ClientConnection, ConnectOptions, SessionEvent};
use crate::error::CliError;
use crate::storage::private_files::is_ignored;
use clap::Args;
use falconer_host::names::host_name;
use falconer_runtime::logging::stderr_line;
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM};
use std::process::ExitCode;
use std::time::Instant;

/// A command that chooses its own exit code, usually that of its child process.
pub(crate) trait HoldCommand {
    fn to(&self) -> &ConnectOptions;
    fn hold(&self, connection: &mut ClientConnection) -> Result<u8, CliError>;

    fn execute(&self) -> Result<u8, CliError> {
        hold_in_session(self)
    }
}

/// Connects, runs the command and closes the session, which releases what it held immediately.
fn hold_in_session(command: &(impl HoldCommand + ?Sized)) -> Result<u8, CliError> {
    let mut connection = command.to().open()?;
    connection.take_signals(&handled_signals())?;
    let done = command.hold(&mut connection);
    connection.close();
    done
}

/// Returns the signals that a command and its supervisor handle. Under `nohup`, SIGHUP stays ignored
/// for them and for the program.
fn handled_signals() -> Vec<i32> {
    let mut signals = vec![SIGCHLD, SIGINT, SIGTERM];
    if !is_ignored(SIGHUP) {
        signals.push(SIGHUP);
    }
    signals
}

/// Runs the command, and reports its error.
pub(crate) fn run(command: &impl HoldCommand) -> ExitCode {
    match command.execute() {
        Ok(code) => code.into(),
        Err(CliError::Signal(number)) => ExitCode::from(128 + number as u8),
        Err(error) if error.is_closed_pipe() => ExitCode::SUCCESS,
        Err(error) => {
            stderr_line!("{error}");
            error.exit().into()
        }
    }
}

/// The child command after `--`. Optional unless `REQUIRED` is true.
#[derive(Args, Debug)]
pub(crate) struct ChildProgram<const REQUIRED: bool> {
    /// Command to run, with its arguments.
    #[arg(last = true, required = REQUIRED, value_name = "COMMAND")]
    words: Vec<std::ffi::OsString>,
}

/// Returns `HOSTNAME:PID`, which identifies this process as a holder.
pub(crate) fn own_name() -> String {
    format!("{}:{}", host_name(), std::process::id())
}

/// Retries `attempt` after each reconnect until it gets a reply or the session expires. `attempt`
/// must be idempotent or detect that it has already succeeded.
fn retry_on_disconnect<T>(
    connection: &mut ClientConnection,
    mut attempt: impl FnMut(&mut ClientConnection) -> Result<T, CliError>,
) -> Result<T, CliError> {
    loop {
        match attempt(connection) {
            // The server would close the next connection too.
            Err(error @ CliError::ClosedOnLarge { .. }) => return Err(error),
            Err(error) if error.is_interruption() => wait_for_connection(connection)?,
            done => return done,
        }
    }
}

fn wait_for_connection(connection: &mut ClientConnection) -> Result<(), CliError> {
    // An earlier wait may have taken the event that said so.
    if connection.is_over() {
        return Err(CliError::Expired);
    }
    loop {
        match connection.next_event(None) {
            Some(SessionEvent::Resumed) => return Ok(()),
            Some(SessionEvent::Expired) | None => return Err(CliError::Expired),
            Some(SessionEvent::Signal(number)) if number != SIGCHLD => {
                return Err(CliError::Signal(number));
            }
            Some(_) => {}
        }
    }
}

/// Discards the events up to `deadline`. Fails at a signal or at the end of the session.
fn check_running_until(
    connection: &mut ClientConnection,
    deadline: Instant,
) -> Result<(), CliError> {
    loop {
        match connection.next_event(Some(deadline)) {
            None => return Ok(()),
            Some(SessionEvent::Expired) => return Err(CliError::Expired),
            Some(SessionEvent::Signal(number)) if number != SIGCHLD => {
                return Err(CliError::Signal(number));
            }
            Some(_) => {}
        }
    }
}
