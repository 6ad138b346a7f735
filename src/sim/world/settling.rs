//! The end of a run: all faults heal, and the ensemble must settle on one state, or stay stopped if
//! it has lost data.

use super::*;

/// The longest that a preferred voter waits for the leadership: 60 times `syncLimit`.
const PROBATION_TIMEOUTS_MAX: u64 = 300;

impl World {
    /// Heals all faults and waits until a leader serves, all work is done and all states are equal
    /// (L1).
    pub(super) fn settle(&mut self) {
        self.faults_over = true;
        self.heal();
        for slot in &mut self.clients {
            slot.client.behave();
        }
        let mut end_us = self.now_us + SETTLE_MS * 1000;
        let last_transfer_us =
            end_us + PROBATION_TIMEOUTS_MAX * self.plan.election_timeout_ms * 1000;
        // A slow task is still a fault: it can outlast `syncLimit`, and so depose its leader.
        let healed_us = self.now_us.max(self.slow_task_end_us);
        // Work delayed by a pause or a slow disk is done by then.
        let mut next_look_us = healed_us + 1_500_000;
        while let Some(Reverse((at_us, _, event))) = self.queue.pop_if_before(end_us) {
            self.now_us = at_us;
            self.report.events += 1;
            self.handle(event);
            if self.now_us >= next_look_us {
                next_look_us = self.now_us + 100_000;
                if self.must_stop() {
                    assert!(
                        self.plan.story != Some(Story::VolumeSnapshots),
                        "L6: the servers quarantine a quorum of their disks"
                    );
                    return self.stay_stopped();
                }
                if self.complete_edit() && self.is_recovery_complete() && self.is_settled() {
                    let Some(server) = self.outranking_voter() else {
                        return self.stay_quiet();
                    };
                    assert!(
                        self.now_us < last_transfer_us,
                        "L10: server {server} has a higher priority than the leader, which says {:?}: {}",
                        self.preferred_leader_note(),
                        self.describe()
                    );
                    end_us = self.now_us + SETTLE_MS * 1000;
                }
            }
        }
        if !self.invariants.is_quorum(|server| self.is_member(server))
            && self.is_repair_impossible()
        {
            // A reconfiguration is in flight, and the servers that it needs have lost their disks.
            return falconer_wire::mark!("reconfiguration blocked by lost disks");
        }
        panic!(
            "L1: no convergence within {SETTLE_MS} ms of the last fault: {}",
            self.describe()
        );
    }

    fn preferred_leader_note(&self) -> Option<String> {
        let leader = self.machines[&self.fault_target(0)?].process.as_ref()?;
        leader
            .pipeline
            .sequencer()
            .zab()
            .status()
            .preferred_leader_note
    }

    /// Returns a voter with disk space whose priority is above the leader's, unless a client has
    /// chosen that leader (L10).
    fn outranking_voter(&self) -> Option<u16> {
        let running = || {
            self.machines
                .iter()
                .filter_map(|(id, machine)| Some((*id, &machine.process.as_ref()?.pipeline)))
        };
        let leader = running()
            .map(|(_, pipeline)| pipeline.sequencer().zab())
            .find(|zab| matches!(zab.role_status(), RoleStatus::Leading { .. }))?;
        let mut voters = running().filter(|(_, pipeline)| {
            pipeline.sequencer().zab().is_voter() && !pipeline.journal().space_low()
        });
        voters
            .find(|(_, pipeline)| {
                pipeline.sequencer().zab().status().priority > leader.status().priority
                    && !leader.status().is_chosen_leader
            })
            .map(|(id, _)| id)
    }

    /// Whether `server` is running, its disk is admitted and its log is not under repair.
    pub(super) fn is_member(&self, server: u16) -> bool {
        let process = self.machines[&server].process.as_ref();
        process.is_some_and(|process| process.pipeline.journal().superblock().member)
            && !self.is_repairing(server)
    }

