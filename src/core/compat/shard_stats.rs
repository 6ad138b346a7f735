//! The released form of a shard's statistics, which cannot grow.

use crate::shard::Shard;
use crate::timing::{ResponseStats, SizeStats};

/// Statistics of one shard, for the admin interfaces.
#[derive(Clone, Copy, Default, Debug)]
pub struct ShardStats {
    pub connections: u64,
    pub received: u64,
    pub answers: ResponseStats,
    /// Watch events and responses to four-letter commands.
    pub sent_besides: u64,
    pub outstanding: u64,
    /// Bytes of all frames, including length prefixes.
    pub bytes_received: u64,
    pub connection_requests: u64,
    pub connections_rejected: u64,
    pub auth_failures: u64,
    pub ensemble_auth: EnsembleAuthCounts,
    /// Connections closed because TLS failed.
    pub handshakes_failed: u64,
    /// Connections closed by the handshake timeout.
    pub sessionless_expired: u64,
    pub watch_bytes: u64,
    /// Total bytes sent, and the last, minimum and maximum size of one send.
    pub response_bytes: u64,
    pub response_sizes: SizeStats,
    /// Sessions resumed from another connection.
    pub sessions_resumed: u64,
    /// Watch events by type: created, deleted, data changed, children changed.
    pub events: [u64; 4],
    /// Bytes over all connections of unparsed input, and of queued output and held requests.
    pub unparsed_bytes: u64,
    pub queued_bytes: u64,
    /// The part of `queued_bytes` that is held requests.
    pub held_bytes: u64,
    /// Number of times that a limit paused reading from a connection.
    pub receive_pauses: u64,
    /// Requests that exceeded the maximum frame size.
    pub large_requests_rejected: u64,
    /// Connections closed because partially received requests exceeded their total limit.
    pub partial_requests_closed: u64,
    /// Connections closed because unread responses exceeded a limit.
    pub readers_closed: u64,
    /// Connections closed because they did not read their watch events.
    pub watchers_closed: u64,
    /// Handshakes rejected by a session limit.
    pub sessions_refused: u64,
    /// Requests rejected by a watch limit.
    pub watches_refused: u64,
    pub writes_refused: RejectedWriteCounts,
    /// Connections closed because of an out-of-order response from the leader.
    pub answers_astray: u64,
}

/// Auth packets with the `ensemble` scheme, by outcome.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct EnsembleAuthCounts {
    /// The name matched.
    pub success: u64,
    /// The name did not match, and the connection was closed.
    pub fail: u64,
    /// The name was not checked: it was empty, or the server has none.
    pub skip: u64,
}

/// Failed writes of this shard's clients, for the error codes that limits can cause.
#[derive(Clone, Copy, Default, Debug)]
pub struct RejectedWriteCounts {
    /// Includes writes rejected on a full disk, and sequential creates after the counter has run
    /// out.
    pub system_error: u64,
    /// Includes multis above the maximum transaction size.
    pub bad_arguments: u64,
    /// Includes ACLs above `acl_entries_max` or `acl_bytes_max`.
    pub invalid_acl: u64,
    pub quota_exceeded: u64,
}

impl ShardStats {
    /// Returns the number of frames and four-letter command responses sent.
    pub fn sent(&self) -> u64 {
        self.answers.count() + self.sent_besides
    }
}

impl Shard {
    pub fn stats(&self) -> ShardStats {
        let report = self.report();
        let counters = report.counters;
        ShardStats {
            connections: report.connections,
            received: report.received,
            answers: report.answers,
            sent_besides: report.sent_besides,
            outstanding: report.outstanding,
            response_sizes: report.response_sizes,
            events: report.events,
            unparsed_bytes: report.unparsed_bytes,
            queued_bytes: report.queued_bytes,
            held_bytes: report.held_bytes,
            answers_astray: report.answers_astray,
            bytes_received: counters.bytes_received,
            connection_requests: counters.connection_requests,
            connections_rejected: counters.connections_rejected,
            auth_failures: counters.auth_failures,
            handshakes_failed: counters.handshakes_failed,
            sessionless_expired: counters.sessionless_expired,
            watch_bytes: counters.watch_bytes,
            large_requests_rejected: counters.large_requests_rejected,
            response_bytes: counters.response_bytes,
            sessions_resumed: counters.sessions_resumed,
            receive_pauses: counters.receive_pauses,
            partial_requests_closed: counters.partial_requests_closed,
            watchers_closed: counters.watchers_closed,
            readers_closed: counters.readers_closed,
            sessions_refused: counters.sessions_refused,
            watches_refused: counters.watches_refused,
            ensemble_auth: EnsembleAuthCounts {
                success: counters.ensemble_auth_success,
                fail: counters.ensemble_auth_fail,
                skip: counters.ensemble_auth_skip,
            },
            writes_refused: RejectedWriteCounts {
                system_error: counters.writes_refused_system_error,
                bad_arguments: counters.writes_refused_bad_arguments,
                invalid_acl: counters.writes_refused_invalid_acl,
                quota_exceeded: counters.writes_refused_quota_exceeded,
            },
        }
    }
}
