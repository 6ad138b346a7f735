//! The state of each new server during a switch. It guarantees that the old and the new ensemble
//! never both serve.
//!
//! ```text
//! Free ── begin ──> Bound to one attempt ── seal ──> Sealed: it will serve
//!   ^                 │                                │
//!   ├──── release ────┘                                │
//!   └── release, once the old ensemble may serve ───────┘
//! ```
//! The new servers open once a majority of them is sealed. The old servers may restart once so many
//! new servers are free that the rest cannot form a majority. Both cannot happen: an attempt binds
//! every server, once, before it does anything else, so a server released from an attempt is never
//! sealed for it.
//!
//! Only `Sealed` survives a restart, because sealing makes the data directory valid. A server
//! rejects every request from an attempt that it is not bound to.

use serde::{Deserialize, Serialize};

/// The state of one new server in a switch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum CutoverState {
    /// Not part of any attempt. The server follows the old ensemble.
    #[default]
    Free,
    /// Bound to this attempt, whose requests the server executes.
    Bound(i64),
    /// Committed to serving by this attempt.
    Sealed(i64),
}

/// The reason why a server rejects an attempt's request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CutoverError {
    #[error("another switch is in progress or was interrupted")]
    Busy,
    #[error("this switch was aborted, or the server has restarted since it began")]
    Ended,
}

impl CutoverState {
    pub fn attempt(self) -> Option<i64> {
        match self {
            CutoverState::Free => None,
            CutoverState::Bound(attempt) | CutoverState::Sealed(attempt) => Some(attempt),
        }
    }

    pub fn begin(&mut self, attempt: i64) -> Result<(), CutoverError> {
        if *self != CutoverState::Free {
            return Err(CutoverError::Busy);
        }
        *self = CutoverState::Bound(attempt);
        Ok(())
    }

    /// Checks that this server is bound to or sealed by `attempt`.
    pub fn serves(self, attempt: i64) -> Result<(), CutoverError> {
        if self.attempt() == Some(attempt) {
            Ok(())
        } else {
            Err(CutoverError::Ended)
        }
    }

    /// Returns the state to adopt once the data directory has become valid.
    pub fn sealed(self, attempt: i64) -> Result<CutoverState, CutoverError> {
        self.serves(attempt).map(|()| CutoverState::Sealed(attempt))
    }

    /// Releases the server from `attempt` and returns whether it did. A sealed server is released
    /// only if `decided`, which means that the old ensemble is already allowed to serve.
    pub fn release(&mut self, attempt: i64, decided: bool) -> bool {
        let ends = *self == CutoverState::Bound(attempt)
            || (decided && *self == CutoverState::Sealed(attempt));
        if ends {
            *self = CutoverState::Free;
        }
        ends
    }
}

/// The ensemble that is allowed to serve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServingEnsemble {
    Old,
    New,
    /// Too few servers have responded, or an attempt is in progress.
    Unknown,
}

impl ServingEnsemble {
    /// Decides from the `states` of the servers that responded, out of `voters` in total.
    pub fn of(voters: usize, states: &[CutoverState]) -> ServingEnsemble {
        let sealed = states
            .iter()
            .filter(|state| matches!(state, CutoverState::Sealed(_)))
            .count();
        let free = states
            .iter()
            .filter(|state| **state == CutoverState::Free)
            .count();
        if sealed > voters / 2 {
            ServingEnsemble::New
        } else if voters - free <= voters / 2 {
            ServingEnsemble::Old
        } else {
            ServingEnsemble::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::random::SimRng;

    const ATTEMPT: i64 = 7;

    /// A coordinator that queries each server once, in random order, and loses some responses.
    #[derive(Default)]
    struct TestCoordinator {
        queried: Vec<usize>,
        responses: Vec<CutoverState>,
    }

    /// Races a sealing switch against two aborts and server restarts. Returns each coordinator's
    /// conclusion about which ensemble may serve.
    fn race(rng: &mut SimRng, voters: usize) -> [ServingEnsemble; 3] {
        let mut servers = vec![CutoverState::Bound(ATTEMPT); voters];
        let mut coordinators: [TestCoordinator; 3] = Default::default();
        while coordinators.iter().any(|one| one.queried.len() < voters) {
            let index = rng.below(3);
            let server = rng.below(voters);
            if rng.chance(5) && matches!(servers[server], CutoverState::Bound(_)) {
                servers[server] = CutoverState::Free;
            }
            if coordinators[index].queried.contains(&server) {
                continue;
            }
            match index {
                0 => servers[server] = servers[server].sealed(ATTEMPT).unwrap_or(servers[server]),
                _ => drop(servers[server].release(
                    ATTEMPT,
                    ServingEnsemble::of(voters, &coordinators[index].responses)
                        == ServingEnsemble::Old,
                )),
            }
            coordinators[index].queried.push(server);
            if !rng.chance(10) {
                coordinators[index].responses.push(servers[server]);
            }
        }
        coordinators.map(|one| ServingEnsemble::of(voters, &one.responses))
    }

    #[test]
    fn the_ensembles_never_both_serve() {
        let mut old = 0;
        let mut new = 0;
        for seed in 0..20_000 {
            let outcomes = race(&mut SimRng::new(seed), 1 + seed as usize % 5);
            let any_old = outcomes[1..].contains(&ServingEnsemble::Old);
            let any_new = outcomes[0] == ServingEnsemble::New;
            assert!(!(any_old && any_new), "seed {seed}: {outcomes:?}");
            old += u32::from(any_old);
            new += u32::from(any_new);
        }
        assert!(old > 1000 && new > 1000, "{old} aborted, {new} done");
    }

    #[test]
    fn one_ensemble_can_always_serve() {
        for (voters, sealed) in
            (1..=7).flat_map(|voters| (0..=voters).map(move |sealed| (voters, sealed)))
        {
            let states = [
                vec![CutoverState::Sealed(ATTEMPT); sealed],
                vec![CutoverState::Free; voters - sealed],
            ]
            .concat();
            assert_ne!(
                ServingEnsemble::of(voters, &states),
                ServingEnsemble::Unknown,
                "{sealed} of {voters} are sealed"
            );
        }
    }

    #[test]
    fn an_ended_attempt_never_resumes() {
        let mut state = CutoverState::default();
        assert_eq!(
            (state.begin(1), state.begin(2)),
            (Ok(()), Err(CutoverError::Busy))
        );
        assert!(!state.release(2, false) && state.release(1, false));
        assert_eq!(
            (state.serves(1), state.sealed(1)),
            (Err(CutoverError::Ended), Err(CutoverError::Ended))
        );
        state = CutoverState::Sealed(3);
        assert!(!state.release(3, false) && state.release(3, true));
    }
}
