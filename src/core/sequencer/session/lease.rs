//! Reports session activity to the leader, and renews the server's lease (`handoff::lease`).
//!
//! A server requests a lease from a time on its own clock, so a delayed message can only shorten the
//! lease. The leader notes when the request arrived, and grants it once a quorum has acknowledged a
//! later heartbeat. Any later leader is thus elected after the lease began. The leader's own shards
//! get their lease in the same way.

use super::deadlines::SessionHolder;
use crate::handoff::lease::{ELECTION_STEP_MS, LeaseStart, ServerLease};
use crate::sequencer::{Sequencer, SequencerMessage};
use falconer_wire::mutant;
use falconer_zab::RoleStatus;
use falconer_zab::message::EncodedPeerMessage;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The longest interval between two requests. Normally a server makes one per heartbeat.
const REQUEST_EVERY_MS: u64 = 500;

/// A request for a lease. A grant repeats it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseRequest {
    pub(crate) start: LeaseStart,
    /// The run of the requesting server.
    pub(crate) boot: u32,
    pub(crate) epoch: u32,
}

/// The state of this server's requests.
pub(crate) struct LeaseRenewal {
    shared: Arc<ServerLease>,
    requested: LeaseStart,
    last_request_ms: u64,
    /// When each voter last showed that it has no leader.
    leaderless_voters: BTreeMap<u16, u64>,
}

impl LeaseRenewal {
    pub(crate) fn new(shared: Arc<ServerLease>) -> LeaseRenewal {
        LeaseRenewal {
            shared,
            requested: LeaseStart::default(),
            last_request_ms: 0,
            leaderless_voters: BTreeMap::new(),
        }
    }
}

/// The requests that wait for a quorum to acknowledge a heartbeat, oldest first.
pub(crate) type PendingGrants = VecDeque<PendingGrant>;

pub(crate) struct PendingGrant {
    round: u64,
    server: u16,
    request: LeaseRequest,
}

impl Sequencer {
    pub(crate) fn assert_lease_invariants(&self) {
        let lease = &self.lease;
        assert!(
            lease.shared.renewed_ms() <= lease.requested.0,
            "a server holds only a lease that it has requested"
        );
        assert!(
            lease.requested.0 <= lease.last_request_ms,
            "no lease starts after its request"
        );

        if let Some(leader) = self.leader.as_deref() {
            leader.deadlines.assert_invariants();
            assert!(
                leader.grants.iter().is_sorted_by_key(|grant| grant.round),
                "pending grants are ordered by round"
            );
        }
    }

    /// Returns whether the shards accept a handshake, whatever its timeout.
    pub(crate) fn accepts_handshakes(&self, now_ms: u64) -> bool {
        self.cx.gate.is_open() && (self.cx.is_standalone() || self.lease.shared.is_current(now_ms))
    }

    /// Tells the shards that this thread runs, and whether it waits for a new epoch to start.
    pub(crate) fn publish_lease_outlook(&mut self, now_ms: u64) {
        self.lease.shared.on_sequencer_ran(now_ms);

        let leader = self.leader.as_deref();
        if leader.is_some_and(|leader| !leader.accepts_requests()) || self.cx.zab.is_in_campaign() {
            self.lease.shared.on_election(now_ms);
        }
    }

    /// Handles a pre-vote that `peer` has requested or granted.
    ///
    /// That this server has no leader does not show an election: it may be cut off, and then its
    /// clients should move.
    pub(crate) fn on_leaderless_peer(&mut self, peer: u16, now_ms: u64) {
        let zab = &self.cx.zab;
        if !zab.has_vote(peer) {
            return;
        }
        let voters = &mut self.lease.leaderless_voters;
        voters.retain(|_, seen_ms| now_ms < *seen_ms + ELECTION_STEP_MS);
        voters.insert(peer, now_ms);

        // An observer hears only from the voters that start a round.
        let is_leaderless = |server| server == zab.server() || voters.contains_key(&server);
        if !zab.is_voter() || zab.is_quorum(is_leaderless) {
            self.lease.shared.on_election(now_ms);
        }
    }

