//! Finds a corrupt tree. `docs/internals/decisions/0009-skip-inconsistent-transactions.md` explains
//! the design.
//!
//! There are two independent checks. A *scrub* verifies the tree against its own digest, on a
//! background thread. A *comparison* verifies that digest against those of the other servers at the
//! same log position. The pipeline acts on their results.

mod history;
mod message;
mod poll;
mod schedule;

pub(crate) use history::DigestHistory;

pub(crate) use message::{DigestMessage, DigestReply};
pub(crate) use poll::DigestPoll;
pub(crate) use schedule::ScrubSchedule;

use falconer_tree::TreeDamage;
use falconer_wire::zxid::Zxid;

/// Configuration of the periodic checks.
#[derive(Clone, Copy, Debug, Default)]
pub struct IntegrityConfig {
    /// Minimum pause between two scrubs. 0 disables periodic scrubs and comparisons.
    pub scrub_interval_ms: u64,
    /// The previous run ended with [`Repair::Reload`].
    pub was_reloaded: bool,
}

/// Evidence that this server's tree is wrong.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Corruption {
    #[error("the tree in memory failed its scrub at zxid {zxid}: {damage}")]
    Memory { zxid: Zxid, damage: TreeDamage },
    #[error("the tree differs from that of a quorum at zxid {zxid}")]
    Minority { zxid: Zxid },
}

/// How a server gets rid of a corrupt tree. Both ways restart the process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Repair {
    /// Quarantine the files and fetch the data from the other servers. A quorum of them holds
    /// everything that this server has logged.
    Resync,
    /// Load the tree from the local files, keeping the log and the vote. The other servers may
    /// depend on them.
    Reload,
}

/// Results of the checks since startup.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct IntegrityStats {
    /// Scrubs that found nothing, and the duration of the last scrub.
    pub scrubs_passed: u64,
    pub scrub_ms: u64,
    /// Comparisons in which a quorum had this server's digest, and the zxid of the last one.
    pub digests_confirmed: u64,
    pub confirmed_zxid: Zxid,
    /// The connected servers whose digest differed when it was last compared.
    pub differs_from: Vec<u16>,
    /// Corruption that has been found and not repaired.
    pub corruption: Option<Corruption>,
}
