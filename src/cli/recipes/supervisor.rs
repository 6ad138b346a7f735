//! The process between a command such as `lock` and the program that it runs.
//!
//! SIGKILL gives the command no chance to stop the program's descendants, which would then run
//! beside the next holder. The supervisor outlives the command and kills them. If the supervisor is
//! killed instead, the command does that.

use super::process_tree::{ProcessTree, was_killed};
use falconer_runtime::die_with_parent;
use falconer_runtime::logging::stderr_line;
use rustix::process::{Signal, set_parent_process_death_signal, setpgid, setsid};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const OWN_EXECUTABLE: &str = "/proc/self/exe";
/// The first argument of a supervisor. It is followed by the parent's process id, a process group
/// mode and the program.
const MARKER: &str = "--supervise";
const OWN_GROUP: &str = "own-group";
/// Time between SIGTERM and SIGKILL for the processes that a stopped program leaves behind.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// False in an executable that embeds this library without calling [`run_if_requested`].
static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);

/// Returns a command that runs `program` under a supervisor, or directly if this executable cannot
/// act as one. With `own_group` the program leads a new process group; otherwise it stays in this
/// one and can use the terminal.
pub(super) fn command(program: &[OsString], own_group: bool) -> Command {
    if !IS_AVAILABLE.load(Ordering::Relaxed) || !Path::new(OWN_EXECUTABLE).exists() {
        return direct_command(program, own_group);
    }
    let mut command = Command::new(OWN_EXECUTABLE);
    let mode = if own_group { OWN_GROUP } else { "same-group" };
    command
        .arg0("supervisor")
        .args([MARKER, &std::process::id().to_string(), mode])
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
    if let [_, marker, parent, mode, program @ ..] = &std::env::args_os().collect::<Vec<_>>()[..]
        && marker == MARKER
        && let (Some(parent), Some(name)) = (
            parent.to_str().and_then(|id| id.parse().ok()),
            program.first(),
        )
    {
        std::process::exit(
            supervise(parent, program, mode == OWN_GROUP)
                .unwrap_or_else(|error| not_started(name, &error))
                .into(),
        );
    }
}

/// Runs the program and returns its exit code. Its descendants are left running only if it exits by
/// itself, as a script that starts a daemon does.
fn supervise(parent: u32, program: &[OsString], own_group: bool) -> io::Result<u8> {
    let mut signals = Signals::new([SIGCHLD, SIGHUP, SIGINT, SIGTERM])?;
    // Wakes the loop below.
    set_parent_process_death_signal(Some(Signal::CHILD))?;
    let (mut tree, _) = ProcessTree::spawn(&mut direct_command(program, own_group))?;
    // Leaves the parent's process group, which may be killed as a whole.
    if own_group {
        setpgid(None, None)?;
    } else {
        // The kernel takes a parent in another group of the same session for a job-control shell.
        // The caller's group would stop on Ctrl-Z although no shell can resume it, and could get
        // SIGHUP and SIGCONT when the program exits.
        setsid()?;
    }
    let has_parent = || parent_id() == parent;
    let mut is_stopping = false;
    while has_parent() {
        if let Some(code) = tree.exit_code() {
            if is_stopping || was_killed(code) {
                tree.terminate(GRACE_PERIOD, has_parent);
            }
            return Ok(code);
        }
        for signal in signals.wait().filter(|signal| *signal != SIGCHLD) {
            is_stopping = true;
            // The terminal has already sent SIGINT to the parent's process group.
            if own_group || signal != SIGINT {
                tree.signal(signal);
            }
        }
    }
    tree.kill();
    Ok(1)
}
