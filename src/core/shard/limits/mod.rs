//! Limits on the memory, the CPU time and the request rate that clients can use.
//!
//! Requests wait for memory in two queues:
//!
//! | Size of the request or response | Check | Order | If no memory becomes free |
//! |---|---|---|---|
//! | Above 64 KiB | The shard's grant from the `memory_pool` | By waiting time, then by the client's timeout (`memory_waiters`) | The largest connections are closed |
//! | Above 4 MiB | Then also a reservation in the `memory_gate` | By ticket | The request fails |
//!
//! A grant covers many requests without a lock, but is an estimate. One large request can exceed the
//! pool's whole margin, so the gate measures the process for each, and reserves its copies too.

pub mod bounds;
pub(super) mod budgets;
pub(super) mod client_limit;
pub(super) mod conn_schedule;
pub(super) mod eviction;
mod freed_memory;
mod large_multis;
pub(super) mod large_requests;
pub(super) mod memory_gate;
pub(super) mod memory_levels;
pub(super) mod memory_limits;
pub(super) mod memory_meter;
pub(super) mod memory_pool;
pub(super) mod memory_pressure;
pub(super) mod memory_wait;
mod memory_waiters;
pub mod rates;
pub(super) mod scheduler;
