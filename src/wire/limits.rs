//! All server limits, with the unit in each name and the relations between them asserted at compile
//! time.
//!
//! A configurable limit has its default here and its key in `config`. "Work" is an estimate of CPU
//! time in nanoseconds (see `pipeline::work`). This module holds only constants and has no
//! dependencies.

/// The longest adaptive group-commit window. After 5 ms an idle log writes a durability marker, for
/// which the batch would then wait as well.
pub const COMMIT_WINDOW_US_DEFAULT: u32 = 4000;

/// Disk block size: the unit of log writes, padding and alignment.
pub const BLOCK_BYTES: usize = 4096;

/// Default maximum size of a client frame: ZooKeeper's `jute.maxbuffer`, 0xfffff.
pub const FRAME_BYTES_MAX: usize = 0xfffff;
/// Largest accepted value of `jute.maxbuffer`: a node of 64 MiB with its path and ACL.
pub const FRAME_BYTES_CEILING: usize = 65 << 20;
/// Maximum size of a client frame until the ensemble uses `data_format::LARGE_TRANSACTIONS`.
pub const FRAME_BYTES_BASIC_MAX: usize = 8 << 20;
/// Maximum frame size before a session exists. A `ConnectRequest` is 45 bytes.
pub const HANDSHAKE_BYTES_MAX: usize = 4096;
/// Time after which a connection without a session is closed, as in ZooKeeper
/// (`zookeeper.nio.sessionlessCnxnTimeout`).
pub const HANDSHAKE_TIMEOUT_MS: u64 = 10_000;
/// Maximum size of a `setWatches` frame. It exceeds that of other requests because the C client
/// never splits these frames.
pub const SET_WATCHES_BYTES_MAX: usize = 16 << 20;

/// Size of a pooled batch buffer, including the local header.
pub const BATCH_BYTES_POOLED: usize = 256 << 10;
/// A batch up to this size is copied out of its pooled buffer, because sleeping shards may keep many
/// such batches alive.
pub const SMALL_BATCH_BYTES_MAX: usize = 8 << 10;
/// Maximum transaction size. A transaction too large for a pooled buffer gets a batch of its own.
pub const TXN_BYTES_MAX: usize = FRAME_BYTES_CEILING + TXN_GROWTH_BYTES_MAX;
/// How much a transaction may exceed its request, or [`FRAME_BYTES_BASIC_MAX`] if that is more.
/// Release 0.1.0 reads up to their sum.
pub const TXN_GROWTH_BYTES_MAX: usize = 4 << 20;
/// Maximum number of transactions in a batch.
pub const BATCH_TXNS_MAX: usize = 8192;
/// Size of a log segment. A larger batch extends its segment.
pub const SEGMENT_BYTES: usize = 64 << 20;

