//! `members`: shows and changes the membership. A change waits until new voters have caught up, and
//! then sends the complete new membership, conditional on the version that was read.

use super::{ClientConnection, CommandOutput, RunCommand};
use crate::error::CliError;
use crate::status::{behind, free};
use crate::terminal::LineWidth;
use clap::{Args, ValueEnum};
use falconer_admin::findings::{SurveyedServer, health};
use falconer_admin::status::{DiskUsage, LearnerStatus, ServerStatus};
use falconer_host::version;
use falconer_runtime::logging::stderr_line;
use falconer_tree::path::CONFIG;
use falconer_wire::code::Code;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::members::{Member, Members as List, decode_optional_id};
use falconer_wire::request::{ReconfigRequest, Request};
use serde::Serialize;
use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

/// Timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_millis(450);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time allowed for a new server to connect to the leader; it may have just been started.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for a new server to join by itself before it is admitted as an observer.
const ADMIT_AFTER: Duration = Duration::from_secs(2);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between progress messages while a server catches up.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

/// Attempts at a leadership transfer, which a leader rejects while its followers are still
/// synchronising.
const TRIES: usize = 15;

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum MembersAction {
    /// List the servers.
    List,
    /// Add servers, or change the addresses of members.
    Add,
    /// Remove the servers given by id.
    Remove,
    /// Remove the servers given by id and add the others.
    Replace,
    /// Turn observers into voters.
    Promote,
    /// Turn voters into observers.
    Demote,
    /// Transfer leadership to a server. It keeps the leadership even if another has a higher
    /// priority.
    Lead,
}

/// Show or change the members of the ensemble.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  falconer members
  falconer members add '4=zk4:2888:3888;2181' --auth digest:super:secret
  falconer members replace 2 '5=zk5:2888:3888;2181' --auth digest:super:secret
  falconer members lead 3 --auth digest:super:secret")]
pub struct MembersCommand {
    #[arg(value_enum, default_value = "list")]
    action: MembersAction,
    /// Server ids, or N=HOST:PORT:PORT[:observer][;CLIENTPORT].
    servers: Vec<String>,
    /// Maximum time to wait for new voters to catch up.
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    wait: u64,
}

/// One row of the output. Unknown values are null in JSON.
#[derive(Serialize, Default)]
struct MemberRow<'a> {
    id: u16,
    role: &'a str,
    leads: bool,
    priority: Option<u32>,
    address: Option<String>,
    clients: Option<String>,
    version: Option<&'a str>,
    commit: Option<&'a str>,
    behind_txns: Option<u64>,
    /// The server that it replicates from, if that is not the leader.
    fed_by: Option<u16>,
    disk_free_bytes: Option<u64>,
    disk_total_bytes: Option<u64>,
    health: String,
}

impl RunCommand for MembersCommand {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let current = read(connection)?;
        if self.action == MembersAction::List {
            if !self.servers.is_empty() {
                return Err(CliError::Usage("list takes no servers".into()));
            }
            return show(&current, connection, out);
        }
        if self.action == MembersAction::Lead {
            return self.lead(&current, connection);
        }
        let next = self.next(&current)?;
        change(&current, &next, Duration::from_secs(self.wait), connection)?;
        for left in current
            .servers()
            .iter()
            .filter(|server| next.get(server.id).is_none())
        {
            falconer_runtime::logging::stderr_line!(
                "server {} was removed. It keeps serving its clients until you stop it",
                left.id
            );
        }
        wait_for_leader(&next, connection);
        show(&read(connection)?, connection, out)
    }
}

/// Gives a leader that has lost its vote the time to hand over, so that the table does not show the
/// election.
fn wait_for_leader(list: &List, connection: &ClientConnection) {
    let deadline = Instant::now() + HANDOVER_TIMEOUT;
    let is_voter = |id| list.get(id).is_some_and(|server| !server.observer);
    let is_settled = |status: &ServerStatus| status.serving && status.leader.is_none_or(is_voter);
    while Instant::now() < deadline
        && !connection
            .survey(STATUS_TIMEOUT)
            .servers
            .iter()
            .filter_map(|seen| seen.status.as_ref())
            .all(is_settled)
    {
        thread::sleep(POLL_INTERVAL);
    }
}

