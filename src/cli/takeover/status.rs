//! Status of the shadow servers: formats the status table and lists the problems that prevent a
//! switch. Does no I/O.

use super::server_name;
use super::settings::Findings;
use crate::terminal::LineWidth;
use falconer_wire::members::Member;
use falconer_wire::zxid::Zxid;
use falconer_zookeeper::{CutoverState, DigestStatus, ZkLinkPhase};
use serde::{Deserialize, Serialize};
use std::fmt::Write;

/// Largest acceptable lag, in transactions. A busy ensemble may have this many in flight at any
/// time.
const BEHIND_MAX: u64 = 1000;

/// What to do about a new server that is not running. Only its data directory shows how far a
/// switch has come.
pub(super) const RESTART_ADVICE: &str = "Start `falconer takeover shadow` there, in place of any \
    `falconer serve`: it resumes an interrupted switch, or reports whether the switch has \
    completed";

/// Status reported by a shadow server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct ShadowStatus {
    pub cutover: CutoverState,
    pub phase: ZkLinkPhase,
    /// The old server that it follows or last followed.
    pub leader: Option<u16>,
    /// Epoch of the old ensemble.
    pub epoch: u32,
    /// Last committed zxid that it has applied.
    pub committed: Zxid,
    /// Number of transactions that the leader has announced and that are not yet committed here.
    pub behind: u64,
    /// Time since the last packet from the leader.
    pub silent_ms: u64,
    pub checked: DigestStatus,
    /// ZooKeeper's digest of the tree, computed locally.
    pub digest: u64,
    pub nodes: usize,
    pub sessions: usize,
    /// Why the last connection to a leader ended; `None` while following.
    pub trouble: Option<String>,
    /// Membership of the old ensemble according to its zoo.cfg, one server per line.
    pub old: String,
    /// Membership of the old ensemble according to its leader; empty before ZooKeeper 3.5.
    pub listed: String,
    /// The old ensemble's `tickTime`.
    pub tick_ms: u64,
    /// Client port of the new server.
    pub client_port: u16,
}

/// The result of a shadow server's checks of its configuration and data.
#[derive(Serialize, Deserialize)]
pub(super) struct ShadowInspection {
    pub findings: Findings,
    /// Number of sessions in the old ensemble.
    pub sessions: usize,
    /// The sessions that it proxies to the old leader.
    pub relayed: Vec<i64>,
}

impl ShadowStatus {
    fn state(&self) -> &'static str {
        match self.phase {
            _ if self.cutover != CutoverState::Free => "in a switch",
            ZkLinkPhase::Apart | ZkLinkPhase::Greeting => "no leader",
            ZkLinkPhase::CatchingUp => "copying",
            ZkLinkPhase::Following => "following",
        }
    }

    fn digest(&self) -> &'static str {
        match self.checked {
            DigestStatus::Equal => "equal",
            DigestStatus::NotYet => "not yet equal",
            DigestStatus::Never => "none sent",
        }
    }

    /// Returns the reason why this server is not ready for a switch, if any.
    fn not_ready_reason(&self) -> Option<String> {
        match self.phase {
            _ if matches!(self.cutover, CutoverState::Sealed(_)) => Some(
                "has committed to serving in an unfinished switch. If a majority has, the new \
                 servers complete it as soon as enough of them are running. Otherwise run \
                 `falconer takeover abort`"
                    .into(),
            ),
            _ if self.cutover != CutoverState::Free => Some(
                "is in an unfinished switch: if it was interrupted, run `falconer takeover abort`"
                    .into(),
            ),
            ZkLinkPhase::Apart | ZkLinkPhase::Greeting => {
                let why = self
                    .trouble
                    .as_ref()
                    .map_or(String::new(), |trouble| format!("; last error: {trouble}"));
                Some(format!("cannot find the leader of the old ensemble{why}"))
            }
            ZkLinkPhase::CatchingUp => Some("is still copying the tree".into()),
            ZkLinkPhase::Following if self.behind > BEHIND_MAX => {
                Some(format!("is {} transactions behind", self.behind))
            }
            ZkLinkPhase::Following if self.checked == DigestStatus::NotYet => Some(
                "has not yet matched its tree digest with the old ensemble's; this takes a few \
                 writes"
                    .into(),
            ),
            ZkLinkPhase::Following => None,
        }
    }
}

/// A new server and its status, or the reason why it did not respond.
pub(super) struct SurveyedShadow<'m> {
    pub member: &'m Member,
    pub status: Result<ShadowStatus, String>,
}

