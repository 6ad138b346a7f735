//! Checks the answer of `--can-stop`: after a yes, stopping that server leaves an ensemble that
//! accepts writes (L9).

use super::*;
use falconer_zab::stop::{ReadyVoter, quorum_without};

/// Election timeouts after the exit by which a leader without a quorum has stepped down, and by
/// which the others must accept writes.
const DEPOSED_TIMEOUTS: u64 = 2;
const ELECTED_TIMEOUTS: u64 = 8;

/// A server that was stopped after a yes.
pub(super) struct ApprovedStop {
    server: u16,
    /// The servers that had disk space then. The answer says nothing about disks that fill up
    /// later.
    with_space: Vec<u16>,
    /// The last time at which the server was running.
    running_us: u64,
}

impl World {
    /// Asks whether `server` can be stopped, as an operator would. Only a plan of
    /// [`crate::maintenance`] has no faults that follow.
    pub(super) fn ask_to_stop(&mut self, server: u16) {
        let Some(leader) = self
            .fault_target(0)
            .filter(|_| crate::maintenance::is_maintenance(&self.plan))
        else {
            return;
        };
        let processes = || {
            self.machines
                .iter()
                .filter_map(|(id, machine)| Some((*id, machine.process.as_ref()?)))
        };
        let learners = self.machines[&leader]
            .process
            .as_ref()
            .expect("the leader runs")
            .pipeline
            .sequencer()
            .zab()
            .status()
            .learners;
        let is_ready = |(id, process): &(u16, &SimProcess)| {
            let is_counted = *id == leader
                || learners
                    .iter()
                    .any(|learner| learner.server == *id && learner.counts && learner.synced);
            is_counted && process.pipeline.sequencer().has_started()
        };
        let voter = |(id, process): (u16, &SimProcess)| {
            let links = Some(
                (1..=self.plan.servers())
                    .filter(|peer| process.links.current(*peer).is_some())
                    .collect(),
            );
            ReadyVoter {
                id,
                is_disk_full: process.pipeline.journal().space_low(),
                links,
            }
        };
        let ready: Vec<ReadyVoter> = processes().filter(is_ready).map(voter).collect();
        if quorum_without(server, self.invariants.ensemble(), leader, &ready).is_ok() {
            self.approved_stop = Some(ApprovedStop {
                server,
                with_space: self.servers_with_space(),
                running_us: self.now_us,
            });
        }
    }

    fn servers_with_space(&self) -> Vec<u16> {
        let is_full = |machine: &SimMachine| {
            machine
                .process
                .as_ref()
                .is_some_and(|process| process.pipeline.journal().space_low())
        };
        self.machines
            .iter()
            .filter(|(_, machine)| !is_full(machine))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Call after each event of the fault phase.
    pub(super) fn check_approved_stop(&mut self) {
        let Some(mut stop) = self.approved_stop.take() else {
            return;
        };
        if self.machines[&stop.server].process.is_some() {
            stop.running_us = self.now_us;
        }
        let timeouts = (self.now_us - stop.running_us) / 1000 / self.plan.election_timeout_ms;
        let mut sequencers = self
            .machines
            .values()
            .filter_map(|machine| Some(machine.process.as_ref()?.pipeline.sequencer()));
        let accepts_writes = timeouts >= DEPOSED_TIMEOUTS
            && sequencers
                .any(|sequencer| sequencer.proposes() && !sequencer.zab().lacks_disk_space());
        let with_space = self.servers_with_space();
        if !accepts_writes
            && stop
                .with_space
                .iter()
                .all(|server| with_space.contains(server))
        {
            assert!(
                timeouts < ELECTED_TIMEOUTS,
                "L9: writes stop without server {}, which could be stopped: {}",
                stop.server,
                self.describe()
            );
            self.approved_stop = Some(stop);
        }
    }
}
