//! How a connection gets its session and its identities.

pub(super) mod authenticate;
pub(super) mod conn_session;
pub(super) mod connect;
pub(super) mod handshakes;
pub(super) mod lease;
pub mod login_throttle;
pub(super) mod session_table;
