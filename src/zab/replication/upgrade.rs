//! Negotiates the [data format](falconer_wire::data_format). A new epoch
//! uses the newest version that all members, including observers, and all connected peers support.
//! The leader renews its epoch when a newer version becomes possible. The version is persisted with
//! the epoch promise and never decreases, so no log holds records that its server cannot read after
//! a restart.

use crate::context::ZabContext;
use falconer_wire::{data_format, mutant};

impl ZabContext {
    /// Returns the data format of the current epoch. Newer features are neither sent nor
    /// logged.
    pub(crate) fn data_format(&self) -> u16 {
        self.disk.promise().version
    }

    /// Returns the data format for the next epoch. A member that is not connected blocks an
    /// upgrade, except in the `first` epoch, when it has no data yet.
    pub(crate) fn next_data_format(&self, first: bool) -> u16 {
        let reads = |server| {
            if server == self.me() {
                self.config.version
            } else {
                self.outbox.link_version(server)
            }
        };
        let common = self
            .voters
            .servers()
            .filter(|server| !first || *server == self.me())
            .chain(self.outbox.peers())
            .map(reads)
            .min()
            .unwrap_or(0);
        let common = if mutant!(NewVersionTooEarly) {
            self.config.version
        } else {
            common.min(self.config.version)
        };
        data_format::usable_up_to(common).max(self.disk.promise().version)
    }
}
