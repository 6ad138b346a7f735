//! The state that a sequencer keeps across role changes. The handlers of the leader and of local
//! sessions borrow it.

use super::SequencerConfig;
use super::ensemble::memory::EnsembleMemory;
use super::ensemble::server_lists::ServerLists;
use super::leader::leadership::Leader;
use super::leader::pacing::{ExpiryBacklog, LargeTxnPacing};
use super::leader::proposals::Proposals;
use super::outbox::{Outbox, SequencerEffect};
use super::routing::gate::ClientGate;
use super::routing::in_flight::RequestsInFlight;
use super::routing::waiting::ParkedRequests;
use super::session::clients::ClientIdentities;
use super::session::owners::SessionOwners;
use crate::acl::identities::Identities;
use crate::executor::{OrderedOp, TxnHeader};
use crate::expiry_log::ExpiryLog;
use crate::handoff::message::SubmitRequest;
use crate::prepare::RejectionLog;
use falconer_tree::TreeView;
use falconer_wire::mutant;
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;
use falconer_zab::{Zab, ZabStartState};
use std::collections::BTreeMap;

/// The applied tree and the clocks at the time of an input.
#[derive(Clone, Copy)]
pub(crate) struct Now<'a> {
    pub state: &'a TreeView,
    pub ms: u64,
    pub wall_ms: i64,
}

pub(super) struct SequencerContext {
    pub config: SequencerConfig,
    pub zab: Zab,
    pub gate: ClientGate,
    pub lists: ServerLists,
    /// The server is stopping and proposes nothing more.
    pub leaving: bool,
    pub outbox: Outbox,

    // Ordering.
    pub proposals: Proposals,
    pub rejections: RejectionLog,
    /// See [`super::SequencerStatus::quota_refusals`].
    pub quota_refusals: BTreeMap<String, u64>,
    pub pacing: LargeTxnPacing,
    pub memory: EnsembleMemory,

    // Requests.
    pub parked: ParkedRequests,
    pub in_flight: RequestsInFlight,

    // Sessions.
    pub owners: SessionOwners,
    pub clients: ClientIdentities,
    pub expiry: ExpiryBacklog,
    /// Number of sessions that this server has expired.
    pub expired: u64,
    pub expiry_log: ExpiryLog,
}

impl SequencerContext {
    pub(super) fn new(
        config: SequencerConfig,
        start: ZabStartState,
        now_ms: u64,
    ) -> SequencerContext {
        let zab = Zab::new(config.zab.clone(), start, now_ms);
        let tail = zab.appended();
        let mut outbox = Outbox::new(config.shards);
        if let Some(members) = &config.members.known {
            outbox.push(SequencerEffect::Members(members.clone()));
        }
        SequencerContext {
            // An ensemble member stays closed to clients until it has a leader.
            gate: ClientGate::new(
                zab.is_alone() && config.members.configured.is_none(),
                now_ms,
            ),
            lists: ServerLists::new(config.zab.server, &config.members, tail.zxid > Zxid::ZERO),
            leaving: false,
            outbox,
            proposals: Proposals::new(tail),
            rejections: RejectionLog::default(),
            quota_refusals: BTreeMap::new(),
            pacing: LargeTxnPacing::Free,
            memory: EnsembleMemory::new(
                config.zab.server,
                config.tree_bytes_max,
                config.peak_bytes_max,
            ),
            parked: ParkedRequests::default(),
            in_flight: RequestsInFlight::new(zab.server(), config.boot, zab.committed()),
            owners: SessionOwners::default(),
            clients: ClientIdentities::default(),
            expiry: ExpiryBacklog::None,
            expired: 0,
            expiry_log: ExpiryLog::default(),
            zab,
            config,
        }
    }

    pub(super) fn server(&self) -> u16 {
        self.zab.server()
    }

    /// Returns whether any request has a zxid but has not been passed to the replication layer.
    pub(super) fn holds_proposals(&self) -> bool {
        !self.proposals.is_replicated()
    }

    /// Returns whether every proposal is logged and committed, and no reconfiguration is in
    /// progress.
    pub(super) fn is_drained(&self, leader: Option<&Leader>) -> bool {
        leader.is_none_or(|leader| leader.reconfig.is_none())
            && !self.holds_proposals()
            && self.proposals.first_ahead().is_none()
            && self.zab.appended().zxid == self.zab.committed()
    }

    /// Returns whether this leader may propose more.
    pub(super) fn has_proposal_capacity(&self) -> bool {
        self.proposals.unpublished_bytes() < self.config.waiting.proposed_bytes_max
    }

    /// Returns whether another request fits within the forwarding limit.
    pub(super) fn has_forward_capacity(&self) -> bool {
        self.in_flight.forwarded.bytes() < self.config.waiting.forwarded_bytes_max
            || mutant!(ForwardsWithoutEnd)
    }

    /// Returns whether requests are kept until their outcome is known. A standalone server saves
    /// that cost, because it loses the leadership only if its disk stalls while it renews the
    /// epoch.
    pub(super) fn tracks_requests(&self) -> bool {
        !self.is_standalone()
    }

    pub(super) fn is_standalone(&self) -> bool {
        self.config.members.configured.is_none()
    }

    /// Returns the origin of a request from a local shard.
    pub(super) fn origin(&self, shard: u16, submit: &SubmitRequest<'_>) -> Origin {
        Origin {
            conn: submit.conn.0,
            sequence: submit.sequence,
            boot: self.config.boot,
            server: self.server(),
            shard,
        }
    }

    /// Returns the zxid of the next transaction.
    pub(super) fn next_zxid(&mut self) -> Zxid {
        let last = self.proposals.last();
        if last.counter() >= self.config.counter_max {
            self.zab.request_renewal();
        }
        assert!(
            last.counter() < u32::MAX,
            "the epoch is renewed before its counter overflows"
        );
        last.next()
    }

    pub(super) fn propose(
        &mut self,
        zxid: Zxid,
        time_ms: i64,
        session: i64,
        origin: &Origin,
        op: OrderedOp,
    ) {
        let header = TxnHeader {
            zxid,
            time_ms,
            session,
            origin: *origin,
        };
        self.proposals.push(header, op);
    }

    /// Discards the proposals that have not reached the log. The pipeline reverts those that the tree
    /// has.
    pub(super) fn drop_proposals(&mut self) {
        self.proposals.clear();
        self.owners.clear();
        self.allow_large_txn();
    }

    /// Records the client's identities for this and later requests. Ignores a connection that has
    /// lost its session, whose requests can arrive after those of the new owner. `is_local`: the
    /// session exists on the request's server even if it is not global.
    pub(super) fn record_identities(
        &mut self,
        origin: &Origin,
        submit: &SubmitRequest<'_>,
        ids: &[u8],
        state: &TreeView,
        is_local: bool,
    ) {
        let owns = self
            .owners
            .owner(submit.session, state)
            .map_or(is_local, |owner| owner.is_connection_of(origin));
        if !self.owners.is_closing(submit.session) && (owns || mutant!(TrustsAnotherConnection)) {
            self.clients.insert(
                submit.session,
                origin,
                Identities::decode(ids).expect("identities were validated on arrival"),
            );
        }
    }
}
