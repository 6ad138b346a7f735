//! The recent role changes of this server, each with its cause, for the server's log.

use super::RoleStatus;
use std::collections::VecDeque;
use std::fmt;

/// More role changes than one loop iteration makes.
const TRANSITIONS_KEPT: usize = 16;

/// Why the role changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    Started,
    Stopping,
    HistoryConflict,
    LeaderLinkClosed(u16),
    LeaderSilent {
        leader: u16,
        silent_ms: u64,
    },
    LeaderSteppedDown(u16),
    /// This peer campaigns or leads in a later epoch.
    Superseded(u16),
    PreVotesGranted,
    Renewal,
    VotesGranted,
    VotesRejected,
    CampaignTimedOut {
        after_ms: u64,
    },
    Voted,
    Invited,
    FirstRecordCommitted,
    QuorumSilent {
        silent_ms: u64,
    },
    DiskLags {
        lag_ms: u64,
        bytes: usize,
    },
    TransferAfterRemoval,
    TransferTo(u16),
    TransferForSpace,
}

impl Cause {
    /// Whether a follower that gives up its leader for this reason must assume that the leader has
    /// crashed or hangs. A leader that stops in an orderly way steps down first.
    pub(super) fn is_leader_failure(self) -> bool {
        match self {
            Cause::LeaderLinkClosed(_) => true,
            // The other followers may have noticed the silence first.
            Cause::LeaderSilent { .. } | Cause::Superseded(_) => {
                !falconer_wire::mutant!(CountsOnlyClosedLinks)
            }
            _ => false,
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Cause::Started => write!(f, "this server has started"),
            Cause::Stopping => write!(f, "this server is stopping"),
            Cause::HistoryConflict => {
                write!(f, "the leader lacks writes that this server has committed")
            }
            Cause::LeaderLinkClosed(leader) => write!(f, "the link to leader {leader} closed"),
            Cause::LeaderSilent { leader, silent_ms } => {
                write!(f, "leader {leader} was silent for {silent_ms} ms")
            }
            Cause::LeaderSteppedDown(leader) => write!(f, "leader {leader} stepped down"),
            Cause::Superseded(peer) => write!(f, "server {peer} announced a newer leadership"),
            Cause::PreVotesGranted => write!(f, "a quorum has no leader"),
            Cause::Renewal => write!(f, "the leader renews its epoch"),
            Cause::VotesGranted => write!(f, "a quorum voted for this server"),
            Cause::VotesRejected => {
                write!(f, "voters have promised the epoch to another candidate")
            }
            Cause::CampaignTimedOut { after_ms } => {
                write!(f, "no quorum voted within {after_ms} ms")
            }
            Cause::Voted => write!(f, "this server voted for the candidate"),
            Cause::Invited => write!(f, "this server found an established leader"),
            Cause::FirstRecordCommitted => write!(f, "the first record of the epoch is committed"),
            Cause::QuorumSilent { silent_ms } => write!(
                f,
                "no contact with a quorum within the timeout of {silent_ms} ms"
            ),
            Cause::DiskLags { lag_ms, bytes } => {
                write!(f, "the local disk lags by {lag_ms} ms and {bytes} bytes")
            }
            Cause::TransferAfterRemoval => write!(
                f,
                "leadership transferred: this server is no longer a voter"
            ),
            Cause::TransferTo(server) => write!(f, "leadership transferred to server {server}"),
            Cause::TransferForSpace => write!(f, "leadership transferred: the local disk is full"),
        }
    }
}

#[derive(Clone, Debug)]
struct Transition {
    to: RoleStatus,
    is_candidate: bool,
    epoch: u32,
    cause: Cause,
}

impl Transition {
    fn is_serving(&self) -> bool {
        matches!(
            self.to,
            RoleStatus::Following { serving: true, .. }
                | RoleStatus::Leading {
                    established: true,
                    ..
                }
        )
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Transitions {
    recent: VecDeque<Transition>,
    count: u64,
    /// Set when this server, as a follower, loses its leader to a failure.
    pub has_leader_failed: bool,
    /// The leader that fell silent or whose link closed, until this server serves again.
    lost_leader: Option<FailedLeader>,
    failed_leader: Option<FailedLeader>,
}

/// A leader that was replaced without having stepped down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct FailedLeader {
    server: u16,
    epoch: u32,
}

impl Transitions {
    /// Records that the server has just entered a role.
    pub(super) fn record(&mut self, to: RoleStatus, epoch: u32, cause: Cause) {
        self.push(Transition {
            to,
            is_candidate: false,
            epoch,
            cause,
        });
    }

    pub(super) fn record_campaign(&mut self, epoch: u32, cause: Cause) {
        self.push(Transition {
            to: RoleStatus::Looking,
            is_candidate: true,
            epoch,
            cause,
        });
    }

    fn push(&mut self, transition: Transition) {
        self.note_failed_leader(&transition);
        if self.recent.len() == TRANSITIONS_KEPT {
            self.recent.pop_front();
        }
        self.recent.push_back(transition);
        self.count += 1;
    }

    fn note_failed_leader(&mut self, next: &Transition) {
        if let Cause::LeaderLinkClosed(server) | Cause::LeaderSilent { leader: server, .. } =
            next.cause
            && let Some(last) = self.recent.back().filter(|last| last.is_serving())
        {
            self.lost_leader = Some(FailedLeader {
                server,
                epoch: last.epoch,
            });
        }

        // If the epoch still lasts, only this server had lost contact.
        if next.is_serving() {
            let replaced = self
                .lost_leader
                .take()
                .filter(|lost| lost.epoch < next.epoch);
            self.failed_leader = replaced.or(self.failed_leader);
        }
    }

    /// Returns the id and the epoch of the last leader that this server has seen fail.
    pub(super) fn failed_leader(&self) -> Option<(u16, u32)> {
        self.failed_leader
            .map(|failed| (failed.server, failed.epoch))
    }

    /// Logs the role changes after the first `logged`, and returns the total.
    pub(super) fn log_after(&self, logged: u64) -> u64 {
        let Transitions { recent, count, .. } = self;
        if logged == *count {
            return logged;
        }

        let first = recent.len().saturating_sub((count - logged) as usize);
        for &Transition {
            to,
            is_candidate,
            epoch,
            cause,
        } in recent.range(first..)
        {
            match to {
                RoleStatus::Looking if is_candidate => tracing::info!(epoch, %cause, "campaigning"),
                RoleStatus::Looking => tracing::info!(%cause, "looking for a leader"),
                RoleStatus::Following {
                    leader: peer,
                    serving: false,
                } => {
                    tracing::info!(peer, epoch, %cause, "synchronizing with the leader")
                }
                RoleStatus::Following {
                    leader: peer,
                    serving: true,
                } => tracing::info!(peer, epoch, %cause, "following the leader"),
                RoleStatus::Leading {
                    established: false, ..
                } => tracing::info!(epoch, %cause, "elected leader"),
                RoleStatus::Leading {
                    established: true, ..
                } => tracing::info!(epoch, %cause, "leading"),
            }
        }
        *count
    }

    #[cfg(test)]
    pub(super) fn last_cause(&self) -> Cause {
        self.recent.back().expect("the start is recorded").cause
    }
}
