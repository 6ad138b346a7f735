//! Judges the responses to a pre-vote round. The same verdict decides whether a server campaigns,
//! and tells an operator why it does not.

use super::Rejection;
use crate::context::ZabContext;
use crate::protocol::message::EpochKind;
use crate::voting::restart::RestartBlock;
use crate::voting::votes::PreVoteResponse;
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;

/// The response of each voter, this server included.
pub(super) type Responses = BTreeMap<u16, PreVoteResponse>;

/// The grounds on which a server may campaign.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mandate {
    /// A quorum of intact disks, or else all voters, would vote for it.
    Election,
    /// Only this server has data, which no ensemble has replicated yet.
    LeadAlone,
    /// All voters are empty and agree. Unanimity keeps a server with data from being excluded for
    /// good.
    Bootstrap,
    /// An empty quorum that an operator has declared new, or an empty server that is a quorum by
    /// itself.
    BootstrapByMajority,
}

/// Why a server may not campaign.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Obstacle {
    /// The log has no membership yet, and the configuration omits voters that this disk has
    /// bootstrapped with.
    FirstVotersUnlisted,
    /// This server is empty, and a server whose vote it does not need has data.
    HistoryElsewhere,
    /// This server is no voter, so it collects no responses.
    NotVoter,
    TooFewResponses,
    /// All servers that have responded are empty, and this one has quarantined its files.
    Quarantined,
    /// All servers that have responded are empty. The others must respond too, and an existing
    /// ensemble must have had time to dial.
    BootstrapIncomplete,
    /// A standalone history waits for its new servers.
    NewServersMissing,
    /// The responding servers that are admitted and reach their watermarks are no quorum.
    NoIntactQuorum,
    /// This server would not vote for its own log.
    OwnLog(Rejection),
    /// The responding servers could elect a leader, but not this one.
    NotChosen,
}

impl Mandate {
    pub(super) fn kind(self) -> EpochKind {
        match self {
            Mandate::Election | Mandate::LeadAlone => EpochKind::Vote,
            Mandate::Bootstrap => EpochKind::Bootstrap,
            Mandate::BootstrapByMajority => EpochKind::Found,
        }
    }
}

/// Returns the grounds on which this server may campaign, or the first reason why it may not.
pub(super) fn tally(cx: &ZabContext, responses: &Responses) -> Result<Mandate, Obstacle> {
    // Without a logged membership the configuration defines the quorum. A shorter list could elect
    // a second leader.
    if !cx.unlisted_first_voters().is_empty() {
        return Err(Obstacle::FirstVotersUnlisted);
    }

    let own_log = cx.check_own_log().map_err(Obstacle::OwnLog);
    if let Some(mandate) = mandate(cx, responses) {
        return own_log.map(|()| mandate);
    }

    let responds = |server| responses.contains_key(&server);
    let is_admitted = |server| responses.get(&server).is_some_and(|r| r.member);
    let are_all_empty = cx.is_empty() && responses.values().all(|r| r.last.zxid == Zxid::ZERO);
    let can_elect = cx
        .voters
        .is_quorum(|server| is_intact(cx, responses, server))
        || cx.voters.is_unanimous(is_admitted);
    Err(if cx.is_empty() && cx.bootstrap.is_history_elsewhere() {
        Obstacle::HistoryElsewhere
    } else if !cx.is_voter() {
        Obstacle::NotVoter
    } else if !cx.voters.is_quorum(responds) {
        Obstacle::TooFewResponses
    } else if are_all_empty && cx.disk.replaces_corrupt_disk() {
        Obstacle::Quarantined
    } else if are_all_empty {
        Obstacle::BootstrapIncomplete
    } else if cx.has_unreplicated_history() && !cx.voters.is_unanimous(responds) {
        Obstacle::NewServersMissing
    } else if !can_elect {
        Obstacle::NoIntactQuorum
    } else {
        own_log.err().unwrap_or(Obstacle::NotChosen)
    })
}

