//! Injects slow links and large values, and judges liveness while slowness lasts (L7, L8, G4).

use super::*;
use crate::net::LinkSpeed;
use crate::plan::WorkloadFocus;
use falconer_core::handoff::lease::lease_ms;
use falconer_zab::message::EncodedPeerMessage;

const CHECK_EVERY_MS: u64 = 100;
/// Allowance for an election with slow disks or long round trips, including campaigns that fail and
/// back off.
const ELECTION_MS: u64 = 15_000;
/// The most bulk data that a heartbeat may wait for.
const HEARTBEAT_WAIT_BYTES: usize = 256 << 10;

/// The progress of an ensemble that is lastingly slow.
#[derive(Default)]
pub(super) struct SlowProgress {
    next_check_ms: u64,
    committed: Zxid,
    committed_ms: u64,
    /// Number of epochs that have committed anything, except renewals and those in which a fast
    /// disk took over from a slow one.
    epochs: usize,
    leader: Option<u16>,
    has_slow_leader: bool,
}

impl World {
    /// Injects a fault of this module and returns its name; `None` for other faults or if it is not
    /// possible yet.
    pub(super) fn inject_slowness(&mut self, fault: Fault, index: usize) -> Option<&'static str> {
        match fault {
            Fault::SlowNetwork {
                kbit_per_s,
                round_trip_ms,
                for_ms,
            } => {
                self.net.slow_down(
                    LinkSpeed {
                        kbit_per_s,
                        delay_us: round_trip_ms * 500,
                    },
                    self.now_us + for_ms * 1000,
                );
                Some("slow network")
            }
            // A recipe would take the response for that of its own request.
            Fault::LargeWrite { .. } if self.plan.focus == WorkloadFocus::Recipes => None,
            Fault::LargeWrite {
                client,
                frame_bytes,
            } => {
                let now_ms = self.now_ms();
                if !self.clients.get_mut(client)?.client.create_large(
                    frame_bytes,
                    &mut self.checker,
                    now_ms,
                ) {
                    self.after(20_000, SimEvent::Fault { index });
                    return None;
                }
                Some("large write")
            }
            Fault::LoseServerAndClients { server } => {
                let clients: Vec<usize> = (0..self.clients.len())
                    .filter(|client| self.clients[*client].server() == Some(server))
                    .collect();
                self.wipe(server, 50_000);
                for client in clients {
                    self.clients[client]
                        .client
                        .forget_session(&mut self.checker)
                }
                Some("server lost with its clients")
            }
            _ => None,
        }
    }

    /// Queues a message on a slow link.
    pub(super) fn send_slowly(
        &mut self,
        from: u16,
        to: u16,
        generation: u64,
        message: EncodedPeerMessage,
    ) {
        if self.net.enqueue(from, to, message, self.now_us) {
            self.transmit(from, to, generation);
        }
    }

    /// Starts the next send on a slow link, whose previous one has completed.
    pub(super) fn transmit(&mut self, from: u16, to: u16, generation: u64) {
        if self.net.generation(from, to) != Some(generation) {
            return;
        }
        let Some(sent) = self.net.transmit(from, to, self.now_us) else {
            return;
        };
        for at_us in sent.arrivals_us {
            self.at(
                at_us,
                SimEvent::Arrive {
                    from,
                    to,
                    generation,
                },
            )
        }
        self.at(
            sent.done_us,
            SimEvent::Transmit {
                from,
                to,
                generation,
            },
        );
        // Messages that start or end a role are not overtaken, so judge only runs without a crash.
        if self.plan.has_sustained_slowness() && self.crashes_planned() == 0 && !self.faults_over {
            let waited_us = sent.heartbeat_waited_us;
            let limit_us = self.net.transfer_us(HEARTBEAT_WAIT_BYTES, self.now_us);
            assert!(
                waited_us <= limit_us,
                "L8: a heartbeat of server {from} waits {waited_us} µs behind data for server {to}"
            );
        }
    }

    fn crashes_planned(&self) -> usize {
        let is_crash = |fault| {
            matches!(
                fault,
                Fault::Kill { .. } | Fault::Stop { .. } | Fault::LoseServerAndClients { .. }
            )
        };
        self.plan
            .faults
            .iter()
            .filter(|(_, fault)| is_crash(*fault))
            .count()
    }

    /// Returns the planned faults from the start of the slow network on.
    fn faults_while_slow(&self) -> impl Iterator<Item = Fault> {
        let faults = &self.plan.faults;
        let from_ms = faults
            .iter()
            .find(|(_, fault)| matches!(fault, Fault::SlowNetwork { .. }))
            .map_or(0, |(at_ms, _)| *at_ms);
        faults
            .iter()
            .filter(move |(at_ms, _)| *at_ms >= from_ms)
            .map(|(_, fault)| *fault)
    }

    /// Returns how long commits may pause for large writes, which cross two links.
    fn large_writes_ms(&self) -> u64 {
        let bytes = self.faults_while_slow().map(|fault| {
            if let Fault::LargeWrite { frame_bytes, .. } = fault {
                frame_bytes
            } else {
                0
            }
        });
        2 * self.net.transfer_us(bytes.sum(), self.now_us) / 1000
    }

    /// Asserts that a slow ensemble keeps committing, changes its leader only after a crash or for
    /// a faster disk (L7), and expires sessions in time (G4).
    pub(super) fn check_slow_progress(&mut self) {
        let now_ms = self.now_ms();
        let committed = self.invariants.last_committed();
        if !self.plan.has_sustained_slowness() || now_ms < self.slow_progress.next_check_ms {
            return;
        }
        let leader = self.fault_target(0);
        let has_slow_leader = leader.is_none_or(|leader| self.slowness(leader) > 1);
        let progress = &mut self.slow_progress;
        progress.next_check_ms = now_ms + CHECK_EVERY_MS;
        if committed > progress.committed {
            if committed.epoch() > progress.committed.epoch() {
                let is_faster = std::mem::replace(&mut progress.has_slow_leader, has_slow_leader)
                    && !has_slow_leader;
                // A leader renews its epoch to move past one that a defeated candidate has
                // promised.
                let is_same =
                    std::mem::replace(&mut progress.leader, leader) == leader && leader.is_some();
                let is_renewal = is_same && committed.epoch() > progress.committed.epoch() + 1;
                progress.epochs += usize::from(!is_faster && !is_renewal);
            }
            progress.committed = committed;
            progress.committed_ms = now_ms;
        }
        let epochs = progress.epochs;
        let idle_ms = now_ms - progress.committed_ms;
        assert!(
            epochs <= 1 + self.crashes_planned(),
            "L7: a slow ensemble replaces a live leader at {now_ms} ms: {}",
            self.describe()
        );
        let writes_ms = self.large_writes_ms();
        assert!(
            idle_ms <= ELECTION_MS + writes_ms,
            "L7: a slow ensemble commits nothing for {idle_ms} ms: {}",
            self.describe()
        );
        let delays_commits = |fault| {
            matches!(
                fault,
                Fault::SlowDisk { .. } | Fault::Kill { .. } | Fault::Stop { .. }
            )
        };
        let commit_ms = if self.faults_while_slow().any(delays_commits) {
            ELECTION_MS
        } else {
            writes_ms
        };
        // A new leader, or one that has lost a server, also waits for the lease.
        let lease_ms = lease_ms(CheckerSettings::default().session_timeout_ms_max as u64);
        self.checker
            .none_overdue(now_ms, ENDING_MS + commit_ms + lease_ms);
    }

    /// Asserts, before lasting slowness ends, that every server has caught up (L7).
    pub(super) fn check_slow_catch_up(&self) {
        let serves = |machine: &SimMachine| {
            machine
                .process
                .as_ref()
                .is_some_and(|process| process.pipeline.sequencer().serves())
        };
        let had_time = self
            .plan
            .faults
            .last()
            .is_some_and(|(at_ms, _)| self.now_ms() >= at_ms + ELECTION_MS);
        if self.plan.has_sustained_slowness() && had_time {
            assert!(
                self.machines.values().all(serves),
                "L7: a server of a slow ensemble has not caught up: {}",
                self.describe()
            );
        }
    }
}
