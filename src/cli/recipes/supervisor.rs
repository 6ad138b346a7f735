//! The process between a command such as `lock` and the program that it runs.
//!
//! SIGKILL gives the command no chance to stop the program's descendants, which would then run
//! beside the next holder. The supervisor outlives the command and kills them. If the supervisor is
//! killed instead, the command does that. Likewise, each of the two enforces the session's deadline
//! while the other is suspended.

use super::deadline::{DeadlineWatch, Due};
use super::process_tree::{ProcessTree, was_killed};
use super::{handled_signals, sys};
use crate::Exit;
use falconer_host::process::die_with_parent;
use falconer_runtime::logging::stderr_line;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Signal, set_parent_process_death_signal, setpgid, setsid};
use signal_hook::consts::{SIGCHLD, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const OWN_EXECUTABLE: &str = "/proc/self/exe";
/// The first argument of a supervisor. It is followed by the parent's process id, a process group
/// mode, the descriptor of the deadline's timer or `NO_TIMER`, and the program.
const MARKER: &str = "--supervise";
const OWN_GROUP: &str = "own-group";
const NO_TIMER: &str = "-";
/// Time between SIGTERM and SIGKILL for the processes that a stopped program leaves behind.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// False in an executable that embeds this library without calling [`run_if_requested`].
static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);

/// Returns a command that runs `program` under a supervisor, or directly if this executable cannot
/// act as one. With `own_group` the program leads a new process group; otherwise it stays in this
/// one and can use the terminal.
pub(super) fn command(program: &[OsString], own_group: bool) -> Command {
    if !is_available() {
        return direct_command(program, own_group);
    }
    supervised_command(program, own_group, NO_TIMER)
}

/// Like [`command`], with a supervisor that stops the program when `timer` fires. It then exits with
/// [`Exit::Unavailable`].
pub(super) fn command_with_deadline(
    program: &[OsString],
    own_group: bool,
    timer: BorrowedFd<'_>,
) -> io::Result<Command> {
    if !is_available() {
        return Ok(direct_command(program, own_group));
    }
    // Lets the supervisor inherit the timer.
    fcntl_setfd(timer, FdFlags::empty())?;
    let timer = timer.as_raw_fd().to_string();
    Ok(supervised_command(program, own_group, &timer))
}

fn is_available() -> bool {
    IS_AVAILABLE.load(Ordering::Relaxed) && Path::new(OWN_EXECUTABLE).exists()
}

fn supervised_command(program: &[OsString], own_group: bool, timer: &str) -> Command {
    let mut command = Command::new(OWN_EXECUTABLE);
    let mode = if own_group { OWN_GROUP } else { "same-group" };
    command
        .arg0("supervisor")
        .args([MARKER, &std::process::id().to_string(), mode, timer])
        .args(program);
    command
}

fn direct_command(program: &[OsString], own_group: bool) -> Command {
    let mut command = Command::new(&program[0]);
    command.args(&program[1..]);
    if own_group {
        command.process_group(0);
    }
    die_with_parent(&mut command);
    command
}

/// Reports a failure to start `program`, and returns the exit code that a shell would use.
pub(super) fn not_started(program: &OsStr, error: &io::Error) -> u8 {
    stderr_line!("cannot start {}: {error}", program.display());
    if error.kind() == ErrorKind::NotFound {
        127
    } else {
        126
    }
}

/// Runs the supervisor and exits, if this process was started by [`command`].
pub(crate) fn run_if_requested() {
    IS_AVAILABLE.store(true, Ordering::Relaxed);
    if let [_, marker, parent, mode, timer, program @ ..] =
        &std::env::args_os().collect::<Vec<_>>()[..]
        && marker == MARKER
        && let (Some(parent), Some(name)) = (
            parent.to_str().and_then(|id| id.parse().ok()),
            program.first(),
        )
    {
        let timer = timer.to_str().and_then(|number| number.parse().ok());
        std::process::exit(
            supervise(parent, program, mode == OWN_GROUP, timer)
                .unwrap_or_else(|error| not_started(name, &error))
                .into(),
        );
    }
}

/// Runs the program and returns its exit code. Its descendants are left running only if it exits by
/// itself, as a script that starts a daemon does.
fn supervise(
    parent: u32,
    program: &[OsString],
    own_group: bool,
    timer: Option<RawFd>,
) -> io::Result<u8> {
    let mut signals = Signals::new(handled_signals())?;
    // Wakes the loop below.
    set_parent_process_death_signal(Some(Signal::CHILD))?;
    let deadline = match timer {
        Some(timer) => DeadlineWatch::start(sys::adopt_inherited(timer)?)?,
        None => DeadlineWatch::default(),
    };

    // Leaves the parent's process group, which may be suspended or killed as a whole. A program that
    // stays in that group has to start first.
    if own_group {
        setpgid(None, None)?;
    }
    let (mut tree, _) = ProcessTree::spawn(&mut direct_command(program, own_group))?;
    if !own_group {
        // The kernel takes a parent in another group of the same session for a job-control shell.
        // The caller's group would stop on Ctrl-Z although no shell can resume it, and could get
        // SIGHUP and SIGCONT when the program exits.
        setsid()?;
    }

    let may_run = || parent_id() == parent && deadline.due() < Due::Kill;
    let mut is_stopping = false;
    let mut has_sent_sigterm = false;
    while may_run() {
        if let Some(code) = tree.exit_code() {
            let is_overdue = deadline.due() > Due::Nothing;
            if is_stopping || is_overdue || was_killed(code) {
                tree.terminate(GRACE_PERIOD, may_run);
            }
            return Ok(if is_overdue {
                Exit::Unavailable as u8
            } else {
                code
            });
        }
        let received: Vec<i32> = signals.wait().filter(|signal| *signal != SIGCHLD).collect();
        let is_overdue = deadline.due() > Due::Nothing;
        for signal in received.into_iter().chain(is_overdue.then_some(SIGTERM)) {
            // The command sends SIGTERM at the deadline too, and a second one makes many programs
            // skip their cleanup.
            if signal == SIGTERM && std::mem::replace(&mut has_sent_sigterm, true) && is_overdue {
                continue;
            }
            is_stopping = true;
            // The terminal has already sent SIGINT to the parent's process group.
            if own_group || signal != SIGINT {
                tree.signal(signal);
            }
        }
    }
    tree.kill();
    Ok(Exit::Unavailable as u8)
}
