//! The settings table: each setting's TOML key, zoo.cfg key, valid values and field in [`Config`].
//! All file formats, flags, `--check` and the table in docs/reference/settings.md use this one
//! list. Constraints between settings are checked in `validate`.

use crate::fourletter::Whitelist;
use crate::setting::{
    Setting, SettingAccessor, SettingField, extra_setting, number_setting, switch_setting,
    text_setting,
};
use crate::values::{
    parse_list, parse_path, parse_pinning, parse_placement, resolve, show_pinning,
    strip_file_scheme,
};
use crate::{Config, ExtraConfig, IoRuntime, LogFormat, Password};
use falconer_auth::digest::DigestAlgorithm;
use falconer_auth::tls::ClientAuth;
use falconer_auth::tls::name::is_name;
use falconer_wire::limits::{
    ACL_BYTES_MAX, FRAME_BYTES_CEILING, IDENTITIES_BYTES_MAX, SET_WATCHES_BYTES_MAX, SHARDS_MAX,
};

/// Defines a setting of the `limits` section whose field is named like its key.
macro_rules! limit {
    ($field:ident $zoo:literal $about:literal $min:literal to $max:expr) => {
        number_setting(
            concat!("limits.", stringify!($field)),
            $zoo,
            $about,
            ($min, $max as u64),
            |c, n| c.limits.$field = n,
            |c| c.limits.$field,
        )
    };
}

/// Defines a duration of the `tuning` section whose field is named like its key.
macro_rules! tuning_us {
    ($field:ident $about:literal) => {
        number_setting(
            concat!("tuning.", stringify!($field)),
            "",
            $about,
            (0, 10_000),
            |c, n| c.tuning.$field = n as u32,
            |c| u64::from(c.tuning.$field),
        )
    };
}

/// Defines a file setting of a TLS section whose field is named like its key.
macro_rules! tls_file {
    ($section:literal $($tls:ident).+, $field:ident $zoo:literal $about:literal) => {
        text_setting(
            concat!($section, ".", stringify!($field)),
            $zoo,
            $about,
            "a path",
            |c, text| {
                c.$($tls).+.$field = parse_path(text);
                c.$($tls).+.$field.is_some() || text.is_empty()
            },
            |c| c.$($tls).+.$field.as_ref().map(|path| path.display().to_string()),
        )
    };
}

/// Defines a setting that is stored in a field of type [`Password`].
macro_rules! password {
    ($key:literal $($field:ident).+, $zoo:literal $about:literal) => {
        Setting {
            key: $key,
            zoo: $zoo,
            about: $about,
            field: SettingField::Config(SettingAccessor::Secret {
                allowed: "a password",
                set: |c, text| (c.$($field).+ = Password(text.into()), true).1,
                is_set: |c| !c.$($field).+.0.is_empty(),
            }),
        }
    };
}

/// Defines a URL path of the `keeper` section whose field is named like its key.
macro_rules! keeper_path {
    ($field:ident $about:literal) => {
        extra_setting(
            concat!("keeper.", stringify!($field)),
            $about,
            SettingAccessor::Text {
                allowed: "a URL path of letters, digits and `/_.-`",
                set: |c, text| {
                    c.keeper.$field = text.into();
                    text.starts_with('/')
                        && text
                            .chars()
                            .all(|c| c.is_ascii_alphanumeric() || "/_.-".contains(c))
                },
                get: |c| Some(c.keeper.$field.clone()),
            },
        )
    };
}

/// Unit for the upper bounds of byte limits.
const GIB: u64 = 1 << 30;

const U32: (u64, u64) = (0, u32::MAX as u64);
const TIMEOUT_MS: (u64, u64) = (0, i32::MAX as u64);
/// One year. A longer interval is assumed to be a mistake.
const INTERVAL_MS_MAX: u64 = 366 * 24 * 3600 * 1000;

const RUNTIMES: [(&str, IoRuntime); 3] = [
    ("auto", IoRuntime::Auto),
    ("uring", IoRuntime::Uring),
    ("epoll", IoRuntime::Epoll),
];
const CLIENTS: [(&str, ClientAuth); 3] = [
    ("need", ClientAuth::Need),
    ("want", ClientAuth::Want),
    ("none", ClientAuth::None),
];