    /// Records that a client of a local shard is alive.
    pub(crate) fn on_touch(&mut self, session: i64, shard: u16, now_ms: u64) {
        let Some(leader) = self.leader.as_deref_mut() else {
            return self.touches.touch(session);
        };
        let session_ms = leader.deadlines.session_time(now_ms);
        leader
            .deadlines
            .touch(session, SessionHolder::Shard(shard), session_ms);

        // This leader may be deposed without knowing it. Its successor must then learn of the touch.
        if !self.cx.is_standalone() {
            self.touches.on_reported(session, now_ms);
        }
    }

    /// Sends a follower's activity report and lease request, if they are due.
    ///
    /// A follower that is catching up reports too, so that the sessions of its former clients expire
    /// on time.
    pub(crate) fn report_to_leader(&mut self, now_ms: u64) {
        let RoleStatus::Following { leader, .. } = self.cx.zab.role_status() else {
            return;
        };
        let report = self.touches.report(
            self.cx.zab.epoch(),
            self.cx.zab.heard_round(),
            self.cx.config.tick_ms,
            now_ms,
        );
        if report.is_none() && now_ms < self.lease.last_request_ms + REQUEST_EVERY_MS {
            return;
        }

        // The request goes first, because it tells the leader which run the report comes from.
        let request = self.next_lease_request(now_ms);
        self.drain_zab_effects(now_ms);
        let message = EncodedPeerMessage::new(&SequencerMessage::LeaseRequest(request));
        self.cx.outbox.send_to_peer(leader, message);

        if let Some((round, sessions)) = report
            && let Some(epoch) = self.cx.zab.followed_epoch()
        {
            let touch = SequencerMessage::Touch {
                epoch,
                round,
                sessions,
            };
            self.cx.zab.send_to_leader(&touch);
        }
    }

    fn next_lease_request(&mut self, now_ms: u64) -> LeaseRequest {
        let lease = &mut self.lease;
        lease.last_request_ms = now_ms;

        // While the lease advances, the leader waits for this server's reports. A server with a hung
        // log or shard may never send another, and would keep the locks of dead clients forever.
        if mutant!(StalledServerRenewsLease) {
            lease.requested = LeaseStart(now_ms);
        } else if self.cx.gate.is_open() {
            lease.requested = LeaseStart(lease.shared.all_shards_ran_ms(now_ms));
        }

        LeaseRequest {
            start: lease.requested,
            boot: self.cx.config.boot,
            epoch: self.cx.zab.epoch(),
        }
    }

    pub(crate) fn on_lease_request(&mut self, server: u16, request: LeaseRequest, now_ms: u64) {
        // A grant also confirms the earlier reports, which the leader ignores in another epoch.
        let Some(leader) = self
            .leader
            .as_deref_mut()
            .filter(|leader| leader.epoch == request.epoch)
        else {
            return;
        };
        let session_ms = leader.deadlines.session_time(now_ms);
        leader
            .deadlines
            .on_lease_request(server, request.boot, request.start, session_ms);

        // Until its epoch is established, a leader may count the votes of an outdated membership.
        let Some(round) = self
            .cx
            .zab
            .next_round()
            .filter(|_| leader.accepts_requests())
        else {
            return;
        };
        if self.cx.config.zab.heartbeat_ms > REQUEST_EVERY_MS {
            self.cx.zab.barrier();
        }

        // One request per server and round bounds the queue, whatever a peer sends.
        let mut of_round = leader
            .grants
            .iter()
            .rev()
            .take_while(|grant| grant.round == round);
        if !of_round.any(|grant| grant.server == server) {
            leader.grants.push_back(PendingGrant {
                round,
                server,
                request,
            });
        }
    }

