//! Decides when a leader transfers the leadership to a voter with a higher priority
//! (`zab::voting::priority`). Equal priorities cause no transfer.

use crate::context::ZabContext;
use crate::replication::learners::{Learner, Learners};
use falconer_wire::mutant;
use std::collections::BTreeMap;
use std::fmt;

/// Why a voter with a higher priority does not get the leadership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Hindrance {
    LeaderChosen,
    Absent,
    DiskFull,
    Behind,
    /// This follower or observer would lose its leader.
    NoLink(u16),
    Probation {
        left_ms: u64,
    },
}

impl fmt::Display for Hindrance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Hindrance::LeaderChosen => write!(f, "an operator has chosen the current leader"),
            Hindrance::Absent => write!(f, "it is not connected to the leader"),
            Hindrance::DiskFull => write!(f, "its disk is full"),
            Hindrance::Behind => write!(f, "it has not caught up"),
            Hindrance::NoLink(server) => write!(f, "it has no link to server {server}"),
            Hindrance::Probation { left_ms } => write!(
                f,
                "it must keep up for another {} s",
                left_ms.div_ceil(1000)
            ),
        }
    }
}

/// The preferred voters that could lead, and since when they could without a break.
#[derive(Clone, Debug, Default)]
pub(super) struct PreferredVoters(BTreeMap<u16, u64>);

impl PreferredVoters {
    /// Call with each heartbeat.
    pub(super) fn update(&mut self, cx: &ZabContext, learners: &Learners) {
        let fit = preferred(cx).filter(|server| check_fitness(cx, learners, *server).is_ok());
        self.0 = fit
            .map(|server| (server, self.0.get(&server).copied().unwrap_or(cx.now_ms)))
            .collect();
    }

    /// Starts every probation again.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns the voter that should get the leadership now.
    pub(super) fn due(&self, cx: &ZabContext, learners: &Learners) -> Option<u16> {
        // Waiting a little longer for the best voter saves a second transfer. A leader with
        // priority 0 does not wait.
        let patience_ms = if cx.priorities.of(cx.me()) == 0 {
            0
        } else {
            cx.priorities.probation_ms()
        };
        let left_ms = |server| match self.check(cx, learners, server) {
            Ok(()) => Some(0),
            Err(Hindrance::Probation { left_ms }) => {
                Some(left_ms).filter(|left_ms| *left_ms <= patience_ms)
            }
            Err(_) => None,
        };
        let ranked = self.0.keys().filter_map(|server| {
            Some((cx.priorities.of(*server), left_ms(*server)? == 0, *server))
        });
        ranked
            .max()
            .and_then(|(_, is_due, server)| is_due.then_some(server))
    }

    /// Returns the voter with the highest priority above the leader's, and why it does not lead.
    pub(super) fn hindrance(
        &self,
        cx: &ZabContext,
        learners: &Learners,
    ) -> Option<(u16, Hindrance)> {
        let server = preferred(cx)
            .max_by_key(|server| (cx.priorities.of(*server), self.0.contains_key(server)))?;
        Some((server, self.check(cx, learners, server).err()?))
    }

    fn check(&self, cx: &ZabContext, learners: &Learners, server: u16) -> Result<(), Hindrance> {
        if cx.priorities.is_leader_chosen() {
            return Err(Hindrance::LeaderChosen);
        }
        check_fitness(cx, learners, server)?;
        let since_ms = self.0.get(&server).copied().unwrap_or(cx.now_ms);
        match (since_ms + cx.priorities.wait_ms(server)).saturating_sub(cx.now_ms) {
            0 => Ok(()),
            left_ms => Err(Hindrance::Probation { left_ms }),
        }
    }
}

/// Returns the voters whose priority is above this server's.
fn preferred(cx: &ZabContext) -> impl Iterator<Item = u16> + '_ {
    let least = u64::from(cx.priorities.of(cx.me())) + u64::from(!mutant!(TransfersBetweenEquals));
    let is_preferred =
        move |server: &u16| *server != cx.me() && u64::from(cx.priorities.of(*server)) >= least;
    cx.voters
        .servers()
        .filter(move |server| cx.voters.is_voter(*server) && is_preferred(server))
}

fn check_fitness(cx: &ZabContext, learners: &Learners, server: u16) -> Result<(), Hindrance> {
    let learner: &Learner = learners.get(server).ok_or(Hindrance::Absent)?;
    if learner.full {
        return Err(Hindrance::DiskFull);
    }
    if !learner.could_lead() || !learners.keeps_up(cx, learner) {
        return Err(Hindrance::Behind);
    }
    match unlinked_learner(cx, learners, server) {
        Some(other) => Err(Hindrance::NoLink(other)),
        None => Ok(()),
    }
}

/// Returns a member that follows this server, and is known to have no link to `successor`.
pub(super) fn unlinked_learner(
    cx: &ZabContext,
    learners: &Learners,
    successor: u16,
) -> Option<u16> {
    cx.voters.servers().find(|other| {
        *other != successor
            && learners.get(*other).is_some()
            && cx.priorities.lacks_link(successor, *other)
    })
}
