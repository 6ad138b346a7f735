//! Takes a request to the leader and its response back, in order, also across a change of leader.
//! `requests` is where a request enters.

pub(super) mod failover;
pub(super) mod gate;
pub(super) mod held;
pub(super) mod in_flight;
pub(super) mod requests;
pub(super) mod waiting;
pub(super) mod withdrawal;
