//! `watch`: reports each change to a node or subtree, by printing it or by running a program.

use super::guard::exit_code;
use super::{ChildProgram, HoldCommand, retry_on_disconnect};
use crate::connection::{ClientConnection, ConnectOptions, SessionEvent};
use crate::error::CliError;
use crate::output::CommandOutput;
use crate::{path, watch};
use clap::Args;
use falconer_wire::request::Request;
use signal_hook::consts::SIGCHLD;

/// Print changes as they happen, or run a command for each.
///
/// The command receives FALCONER_EVENT (NodeCreated, NodeDeleted, NodeDataChanged or NodeChildrenChanged) and FALCONER_PATH in its
/// environment. Changes that occur while it runs are queued. After a reconnect, a Resumed event for the watched path signals that changes
/// may have been missed.
#[derive(Args, Debug)]
pub struct WatchArgs {
    /// Path of the node to watch.
    #[arg(value_parser = path::node)]
    path: String,
    /// Watch all descendants too.
    #[arg(short = 'R')]
    recursive: bool,
    /// Exit after the first change.
    #[arg(short = '1', long)]
    once: bool,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    program: ChildProgram<false>,
    #[command(flatten)]
    to: ConnectOptions,
}

impl HoldCommand for WatchArgs {
    fn to(&self) -> &ConnectOptions {
        &self.to
    }

    fn hold(&self, to: &mut ClientConnection) -> Result<u8, CliError> {
        let mut out = CommandOutput::new(self.json, false);
        self.set(to)?;
        loop {
            let (event, path) = match to.next_event(None) {
                Some(SessionEvent::Watch { kind, path }) => (watch::name(kind), path),
                Some(SessionEvent::Resumed) => {
                    self.set(to)?;
                    ("Resumed", self.path.clone())
                }
                Some(SessionEvent::Signal(SIGCHLD) | SessionEvent::Broken) => continue,
                Some(SessionEvent::Signal(number)) => return Err(CliError::Signal(number)),
                Some(SessionEvent::Expired) | None => return Err(CliError::Expired),
            };
            let code = self.on_event(event, &path, &mut out)?;
            if self.once || code != 0 {
                return Ok(code);
            }
        }
    }
}

impl WatchArgs {
    fn set(&self, to: &mut ClientConnection) -> Result<(), CliError> {
        let mode = i32::from(self.recursive);
        retry_on_disconnect(to, |to| to.call(&Request::AddWatch { path: to.full_path(&self.path).into(), mode }, &self.path).map(drop))
    }

    /// Prints the event or runs the program. Returns the program's exit code, or 0 if there is no program.
    fn on_event(&self, event: &'static str, path: &str, out: &mut CommandOutput) -> Result<u8, CliError> {
        if !self.program.is_given() {
            watch::print(event, path, out)?;
            return Ok(0);
        }
        let mut command = self.program.command(&[("FALCONER_EVENT", event), ("FALCONER_PATH", path)]);
        Ok(command.status().map_or_else(|error| self.program.not_started(&error), exit_code))
    }
}
