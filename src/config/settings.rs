//! Declares every setting once: its description, zoo.cfg key, TOML key, type, default and syntax.
//! All file formats, flags, `--check` and the tables in docs/reference/settings.md use this list.
//! `defaults` has the defaults that differ by format, and `validate` checks the constraints between
//! settings.

use crate::fourletter::Whitelist;
use crate::setting::{Field, Setting, declare_settings};
use crate::syntax::*;
use crate::trust_store::TrustStoreFile;
use crate::{EnsembleConfig, IoRuntime, KeeperFiles, LogFormat, Pinning, PipelinePlacement};
use falconer_auth::digest::{self, DigestAlgorithm};
use falconer_auth::sasl::SaslUsers;
use falconer_auth::tls::ClientAuth;
use falconer_client::Password;
use falconer_client::config::jaas::KerberosService;
use falconer_core::shard::rates::RateLimit;
use falconer_wire::limits::{
    self, ACL_BYTES_MAX, FRAME_BYTES_CEILING, IDENTITIES_BYTES_MAX, SET_WATCHES_BYTES_MAX,
    SHARDS_MAX,
};
use falconer_wire::members::Member;
use falconer_zab::priority::DEFAULT_PRIORITY;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const GIB: u64 = 1 << 30;
const U32_MAX: u64 = u32::MAX as u64;
/// The largest value of ZooKeeper's `int` settings.
const I32_MAX: u64 = i32::MAX as u64;
/// One year. A longer interval is assumed to be a mistake.
const INTERVAL_MS_MAX: u64 = 366 * 24 * 3600 * 1000;

