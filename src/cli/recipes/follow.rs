//! `watch --from`: reports the changes of the change feed, and records each finished one in the
//! checkpoint.
//!
//! A change is recorded after it has been handled. A crash in between repeats that one change.

use super::checkpoint::{Checkpoint, Unfinished};
use super::process_tree::{ProcessTree, was_killed};
use super::{handled_signals, reader, supervisor};
use crate::error::CliError;
use crate::output::{CommandOutput, NodeDataJson, NodeJson};
use falconer_client::{ConsumerError, FeedConsumer, FeedEvent, NodeUpdate};
use falconer_runtime::logging::stderr_line;
use falconer_wire::feed::{FeedChangeKind, FeedPosition, FeedStart};
use serde::Serialize;
use signal_hook::consts::SIGCHLD;
use signal_hook::iterator::Signals;
use std::ffi::OsString;
use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

/// Longest delay before a signal is noticed.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Serialize)]
struct ChangeJson<'a> {
    event: &'static str,
    zxid: String,
    /// Absent for the nodes of a snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    time_ms: Option<i64>,
    #[serde(flatten)]
    node: NodeJson<'a>,
}

/// Handles the events of one feed.
pub(super) struct FeedHandler<'a> {
    /// The command to run for each change. If it is empty, changes are printed.
    program: &'a [OsString],
    out: CommandOutput,
    checkpoint: Option<Checkpoint>,
    signals: Signals,
    /// A signal that arrived while a change was handled.
    stop_signal: Option<i32>,
}