/// Maximum number of requests per connection that wait for a transaction.
pub const PENDING_REQUESTS_MAX: usize = 1000;
/// Maximum size of the frames per connection that wait for a transaction. The last accepted frame
/// may overshoot it.
pub const HELD_BYTES_MAX: usize = 256 << 10;
/// Maximum unparsed input per connection, in addition to one frame.
pub const INPUT_SLACK_BYTES: usize = 64 << 10;
/// Unsent output per connection above which its requests are not executed.
pub const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// Bytes proposed but not yet durable above which no request is admitted.
pub const PROPOSED_BYTES_MAX: usize = 64 << 20;
/// Bytes of batches not yet synced to the leader's own disk above which it transfers leadership.
pub const DISK_LAG_BYTES_MAX: usize = 64 << 20;
/// Bytes of requests in flight to the leader above which a server stops reading its submit rings.
pub const FORWARDED_BYTES_MAX: usize = 8 << 20;
/// Bytes of requests waiting for a leader above which a server stops reading its submit rings.
pub const PARKED_BYTES_MAX: usize = 8 << 20;
/// Bytes of unsent watch events above which a connection is closed.
pub const EVENT_BYTES_MAX: usize = 16 << 20;
/// Maximum size of a shard's backlog of undelivered watch events. Each event counts once, however
/// many watchers it has.
pub const ARREARS_BYTES_MAX: usize = 64 << 20;
/// Work per loop iteration for delivering backlogged events that hold up an urgent response.
pub const URGENT_EVENT_WORK_MAX: u64 = 30_000_000;
/// Maximum encoded size of the identities that one connection accumulates with `addauth`.
pub const IDENTITIES_BYTES_MAX: usize = 64 << 10;
/// Maximum size of a SASL token. Kerberos tokens carry the user's directory attributes and can be
/// large.
pub const SASL_TOKEN_BYTES_MAX: usize = 64 << 10;
/// Maximum number of Kerberos tokens being verified per shard. Further tokens wait.
pub const KERBEROS_TOKENS_MAX: usize = 256;
/// Maximum encoded size of all session identities on a leader. At a typical 30 bytes each, every
/// session fits.
pub const IDENTITIES_ALL_BYTES_MAX: usize = 128 << 20;
/// Maximum number of distinct entries in an ACL.
pub const ACL_ENTRIES_MAX: usize = 1000;
/// Maximum stored size of an ACL, after `auth` has been expanded to the client's identities.
pub const ACL_BYTES_MAX: usize = 1 << 20;
/// Maximum number of operations in a multi.
pub const MULTI_OPS_MAX: usize = 100_000;
/// Maximum number of nodes deleted by a recursive removal, or by all the recursive removals of one
/// multi.
pub const REMOVE_NODES_MAX: usize = 100_000;
/// Maximum number of ephemeral nodes per session. Closing the session deletes them all in one
/// transaction.
pub const EPHEMERALS_PER_SESSION_MAX: usize = 100_000;
/// Replaces the three limits above on a server that stands in for ClickHouse Keeper.
pub const BULK_NODES_MAX: usize = 1_000_000;
/// Maximum number of watches that one multiRead sets. A shard sets them all in one loop iteration.
pub const MULTI_READ_WATCHES_MAX: usize = 30_000;
/// Number of changed nodes from which a batch is applied on a background thread instead of a core
/// that serves clients.
pub const LARGE_STEP_NODES: u64 = 5000;
/// Maximum number of ephemeral nodes expired per pipeline loop iteration. A single session may
/// exceed it.
pub const EXPIRED_NODES_PER_TURN: usize = 2000;
/// Maximum size of the child names, stats and data gathered into one response, unless a multiRead
/// may be larger.
pub const GATHERED_BYTES_MAX: usize = 32 << 20;
/// The results of a multiRead may have this size however little memory there is. With enough, they
/// may have this multiple of the default `jute.maxbuffer`, or [`GATHERED_BYTES_MAX`].
pub const MULTI_READ_BYTES_MAX: usize = 8 << 20;
/// Maximum encoded size of the names in a page of children. It is below every client's default
/// response limit.
pub const PAGE_BYTES_MAX: usize = 512 << 10;
/// Maximum number of shards (cores that serve clients) per server.
pub const SHARDS_MAX: usize = 256;
/// Slots in the commit ring: the maximum number of durable batches that the slowest shard has not
/// applied.
pub const COMMIT_RING_SLOTS: usize = 4096;
/// How long a thread sleeps before it retries work that no event will resume, for example because a
/// ring is full.
pub const RETRY_MS: u64 = 1;
/// Bytes of submits waiting for space in a shard's ring above which the shard stops executing
/// requests.
pub const SUBMITS_BYTES_MAX: usize = 1 << 20;
/// A longer request or response reserves memory for each of its copies, and is copied in steps.
pub const LARGE_REQUEST_BYTES: usize = 4 << 20;
/// Maximum number of watches per shard.
pub const WATCHES_PER_SHARD_MAX: usize = 10_000_000;
/// Maximum number of watches per connection.
pub const WATCHES_PER_CONNECTION_MAX: usize = 1_000_000;
/// Maximum memory used by the watches of one connection.
pub const WATCH_BYTES_PER_CONNECTION_MAX: usize = 256 << 20;
/// Maximum memory used by the watches of all connections.
pub const WATCH_BYTES_MAX: usize = 2 << 30;
/// Maximum total size of partially received requests on a server.
pub const UNPARSED_BYTES_MAX: usize = 256 << 20;
/// Total size of output and held requests on a server above which each connection is limited to a
/// small budget.
pub const QUEUED_BYTES_MAX: usize = 1 << 30;
/// Per-connection budget, in bytes or work, that applies while a limit shared by all connections is
/// exceeded.
pub const SMALL_SHARE: u64 = 64 << 10;
/// Work per shard loop iteration above which only small requests are served. The others continue in
/// the next iteration.
pub const TURN_WORK_MAX: u64 = 2_000_000;
/// Work above which a child listing or a multiRead runs on a background thread: about 18,000 names.
pub const READ_WORK_MAX: u64 = 2_000_000;
/// Cap on the estimated cost of a write. A costlier one, such as a multi that removes a subtree
/// repeatedly, hits another limit first.
pub const WRITE_WORK_MAX: u64 = 400_000_000;
/// Work in flight from one shard to the pipeline above which the shard submits only small writes.
pub const ORDERED_WORK_MAX: u64 = 10_000_000;
/// Work in flight from all shards together, excluding small writes, above which only small writes
/// are submitted.
pub const LENT_WORK_MAX: u64 = 15_000_000;
/// Maximum number of sessions per server.
pub const SESSIONS_MAX: usize = 1_000_000;
/// Maximum number of sessions created from one address: half the total, so that one address cannot
/// exhaust them.
pub const SESSIONS_PER_ADDRESS_MAX: usize = SESSIONS_MAX / 2;
/// A longer write travels from its shard to the pipeline in a buffer of its own, instead of being
/// copied into the ring.
pub const SUBMIT_COPIED_BYTES_MAX: usize = 16 << 10;
/// Size of the ring that carries requests from a shard to the pipeline.
pub const SUBMIT_RING_BYTES: usize = 4 << 20;
/// Slots in the ring that carries messages from the pipeline to a shard.
pub const DOWN_RING_SLOTS: usize = 8192;
/// Size of the snapshot chunk in one peer message.
pub const SNAPSHOT_CHUNK_BYTES: usize = 256 << 10;
/// Maximum size of a peer message: one batch and a few fields.
pub const PEER_FRAME_BYTES_MAX: usize = TXN_BYTES_MAX + BATCH_BYTES_POOLED + BLOCK_BYTES;
/// Unacknowledged bytes sent to a peer above which further batches are replicated from the log.
pub const PEER_WINDOW_BYTES: usize = 8 << 20;
/// Bytes of batches read from the log at a time for a lagging peer.
pub const LOG_READ_BYTES: usize = 1 << 20;
/// Bytes queued for a peer above which its link is closed.
pub const PEER_QUEUE_BYTES_MAX: usize = 96 << 20;
/// Bytes read from a peer link in addition to those that already have a destination buffer.
pub const PEER_READ_AHEAD_BYTES: usize = 16 << 10;
/// Size of one read from a TLS peer link.
pub const PEER_RECORDS_BYTES: usize = 64 << 10;
/// Maximum number of peer handshakes in flight.
pub const PEER_HANDSHAKES_MAX: usize = 64;
/// Maximum number of peer handshakes in flight from one address.
pub const PEER_HANDSHAKES_PER_ADDRESS_MAX: usize = 8;

