//! Client connections: the state of each, their buffers, and their life cycle from accept to close.

pub(super) mod backlog;
pub mod conn;
pub(super) mod connection_table;
pub(super) mod connections;
pub(super) mod input;
pub(super) mod output;
pub(super) mod pings;
pub(super) mod shutdown;
