//! The version of the peer protocol, which each server advertises in its handshake.
//!
//! It concerns one link and is never stored. A server reads every
//! [data format](crate::data_format) whose number is at most its link version.

/// The version that this server advertises.
pub const CURRENT: u16 = 7;
/// The handshake refuses a peer below this version, because such a peer serves without a lease.
pub const OLDEST: u16 = 6;
/// First version in which a leader lets a follower withdraw its forwarded requests.
pub const WITHDRAWALS: u16 = 7;

const _: () = assert!(crate::data_format::NEWEST <= CURRENT);
