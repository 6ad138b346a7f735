//! Keeps empty servers from bootstrapping a second ensemble next to one that exists.
//!
//! An empty server knows only the voters in its configuration, which may be stale. If those are all empty they would bootstrap,
//! although the ensemble has grown and lives on elsewhere. Its members still dial this server, so the server waits for them, and
//! does not bootstrap once one of them has reported a history.

use super::Zab;
use falconer_wire::batch::LogPosition;
use falconer_wire::mutant;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct BootstrapGuard {
    /// The end of [`super::ZabConfig::bootstrap_delay_ms`], counted from the first tick.
    delay_ends_ms: Option<u64>,
    /// Peers outside our voters whose last report showed a history. An entry outlives the link that it came on.
    peers_with_history: BTreeSet<u16>,
}

impl Zab {
    pub(super) fn start_bootstrap_delay(&mut self) {
        self.bootstrap.delay_ends_ms.get_or_insert(self.now_ms + self.config.bootstrap_delay_ms);
    }

    /// Notes where the log of `peer` ends. The election itself checks the voters.
    pub(super) fn note_history(&mut self, peer: u16, last: LogPosition) {
        if last.zxid > Zxid::ZERO && !self.electorate.is_voter(peer) {
            self.bootstrap.peers_with_history.insert(peer);
        } else {
            self.bootstrap.peers_with_history.remove(&peer);
        }
    }

    /// Whether a server outside our voters holds a history.
    pub(super) fn is_history_elsewhere(&self) -> bool {
        !self.bootstrap.peers_with_history.is_empty() && !mutant!(BootstrapsBesideEnsemble)
    }

    /// Whether an existing ensemble has had time to dial this server, or an operator has said that there is none.
    pub(super) fn has_waited_to_bootstrap(&self) -> bool {
        let is_over = self.config.bootstrap_delay_ms == 0 || self.bootstrap.delay_ends_ms.is_some_and(|ends_ms| self.now_ms >= ends_ms);
        is_over || self.founds || mutant!(BootstrapsAtOnce)
    }

    /// Explains to an operator why this empty server does not bootstrap, if a peer's history is the reason.
    pub(super) fn no_bootstrap_reason(&self) -> Option<String> {
        let peers: Vec<String> = self.bootstrap.peers_with_history.iter().map(u16::to_string).collect();
        (self.is_empty() && !peers.is_empty()).then(|| {
            format!(
                "this server is empty, but servers that are not voters in its configuration have data: {}. It joins them when they have a \
                 leader. To start a new ensemble instead, stop them and restart this server",
                peers.join(", ")
            )
        })
    }
}
