//! Reports session activity to the leader, and renews the server's lease (`handoff::lease`).
//!
//! A server requests a lease from a time on its own clock, so a delayed message can only shorten the
//! lease. The leader notes when the request arrived, and grants it once a quorum has acknowledged a
//! later heartbeat. Any later leader is thus elected after the lease began. The leader's own shards
//! get their lease in the same way.

use super::deadlines::SessionHolder;
use crate::handoff::lease::ServerLease;
use crate::sequencer::Sequencer;
use crate::zab::RoleStatus;
use crate::zab::frame_kind::FrameKind;
use crate::zab::message::{EncodedPeerMessage, PeerDecodeError};
use falconer_wire::{mutant, version};
use std::collections::VecDeque;
use std::sync::Arc;

/// The longest interval between two requests. Normally a server makes one per heartbeat.
const REQUEST_EVERY_MS: u64 = 500;

/// A request for a lease. A grant repeats it.
///
/// ```text
/// length u32 | kind u8 | from_ms u64 | boot u32 | epoch u32
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseRequest {
    from_ms: u64,
    /// The run of the requesting server.
    boot: u32,
    epoch: u32,
}

impl LeaseRequest {
    fn encode(self, kind: FrameKind) -> EncodedPeerMessage {
        EncodedPeerMessage::extension(
            kind,
            &[
                &self.from_ms.to_le_bytes(),
                &self.boot.to_le_bytes(),
                &self.epoch.to_le_bytes(),
            ],
        )
    }

    /// Decodes the fields that follow the kind.
    pub(crate) fn decode(fields: &[u8]) -> Result<LeaseRequest, PeerDecodeError> {
        let (from_ms, rest) = fields.split_first_chunk().ok_or(PeerDecodeError::Shape)?;
        let ([boot, epoch], []) = rest.as_chunks() else {
            return Err(PeerDecodeError::Shape);
        };
        Ok(LeaseRequest {
            from_ms: u64::from_le_bytes(*from_ms),
            boot: u32::from_le_bytes(*boot),
            epoch: u32::from_le_bytes(*epoch),
        })
    }
}

/// The state of this server's requests.
#[derive(Default)]
pub(crate) struct LeaseRenewal {
    shared: Arc<ServerLease>,
    requested_from_ms: u64,
    last_request_ms: u64,
}

/// The requests that wait for a quorum to acknowledge a heartbeat, oldest first.
pub(crate) type PendingGrants = VecDeque<PendingGrant>;

pub(crate) struct PendingGrant {
    round: u64,
    server: u16,
    request: LeaseRequest,
}

impl Sequencer {
    pub(crate) fn set_lease(&mut self, shared: Arc<ServerLease>) {
        self.lease.shared = shared;
    }

    /// Records that a client of a local shard is alive.
    pub(crate) fn on_touch(&mut self, session: i64, shard: u16, now_ms: u64) {
        let Some(leader) = self.leader.as_deref_mut() else {
            return self.touches.touch(session);
        };
        let session_ms = leader.deadlines.turn(now_ms);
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
        if self.cx.zab.does_peer_read(leader, version::LEASES) {
            self.drain_zab_effects(now_ms);
            self.cx
                .outbox
                .send_to_peer(leader, request.encode(FrameKind::LeaseRequest));
        } else {
            // A leader of an earlier release grants nothing. Following it must suffice.
            self.on_lease_grant(request);
        }

        if let Some((round, sessions)) = report {
            self.cx.zab.touch(round, sessions);
        }
    }

    fn next_lease_request(&mut self, now_ms: u64) -> LeaseRequest {
        let lease = &mut self.lease;
        lease.last_request_ms = now_ms;

        // While the lease advances, the leader waits for this server's reports. A server with a hung
        // log or shard may never send another, and would keep the locks of dead clients forever.
        if mutant!(StalledServerRenewsLease) {
            lease.requested_from_ms = now_ms;
        } else if self.cx.gate.is_open() {
            lease.requested_from_ms = lease.shared.all_shards_ran_ms(now_ms);
        }

        LeaseRequest {
            from_ms: lease.requested_from_ms,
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
        let session_ms = leader.deadlines.turn(now_ms);
        leader
            .deadlines
            .on_lease_request(server, request.boot, request.from_ms, session_ms);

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
        let confirmed = self.cx.zab.confirmed();
        while let Some(leader) = self.leader.as_deref_mut()
            && let Some(grant) = leader.grants.pop_front_if(|grant| grant.round <= confirmed)
        {
            if grant.server == me {
                self.on_lease_grant(grant.request);
            } else if self.cx.zab.does_peer_read(grant.server, version::LEASES) {
                let message = grant.request.encode(FrameKind::LeaseGrant);
                self.cx.outbox.send_to_peer(grant.server, message);
            }
        }
    }

    pub(crate) fn on_lease_grant(&mut self, grant: LeaseRequest) {
        // The time in a grant for an earlier run is on another clock.
        if grant.boot == self.cx.config.boot && grant.from_ms <= self.lease.requested_from_ms {
            self.lease.shared.renew(grant.from_ms);
            self.touches.confirm_before(grant.from_ms);
        }
    }
}
