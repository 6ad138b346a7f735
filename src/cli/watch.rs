//! Waits for watch events and prints them under ZooKeeper's event names.

use crate::connection::{ClientConnection, SessionEvent};
use crate::error::CliError;
use crate::output::CommandOutput;
use falconer_wire::record::event;
use serde::Serialize;
use std::io::Write;

/// Returns ZooKeeper's name for a watch event type.
pub(crate) fn name(kind: i32) -> &'static str {
    match kind {
        event::NODE_CREATED => "NodeCreated",
        event::NODE_DELETED => "NodeDeleted",
        event::NODE_DATA_CHANGED => "NodeDataChanged",
        event::NODE_CHILDREN_CHANGED => "NodeChildrenChanged",
        _ => "None",
    }
}

#[derive(Serialize)]
struct WatchEventJson<'a> {
    event: &'static str,
    path: &'a str,
}

/// Prints one event on one line.
pub(crate) fn print(
    event: &'static str,
    path: &str,
    out: &mut CommandOutput,
) -> Result<(), CliError> {
    if out.json {
        out.record(&WatchEventJson { event, path })?
    } else {
        writeln!(out, "{event} {path}")?
    }
    // Flush so that the reader sees the event immediately.
    Ok(out.flush()?)
}

/// Waits for a one-shot watch to fire and prints the event. Returns immediately in the shell, which
/// prints events asynchronously.
pub(crate) fn wait(
    connection: &mut ClientConnection,
    out: &mut CommandOutput,
) -> Result<(), CliError> {
    if out.shell {
        return Ok(());
    }
    out.flush()?;
    loop {
        match connection.next_event(None) {
            Some(SessionEvent::Watch { kind, path }) => return print(name(kind), &path, out),
            Some(SessionEvent::Broken) => return Err(CliError::Closed),
            Some(SessionEvent::Expired) | None => return Err(CliError::Expired),
            Some(SessionEvent::Resumed | SessionEvent::Signal(_)) => {}
        }
    }
}
