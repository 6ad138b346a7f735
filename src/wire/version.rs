//! The protocol version, a single number that covers peer messages and log contents.
//!
//! A release reads every version from [`OLDEST`] to [`NEWEST`], and those from
//! [`LARGE_TRANSACTIONS`] on. An ensemble writes a version that all its servers read, and never
//! downgrades (`zab::protocol::upgrade`). To add a message, transaction or field, raise [`NEWEST`],
//! add a constant here, and send or log the addition only from that version on. Existing encodings
//! never change.

/// The oldest version that this release reads. A new data directory starts at this version.
pub const OLDEST: u16 = 1;
/// The newest version that an ensemble adopts without being configured for it.
pub const NEWEST: u16 = 2;

/// First version whose logs may contain `Op::Identify` and `Op::Replace`.
pub const IDENTITIES_AND_TREES: u16 = 2;
/// First version in which non-leaders relay batches to observers and announce it, and in which a
/// new leader can be asked whether it was the target of a leadership transfer.
pub const RELAYS: u16 = 2;

/// Advertised in the peer handshake by releases that also read server list announcements and status
/// requests. These concern one link and are never logged, so no ensemble adopts this version, and
/// its servers can go back to a release that reads only [`NEWEST`].
pub const LINK_EXTENSIONS: u16 = 3;

/// The version in which requests may exceed `limits::FRAME_BYTES_BASIC_MAX`. It includes
/// [`LINK_EXTENSIONS`]. A leader moves to it only if its `jute.maxbuffer` needs it, so other
/// ensembles can still go back to release 0.1.0.
pub const LARGE_TRANSACTIONS: u16 = 4;

/// The version whose logs and snapshots may have ClickHouse Keeper's `cversion`. It includes all
/// earlier versions. A leader moves to it only if it stands in for Keeper.
pub const KEEPER_CVERSION: u16 = 5;
/// Advertised by releases that accept snapshot chunks before they request them. Like
/// [`LINK_EXTENSIONS`], this concerns one link.
pub const SNAPSHOT_WINDOW: u16 = 5;
/// Advertised by releases that read announcements of leader priorities.
pub const PRIORITIES: u16 = 5;
/// Advertised by releases that request and grant leases. Like [`LINK_EXTENSIONS`], this concerns one
/// link.
pub const LEASES: u16 = 6;

/// Returns the newest version up to `version` that an ensemble can use.
pub fn usable_up_to(version: u16) -> u16 {
    if version >= LARGE_TRANSACTIONS {
        version.min(KEEPER_CVERSION)
    } else {
        version.min(NEWEST)
    }
}