impl MembersCommand {
    /// Transfers leadership, and returns once the server is the leader.
    fn lead(&self, current: &List, connection: &mut ClientConnection) -> Result<(), CliError> {
        let [server] = &self.servers[..] else {
            return Err(CliError::Usage("lead needs exactly one server id".into()));
        };
        let votes = |id: &u16| current.get(*id).is_some_and(|server| !server.observer);
        let Some(id) = server.parse().ok().filter(votes) else {
            return Err(CliError::Usage(format!(
                "server {server} is not a voter of this ensemble"
            )));
        };
        let request = Request::Extension(ExtensionRequest::Lead {
            server: i32::from(id),
        });
        let mut again = None;
        for _ in 0..TRIES {
            match again
                .as_mut()
                .unwrap_or(&mut *connection)
                .call(&request, CONFIG)
            {
                Ok(_) => return Ok(()),
                Err(error)
                    if error.is(Code::RECONFIG_IN_PROGRESS)
                        || error.is(Code::NEW_CONFIG_NO_QUORUM) =>
                {
                    thread::sleep(POLL_INTERVAL)
                }
                // The request is idempotent, so it can be repeated on a new connection.
                Err(CliError::Closed) => again = Some(connection.another(None)?),
                Err(error) => return Err(explained(error)),
            }
        }
        Err(CliError::Failed(format!(
            "cannot transfer leadership to server {id}: it is down, has not caught up, has \
             priority 0, or its disk is full"
        )))
    }

    /// Computes the new membership.
    fn next(&self, current: &List) -> Result<List, CliError> {
        let usage = |what: String| CliError::Usage(what);
        let mut servers = current.servers().to_vec();
        if self.servers.is_empty() {
            return Err(usage("no servers given".into()));
        }
        for given in &self.servers {
            let new = given
                .strip_prefix("server.")
                .unwrap_or(given)
                .split_once('=');
            let id: u16 = new
                .map_or(given.as_str(), |(id, _)| id)
                .parse()
                .map_err(|_| usage(format!("{given:?} does not start with a server id")))?;
            let known = servers.iter().position(|server| server.id == id);
            let missing = || usage(format!("server {id} is not in the ensemble"));
            match (self.action, new) {
                (MembersAction::Add | MembersAction::Replace, Some((id, address))) => {
                    let form = || {
                        usage(format!(
                            "{given:?} is not N=HOST:PORT:PORT[:observer][;CLIENTPORT]"
                        ))
                    };
                    let server = Member::parse(id, address).ok_or_else(form)?;
                    if let Some(at) = known {
                        servers.remove(at);
                    }
                    servers.push(server);
                }
                (MembersAction::Remove | MembersAction::Replace, None) => {
                    drop(servers.remove(known.ok_or_else(missing)?))
                }
                (MembersAction::Promote | MembersAction::Demote, None) => {
                    servers[known.ok_or_else(missing)?].observer =
                        self.action == MembersAction::Demote;
                }
                (MembersAction::Add, None) => {
                    return Err(usage(format!(
                        "server {id} needs an address: {id}=HOST:PORT:PORT;CLIENTPORT"
                    )));
                }
                _ => return Err(usage(format!("{given}: expected only the server id"))),
            }
        }
        List::new(servers, 0).map_err(|bad| usage(bad.to_string()))
    }
}

