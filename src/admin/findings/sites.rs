//! The finding for observers that have lost their voters: what each of them lacks.

use super::list::Finding;
use super::surveyed::{SurveyedServer, statuses};
use crate::membership::ListedServer;
use crate::severity::Severity;

const MANUAL: &str = "docs/operating/two-sites.md";

/// Says how much each observer lacks, if there is no leader and too few voters respond to elect
/// one.
pub(crate) fn standby(servers: &[SurveyedServer], listed: &[ListedServer]) -> Option<Finding> {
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
    // Voters with another history are running, so a recovery would be the wrong advice.
    let is_split = statuses(servers).any(|status| status.obstacles.has_foreign_peers());
    if has_leader
        || is_split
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
        servers
            .iter()
            .filter_map(|seen| Some((seen.id, seen.status.as_ref()?)))
            .filter(|(_, status)| status.links.is_some())
    };
    let known = reporting()
        .map(|(_, status)| status.known_zxid.max(status.logged_zxid))
        .max()?;
    let (newest, _) =
        reporting().max_by_key(|(id, status)| (status.logged_zxid, std::cmp::Reverse(*id)))?;
    let lag = reporting()
        .filter(|(id, _)| observers.iter().any(|observer| observer.id == *id))
        .map(|(id, status)| {
            let lacks = match known.since(status.logged_zxid) {
                Some(0) => "no known transaction".into(),
                Some(1) => "1 transaction".into(),
                Some(count) => format!("{count} transactions"),
                None => "transactions of a later epoch".into(),
            };
            format!("server {id} is at {} and lacks {lacks}", status.logged_zxid)
        });
    let lag = Some(lag.collect::<Vec<_>>())
        .filter(|lag| !lag.is_empty())?
        .join("; ");
    let lost = reporting()
        .filter_map(|(_, status)| status.leaderless_ms)
        .min()
        .map(|ms| format!(" {} s ago", ms / 1000));
    let advice = format!(
        "Contact with the leader was lost{}. Writes that it acknowledged in its last moments, or \
         since then, are not counted. Check from the voters' site whether they still serve. If \
         they will not return, fence them and recover server {newest}, which has the newest data: \
         see {MANUAL}.",
        lost.unwrap_or_default()
    );
    Some(Finding {
        severity: Severity::Warning,
        what: format!("The last known transaction is {known}: {lag}."),
        advice,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership;
    use crate::status::ServerStatus;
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
        let status = |logged, known| ServerStatus {
            links: Some(Vec::new()),
            logged_zxid: Zxid::new(1, logged),
            known_zxid: Zxid::new(1, known),
            leaderless_ms: Some(4200),
            ..ServerStatus::default()
        };
        let listed =
            membership::servers("server.1=a:1:2\nserver.2=b:1:2:observer\nserver.3=c:1:2:observer");
        let mut servers = [
            surveyed(1, None),
            surveyed(2, Some(status(5, 9))),
            surveyed(3, Some(status(8, 8))),
        ];
        let Finding { what, advice, .. } = standby(&servers, &listed).unwrap();
        assert!(what.ends_with(
            "server 2 is at 0x100000005 and lacks 4 transactions; server 3 is at 0x100000008 and \
             lacks 1 transaction."
        ));
        assert!(
            advice.contains("4 s ago") && advice.contains("recover server 3"),
            "{advice}"
        );
        servers[0].status = Some(ServerStatus::default());
        assert_eq!(standby(&servers, &listed), None, "the voter is back");
    }
}
