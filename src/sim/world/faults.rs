//! Injects the plan's faults, restarts servers afterwards, and heals everything at the end.

use super::*;
use crate::damage;
use crate::faulty_peer;
use crate::preload::SimPreload;
use crate::process::SimThread;
use crate::request::ReconfigSpec;
use falconer_core::pipeline::{DRAIN_MS, LoadError};
use falconer_log::recovery::RecoveredLog;
use falconer_log::testing::disk::DiskFault;
use falconer_log::verdict::{Peers, Verdict};
use falconer_wire::batch::Batch;
use falconer_wire::members::Members;
use falconer_zab::voters::members_in;

use std::rc::Rc;

impl World {
    pub(super) fn strike(&mut self, index: usize) {
        if self.faults_over {
            return;
        }
        let fault = self.plan.faults[index].1;
        let kind = self
            .inject_process_fault(fault)
            .or_else(|| self.inject_network_fault(fault))
            .or_else(|| self.inject_disk_fault(fault, index));
        let kind = kind
            .or_else(|| self.inject_slowness(fault, index))
            .or_else(|| self.inject_memory_fault(fault, index));
        if let Some(kind) = kind.or_else(|| self.inject_as_operator(fault, index)) {
            *self.report.faults.entry(kind).or_default() += 1;
        }
    }

    /// Resolves a fault's target. 0 means the leader of the highest epoch.
    pub(super) fn fault_target(&self, server: u16) -> Option<u16> {
        if server > 0 {
            return Some(server);
        }
        let epoch =
            |m: &SimMachine| match m.process.as_ref()?.pipeline.sequencer().zab().role_status() {
                RoleStatus::Leading { epoch, .. } => Some(epoch),
                _ => None,
            };
        self.machines
            .iter()
            .filter_map(|(server, m)| Some((epoch(m)?, *server)))
            .max()
            .map(|(_, server)| server)
    }

