//! Continues the checks after an operator has started a new ensemble from one server's data.
//! Guarantees do not span that moment, but clients keep their sessions, watches and zxids, and
//! every guarantee holds again afterwards.

use super::sessions::CheckedSessionClock;
use super::{CheckedConnId, ClientChecker};
use falconer_tree::TreeView;

/// The owner of a recovered session until a client resumes it.
const NO_CONNECTION: CheckedConnId = CheckedConnId(u64::MAX);

impl ClientChecker {
    /// Restarts from `tree`. No client may be connected.
    pub(crate) fn recovered(&mut self, tree: &TreeView, survivor: u16, now_ms: u64) {
        self.registers.finish();
        let fresh = ClientChecker::new(self.settings.clone());
        let ClientChecker {
            memory_errors,
            registers,
            judged,
            ..
        } = std::mem::replace(self, fresh);
        self.memory_errors = memory_errors;
        self.registers = registers;
        self.judged = judged;
        self.model.restart_from(tree, survivor);
        for (id, session) in tree.sessions() {
            self.clocks.insert(
                id,
                CheckedSessionClock::new(NO_CONNECTION, session.timeout_ms, now_ms, now_ms),
            );
        }
    }
}