    pub(super) fn is_repairing(&self, server: u16) -> bool {
        self.machines[&server]
            .process
            .as_ref()
            .is_some_and(|process| process.pipeline.sequencer().zab().status().is_repairing)
    }

    /// Whether no running server has the batch that any server under repair needs next. True if no
    /// repair is in progress.
    fn is_repair_impossible(&self) -> bool {
        let has = |missing: MissingBatch| {
            let mut processes = self
                .machines
                .values()
                .filter_map(|machine| Some((&machine.disk, machine.process.as_ref()?)));
            processes.any(|(disk, process)| {
                matches!(
                    repair::find(disk, &process.pipeline.journal().reader_map(), missing),
                    Ok(Some(_))
                )
            })
        };
        let sequencers = self
            .machines
            .values()
            .filter_map(|machine| Some(machine.process.as_ref()?.pipeline.sequencer()));
        sequencers
            .filter(|sequencer| sequencer.zab().status().is_repairing)
            .all(|sequencer| {
                sequencer
                    .zab()
                    .status()
                    .missing
                    .is_some_and(|missing| !has(missing))
            })
    }

    /// Whether the servers with intact disks no longer form a quorum, in which case the ensemble
    /// must stop.
    fn must_stop(&self) -> bool {
        let has_history = |machine: &SimMachine| {
            machine
                .process
                .as_ref()
                .is_some_and(|process| process.pipeline.journal().durable().zxid() > Zxid::ZERO)
        };
        let all_run = self
            .machines
            .values()
            .all(|machine| machine.process.is_some());
        let began =
            self.invariants.batches_committed() > 0 || self.machines.values().any(has_history);
        all_run
            && began
            && !self
                .invariants
                .ensemble()
                .is_quorum(|server| self.is_member(server))
            && self.is_repair_impossible()
    }

    /// Asserts that an ensemble that has lost too many disks commits nothing (R4).
    fn stay_stopped(&mut self) {
        falconer_wire::mark!("ensemble stops after losing a quorum of disks");
        let committed = self.invariants.batches_committed();
        let end_us = self.now_us + QUIET_MS * 1000;
        while let Some(Reverse((at_us, _, event))) = self.queue.pop_if_before(end_us) {
            self.now_us = at_us;
            self.report.events += 1;
            self.handle(event);
        }
        assert_eq!(
            self.invariants.batches_committed(),
            committed,
            "R4: batches are committed without a quorum of intact disks"
        );
    }

    /// Asserts that without faults the leader stays (L2) and active sessions survive (G3).
    fn stay_quiet(&mut self) {
        self.quiet = true;
        let settled_at = self.invariants.last_committed();
        let epoch = settled_at.epoch();
        // The zxid counter may run out, and a leader with a full disk transfers leadership.
        let mut may_end = self.plan.counter_max < 1000 || self.is_any_disk_full();
        let end_us = self.now_us + QUIET_MS * 1000;
        while let Some(Reverse((at_us, _, event))) = self.queue.pop_if_before(end_us) {
            self.now_us = at_us;
            self.report.events += 1;
            self.handle(event);
            may_end |= self.is_any_disk_full();
            assert!(
                may_end || self.invariants.last_committed().epoch() == epoch,
                "L2: a new epoch starts without any fault"
            );
        }
        self.check_clients();
        self.check_consumers(settled_at);
        let last = self.invariants.last_committed();
        let shards = self
            .machines
            .values()
            .filter_map(|m| m.process.as_ref())
            .flat_map(|p| &p.shards);
        for s in shards.filter(|s| s.shard.applied() == last) {
            self.checker.same_state(s.shard.state());
        }
        if self.plan.seed.is_multiple_of(LEAVING_SEEDS) {
            self.close_all_sessions();
        }
    }

    /// Whether any server's disk is currently full.
    fn is_any_disk_full(&self) -> bool {
        let mut processes = self
            .machines
            .values()
            .filter_map(|machine| machine.process.as_ref());
        processes.any(|process| process.pipeline.journal().space_low())
    }