fn mandate(cx: &ZabContext, responses: &Responses) -> Option<Mandate> {
    let voters = &cx.voters;
    let granted = |server| responses.get(&server).filter(|r| r.granted);

    // An empty server can only start a new history, which must never replace or rival an existing
    // one (R4).
    if cx.is_empty() {
        let may_bootstrap = !cx.knows_of_history() && cx.bootstrap.has_waited_to_bootstrap(cx);
        if may_bootstrap
            && voters
                .is_unanimous(|server| granted(server).is_some_and(|r| r.last.zxid == Zxid::ZERO))
        {
            return Some(Mandate::Bootstrap);
        }

        let is_declared_new = cx.may_bootstrap_by_majority()
            && responses.values().all(|r| r.last.zxid == Zxid::ZERO)
            && voters.is_quorum(|server| granted(server).is_some_and(|r| r.bootstraps));
        let is_sole_voter = may_bootstrap && cx.is_quorum_by_itself();
        return (is_declared_new || is_sole_voter).then_some(Mandate::BootstrapByMajority);
    }

    // Two interrupted bootstraps can leave members of two clusters, which do not vote for each
    // other.
    let votes = |server| {
        granted(server).is_some_and(|r| r.member && r.cluster == cx.disk.promise().cluster)
    };
    let has_intact_quorum =
        voters.is_quorum(|server| votes(server) && is_intact(cx, responses, server));
    let is_unanimous = voters.is_unanimous(votes) && !mutant!(OldCopiesNeverVote);
    if has_intact_quorum || is_unanimous {
        // A new disk campaigns only if no admitted one is as long. Rollback protection then accepts
        // no other candidate.
        let own = cx.log.durable().zxid;
        let is_needed = responses.values().all(|r| !r.member || r.last.zxid < own)
            && !mutant!(NewDiskNeverLeads);
        return (cx.disk.is_member() || is_needed).then_some(Mandate::Election);
    }

    cx.bootstrap
        .may_lead_alone(cx, responses)
        .then_some(Mandate::LeadAlone)
}

/// Whether `server` has responded with an admitted disk that reaches its watermark.
fn is_intact(cx: &ZabContext, responses: &Responses, server: u16) -> bool {
    responses
        .get(&server)
        .is_some_and(|r| r.member && !cx.watermarks.is_behind(server, r.last.zxid))
}

/// Lists the servers, or returns `None` if there are none.
fn list(servers: impl IntoIterator<Item = u16>) -> Option<String> {
    Some(
        servers
            .into_iter()
            .map(|server| server.to_string())
            .collect::<Vec<_>>()
            .join(", "),
    )
    .filter(|text| !text.is_empty())
}

impl Obstacle {
    /// Returns the cause and the remedy for an operator, or `None` if the election only needs time
    /// or another server has the cause.
    pub(super) fn explain(self, cx: &ZabContext, responses: &Responses) -> Option<String> {
        let silent = list(
            cx.voters
                .voters()
                .into_iter()
                .filter(|server| *server != cx.me() && !responses.contains_key(server)),
        );
        Some(match self {
            Obstacle::FirstVotersUnlisted => format!(
                "this server stopped while it bootstrapped an ensemble with servers that its list \
                 omits: {}. Restore the list. To start a new ensemble instead, delete this \
                 server's data, which holds no client's write",
                list(cx.unlisted_first_voters())?
            ),
            Obstacle::HistoryElsewhere => format!(
                "this server is empty, but other servers have data: {}. It joins them when they \
                 have a leader. To start a new ensemble instead, stop them and restart this \
                 server",
                list(cx.bootstrap.peers_with_history())?
            ),
            Obstacle::NotVoter => match list(
                cx.voters
                    .voters()
                    .into_iter()
                    .filter(|server| !cx.outbox.is_up(*server)),
            ) {
                Some(unlinked) => format!(
                    "this server does not vote, and waits for a leader; no response from: \
                     {unlinked}"
                ),
                None => "this server does not vote, and waits for a leader; see the status of the \
                         voters"
                    .into(),
            },
            Obstacle::TooFewResponses => format!(
                "too few voters are responding; no response from: {}",
                silent?
            ),
            Obstacle::Quarantined if !cx.config.has_quarantine => {
                "this server started on an empty directory, because its files were moved or hidden \
                 by a mount, and no responding voter has data. Stop the servers, undo the move or \
                 mount, and start them again: the files are unchanged"
                    .into()
            }
            Obstacle::Quarantined => {
                let remedy = "restore a backup, or rebuild the ensemble from the quarantined \
                              files with `falconer recover`";
                match silent {
                    None => format!(
                        "this server has quarantined its files, and no other voter has data; \
                         {remedy}"
                    ),
                    Some(silent) => {
                        format!(
                            "this server has quarantined its files; start these servers: \
                             {silent}. If none has data, {remedy}"
                        )
                    }
                }
            }
            Obstacle::BootstrapIncomplete => format!(
                "no server has data, and bootstrapping needs all voters; no response from: {}. If \
                 the ensemble is new, start the available servers with --new",
                silent?
            ),
            Obstacle::NewServersMissing => {
                format!(
                    "this server's data is replicated once the new servers are running; start \
                     these: {}",
                    silent?
                )
            }
            Obstacle::NoIntactQuorum => explain_lost_disks(cx, responses, silent),
            Obstacle::OwnLog(Rejection::RollbackProtection(block)) => {
                explain_protection(cx, block, responses, silent)?
            }
            Obstacle::OwnLog(_) => {
                format!(
                    "this server lacks committed writes, so another one must lead; no response \
                     from: {}",
                    silent?
                )
            }
            Obstacle::NotChosen => return None,
        })
    }
}

