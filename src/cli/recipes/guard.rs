//! Runs a program only while a session and its ephemeral nodes exist.

use super::deadline::{Due, SessionDeadline};
use super::process_tree::{ProcessTree, was_killed};
use super::{ChildProgram, supervisor};
use crate::Exit;
use crate::connection::{ClientConnection, SessionEvent};
use crate::error::CliError;
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;
use signal_hook::consts::{SIGCHLD, SIGTERM};
use std::fs::File;
use std::io::{IsTerminal, Write};
use std::process::Stdio;
use std::time::Instant;

/// The deadline is postponed this many times per session timeout.
const RENEWALS_PER_TIMEOUT: u32 = 24;

/// How a program ended that was covered by the session throughout.
pub(crate) struct ProgramExit {
    pub code: u8,
    /// The last signal that this process has received and passed on to the program.
    pub signal: Option<i32>,
}

struct ChildGuard<'n> {
    tree: ProcessTree,
    /// The ephemeral nodes that must exist, without the chroot.
    nodes: &'n [String],
    deadline: SessionDeadline,
    forwarded: Option<i32>,
}

impl<const REQUIRED: bool> ChildProgram<REQUIRED> {
    pub(crate) fn is_given(&self) -> bool {
        !self.words.is_empty()
    }

    /// Runs the program until it exits or one of `nodes` may be lost. If `input` is given, the
    /// program reads it on standard input; otherwise it inherits this process's standard input.
    pub(crate) fn run_while(
        &self,
        nodes: &[String],
        connection: &mut ClientConnection,
        environment: &[(&str, &str)],
        input: Option<&[u8]>,
    ) -> Result<ProgramExit, CliError> {
        let deadline = SessionDeadline::new(connection)?;
        // This process may have been suspended since it acquired the nodes.
        if deadline.due() > Due::Nothing {
            return Err(CliError::Lost);
        }

        // To read from a terminal, the program must stay in the foreground process group. It may
        // open the terminal itself, as sudo and ssh do for a password.
        let inherits_terminal = input.is_none() && std::io::stdin().is_terminal();
        let own_group = !inherits_terminal && !is_in_foreground();
        let mut command =
            supervisor::command_with_deadline(&self.words, own_group, deadline.timer())?;
        command.envs(environment.iter().copied());
        if input.is_some() {
            command.stdin(Stdio::piped());
        }
        let (tree, stdin) = match ProcessTree::spawn(&mut command) {
            Ok(started) => started,
            Err(error) => {
                let code = supervisor::not_started(&self.words[0], &error);
                return Ok(ProgramExit { code, signal: None });
            }
        };
        if let (Some(input), Some(mut stdin)) = (input.map(Vec::from), stdin) {
            // Write on a separate thread, since the program may read slowly or not at all.
            std::thread::Builder::new()
                .name("input".into())
                .spawn(move || drop(stdin.write_all(&input)))?;
        }
        let mut guard = ChildGuard {
            tree,
            nodes,
            deadline,
            forwarded: None,
        };
        let exit_code = guard.wait(connection);
        if exit_code.is_none_or(was_killed) {
            guard.tree.kill();
        }
        Ok(ProgramExit {
            code: exit_code.ok_or(CliError::Lost)?,
            signal: guard.forwarded,
        })
    }
}

/// Whether this process has a controlling terminal, and is in its foreground process group.
fn is_in_foreground() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()))
}

impl ChildGuard<'_> {
    /// Returns the program's exit code, or `None` as soon as it must not run any longer.
    fn wait(&mut self, connection: &mut ClientConnection) -> Option<u8> {
        let mut sent = Due::Nothing;
        // Sets the watches.
        self.owns_nodes(connection).then_some(())?;
        loop {
            if let Some(code) = self.tree.exit_code() {
                let was_stopped = sent > Due::Nothing
                    || (code == Exit::Unavailable as u8 && self.deadline.due() > Due::Nothing);
                return (!was_stopped).then_some(code);
            }
            let pause = (connection.session_timeout() / RENEWALS_PER_TIMEOUT)
                .min(self.deadline.remaining_after(sent));
            let event = connection.next_event(Some(Instant::now() + pause));

            // A program that has ended by itself keeps its exit code, however late that is seen.
            if self.tree.exit_code().is_some() {
                if let Some(SessionEvent::Signal(number)) = event
                    && number != SIGCHLD
                {
                    self.forwarded = Some(number);
                }
                continue;
            }
            match self.deadline.renew(connection).unwrap_or(Due::Kill) {
                Due::Kill => return None,
                Due::Terminate if sent == Due::Nothing => {
                    sent = Due::Terminate;
                    self.tree.signal(SIGTERM);
                }
                Due::Terminate | Due::Nothing => {}
            }
            match event {
                None | Some(SessionEvent::Signal(SIGCHLD) | SessionEvent::Broken) => {}
                Some(SessionEvent::Signal(number)) => {
                    self.forwarded = Some(number);
                    self.tree.signal(number);
                }
                Some(SessionEvent::Expired) => return None,
                Some(SessionEvent::Resumed | SessionEvent::Watch { .. }) => {
                    self.owns_nodes(connection).then_some(())?
                }
            }
        }
    }

    /// Returns false if a node is known to be deleted or owned by another session. Also sets a
    /// watch on each.
    fn owns_nodes(&self, connection: &mut ClientConnection) -> bool {
        let requests: Vec<_> = self
            .nodes
            .iter()
            .map(|node| Request::Exists {
                path: connection.full_path(node).into(),
                watch: true,
            })
            .collect();
        let replies = connection.call_all(&requests);
        replies
            .iter()
            .flatten()
            .all(|reply| match reply.reply().err {
                Code::OK => reply
                    .reply()
                    .stat()
                    .is_ok_and(|stat| stat.ephemeral_owner == connection.session_id()),
                code => code != Code::NO_NODE,
            })
    }
}
