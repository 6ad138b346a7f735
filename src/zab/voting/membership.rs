//! Readmission of servers with a new disk.
//!
//! A server with a new disk may have forgotten promises and acknowledgements. It follows without a
//! vote until it has caught up, a quorum without it has committed an `Admit` record for its disk,
//! and it has persisted that it is a member. From then on any candidate that gets its vote has that
//! record, so the old disk's promises cannot form a second quorum. A server never counts towards
//! its own admission, even as the leader, and an empty disk never bootstraps where a history is
//! known to exist.

use crate::context::ZabContext;
use falconer_log::EpochPromise;
use falconer_wire::mutant;

impl ZabContext {
    /// Whether a history is known to exist outside this log: the disk replaces a corrupt one, or
    /// this server is empty and a server outside its voters has data.
    pub(crate) fn knows_of_history(&self) -> bool {
        let had_history = self.disk.replaces_corrupt_disk() && !mutant!(DamagedServersFound);
        let has_heard_of_history = self.is_empty() && self.bootstrap.is_history_elsewhere();
        had_history || has_heard_of_history
    }

    /// Whether this server holds a history that no ensemble has replicated yet, such as a
    /// standalone server's.
    pub(crate) fn has_unreplicated_history(&self) -> bool {
        self.disk.is_member()
            && !self.is_empty()
            && self.voters.has_logged_only(self.me())
            && !self.watermarks.knows_peer_of(self.me())
    }

    /// Notes that a committed record has admitted this server's disk.
    pub(crate) fn on_admitted(&mut self) {
        self.disk.admit(self.log.committed());
        self.persist_admission();
    }

    /// Persists that this disk is a member, once the record that admits it is durable here and no
    /// other promise is in flight. A member's log therefore never ends before its admission, which
    /// is how peers tell it from a retired disk.
    pub(crate) fn persist_admission(&mut self) {
        if self.disk.is_admission_due(self.log.durable().zxid) {
            tracing::info!("caught up and readmitted to the quorum");
            falconer_wire::mark!("server with a new disk readmitted");
            self.start_promise(EpochPromise {
                member: true,
                ..self.disk.promise()
            });
        }
    }
}