fn explain_lost_disks(cx: &ZabContext, responses: &Responses, silent: Option<String>) -> String {
    let lost = |is_admitted| {
        let servers = responses
            .iter()
            .filter(|(server, r)| r.member == is_admitted && !is_intact(cx, responses, **server));
        list(
            servers
                .map(|(server, _)| *server)
                .filter(|server| cx.voters.is_voter(*server)),
        )
    };
    let (longest, _) = responses
        .iter()
        .max_by_key(|(_, r)| r.last.zxid)
        .expect("a quorum has responded");
    let is_protected = cx.config.rollback_protection
        && matches!(cx.check_own_log(), Err(Rejection::RollbackProtection(_)));
    let sentences = [
        lost(false).map(|servers| format!("servers with new disks cannot vote yet: {servers}. ")),
        lost(true)
            .map(|servers| format!("servers lack writes that they have acknowledged: {servers}. ")),
        cx.voters.changes().then(|| {
            "A membership change is in progress, and needs a quorum of the old and of the new \
             voters. "
                .into()
        }),
        is_protected.then(|| {
            "The other disks are no quorum, even with replication.rollback_protection off. ".into()
        }),
        Some(
            silent.map_or("Mount their current disks. If those".into(), |silent| {
                format!("Start these servers: {silent}. Only if they")
            }),
        ),
    ];
    format!(
        "{} are gone for good, run `falconer recover --from-this-server` on server {longest}, \
         which has the longest log. That loses the writes that it lacks",
        sentences.into_iter().flatten().collect::<String>()
    )
}

fn explain_protection(
    cx: &ZabContext,
    block: RestartBlock,
    responses: &Responses,
    silent: Option<String>,
) -> Option<String> {
    let cause = match block {
        RestartBlock::TooFewReports => {
            format!(
                "this server cannot yet rule out that its disk is an old copy; no response from: \
                 {}. Start those servers",
                silent?
            )
        }
        RestartBlock::LongerLog(peer) => match responses.get(&peer) {
            None => format!(
                "server {peer}, which has reported the longest log, is not responding. Start that \
                 server"
            ),
            Some(_) => format!(
                "only server {peer}, which has the longest log, may lead. See the status of that \
                 server"
            ),
        },
        RestartBlock::MissingRemoval(peer) => format!(
            "this server's log lacks the removal of server {peer}, so a voter that has logged it \
             must lead. Start all current voters"
        ),
    };
    let copied = cx.config.accept_copy_path.as_ref();
    Some(match copied.filter(|_| !cx.config.rollback_protection) {
        Some(path) => format!(
            "this server's log was put back from a copy, and {cause}. If they are gone for good, \
             run `touch` on {path} and restart this server; writes that only they have are then lost"
        ),
        None => format!(
            "replication.rollback_protection is on, and {cause}. If no disk is an old copy, you can \
             restart with the setting off"
        ),
    })
}
