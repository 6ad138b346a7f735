//! The events that a shard counts. One declaration gives the field, the sum over all shards and the
//! metric in `mntr` and `/metrics`.

use falconer_wire::code::Code;

/// One counter as it is exported.
pub struct ExportedCounter {
    /// ZooKeeper's name, or else one that starts with `falconer_`.
    pub name: &'static str,
    pub help: &'static str,
    pub value: u64,
}

/// Defines [`ShardCounters`] from lines `field => "metric name"`. A line's comment becomes the
/// metric's help text.
macro_rules! declare_counters {
    ($($(#[doc = $help:literal])+ $field:ident => $name:literal,)*) => {
        /// Counts since startup or the last `srst`.
        #[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
        pub struct ShardCounters {
            $($(#[doc = $help])+ pub $field: u64,)*
        }

        impl ShardCounters {
            /// Adds another shard's counts.
            pub fn merge(&mut self, other: &ShardCounters) {
                $(self.$field += other.$field;)*
            }

            pub fn exported(&self) -> Vec<ExportedCounter> {
                vec![$(ExportedCounter {
                    name: $name,
                    help: concat!($($help),+).trim_ascii_start(),
                    value: self.$field,
                }),*]
            }
        }
    };
}

declare_counters! {
    /// Bytes received from clients.
    bytes_received => "bytes_received_count",
    /// Session handshakes received, successful or not.
    connection_requests => "connection_request_count",
    /// Client connections rejected by a connection limit.
    connections_rejected => "connection_rejected",
    /// Failed client authentication attempts.
    auth_failures => "auth_failed_count",
    /// Failed TLS handshakes and broken TLS sessions.
    handshakes_failed => "unsuccessful_handshake",
    /// Connections closed because their handshake timed out.
    sessionless_expired => "sessionless_connections_expired",
    /// Bytes of watch events sent.
    watch_bytes => "watch_bytes",
    /// Requests rejected for exceeding the maximum size.
    large_requests_rejected => "large_requests_rejected",
    /// Ensemble name checks that succeeded.
    ensemble_auth_success => "ensemble_auth_success",
    /// Connections closed because the client named a different ensemble.
    ensemble_auth_fail => "ensemble_auth_fail",
    /// Ensemble name checks skipped because the client sent an empty name.
    ensemble_auth_skip => "ensemble_auth_skip",
    /// Bytes sent to clients.
    response_bytes => "response_bytes",
    /// Sessions resumed on a new connection.
    sessions_resumed => "revalidate_count",
    /// Times backpressure paused reading from a connection.
    receive_pauses => "falconer_receive_pauses",
    /// Connections closed because their partially received requests took too much memory.
    partial_requests_closed => "falconer_partial_requests_closed",
    /// Connections closed because their watches or unread watch events took too much memory.
    watchers_closed => "falconer_watchers_closed",
    /// Connections closed because they did not read their responses while memory was low.
    readers_closed => "falconer_readers_closed",
    /// New sessions rejected by a session limit.
    sessions_refused => "falconer_sessions_refused",
    /// Requests rejected by a watch limit.
    watches_refused => "falconer_watches_refused",
    /// Large requests rejected for lack of memory.
    requests_refused_memory => "falconer_requests_refused_memory_total",
    /// Writes rejected with SystemError.
    writes_refused_system_error => "falconer_writes_refused_system_error",
    /// Writes rejected with BadArguments.
    writes_refused_bad_arguments => "falconer_writes_refused_bad_arguments",
    /// Writes rejected with InvalidACL.
    writes_refused_invalid_acl => "falconer_writes_refused_invalid_acl",
    /// Writes rejected with QuotaExceeded.
    writes_refused_quota_exceeded => "falconer_writes_refused_quota_exceeded",
}

impl ShardCounters {
    /// Counts a failed write, if a limit can cause its error code.
    pub(crate) fn count_failed_write(&mut self, code: Code) {
        match code {
            Code::SYSTEM_ERROR => self.writes_refused_system_error += 1,
            Code::BAD_ARGUMENTS => self.writes_refused_bad_arguments += 1,
            Code::INVALID_ACL => self.writes_refused_invalid_acl += 1,
            Code::QUOTA_EXCEEDED => self.writes_refused_quota_exceeded += 1,
            _ => {}
        }
    }
}
