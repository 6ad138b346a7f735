//! Keeps empty servers from bootstrapping a second ensemble next to one that exists.
//!
//! An empty server knows only the voters in its configuration, which may be stale. If those are all
//! empty they would bootstrap, although the ensemble has grown and lives on elsewhere. Its members
//! still dial this server, so the server waits for them, and does not bootstrap once one of them
//! has reported a history.
//!
//! A server that is a quorum by itself needs no other server's vote, so it first asks all that it
//! lists, observers included. It bootstraps once each has reported that it is empty or has had time
//! to connect.
//!
//! A standalone server that is restarted with a list of new, empty servers has a history but no
//! membership. It leads alone at first, and adds the others by joint consensus once they have its
//! data.

use crate::context::ZabContext;
use crate::voting::votes::PreVoteResponse;
use falconer_log::EpochPromise;
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, BTreeSet};

/// How many election timeouts a server that is a quorum by itself waits for a listed server to
/// connect.
const CONNECT_TIMEOUTS: u64 = 7;

#[derive(Clone, Debug)]
pub(crate) struct BootstrapGuard {
    /// The time of the first tick.
    started_ms: Option<u64>,
    /// Peers whose last report showed a history, and whose votes a bootstrap does not need. An
    /// entry outlives the link that it came on.
    peers_with_history: BTreeSet<u16>,
    /// Peers that have reported where their logs end.
    reporters: BTreeSet<u16>,
    /// This server, under its current id, wrote the end of its log as the leader. A copy of its
    /// directory on another server did not.
    wrote_own_log: bool,
}

impl BootstrapGuard {
    pub(crate) fn new(server: u16, promise: EpochPromise, last: Zxid) -> BootstrapGuard {
        let wrote_own_log =
            promise.to == u64::from(server) && promise.epoch == last.epoch() && last.counter() > 0;
        BootstrapGuard {
            started_ms: None,
            peers_with_history: BTreeSet::new(),
            reporters: BTreeSet::new(),
            wrote_own_log,
        }
    }

    pub(crate) fn on_tick(&mut self, now_ms: u64) {
        self.started_ms.get_or_insert(now_ms);
    }

    fn has_run_for(&self, ms: u64, now_ms: u64) -> bool {
        ms == 0
            || self
                .started_ms
                .is_some_and(|started_ms| now_ms >= started_ms + ms)
    }

    /// Notes where the log of `peer` ends. The election itself checks a peer whose vote it needs.
    pub(crate) fn on_report(&mut self, peer: u16, last: Zxid, is_vote_needed: bool) {
        self.reporters.insert(peer);
        if last > Zxid::ZERO && !is_vote_needed {
            self.peers_with_history.insert(peer);
        } else {
            self.peers_with_history.remove(&peer);
        }
    }

    /// Whether a server whose vote a bootstrap does not need holds a history.
    pub(crate) fn is_history_elsewhere(&self) -> bool {
        !self.peers_with_history.is_empty() && !mutant!(BootstrapsBesideEnsemble)
    }

    /// Whether an existing ensemble has had time to dial this server, or an operator has said that
    /// there is none.
    pub(crate) fn has_waited_to_bootstrap(&self, cx: &ZabContext) -> bool {
        let awaits_reports = cx.is_quorum_by_itself() && !self.has_all_reports(cx);
        let is_over = self.has_run_for(cx.config.bootstrap_delay_ms, cx.now_ms) && !awaits_reports;
        is_over || cx.disk.is_declared_new() || mutant!(BootstrapsAtOnce)
    }

    /// Whether every listed server has reported its log, or has had time to connect and has not.
    fn has_all_reports(&self, cx: &ZabContext) -> bool {
        let is_absent = |server| {
            !cx.outbox.is_up(server)
                && self.has_run_for(CONNECT_TIMEOUTS * cx.config.election_timeout_ms, cx.now_ms)
        };
        let is_done =
            |server| server == cx.me() || self.reporters.contains(&server) || is_absent(server);
        cx.voters.servers().all(is_done) || mutant!(SoleVoterAsksNoObserver)
    }

    /// Whether the pre-vote `responses` show that only this server has data. Imported or copied
    /// data may also be on a server that has not responded, so all must respond unless this server
    /// wrote its log itself.
    pub(crate) fn may_lead_alone(
        &self,
        cx: &ZabContext,
        responses: &BTreeMap<u16, PreVoteResponse>,
    ) -> bool {
        let responds = |server| responses.contains_key(&server);
        let others_are_new = responses
            .iter()
            .filter(|(server, _)| **server != cx.me())
            .all(|(_, response)| response.granted && !response.member);
        let quorum_suffices = self.wrote_own_log && cx.voters.is_quorum(responds);
        let enough_respond = quorum_suffices || cx.voters.is_unanimous(responds);
        cx.has_unreplicated_history() && others_are_new && enough_respond
    }

    /// Returns the servers that have a history, and whose votes a bootstrap does not need.
    pub(crate) fn peers_with_history(&self) -> Vec<u16> {
        self.peers_with_history.iter().copied().collect()
    }
}
