//! Configurable limits on the resources that clients can hold on a shard, and what happens at each.
//! Their defaults, and the limits that are not configurable, are in `limits`.

use falconer_wire::limits;

/// The limits of one shard. Those on the bytes of all connections are server-wide if shards share
/// their budgets. Values are in bytes unless the name says otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShardLimits {
    /// Size of one request of an open session. A larger one is rejected, and its connection closed
    /// unless it is a multi: see `large_multis`.
    pub frame_bytes_max: usize,
    /// ZooKeeper servers may follow this ensemble. They cannot read the transaction of a multi above
    /// `frame_bytes_max`.
    pub has_zookeeper_followers: bool,
    /// The same limit for setWatches and setWatches2, if it is higher. A multi above it also closes
    /// its connection.
    pub set_watches_bytes_max: usize,
    /// Pending requests of one connection. At the limit, the connection is no longer read.
    pub requests_per_connection_max: usize,
    /// Frames of one connection's pending reads. The last one admitted may exceed the limit.
    pub held_bytes_max: usize,
    /// Unread responses of one connection. At the limit, its requests are no longer executed.
    pub output_bytes_max: usize,
    /// Operations of one multiRead; 0 for no limit. A longer one fails as a whole.
    pub multi_read_ops_max: usize,
    /// Data and child names in the results of one multiRead, enforced like `multi_read_ops_max`.
    pub multi_read_data_bytes_max: usize,
    /// Watch events of one connection not yet passed to its socket. Above the limit, it is closed.
    pub event_bytes_max: usize,
    /// Encoded identities of one connection. Exceeding the limit fails authentication and closes
    /// the connection.
    pub identities_bytes_max: usize,
    /// Partially received requests of all connections. Above the limit, the connection with the
    /// largest is closed.
    pub unparsed_bytes_max: usize,
    /// Output and held requests of all connections. Above the limit, each connection may use only
    /// [`limits::SMALL_SHARE`].
    pub queued_bytes_max: usize,
    /// Watches of one connection. More are rejected with SYSTEMERROR.
    pub watches_per_connection_max: usize,
    /// Memory of one connection's watches. More are rejected with SYSTEMERROR.
    pub watch_bytes_per_connection_max: usize,
    /// Watches of all connections. Above the limit, each may still use [`limits::SMALL_SHARE`].
    pub watches_max: usize,
    /// Memory of all connections' watches, enforced like `watches_max`.
    pub watch_bytes_max: usize,
    /// Sessions of the whole server; 0 for no limit. A handshake for one more is closed without a
    /// response.
    pub sessions_max: usize,
    /// Sessions attached through this server from one address, enforced like `sessions_max`.
    pub sessions_per_address_max: usize,
}

impl ShardLimits {
    /// Returns the limit on the results of a multiRead. It is that of a list, or follows the request
    /// limit, as far as the memory for responses allows.
    pub(crate) fn multi_read_bytes_max(&self) -> usize {
        const FRAMES: usize = limits::MULTI_READ_BYTES_MAX / limits::FRAME_BYTES_MAX;
        self.frame_bytes_max
            .saturating_mul(FRAMES)
            .max(limits::GATHERED_BYTES_MAX)
            .min(self.queued_bytes_max / 2)
            .max(limits::MULTI_READ_BYTES_MAX)
    }

    /// Whether a multiRead with this many operations and bytes of data must fail as a whole.
    pub(crate) fn rejects_multi_read(&self, ops: usize, data_bytes: usize) -> bool {
        let exceeds = |value, limit| limit > 0 && value > limit;
        exceeds(ops, self.multi_read_ops_max) || exceeds(data_bytes, self.multi_read_data_bytes_max)
    }

    /// Returns the size limit of one list of names or paths.
    pub(crate) fn list_bytes_max(&self) -> usize {
        limits::GATHERED_BYTES_MAX.max(self.multi_read_bytes_max())
    }

    /// Returns the output limit of one connection, given the total `queued_bytes` of all.
    pub(crate) fn output_bytes(&self, queued_bytes: u64) -> usize {
        if queued_bytes > self.queued_bytes_max as u64 {
            (limits::SMALL_SHARE as usize).min(self.output_bytes_max)
        } else {
            self.output_bytes_max
        }
    }
}

impl Default for ShardLimits {
    fn default() -> ShardLimits {
        ShardLimits {
            frame_bytes_max: limits::FRAME_BYTES_MAX,
            has_zookeeper_followers: false,
            set_watches_bytes_max: limits::SET_WATCHES_BYTES_MAX,
            requests_per_connection_max: limits::PENDING_REQUESTS_MAX,
            held_bytes_max: limits::HELD_BYTES_MAX,
            output_bytes_max: limits::OUTPUT_BYTES_MAX,
            multi_read_ops_max: 0,
            multi_read_data_bytes_max: 0,
            event_bytes_max: limits::EVENT_BYTES_MAX,
            identities_bytes_max: limits::IDENTITIES_BYTES_MAX,
            unparsed_bytes_max: limits::UNPARSED_BYTES_MAX,
            queued_bytes_max: limits::QUEUED_BYTES_MAX,
            watches_per_connection_max: limits::WATCHES_PER_CONNECTION_MAX,
            watch_bytes_per_connection_max: limits::WATCH_BYTES_PER_CONNECTION_MAX,
            watches_max: limits::WATCHES_PER_SHARD_MAX,
            watch_bytes_max: limits::WATCH_BYTES_MAX,
            sessions_max: limits::SESSIONS_MAX,
            sessions_per_address_max: limits::SESSIONS_PER_ADDRESS_MAX,
        }
    }
}