/// Lists the problems that prevent a switch, one sentence each.
pub(super) fn obstacles(found: &[SurveyedShadow<'_>]) -> Vec<String> {
    let mut obstacles: Vec<String> = found
        .iter()
        .filter_map(|SurveyedShadow { member, status }| {
            let name = server_name(member);
            match status {
                Ok(status) => status
                    .not_ready_reason()
                    .map(|what| format!("{name} {what}")),
                Err(error) => Some(format!(
                    "{name} does not respond: {error}. {RESTART_ADVICE}"
                )),
            }
        })
        .collect();
    let known: Vec<&ShadowStatus> = found
        .iter()
        .filter_map(|found| found.status.as_ref().ok())
        .collect();
    for (place, one) in known.iter().enumerate() {
        let differs =
            |other: &&&ShadowStatus| other.committed == one.committed && other.digest != one.digest;
        if one.checked == DigestStatus::Equal
            && known[..place]
                .iter()
                .filter(|other| other.checked == DigestStatus::Equal)
                .any(|other| differs(&other))
        {
            obstacles.push(format!(
                "the new servers have different trees at zxid {}",
                one.committed
            ));
        }
    }
    obstacles
}

/// Formats the status table.
pub(super) fn table(found: &[SurveyedShadow<'_>]) -> String {
    let mut out = String::new();
    let known = found.iter().filter_map(|found| found.status.as_ref().ok());
    if let Some(best) = known
        .filter(|status| status.phase == ZkLinkPhase::Following)
        .max_by_key(|status| status.epoch)
    {
        let leader = best
            .leader
            .map_or(String::new(), |leader| leader.to_string());
        writeln!(
            out,
            "The leader of the old ensemble is server {leader}, in epoch {}.\n",
            best.epoch
        )
        .expect("a string");
    }
    let head = [
        "SERVER", "STATE", "BEHIND", "ZXID", "NODES", "SESSIONS", "DIGEST",
    ]
    .map(str::to_owned);
    let rows: Vec<Vec<String>> = std::iter::once(head)
        .chain(found.iter().map(row))
        .map(Vec::from)
        .collect();
    for line in LineWidth::of_stdout().table_lines(&rows) {
        writeln!(out, "{line}").expect("a string");
    }
    out
}

/// Lists the servers that are still shadowing although the switch has completed.
pub(super) fn still_shadowing(found: &[SurveyedShadow<'_>]) -> Vec<String> {
    let left = found
        .iter()
        .filter(|found| found.status.is_ok())
        .map(|found| server_name(found.member));
    left.map(|name| {
        format!(
            "{name} is still following the old ensemble: stop its shadow process and run \
             `falconer serve` there"
        )
    })
    .collect()
}

fn row(found: &SurveyedShadow<'_>) -> [String; 7] {
    let id = found.member.id.to_string();
    match &found.status {
        Ok(status) => [
            id,
            status.state().into(),
            status.behind.to_string(),
            status.committed.to_string(),
            status.nodes.to_string(),
            status.sessions.to_string(),
            status.digest().into(),
        ],
        Err(_) => [
            id,
            "no response".into(),
            "-".into(),
            "-".into(),
            "-".into(),
            "-".into(),
            "-".into(),
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn following() -> ShadowStatus {
        ShadowStatus {
            cutover: CutoverState::Free,
            phase: ZkLinkPhase::Following,
            leader: Some(2),
            epoch: 5,
            committed: Zxid::new(5, 7),
            behind: 0,
            silent_ms: 3,
            checked: DigestStatus::Equal,
            digest: 99,
            nodes: 12,
            sessions: 1,
            trouble: None,
            old: String::new(),
            listed: String::new(),
            tick_ms: 2000,
            client_port: 2181,
        }
    }

    #[test]
    fn problems_are_reported() {
        let members = [1, 2, 3].map(|id| Member::new(id, "new".into(), 2888));
        let statuses = [
            Ok(ShadowStatus {
                behind: BEHIND_MAX + 1,
                ..following()
            }),
            Err("connection refused".to_string()),
            Ok(ShadowStatus {
                digest: 98,
                ..following()
            }),
        ];
        let found: Vec<SurveyedShadow> = members
            .iter()
            .zip(statuses)
            .map(|(member, status)| SurveyedShadow { member, status })
            .collect();
        let named = obstacles(&found);
        assert_eq!(named.len(), 3, "{named:?}");
        assert!(
            named[0].contains("1001 transactions")
                && named[1].contains("refused")
                && named[2].contains("different trees")
        );
        let fine = [SurveyedShadow {
            member: &members[0],
            status: Ok(following()),
        }];
        assert_eq!(obstacles(&fine), [""; 0]);
        let want = "The leader of the old ensemble is server 2, in epoch 5.\n\n\
                    SERVER  STATE      BEHIND  ZXID         NODES  SESSIONS  DIGEST\n\
                    1       following  0       0x500000007  12     1         equal\n";
        assert_eq!(table(&fine), want);
    }
}
