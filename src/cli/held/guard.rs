//! Supervises a child process that may run only while a session and its ephemeral node exist.

use super::ChildProgram;
use crate::connection::{ClientConnection, SessionEvent};
use crate::error::CliError;
use falconer_runtime::logging::tell_line;
use falconer_runtime::{die_with_parent, send_signal};
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use signal_hook::consts::{SIGCHLD, SIGINT, SIGKILL, SIGTERM};
use std::io::{ErrorKind, IsTerminal, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};

/// While disconnected, the child gets SIGTERM 1/6 and SIGKILL 1/24 of the session timeout before the session can expire.
const SIGTERM_MARGIN_DIVISOR: u32 = 6;
const SIGKILL_MARGIN_DIVISOR: u32 = 24;

pub struct ChildGuard {
    child: Child,
    /// True if the child leads its own process group, so that signals also reach its descendants.
    group: bool,
    /// The ephemeral node that must exist, without the chroot.
    node: String,
    /// True while disconnected.
    disconnected: bool,
}

impl<const REQUIRED: bool> ChildProgram<REQUIRED> {
    pub fn is_given(&self) -> bool {
        !self.words.is_empty()
    }

    /// Builds the command with these additional environment variables.
    pub fn command(&self, environment: &[(&str, &str)]) -> Command {
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]).envs(environment.iter().copied());
        die_with_parent(&mut command);
        command
    }

    /// Reports a failure to start and returns the exit code that a shell would use.
    pub fn not_started(&self, error: &std::io::Error) -> u8 {
        tell_line!("cannot start {}: {error}", self.words[0].to_string_lossy());
        if error.kind() == ErrorKind::NotFound { 127 } else { 126 }
    }

    /// Runs the program until it exits or `node` may be lost, and returns its exit code. If `input` is given, the program reads it on
    /// standard input; otherwise it inherits this process's standard input.
    pub fn run_while(
        &self,
        node: &str,
        to: &mut ClientConnection,
        environment: &[(&str, &str)],
        input: Option<&[u8]>,
    ) -> Result<u8, CliError> {
        let mut command = self.command(environment);
        // To read from a terminal, the child must stay in the foreground process group.
        let group = input.is_some() || !std::io::stdin().is_terminal();
        if group {
            command.process_group(0);
        }
        if input.is_some() {
            command.stdin(Stdio::piped());
        }
        let mut child = match command.spawn() {
            Ok(child) => child,
            Err(error) => return Ok(self.not_started(&error)),
        };
        if let (Some(input), Some(mut stdin)) = (input.map(Vec::from), child.stdin.take()) {
            // Write on a separate thread, since the child may read slowly or not at all.
            std::thread::Builder::new().name("input".into()).spawn(move || drop(stdin.write_all(&input)))?;
        }
        ChildGuard { child, group, node: node.into(), disconnected: false }.watch(to)
    }
}

/// Converts an exit status to a shell-style code: 128 plus the signal number if the process was killed.
pub fn exit_code(status: ExitStatus) -> u8 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)) as u8
}

impl ChildGuard {
    fn watch(&mut self, to: &mut ClientConnection) -> Result<u8, CliError> {
        let mut asked = false;
        // Sets the watch.
        if !self.is_alive(to) {
            return self.kill();
        }
        loop {
            if let Some(status) = self.child.try_wait()? {
                return if asked { Err(CliError::Lost) } else { Ok(exit_code(status)) };
            }
            let before_end = to.session_timeout() / if asked { SIGKILL_MARGIN_DIVISOR } else { SIGTERM_MARGIN_DIVISOR };
            let deadline = self.disconnected.then(|| to.alive_until() - before_end);
            match to.next_event(deadline) {
                None if asked => return self.kill(),
                None => {
                    asked = true;
                    send_signal(&self.child, SIGTERM, self.group);
                }
                Some(SessionEvent::Signal(SIGCHLD)) => {}
                // The terminal has already sent SIGINT to the whole process group.
                Some(SessionEvent::Signal(SIGINT)) if !self.group => {}
                Some(SessionEvent::Signal(number)) => send_signal(&self.child, number, self.group),
                Some(SessionEvent::Broken) => self.disconnected = true,
                Some(SessionEvent::Expired) => return self.kill(),
                Some(SessionEvent::Resumed | SessionEvent::Watch { .. }) => {
                    if !self.is_alive(to) {
                        return self.kill();
                    }
                }
            }
        }
    }

    /// Returns false if the node is known to be deleted or owned by another session. Also sets a watch on it.
    fn is_alive(&mut self, to: &mut ClientConnection) -> bool {
        let answer = to.call(&Request::Exists { path: to.full_path(&self.node).into(), watch: true }, &self.node);
        self.disconnected = matches!(&answer, Err(error) if error.is_interruption());
        match answer {
            Ok(answer) => answer.reply().stat().is_ok_and(|stat| stat.ephemeral_owner == to.session_id()),
            Err(error) => !error.is(Code::NO_NODE),
        }
    }

    fn kill(&mut self) -> Result<u8, CliError> {
        send_signal(&self.child, SIGKILL, self.group);
        self.child.wait()?;
        Err(CliError::Lost)
    }
}