/// Replaces the membership `current` with `next` once the new voters have caught up.
pub(super) fn change(
    current: &List,
    next: &List,
    wait: Duration,
    connection: &mut ClientConnection,
) -> Result<(), CliError> {
    let voted = |id: u16| current.get(id).is_some_and(|server| !server.observer);
    let new: Vec<u16> = next
        .servers()
        .iter()
        .filter(|server| !server.observer && !voted(server.id))
        .map(|server| server.id)
        .collect();
    let deadline = Instant::now() + wait;
    let Some(staged) = admit_as_observers(current, next, &new, connection, deadline)? else {
        wait_for(&new, connection, deadline)?;
        return reconfig(current, next, connection).map(drop);
    };
    let outcome = wait_for(&new, connection, deadline)
        .and_then(|()| reconfig(&staged, next, connection).map(drop));
    if outcome.is_err()
        && let Err(error) = reconfig(&staged, current, connection)
    {
        stderr_line!(
            "cannot undo the addition of the new servers as observers ({error}); check `falconer \
             members`"
        );
    }
    outcome
}

/// Adds those of the `new` voters that do not join by themselves as observers, and returns the
/// resulting membership.
///
/// Where certificates are the only peer credential, a server cannot catch up until the membership
/// lists it.
fn admit_as_observers(
    current: &List,
    next: &List,
    new: &[u16],
    connection: &mut ClientConnection,
    deadline: Instant,
) -> Result<Option<List>, CliError> {
    let admit_at = Instant::now() + ADMIT_AFTER;
    let mut absent: Vec<&Member> = next
        .servers()
        .iter()
        .filter(|server| new.contains(&server.id) && current.get(server.id).is_none())
        .collect();
    while !absent.is_empty() && Instant::now() < deadline {
        if Instant::now() >= admit_at {
            let observers = absent.into_iter().map(|server| Member {
                observer: true,
                weight: 1,
                group: 0,
                ..server.clone()
            });
            // Fails if a new server takes over the address of one that it replaces.
            let Ok(staged) = List::new(
                current.servers().iter().cloned().chain(observers).collect(),
                0,
            ) else {
                break;
            };
            return reconfig(current, &staged, connection).map(Some);
        }
        let found = connection.survey(STATUS_TIMEOUT);
        let Some(leader) = found
            .servers
            .iter()
            .filter_map(|seen| seen.status.as_ref())
            .find(|status| status.leads())
        else {
            break;
        };
        absent.retain(|server| leader.learner(server.id).is_none());
        thread::sleep(POLL_INTERVAL);
    }
    Ok(None)
}

/// Replaces the membership `current`, unless it has changed, and returns the new one with its
/// version.
fn reconfig(
    current: &List,
    next: &List,
    connection: &mut ClientConnection,
) -> Result<List, CliError> {
    let wanted = ReconfigRequest {
        joining: None,
        leaving: None,
        members: Some(next.to_string().into()),
        version: current.version as i64,
    };
    let response = connection
        .call(&Request::Reconfig(wanted), CONFIG)
        .map_err(explained)?;
    let (_, stat) = response.reply().data_and_stat()?;
    let mut committed = next.clone();
    committed.version = stat.mzxid as u64;
    Ok(committed)
}

pub(super) fn read(connection: &mut ClientConnection) -> Result<List, CliError> {
    let answer = connection.call(
        &Request::GetData {
            path: CONFIG.into(),
            watch: false,
        },
        CONFIG,
    )?;
    let (data, _) = answer.reply().data_and_stat()?;
    match std::str::from_utf8(data.unwrap_or_default())
        .ok()
        .map(List::parse)
    {
        Some(Ok(list)) => Ok(list),
        _ => Err(CliError::Failed(
            "the server is standalone and has no membership".into(),
        )),
    }
}

/// Returns a member's client address, if the membership has one.
pub(super) fn clients(server: &Member) -> Option<String> {
    server.client_port.map(|port| {
        format!(
            "{}:{port}",
            server.client_address.as_deref().unwrap_or("0.0.0.0")
        )
    })
}