impl<'a> FeedHandler<'a> {
    pub(super) fn new(
        program: &'a [OsString],
        json: bool,
        checkpoint: Option<Checkpoint>,
    ) -> Result<FeedHandler<'a>, CliError> {
        let signals = Signals::new(handled_signals())?;
        if program.is_empty() {
            reader::exit_soon_after_signal()?;
        }
        Ok(FeedHandler {
            program,
            out: CommandOutput::new(json, false),
            checkpoint,
            signals,
            stop_signal: None,
        })
    }

    /// Repeats the snapshot at `at`, as far as its nodes are in the new snapshot that `feed` starts
    /// with. The feed from `at` then reports what has happened to them since. Returns the exit
    /// code.
    pub(super) fn repeat_snapshot(
        &mut self,
        feed: &mut FeedConsumer,
        at: FeedPosition,
    ) -> Result<u8, CliError> {
        loop {
            self.check_signals()?;
            let event = feed
                .recv_timeout(SIGNAL_INTERVAL)
                .map_err(|error| feed_error(error, true))?;
            if let Some(FeedEvent::Snapshot { mut nodes, .. }) = event {
                nodes.retain(|node| node.stat.is_some_and(|stat| stat.czxid <= at.zxid.into()));
                return self.handle_snapshot(&nodes, at);
            }
        }
    }

    fn handle_snapshot(&mut self, nodes: &[NodeUpdate], at: FeedPosition) -> Result<u8, CliError> {
        self.save(&at.to_string(), Some(Unfinished::Snapshot))?;
        for node in nodes {
            if let code @ 1.. = self.handle(node, at, None)? {
                return Ok(code);
            }
        }
        self.save(&at.to_string(), None).map(|()| 0)
    }

    /// Handles the feed, which begins at `start`, except for the finished changes of an
    /// `unfinished` transaction. Returns the exit code.
    pub(super) fn run(
        &mut self,
        feed: &mut FeedConsumer,
        start: FeedStart,
        mut unfinished: Option<Unfinished>,
        once: bool,
    ) -> Result<u8, CliError> {
        let mut previous = if let FeedStart::Position(position) = start {
            Some(position)
        } else {
            None
        };
        let mut is_connected = true;
        loop {
            self.check_signals()?;
            let Some(event) = feed
                .recv_timeout(SIGNAL_INTERVAL)
                .map_err(|error| feed_error(error, self.checkpoint.is_some()))?
            else {
                continue;
            };
            match (
                &event,
                std::mem::replace(&mut is_connected, event.position().is_some()),
            ) {
                (FeedEvent::Disconnected { reason }, _) => {
                    stderr_line!("disconnected, retrying: {reason}")
                }
                (_, false) => stderr_line!("reconnected"),
                (_, true) => {}
            }
            let Some(position) = event.position() else {
                continue;
            };
            match event {
                FeedEvent::Snapshot { nodes, .. } => {
                    if let code @ 1.. = self.handle_snapshot(&nodes, position)? {
                        return Ok(code);
                    }
                }
                FeedEvent::Changes {
                    time_ms, changes, ..
                } => {
                    // Releases up to 0.7.0 may send no position before the first transaction. They
                    // accept a bare zxid of any age.
                    let before = previous.map_or_else(
                        || position.zxid.previous().to_string(),
                        |previous| previous.to_string(),
                    );
                    let skip = match unfinished.take() {
                        // With other credentials, the first visible transaction may be a different
                        // one.
                        Some(Unfinished::Transaction { of, done }) if of == position.zxid => done,
                        _ => 0,
                    };
                    if previous.is_none() && skip == 0 {
                        self.save(&before, None)?;
                    }
                    for (index, change) in changes.iter().enumerate().skip(skip) {
                        if let code @ 1.. = self.handle(change, position, Some(time_ms))? {
                            return Ok(code);
                        }
                        match index + 1 {
                            done if done < changes.len() => self.save(
                                &before,
                                Some(Unfinished::Transaction {
                                    of: position.zxid,
                                    done,
                                }),
                            )?,
                            _ => self.save(&position.to_string(), None)?,
                        }
                        if once {
                            return Ok(0);
                        }
                    }
                }
                _ => self.save(&position.to_string(), unfinished)?,
            }
            previous = Some(position);
        }
    }

    fn save(&self, after: &str, unfinished: Option<Unfinished>) -> Result<(), CliError> {
        self.checkpoint
            .as_ref()
            .map_or(Ok(()), |checkpoint| checkpoint.save(after, unfinished))
    }

    fn check_signals(&mut self) -> Result<(), CliError> {
        let signal = self
            .stop_signal
            .or_else(|| self.signals.pending().find(|signal| *signal != SIGCHLD));
        signal.map_or(Ok(()), |signal| Err(CliError::Signal(signal)))
    }

    /// Prints the change, or runs the program and returns its exit code.
    fn handle(
        &mut self,
        change: &NodeUpdate,
        position: FeedPosition,
        time_ms: Option<i64>,
    ) -> Result<u8, CliError> {
        self.check_signals()?;
        let event = event_name(change.kind);
        let zxid = position.zxid.to_string();
        let path = change.path.as_str();
        if !self.program.is_empty() {
            let environment = [
                ("FALCONER_EVENT", event),
                ("FALCONER_PATH", path),
                ("FALCONER_ZXID", &zxid),
            ];
            return self.run_program(environment, change.data.clone().unwrap_or_default());
        }
        let data = change
            .stat
            .map(|_| NodeDataJson::of(change.data.as_deref()));
        let record = ChangeJson {
            event,
            zxid,
            time_ms,
            node: NodeJson {
                path,
                data,
                stat: change.stat.as_ref().map(Into::into),
            },
        };
        self.out
            .result(&record, format_args!("{} {event} {path}", record.zxid))?;
        // The checkpoint must not pass a change that is lost if the reader exits.
        if self.checkpoint.is_some() {
            self.stop_signal = reader::wait_until_read(|pause| {
                std::thread::sleep(pause);
                self.check_signals()
            })?;
        }
        Ok(0)
    }

    /// Runs the program with `input` on its standard input, and passes signals on to it.
    fn run_program(
        &mut self,
        environment: [(&str, &str); 3],
        input: Vec<u8>,
    ) -> Result<u8, CliError> {
        let mut command = supervisor::command(self.program, false);
        let (mut tree, stdin) =
            match ProcessTree::spawn(command.envs(environment).stdin(Stdio::piped())) {
                Ok(started) => started,
                Err(error) => return Ok(supervisor::not_started(&self.program[0], &error)),
            };
        if let Some(mut stdin) = stdin {
            // The program may read slowly or not at all.
            std::thread::Builder::new()
                .name("input".into())
                .spawn(move || drop(stdin.write_all(&input)))?;
        }
        loop {
            if let Some(code) = tree.exit_code() {
                if was_killed(code) {
                    tree.kill();
                }
                return Ok(code);
            }
            for signal in self.signals.wait().filter(|signal| *signal != SIGCHLD) {
                tree.signal(signal);
                self.stop_signal = Some(signal);
            }
        }
    }
}

/// Uses ZooKeeper's name where there is a corresponding watch event.
fn event_name(kind: FeedChangeKind) -> &'static str {
    match kind {
        FeedChangeKind::Created => "NodeCreated",
        FeedChangeKind::Deleted => "NodeDeleted",
        FeedChangeKind::DataChanged => "NodeDataChanged",
        FeedChangeKind::AclChanged => "NodeAclChanged",
        FeedChangeKind::Revoked => "NodeRevoked",
        FeedChangeKind::Existing => "NodeExisting",
    }
}

pub(super) fn feed_error(error: ConsumerError, has_checkpoint: bool) -> CliError {
    match error {
        ConsumerError::Invalid(why) => CliError::Usage(why),
        ConsumerError::Unreachable(why) => CliError::NoServer(why),
        ConsumerError::PositionLost(why) => {
            let first = if has_checkpoint {
                "delete the checkpoint and "
            } else {
                ""
            };
            CliError::Gone(format!(
                "{why}; to continue from the current nodes, {first}use --from snapshot"
            ))
        }
        error => CliError::Failed(error.to_string()),
    }
}