    /// Disconnects all clients and asserts that every session expires in time (G4).
    fn close_all_sessions(&mut self) {
        for client in 0..self.clients.len() {
            self.cut_client(client);
        }
        let longest_ms = CheckerSettings::default().session_timeout_ms_max as u64 * 21 / 20;
        let end_us = self.now_us + (longest_ms + 4 * ENDING_MS) * 1000;
        while let Some(Reverse((at_us, _, event))) = self.queue.pop_if_before(end_us) {
            self.now_us = at_us;
            self.report.events += 1;
            if !matches!(
                event,
                SimEvent::ClientTurn { .. } | SimEvent::ConsumerTurn { .. }
            ) {
                self.handle(event);
            }
        }
        self.checker.none_overdue(self.now_ms(), ENDING_MS);
        let local = self
            .machines
            .values()
            .filter_map(|m| m.process.as_ref())
            .map(|p| p.pipeline.sequencer().status().local_sessions);
        assert_eq!(
            self.checker.open_sessions() + local.sum::<usize>(),
            0,
            "G4: every session ends"
        );
    }

    pub(super) fn is_settled(&self) -> bool {
        let last = self.invariants.last_committed();
        // Skip a leader that is transferring leadership.
        let leads = |m: &&SimMachine| {
            let sequencer = m
                .process
                .as_ref()
                .map(|process| process.pipeline.sequencer());
            sequencer.is_some_and(|sequencer| {
                matches!(
                    sequencer.zab().role_status(),
                    RoleStatus::Leading {
                        established: true,
                        ..
                    }
                ) && sequencer.proposes()
            })
        };
        let caught_up = |m: &SimMachine| {
            m.process.as_ref().is_some_and(|p| {
                p.pipeline.sequencer().serves()
                    && !p.stops
                    && p.shards.iter().all(|s| s.shard.applied() == last)
            })
        };
        let mut in_use = self.machines.iter().filter(|(_, machine)| !machine.is_off);
        self.machines.values().filter(leads).count() == 1
            && in_use.all(|(server, machine)| {
                caught_up(machine)
                    && self.is_member(*server)
                    && self.uses(*server) == self.plan.newest_version()
            })
            && self.clients.iter().all(clients::ClientSlot::is_idle)
    }

    pub(super) fn describe(&self) -> String {
        let server = |(server, m): (&u16, &SimMachine)| match &m.process {
            None => format!("server {server} is down"),
            Some(p) => {
                let applied: Vec<String> = p
                    .shards
                    .iter()
                    .map(|s| s.shard.applied().to_string())
                    .collect();
                let standing = p.pipeline.sequencer().zab().role_status();
                let serves = p.pipeline.sequencer().serves();
                let promise = p.pipeline.journal().superblock().promise();
                let tail = p.pipeline.journal().durable().zxid();
                let ready = p.pipeline.journal().ready();
                let low = p.pipeline.journal().space_low();
                let writing = p.writing;
                let tasks: Vec<usize> = p
                    .threads
                    .values()
                    .map(|thread| thread.tasks.len())
                    .collect();
                let log = format!("log ready {ready} low {low} writing {writing} tasks {tasks:?}");
                let obstacle = p
                    .pipeline
                    .sequencer()
                    .status()
                    .zab
                    .no_leader_reason
                    .unwrap_or_default();
                format!(
                    "server {server} {standing:?} serves {serves} {promise:x?} durable {tail} \
                     applied {applied:?} {log} {obstacle}"
                )
            }
        };
        let servers: Vec<String> = self.machines.iter().map(server).collect();
        let waiting: Vec<String> = self
            .clients
            .iter()
            .filter(|c| !c.is_idle())
            .map(clients::ClientSlot::describe)
            .collect();
        format!(
            "{}; committed {}; clients wait: {waiting:?}",
            servers.join("; "),
            self.invariants.last_committed()
        )
    }
}
