//! Decides whether a switch may start, and in which order it stops the old servers.
//! `falconer takeover check` prints the result.

use super::new::NewEnsemble;
use super::old::{undialable, with_addresses_from};
use super::process::{ProbedState, probe_all};
use super::settings::Findings;
use super::status::{ShadowInspection, ShadowStatus, obstacles};
use super::{ControlRequest, curator, server_name};
use falconer_host::escape::Escaped;
use falconer_wire::members::{Member, Members};
use falconer_zookeeper::{CutoverPlan, CutoverStep};
use std::fmt;
use std::time::Duration;

/// Time allowed for a new server to scan its tree.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The servers involved in a switch.
pub(super) struct SwitchPlan {
    pub old: Members,
    /// The old ensemble's `tickTime`.
    pub tick: Duration,
    pub steps: CutoverPlan,
    /// Client addresses of the new servers.
    pub addresses: Vec<String>,
    pub findings: Findings,
}

/// Plans a switch, or returns all the problems that prevent it.
pub(super) fn plan(new: &NewEnsemble) -> Result<SwitchPlan, Vec<String>> {
    let found = new.survey();
    if let Some(done) = new.done(&found) {
        return Err(vec![done]);
    }
    let mut problems = obstacles(&found);
    if !new.members.is_plain() {
        problems.push(
            "the new servers have weights or groups: configure those after the switch".into(),
        );
    }
    let statuses: Vec<&ShadowStatus> = found
        .iter()
        .filter_map(|found| found.status.as_ref().ok())
        .collect();
    let Some(first) = statuses.first() else {
        return Err(problems);
    };
    if statuses
        .iter()
        .any(|other| (other.leader, &other.old) != (first.leader, &first.old))
    {
        problems.push(
            "the new servers follow different leaders, or were started with different lists of \
             old servers"
                .into(),
        );
    }
    let old = Members::parse(&first.old).expect("the shadow server validated this membership");
    problems.extend(membership_problems(&old, first));
    let Some(leader) = first.leader.filter(|_| problems.is_empty()) else {
        return Err(problems);
    };
    let inspections = inspect(new)?;
    let mut findings = Findings::default();
    for inspection in &inspections {
        findings.merge(&inspection.findings);
    }
    findings
        .warnings
        .extend(curator::warning(&first.listed, &old, &inspections));
    let probed = probe_all(old.servers());
    let down = probed
        .iter()
        .filter(|(_, state)| *state != ProbedState::Running)
        .map(|(server, _)| server_name(server));
    findings.warnings.extend(down.map(|name| {
        format!("old {name} is not running: start it, or make sure that it stays down")
    }));
    let mut followers: Vec<_> = probed
        .iter()
        .filter(|(server, _)| !server.observer && server.id != leader)
        .collect();
    // Stop the followers that are already down first, since that does not reduce availability.
    followers.sort_by_key(|(_, state)| *state == ProbedState::Running);
    let followers: Vec<u16> = followers.into_iter().map(|(server, _)| server.id).collect();
    let observers: Vec<u16> = old
        .servers()
        .iter()
        .filter(|server| server.observer)
        .map(|server| server.id)
        .collect();
    let steps = CutoverPlan::new(leader, &followers, &observers);
    let tick = Duration::from_millis(first.tick_ms);
    Ok(SwitchPlan {
        old,
        tick,
        steps,
        addresses: new.client_addresses(&found),
        findings,
    })
}

fn inspect(new: &NewEnsemble) -> Result<Vec<ShadowInspection>, Vec<String>> {
    let responses = new
        .query_all(ControlRequest::Inspect, INSPECT_TIMEOUT)
        .into_iter();
    responses
        .map(|(server, response)| {
            response.map_err(|error| {
                vec![format!(
                    "{} did not scan its data: {error}",
                    server_name(server)
                )]
            })
        })
        .collect()
}

/// Lists the reasons why the old ensemble's membership does not allow a takeover, as `seen` by one
/// shadow server.
fn membership_problems(old: &Members, seen: &ShadowStatus) -> Vec<String> {
    let mut problems: Vec<String> = undialable(old).map(unknown_address).collect();
    if !old.is_plain() {
        problems.push("the old servers have weights or groups: use `falconer import`".into());
    }
    // The leader may list itself with a wildcard.
    let differs = |listed: Members| {
        !with_addresses_from(&listed, old).is_same_ensemble(&with_addresses_from(old, &listed))
    };
    if Members::parse(&seen.listed).is_ok_and(differs) {
        problems.push(
            "the old ensemble's membership differs from the zoo.cfg that the new servers were \
             started with"
                .into(),
        );
    }
    if old
        .servers()
        .iter()
        .filter(|server| !server.observer)
        .count()
        < 2
    {
        problems.push(
            "the old ensemble has a single voter, which keeps committing until it is stopped: use \
             `falconer import`"
                .into(),
        );
    }
    problems.extend(
        old.servers()
            .iter()
            .filter(|server| server.client_port.is_none())
            .map(|server| {
                format!(
                    "the zoo.cfg has no client port for old server {}; it is needed to detect \
                     that the server has stopped",
                    server.id
                )
            }),
    );
    problems
}

pub(super) fn unknown_address(server: &Member) -> String {
    let Member { id, host, .. } = server;
    format!(
        "the old zoo.cfg lists server {id} as {host}: replace that with the server's address in \
         the copy, and restart the shadows"
    )
}

/// Formats the warnings and the order in which the old servers will be stopped.
impl fmt::Display for SwitchPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let order = self.steps.clone().filter_map(|step| {
            if let CutoverStep::Stop(server) = step {
                Some(server.to_string())
            } else {
                None
            }
        });
        self.findings
            .warnings
            .iter()
            .try_for_each(|warning| writeln!(f, "! {}", Escaped(warning)))?;
        let verdict = if self.findings.warnings.is_empty() {
            "Ready to switch."
        } else {
            "A switch needs --accept-doubts."
        };
        writeln!(
            f,
            "{verdict} Old servers will be stopped in this order: {}.",
            order.collect::<Vec<_>>().join(", ")
        )
    }
}
