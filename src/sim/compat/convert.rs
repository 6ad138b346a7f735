//! Conversions between the released plan types and the simulator's own. A new option, fault or
//! scenario needs no change here.
//!
//! A released plan encodes three options as faults with a zero, and so do the files that were saved
//! from one.

use super::plan::{Scenario, SimFault, SimPlan};
use crate::plan::{Fault, RunPlan};
use crate::scenario::Story;

/// Converts between an enum and its released subset.
macro_rules! shared_variants {
    ($own:ident, $released:ident: $($variant:ident $({ $($field:ident),* })?,)*) => {
        impl $own {
            pub(super) fn from_released(released: $released) -> $own {
                match released {
                    $($released::$variant $({ $($field),* })? => $own::$variant $({ $($field),* })?,)*
                }
            }

            fn to_released(self) -> Option<$released> {
                $(if let $own::$variant $({ $($field),* })? = self {
                    return Some($released::$variant $({ $($field),* })?);
                })*
                None
            }
        }
    };
}

shared_variants! {
    Fault, SimFault:
    Kill { server, down_ms },
    Stop { server, down_ms },
    Upgrade { server, down_ms },
    PowerCut { server, down_ms },
    Blackout { down_ms },
    Pause { server, for_ms },
    Reset { a, b },
    Cut { from, to, for_ms },
    Isolate { server, for_ms },
    Mute { server, for_ms },
    Deafen { server, for_ms },
    SlowNetwork { kbit_per_s, round_trip_ms, for_ms },
    LargeWrite { client, frame_bytes },
    LoseServerAndClients { server },
    Usurp { for_ms },
    Interrupt { for_ms },
    SlowDisk { server, factor, for_ms },
    DiskError { server, job },
    BadStart { server, down_ms, read },
    DiskFull { server, for_ms },
    Shortage { server, for_ms },
    Rot { server, pick },
    RotSnapshot { server, pick },
    Misdirect { server, pick },
    Wipe { server, down_ms },
    Replace { server, down_ms },
    StaleConfig { server },
    EditList { server, list, down_ms },
    RestoreVolumes { down_ms },
    Recover { server, old_server, down_ms },
    QuarantineOldData,
    Poison,
    Copy { server },
    PutBack { server, down_ms },
    RollBack { server, down_ms },
    LoseLog { server, pick },
    ClockStep { server, by_ms },
    Lie { server, for_ms },
    Client { client },
    FlipBit { server, site, pick },
}

shared_variants! {
    Story, Scenario:
    PingPong, ReplacedDisk, DiskByDisk, RotEverywhere, DeposedLeader, LeftBehind, Flapping,
    SlowLeader, SlowFollower, LastingSlowness, OldCopy, EditedList, UnwitnessedRollback,
    VolumeSnapshots, PoisonedRequest, LostMajority, FlippedBits,
}

/// Builds a plan of one type with the shared fields of another, and the given further fields.
macro_rules! with_shared_fields {
    ($from:ident, $to:ident { $($further:tt)* }) => {
        $to {
            seed: $from.seed,
            voters: $from.voters,
            observers: $from.observers,
            shards: $from.shards,
            clients: $from.clients,
            consumers: $from.consumers,
            focus: $from.focus,
            duration_ms: $from.duration_ms,
            events_max: $from.events_max,
            election_timeout_ms: $from.election_timeout_ms,
            counter_max: $from.counter_max,
            snapshot_txns: $from.snapshot_txns,
            drift_ppm: $from.drift_ppm,
            tight: $from.tight,
            small_writes: $from.small_writes,
            offloads: $from.offloads,
            linearizable_reads: $from.linearizable_reads,
            local_sessions: $from.local_sessions,
            relays: $from.relays,
            reconfigures: $from.reconfigures,
            founded: $from.founded,
            upgrades: $from.upgrades,
            spares: $from.spares,
            wildcards: $from.wildcards,
            rollback_protection: $from.rollback_protection,
            scrubs: $from.scrubs,
            quota: $from.quota,
            read_only: $from.read_only,
            tunes: $from.tunes,
            $($further)*
        }
    };
}

impl RunPlan {
    pub(super) fn from_released(released: &SimPlan) -> RunPlan {
        let story = released.story.map(Story::from_released);
        let faults = released
            .faults
            .iter()
            .map(|(at_ms, fault)| (*at_ms, Fault::from_released(*fault)))
            .collect();

        let mut plan = with_shared_fields!(
            released,
            RunPlan {
                story,
                faults,
                ..RunPlan::plain(released.seed)
            }
        );
        plan.decode_released_options();
        plan
    }

    pub(super) fn to_released(&self) -> SimPlan {
        let options = [
            self.keeper_mode.then_some(SimFault::Upgrade {
                server: 0,
                down_ms: 0,
            }),
            self.priorities.then_some(SimFault::ClockStep {
                server: 1,
                by_ms: 0,
            }),
            self.limited_server
                .map(|server| SimFault::Shortage { server, for_ms: 0 }),
        ];
        let mut faults: Vec<_> = options
            .into_iter()
            .flatten()
            .map(|fault| (0, fault))
            .collect();

        // Checks depend on the scenario, so the faults of a newer one could raise a false alarm.
        let story = self.story.and_then(Story::to_released);
        if story.is_some() || self.story.is_none() {
            faults.extend(
                self.faults
                    .iter()
                    .filter_map(|(at_ms, fault)| Some((*at_ms, fault.to_released()?))),
            );
        }

        with_shared_fields!(self, SimPlan { story, faults })
    }

    /// Replaces the faults that stand for options with those options.
    pub(crate) fn decode_released_options(&mut self) {
        for (at_ms, fault) in std::mem::take(&mut self.faults) {
            match fault {
                Fault::Upgrade {
                    server: 0,
                    down_ms: 0,
                } => self.keeper_mode = true,
                Fault::ClockStep { by_ms: 0, .. } => self.priorities = true,
                Fault::Shortage { server, for_ms: 0 } => {
                    self.limited_server = self.limited_server.or(Some(server))
                }
                _ => self.faults.push((at_ms, fault)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::regressions::{Regression, SavedPlan};

    #[test]
    fn a_released_plan_survives_both_conversions() {
        for released in (0..1000).map(SimPlan::of_seed) {
            assert_eq!(RunPlan::from_released(&released).to_released(), released);
        }
    }

    #[test]
    fn a_released_file_keeps_its_options() {
        let mut plan = RunPlan::plain(1).to_released();
        plan.faults = vec![
            (
                0,
                SimFault::Upgrade {
                    server: 0,
                    down_ms: 0,
                },
            ),
            (
                5,
                SimFault::ClockStep {
                    server: 2,
                    by_ms: 0,
                },
            ),
            (7, SimFault::Poison),
            (
                9,
                SimFault::Shortage {
                    server: 3,
                    for_ms: 0,
                },
            ),
        ];
        let released = Regression {
            what: String::new(),
            mutant: None,
            plan,
        };
        let file = std::env::temp_dir().join(format!("falconer-plan-{}.toml", std::process::id()));
        released.write(&file).unwrap();

        let expected = RunPlan {
            keeper_mode: true,
            priorities: true,
            limited_server: Some(3),
            faults: vec![(7, Fault::Poison)],
            ..RunPlan::plain(1)
        };
        assert_eq!(RunPlan::from_released(&released.plan), expected);
        assert_eq!(SavedPlan::read(&file).unwrap().plan, expected);
        assert_eq!(Regression::read(&file).unwrap(), released);
        std::fs::remove_file(file).unwrap();
    }
}
