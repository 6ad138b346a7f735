//! Sessions: their creation, owners, identities and expiry.

pub(super) mod activity;
pub(super) mod clients;
pub mod deadlines;
pub(super) mod lease;
pub(super) mod local;
pub(super) mod owners;
pub(super) mod sessions;
