//! The settings of a shard.

use super::connection::conn::FourLetterArgLen;
use super::limits::bounds::ShardLimits;
use super::limits::budgets::SharedBudgets;
use super::write::credit::CreditPool;
use crate::acl::AuthConfig;
use crate::feed::FeedHub;
use crate::handoff::lease::ServerLease;
use crate::keeper::KeeperProfile;
use falconer_wire::limits::{HANDSHAKE_TIMEOUT_MS, READ_WORK_MAX, TURN_WORK_MAX};
use falconer_wire::txn::ArchivedOrigin;
use std::net::SocketAddr;
use std::sync::Arc;

/// Configuration of a shard. The default is a standalone server without connection limits.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    pub server: u16,
    pub shard: u16,
    pub boot: u32,
    pub auth: AuthConfig,
    pub session_timeout_ms_min: i32,
    pub session_timeout_ms_max: i32,
    /// Maximum connections from one address; 0 for no limit. Loopback may be exempt.
    pub connections_per_address_max: usize,
    pub loopback_exempt: bool,
    /// Maximum connections to the whole server; 0 for no limit.
    pub connections_max: usize,
    pub bounds: ShardLimits,
    /// A child list or multiRead that costs more than this is served by another thread.
    pub read_work_max: u64,
    /// Budget for watch events per loop iteration. The excess goes to the event backlog.
    pub event_work_max: u64,
    /// Shared by all shards of a server.
    pub credit_pool: Arc<CreditPool>,
    /// A connection that has no session after this long is closed.
    pub handshake_timeout_ms: u64,
    pub word_argument: FourLetterArgLen,
    /// Server-wide limit on outstanding requests, above which connections with pending requests are
    /// not read; 0 for no limit.
    pub requests_outstanding_max: u64,
    /// The server is standalone, so a session unknown here does not exist.
    pub is_standalone: bool,
    /// Reads wait for a leadership check, as if each were preceded by a sync.
    pub linearizable_reads: bool,
    /// Serve read-only clients while there is no leader.
    pub read_only_mode: bool,
    /// Local sessions are enabled.
    pub local_sessions: bool,
    /// The membership in ZooKeeper's format, returned for `/zookeeper/config`; empty for none.
    pub membership: String,
    /// A request that takes this long is reported for the log.
    pub slow_request_us: u64,
    /// Enables the audit log. The value is the user that the server runs as.
    pub audit: Option<String>,
    /// A random secret, so that clients cannot choose paths that collide in this process's hash
    /// tables.
    pub hash_key: [u8; 16],
    /// What the shard announces to Keeper's clients. The sequencer must have the same rules.
    pub keeper: KeeperProfile,
    /// Whether operators may replace the whole tree (`admin.restore.enabled`).
    pub restore_enabled: bool,
    /// The feed must then always buffer, or the shard does not see delivery marks.
    pub watch_replay: bool,
}

/// The state that a shard shares with the rest of its server.
#[derive(Clone, Default)]
pub struct ShardShared {
    pub budgets: Arc<SharedBudgets>,
    pub feed: Arc<FeedHub>,
    pub lease: Arc<ServerLease>,
}

impl Default for ShardConfig {
    fn default() -> ShardConfig {
        ShardConfig {
            server: 1,
            shard: 0,
            boot: 1,
            auth: AuthConfig::default(),
            session_timeout_ms_min: 1000,
            session_timeout_ms_max: 20_000,
            connections_per_address_max: 0,
            loopback_exempt: true,
            connections_max: 0,
            bounds: ShardLimits::default(),
            read_work_max: READ_WORK_MAX,
            event_work_max: TURN_WORK_MAX,
            credit_pool: Arc::default(),
            handshake_timeout_ms: HANDSHAKE_TIMEOUT_MS,
            word_argument: |_, _| None,
            requests_outstanding_max: 0,
            is_standalone: true,
            linearizable_reads: false,
            read_only_mode: false,
            local_sessions: false,
            membership: String::new(),
            slow_request_us: u64::MAX,
            audit: None,
            hash_key: [0; 16],
            keeper: KeeperProfile::default(),
            restore_enabled: true,
            watch_replay: false,
        }
    }
}

/// Numbers of existing connections when a new one is accepted.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConnectionCounts {
    pub from_address: usize,
    pub total: usize,
}

impl ShardConfig {
    /// Returns whether a transaction was submitted by this shard since the server started.
    #[inline]
    pub(super) fn is_origin_of(&self, origin: &ArchivedOrigin) -> bool {
        origin.boot == self.boot && origin.server == self.server && origin.shard == self.shard
    }

    /// Describes the limit that a new connection would exceed, if any.
    pub(super) fn exceeded_connection_limit(
        &self,
        peer: SocketAddr,
        counts: ConnectionCounts,
    ) -> Option<String> {
        let address_max = self.connections_per_address_max;
        let total_max = self.connections_max;
        let is_exempt = self.loopback_exempt && peer.ip().to_canonical().is_loopback();
        if !is_exempt && address_max > 0 && counts.from_address >= address_max {
            return Some(format!(
                "too many connections from this address (maxClientCnxns {address_max})"
            ));
        }
        (total_max > 0 && counts.total >= total_max)
            .then(|| format!("too many connections (maxCnxns {total_max})"))
    }
}
