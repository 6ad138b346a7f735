//! A child process and all its descendants.
//!
//! This process becomes a subreaper: it adopts the descendants whose parent exits, so none can
//! leave the tree, not even with `setsid`. It reaps all its children, so it must not wait for
//! another child meanwhile.

use falconer_runtime::logging::stderr_line;
use procfs::process::{Process, Stat, all_processes};
use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, set_child_subreaper, wait,
};
use std::process::{ChildStdin, Command};
use std::time::{Duration, Instant};
use std::{io, thread};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct ProcessTree {
    child: Pid,
    /// Processes that were started before the child, such as a `tee` that the calling shell left
    /// behind.
    unrelated: Vec<Pid>,
    exit_code: Option<u8>,
}

impl ProcessTree {
    /// Starts `command`. Also returns its standard input, if that is a pipe.
    pub(super) fn spawn(command: &mut Command) -> io::Result<(ProcessTree, Option<ChildStdin>)> {
        // Emulators may lack this call. The tree then loses only its orphans.
        let _ = set_child_subreaper(Some(getpid()));
        let has_children = wait(WaitOptions::NOHANG).is_ok();
        let unrelated = if has_children {
            descendants(&[])
        } else {
            Vec::new()
        };
        let mut child = command.spawn()?;
        Ok((
            ProcessTree {
                child: Pid::from_child(&child),
                unrelated,
                exit_code: None,
            },
            child.stdin.take(),
        ))
    }

    /// Returns the child's exit code once it has exited. As in a shell, that is 128 plus the signal
    /// number if it was killed.
    pub(super) fn exit_code(&mut self) -> Option<u8> {
        while let Ok(Some((process, status))) = wait(WaitOptions::NOHANG) {
            if process == self.child {
                self.exit_code = status
                    .exit_status()
                    .or(status.terminating_signal().map(|signal| 128 + signal))
                    .map(|code| code as u8);
            }
        }
        self.exit_code
    }

    /// Sends a signal to the child, and to its process group if it leads one.
    pub(super) fn signal(&self, number: i32) {
        let Some(signal) = Signal::from_named_raw(number).filter(|_| self.exit_code.is_none())
        else {
            return;
        };
        // The child may be exiting, so errors are ignored.
        if kill_process_group(self.child, signal).is_err() {
            let _ = kill_process(self.child, signal);
            return;
        }
        // The terminal stops a background group that reads from it, and no shell knows this one.
        let _ = kill_process_group(self.child, Signal::CONT);
    }

    /// Sends SIGTERM to all processes. Kills those that remain after `grace`, or as soon as
    /// `may_wait` returns false.
    pub(super) fn terminate(&mut self, grace: Duration, may_wait: impl Fn() -> bool) {
        let deadline = Instant::now() + grace;
        self.signal_all(Signal::TERM);
        while !descendants(&self.unrelated).is_empty() && Instant::now() < deadline && may_wait() {
            thread::sleep(POLL_INTERVAL);
        }
        self.kill();
    }

    /// Kills all processes and waits until they have exited.
    pub(super) fn kill(&mut self) {
        self.signal(Signal::KILL.as_raw());
        // A process may start another between the listing and the signal.
        while self.signal_all(Signal::KILL) > 0 {
            thread::sleep(POLL_INTERVAL);
        }
        self.exit_code();
        for process in descendants(&self.unrelated) {
            stderr_line!(
                "cannot stop process {}: it belongs to another user",
                process.as_raw_pid()
            );
        }
    }

    /// Returns the number of processes that received the signal.
    fn signal_all(&self, signal: Signal) -> usize {
        descendants(&self.unrelated)
            .into_iter()
            .filter(|process| kill_process(*process, signal).is_ok())
            .count()
    }
}

/// Returns true if a shell would report a process that a signal killed with this exit code.
pub(super) fn was_killed(exit_code: u8) -> bool {
    (129..=192).contains(&exit_code)
}

/// Returns the running descendants of this process, parents first, except for the subtrees of
/// `excluded`.
fn descendants(excluded: &[Pid]) -> Vec<Pid> {
    // The numbers in a /proc of another PID namespace would name other processes.
    if !Process::myself().is_ok_and(|own| own.pid == getpid().as_raw_pid()) {
        return Vec::new();
    }

    let processes = all_processes().into_iter().flatten().flatten();
    let mut others: Vec<(Pid, Pid)> = processes
        .flat_map(|process| process.stat())
        .filter(is_running)
        .filter_map(|stat| Pid::from_raw(stat.pid).zip(Pid::from_raw(stat.ppid)))
        .filter(|(id, _)| !excluded.contains(id))
        .collect();
    let mut tree = vec![getpid()];
    let mut next = 0;
    while let Some(&current) = tree.get(next) {
        tree.extend(
            others
                .extract_if(.., |(_, parent)| *parent == current)
                .map(|(id, _)| id),
        );
        next += 1;
    }
    tree.split_off(1)
}

fn is_running(process: &Stat) -> bool {
    // A process whose main thread has exited appears as a zombie while its other threads run.
    process.state != 'Z' || process.num_threads != 1
}
