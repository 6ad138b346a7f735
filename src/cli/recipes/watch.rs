//! `watch`: reports each change to a node or subtree, by printing it or by running a program.

use super::checkpoint::{Checkpoint, Unfinished};
use super::follow::{FeedHandler, feed_error};
use super::identities;
use super::process_tree::{ProcessTree, was_killed};
use super::watch_start::WatchStart;
use super::{ChildProgram, HoldCommand, hold_in_session, reader, retry_on_disconnect, supervisor};
use crate::connection::{ClientConnection, ConnectOptions, SessionEvent, access_to};
use crate::error::CliError;
use crate::output::CommandOutput;
use crate::{path, watch};
use clap::Args;
use falconer_client::{FeedOptions, parse_feed_start};
use falconer_wire::feed::FeedStart;
use falconer_wire::request::Request;
use signal_hook::consts::SIGCHLD;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

/// Print changes as they happen, or run a command for each.
///
/// The command receives FALCONER_EVENT (NodeCreated, NodeDeleted, NodeDataChanged or
/// NodeChildrenChanged) and FALCONER_PATH in its environment. Changes that occur while it runs are
/// queued. After a reconnect, a Resumed event for the watched path signals that changes may have
/// been missed. With -1, that event counts only if a change was missed.
///
/// With --from or --checkpoint, the changes come from Falconer's change feed and none is missed.
/// The events are then NodeCreated, NodeDeleted, NodeDataChanged, NodeAclChanged, NodeRevoked and
/// NodeExisting. The command also receives FALCONER_ZXID, and the node's data on its standard
/// input.
#[derive(Args, Debug)]
pub struct WatchArgs {
    /// Path of the node to watch.
    #[arg(value_parser = path::node_to_read)]
    path: String,
    /// Watch all descendants too.
    #[arg(short = 'R')]
    recursive: bool,
    /// Exit after the first change.
    #[arg(short = '1', long)]
    once: bool,
    /// Follow the change feed from: now, snapshot (the existing nodes first), a zxid or a position
    /// (the changes after it). From a zxid, only operators get changes older than the maximum
    /// session timeout.
    #[arg(long, value_name = "START", value_parser = parse_feed_start)]
    from: Option<FeedStart>,
    /// Record each finished change in this file. If the file exists, continue from there instead of
    /// --from.
    #[arg(long, value_name = "FILE")]
    checkpoint: Option<PathBuf>,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    program: ChildProgram<false>,
    #[command(flatten)]
    connect: ConnectOptions,
}

impl HoldCommand for WatchArgs {
    fn to(&self) -> &ConnectOptions {
        &self.connect
    }

    fn execute(&self) -> Result<u8, CliError> {
        if self.from.is_some() || self.checkpoint.is_some() {
            self.follow()
        } else {
            hold_in_session(self)
        }
    }

    fn hold(&self, connection: &mut ClientConnection) -> Result<u8, CliError> {
        let mut out = CommandOutput::new(self.json, false);
        let mut queued = VecDeque::new();
        if !self.program.is_given() {
            reader::exit_soon_after_signal()?;
        }
        let start = self.once.then(|| self.start(connection)).transpose()?;
        self.set(connection)?;
        loop {
            let (event, path) = match queued.pop_front().or_else(|| connection.next_event(None)) {
                Some(SessionEvent::Watch { kind, path }) => (watch::name(kind), path),
                Some(SessionEvent::Resumed) => {
                    self.set(connection)?;
                    if let Some(start) = &start
                        && !retry_on_disconnect(connection, |to| start.has_changed(to))?
                    {
                        continue;
                    }
                    ("Resumed", self.path.clone())
                }
                Some(SessionEvent::Signal(SIGCHLD) | SessionEvent::Broken) => continue,
                Some(SessionEvent::Signal(number)) => return Err(CliError::Signal(number)),
                Some(SessionEvent::Expired) | None => return Err(CliError::Expired),
            };
            let code = if self.program.is_given() {
                self.run_program(event, &path, connection, &mut queued)
            } else {
                watch::print(event, &path, &mut out).map(|()| 0)?
            };
            if self.once || code != 0 {
                return Ok(code);
            }
        }
    }
}

impl WatchArgs {
    fn follow(&self) -> Result<u8, CliError> {
        let access = self.connect.access()?;
        let access = access_to(&access.server, &access);
        let options = FeedOptions::with_access(access.clone(), &self.path);
        let options = options.recursive(self.recursive);
        let options = options.timeout(Duration::from_secs(self.connect.timeout_s().into()));
        let path = options
            .full_path()
            .map_err(|error| feed_error(error, false))?;
        let checkpoint = self
            .checkpoint
            .as_ref()
            .map(|file| Checkpoint::lock(file, &path, self.recursive))
            .transpose()?;
        let saved = checkpoint
            .as_ref()
            .map(Checkpoint::load)
            .transpose()?
            .flatten();
        let (start, mut unfinished) = saved.unwrap_or((self.from.unwrap_or(FeedStart::Now), None));
        let open = |start| {
            options
                .open(start)
                .map_err(|error| feed_error(error, saved.is_some()))
        };
        let mut feed = open(start)?;
        if let Some(file) = &self.checkpoint {
            let is_resuming = saved.is_some();
            identities::check_and_record(file, &access, self.connect.timeout_s(), is_resuming)?;
        }
        let mut handler = FeedHandler::new(&self.program.words, self.json, checkpoint)?;
        if let (FeedStart::Position(at), Some(Unfinished::Snapshot)) = (start, unfinished) {
            if let code @ 1.. = handler.repeat_snapshot(&mut open(FeedStart::Snapshot)?, at)? {
                return Ok(code);
            }
            unfinished = None;
        }
        handler.run(&mut feed, start, unfinished, self.once)
    }

    fn start(&self, connection: &mut ClientConnection) -> Result<WatchStart<'_>, CliError> {
        retry_on_disconnect(connection, |connection| {
            WatchStart::read(connection, &self.path, self.recursive)
        })
    }

    fn set(&self, connection: &mut ClientConnection) -> Result<(), CliError> {
        let mode = i32::from(self.recursive);
        retry_on_disconnect(connection, |connection| {
            connection
                .call(
                    &Request::AddWatch {
                        path: connection.full_path(&self.path).into(),
                        mode,
                    },
                    &self.path,
                )
                .map(drop)
        })
    }

    /// Runs the program and returns its exit code. Meanwhile passes signals on to it, and adds the
    /// events that arrive to `queued`.
    fn run_program(
        &self,
        event: &str,
        path: &str,
        connection: &mut ClientConnection,
        queued: &mut VecDeque<SessionEvent>,
    ) -> u8 {
        let mut command = supervisor::command(&self.program.words, false);
        let mut tree = match ProcessTree::spawn(
            command.envs([("FALCONER_EVENT", event), ("FALCONER_PATH", path)]),
        ) {
            Ok((tree, _)) => tree,
            Err(error) => return supervisor::not_started(&self.program.words[0], &error),
        };
        loop {
            if let Some(code) = tree.exit_code() {
                if was_killed(code) {
                    tree.kill();
                }
                return code;
            }
            match connection.next_event(None) {
                Some(SessionEvent::Signal(SIGCHLD)) => {}
                Some(SessionEvent::Signal(number)) => {
                    tree.signal(number);
                    queued.push_front(SessionEvent::Signal(number));
                }
                event => queued.extend(event),
            }
        }
    }
}
