//! Findings for an ensemble that has lost a site: what the remaining observers lack, and servers
//! that return with the replaced history.

use super::details::StatusDetails;
use super::findings::{Finding, Severity, SurveyedServer};
use super::membership::ListedServer;
use super::status::ServerStatus;
use falconer_core::peer::lineage::{REBUILT_THERE, REPLACED_THERE};
use std::collections::{BTreeMap, BTreeSet};

const MANUAL: &str = "docs/operating/two-sites.md";

/// Says how much each observer lacks, if there is no leader and too few voters respond to elect
/// one.
pub(super) fn standby(
    servers: &[SurveyedServer],
    listed: &[ListedServer],
    details: &BTreeMap<u16, StatusDetails>,
) -> Option<Finding> {
    let status = |id| {
        servers
            .iter()
            .find(|seen| seen.id == id)
            .and_then(|seen| seen.status.as_ref())
    };
    let (observers, voters): (Vec<_>, Vec<_>) =
        listed.iter().partition(|server| server.is_observer);
    let has_leader = listed
        .iter()
        .filter_map(|server| status(server.id))
        .any(|status| status.leader.is_some());
    if has_leader
        || 2 * voters
            .iter()
            .filter(|voter| status(voter.id).is_some())
            .count()
            > voters.len()
    {
        return None;
    }
    // A server that is still loading has no position yet, and an older release reports none.
    let reporting = || {
        details
            .iter()
            .filter(|(_, details)| details.links.is_some())
    };
    let known = reporting()
        .map(|(_, details)| details.known_zxid.max(details.logged_zxid))
        .max()?;
    let (newest, _) =
        reporting().max_by_key(|(id, details)| (details.logged_zxid, std::cmp::Reverse(**id)))?;
    let lag = reporting()
        .filter(|(id, _)| observers.iter().any(|observer| observer.id == **id))
        .map(|(id, details)| {
            let lacks = match known.since(details.logged_zxid) {
                Some(0) => "no known transaction".into(),
                Some(1) => "1 transaction".into(),
                Some(count) => format!("{count} transactions"),
                None => "transactions of a later epoch".into(),
            };
            format!(
                "server {id} is at {} and lacks {lacks}",
                details.logged_zxid
            )
        });
    let lag = Some(lag.collect::<Vec<_>>())
        .filter(|lag| !lag.is_empty())?
        .join("; ");
    let lost = reporting()
        .filter_map(|(_, details)| details.leaderless_ms)
        .min()
        .map(|ms| format!(" {} s ago", ms / 1000));
    let advice = format!(
        "The leader was lost{}. Writes that it acknowledged in its last moments, or since then, are not counted. If the voters will not \
         return, fence them and recover server {newest}, which has the newest data: see {MANUAL}.",
        lost.unwrap_or_default()
    );
    Some(Finding {
        severity: Severity::Warning,
        what: format!("The last known transaction is {known}: {lag}."),
        advice,
    })
}

/// Reports running servers on the other side of a `falconer recover`, which the obstacles of the
/// surveyed ones name.
pub(super) fn split_histories(servers: &[SurveyedServer]) -> Vec<Finding> {
    let statuses = || servers.iter().filter_map(|seen| seen.status.as_ref());
    let named = |marker| {
        let ids: BTreeSet<u16> = statuses()
            .flat_map(|status| rejected_for(status, marker))
            .collect();
        Some(
            ids.iter()
                .map(u16::to_string)
                .collect::<Vec<_>>()
                .join(", "),
        )
        .filter(|ids| !ids.is_empty())
    };
    let replaced = named(REBUILT_THERE).map(|ids| Finding {
        severity: Severity::Broken,
        what: format!("This ensemble has been replaced: `falconer recover` has rebuilt it on these servers: {ids}."),
        advice: format!("Stop the servers that have the old history. Their writes never reach the new ensemble: see {MANUAL}."),
    });
    let returned = named(REPLACED_THERE).map(|ids| Finding {
        severity: Severity::Warning,
        what: format!("These servers are running with the history that `falconer recover` has replaced: {ids}."),
        advice: format!(
            "They are rejected, but a majority of them serves its own clients. Stop them and quarantine their data: see {MANUAL}."
        ),
    });
    replaced.into_iter().chain(returned).collect()
}

/// Returns the peers whose refusal, as the server's obstacle describes it, contains `marker`.
fn rejected_for<'a>(status: &'a ServerStatus, marker: &'a str) -> impl Iterator<Item = u16> + 'a {
    let parts = || status.obstacle.split(" is running, but ");
    let id_at_end = |before: &str| before.rsplit(' ').next()?.parse().ok();
    parts()
        .zip(parts().skip(1))
        .filter(move |(_, why)| why.contains(marker))
        .filter_map(move |(before, _)| id_at_end(before))
}

#[cfg(test)]
mod tests {
    use super::super::membership;
    use super::*;
    use falconer_wire::zxid::Zxid;

    fn surveyed(id: u16, status: Option<ServerStatus>) -> SurveyedServer {
        SurveyedServer {
            id,
            address: String::new(),
            status,
            error: None,
        }
    }

    #[test]
    fn observers_without_voters_are_compared_with_the_newest_known_commit() {
        let details = |logged, known| StatusDetails {
            links: Some(Vec::new()),
            logged_zxid: Zxid::new(1, logged),
            known_zxid: Zxid::new(1, known),
            leaderless_ms: Some(4200),
            ..StatusDetails::default()
        };
        let listed =
            membership::servers("server.1=a:1:2\nserver.2=b:1:2:observer\nserver.3=c:1:2:observer");
        let mut servers = [1, 2, 3].map(|id| surveyed(id, (id > 1).then(ServerStatus::default)));
        let details = [(2, details(5, 9)), (3, details(8, 8))].into();
        let Finding { what, advice, .. } = standby(&servers, &listed, &details).unwrap();
        assert!(what.ends_with("server 2 is at 0x100000005 and lacks 4 transactions; server 3 is at 0x100000008 and lacks 1 transaction."));
        assert!(
            advice.contains("4 s ago") && advice.contains("recover server 3"),
            "{advice}"
        );
        servers[0].status = Some(ServerStatus::default());
        assert_eq!(
            standby(&servers, &listed, &details),
            None,
            "the voter is back"
        );
    }

    #[test]
    fn each_side_of_a_recovery_names_the_other() {
        let obstacle = format!(
            "server 4 is running, but its secret differs; server 5 is running, but {REBUILT_THERE}"
        );
        let found = split_histories(&[surveyed(
            1,
            Some(ServerStatus {
                obstacle,
                ..ServerStatus::default()
            }),
        )]);
        assert_eq!(
            found
                .iter()
                .map(|found| (found.severity, found.what.ends_with(": 5.")))
                .collect::<Vec<_>>(),
            [(Severity::Broken, true)]
        );
    }
}
