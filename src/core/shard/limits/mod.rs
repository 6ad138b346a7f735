//! Limits on the memory, the CPU time and the request rate that clients can use.

pub mod bounds;
pub(super) mod budgets;
pub(super) mod client_limit;
pub(super) mod large_requests;
pub(super) mod memory_gate;
pub(super) mod memory_limits;
pub(super) mod memory_pool;
pub(super) mod memory_pressure;
mod memory_waiters;
pub mod rates;
pub(super) mod scheduler;