/// Prints the membership with the status of each member.
pub(super) fn show(
    list: &List,
    connection: &ClientConnection,
    out: &mut CommandOutput,
) -> Result<(), CliError> {
    let report = connection.survey_patiently(STATUS_TIMEOUT);
    let found = &report.servers;
    let leader = found
        .iter()
        .filter_map(|seen| seen.status.as_ref())
        .find(|status| status.leads());
    let head = [
        "SERVER",
        "ROLE",
        "PRIORITY",
        "ADDRESS",
        "CLIENTS",
        "VERSION",
        "BEHIND",
        "DISK FREE",
        "HEALTH",
    ];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for server in list.servers() {
        let silent = || SurveyedServer {
            id: server.id,
            address: String::new(),
            status: None,
            error: None,
        };
        let seen = found
            .iter()
            .find(|seen| seen.id == server.id)
            .cloned()
            .unwrap_or_else(silent);
        let learner = leader.and_then(|leader| leader.learner(server.id));
        let disk = seen.status.as_ref().and_then(ServerStatus::fullest_disk);
        let listed = MemberRow {
            id: server.id,
            role: if server.observer { "observer" } else { "voter" },
            leads: leader.is_some_and(|leader| leader.id == server.id),
            priority: report.priority(server.id),
            address: Some(format!("{}:{}", server.host, server.peer_port)),
            clients: clients(server),
            version: seen.status.as_ref().map(|status| status.version.as_str()),
            commit: seen
                .status
                .as_ref()
                .and_then(|status| version::commit_of(&status.version)),
            behind_txns: learner.map(|learner| learner.behind_txns),
            fed_by: learner.and_then(|learner| decode_optional_id(learner.fed_by)),
            disk_free_bytes: disk.map(|disk| disk.free_bytes),
            disk_total_bytes: disk.map(|disk| disk.total_bytes),
            health: health(&seen, learner),
        };
        if out.json {
            out.record(&listed)?
        } else {
            rows.push(row(listed, learner, disk))
        }
    }
    // Servers that are joining, or were removed and are still running.
    let learners = leader.map_or(&[][..], |leader| &leader.learners[..]);
    for learner in learners
        .iter()
        .filter(|learner| list.get(learner.id).is_none())
    {
        let health = if learner.synced {
            "has caught up, and can be added"
        } else {
            "is catching up"
        };
        let unlisted = MemberRow {
            id: learner.id,
            role: "not listed",
            behind_txns: Some(learner.behind_txns),
            health: health.into(),
            ..MemberRow::default()
        };
        if out.json {
            out.record(&unlisted)?
        } else {
            rows.push(row(unlisted, Some(learner), None))
        }
    }
    if !report.has_priorities() {
        let column = head
            .iter()
            .position(|name| *name == "PRIORITY")
            .expect("the column exists");
        for row in &mut rows {
            row.remove(column);
        }
    }
    if !out.json {
        LineWidth::of_stdout()
            .table_lines(&rows)
            .iter()
            .try_for_each(|line| writeln!(out, "{line}"))?;
    }
    Ok(())
}

fn row(
    listed: MemberRow<'_>,
    learner: Option<&LearnerStatus>,
    disk: Option<&DiskUsage>,
) -> Vec<String> {
    let none = || "-".to_owned();
    vec![
        listed.id.to_string(),
        if listed.leads {
            "leader".into()
        } else {
            listed.role.into()
        },
        listed
            .priority
            .map_or_else(none, |priority| priority.to_string()),
        listed.address.unwrap_or_else(none),
        listed.clients.unwrap_or_else(none),
        listed.version.map_or_else(none, version::short),
        learner.map_or_else(none, behind),
        disk.map_or_else(none, free),
        listed.health,
    ]
}

