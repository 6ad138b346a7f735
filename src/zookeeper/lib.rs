//! ZooKeeper's file formats and server-to-server protocols, for import, export and taking over from
//! a running ensemble.
//!
//! The crate defines formats and rules. The caller opens files and connections.
//!
//! ```text
//! files ── names ──> history: snapshot ──> ZkTree <── apply ── txn <── txn_log    ZkTree ── records ──> Falconer snapshot
//!                       │ input: fields, checksums    compressed                   TreeState ── export ──> ZooKeeper snapshot
//!                       │                                                 Falconer transaction ── entry ──> ZooKeeper transaction
//!        follower ──────┴──> ZkHistory: the tree, its last zxid, digest status, warnings
//!           │ packet: leader's packets           switch: the order in which the old ensemble is shut down
//!           │ convert: Falconer batches          cutover: decides whether the old or the new ensemble may serve
//! learners, packet, election: serve ZooKeeper servers that follow a Falconer leader
//! ```
//! Malformed input is reported as [`ZkReadError`]. Well-formed input that cannot be verified is
//! reported as a [`ImportWarning`].

mod compressed;
mod convert;
mod cutover;
mod digest;
pub mod election;
mod entry;
mod export;
mod files;
mod follower;
mod history;
mod input;
pub mod learners;
pub mod packet;
mod records;
mod snapshot;
mod switch;
mod tree;
mod txn;
mod txn_log;

#[cfg(test)]
mod tests;

pub use compressed::Compression;
pub use cutover::{CutoverState, ServingEnsemble};
pub use entry::{answer, entry, refusal};
pub use export::{ZkRequirements, snapshot_name, write_snapshot, write_streamed};
pub use files::{VERSION_DIR, ZkDataFiles};
pub use follower::ZkTreeLease;
pub use follower::{TakeoverMarker, ZkFollower, ZkLinkError, ZkLinkPhase};
pub use history::{DigestStatus, ImportWarning, ZkHistory, ZkLoadError, alone, last_zxid, load};
pub use input::ZkInput;
pub use packet::ZkLeaderPacket;
pub use records::{TreeSummary, ZkTreeRecords};
pub use snapshot::read as read_snapshot;
pub use snapshot::read_streamed;
pub use switch::{CutoverPlan, CutoverStep};
pub use tree::ZkPersistedStat;
pub use tree::{ZkAclId, ZkNode, ZkTree};
pub use txn::{ZkTxn, ZkTxnOp};
pub use txn_log::ZkTxnLogReader;

/// The format version that follows the magic number in snapshots and logs.
const FILE_VERSION: i32 = 2;

/// A read error with its offset in the decompressed data.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{fault} (at byte {offset})")]
pub struct ZkReadError {
    pub offset: u64,
    pub fault: ZkReadErrorKind,
}

/// The cause of a [`ZkReadError`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ZkReadErrorKind {
    #[error("unexpected end of data")]
    Early,
    /// An I/O or decompression error.
    #[error("read failed: {0}")]
    Unreadable(String),
    #[error("{0}")]
    Wrong(&'static str),
}