const _: () =
    assert!(FRAME_BYTES_MAX < FRAME_BYTES_BASIC_MAX && FRAME_BYTES_BASIC_MAX < FRAME_BYTES_CEILING);
// A peer's queue must hold its window, one more batch, one read from the log and the requests
// forwarded to it.
const _: () = assert!(
    PEER_WINDOW_BYTES + PEER_FRAME_BYTES_MAX + LOG_READ_BYTES + PARKED_BYTES_MAX
        < PEER_QUEUE_BYTES_MAX
);
const _: () = assert!(FRAME_BYTES_CEILING + ACL_BYTES_MAX + (1 << 20) < TXN_BYTES_MAX);
const _: () =
    assert!(FRAME_BYTES_BASIC_MAX + TXN_GROWTH_BYTES_MAX + 2 * BLOCK_BYTES < SEGMENT_BYTES / 4);
const _: () = assert!(
    BATCH_BYTES_POOLED.is_multiple_of(BLOCK_BYTES) && SEGMENT_BYTES.is_multiple_of(BLOCK_BYTES)
);
const _: () = assert!(
    COMMIT_RING_SLOTS.is_power_of_two()
        && DOWN_RING_SLOTS.is_power_of_two()
        && SUBMIT_RING_BYTES.is_power_of_two()
);
