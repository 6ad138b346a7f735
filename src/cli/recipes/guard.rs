//! Runs a program only while a session and its ephemeral nodes exist.

use super::process_tree::{ProcessTree, was_killed};
use super::{ChildProgram, supervisor};
use crate::connection::{ClientConnection, SessionEvent};
use crate::error::CliError;
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use signal_hook::consts::{SIGCHLD, SIGTERM};
use std::io::{IsTerminal, Write};
use std::process::Stdio;

/// While disconnected, the program gets SIGTERM 1/6 and SIGKILL 1/24 of the session timeout before
/// the session can expire.
const SIGTERM_MARGIN_DIVISOR: u32 = 6;
const SIGKILL_MARGIN_DIVISOR: u32 = 24;

struct ChildGuard<'n> {
    tree: ProcessTree,
    /// The ephemeral nodes that must exist, without the chroot.
    nodes: &'n [String],
    disconnected: bool,
}

impl<const REQUIRED: bool> ChildProgram<REQUIRED> {
    pub(crate) fn is_given(&self) -> bool {
        !self.words.is_empty()
    }

    /// Runs the program until it exits or one of `nodes` may be lost, and returns its exit code. If
    /// `input` is given, the program reads it on standard input; otherwise it inherits this
    /// process's standard input.
    pub(crate) fn run_while(
        &self,
        nodes: &[String],
        connection: &mut ClientConnection,
        environment: &[(&str, &str)],
        input: Option<&[u8]>,
    ) -> Result<u8, CliError> {
        // To read from a terminal, the program must stay in the foreground process group.
        let mut command = supervisor::command(
            &self.words,
            input.is_some() || !std::io::stdin().is_terminal(),
        );
        command.envs(environment.iter().copied());
        if input.is_some() {
            command.stdin(Stdio::piped());
        }
        let (tree, stdin) = match ProcessTree::spawn(&mut command) {
            Ok(started) => started,
            Err(error) => return Ok(supervisor::not_started(&self.words[0], &error)),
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
            disconnected: false,
        };
        let exit_code = guard.wait(connection);
        if exit_code.is_none_or(was_killed) {
            guard.tree.kill();
        }
        exit_code.ok_or(CliError::Lost)
    }
}

impl ChildGuard<'_> {
    /// Returns the program's exit code, or `None` as soon as it must not run any longer.
    fn wait(&mut self, connection: &mut ClientConnection) -> Option<u8> {
        let mut is_stopping = false;
        // Sets the watches.
        self.owns_nodes(connection).then_some(())?;
        loop {
            if let Some(code) = self.tree.exit_code() {
                return (!is_stopping).then_some(code);
            }
            let margin = connection.session_timeout()
                / if is_stopping {
                    SIGKILL_MARGIN_DIVISOR
                } else {
                    SIGTERM_MARGIN_DIVISOR
                };
            match connection
                .next_event(self.disconnected.then(|| connection.alive_until() - margin))
            {
                None if is_stopping => return None,
                None => {
                    is_stopping = true;
                    self.tree.signal(SIGTERM);
                }
                Some(SessionEvent::Signal(SIGCHLD)) => {}
                Some(SessionEvent::Signal(number)) => self.tree.signal(number),
                Some(SessionEvent::Broken) => self.disconnected = true,
                Some(SessionEvent::Expired) => return None,
                Some(SessionEvent::Resumed | SessionEvent::Watch { .. }) => {
                    self.owns_nodes(connection).then_some(())?
                }
            }
        }
    }

    /// Returns false if a node is known to be deleted or owned by another session. Also sets a
    /// watch on each.
    fn owns_nodes(&mut self, connection: &mut ClientConnection) -> bool {
        let requests: Vec<_> = self
            .nodes
            .iter()
            .map(|node| Request::Exists {
                path: connection.full_path(node).into(),
                watch: true,
            })
            .collect();
        let replies = connection.call_all(&requests);
        self.disconnected = matches!(&replies, Err(error) if error.is_interruption());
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
