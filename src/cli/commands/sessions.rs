//! `sessions`: lists the sessions of an ensemble or ends one, through the admin port.

use super::confirm::ConfirmOptions;
use super::{ClientConnection, CommandOutput, RunCommand};
use crate::backup::{AdminPort, HttpClient};
use crate::error::CliError;
use crate::terminal::LineWidth;
use clap::{Args, ValueEnum};
use falconer_host::escape::Escaped;
use serde::{Deserialize, Serialize};
use std::io::Write;

const ROUTE: &str = "/api/sessions";

/// List the sessions of the ensemble, or end one.
///
/// Lists the connected sessions, busiest first, and then those that own ephemeral nodes but have no
/// connection. Ending a session deletes its ephemeral nodes, and its client sees it expire. That
/// needs operator rights. This command uses Falconer's admin port.
#[derive(Args, Debug)]
pub struct SessionsCommand {
    #[arg(value_enum, default_value = "list")]
    action: SessionsAction,
    /// Session id in hex, as in the list or in a node's ephemeralOwner.
    #[arg(value_parser = session_id, required_if_eq("action", "end"))]
    id: Option<u64>,
    #[command(flatten)]
    confirmation: ConfirmOptions,
    #[command(flatten)]
    port: AdminPort,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum SessionsAction {
    /// List all sessions, or the one with this id.
    List,
    /// End the session with this id.
    End,
}

/// The response of the admin port.
#[derive(Deserialize)]
struct SessionListing {
    total: usize,
    sessions: Vec<ListedSession>,
    /// `None` while the server has no leader.
    disconnected_total: Option<usize>,
    disconnected: Vec<ListedSession>,
    silent: Vec<SilentServer>,
}

impl SessionListing {
    fn fetch(http: &HttpClient) -> Result<SessionListing, CliError> {
        let busiest: SessionListing = http.get_json(ROUTE)?;
        if busiest.unlisted() == 0 {
            return Ok(busiest);
        }
        let all: SessionListing = http.get_json(&format!("{ROUTE}?all=true"))?;
        // A member that cannot send its whole list has still sent the short one.
        if all.silent.len() > busiest.silent.len() {
            return Ok(busiest);
        }
        Ok(all)
    }

    fn unlisted(&self) -> usize {
        let total = self.total + self.disconnected_total.unwrap_or(0);
        total.saturating_sub(self.sessions.len() + self.disconnected.len())
    }

    /// Returns the reasons why sessions may be missing.
    fn gaps(&self) -> Vec<String> {
        let describe =
            |silent: &SilentServer| format!("server {}: {}", silent.server, Escaped(&silent.error));
        let mut gaps: Vec<String> = self.silent.iter().map(describe).collect();
        if self.unlisted() > 0 {
            gaps.push(format!("it lacks {} less busy sessions", self.unlisted()));
        }
        gaps
    }
}

#[derive(Deserialize)]
struct SilentServer {
    server: u16,
    error: String,
}

/// The optional fields describe the connection.
#[derive(Deserialize, Serialize)]
struct ListedSession {
    id: String,
    #[serde(default = "connected")]
    state: String,
    server: u16,
    address: Option<String>,
    tls: Option<bool>,
    identity: Option<String>,
    timeout_ms: u32,
    requests: Option<u64>,
    watches: Option<u64>,
    ephemerals: usize,
    /// The first few ephemeral nodes.
    paths: Vec<String>,
}

fn connected() -> String {
    "connected".into()
}

fn session_id(text: &str) -> Result<u64, &'static str> {
    u64::from_str_radix(text.strip_prefix("0x").unwrap_or(text), 16)
        .map_err(|_| "expected a session id in hex, such as 0x1000a3f2c0001")
}

impl RunCommand for SessionsCommand {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let http = self.port.open(
            Some(&connection.access().server),
            connection.access(),
            connection.request_timeout(),
        )?;
        let listing = SessionListing::fetch(&http)?;
        let mut sessions: Vec<&ListedSession> = listing
            .sessions
            .iter()
            .chain(&listing.disconnected)
            .collect();
        match self.id {
            Some(id) => sessions.retain(|session| session_id(&session.id) == Ok(id)),
            // This command's own session is of no interest, except in the shell.
            None => sessions.retain(|session| {
                out.shell || session_id(&session.id) != Ok(connection.session_id() as u64)
            }),
        }
        if let Some(id) = self
            .id
            .filter(|_| self.action == SessionsAction::End && !self.confirmation.dry_run)
        {
            return self.end(id, sessions.first().copied(), &http, connection, out);
        }
        if !sessions.is_empty() || self.id.is_none() {
            print(&sessions, out)?;
        }
        let gaps = listing.gaps();
        match self.id {
            Some(_) if !sessions.is_empty() => Ok(()),
            _ if !gaps.is_empty() => Err(CliError::Failed(format!(
                "the list is incomplete: {}",
                gaps.join("; ")
            ))),
            Some(id) => Err(CliError::Failed(format!("session {id:#x} is not listed"))),
            None => Ok(()),
        }
    }
}

impl SessionsCommand {
    /// A session that is not `listed` may still exist; the server decides.
    fn end(
        &self,
        id: u64,
        listed: Option<&ListedSession>,
        http: &HttpClient,
        connection: &ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let id = format!("{id:#x}");
        let client = listed
            .and_then(|session| session.address.as_ref())
            .map_or(String::new(), |address| format!(" of {}", Escaped(address)));
        let count = listed.map_or(String::new(), |session| format!(" {}", session.ephemerals));
        self.confirmation.confirm(
            connection,
            &format!(
                "Session {id}{client} will end, and its{count} ephemeral nodes will be deleted"
            ),
            out,
        )?;
        http.delete(&format!("{ROUTE}?id={id}"))?;
        out.result(
            &serde_json::json!({ "id": id, "state": "ended" }),
            format_args!("session {id} ended"),
        )
    }
}

fn print(sessions: &[&ListedSession], out: &mut CommandOutput) -> Result<(), CliError> {
    if out.json {
        return sessions.iter().try_for_each(|session| out.record(session));
    }
    let header = [
        "SESSION",
        "STATE",
        "SERVER",
        "CLIENT",
        "TLS",
        "IDENTITY",
        "TIMEOUT",
        "REQUESTS",
        "WATCHES",
        "EPHEMERALS",
    ]
    .map(String::from)
    .to_vec();
    let count = |value: Option<u64>| value.map_or("-".into(), |value| value.to_string());
    let rows = sessions.iter().map(|session| {
        let ListedSession {
            id,
            state,
            server,
            address,
            tls,
            identity,
            timeout_ms,
            requests,
            watches,
            ephemerals,
            paths,
        } = session;
        let first = paths.first().map_or(String::new(), |path| {
            format!(" ({path}{})", if *ephemerals > 1 { ", ..." } else { "" })
        });
        let client = address.clone().unwrap_or("-".into());
        let timeout = format!("{timeout_ms} ms");
        vec![
            id.clone(),
            state.clone(),
            server.to_string(),
            client,
            tls.map_or("-", |tls| if tls { "yes" } else { "no" }).into(),
            identity.clone().unwrap_or("-".into()),
            timeout,
            count(*requests),
            count(*watches),
            format!("{ephemerals}{first}"),
        ]
    });
    let rows: Vec<Vec<String>> = std::iter::once(header).chain(rows).collect();
    Ok(LineWidth::of_stdout()
        .table_lines(&rows)
        .iter()
        .try_for_each(|line| writeln!(out, "{line}"))?)
}
