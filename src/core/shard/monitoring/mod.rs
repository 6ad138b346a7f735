//! What a shard records for operators: counters, latencies, request samples and the audit log.

pub(super) mod audit;
pub(super) mod audit_lines;
pub(super) mod counters;
pub mod meter;
pub(super) mod metrics;
pub mod sampler;
pub mod slow_clients;
