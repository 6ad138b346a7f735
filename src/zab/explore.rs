//! Removes the clock from [`Zab`], so that the exhaustive check in `tests/model` can enumerate its
//! states.
//!
//! Every input happens at [`NOW_MS`], so no timer expires by itself. [`ExploredZab::expire`] moves
//! a deadline into the past instead, and the next tick runs the production code for it. After each
//! input, [`ExploredZab::normalize`] resets what only affects durations, and renames counters and
//! random numbers. The `Debug` text is then the fingerprint, which includes any new field without
//! further work.

use super::role::ZabRole;
use super::timing::timeouts::Timeouts;
use super::transitions::Transitions;
use super::{AckWatermark, Zab, ZabConfig, ZabStartState};

/// The time of every input.
pub const NOW_MS: u64 = 1_000_000;
/// The name of the current pre-vote round.
pub const CURRENT_ROUND: u64 = 1;
/// Names are below this, and the random numbers that they replace above.
const NAMES_MAX: u64 = 1 << 16;

/// A group of timers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Timeout {
    /// A leader or candidate repeats its messages, and the watermarks are persisted.
    Heartbeat,
    /// The pre-vote grant and the grace period after a restart end, and a follower begins to
    /// suspect its leader.
    Lease,
    /// The same, and the role times out: the next pre-vote round starts, or the campaign, the
    /// leader or the quorum is given up.
    Election,
}

/// The random numbers that an input has drawn, before they were renamed.
#[derive(Clone, Copy, Default)]
pub struct Drawn {
    pub round: Option<u64>,
    pub attempt: Option<u64>,
}

pub struct ExploredZab(pub Zab);

impl Clone for ExploredZab {
    fn clone(&self) -> ExploredZab {
        ExploredZab(Zab {
            role: self.0.role.clone(),
            cx: self.0.cx.clone(),
        })
    }
}

impl std::fmt::Debug for ExploredZab {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Zab")
            .field(&self.0.role)
            .field(&self.0.cx)
            .finish()
    }
}

impl ExploredZab {
    /// Starts a server. `admissions` are the `Admit` records that recovery has replayed.
    pub fn new(
        config: ZabConfig,
        start: ZabStartState,
        admissions: impl Iterator<Item = AckWatermark>,
    ) -> ExploredZab {
        let mut zab = Zab::new(config, start, NOW_MS);
        zab.restore_admissions(admissions);
        ExploredZab(zab)
    }

    pub fn assert_invariants(&self) {
        self.0.assert_invariants();
    }

    /// Lets the timers of `timeout` expire at the next tick.
    pub fn expire(&mut self, timeout: Timeout) {
        if timeout == Timeout::Heartbeat {
            self.0.persist_watermarks();
        }
        let Zab { role, cx } = &mut self.0;
        if timeout != Timeout::Heartbeat {
            cx.pre_vote_grant = None;
            if cx.restart.has_started_grace_period() {
                cx.restart.end_grace_period();
            }
        }
        let election_ms = cx.config.election_timeout_ms;
        match (role, timeout) {
            (ZabRole::Looking(looking), Timeout::Lease) => {
                looking.requested_ms = looking.requested_ms.map(|_| 0)
            }
            (ZabRole::Looking(looking), Timeout::Election) if looking.next_round_ms != u64::MAX => {
                looking.next_round_ms = NOW_MS
            }
            (ZabRole::Candidate(candidate), Timeout::Heartbeat) => candidate.next_ms = NOW_MS,
            (ZabRole::Candidate(candidate), Timeout::Election) => candidate.until_ms = NOW_MS,
            (ZabRole::Leader(leader), Timeout::Heartbeat) => leader.next_beat_ms = NOW_MS,
            (ZabRole::Leader(leader), Timeout::Election) => {
                for (_, learner) in leader.learners.iter_mut() {
                    learner.received_ms = 0;
                }
            }
            (ZabRole::Follower(follower), Timeout::Lease) => {
                follower.received_ms = follower.received_ms.min(NOW_MS - election_ms + 1)
            }
            (ZabRole::Follower(follower), Timeout::Election) => {
                follower.received_ms = if follower.poll.is_some() {
                    0
                } else {
                    NOW_MS - election_ms
                };
            }
            _ => {}
        }
    }

    /// Maps states that differ only in durations, counters and random numbers to one. A new
    /// pre-vote round becomes [`CURRENT_ROUND`], a new sync attempt becomes `attempt`, and all
    /// heartbeats get the number 1. The caller renames the messages likewise.
    pub fn normalize(&mut self, attempt: u64) -> Drawn {
        let Zab { role, cx } = &mut self.0;
        let rename = |number: &mut u64, name| {
            (*number >= NAMES_MAX).then(|| std::mem::replace(number, name))
        };
        let mut drawn = Drawn::default();
        let mut timeouts = Timeouts::new(&cx.config);
        match role {
            ZabRole::Looking(looking) => {
                for peer in cx
                    .outbox
                    .peers()
                    .filter(|peer| cx.timeouts.awaits_pre_vote_reply(*peer, looking.round))
                {
                    timeouts.on_pre_vote_sent(peer, CURRENT_ROUND, NOW_MS);
                }
                drawn.round = rename(&mut looking.round, CURRENT_ROUND);
                looking.previous.clear();
                looking.successor = None;
                if looking.next_round_ms != u64::MAX {
                    looking.next_round_ms = looking.next_round_ms.min(NOW_MS + 1);
                }
            }
            ZabRole::Leader(leader) => {
                leader.rounds.clear();
                leader.learners.round = 0;
            }
            ZabRole::Follower(follower) => {
                drawn.round = follower
                    .poll
                    .as_mut()
                    .and_then(|poll| rename(&mut poll.round, CURRENT_ROUND));
                drawn.attempt = rename(&mut follower.attempt, attempt);
                follower.round = 0;
                follower.observers.round = 0;
                follower.received_ms = follower.received_ms.min(NOW_MS);
                follower.progress_ms = NOW_MS;
            }
            ZabRole::Candidate(_) | ZabRole::Repairing(_) => {}
        }
        cx.timeouts = timeouts;
        cx.transitions = Transitions::default();
        cx.abandoned = None;
        cx.rng = cx.config.seed;
        cx.last_read_token = 0;
        drawn
    }
}