    /// Injects a process or clock fault and returns its name; `None` for other faults or if there
    /// is no target.
    fn inject_process_fault(&mut self, fault: Fault) -> Option<&'static str> {
        let now_us = self.now_us;
        match fault {
            Fault::Stop { server, down_ms } => {
                let server = self.fault_target(server)?;
                self.ask_to_stop(server);
                self.stop(server, down_ms * 1000);
                Some("stop")
            }
            Fault::Upgrade { server, down_ms } => {
                self.machine(server).configured_format = self.plan.newest_version();
                self.stop(server, down_ms * 1000);
                Some("upgrade")
            }
            Fault::Kill { server, down_ms } => {
                let server = self.fault_target(server)?;
                self.crash(server, false, down_ms * 1000);
                Some("kill")
            }
            Fault::PowerCut { server, down_ms } => {
                let server = self.fault_target(server)?;
                self.crash(server, true, down_ms * 1000);
                Some("power cut")
            }
            Fault::Blackout { down_ms } => {
                for server in 1..=self.plan.servers() {
                    self.crash(server, true, down_ms * 1000);
                }
                Some("blackout")
            }
            Fault::Pause { server, for_ms } => {
                let server = self.fault_target(server)?;
                self.machine(server).paused_until_us = now_us + for_ms * 1000;
                Some("pause")
            }
            Fault::PauseThread {
                server,
                shard,
                for_ms,
            } => {
                let server = self.fault_target(server)?;
                self.machine(server).paused_thread = (shard, now_us + for_ms * 1000);
                Some("paused thread")
            }
            Fault::Usurp { for_ms } => {
                self.claimed_until_us = now_us + for_ms * 1000;
                Some("usurpers")
            }
            Fault::Interrupt { for_ms } => {
                self.interrupted_until_us = now_us + for_ms * 1000;
                Some("interruption")
            }
            Fault::ClockStep { server, by_ms } => {
                let server = self.fault_target(server)?;
                self.machine(server).clock.step(by_ms);
                Some("clock step")
            }
            Fault::StaleConfig { server } => {
                // An empty server that is a quorum by its file may bootstrap before the others have
                // data.
                recovery::inspect(&self.machine(server).disk)
                    .ok()
                    .filter(|found| !found.is_empty())?;
                self.machine(server).has_stale_config = true;
                Some("stale configuration")
            }
            Fault::Client { client } if client < self.clients.len() => {
                self.cut_client(client);
                Some("client")
            }
            _ => None,
        }
    }

    pub(super) fn inject_network_fault(&mut self, fault: Fault) -> Option<&'static str> {
        match fault {
            Fault::Reset { a, b } => {
                let a = self.fault_target(a)?;
                let b = self.fault_target(b)?;
                self.break_link(a, b);
                Some("reset")
            }
            Fault::Cut { from, to, for_ms } => {
                let from = self.fault_target(from)?;
                let to = self.fault_target(to)?;
                self.net.cut(from, to, self.now_us + for_ms * 1000);
                Some("one-way cut")
            }
            Fault::Isolate { server, for_ms } => {
                let server = self.fault_target(server)?;
                self.cut_off(server, for_ms * 1000, true, true);
                Some("isolation")
            }
            Fault::Mute { server, for_ms } => {
                let server = self.fault_target(server)?;
                self.cut_off(server, for_ms * 1000, true, false);
                Some("muted")
            }
            Fault::Deafen { server, for_ms } => {
                let server = self.fault_target(server)?;
                self.cut_off(server, for_ms * 1000, false, true);
                Some("deafened")
            }
            Fault::LateVote => {
                self.awaits_candidate = true;
                Some("late vote")
            }
            Fault::Lie { server, for_ms }
                if !self.invariants.ensemble().is_voter(server) && !self.plan.reconfigures =>
            {
                self.faulty_peers.insert(server);
                self.send_faulty_message(server, self.now_us + for_ms * 1000);
                Some("lies")
            }
            _ => None,
        }
    }

    fn inject_disk_fault(&mut self, fault: Fault, index: usize) -> Option<&'static str> {
        let now_us = self.now_us;
        match fault {
            Fault::SlowDisk {
                server,
                factor,
                for_ms,
            } => {
                let server = self.fault_target(server)?;
                let machine = self.machine(server);
                machine.slow_factor = factor;
                machine.slow_until_us = now_us + for_ms * 1000;
                Some("slow disk")
            }
            Fault::DiskError { server, job } => {
                let server = self.fault_target(server)?;
                let machine = self.machine(server);
                machine.fail_next_write |= !job;
                machine.fail_next_job |= job;
                Some("disk error")
            }
            Fault::BadStart {
                server,
                down_ms,
                read,
            } => {
                let server = self.fault_target(server)?;
                self.crash(server, false, down_ms * 1000);
                self.machine(server).fail_read = Some(read);
                Some("bad start")
            }
            Fault::DiskFull { server, for_ms } => {
                let server = self.fault_target(server)?;
                let machine = self.machine(server);
                machine.full_until_us = now_us + for_ms * 1000;
                machine.disk.set_full(true);
                self.after(for_ms * 1000, SimEvent::FreeSpace { server });
                Some("full disk")
            }
            Fault::Shortage { server, for_ms } => {
                self.begin_shortage(self.fault_target(server)?, for_ms);
                Some("shortage")
            }
            Fault::ReserveInUse { server, for_ms } => {
                let server = self.fault_target(server)?;
                self.machine(server).uses_reserve_until_us = now_us + for_ms * 1000;
                Some("reserve in use")
            }
            Fault::RotSnapshot { server, pick } => {
                let server = self.fault_target(server)?;
                self.damage(server, damage::rot_snapshot, pick)
                    .then_some("rotten snapshot")
            }
            Fault::Rot { server, pick } => {
                self.damage(server, damage::rot, pick).then_some("bit rot")
            }
            Fault::Misdirect { server, pick } => self
                .damage(server, damage::misdirect, pick)
                .then_some("misdirected write"),
            // Wiping the last disk with any history would bootstrap a new ensemble.
            Fault::Wipe { server, down_ms } if self.invariants.others_have_history(server) => {
                self.wipe(server, down_ms * 1000);
                Some("wipe")
            }
            Fault::Replace { server, down_ms } => {
                let others_do = self
                    .invariants
                    .is_quorum(|other| other != server && self.is_member(other));
                // The other voters of an ensemble that began with one have its history, or they
                // would not be a quorum.
                if !others_do
                    || (!self.invariants.others_have_history(server) && self.plan.voters > 1)
                {
                    self.after(30_000, SimEvent::Fault { index });
                    return None;
                }
                self.wipe(server, down_ms * 1000);
                Some("replacement")
            }
            Fault::Copy { server } => {
                let machine = self.machine(server);
                machine.copy = Some(machine.disk.fork());
                Some("copy of a disk")
            }
            Fault::LoseLog { server, pick } => {
                self.crash(server, true, 500_000);
                self.damage(server, damage::lose_log, pick)
                    .then_some("lost file")
            }
            Fault::PutBack { server, down_ms } => {
                let copy = self.machine(server).copy.take()?;
                if self.plan.story == Some(Story::OldCopy)
                    && !self.do_peers_know_rollback(server, &copy)
                {
                    return None;
                }
                self.crash(server, true, down_ms * 1000);
                self.put_back(server, copy);
                Some("old disk")
            }
            Fault::RollBack { server, down_ms } => {
                let copy = self.machine(server).copy.take()?;
                if !self.is_rollback_detectable(server, &copy) {
                    return None;
                }
                for server in 1..=self.plan.servers() {
                    self.crash(server, true, down_ms * 1000);
                }
                self.put_back(server, copy);
                Some("old disk after a stop")
            }
            _ => None,
        }
    }

    pub(super) fn put_back(&mut self, server: u16, copy: SimDisk) {
        let machine = self.machine(server);
        machine.disk = Rc::new(copy);
        machine.put_back = true;
        machine.salt += 1;
        self.invariants.put_back(server);
    }

    /// Whether all other voters have received a watermark beyond the end of `copy`. They learn of a
    /// commit only with the next heartbeat. The messages decide, so a server that forgets one is
    /// caught.
    fn do_peers_know_rollback(&self, server: u16, copy: &SimDisk) -> bool {
        let Ok(RecoveredLog { tail, .. }) = recovery::inspect(copy) else {
            return false;
        };
        let knows = |other: u16| {
            let process = self.machines[&other].process.as_ref();
            process.is_some_and(|process| process.links.was_told_of_rollback(server, tail.zxid))
        };
        self.invariants
            .ensemble()
            .voters()
            .all(|other| other == server || knows(other))
    }

    /// Whether all other voters have persisted a watermark beyond the end of `copy`. Otherwise the
    /// rollback is undetectable.
    fn is_rollback_detectable(&self, server: u16, copy: &SimDisk) -> bool {
        let Ok(RecoveredLog {
            superblock, tail, ..
        }) = recovery::inspect(copy)
        else {
            return false;
        };
        let knows = |other: u16| {
            let process = self.machines[&other].process.as_ref();
            let seen = process.map_or_else(Default::default, |process| {
                process.pipeline.journal().superblock().seen
            });
            seen.iter().any(|seen| {
                (seen.server, seen.disk_id) == (server, superblock.disk_id) && seen.zxid > tail.zxid
            })
        };
        self.invariants
            .ensemble()
            .voters()
            .all(|other| other == server || knows(other))
    }

    /// Quarantines a server's disk, asserting that it was rolled back, retired or under repair
    /// (A8).
    pub(super) fn quarantine(&mut self, server: u16) {
        let is_repairing = self.is_repairing(server);
        let machine = self.machine(server);
        let has_lost = is_repairing || std::mem::take(&mut machine.put_back);
        // A faulty observer may have had a made-up disk admitted in place of its own.
        assert!(
            has_lost || self.faulty_peers.contains(&server),
            "A8: server {server} is quarantined although it has lost nothing"
        );
        falconer_wire::mark!("disk quarantined for lost acknowledged writes");
        self.crash(server, false, 1000);
        self.put_in_empty_disk(server, true);
    }

    /// Sends a faulty message from an observer and schedules the next. At `until_us` its
    /// connections are reset, because its peers' view of it is wrong.
    pub(super) fn send_faulty_message(&mut self, server: u16, until_us: u64) {
        if self.now_us >= until_us || self.faults_over {
            for peer in 1..=self.plan.servers() {
                self.break_link(server, peer);
            }
            return;
        }
        let peer = 1 + self.rng.below(usize::from(self.plan.servers())) as u16;
        let linked = self.machines[&server]
            .process
            .as_ref()
            .and_then(|process| process.links.current(peer));
        if let Some(generation) =
            linked.filter(|linked| self.net.generation(server, peer) == Some(*linked))
        {
            let frame = faulty_peer::invent(&self.invariants.known(), &mut |n| self.rng.below(n));
            if let Some(at_us) = self
                .net
                .send(server, peer, &frame, self.now_us, &mut self.rng)
            {
                self.at(
                    at_us,
                    SimEvent::Arrive {
                        from: server,
                        to: peer,
                        generation,
                    },
                );
            }
        }
        let delay_us = 100 + self.rng.below(10_000) as u64;
        self.after(delay_us, SimEvent::Lie { server, until_us });
    }

    /// Partitions a server for `for_us`, outbound if `out` and inbound if `back`.
    pub(super) fn cut_off(&mut self, server: u16, for_us: u64, out: bool, back: bool) {
        for other in (1..=self.plan.servers()).filter(|other| *other != server) {
            let until_us = self.now_us + for_us;
            if out {
                self.net.cut(server, other, until_us);
            }
            if back {
                self.net.cut(other, server, until_us);
            }
        }
    }

    /// Schedules the deposing of a new leader during [`Fault::Usurp`]: sometimes before its
    /// first batch, sometimes after it has served requests.
    pub(super) fn claim_epoch(&mut self, server: u16, epoch: u32) {
        if self.claimed_until_us > self.now_us && self.claimed_epoch < epoch && !self.faults_over {
            self.claimed_epoch = epoch;
            if self.rng.chance(50) {
                self.usurper = Some((server, self.rng.below(7)));
                return;
            }
            let most_us = *self.rng.pick(&[3000, 20_000, 60_000, 100_000]);
            let delay_us = self.rng.below(most_us) as u64;
            self.after(
                delay_us,
                SimEvent::Depose {
                    server,
                    alone: false,
                },
            );
        }
    }

    /// During [`Fault::Usurp`], often deposes a new leader just as a follower acknowledges
    /// batches of earlier epochs but none of the new one. The other servers lose their unsynced
    /// writes.
    pub(super) fn claim_epoch_between(&mut self, server: u16, received_us: u64) {
        if self.claimed_until_us > self.now_us && !self.faults_over && self.rng.chance(20) {
            let delay_us = self.rng.below(60) as u64;
            self.at(
                received_us + delay_us,
                SimEvent::Depose {
                    server,
                    alone: true,
                },
            );
        }
    }

    /// Often partitions a leader before it sends a new membership, so that only its own log has
    /// the record. Its first successors are deposed too, which gives the record another chance.
    pub(super) fn interrupt_change(&mut self, server: u16, batch: &Batch) {
        if !self.plan.interrupts_changes || self.faults_over {
            return;
        }
        let zxid = batch.position().zxid;
        if zxid <= self.newest_change || members_in(batch).is_none() {
            return;
        }

        self.newest_change = zxid;
        if self.rng.chance(70) {
            let for_us = 2 * self.plan.election_timeout_ms * 1000;
            self.cut_off(server, for_us, true, true);
            self.claimed_until_us = self.claimed_until_us.max(self.now_us + 3 * for_us);
        }
    }

    /// Counts a message to a leader that is deposed after a given number of messages.
    pub(super) fn count_message(&mut self, to: u16) {
        match &mut self.usurper {
            Some((server, left)) if *server == to && *left > 0 => *left -= 1,
            Some((server, _)) if *server == to => {
                self.usurper = None;
                let delay_us = self.rng.below(60) as u64;
                self.after(
                    delay_us,
                    SimEvent::Depose {
                        server: to,
                        alone: false,
                    },
                );
            }
            _ => {}
        }
    }

    pub(super) fn depose(&mut self, server: u16, alone: bool) {
        if self.faults_over {
            return;
        }
        let timeout_us = self.plan.election_timeout_ms as usize * 1000;
        let for_us = (timeout_us / 2 + self.rng.below(3 * timeout_us)) as u64;
        if alone || self.rng.chance(60) {
            // Previously partitioned servers return.
            self.net.heal();
        }
        if alone {
            self.cut_off(server, for_us, true, true);
            for other in (1..=self.plan.voters).filter(|other| *other != server) {
                self.crash(other, true, 1000);
            }
            return;
        }
        match self.rng.below(6) {
            0 => self.crash(server, false, for_us),
            1 => self.crash(server, true, for_us),
            _ => self.cut_off(server, for_us, true, true),
        }
    }

    /// During [`Fault::Interrupt`], kills a server right after it installs a snapshot, or soon
    /// afterwards.
    pub(super) fn interrupt(&mut self, server: u16) {
        if self.interrupted_until_us > self.now_us && self.rng.chance(40) && !self.faults_over {
            let most_us = *self.rng.pick(&[10, 300, 5000]);
            let delay_us = self.rng.below(most_us) as u64;
            self.after(delay_us, SimEvent::Die { server });
        }
    }

    pub(super) fn die(&mut self, server: u16) {
        let power = self.rng.chance(50);
        if !self.faults_over {
            self.crash(server, power, 20_000);
        }
    }

    pub(super) fn free_space(&mut self, server: u16) {
        let now_us = self.now_us;
        let machine = self.machine(server);
        if machine.full_until_us <= now_us {
            machine.disk.set_full(false);
        }
    }

    /// Corrupts a server's disk. Recovery must detect every loss except that of a last write with
    /// no durability marker; that case is undetectable and is not injected.
    fn damage(&mut self, server: u16, change: fn(&SimDisk, u32) -> bool, pick: u32) -> bool {
        if self.invariants.batches_committed() == 0 {
            return false;
        }
        let machine = self.machine(server);
        // After a failed write, the page cache can hold a durability marker that the disk lacks.
        let inspect = |disk: &SimDisk| recovery::sync_and_inspect(disk, || None);
        let Ok(before) = inspect(&machine.disk.fork()) else {
            return false;
        };
        let changed = machine.disk.fork();
        if !change(&changed, pick) {
            return false;
        }
        if let Ok(after) = inspect(&changed) {
            let promised = |found: &RecoveredLog| (found.promise().epoch, found.promise().to);
            assert_eq!(
                promised(&after),
                promised(&before),
                "D22: server {server} loses a promise through one corrupt block"
            );
            assert!(
                after.tail.zxid >= before.vouched.zxid,
                "D22: server {server} loses {:x?} through one corrupt block",
                before.vouched
            );
            if after.tail != before.tail {
                return false;
            }
        }
        machine.damaged = change(&machine.disk, pick);
        true
    }

    /// Stops a server that has read corrupt data. Recovery handles the corruption at its next
    /// start.
    pub(super) fn on_corrupt_read(
        &self,
        process: &mut SimProcess,
        server: u16,
        what: &dyn std::fmt::Display,
    ) {
        assert!(
            self.machines[&server].damaged,
            "server {server} reports corruption on an intact disk: {what}"
        );
        falconer_wire::mark!("server exits after a corrupt read");
        process.outs.push(ProcessEffect::Died);
    }

    pub(super) fn machine(&mut self, server: u16) -> &mut SimMachine {
        self.machines.get_mut(&server).expect("a machine")
    }

    /// Requests a graceful stop. The process ends when it has drained or the shutdown timeout
    /// expires.
    pub(super) fn stop(&mut self, server: u16, down_us: u64) {
        let now = self.clock(server);
        let Some(mut process) = self
            .machine(server)
            .process
            .take_if(|process| !process.stops)
        else {
            return;
        };
        let incarnation = process.incarnation;
        process.stop(now);
        for shard in 0..process.shards.len() {
            self.wake_shard(&mut process, server, shard, 5);
        }
        self.wake_pipeline(&mut process, server, 5);
        self.machine(server).process = Some(process);
        let until_us = self.now_us + (DRAIN_MS + 700) * 1000;
        self.after(
            1000,
            SimEvent::Stopping {
                server,
                incarnation,
                down_us,
                until_us,
            },
        );
    }

    pub(super) fn stopping(&mut self, server: u16, incarnation: u64, down_us: u64, until_us: u64) {
        let Some(process) = self.machines[&server]
            .process
            .as_ref()
            .filter(|process| process.incarnation == incarnation)
        else {
            return;
        };
        if process.pipeline.is_settled() || self.now_us >= until_us {
            return self.crash(server, false, down_us);
        }
        self.after(
            1000,
            SimEvent::Stopping {
                server,
                incarnation,
                down_us,
                until_us,
            },
        );
    }

    /// Kills the process. With `power`, unsynced writes may be lost in whole or in part.
    pub(super) fn crash(&mut self, server: u16, power: bool, down_us: u64) {
        let roll = self.rng.roll();
        let machine = self.machine(server);
        let Some(process) = machine.process.take() else {
            return;
        };
        machine.paused_until_us = 0;
        let disk = &machine.disk;
        disk.restart();
        if let Some(write) = &process.write {
            let file = disk
                .open(&file_name(write.slot))
                .expect("the disk works")
                .expect("the slot exists");
            // An oversized frame extends its segment, which a full disk refuses.
            let written = disk.write_at(&file, write.offset, write.frame.bytes());
            assert!(
                !written.is_err_and(|errno| errno.is_failure()),
                "the disk works"
            );
        }
        for SimThread {
            mut tasks,
            mut worker,
            ..
        } in process.threads.into_values()
        {
            let Some(task) = tasks.pop_front() else {
                continue;
            };
            disk.strike(disk.ops() + 1 + roll % 6, DiskFault::Kill);
            // The task may be interrupted at any point, or complete.
            let _ = worker.run(task);
            disk.restart();
        }
        if power {
            disk.power_on(roll);
        }
        for peer in 1..=self.plan.servers() {
            self.break_link(server, peer);
        }
        self.hang_up_all(server);
        self.after(down_us, SimEvent::Restart { server });
    }

    /// Cuts the server's power and replaces its disk with an empty one.
    pub(super) fn wipe(&mut self, server: u16, down_us: u64) {
        self.crash(server, true, down_us);
        self.put_in_empty_disk(server, false);
    }

    pub(super) fn put_in_empty_disk(&mut self, server: u16, after_damage: bool) {
        let seed = self.rng.roll();
        let machine = self.machine(server);
        machine.disk = Rc::new(SimDisk::new(seed));
        machine.damaged = false;
        self.invariants.wiped(server);
        self.format(server, after_damage);
    }

    pub(super) fn restart(&mut self, server: u16) {
        if self.machines[&server].process.is_some() || self.machines[&server].is_off {
            return;
        }
        let now = self.clock(server);
        let listed = self.machines[&server]
            .list
            .map(|list| list.members(self.plan.wildcards.then_some(server)));
        let own_line = || {
            Members::parse(&ReconfigSpec::line(server, false)).expect("one voter is a membership")
        };
        let settings = ProcessSettings {
            server,
            version: self.machines[&server].configured_format,
            members: if self.machines[&server].has_stale_config {
                Some(own_line())
            } else {
                listed
            },
            reconfigures: self.plan.reconfigures,
            shards: self.plan.shards + usize::from(self.plan.consumers > 0),
            has_consumers: self.plan.consumers > 0,
            election_timeout_ms: self.plan.election_timeout_ms,
            leaderless_ms: self.plan.leaderless_ms,
            sync_limit_ms: if self.plan.has_sustained_slowness() {
                10_000
            } else {
                5 * self.plan.election_timeout_ms
            },
            counter_max: self.plan.counter_max,
            snapshot_txns: self.plan.snapshot_txns,
            linearizable_reads: self.plan.linearizable_reads,
            local_sessions: self.plan.local_sessions,
            read_only: self.plan.read_only,
            priority: self
                .plan
                .priority(server)
                .filter(|_| self.machines[&server].configured_format == self.plan.newest_version()),
            relays: self.plan.relays,
            tight: self.plan.tight,
            sleeps: self.plan.sleeps,
            small_budgets: self.plan.small_budgets,
            small_writes: self.plan.small_writes,
            offloads: self.plan.offloads,
            tunes: self.plan.tunes,
            tree_room_bytes: self.plan.tree_room_bytes,
            client_room_bytes: self.plan.client_room_bytes.filter(|_| !self.net.calm),
            log_bytes_max: self.plan.log_bytes_max,
            adaptive_window: self.plan.adaptive_window,
            takes_notes: self.plan.retains_logs
                || self.plan.faults.iter().any(|(_, fault)| {
                    matches!(fault, Fault::RollBack { .. } | Fault::RestoreVolumes { .. })
                }),
            rollback_protection: self.plan.rollback_protection,
            scrubs: self.plan.scrubs
                && self.machines[&server].configured_format == self.plan.newest_version(),
            edits_list: self.plan.edited_list().is_some(),
            seed: self.plan.seed ^ u64::from(server) << 32,
        };
        let similar_run_ids = self.plan.similar_run_ids;
        let machine = self.machine(server);
        let fails = machine.fail_read.take();
        if let Some(read) = fails {
            machine.disk.strike_read(read);
        }
        let incarnation = machine.next_incarnation;
        // A plan counts the reads of a plain start to select the one that fails.
        let mut preload = None;
        let opened = match (fails, settings.members.is_some()) {
            (None, is_member) => {
                let peers = if is_member {
                    Peers::Listed
                } else {
                    Peers::None
                };
                match SimPreload::inspect(&machine.disk, peers, &mut preload) {
                    // The checker cannot forget the sessions of a directory that is discarded.
                    (Verdict::Use | Verdict::Repair | Verdict::Discard, Ok(found)) => {
                        let found = found.next_run(false);
                        found.begin_run(&machine.disk).map(|()| found)
                    }
                    (Verdict::Refuse(_), Err(error)) => Err(error),
                    (verdict, _) => return self.set_files_aside(server, verdict),
                }
            }
            (Some(_), true) => repair::open(&machine.disk, false, || ()),
            (Some(_), false) => recovery::open(&machine.disk),
        };
        if let Ok(found) = &opened {
            newest_record::begin_run(&machine.disk, found);
        }
        let started = opened
            .map(|found| machine.name_run(found, similar_run_ids))
            .map_err(LoadError::from)
            .and_then(|found| {
                Ok((
                    SimProcess::start(&settings, &machine.disk, &found, incarnation, now)?,
                    found,
                ))
            });
        let read_failed = !machine.disk.spare_reads() && fails.is_some();
        let (mut process, found) = match started {
            Ok(started) => started,
            Err(_) if read_failed => {
                falconer_wire::mark!("read error at startup");
                return self.after(50_000, SimEvent::Restart { server });
            }
            Err(_) if machine.damaged => {
                falconer_wire::mark!("corrupt files quarantined at startup");
                self.put_in_empty_disk(server, true);
                return self.after(1000, SimEvent::Restart { server });
            }
            Err(error) => panic!("B2: server {server} does not start: {error}"),
        };
        if let Some(preload) = preload {
            preload.assert_becomes(process.shards[0].shard.state(), &machine.disk, &found);
        }
        machine.run = found.run();
        machine.next_incarnation += 1;
        if self.plan.limited_server == Some(server) {
            process
                .pipeline
                .cap_tree_bytes(*majority::LOW_TREE_LIMIT, 0, now);
        }
        let is_current = !self.has_old_data(server);
        if found.corrupt_range.is_none() && is_current {
            let snapshot = found.snapshot.map(|s| s.position);
            self.invariants.restarted(
                server,
                found.promise().epoch,
                found.positions(),
                snapshot,
                found.committed,
            );
        }
        self.invariants.has_disk(server, found.superblock.disk_id);
        for shard in process.shards.iter().filter(|_| is_current) {
            self.agree(server, shard.shard.state());
        }
        for shard in 0..process.shards.len() {
            self.wake_shard(&mut process, server, shard, 10);
        }
        self.wake_pipeline(&mut process, server, 10);
        self.machine(server).process = Some(process);
    }

    /// Replaces the files that a starting server does not use. Only corrupt ones deserve that (B2).
    fn set_files_aside(&mut self, server: u16, verdict: Verdict) {
        assert!(
            self.machines[&server].damaged && !matches!(verdict, Verdict::Refuse(_)),
            "B2: server {server} does not start: {verdict:?}"
        );
        falconer_wire::mark!("corrupt files quarantined at startup");
        self.put_in_empty_disk(server, verdict != Verdict::Format);
        self.after(1000, SimEvent::Restart { server });
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.net.heal();
        self.net.speed_up();
        self.net.calm = true;
        self.finish_edits();
        self.quarantine_old_data();
        for server in 1..=self.plan.servers() {
            let now_us = self.now_us;
            let machine = self.machine(server);
            machine.paused_until_us = machine.paused_until_us.min(now_us);
            machine.slow_until_us = 0;
            machine.fail_next_write = false;
            machine.fail_next_job = false;
            machine.fail_read = None;
            machine.full_until_us = 0;
            machine.uses_reserve_until_us = 0;
            machine.disk.set_full(false);
            if let Some(pool) = machine.process.as_ref().and_then(|own| own.pool.as_ref()) {
                pool.heal();
            }
            if machine.process.is_none() {
                self.after(1000, SimEvent::Restart { server });
            }
            let newest = self.plan.newest_version();
            if std::mem::replace(&mut self.machine(server).configured_format, newest) < newest {
                self.crash(server, false, 1000);
            }
        }
    }
}
