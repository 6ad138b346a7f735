//! What operators do to a simulated ensemble: they edit server lists, restore volume snapshots and
//! stop removed servers. Also the request that crashes every leader.

use super::*;
use crate::server_list::SimServerList;
use falconer_core::handoff::message::SubmitRequest;
use falconer_core::sequencer::SequencerMessage;

/// A forwarded request: its server, run, shard, connection and sequence number.
type RequestId = (u16, u32, u16, u64, u32);

/// The state of [`Fault::Poison`].
#[derive(Clone, Copy)]
pub(super) enum Poison {
    None,
    /// The next forwarded request is the one.
    Armed,
    Sent {
        request: RequestId,
        crashes: u32,
    },
}

impl World {
    /// Injects an operator's fault and returns its name; `None` for other faults or if it is not
    /// possible yet.
    pub(super) fn inject_as_operator(
        &mut self,
        fault: Fault,
        index: usize,
    ) -> Option<&'static str> {
        match fault {
            Fault::EditList { server, list, .. } if self.plan.is_duplicate(server, list) => {
                self.start_duplicate(list.voters, index)
            }
            Fault::EditList {
                server,
                list,
                down_ms,
            } => {
                self.edit_list(server, list, down_ms * 1000);
                Some("edited list")
            }
            Fault::RestoreVolumes { down_ms } => {
                let Some(newest) = self.invariants.holder_of_all_commits() else {
                    self.after(1000, SimEvent::Fault { index });
                    return None;
                };
                for server in 1..=self.plan.servers() {
                    let down_ms = if server == newest { down_ms } else { 1 };
                    self.crash(server, true, down_ms * 1000);
                }
                for server in (1..=self.plan.servers()).filter(|server| *server != newest) {
                    if let Some(copy) = self.machine(server).copy.take() {
                        self.put_back(server, copy);
                    }
                }
                Some("volume snapshots")
            }
            Fault::Recover {
                server,
                old_server,
                down_ms,
            } => self.recover(server, old_server, down_ms * 1000),
            Fault::QuarantineOldData => self.quarantine_old_data(),
            Fault::Poison => {
                self.poison = Poison::Armed;
                Some("poison")
            }
            _ => None,
        }
    }

    fn edit_list(&mut self, server: u16, list: SimServerList, down_us: u64) {
        self.machine(server).list = Some(list);
        if std::mem::take(&mut self.machine(server).is_off) {
            self.after(down_us, SimEvent::Restart { server });
        } else if self.rng.chance(50) {
            self.stop(server, down_us);
        } else {
            self.crash(server, false, down_us);
        }
    }

    /// Performs the edits that the end of the fault phase has cut off. A list of one server needs
    /// the files of the others too.
    pub(super) fn finish_edits(&mut self) {
        let Some(list) = self.plan.edited_list() else {
            return;
        };
        for server in (1..=self.plan.servers()).filter(|server| list.has(*server) || !list.has(2)) {
            if self.machines[&server].list != Some(list) {
                self.edit_list(server, list, 1000);
            }
        }
    }

    /// Whether the edited list, if any, is the membership (L4). From then on the removed servers
    /// are off.
    pub(super) fn complete_edit(&mut self) -> bool {
        let Some(list) = self.plan.edited_list() else {
            return true;
        };
        let has_list = |machine: &SimMachine| {
            let membership = machine.process.as_ref().and_then(|process| {
                process
                    .pipeline
                    .sequencer()
                    .replication_view(true)
                    .membership
            });
            membership.is_some_and(|members| members.servers() == list.members(None).servers())
        };
        if !has_list(&self.machines[&1]) || !self.invariants.is_quorum(|server| list.has(server)) {
            return false;
        }
        assert!(
            self.invariants.memberships_committed() <= 2,
            "C4: one edit changes the membership more than once"
        );
        for server in (1..=self.plan.servers()).filter(|server| !list.has(*server)) {
            self.machine(server).is_off = true;
            self.crash(server, false, 0);
        }
        true
    }

    /// Asserts that, unless clients reconfigure, a server of `before` has lost its vote only if
    /// more than one file takes it (M1).
    pub(super) fn check_votes_kept(&self, before: &Ensemble) {
        for voter in before
            .voters()
            .filter(|voter| !self.plan.reconfigures && !self.invariants.ensemble().is_voter(*voter))
        {
            let takes_vote = |(server, machine): &(&u16, &SimMachine)| {
                if machine.has_stale_config {
                    **server != voter
                } else {
                    machine.list.is_some_and(|list| voter > list.voters)
                }
            };
            assert!(
                self.machines.iter().filter(takes_vote).count() > 1,
                "M1: one file takes the vote of server {voter}"
            );
        }
    }

    /// Whether `from` dials `to` at the address on which it listens, and is accepted. Without
    /// edits, all servers know each other.
    pub(super) fn can_dial(&self, from: u16, to: u16) -> bool {
        let links = |server| {
            self.machines[&server]
                .process
                .as_ref()
                .and_then(|process| process.roster.as_ref())
        };
        let (Some((dialler, _)), Some((listener, address))) = (links(from), links(to)) else {
            return self.plan.edited_list().is_none();
        };
        dialler
            .peers()
            .iter()
            .any(|peer| peer.server == to && peer.places.contains(address))
            && (self.plan.shares_secret || listener.peers().iter().any(|peer| peer.server == from))
    }

    /// Kills the leader that the poisoned request is sent to, at once or after a hang, and asserts
    /// that it is resent only once (L5).
    pub(super) fn on_forward(&mut self, server: u16, leader: u16, message: &SequencerMessage<'_>) {
        let (
            SequencerMessage::Forward {
                boot,
                shard,
                submit,
                ..
            },
            Poison::Armed | Poison::Sent { .. },
        ) = (message, self.poison)
        else {
            return;
        };
        // A server that has stepped down drops the request unread.
        let role = self.machines[&leader]
            .process
            .as_ref()
            .map(|process| process.pipeline.sequencer().zab().role_status());
        if role.is_some_and(|role| !matches!(role, RoleStatus::Leading { .. })) {
            return;
        }
        let submit = SubmitRequest::from_peer(submit).expect("servers forward valid requests");
        let id = (server, *boot, *shard, submit.conn.0, submit.sequence);
        let crashes = match self.poison {
            Poison::Sent { request, crashes } if request == id => crashes + 1,
            // If no request was forwarded in time, the crash would fall into the fault-free phase.
            Poison::Armed if !self.faults_over => 1,
            Poison::None | Poison::Armed | Poison::Sent { .. } => return,
        };
        assert!(
            crashes <= 2 || self.faults_over,
            "L5: one request of server {server} crashes {crashes} leaders"
        );
        self.poison = Poison::Sent {
            request: id,
            crashes,
        };
        // A process that writes a core dump is silent, and its links stay open.
        let exit_us = if self.rng.chance(70) {
            self.plan.election_timeout_ms * 2000
        } else {
            0
        };
        self.machine(leader).paused_until_us = self.now_us + exit_us;
        self.after(exit_us, SimEvent::Die { server: leader });
    }
}