/// All settings, by section.
pub static SETTINGS: &[Setting] = &[
    number_setting(
        "server.id",
        "",
        "ID of this server. Overrides the file `myid` in the data directory.",
        (0, 65_534),
        |c, n| c.server.id = n as u16,
        |c| u64::from(c.server.id),
    ),
    number_setting(
        "threads.shards",
        "",
        "Number of threads that serve clients. 0: one per available core, limited by the container's CPU quota and to at most 16.",
        (0, SHARDS_MAX as u64),
        |c, n| c.threads.shards = if n == 0 { None } else { Some(n as usize) },
        |c| c.threads.shards.unwrap_or(0) as u64,
    ),
    extra_setting(
        "threads.cpus",
        "Number of CPUs for which the server plans its threads, as it does under a CPU quota. Use it where the server has a share of a larger machine but no quota. 0: all available CPUs.",
        SettingAccessor::Number {
            min: 0,
            max: 65535,
            set: |c, n| c.cpus = n as usize,
            get: |c| c.cpus as _,
        },
    ),
    text_setting(
        "threads.pinning",
        "",
        "CPU affinity of the threads. `auto` pins them on a machine with at least eight cores or in a cpuset, `none` leaves scheduling to the kernel, and a list names the CPUs for the shards, the pipeline and the apply stage.",
        "\"auto\", \"none\", or cores like \"0,2,4-7\"",
        |c, text| {
            parse_pinning(text)
                .map(|pinning| c.threads.pinning = pinning)
                .is_some()
        },
        |c| Some(show_pinning(&c.threads.pinning)),
    ),
    text_setting(
        "threads.pipeline",
        "",
        "Thread that orders and logs writes. `shared` uses the first shard's thread, `dedicated` a separate thread. `auto` chooses `dedicated` if a core remains beside at least three shards, or if `client.frame_bytes_max` exceeds 16 MiB and a list in `threads.pinning` has a CPU for it.",
        "\"auto\", \"shared\" or \"dedicated\"",
        |c, text| {
            parse_placement(text)
                .map(|placement| c.threads.pipeline = placement)
                .is_some()
        },
        |c| Some(format!("{:?}", c.threads.pipeline).to_lowercase()),
    ),
    text_setting(
        "threads.runtime",
        "",
        "I/O interface. `auto` uses io_uring and falls back to epoll where io_uring is unavailable or blocked. The environment variable `FALCONER_RUNTIME` overrides this setting.",
        "\"auto\", \"uring\" or \"epoll\"",
        |c, text| {
            let known = RUNTIMES.iter().find(|(name, _)| *name == text);
            known
                .map(|(_, runtime)| c.threads.runtime = *runtime)
                .is_some()
        },
        |c| {
            RUNTIMES
                .iter()
                .find(|(_, runtime)| *runtime == c.threads.runtime)
                .map(|(name, _)| (*name).into())
        },
    ),
    text_setting(
        "tuning.apply",
        "",
        "Thread that applies committed writes to the tree. `shared` uses the pipeline's thread. `dedicated` uses a separate thread under load, so that the pipeline orders the next writes meanwhile. `auto` chooses `dedicated` if a core remains beside the pipeline and at least six shards.",
        "\"auto\", \"shared\" or \"dedicated\"",
        |c, text| {
            parse_placement(text)
                .map(|placement| c.tuning.apply = placement)
                .is_some()
        },
        |c| Some(format!("{:?}", c.tuning.apply).to_lowercase()),
    ),
    extra_setting(
        "tuning.apply_threads",
        "Has no effect. One thread applies all writes.",
        SettingAccessor::Number {
            min: 1,
            max: 8,
            set: |c, n| c.apply_threads = n as usize,
            get: |c| c.apply_threads as _,
        },
    ),
    tuning_us!(poll_us "Time for which a thread polls for more work before it sleeps, in microseconds. Saves the wake-up time of the next request, and keeps a core busy while requests arrive. Use it only if each thread has its own core. 0: no polling."),
    tuning_us!(napi_busy_poll_us "Time for which the kernel polls the network card's receive queues before a thread sleeps, in microseconds. Starts only after `tuning.poll_us` has run out. Needs io_uring on Linux 6.9 or newer, and has no effect on loopback. 0: no polling."),
    tuning_us!(commit_window_us "Longest time for which the leader delays a log write to group more writes into it, in microseconds. It waits only for as many writes as were recently in flight, so a single client is not delayed. 0: no delay."),
    tuning_us!(wake_window_us "Longest time for which a thread that has responded to several clients stays asleep to handle their next requests together, in microseconds. Delays reads too. Needs io_uring. 0: wake for every request."),
    text_setting(
        "client.address",
        "clientPortAddress",
        "Address on which the server listens for clients. `0.0.0.0` and `::` both mean all IPv4 and IPv6 addresses. A host name is resolved once, at startup.",
        "an IP address or a resolvable host name",
        |c, text| {
            resolve(text)
                .map(|address| c.client.address = address)
                .is_some()
        },
        |c| Some(c.client.address.to_string()),
    ),
    number_setting(
        "client.port",
        "clientPort",
        "Port on which the server listens for clients. 0: any free port.",
        (0, 65535),
        |c, n| c.client.port = n as u16,
        |c| u64::from(c.client.port),
    ),
    number_setting(
        "client.backlog",
        "clientPortListenBacklog",
        "Length of the kernel's queue of connections that are not yet accepted. 0: 50, Java's default.",
        (0, 65535),
        |c, n| c.client.backlog = if n == 0 { 50 } else { n as u32 },
        |c| u64::from(c.client.backlog),
    ),
    number_setting(
        "client.connections_max",
        "maxCnxns",
        "Maximum number of client connections to this server. 0: as many as its descriptors and memory allow.",
        U32,
        |c, n| c.client.connections_max = n as u32,
        |c| u64::from(c.client.connections_max),
    ),
    number_setting(
        "client.connections_per_address_max",
        "maxClientCnxns",
        "Maximum number of client connections from one IP address. 0: no limit.",
        U32,
        |c, n| c.client.connections_per_address_max = n as u32,
        |c| u64::from(c.client.connections_per_address_max),
    ),
    switch_setting(
        "client.limit_loopback",
        "",
        "Apply `client.connections_per_address_max` to loopback addresses too.",
        |c| &mut c.client.limit_loopback,
        |c| c.client.limit_loopback,
    ),
    number_setting(
        "client.frame_bytes_max",
        "jute.maxbuffer",
        "Maximum size of a request in bytes, which also limits the data of a node. A larger request closes the connection. Above 8 MiB the data moves to format version 4, which release 0.1.0 cannot read.",
        (1024, FRAME_BYTES_CEILING as u64),
        |c, n| c.client.frame_bytes_max = n as usize,
        |c| c.client.frame_bytes_max as u64,
    ),
    number_setting(
        "client.requests_outstanding_max",
        "globalOutstandingLimit",
        "Maximum number of requests in flight on this server. Above it, the server stops reading from connections that have requests in flight. 0: only the byte limits apply.",
        U32,
        |c, n| c.client.requests_outstanding_max = n as u32,
        |c| u64::from(c.client.requests_outstanding_max),
    ),
    switch_setting(
        "client.plaintext",
        "",
        "Accept clients without TLS on `client.port`. Off if a zoo.cfg has `secureClientPort` but no `clientPort`.",
        |c| &mut c.client.plaintext,
        |c| c.client.plaintext,
    ),
    switch_setting(
        "client.tls_on_port",
        "client.portUnification",
        "Accept TLS on `client.port` too. The server detects TLS from the first byte of a connection.",
        |c| &mut c.client.tls_on_port,
        |c| c.client.tls_on_port,
    ),
    number_setting(
        "client.tls_port",
        "secureClientPort",
        "Client port that accepts only TLS. 0: none.",
        (0, 65535),
        |c, n| c.client.tls_port = n as u16,
        |c| u64::from(c.client.tls_port),
    ),
    text_setting(
        "client.tls_address",
        "secureClientPortAddress",
        "Listen address of `client.tls_port`. Defaults to `client.address`, and in a zoo.cfg to all addresses.",
        "an IP address or a resolvable host name",
        |c, text| {
            resolve(text)
                .map(|address| c.client.tls_address = Some(address))
                .is_some()
        },
        |c| c.client.tls_address.map(|address| address.to_string()),
    ),
    tls_file! { "tls" tls, certificate "ssl.keyStore.location" "Key store with the server's certificate chain and private key, in PEM, PKCS#12 or JKS format." },
    tls_file! { "tls" tls, key "" "File with the private key, if `tls.certificate` does not contain it." },
    password! { "tls.password" tls.password, "ssl.keyStore.password" "Password of the key store and the private key. Never printed or logged." },
    tls_file! { "tls" tls, password_file "ssl.keyStore.passwordPath" "File that contains the key store password. Overrides `tls.password`." },
    tls_file! { "tls" tls, trust "ssl.trustStore.location" "Trust store for client certificates, in PEM, PKCS#12 or JKS format. It holds CA certificates or pinned client certificates." },
    password! { "tls.trust_password" tls.trust_password, "ssl.trustStore.password" "Password of the trust store. Never printed or logged." },
    tls_file! { "tls" tls, trust_password_file "ssl.trustStore.passwordPath" "File that contains the trust store password. Overrides `tls.trust_password`." },
    tls_file! { "tls" tls, revocations "ssl.crlFile" "PEM file with certificate revocation lists (CRLs) for client certificates." },
    text_setting(
        "tls.clients",
        "ssl.clientAuth",
        "Client certificate policy. `need` requires a certificate, `want` verifies one if the client presents it, and `none` does not request one.",
        "\"need\", \"want\" or \"none\"",
        |c, text| {
            let known = CLIENTS
                .iter()
                .find(|(name, _)| text.eq_ignore_ascii_case(name));
            known
                .map(|(_, clients)| c.tls.policy.clients = *clients)
                .is_some()
        },
        |c| {
            CLIENTS
                .iter()
                .find(|(_, clients)| *clients == c.tls.policy.clients)
                .map(|(name, _)| (*name).into())
        },
    ),
    text_setting(
        "tls.versions",
        "ssl.enabledProtocols",
        "Enabled TLS versions. Empty: TLS 1.2 and 1.3. If this key is absent from a zoo.cfg, `ssl.protocol` selects a single version.",
        "\"TLSv1.2\", \"TLSv1.3\", or both, comma-separated",
        |c, text| (c.tls.policy.versions = parse_list(text), true).1,
        |c| Some(c.tls.policy.versions.join(",")),
    ),
    text_setting(
        "tls.ciphers",
        "ssl.ciphersuites",
        "Enabled cipher suites by their Java names, in order of preference. Empty: all nine supported suites, which use AES-GCM or ChaCha20.",
        "comma-separated names",
        |c, text| (c.tls.policy.ciphers = parse_list(text), true).1,
        |c| Some(c.tls.policy.ciphers.join(",")),
    ),
    number_setting(
        "session.tick_time_ms",
        "tickTime",
        "Length of a tick in milliseconds. The default session timeout bounds and the `replication.*_ticks` settings are multiples of it.",
        (1, 600_000),
        |c, n| c.session.tick_time_ms = n as u32,
        |c| u64::from(c.session.tick_time_ms),
    ),
    number_setting(
        "session.timeout_ms_min",
        "minSessionTimeout",
        "Shortest session timeout that a client can negotiate. 0: 2 ticks.",
        TIMEOUT_MS,
        |c, n| c.session.timeout_ms_min = n as u32,
        |c| u64::from(c.session.timeout_ms_min),
    ),
    number_setting(
        "session.timeout_ms_max",
        "maxSessionTimeout",
        "Longest session timeout that a client can negotiate. 0: 20 ticks.",
        TIMEOUT_MS,
        |c, n| c.session.timeout_ms_max = n as u32,
        |c| u64::from(c.session.timeout_ms_max),
    ),
    switch_setting(
        "session.zookeeper_passwords",
        "zookeeperPasswords",
        "Give new sessions the passwords that ZooKeeper would, so that they survive a move to ZooKeeper with `falconer export`. Such a password can be computed from the session ID.",
        |c| &mut c.session.zookeeper_passwords,
        |c| c.session.zookeeper_passwords,
    ),
    limit! { sessions_max "" "Maximum number of sessions. Above it, the server closes new handshakes without a response. 0: no limit." 0 to u32::MAX },
    limit! { sessions_per_address_max "" "Maximum number of sessions that one IP address creates through this server. By default half of `limits.sessions_max`, divided by the number of servers. 0: no limit." 0 to u32::MAX },
    limit! { handshake_timeout_ms "nio.sessionlessCnxnTimeout" "Time within which a new connection must establish a session, or it is closed." 100 to 600_000 },
    limit! { set_watches_bytes_max "" "Maximum size of a `setWatches` request. Applies only if it is larger than `client.frame_bytes_max`." 1024 to SET_WATCHES_BYTES_MAX },
    limit! { unparsed_bytes_max "" "Total size of partially received requests. Above it, the connection with the largest is closed." 65536 to 64 * GIB },
    limit! { queued_bytes_max "" "Total size of unread responses and queued requests. Above it, each connection is limited to 64 KiB, and after one second the connection that holds the most is closed." 65536 to 1024 * GIB },
    limit! { requests_per_connection_max "" "Maximum number of requests on one connection that wait for a commit. Above it, the server stops reading from the connection." 1 to 100_000 },
    limit! { held_bytes_max "" "Total size of the requests on one connection that are queued behind an uncommitted write. Above it, the server stops reading from the connection." 1024 to GIB },
    limit! { output_bytes_max "" "Total size of unread responses on one connection. Above it, the connection's requests wait." 1024 to GIB },
    limit! { event_bytes_max "" "Total size of unread watch events on one connection. Above it, the connection is closed." 1024 to GIB },
    limit! { identities_bytes_max "" "Total size of the identities that one connection adds with `addauth`. Above it, authentication fails and the connection is closed." 256 to IDENTITIES_BYTES_MAX },
    limit! { acl_entries_max "" "Maximum number of distinct entries in an ACL. A longer ACL fails with InvalidACL." 1 to 10_000 },
    limit! { acl_bytes_max "" "Maximum stored size of an ACL. A larger ACL fails with InvalidACL." 64 to ACL_BYTES_MAX },
    limit! { watches_per_connection_max "" "Maximum number of paths that one connection watches. Further watches fail with SystemError." 1 to 100_000_000 },
    limit! { watch_bytes_per_connection_max "" "Maximum memory for the watches of one connection. Further watches fail with SystemError." 65536 to 64 * GIB },
    limit! { watches_per_shard_max "" "Maximum number of watches on one shard. Above it, each connection may still use 64 KiB." 1 to 100_000_000 },
    limit! { watch_bytes_max "" "Maximum memory for all watches. Above it, each connection may still use 64 KiB." 65536 to 1024 * GIB },
    limit! { tree_bytes_max "" "Maximum memory for nodes and sessions. Above it, writes that grow the tree fail with SystemError; deletes, reads and new sessions still succeed. The lowest value among the members applies. 0: three quarters of the memory that the server does not need for its own work." 0 to u64::MAX >> 1 },
    text_setting(
        "data.dir",
        "dataDir",
        "Directory for snapshots, and for the transaction log unless `data.log_dir` is set. Created if missing.",
        "a path",
        |c, text| parse_path(text).map(|path| c.data.dir = path).is_some(),
        |c| Some(c.data.dir.display().to_string()),
    ),
    text_setting(
        "data.log_dir",
        "dataLogDir",
        "Directory for the transaction log, preferably on a dedicated device. Defaults to `data.dir`.",
        "a path",
        |c, text| parse_path(text).map(|path| c.data.log_dir = path).is_some(),
        |c| Some(c.data.log_dir.display().to_string()),
    ),
    number_setting(
        "data.snapshot_txns",
        "snapCount",
        "Number of transactions between snapshots. If the last snapshot is larger than 8 MiB, the next one waits until the log written since is as large as that snapshot.",
        (2, u32::MAX as u64),
        |c, n| c.data.snapshot_txns = n as u32,
        |c| u64::from(c.data.snapshot_txns),
    ),
    number_setting(
        "data.snapshot_log_kb",
        "snapSizeLimitInKb",
        "Amount of log, in KiB, after which the next snapshot starts at the latest. If it is not set, or 0, the log of a large tree grows to about the size of its snapshot.",
        (0, 1 << 40),
        |c, n| c.data.snapshot_log_kb = n,
        |c| c.data.snapshot_log_kb,
    ),
    number_setting(
        "data.snapshots_retained",
        "autopurge.snapRetainCount",
        "Number of snapshots to keep. The server deletes older snapshots and the log that only they need.",
        (3, 1000),
        |c, n| c.data.snapshots_retained = n as u32,
        |c| u64::from(c.data.snapshots_retained),
    ),
    number_setting(
        "data.scrub_interval_ms",
        "",
        "Minimum pause between two scrubs, which check the tree in memory for corruption. A large tree gets longer pauses. 0: no periodic scrubs, and no digest comparisons with other servers.",
        (0, 86_400_000),
        |c, n| c.data.scrub_interval_ms = n,
        |c| c.data.scrub_interval_ms,
    ),
    number_setting(
        "replication.election_timeout_ms",
        "",
        "The minimum time that a follower waits for its leader before starting an election. On slow networks the timeout grows by itself, up to `syncLimit`.",
        (100, 60_000),
        |c, n| c.replication.election_timeout_ms = n,
        |c| c.replication.election_timeout_ms,
    ),
    number_setting(
        "replication.heartbeat_ms",
        "",
        "Interval between the leader's heartbeats. At most a third of `replication.election_timeout_ms`.",
        (5, 20_000),
        |c, n| c.replication.heartbeat_ms = n,
        |c| c.replication.heartbeat_ms,
    ),
    number_setting(
        "replication.disk_stall_ms",
        "",
        "How long a write to the leader's log may take before the leader steps down. If the other disks are slow too, the limit grows up to `syncLimit`.",
        (100, 600_000),
        |c, n| c.replication.disk_stall_ms = n,
        |c| c.replication.disk_stall_ms,
    ),
    number_setting(
        "replication.leaderless_ms",
        "",
        "How long a server without a leader keeps client connections open. Writes wait during this time. At least twice `replication.election_timeout_ms`.",
        (200, 600_000),
        |c, n| c.replication.leaderless_ms = n,
        |c| c.replication.leaderless_ms,
    ),
    number_setting(
        "replication.init_limit_ticks",
        "initLimit",
        "Ticks without progress after which a follower that is catching up starts over. The total time to catch up is not limited. Also the longest wait for votes.",
        (1, 1_000_000),
        |c, n| c.replication.init_limit_ticks = n as u32,
        |c| u64::from(c.replication.init_limit_ticks),
    ),
    number_setting(
        "replication.sync_limit_ticks",
        "syncLimit",
        "Ticks without an acknowledgement after which a follower that had caught up must synchronize again. Does not apply while its disk is full. Also the longest election timeout, and the longest that a follower can delay a session's expiry.",
        (1, 1_000_000),
        |c, n| c.replication.sync_limit_ticks = n as u32,
        |c| u64::from(c.replication.sync_limit_ticks),
    ),
    switch_setting(
        "replication.listen_on_all_addresses",
        "quorumListenOnAllIPs",
        "Listen for peers on all addresses instead of only this server's address in the membership.",
        |c| &mut c.replication.listen_on_all_addresses,
        |c| c.replication.listen_on_all_addresses,
    ),
    text_setting(
        "replication.peer_secret_file",
        "peerSecretFile",
        "File with a secret of at least 32 bytes that all servers share to authenticate each other. Unless all servers are on loopback, this setting or `links.certificate` is required.",
        "a path",
        |c, text| {
            parse_path(text)
                .map(|path| c.replication.peer_secret_file = Some(path))
                .is_some()
        },
        |c| {
            c.replication
                .peer_secret_file
                .as_ref()
                .map(|path| path.display().to_string())
        },
    ),
    switch_setting(
        "replication.linearizable_reads",
        "",
        "Make every read see all writes that any server acknowledged before it, at the cost of a round trip to the leader. Reads on a standalone server are always linearizable.",
        |c| &mut c.replication.linearizable_reads,
        |c| c.replication.linearizable_reads,
    ),
    switch_setting(
        "replication.read_only_mode",
        "readonlymode.enabled",
        "While there is no leader, serve reads to clients that accept a read-only server (`readOnly`, `canBeReadOnly`).",
        |c| &mut c.replication.read_only_mode,
        |c| c.replication.read_only_mode,
    ),
    switch_setting(
        "replication.local_sessions",
        "localSessionsEnabled",
        "Keep new sessions local to their server. A local session opens and closes without a write, but cannot move to another server or own ephemeral nodes.",
        |c| &mut c.replication.local_sessions,
        |c| c.replication.local_sessions,
    ),
    switch_setting(
        "replication.upgrade_local_sessions",
        "localSessionsUpgradingEnabled",
        "Upgrade a local session to a global one when it creates an ephemeral node. If off, the create fails.",
        |c| &mut c.replication.upgrade_local_sessions,
        |c| c.replication.upgrade_local_sessions,
    ),
    switch_setting(
        "replication.feed_observers",
        "observerMasterPort",
        "On a follower: replicate to observers in place of the leader. On an observer: replicate from such a server. In a zoo.cfg any nonzero port turns this on; that port is not opened.",
        |c| &mut c.replication.feed_observers,
        |c| c.replication.feed_observers,
    ),
    switch_setting(
        "replication.rollback_protection",
        "",
        "After a restart, vote only once enough peers have responded to prove that this server's disk is not an old copy.",
        |c| &mut c.replication.rollback_protection,
        |c| c.replication.rollback_protection,
    ),
    extra_setting(
        "replication.leader_priority",
        "The leadership moves to the voter with the highest priority, once that voter has kept up for 10 s. 0: lead only until another voter can.",
        SettingAccessor::Number {
            min: 0,
            max: i32::MAX as _,
            set: |c, n| c.leader_priority = n as u32,
            get: |c| c.leader_priority.into(),
        },
    ),
    tls_file! { "links" links.tls, certificate "ssl.quorum.keyStore.location" "Key store with the certificate chain and private key that this server presents to its peers. A zoo.cfg also needs `sslQuorum=true` or `portUnification=true`." },
    tls_file! { "links" links.tls, key "" "File with the private key, if `links.certificate` does not contain it." },
    password! { "links.password" links.tls.password, "ssl.quorum.keyStore.password" "Password of the key store and the private key. Never printed or logged." },
    tls_file! { "links" links.tls, password_file "ssl.quorum.keyStore.passwordPath" "File that contains the key store password. Overrides `links.password`." },
    tls_file! { "links" links.tls, trust "ssl.quorum.trustStore.location" "Trust store for peer certificates. It holds CA certificates or pinned server certificates." },
    password! { "links.trust_password" links.tls.trust_password, "ssl.quorum.trustStore.password" "Password of the trust store. Never printed or logged." },
    tls_file! { "links" links.tls, trust_password_file "ssl.quorum.trustStore.passwordPath" "File that contains the trust store password. Overrides `links.trust_password`." },
    tls_file! { "links" links.tls, revocations "ssl.quorum.crlFile" "PEM file with certificate revocation lists (CRLs) for peer certificates." },
    switch_setting(
        "links.check_names",
        "ssl.quorum.hostnameVerification",
        "Require a peer's certificate to match its host name or address in the membership.",
        |c| &mut c.links.check_names,
        |c| c.links.check_names,
    ),
    switch_setting(
        "links.accept_uncertified",
        "portUnification",
        "Also accept peers that have the shared secret but no valid certificate. Use it only while rolling out certificates.",
        |c| &mut c.links.accept_uncertified,
        |c| c.links.accept_uncertified,
    ),
    number_setting(
        "learners.quorum_port",
        "learnerQuorumPort",
        "Port on which ZooKeeper servers can follow this server: the first port of its `server.N` line in their configuration. 0: disabled.",
        (0, 65_535),
        |c, n| c.learners.quorum_port = n as u16,
        |c| u64::from(c.learners.quorum_port),
    ),
    number_setting(
        "learners.election_port",
        "learnerElectionPort",
        "Port on which ZooKeeper servers discover the leader: the second port of that `server.N` line.",
        (0, 65_535),
        |c, n| c.learners.election_port = n as u16,
        |c| u64::from(c.learners.election_port),
    ),
    text_setting(
        "learners.address",
        "learnerAddress",
        "Listen address of both learner ports. Their traffic is not encrypted.",
        "an IP address or a resolvable host name",
        |c, text| {
            resolve(text)
                .map(|address| c.learners.address = address)
                .is_some()
        },
        |c| Some(c.learners.address.to_string()),
    ),
    text_setting(
        "learners.allowed",
        "learnersAllowed",
        "Other hosts that may connect to the learner ports. **These hosts have full access to the data**: the server trusts the client identities that they forward.",
        "comma-separated IP addresses",
        |c, text| {
            let addresses = parse_list(text)
                .iter()
                .map(|address| address.parse())
                .collect::<Result<_, _>>();
            addresses
                .map(|addresses| c.learners.allowed = addresses)
                .is_ok()
        },
        |c| {
            Some(
                c.learners
                    .allowed
                    .iter()
                    .map(ToString::to_string)
                    .collect::<Vec<_>>()
                    .join(","),
            )
        },
    ),
    switch_setting(
        "features.extended_types",
        "extendedTypesEnabled",
        "Allow TTL nodes.",
        |c| &mut c.features.extended_types,
        |c| c.features.extended_types,
    ),
    switch_setting(
        "features.enforce_quota",
        "enforceQuota",
        "Reject writes that exceed a hard quota.",
        |c| &mut c.features.enforce_quota,
        |c| c.features.enforce_quota,
    ),
    switch_setting(
        "features.skip_acl",
        "skipACL",
        "Turn off all ACL checks, so that every client can read and change every node. The server logs a warning at startup. In a zoo.cfg only `skipACL=yes` does this, as in ZooKeeper.",
        |c| &mut c.features.skip_acl,
        |c| c.features.skip_acl,
    ),
    switch_setting(
        "features.reconfig",
        "reconfigEnabled",
        "Allow membership changes with `reconfig`, which needs the super user or write permission on `/zookeeper/config`.",
        |c| &mut c.features.reconfig,
        |c| c.features.reconfig,
    ),
    switch_setting(
        "features.standalone",
        "standaloneEnabled",
        "Run in standalone mode if the configuration lists only one server. If off, that server forms an ensemble of one, which other servers can join.",
        |c| &mut c.features.standalone,
        |c| c.features.standalone,
    ),
    number_setting(
        "container.check_interval_ms",
        "znode.container.checkIntervalMs",
        "Interval between checks for empty containers and expired TTL nodes.",
        (1, INTERVAL_MS_MAX),
        |c, n| c.container.check_interval_ms = n,
        |c| c.container.check_interval_ms,
    ),
    number_setting(
        "container.deletions_per_minute_max",
        "znode.container.maxPerMinute",
        "Maximum number of empty containers and expired TTL nodes deleted per minute.",
        (1, u32::MAX as u64),
        |c, n| c.container.deletions_per_minute_max = n as u32,
        |c| u64::from(c.container.deletions_per_minute_max),
    ),
    number_setting(
        "container.never_used_ms",
        "znode.container.maxNeverUsedIntervalMs",
        "Age at which a container that never had a child is deleted. 0: never.",
        (0, INTERVAL_MS_MAX),
        |c, n| c.container.never_used_ms = n,
        |c| c.container.never_used_ms,
    ),
    switch_setting(
        "watch.replay",
        "",
        "Send a reconnecting client the events that its persistent watches have missed. Events can then be repeated. Set it on every server.",
        |c| &mut c.watch.replay,
        |c| c.watch.replay,
    ),
    extra_setting(
        "feed.enabled",
        "Serve the change feed. If off, its requests fail with Unimplemented and `/api/feed` with 404. Watch replay is not affected.",
        SettingAccessor::Switch {
            slot: |c| &mut c.is_feed_enabled,
            get: |c| c.is_feed_enabled,
        },
    ),
    number_setting(
        "feed.buffer_mb",
        "",
        "Memory for recent changes, in MiB. Older changes are read from the change files.",
        (1, 1 << 16),
        |c, n| c.feed.buffer_mb = n,
        |c| c.feed.buffer_mb,
    ),
    switch_setting(
        "feed.always_buffer",
        "",
        "Record changes even before the ensemble has had a consumer.",
        |c| &mut c.feed.always_buffer,
        |c| c.feed.always_buffer,
    ),
    number_setting(
        "feed.retention_s",
        "",
        "Record changes and retain them for this many seconds, within `feed.retention_mb`. 0: retain up to 256 MiB.",
        (0, 366 * 86_400),
        |c, n| c.feed.retention_s = n,
        |c| c.feed.retention_s,
    ),
    number_setting(
        "feed.retention_mb",
        "",
        "Size to which the change files may grow for `feed.retention_s` or for a rebuild, in MiB.",
        (256, 640_000),
        |c, n| c.feed.retention_mb = n,
        |c| c.feed.retention_mb,
    ),
    text_setting(
        "auth.required",
        "",
        "Require clients to authenticate with one of these schemes. Other clients get an error and are disconnected. In a zoo.cfg, use `enforce.auth.*` or `sessionRequireClientSASLAuth`. Empty: authentication is optional.",
        "\"digest\", \"sasl\", \"x509\", or several, comma-separated",
        |c, text| {
            (
                c.auth.required = parse_list(text),
                c.auth
                    .required
                    .iter()
                    .all(|scheme| ["digest", "sasl", "x509"].contains(&&**scheme)),
            )
                .1
        },
        |c| Some(c.auth.required.join(",")),
    ),
    text_setting(
        "auth.schemes",
        "",
        "Schemes to accept in ACLs even though this server is not configured to authenticate clients with them. In a zoo.cfg, use `authProvider.*`.",
        "\"sasl\", \"x509\", or both, comma-separated",
        |c, text| {
            (
                c.auth.schemes = parse_list(text),
                c.auth
                    .schemes
                    .iter()
                    .all(|scheme| ["sasl", "x509"].contains(&&**scheme)),
            )
                .1
        },
        |c| Some(c.auth.schemes.join(",")),
    ),
    text_setting(
        "auth.super_certificate",
        "X509AuthenticationProvider.superUser",
        "Subject of the client certificate that identifies a super user, written as in an `x509` ACL entry. A super user passes every ACL check.",
        "a name like CN=admin,O=Example",
        |c, text| {
            (
                c.auth.super_certificate = Some(text.to_owned()).filter(|name| !name.is_empty()),
                is_name(text),
            )
                .1
        },
        |c| c.auth.super_certificate.clone(),
    ),
    text_setting(
        "auth.ensembles",
        "ensembleAuthName",
        "Names of this ensemble. A client that sends another name with the `ensemble` scheme is disconnected, so that it tries another server.",
        "comma-separated names",
        |c, text| (c.auth.ensembles = parse_list(text), true).1,
        |c| Some(c.auth.ensembles.join(",")),
    ),
    text_setting(
        "sasl.jaas_file",
        "java.security.auth.login.config",
        "JAAS file with the SASL (DIGEST-MD5) users, or with the server's Kerberos principal and keytab. ZooKeeper takes the same file as a JVM system property.",
        "a path",
        |c, text| {
            // In Java, a leading `=` makes this the only JAAS file.
            c.sasl.jaas_file =
                parse_path(strip_file_scheme(text.strip_prefix('=').unwrap_or(text)));
            c.sasl.jaas_file.is_some() || text.is_empty()
        },
        |c| {
            c.sasl
                .jaas_file
                .as_ref()
                .map(|path| path.display().to_string())
        },
    ),
    text_setting(
        "sasl.jaas_section",
        "sasl.serverconfig",
        "Section of the JAAS file that the server reads.",
        "a name",
        |c, text| (c.sasl.jaas_section = text.into(), !text.is_empty()).1,
        |c| Some(c.sasl.jaas_section.clone()),
    ),
    text_setting(
        "sasl.keytab",
        "",
        "Kerberos keytab of this server. Overrides the keytab in `sasl.jaas_file`.",
        "a path",
        |c, text| {
            c.sasl.keytab = parse_path(text);
            c.sasl.keytab.is_some() || text.is_empty()
        },
        |c| {
            c.sasl
                .keytab
                .as_ref()
                .map(|path| path.display().to_string())
        },
    ),
    text_setting(
        "sasl.principal",
        "",
        "Service principal to use from `sasl.keytab`. Clients request `zookeeper/HOST`. By default, any principal in the keytab is accepted.",
        "a name like zookeeper/zk1.example.com@EXAMPLE.COM",
        |c, text| {
            (
                c.sasl.principal = Some(text.to_owned()).filter(|name| !name.is_empty()),
                true,
            )
                .1
        },
        |c| c.sasl.principal.clone(),
    ),
    text_setting(
        "sasl.principal_rules",
        "security.auth_to_local",
        "Rules that map Kerberos principals to the names used in ACLs. The first matching rule applies.",
        "DEFAULT, or `RULE:[PARTS:FORMAT](REGEX)s/FROM/TO/g`, or several",
        |c, text| {
            (
                c.sasl.principal_rules = text.into(),
                !text.trim().is_empty(),
            )
                .1
        },
        |c| Some(c.sasl.principal_rules.clone()),
    ),
    switch_setting(
        "sasl.remove_host",
        "kerberos.removeHostFromPrincipal",
        "Omit the `/host` part of a Kerberos principal from the name used in ACLs.",
        |c| &mut c.sasl.remove_host,
        |c| c.sasl.remove_host,
    ),
    switch_setting(
        "sasl.remove_realm",
        "kerberos.removeRealmFromPrincipal",
        "Omit the `@REALM` part of a Kerberos principal from the name used in ACLs.",
        |c| &mut c.sasl.remove_realm,
        |c| c.sasl.remove_realm,
    ),
    password! { "sasl.super_password" sasl.super_password, "SASLAuthenticationProvider.superPassword" "Password of the SASL user `super`, which matches every `sasl` ACL entry. Never printed or logged." },
    text_setting(
        "sasl.super_users",
        "",
        "SASL users that are super users and pass every ACL check. In a zoo.cfg, use `superUser` or `superUser.N`.",
        "comma-separated names",
        |c, text| (c.sasl.super_users = parse_list(text), true).1,
        |c| Some(c.sasl.super_users.join(",")),
    ),
    text_setting(
        "sasl.every_user",
        "letAnySaslUserDoX",
        "Name that matches every SASL user in a `sasl` ACL entry.",
        "a name",
        |c, text| {
            (
                c.sasl.every_user = Some(text.to_owned()).filter(|name| !name.is_empty()),
                true,
            )
                .1
        },
        |c| Some(c.sasl.every_user.clone().unwrap_or_default()),
    ),
    switch_setting(
        "sasl.keep_failed",
        "allowSaslFailedClients",
        "Keep clients that fail SASL authentication connected, without a SASL identity. Has no effect if `auth.required` includes `sasl`.",
        |c| &mut c.sasl.keep_failed,
        |c| c.sasl.keep_failed,
    ),
    switch_setting(
        "digest_auth.enabled",
        "DigestAuthenticationProvider.enabled",
        "Allow clients to authenticate with the `digest` scheme.",
        |c| &mut c.digest_auth.enabled,
        |c| c.digest_auth.enabled,
    ),
    text_setting(
        "digest_auth.algorithm",
        "DigestAuthenticationProvider.digestAlg",
        "Hash algorithm of `digest` identities. It must be the same on all servers and match the digests in existing ACLs.",
        "\"SHA1\", \"SHA-256\", \"SHA3-256\", another SHA-2 or SHA-3 algorithm, or \"MD5\"",
        |c, text| {
            DigestAlgorithm::named(text)
                .map(|algorithm| c.digest_auth.algorithm = algorithm)
                .is_some()
        },
        |c| Some(c.digest_auth.algorithm.name.into()),
    ),
    Setting {
        key: "digest_auth.super_digest",
        zoo: "DigestAuthenticationProvider.superDigest",
        about: "Digest of the super user, who passes every ACL check and has operator rights. Generate it with `falconer digest USER`. Never printed or logged.",
        field: SettingField::Config(SettingAccessor::Secret {
            allowed: "user:base64(hash(user:password))",
            set: |c, text| match text.split_once(':') {
                Some((user, digest)) if !user.is_empty() && !digest.is_empty() => {
                    (c.digest_auth.super_digest = Some(text.into()), true).1
                }
                _ => false,
            },
            is_set: |c| c.digest_auth.super_digest.is_some(),
        }),
    },
    text_setting(
        "admin.four_letter_words",
        "4lw.commands.whitelist",
        "Four-letter commands that the server accepts on the client port.",
        "\"*\", or comma-separated commands from apiv, conf, cons, crst, dirs, dump, envi, ftfl, gtmk, hash, isro, lgif, mntr, ruok, srst, srvr, stat, stmk, wchc, wchp, wchs, whis, wnod, wses, wtop",
        |c, text| {
            Whitelist::parse(text)
                .map(|words| c.admin.four_letter_words = words)
                .is_some()
        },
        |c| Some(c.admin.four_letter_words.to_string()),
    ),
    switch_setting(
        "admin.enabled",
        "admin.enableServer",
        "Run the admin HTTP server, which provides the console, ZooKeeper's AdminServer commands, metrics, health probes and backups.",
        |c| &mut c.admin.enabled,
        |c| c.admin.enabled,
    ),
    text_setting(
        "admin.address",
        "admin.serverAddress",
        "Listen address of the admin server. Settings, sessions and paths are visible there without authentication.",
        "an IP address or a resolvable host name",
        |c, text| {
            resolve(text)
                .map(|address| c.admin.address = address)
                .is_some()
        },
        |c| Some(c.admin.address.to_string()),
    ),
    number_setting(
        "admin.port",
        "admin.serverPort",
        "Port of the admin server. 0: any free port, which the server logs. If the port is in use, the server logs a warning and runs without the admin server.",
        (0, 65_535),
        |c, n| c.admin.port = n as u16,
        |c| u64::from(c.admin.port),
    ),
    text_setting(
        "admin.command_path",
        "admin.commandURL",
        "URL path under which ZooKeeper's AdminServer commands are served.",
        "a URL path like /commands",
        |c, text| {
            let is_valid = text.len() > 1
                && text.starts_with('/')
                && !text.ends_with('/')
                && text.bytes().all(|b| b.is_ascii_graphic());
            is_valid && (c.admin.command_path = text.into(), true).1
        },
        |c| Some(c.admin.command_path.clone()),
    ),
    switch_setting(
        "admin.https",
        "admin.portUnification",
        "Accept HTTPS as well as HTTP on the admin port, using `tls.certificate`.",
        |c| &mut c.admin.https,
        |c| c.admin.https,
    ),
    switch_setting(
        "admin.https_only",
        "admin.forceHttps",
        "Accept only HTTPS on the admin port.",
        |c| &mut c.admin.https_only,
        |c| c.admin.https_only,
    ),
    switch_setting(
        "admin.need_certificate",
        "admin.needClientAuth",
        "Require a client certificate on the admin port, verified against `tls.trust`. Needs `admin.https_only`.",
        |c| &mut c.admin.need_certificate,
        |c| c.admin.need_certificate,
    ),
    number_setting(
        "admin.idle_timeout_ms",
        "admin.idleTimeout",
        "Time after which an idle HTTP connection is closed.",
        (100, 86_400_000),
        |c, n| c.admin.idle_timeout_ms = n,
        |c| c.admin.idle_timeout_ms,
    ),
    switch_setting(
        "admin.snapshot_enabled",
        "admin.snapshot.enabled",
        "Allow operators to take snapshots and download backups through the admin server.",
        |c| &mut c.admin.snapshot_enabled,
        |c| c.admin.snapshot_enabled,
    ),
    switch_setting(
        "admin.restore_enabled",
        "admin.restore.enabled",
        "Allow operators to restore a backup through the admin server.",
        |c| &mut c.admin.restore_enabled,
        |c| c.admin.restore_enabled,
    ),
    text_setting(
        "metrics.address",
        "metricsProvider.httpHost",
        "Listen address of a separate HTTP server that serves only `/metrics`, `/ready`, `/readyz` and `/livez`.",
        "an IP address or a resolvable host name",
        |c, text| {
            resolve(text)
                .map(|address| c.metrics.address = address)
                .is_some()
        },
        |c| Some(c.metrics.address.to_string()),
    ),
    number_setting(
        "metrics.port",
        "metricsProvider.httpPort",
        "Port of that server. 0: disabled; the admin port serves the same paths. Defaults to 7000 if a zoo.cfg selects ZooKeeper's Prometheus provider.",
        (0, 65_535),
        |c, n| c.metrics.port = n as u16,
        |c| u64::from(c.metrics.port),
    ),
    extra_setting(
        "keeper.enabled",
        "Stand in for ClickHouse Keeper: allow its larger transactions and its node names, and use its forms of `mntr`, `dirs` and the metrics. On with a Keeper configuration. Set it on every server, once all run release 0.3.0 or later.",
        SettingAccessor::Switch {
            slot: |c| &mut c.keeper.enabled,
            get: |c| c.keeper.enabled,
        },
    ),
    extra_setting(
        "keeper.availability_zone",
        "This server's zone, which ClickHouse reads from `/keeper/availability_zone` to prefer nearby servers.",
        SettingAccessor::Text {
            allowed: "a name",
            set: |c, text| {
                (
                    c.keeper.availability_zone =
                        Some(text.to_owned()).filter(|name| !name.is_empty()),
                    true,
                )
                    .1
            },
            get: |c| c.keeper.availability_zone.clone(),
        },
    ),
    extra_setting(
        "keeper.control_port",
        "A second port like `metrics.port`, for probes that expect Keeper's `http_control` port. 0: disabled.",
        SettingAccessor::Number {
            min: 0,
            max: 65_535,
            set: |c, n| c.keeper.control_port = n as u16,
            get: |c| c.keeper.control_port.into(),
        },
    ),
    keeper_path!(ready_path "Path at which those two ports also serve `/ready`."),
    keeper_path!(metrics_path "Path at which those two ports also serve `/metrics`."),
    text_setting(
        "log.level",
        "",
        "Minimum level of logged events. The environment variable `FALCONER_LOG` overrides this setting.",
        "off, error, warn, info, debug or trace",
        |c, text| match &*text.to_ascii_lowercase() {
            level @ ("off" | "error" | "warn" | "info" | "debug" | "trace") => {
                (c.log.level = level.into(), true).1
            }
            _ => false,
        },
        |c| Some(c.log.level.clone()),
    ),
    text_setting(
        "log.format",
        "",
        "Log format: plain text, or one JSON object per line.",
        "\"text\" or \"json\"",
        |c, text| match text {
            "text" => (c.log.format = LogFormat::Text, true).1,
            "json" => (c.log.format = LogFormat::Json, true).1,
            _ => false,
        },
        |c| {
            Some(
                if c.log.format == LogFormat::Text {
                    "text"
                } else {
                    "json"
                }
                .into(),
            )
        },
    ),
    switch_setting(
        "audit.enabled",
        "audit.enable",
        "Write an audit log in ZooKeeper's format. It records successful and rejected changes with the client's identity and address.",
        |c| &mut c.audit.enabled,
        |c| c.audit.enabled,
    ),
    text_setting(
        "audit.file",
        "audit.file",
        "File for the audit log. Empty: standard output.",
        "a path",
        |c, text| {
            c.audit.file = parse_path(text);
            c.audit.file.is_some() || text.is_empty()
        },
        |c| c.audit.file.as_ref().map(|path| path.display().to_string()),
    ),
];

/// Returns the settings as a Markdown table for docs/reference/settings.md.
pub fn settings_table() -> String {
    let (defaults, extra) = (Config::default(), ExtraConfig::default());
    let under_zoo = Config::zookeeper();
    let mut text = String::from(
        "| setting | in a zoo.cfg | default | allowed | meaning |\n|---|---|---|---|---|\n",
    );
    for setting in SETTINGS {
        let ours = setting.to_toml_value(&defaults, &extra).unwrap_or_default();
        let theirs = setting
            .to_toml_value(&under_zoo, &extra)
            .unwrap_or_default();
        // These differ only because `Config::zookeeper` has not derived them yet.
        let derived = matches!(
            setting.key,
            "session.timeout_ms_min" | "session.timeout_ms_max" | "data.log_dir"
        );
        let default = if ours == theirs || derived || setting.zoo == "dataDir" {
            ours
        } else {
            format!("{ours}; {theirs} with a zoo.cfg")
        };
        text += &format!(
            "| {} | {} | {default} | {} | {} |\n",
            setting.key,
            setting.zoo,
            setting.allowed(),
            setting.about
        );
    }
    text
}
