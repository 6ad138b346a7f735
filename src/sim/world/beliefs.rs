//! Compares each session expiry with what the session's client believes (G8, G9).

use super::*;
use crate::checker::violated;
use falconer_core::handoff::lease::LEASE_MS_MIN;
use falconer_tree::TreeView;
use falconer_wire::batch::Batch;
use falconer_wire::txn::ArchivedOp;

/// The longest timeout of a session that can expire within an outage.
const SHORT_TIMEOUT_MS_MAX: u64 = 4000;

#[derive(Default)]
pub(super) struct SessionBeliefs(BTreeMap<i64, SessionBelief>);

#[derive(Default)]
struct SessionBelief {
    /// When the client sent its last request that got a response.
    renewed_ms: Option<u64>,
    /// The timeout according to the log.
    timeout_ms: u64,
    /// A second client has taken the session over.
    is_shared: bool,
}

impl SessionBeliefs {
    pub(super) fn observe(&mut self, client: &SimClient) {
        let belief = self.0.entry(client.session()).or_default();
        belief.renewed_ms = belief.renewed_ms.max(client.renewed_ms());
        belief.is_shared |= client.has_borrowed_session();
    }

    /// A recovery loses the writes that its survivor lacks, among them changes of a timeout.
    pub(super) fn recovered(&mut self, tree: &TreeView) {
        for (id, session) in tree.sessions() {
            self.0.entry(id).or_default().timeout_ms = session.timeout_ms as u64;
        }
    }
}

impl World {
    /// Call when a batch is first published, before any client can see it.
    pub(super) fn check_beliefs(&mut self, batch: &Batch) {
        for txn in batch.txns() {
            let session = txn.session.to_native();
            match &txn.op {
                ArchivedOp::CreateSession { timeout_ms, .. }
                | ArchivedOp::AttachSession { timeout_ms } => {
                    let belief = self.beliefs.0.entry(session).or_default();
                    belief.timeout_ms = timeout_ms.to_native() as u64;
                }
                ArchivedOp::CloseSession if txn.origin.server == 0 => self.check_expiry(session),
                _ => {}
            }
        }
    }

    fn check_expiry(&mut self, session: i64) {
        let belief = self.beliefs.0.remove(&session).unwrap_or_default();
        if belief.is_shared {
            return;
        }

        let now_ms = self.now_ms();
        for slot in &self.clients {
            if slot.client.session() == session && slot.client.believes_connected(now_ms) {
                violated(
                    "G8",
                    format_args!(
                        "a connected client's session expires at {now_ms} ms: {}",
                        slot.describe()
                    ),
                );
            }
        }

        let SessionBelief {
            renewed_ms,
            timeout_ms,
            ..
        } = belief;
        let drift_ms =
            2 + 2 * (timeout_ms + LEASE_MS_MIN) * u64::from(self.plan.drift_ppm) / 1_000_000;
        if let Some(renewed_ms) = renewed_ms
            && now_ms + drift_ms < renewed_ms + timeout_ms
        {
            violated(
                "G9",
                format_args!(
                    "session 0x{session:x} expires at {now_ms} ms, but was renewed at \
                     {renewed_ms} ms for {timeout_ms} ms"
                ),
            );
        }
    }

    /// Asserts that a faulty server does not keep the sessions of its former clients alive (G4).
    pub(super) fn check_expiry_during_outage(&self) {
        // An upgrade stops a second server.
        // Only a leader expires sessions.
        let may_lack_leader = self.plan.leaderless_ms.is_some();
        if self.plan.story == Some(Story::LongOutage) && !self.plan.upgrades && !may_lack_leader {
            // The server may have failed just before a session was due.
            let bound_ms = SHORT_TIMEOUT_MS_MAX + LEASE_MS_MIN + ENDING_MS;
            self.checker.none_overdue(self.now_ms(), bound_ms);
        }
    }
}