declare_settings! {
    /// Identity of this server.
    server: ServerSection {
        /// ID of this server. Overrides the file `myid` in the data directory.
        id: u16 = 0, number(0, 65_534);
    }

    /// Number and placement of threads.
    threads: ThreadsSection {
        /// Number of threads that serve clients. 0: one per available CPU, minus one for the
        /// sequencer from 4 CPUs and another for the apply stage from 8, and at most 16. Beside an
        /// apply stage, automatic pinning leaves one for snapshots.
        shards: Option<usize> = None, number_or_auto(SHARDS_MAX as u64);
        /// Number of CPUs for which the server plans its threads, as it does under a CPU quota. Use
        /// it where the server has a share of a larger machine but no quota. 0: all available CPUs.
        cpus: usize = 0, number(0, 65535);
        /// CPU affinity of the threads. `auto` pins them on a machine with at least eight cores or
        /// in a cpuset, `none` leaves scheduling to the kernel, and a list names the CPUs for the
        /// shards, the sequencer and the apply stage.
        pinning: Pinning = Pinning::Auto, PINNING;
        /// Thread of the sequencer, which orders and logs writes. `shared` uses the first shard's
        /// thread, `dedicated` a separate thread. `auto` chooses `dedicated` if a core remains
        /// beside at least three shards, or if `client.frame_bytes_max` exceeds 16 MiB and a list
        /// in `threads.pinning` has a CPU for it.
        pipeline: PipelinePlacement = PipelinePlacement::Auto, PLACEMENT;
        /// I/O interface. `auto` uses io_uring and falls back to epoll where io_uring is
        /// unavailable or blocked. The environment variable `FALCONER_RUNTIME` overrides this
        /// setting.
        runtime: IoRuntime = IoRuntime::Auto, RUNTIME;
    }

    /// Trade-offs between throughput, latency and CPU use.
    tuning: TuningSection {
        /// Name or file of the profile, whose settings the configuration overrides. `--profile`
        /// takes precedence.
        profile: Option<String> = None, name_or_empty("a name or a path");
        /// Thread that applies writes to the tree. `shared` uses the sequencer's thread.
        /// `dedicated` uses a separate thread under load, so that the sequencer orders the next
        /// writes meanwhile. From 8 CPUs, `auto` chooses `dedicated` if a core remains beside the
        /// sequencer and at least five shards.
        apply: PipelinePlacement = PipelinePlacement::Auto, PLACEMENT;
        /// Time for which a thread polls for more work before it sleeps, in microseconds. Saves the
        /// wake-up time of the next request, and keeps a core busy while requests arrive. Use it
        /// only if each thread has its own core. 0: no polling.
        poll_us: u32 = 0, number(0, 10_000);
        /// Time for which the kernel polls the network card's receive queues before a thread
        /// sleeps, in microseconds. Starts only after `tuning.poll_us` has run out. Needs io_uring
        /// on Linux 6.9 or newer, and has no effect on loopback. 0: no polling.
        napi_busy_poll_us: u32 = 0, number(0, 10_000);
        /// Longest time for which the leader delays a log write to group more writes into it, in
        /// microseconds. It waits only for as many writes as were recently in flight, so a single
        /// client is not delayed. With the default, it waits at most one fsync, and only while
        /// that lowers the latency. 0: no delay.
        commit_window_us: u32 = falconer_wire::limits::COMMIT_WINDOW_US_DEFAULT, number(0, 10_000);
        /// Longest time for which a thread that has responded to several clients stays asleep to
        /// handle their next requests together, in microseconds. Delays reads too. Needs io_uring.
        /// 0: wake for every request.
        wake_window_us: u32 = 0, number(0, 10_000);
        /// Use transparent huge pages while serving. Speeds up writes to a large tree. Takes about
        /// 7 MiB more for each shard, and a write may wait while the kernel prepares a page. Has no
        /// effect with less memory than 1 GiB plus 64 MiB for each shard.
        huge_pages: bool = false, SWITCH;
        /// Multiplies the amount of log between snapshots, and with it the time of a restart, until
        /// that log has a sixteenth of the file system. `data.snapshot_txns` and
        /// `data.snapshot_log_kb` still apply.
        snapshot_spacing: u32 = 1, number(1, 16);
    }

    /// Client listeners and connection limits.
    client: ClientSection {
        /// Address on which the server listens for clients. `0.0.0.0` and `::` both mean all IPv4
        /// and IPv6 addresses. A host name is resolved once, at startup.
        #[zoo = "clientPortAddress"]
        address: IpAddr = LOCALHOST, ADDRESS;
        /// Port on which the server listens for clients. 0: any free port.
        #[zoo = "clientPort"]
        port: u16 = 2181, number(0, 65535);
        /// Length of the kernel's queue of connections that are not yet accepted. 0: 50, Java's
        /// default.
        #[zoo = "clientPortListenBacklog"]
        backlog: u32 = 1024, BACKLOG;
        /// Maximum number of client connections to this server. 0: as many as its descriptors and
        /// memory allow.
        #[zoo = "maxCnxns"]
        connections_max: u32 = 0, number(0, U32_MAX);
        /// Maximum number of client connections from one IP address. 0: no limit.
        #[zoo = "maxClientCnxns"]
        connections_per_address_max: u32 = 60, number(0, U32_MAX);
        /// Apply `client.connections_per_address_max` to loopback addresses too.
        limit_loopback: bool = false, SWITCH;
        /// Maximum size of a request in bytes, which also limits the data of a node. A larger
        /// request closes the connection. Above 8 MiB the data moves to format version 4.
        #[zoo = "jute.maxbuffer"]
        frame_bytes_max: usize = limits::FRAME_BYTES_MAX, number(1024, FRAME_BYTES_CEILING as u64);
        /// Maximum number of requests in flight on this server. Above it, the server stops reading
        /// from connections that have requests in flight. 0: only the byte limits apply.
        #[zoo = "globalOutstandingLimit"]
        requests_outstanding_max: u32 = 0, number(0, U32_MAX);
        /// Accept clients without TLS on `client.port`. Off if a zoo.cfg has `secureClientPort` but
        /// no `clientPort`.
        plaintext: bool = true, SWITCH;
        /// Accept TLS on `client.port` too. The server detects TLS from the first byte of a
        /// connection.
        #[zoo = "client.portUnification"]
        tls_on_port: bool = false, SWITCH;
        /// Client port that accepts only TLS. 0: none.
        #[zoo = "secureClientPort"]
        tls_port: u16 = 0, number(0, 65535);
        /// Listen address of `client.tls_port`. Defaults to `client.address`, and in a zoo.cfg to
        /// all addresses.
        #[zoo = "secureClientPortAddress"]
        tls_address: Option<IpAddr> = None, OPTIONAL_ADDRESS;
    }

    /// TLS for clients and the admin server.
    tls: TlsSection {
        /// Key store with the server's certificate chain and private key, in PEM, PKCS#12 or JKS
        /// format.
        #[zoo = "ssl.keyStore.location"]
        certificate: Option<PathBuf> = None, OPTIONAL_PATH;
        /// File with the private key, if `tls.certificate` does not contain it.
        key: Option<PathBuf> = None, OPTIONAL_PATH;
        /// Password of the key store and the private key. Never printed or logged.
        #[zoo = "ssl.keyStore.password"]
        password: Password = Password::default(), PASSWORD;
        /// File that contains the key store password. Overrides `tls.password`.
        #[zoo = "ssl.keyStore.passwordPath"]
        password_file: Option<PathBuf> = None, OPTIONAL_PATH;
        /// Trust store for client certificates, in PEM, PKCS#12 or JKS format. It holds CA
        /// certificates or pinned client certificates.
        #[zoo = "ssl.trustStore.location"]
        trust: Option<PathBuf> = None, OPTIONAL_PATH;
        /// Password of the trust store. Never printed or logged.
        #[zoo = "ssl.trustStore.password"]
        trust_password: Password = Password::default(), PASSWORD;
        /// File that contains the trust store password. Overrides `tls.trust_password`.
        #[zoo = "ssl.trustStore.passwordPath"]
        trust_password_file: Option<PathBuf> = None, OPTIONAL_PATH;
        /// PEM file with certificate revocation lists (CRLs) for client certificates.
        #[zoo = "ssl.crlFile"]
        revocations: Option<PathBuf> = None, OPTIONAL_PATH;
        /// Client certificate policy. `need` requires a certificate, `want` verifies one if the
        /// client presents it, and `none` does not request one.
        #[zoo = "ssl.clientAuth"]
        clients: ClientAuth = ClientAuth::Need, CLIENT_AUTH;
        /// Enabled TLS versions. Empty: TLS 1.2 and 1.3. If this key is absent from a zoo.cfg,
        /// `ssl.protocol` selects a single version.
        #[zoo = "ssl.enabledProtocols"]
        versions: Vec<String> = Vec::new(),
            list("\"TLSv1.2\", \"TLSv1.3\", or both, comma-separated");
        /// Enabled cipher suites by their Java names, in order of preference. Empty: all nine
        /// supported suites, which use AES-GCM or ChaCha20.
        #[zoo = "ssl.ciphersuites"]
        ciphers: Vec<String> = Vec::new(), list("comma-separated names");
    } derived {
        /// The store that verifies other servers, if `tls.trust` is only for clients.
        trust_for_servers: Option<TrustStoreFile> = None;
    }

    /// Session timing.
    session: SessionSection {
        /// Length of a tick in milliseconds. The default session timeout bounds and the
        /// `replication.*_ticks` settings are multiples of it.
        #[zoo = "tickTime"]
        tick_time_ms: u32 = 2000, number(1, I32_MAX);
        /// Shortest session timeout that a client can negotiate. 0: 2 ticks.
        #[zoo = "minSessionTimeout"]
        timeout_ms_min: u32 = 0, number(0, I32_MAX);
        /// Longest session timeout that a client can negotiate. 0: 20 ticks.
        #[zoo = "maxSessionTimeout"]
        timeout_ms_max: u32 = 0, number(0, I32_MAX);
        /// Give new sessions the passwords that ZooKeeper would, so that they survive a move to
        /// ZooKeeper with `falconer export`. Such a password can be computed from the session ID.
        #[zoo = "zookeeperPasswords"]
        zookeeper_passwords: bool = false, SWITCH;
    }

    /// Limits on the resources that clients can consume.
    limits: LimitsSection {
        /// Maximum number of sessions. Above it, the server closes new handshakes without a
        /// response. 0: no limit.
        sessions_max: u64 = limits::SESSIONS_MAX as u64, number(0, U32_MAX);
        /// Maximum number of sessions that one IP address creates through this server. By default
        /// half of `limits.sessions_max`, divided by the number of servers. 0: no limit.
        sessions_per_address_max: u64 = limits::SESSIONS_PER_ADDRESS_MAX as u64, number(0, U32_MAX);
        /// Time within which a new connection must establish a session, or it is closed.
        #[zoo = "nio.sessionlessCnxnTimeout"]
        handshake_timeout_ms: u64 = limits::HANDSHAKE_TIMEOUT_MS, number(100, 600_000);
        /// Maximum size of a `setWatches` request. Applies only if it is larger than
        /// `client.frame_bytes_max`.
        set_watches_bytes_max: u64 = limits::SET_WATCHES_BYTES_MAX as u64,
            number(1024, SET_WATCHES_BYTES_MAX as u64);
        /// Total size of partially received requests. Above it, the connection with the largest is
        /// closed. By default only the free memory limits this.
        unparsed_bytes_max: u64 = 64 * GIB, number(65536, 64 * GIB);
        /// Total size of unread responses and queued requests. Above it, each connection is limited
        /// to 64 KiB, and after one second the connection that holds the most is closed.
        /// By default only the free memory limits this.
        queued_bytes_max: u64 = 1024 * GIB, number(65536, 1024 * GIB);
        /// Maximum number of requests on one connection that wait for a commit. Above it, the
        /// server stops reading from the connection.
        requests_per_connection_max: u64 = limits::PENDING_REQUESTS_MAX as u64, number(1, 100_000);
        /// Total size of the requests on one connection that are queued behind an uncommitted
        /// write. Above it, the server stops reading from the connection.
        held_bytes_max: u64 = limits::HELD_BYTES_MAX as u64, number(1024, GIB);
        /// Total size of unread responses on one connection. Above it, the connection's requests
        /// wait.
        output_bytes_max: u64 = limits::OUTPUT_BYTES_MAX as u64, number(1024, GIB);
        /// Maximum number of operations in a multiRead. A longer one fails with BadArguments. 0: no
        /// limit of its own.
        #[zoo = "multiRead.maxOps"]
        multi_read_ops_max: u64 = 0, number(0, U32_MAX);
        /// Total size of the data and child names in the results of a multiRead. Above it, the whole
        /// request fails with BadArguments. 0: no limit of its own.
        #[zoo = "multiRead.maxResponseBytes"]
        multi_read_data_bytes_max: u64 = 0, number(0, i64::MAX as u64);
        /// Total size of unread watch events on one connection. Above it, the connection is closed.
        event_bytes_max: u64 = GIB, number(1024, GIB);
        /// Total size of the identities that one connection adds with `addauth`. Above it,
        /// authentication fails and the connection is closed.
        identities_bytes_max: u64 = limits::IDENTITIES_BYTES_MAX as u64,
            number(256, IDENTITIES_BYTES_MAX as u64);
        /// Maximum number of distinct entries in an ACL. A longer ACL fails with InvalidACL.
        acl_entries_max: u64 = limits::ACL_ENTRIES_MAX as u64, number(1, 10_000);
        /// Maximum stored size of an ACL. A larger ACL fails with InvalidACL.
        acl_bytes_max: u64 = limits::ACL_BYTES_MAX as u64, number(64, ACL_BYTES_MAX as u64);
        /// Maximum number of paths that one connection watches. Further watches fail with
        /// SystemError.
        watches_per_connection_max: u64 = 100_000_000, number(1, 100_000_000);
        /// Maximum memory for the watches of one connection. Further watches fail with SystemError.
        watch_bytes_per_connection_max: u64 = 64 * GIB, number(65536, 64 * GIB);
        /// Maximum number of watches on one shard. Above it, each connection may still use 64 KiB.
        watches_per_shard_max: u64 = 100_000_000, number(1, 100_000_000);
        /// Maximum memory for all watches. Above it, each connection may still use 64 KiB.
        /// By default only the free memory limits this.
        watch_bytes_max: u64 = 1024 * GIB, number(65536, 1024 * GIB);
        /// Maximum memory for nodes and sessions. Above it, writes that grow the tree fail with
        /// SystemError; deletes, reads and new sessions still succeed. The lowest value among the
        /// members applies. 0: three quarters of the memory that the server does not need for its
        /// own work.
        tree_bytes_max: u64 = 0, number(0, u64::MAX >> 1);
        /// Memory that the server divides among the tree, its clients and its own work. Set it if
        /// other programs share the machine or the cgroup. At least 64 MiB. 0, or more than the
        /// machine or the cgroup has: all of that.
        memory_bytes_max: u64 = 0, number(0, u64::MAX >> 1);
    } derived {
        /// Rate limits by address, identity or path. They can be reloaded while the server runs.
        rates: Vec<RateLimit> = Vec::new();
    }

    /// Data directories and snapshot policy.
    data: DataSection {
        /// Directory for snapshots, and for the transaction log unless `data.log_dir` is set.
        #[zoo = "dataDir"]
        dir: PathBuf = PathBuf::from("./falconer-data"), PATH;
        /// Directory for the transaction log, preferably on a dedicated device. Defaults to
        /// `data.dir`.
        #[zoo = "dataLogDir"]
        log_dir: PathBuf = PathBuf::new(), PATH;
        /// Create `data.dir` and `data.log_dir` if they are missing. If off, the server does not
        /// start without them.
        #[zoo = "datadir.autocreate"]
        create_dirs: bool = true, SWITCH;
        /// Allocate the disk space of each log segment in advance, and a reserve for sessions and
        /// deletes. Turn it off only for tests: writes are slower, and a full disk stops them all.
        preallocate: bool = true, SWITCH;
        /// Maximum number of transactions between snapshots. Each server draws a number between half
        /// and all of this, so the default's mean is 100,000. If the last snapshot is larger than
        /// 8 MiB, the next one waits until the log written since is as large as that snapshot.
        #[zoo = "snapCount"]
        snapshot_txns: u32 = 133_333, number(2, U32_MAX);
        /// Amount of log, in KiB, after which the next snapshot starts at the latest. If it is not
        /// set, or 0, the log of a large tree grows to about the size of its snapshot.
        #[zoo = "snapSizeLimitInKb"]
        snapshot_log_kb: Option<u64> = None, optional_number(1 << 40);
        /// Number of snapshots to keep. The server deletes older snapshots and the log that only
        /// they need.
        #[zoo = "autopurge.snapRetainCount"]
        snapshots_retained: u32 = 3, number(3, 1000);
        /// Minimum pause between two scrubs, which check the tree in memory for corruption. A large
        /// tree gets longer pauses. 0: no periodic scrubs, and no digest comparisons with other
        /// servers.
        scrub_interval_ms: u64 = 10_000, number(0, 86_400_000);
    }

    /// Replication within an ensemble. A standalone server ignores these settings.
    replication: ReplicationSection {
        /// The minimum time that a follower waits for its leader before starting an election. On
        /// slow networks the timeout grows by itself, up to `syncLimit`.
        election_timeout_ms: u64 = 300, number(100, 60_000);
        /// Interval between the leader's heartbeats. At most a third of
        /// `replication.election_timeout_ms`.
        heartbeat_ms: u64 = 50, number(5, 20_000);
        /// How long a write to the leader's log may take before the leader steps down. If the other
        /// disks are slow too, the limit grows up to `syncLimit`.
        disk_stall_ms: u64 = 1000, number(100, 600_000);
        /// How long a server without a leader keeps client connections open, unless its lease ends
        /// first. Writes wait during this time. At least twice `replication.election_timeout_ms`.
        leaderless_ms: u64 = 4000, number(200, 600_000);
        /// Ticks without progress after which a follower that is catching up starts over. The total
        /// time to catch up is not limited. Also the longest wait for votes.
        #[zoo = "initLimit"]
        init_limit_ticks: u32 = 10, number(1, 1_000_000);
        /// Ticks without an acknowledgement after which a follower that had caught up must
        /// synchronize again. Does not apply while its disk is full. Also the longest election
        /// timeout.
        #[zoo = "syncLimit"]
        sync_limit_ticks: u32 = 5, number(1, 1_000_000);
        /// Listen for peers on all addresses instead of only this server's address in the
        /// membership.
        #[zoo = "quorumListenOnAllIPs"]
        listen_on_all_addresses: bool = false, SWITCH;
        /// File with a secret of at least 32 bytes that all servers share to authenticate each
        /// other. Unless all servers are on loopback, this setting or `links.certificate` is
        /// required.
        #[zoo = "peerSecretFile"]
        peer_secret_file: Option<PathBuf> = None, NONEMPTY_PATH;
        /// Make every read see all writes that any server acknowledged before it, at the cost of a
        /// round trip to the leader. Reads on a standalone server are always linearizable.
        linearizable_reads: bool = false, SWITCH;
        /// While there is no leader, serve reads to clients that accept a read-only server
        /// (`readOnly`, `canBeReadOnly`).
        #[zoo = "readonlymode.enabled"]
        read_only_mode: bool = false, SWITCH;
        /// Keep new sessions local to their server. A local session opens and closes without a
        /// write, but cannot move to another server or own ephemeral nodes.
        #[zoo = "localSessionsEnabled"]
        local_sessions: bool = false, SWITCH;
        /// Upgrade a local session to a global one when it creates an ephemeral node. If off, the
        /// create fails.
        #[zoo = "localSessionsUpgradingEnabled"]
        upgrade_local_sessions: bool = false, SWITCH;
        /// On a follower: replicate to observers in place of the leader. On an observer: replicate
        /// from such a server. In a zoo.cfg any nonzero port turns this on; that port is not
        /// opened.
        #[zoo = "observerMasterPort"]
        feed_observers: bool = false, SWITCH;
        /// After a restart, vote only once enough peers have responded to prove that this server's
        /// disk is not an old copy.
        rollback_protection: bool = false, SWITCH;
        /// The leadership moves to the voter with the highest priority, once that voter has kept up
        /// for 10 s. 0: lead only until another voter can.
        leader_priority: u32 = DEFAULT_PRIORITY, number(0, I32_MAX);
    }

    /// TLS between servers.
    links: LinksSection {
        /// Key store with the certificate chain and private key that this server presents to its
        /// peers. A zoo.cfg also needs `sslQuorum=true` or `portUnification=true`.
        #[zoo = "ssl.quorum.keyStore.location"]
        certificate: Option<PathBuf> = None, OPTIONAL_PATH;
        /// File with the private key, if `links.certificate` does not contain it.
        key: Option<PathBuf> = None, OPTIONAL_PATH;
        /// Password of the key store and the private key. Never printed or logged.
        #[zoo = "ssl.quorum.keyStore.password"]
        password: Password = Password::default(), PASSWORD;
        /// File that contains the key store password. Overrides `links.password`.
        #[zoo = "ssl.quorum.keyStore.passwordPath"]
        password_file: Option<PathBuf> = None, OPTIONAL_PATH;
        /// Trust store for peer certificates. It holds CA certificates or pinned server
        /// certificates.
        #[zoo = "ssl.quorum.trustStore.location"]
        trust: Option<PathBuf> = None, OPTIONAL_PATH;
        /// Password of the trust store. Never printed or logged.
        #[zoo = "ssl.quorum.trustStore.password"]
        trust_password: Password = Password::default(), PASSWORD;
        /// File that contains the trust store password. Overrides `links.trust_password`.
        #[zoo = "ssl.quorum.trustStore.passwordPath"]
        trust_password_file: Option<PathBuf> = None, OPTIONAL_PATH;
        /// PEM file with certificate revocation lists (CRLs) for peer certificates.
        #[zoo = "ssl.quorum.crlFile"]
        revocations: Option<PathBuf> = None, OPTIONAL_PATH;
        /// Require a peer's certificate to match its host name or address in the membership.
        #[zoo = "ssl.quorum.hostnameVerification"]
        check_names: bool = true, SWITCH;
        /// Also accept peers that have the shared secret but no valid certificate. Use it only
        /// while rolling out certificates.
        #[zoo = "portUnification"]
        accept_uncertified: bool = false, SWITCH;
    }

    /// Ports on which ZooKeeper servers can follow this server.
    learners: LearnersSection {
        /// Port on which ZooKeeper servers can follow this server: the first port of its `server.N`
        /// line in their configuration. 0: disabled.
        #[zoo = "learnerQuorumPort"]
        quorum_port: u16 = 0, number(0, 65_535);
        /// Port on which ZooKeeper servers discover the leader: the second port of that `server.N`
        /// line.
        #[zoo = "learnerElectionPort"]
        election_port: u16 = 0, number(0, 65_535);
        /// Listen address of both learner ports. Their traffic is not encrypted.
        #[zoo = "learnerAddress"]
        address: IpAddr = LOCALHOST, ADDRESS;
        /// Other hosts that may connect to the learner ports. **These hosts have full access to the
        /// data**: the server trusts the client identities that they forward.
        #[zoo = "learnersAllowed"]
        allowed: Vec<IpAddr> = Vec::new(), ADDRESSES;
    }

    /// Optional features.
    features: FeaturesSection {
        /// Allow TTL nodes.
        #[zoo = "extendedTypesEnabled"]
        extended_types: bool = true, SWITCH;
        /// Reject writes that exceed a hard quota, and log those that exceed a soft one. Off by
        /// default with a Keeper configuration too. Set it on every server.
        #[zoo = "enforceQuota"]
        enforce_quota: bool = true, SWITCH;
        /// Turn off all ACL checks, so that every client can read and change every node. The server
        /// logs a warning at startup. In a zoo.cfg only `skipACL=yes` does this, as in ZooKeeper.
        #[zoo = "skipACL"]
        skip_acl: bool = false, SWITCH;
        /// Allow membership changes with `reconfig`, which needs the super user or write permission
        /// on `/zookeeper/config`.
        #[zoo = "reconfigEnabled"]
        reconfig: bool = false, SWITCH;
        /// Run in standalone mode if the configuration lists only one server. If off, that server
        /// forms an ensemble of one, which other servers can join.
        #[zoo = "standaloneEnabled"]
        standalone: bool = true, SWITCH;
    }

    /// Deletion of empty containers and expired TTL nodes.
    container: ContainerSection {
        /// Interval between checks for empty containers and expired TTL nodes.
        #[zoo = "znode.container.checkIntervalMs"]
        check_interval_ms: u64 = 60_000, number(1, INTERVAL_MS_MAX);
        /// Maximum number of empty containers and expired TTL nodes deleted per minute.
        #[zoo = "znode.container.maxPerMinute"]
        deletions_per_minute_max: u32 = 10_000, number(1, U32_MAX);
        /// Age at which a container that never had a child is deleted. 0: never.
        #[zoo = "znode.container.maxNeverUsedIntervalMs"]
        never_used_ms: u64 = 300_000, number(0, i64::MAX as u64);
    }

    /// Watches.
    watch: WatchSection {
        /// Send a reconnecting client the events that its persistent watches have missed. Events
        /// can then be repeated. Set it on every server.
        replay: bool = false, SWITCH;
    }

    /// The history behind the change feed and watch replay.
    feed: FeedSection {
        /// Serve the change feed. If off, its requests fail with Unimplemented and `/api/feed` with
        /// 404. Watch replay is not affected.
        enabled: bool = true, SWITCH;
        /// Memory for recent changes, in MiB. Older changes are read from the change files.
        buffer_mb: u64 = 16, number(1, 1 << 16);
        /// Record changes even before the ensemble has had a consumer.
        always_buffer: bool = false, SWITCH;
        /// Record changes and retain them for this many seconds, within `feed.retention_mb`. 0:
        /// retain up to 256 MiB.
        retention_s: u64 = 0, number(0, 366 * 86_400);
        /// Size to which the change files may grow for `feed.retention_s` or for a rebuild, in MiB.
        retention_mb: u64 = 1024, number(256, 640_000);
        /// Let every client read all retained changes from a bare zxid, including **overwritten and
        /// deleted values**. If off, only operators get changes older than
        /// `session.timeout_ms_max` that way.
        open_history: bool = false, SWITCH;
    }

    /// Client authentication.
    auth: AuthSection {
        /// Require clients to authenticate with one of these schemes. Other clients get an error
        /// and are disconnected. In a zoo.cfg, use `enforce.auth.*` or
        /// `sessionRequireClientSASLAuth`. Empty: authentication is optional.
        required: Vec<String> = Vec::new(), REQUIRED_SCHEMES;
        /// Schemes to accept in ACLs even though this server is not configured to authenticate
        /// clients with them. In a zoo.cfg, use `authProvider.*`.
        schemes: Vec<String> = Vec::new(), ACL_SCHEMES;
        /// Subject of the client certificate that identifies a super user, written as in an `x509`
        /// ACL entry. A super user passes every ACL check.
        #[zoo = "X509AuthenticationProvider.superUser"]
        super_certificate: Option<String> = None, SUBJECT;
        /// Names of this ensemble. A client that sends another name with the `ensemble` scheme is
        /// disconnected, so that it tries another server.
        #[zoo = "ensembleAuthName"]
        ensembles: Vec<String> = Vec::new(), list("comma-separated names");
    }

    /// SASL logins.
    sasl: SaslSection {
        /// JAAS file with the SASL (DIGEST-MD5) users, or with the server's Kerberos principal and
        /// keytab. ZooKeeper takes the same file as a JVM system property.
        #[zoo = "java.security.auth.login.config"]
        jaas_file: Option<PathBuf> = None, JAAS_PATH;
        /// Section of the JAAS file that the server reads.
        #[zoo = "sasl.serverconfig"]
        jaas_section: String = "Server".into(), NAME;
        /// Kerberos keytab of this server. Overrides the keytab in `sasl.jaas_file`.
        keytab: Option<PathBuf> = None, OPTIONAL_PATH;
        /// Service principal to use from `sasl.keytab`. Clients request `zookeeper/HOST`. By
        /// default, any principal in the keytab is accepted.
        principal: Option<String> = None,
            optional_name("a name like zookeeper/zk1.example.com@EXAMPLE.COM");
        /// Rules that map Kerberos principals to the names used in ACLs. The first matching rule
        /// applies.
        #[zoo = "security.auth_to_local"]
        principal_rules: String = "DEFAULT".into(), PRINCIPAL_RULES;
        /// Omit the `/host` part of a Kerberos principal from the name used in ACLs.
        #[zoo = "kerberos.removeHostFromPrincipal"]
        remove_host: bool = false, SWITCH;
        /// Omit the `@REALM` part of a Kerberos principal from the name used in ACLs.
        #[zoo = "kerberos.removeRealmFromPrincipal"]
        remove_realm: bool = false, SWITCH;
        /// Password of the SASL user `super`, which matches every `sasl` ACL entry. Never printed
        /// or logged.
        #[zoo = "SASLAuthenticationProvider.superPassword"]
        super_password: Password = Password::default(), PASSWORD;
        /// SASL users that are super users and pass every ACL check. In a zoo.cfg, use `superUser`
        /// or `superUser.N`.
        super_users: Vec<String> = Vec::new(), list("comma-separated names");
        /// Name that matches every SASL user in a `sasl` ACL entry.
        #[zoo = "letAnySaslUserDoX"]
        every_user: Option<String> = None, name_or_empty("a name");
        /// Keep clients that fail SASL authentication connected, without a SASL identity. Has no
        /// effect if `auth.required` includes `sasl`.
        #[zoo = "allowSaslFailedClients"]
        keep_failed: bool = false, SWITCH;
    } derived {
        /// Users from the JAAS file, plus `super` if it has a password.
        users: SaslUsers = SaslUsers::default();
        /// Kerberos service credentials from the settings, or else from the JAAS file.
        kerberos: Option<KerberosService> = None;
    }

    /// The `digest` authentication scheme.
    digest_auth: DigestAuthSection {
        /// Allow clients to authenticate with the `digest` scheme.
        #[zoo = "DigestAuthenticationProvider.enabled"]
        enabled: bool = true, SWITCH;
        /// Hash algorithm of `digest` identities. It must be the same on all servers and match the
        /// digests in existing ACLs.
        #[zoo = "DigestAuthenticationProvider.digestAlg"]
        algorithm: DigestAlgorithm = digest::DEFAULT, DIGEST_ALGORITHM;
        /// Digest of the super user, who passes every ACL check and has operator rights. Generate
        /// it with `falconer digest USER`. To change the password, list the old and the new digest,
        /// separated by a comma. Never printed or logged.
        #[zoo = "DigestAuthenticationProvider.superDigest"]
        super_digest: Option<String> = None, DIGEST;
    }

    /// Four-letter commands and the admin HTTP server.
    admin: AdminSection {
        /// Four-letter commands that the server accepts on the client port. `srvr`, `stts` and
        /// `stps` are always accepted.
        #[zoo = "4lw.commands.whitelist"]
        four_letter_words: Whitelist = Whitelist::default(), COMMANDS;
        /// Run the admin HTTP server, which provides the console, ZooKeeper's AdminServer commands,
        /// metrics, health probes and backups.
        #[zoo = "admin.enableServer"]
        enabled: bool = true, SWITCH;
        /// Listen address of the admin server. Settings, sessions and paths are visible there
        /// without authentication.
        #[zoo = "admin.serverAddress"]
        address: IpAddr = LOCALHOST, ADDRESS;
        /// Port of the admin server. 0: any free port, which the server logs. If the port is in
        /// use, the server logs a warning and runs without the admin server.
        #[zoo = "admin.serverPort"]
        port: u16 = 8080, number(0, 65_535);
        /// Let callers on other hosts read **all world-readable nodes** and their changes through
        /// the admin server without verified credentials. Has no effect while authentication is
        /// enforced.
        anonymous_reads: bool = false, SWITCH;
        /// URL path under which ZooKeeper's AdminServer commands are served.
        #[zoo = "admin.commandURL"]
        command_path: String = "/commands".into(), COMMAND_PATH;
        /// Accept HTTPS as well as HTTP on the admin port, using `tls.certificate`.
        #[zoo = "admin.portUnification"]
        https: bool = false, SWITCH;
        /// Accept only HTTPS on the admin port.
        #[zoo = "admin.forceHttps"]
        https_only: bool = false, SWITCH;
        /// Require a client certificate on the admin port, verified against `tls.trust`. Needs
        /// `admin.https_only`.
        #[zoo = "admin.needClientAuth"]
        need_certificate: bool = false, SWITCH;
        /// Time after which an idle HTTP connection is closed.
        #[zoo = "admin.idleTimeout"]
        idle_timeout_ms: u64 = 30_000, number(100, 86_400_000);
        /// Allow operators to take snapshots and download backups through the admin server.
        #[zoo = "admin.snapshot.enabled"]
        snapshot_enabled: bool = true, SWITCH;
        /// Allow operators to restore a backup through the admin server.
        #[zoo = "admin.restore.enabled"]
        restore_enabled: bool = true, SWITCH;
    }

    /// A separate HTTP server for metrics and probes.
    metrics: MetricsSection {
        /// Listen address of a separate HTTP server that serves only `/metrics`, `/ready`,
        /// `/readyz` and `/livez`.
        #[zoo = "metricsProvider.httpHost"]
        address: IpAddr = LOCALHOST, ADDRESS;
        /// Port of that server. 0: disabled; the admin port serves the same paths. Defaults to 7000
        /// if a zoo.cfg selects ZooKeeper's Prometheus provider.
        #[zoo = "metricsProvider.httpPort"]
        port: u16 = 0, number(0, 65_535);
        /// Nodes whose traffic the metrics show by name to every caller, even if clients must
        /// authenticate. A request counts for the longest of these paths that it is below.
        paths: Vec<String> = Vec::new(), NODE_PATHS;
    }

    /// Standing in for ClickHouse Keeper.
    keeper: KeeperSection {
        /// Stand in for ClickHouse Keeper: allow its larger transactions and its node names, and
        /// use its forms of `mntr`, `dirs` and the metrics. On with a Keeper configuration. Set it
        /// on every server.
        enabled: bool = false, SWITCH;
        /// This server's zone, which ClickHouse reads from `/keeper/availability_zone` to prefer
        /// nearby servers.
        availability_zone: Option<String> = None, optional_name("a name");
        /// A second port like `metrics.port`, for probes that expect Keeper's `http_control` port.
        /// 0: disabled.
        control_port: u16 = 0, number(0, 65_535);
        /// Path at which those two ports also serve `/ready`.
        ready_path: String = "/ready".into(), URL_PATH;
        /// Path at which those two ports also serve `/metrics`.
        metrics_path: String = "/metrics".into(), URL_PATH;
    } derived {
        /// The servers of `raft_configuration`, which a standalone server has nowhere else.
        servers: Vec<Member> = Vec::new();
        /// The priorities that `raft_configuration` gives them.
        priorities: BTreeMap<u16, u32> = BTreeMap::new();
        /// Set if the configuration is in Keeper's format.
        files: Option<KeeperFiles> = None;
    }

    /// Logging to standard error.
    log: LogSection {
        /// Minimum level of logged events. The environment variable `FALCONER_LOG` overrides this
        /// setting.
        level: String = "info".into(), LOG_LEVEL;
        /// Log format: plain text, or one JSON object per line.
        format: LogFormat = LogFormat::Text, LOG_FORMAT;
        /// Log the requests that take at least this long. 0: none.
        slow_request_ms: u64 = 50, number(0, 3_600_000);
    }

    /// The audit log.
    audit: AuditSection {
        /// Write an audit log in ZooKeeper's format. It records successful and rejected changes
        /// with the client's identity and address.
        #[zoo = "audit.enable"]
        enabled: bool = false, SWITCH;
        /// File for the audit log. Empty: standard output.
        #[zoo = "audit.file"]
        file: Option<PathBuf> = None, OPTIONAL_PATH;
    }
}
