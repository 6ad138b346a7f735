//! The one deliberate loss of history: an operator starts a new ensemble from a single server's
//! data.

use super::{InvariantChecker, ObservedServer};
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;
use falconer_zab::quorum::Ensemble;

impl InvariantChecker {
    /// Checks that the recovered tree, which ends at `kept`, has all that `survivor` could have
    /// acknowledged (R5). Then restarts the committed history at `start`, with `survivor` as the
    /// only voter. The epochs of the old history remain taken (A2).
    pub(crate) fn recovered(&mut self, survivor: u16, kept: Zxid, start: LogPosition) {
        let old = std::mem::replace(
            self.seen(survivor),
            ObservedServer {
                floor: start.zxid,
                ..ObservedServer::default()
            },
        );
        let last = old.durable.last().map_or(old.floor, |last| last.zxid);
        assert_eq!(
            kept, last,
            "R5: the ensemble recovered from server {survivor} does not continue from the end of its log"
        );
        self.committed = vec![start];
        self.called = start.zxid;
        self.ensemble = Ensemble::alone(survivor);
        self.voters = [survivor].into();
        self.leaving = None;
        self.lists.clear();
        self.proposed.clear();
        self.non_members.clear();
    }
}