    /// On a leader, requests its own lease, and grants the requests that a quorum has confirmed.
    pub(crate) fn grant_leases(&mut self, now_ms: u64) {
        let me = self.cx.server();

        // The election has used up part of a new leader's lease, so it must not wait long to renew.
        let every_ms = self.cx.config.zab.heartbeat_ms.min(REQUEST_EVERY_MS);
        if self.leader.is_some() && now_ms >= self.lease.last_request_ms + every_ms {
            let request = self.next_lease_request(now_ms);
            self.on_lease_request(me, request, now_ms);
        }

        // A deposed leader would otherwise grant leases that its successor does not wait for.
        let confirmed = self.cx.zab.confirmed_round();
        while let Some(leader) = self.leader.as_deref_mut()
            && let Some(grant) = leader.grants.pop_front_if(|grant| grant.round <= confirmed)
        {
            if grant.server == me {
                self.on_lease_grant(grant.request);
            } else {
                let message = EncodedPeerMessage::new(&SequencerMessage::LeaseGrant(grant.request));
                self.cx.outbox.send_to_peer(grant.server, message);
            }
        }
    }

    pub(crate) fn on_lease_grant(&mut self, grant: LeaseRequest) {
        // The time in a grant for an earlier run is on another clock.
        if grant.boot == self.cx.config.boot && grant.start <= self.lease.requested {
            self.lease.shared.renew(grant.start);
            self.touches.confirm_before(grant.start.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conn_id::ConnId;
    use crate::handoff::message::{SessionParams, SubmitRequest, ToSequencer, op};
    use crate::sequencer::SequencerConfig;
    use falconer_tree::TreeState;
    use falconer_wire::members::Members;
    use falconer_zab::quorum::Ensemble;
    use falconer_zab::{ZabConfig, ZabStartState};

    /// Returns a server that is open to clients, and has no link to the other voters.
    fn cut_off_server(server: u16) -> Sequencer {
        let mut config = SequencerConfig {
            zab: ZabConfig::new(server, Ensemble::majority(1..=5, [6])),
            ..SequencerConfig::alone(server, 1)
        };
        let lines: Vec<_> = (1..=5).map(|id| format!("server.{id}=s{id}:1:2")).collect();
        let text = lines.join("\n") + "\nserver.6=s6:1:2:observer";
        config.members.configured = Some(Members::parse(&text).unwrap());
        config.local.enabled = true;

        let mut sequencer = Sequencer::new(config, ZabStartState::fresh(7), Arc::default(), 0);
        sequencer.cx.gate.on_leader_found();
        sequencer
    }

    #[test]
    fn only_a_quorum_without_a_leader_shows_an_election() {
        let expects_renewal = |server, pre_votes: &[(u16, u64)]| {
            let mut sequencer = cut_off_server(server);
            for (peer, at_ms) in pre_votes {
                sequencer.on_leaderless_peer(*peer, *at_ms);
            }
            sequencer.lease.shared.expects_renewal(5000)
        };
        assert!(expects_renewal(1, &[(2, 3000), (3, 4000)]));
        assert!(!expects_renewal(1, &[(2, 3000), (2, 4000)]));
        assert!(!expects_renewal(1, &[(2, 3000), (6, 4000)]));
        assert!(!expects_renewal(1, &[(2, 1000), (3, 4000)]));
        assert!(!expects_renewal(1, &[(2, 1000), (3, 2000)]));
        assert!(expects_renewal(6, &[(2, 4000)]));
    }

    #[test]
    fn a_local_session_gets_its_full_timeout_once_the_server_accepts_clients_again() {
        let mut sequencer = cut_off_server(1);
        let state = TreeState::new(false);
        let terms = SessionParams {
            timeout_ms: 10_000,
            password: [1; 16],
        };
        let create = ToSequencer::Submit(SubmitRequest {
            conn: ConnId::new(0, 0),
            sequence: 0,
            generation: 0,
            opcode: op::CREATE_SESSION,
            session: 0,
            local: None,
            ids: None,
            body: &terms.encode(),
            buffer: None,
        });
        sequencer.on_shard_message(0, &create, &state, 0, 0);

        let expiry_ms = (0..60_000).step_by(100).find(|&now_ms| {
            if now_ms >= 20_000 {
                sequencer.lease.shared.renew(LeaseStart(now_ms));
            }
            let report = ToSequencer::Report { at_ms: now_ms };
            sequencer.on_shard_message(0, &report, &state, now_ms, 0);
            sequencer.tick(&state, None, now_ms, 0);
            sequencer.status().local_sessions == 0
        });
        assert_eq!(expiry_ms, Some(30_000));
    }
}
