//! The first record of a trace: its counts, and how faithful it is to its source.

use super::{FORMAT, FORMAT_VERSION};
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TraceHeader {
    pub(super) format: String,
    pub(super) version: u32,
    /// The most sessions that were open at once. A lane carries one session after another.
    pub lanes: u32,
    pub sessions: u64,
    pub nodes: u64,
    pub requests: u64,
    /// Requests that were added for changes that the source shows but does not contain.
    pub inferred: u64,
    /// Requests and operations of the source that cannot be replayed.
    pub left_out: u64,
    /// Connections whose traffic could not be decoded, from the start or from some point on.
    /// Traces of version 1 do not count them.
    pub connections_left_out: Option<u64>,
    /// Operations that are replayed as a similar one.
    pub substituted: u64,
    pub duration_us: u64,
    pub anonymised: bool,
    /// The source shows when each response arrived. Otherwise every client is taken to have
    /// blocked.
    pub has_waits: bool,
    /// The recorder could not keep up, so the trace lacks the rest of the traffic.
    pub fell_behind: bool,
    /// The recorder saved this while it ran, and never wrote the final trace.
    pub unfinished: bool,
}

impl TraceHeader {
    pub(super) fn new(anonymised: bool) -> TraceHeader {
        TraceHeader {
            format: FORMAT.into(),
            version: FORMAT_VERSION,
            connections_left_out: Some(0),
            anonymised,
            has_waits: true,
            ..TraceHeader::default()
        }
    }

    /// Describes how the trace differs from the traffic.
    pub(crate) fn fidelity(&self) -> String {
        let connections = self
            .connections_left_out
            .map_or("unknown".into(), |count| count.to_string());
        format!(
            "inferred {}, substituted {}, left out {}, connections left out {connections}",
            self.inferred, self.substituted, self.left_out
        )
    }
}

impl fmt::Display for TraceHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} requests in {:.1} s (sessions {}, starting nodes {}, {})",
            self.requests,
            self.duration_us as f64 / 1e6,
            self.sessions,
            self.nodes,
            self.fidelity()
        )?;
        if !self.has_waits {
            f.write_str(", no response times: every client is assumed to block")?;
        }
        if self.fell_behind {
            f.write_str(", INCOMPLETE: the recorder fell behind")?;
        }
        if self.unfinished {
            f.write_str(", INCOMPLETE: the recorder had not finished")?;
        }
        Ok(())
    }
}