/// Waits until the leader reports the `new` servers as synchronised and eligible to vote. Does not
/// wait if no leader reports a status.
fn wait_for(new: &[u16], connection: &ClientConnection, deadline: Instant) -> Result<(), CliError> {
    let joined_by = deadline.min(Instant::now() + JOIN_TIMEOUT);
    for id in new {
        let mut reported: Option<Instant> = None;
        loop {
            let found = connection.survey(STATUS_TIMEOUT);
            let Some(leader) = found
                .servers
                .iter()
                .filter_map(|seen| seen.status.as_ref())
                .find(|status| status.leads())
            else {
                break;
            };
            let learner = leader.learner(*id);
            if *id == leader.id || learner.is_some_and(|learner| learner.synced && learner.counts) {
                break;
            }
            let (what, until) = match learner {
                Some(learner) => (
                    format!(
                        "server {id} is catching up: {} transactions to go",
                        learner.behind_txns
                    ),
                    deadline,
                ),
                None => (
                    format!("server {id} is not connected to the leader"),
                    joined_by,
                ),
            };
            if Instant::now() >= until {
                let advice = "Check that it is running, that its configuration lists current \
                              members, and that all have reconfigEnabled";
                let advice = if learner.is_none() {
                    advice
                } else {
                    "It continues to catch up; run the command again"
                };
                return Err(CliError::Failed(format!(
                    "nothing was changed: {what}. {advice}"
                )));
            }
            if reported.is_none_or(|reported| reported.elapsed() >= PROGRESS_INTERVAL) {
                stderr_line!("{what}");
                reported = Some(Instant::now());
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

/// Adds the remedy to a rejected reconfiguration.
fn explained(error: CliError) -> CliError {
    let why = if error.is(Code::RECONFIG_DISABLED) {
        "reconfiguration is disabled. Edit the server list, or set features.reconfig \
         (reconfigEnabled), in every server's configuration, and restart the servers one at a \
         time. To replace a dead machine without an outage, first start the new one with the dead \
         server's id, its own address in the list and an empty data directory"
    } else if error.is(Code::NO_AUTH) {
        "this needs the super user or write permission on /zookeeper/config; use --auth \
         digest:super:PASSWORD"
    } else if error.is(Code::NEW_CONFIG_NO_QUORUM) {
        "no quorum of the new voters is connected and has caught up. Check that they are running, \
         and try again"
    } else if error.is(Code::BAD_VERSION) {
        "another client changed the membership concurrently"
    } else {
        return error;
    };
    CliError::Failed(format!("nothing was changed: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(action: MembersAction, servers: &[&str]) -> Result<String, CliError> {
        let current =
            List::parse("server.1=a:1:2;9\nserver.2=b:1:2;9\nserver.3=c:1:2:observer;9").unwrap();
        let asked = MembersCommand {
            action,
            servers: servers.iter().map(ToString::to_string).collect(),
            wait: 0,
        };
        let shown = |list: List| {
            list.servers()
                .iter()
                .map(|s| format!("{}{}{}", s.id, s.host, if s.observer { "-" } else { "" }))
                .collect()
        };
        asked.next(&current).map(shown)
    }

    #[test]
    fn actions_produce_the_new_membership() {
        assert_eq!(
            changed(
                MembersAction::Add,
                &["4=d:1:2", "server.1=e:1:2:observer;3"]
            )
            .unwrap(),
            "1e-2b3c-4d"
        );
        assert_eq!(changed(MembersAction::Remove, &["1", "3"]).unwrap(), "2b");
        assert_eq!(
            changed(MembersAction::Replace, &["2", "5=f:1:2;9"]).unwrap(),
            "1a3c-5f"
        );
        assert_eq!(changed(MembersAction::Promote, &["3"]).unwrap(), "1a2b3c");
        assert_eq!(changed(MembersAction::Demote, &["1"]).unwrap(), "1a-2b3c-");
        let refused = |action, servers: &[&str]| changed(action, servers).unwrap_err().to_string();
        assert_eq!(
            refused(MembersAction::Remove, &["7"]),
            "server 7 is not in the ensemble"
        );
        assert_eq!(
            refused(MembersAction::Demote, &["1", "2"]),
            "the membership has no voter with a non-zero weight"
        );
        assert_eq!(
            refused(MembersAction::Add, &["4"]),
            "server 4 needs an address: 4=HOST:PORT:PORT;CLIENTPORT"
        );
        assert_eq!(
            refused(MembersAction::Promote, &["3=c:1:2"]),
            "3=c:1:2: expected only the server id"
        );
        assert_eq!(refused(MembersAction::Remove, &[]), "no servers given");
    }
}
