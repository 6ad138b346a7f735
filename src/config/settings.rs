//! The table of settings: for each its TOML key, its name in a zoo.cfg, what is allowed and where it goes. Reading
//! either kind of file, flags, `--check` and the table in docs/operating.md all walk this one list.
//! Refuses to judge one setting by another.

use super::setting::{Access, Setting, number_setting, switch_setting, text_setting};
use super::values::{parse_list, parse_path, parse_pinning, resolve, show_pinning};
use super::{Config, LogFormat, Pipeline, Runtime};
use crate::admin::fourletter::Whitelist;
use crate::limits::{ACL_BYTES_MAX, FRAME_BYTES_CEILING, IDENTITIES_BYTES_MAX, SET_WATCHES_BYTES_MAX, SHARDS_MAX};
use crate::pipeline::digest::Algorithm;
use crate::tls::{Clients, name::is_name};

/// One of the section `limits`: the field has the key's name.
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

/// A file of a section with certificates: the field has the key's name.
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

/// A password of such a section.
macro_rules! tls_password {
    ($section:literal $($tls:ident).+, $field:ident $zoo:literal $about:literal) => {
        Setting {
            key: concat!($section, ".", stringify!($field)),
            zoo: $zoo,
            about: $about,
            access: Access::Secret { slot: |c| &mut c.$($tls).+.$field, get: |c| &c.$($tls).+.$field },
        }
    };
}

/// The most that a limit in bytes can be set to: more would be none.
const GIB: u64 = 1 << 30;

const U32: (u64, u64) = (0, u32::MAX as u64);
const TIMEOUT_MS: (u64, u64) = (0, i32::MAX as u64);
/// A year: longer intervals are mistakes.
const INTERVAL_MS_MAX: u64 = 366 * 24 * 3600 * 1000;

const RUNTIMES: [(&str, Runtime); 3] = [("auto", Runtime::Auto), ("uring", Runtime::Uring), ("epoll", Runtime::Epoll)];
const CLIENTS: [(&str, Clients); 3] = [("need", Clients::Need), ("want", Clients::Want), ("none", Clients::None)];

/// All settings, by section.
pub static SETTINGS: &[Setting] = &[
    number_setting(
        "server.id",
        "",
        "Who this server is; 1 to 254 in an ensemble. A file `myid` in the data directory says it too, and gives way to this.",
        (0, 254),
        |c, n| c.server.id = n as u16,
        |c| u64::from(c.server.id),
    ),
    number_setting(
        "threads.shards",
        "",
        "Threads that serve clients, each with its own view of the tree. 0: one per core the process may use, or as many as the container has time for; 16 at most.",
        (0, SHARDS_MAX as u64),
        |c, n| c.threads.shards = if n == 0 { None } else { Some(n as usize) },
        |c| c.threads.shards.unwrap_or(0) as u64,
    ),
    text_setting(
        "threads.pinning",
        "",
        "Which core each thread stays on: one each as long as there are enough, wherever the kernel likes, or these.",
        "\"auto\", \"none\", or cores like \"0,2,4-7\"",
        |c, text| parse_pinning(text).map(|pinning| c.threads.pinning = pinning).is_some(),
        |c| Some(show_pinning(&c.threads.pinning)),
    ),
    text_setting(
        "threads.pipeline",
        "",
        "Whether writes are prepared and logged on the first client thread or on a thread of their own. auto: their own if a core is left beside three shards or more.",
        "\"auto\", \"shared\" or \"dedicated\"",
        |c, text| match text {
            "auto" => (c.threads.pipeline = Pipeline::Auto, true).1,
            "shared" => (c.threads.pipeline = Pipeline::Shared, true).1,
            "dedicated" => (c.threads.pipeline = Pipeline::Dedicated, true).1,
            _ => false,
        },
        |c| Some(format!("{:?}", c.threads.pipeline).to_lowercase()),
    ),
    text_setting(
        "threads.runtime",
        "",
        "What the threads work with. auto: io_uring, or epoll where that is missing or forbidden. The environment variable FALCONER_RUNTIME wins over it.",
        "\"auto\", \"uring\" or \"epoll\"",
        |c, text| {
            let known = RUNTIMES.iter().find(|(name, _)| *name == text);
            known.map(|(_, runtime)| c.threads.runtime = *runtime).is_some()
        },
        |c| RUNTIMES.iter().find(|(_, runtime)| *runtime == c.threads.runtime).map(|(name, _)| (*name).into()),
    ),
    text_setting(
        "client.address",
        "clientPortAddress",
        "The address clients connect to; a name is resolved once, at start.",
        "an IP address or a host name that resolves",
        |c, text| resolve(text).map(|address| c.client.address = address).is_some(),
        |c| Some(c.client.address.to_string()),
    ),
    number_setting(
        "client.port",
        "clientPort",
        "The port clients connect to. 0: any free one.",
        (0, 65535),
        |c, n| c.client.port = n as u16,
        |c| u64::from(c.client.port),
    ),
    number_setting(
        "client.backlog",
        "clientPortListenBacklog",
        "Connections that the kernel holds until they are accepted. 0: 50, as Java has it.",
        (0, 65535),
        |c, n| c.client.backlog = if n == 0 { 50 } else { n as u32 },
        |c| u64::from(c.client.backlog),
    ),
    number_setting(
        "client.connections_max",
        "maxCnxns",
        "Client connections in all. 0: no limit.",
        U32,
        |c, n| c.client.connections_max = n as u32,
        |c| u64::from(c.client.connections_max),
    ),
    number_setting(
        "client.connections_per_address_max",
        "maxClientCnxns",
        "Client connections from one address. 0: no limit.",
        U32,
        |c, n| c.client.connections_per_address_max = n as u32,
        |c| u64::from(c.client.connections_per_address_max),
    ),
    switch_setting(
        "client.limit_loopback",
        "",
        "Whether the limit per address holds for loopback addresses too.",
        |c| &mut c.client.limit_loopback,
        |c| c.client.limit_loopback,
    ),
    number_setting(
        "client.frame_bytes_max",
        "jute.maxbuffer",
        "The largest request, in bytes; a larger one closes the connection.",
        (1024, FRAME_BYTES_CEILING as u64),
        |c, n| c.client.frame_bytes_max = n as usize,
        |c| c.client.frame_bytes_max as u64,
    ),
    number_setting(
        "client.requests_outstanding_max",
        "globalOutstandingLimit",
        "Requests in progress beyond which connections that have some are not read. 0: bounded by bytes only.",
        U32,
        |c, n| c.client.requests_outstanding_max = n as u32,
        |c| u64::from(c.client.requests_outstanding_max),
    ),
    switch_setting(
        "client.plaintext",
        "",
        "Whether clients may connect without TLS. A zoo.cfg with `secureClientPort` and no `clientPort` says no.",
        |c| &mut c.client.plaintext,
        |c| c.client.plaintext,
    ),
    switch_setting(
        "client.tls_on_port",
        "client.portUnification",
        "Whether `port` takes TLS as well: the first byte of a connection tells.",
        |c| &mut c.client.tls_on_port,
        |c| c.client.tls_on_port,
    ),
    number_setting(
        "client.tls_port",
        "secureClientPort",
        "A port that takes TLS alone. 0: none.",
        (0, 65535),
        |c, n| c.client.tls_port = n as u16,
        |c| u64::from(c.client.tls_port),
    ),
    text_setting(
        "client.tls_address",
        "secureClientPortAddress",
        "The address of `tls_port`. Default: `address`.",
        "an IP address or a host name that resolves",
        |c, text| resolve(text).map(|address| c.client.tls_address = Some(address)).is_some(),
        |c| c.client.tls_address.map(|address| address.to_string()),
    ),
    tls_file! { "tls" tls, certificate "ssl.keyStore.location" "The server's certificate, those that it was signed with, and its key: PEM, PKCS#12 or JKS." },
    tls_file! { "tls" tls, key "" "The key, if it has a file of its own." },
    tls_password! { "tls" tls, password "ssl.keyStore.password" "What opens the two. Never shown or logged." },
    tls_file! { "tls" tls, password_file "ssl.keyStore.passwordPath" "A file with that password; wins over `password`." },
    tls_file! { "tls" tls, trust "ssl.trustStore.location" "Certificates that clients' certificates must come from, or be: PEM, PKCS#12 or JKS." },
    tls_password! { "tls" tls, trust_password "ssl.trustStore.password" "What opens it. Never shown or logged." },
    tls_file! { "tls" tls, trust_password_file "ssl.trustStore.passwordPath" "A file with that password; wins over `trust_password`." },
    tls_file! { "tls" tls, revocations "ssl.crlFile" "Lists of certificates that were revoked, as PEM." },
    text_setting(
        "tls.clients",
        "ssl.clientAuth",
        "Whether clients show a certificate: they must; they may, and a bad one is refused; nobody is asked.",
        "\"need\", \"want\" or \"none\"",
        |c, text| {
            let known = CLIENTS.iter().find(|(name, _)| text.eq_ignore_ascii_case(name));
            known.map(|(_, clients)| c.tls.policy.clients = *clients).is_some()
        },
        |c| CLIENTS.iter().find(|(_, clients)| *clients == c.tls.policy.clients).map(|(name, _)| (*name).into()),
    ),
    text_setting(
        "tls.versions",
        "ssl.enabledProtocols",
        "Versions of TLS. Empty: 1.2 and 1.3. In a zoo.cfg `ssl.protocol` names one, too.",
        "\"TLSv1.2\", \"TLSv1.3\", or both with a comma",
        |c, text| (c.tls.policy.versions = parse_list(text), true).1,
        |c| Some(c.tls.policy.versions.join(",")),
    ),
    text_setting(
        "tls.ciphers",
        "ssl.ciphersuites",
        "Cipher suites by Java's names, the best first. Empty: all nine that are supported, with AES-GCM or ChaCha20.",
        "names with commas between",
        |c, text| (c.tls.policy.ciphers = parse_list(text), true).1,
        |c| Some(c.tls.policy.ciphers.join(",")),
    ),
    number_setting(
        "session.tick_time_ms",
        "tickTime",
        "The grain of session timing.",
        (1, 600_000),
        |c, n| c.session.tick_time_ms = n as u32,
        |c| u64::from(c.session.tick_time_ms),
    ),
    number_setting(
        "session.timeout_ms_min",
        "minSessionTimeout",
        "The shortest timeout a client can negotiate. 0: two ticks.",
        TIMEOUT_MS,
        |c, n| c.session.timeout_ms_min = n as u32,
        |c| u64::from(c.session.timeout_ms_min),
    ),
    number_setting(
        "session.timeout_ms_max",
        "maxSessionTimeout",
        "The longest timeout a client can negotiate. 0: twenty ticks.",
        TIMEOUT_MS,
        |c, n| c.session.timeout_ms_max = n as u32,
        |c| u64::from(c.session.timeout_ms_max),
    ),
    switch_setting(
        "session.zookeeper_passwords",
        "zookeeperPasswords",
        "Whether new sessions get the passwords that ZooKeeper would give them, so that they outlive `falconer export`. Anybody can \
         compute them.",
        |c| &mut c.session.zookeeper_passwords,
        |c| c.session.zookeeper_passwords,
    ),
    limit! { sessions_max "" "Sessions of this server. A handshake for one more is closed unanswered. 0: no limit." 0 to u32::MAX },
    limit! { sessions_per_address_max "" "Sessions made from one address. 0: no limit." 0 to u32::MAX },
    limit! { handshake_timeout_ms "nio.sessionlessCnxnTimeout" "A connection that has no session after this is closed." 100 to 600_000 },
    limit! { set_watches_bytes_max "" "The largest setWatches, if that is more than `client.frame_bytes_max`." 1024 to SET_WATCHES_BYTES_MAX },
    limit! { unparsed_bytes_max "" "Unfinished requests of all connections; beyond it the longest has to go." 65536 to 64 * GIB },
    limit! { queued_bytes_max "" "Unread replies and waiting requests of all connections; beyond it each has 64 KiB, and after a second the largest has to go." 65536 to 1024 * GIB },
    limit! { requests_per_connection_max "" "Requests of one connection that wait for a transaction; it is not read on beyond them." 1 to 100_000 },
    limit! { held_bytes_max "" "The bytes of those that wait for a transaction only to keep their turn." 1024 to GIB },
    limit! { output_bytes_max "" "Unread replies of one connection, beyond which its requests wait." 1024 to GIB },
    limit! { event_bytes_max "" "Watch events that one connection has not read; it is closed beyond them." 1024 to GIB },
    limit! { identities_bytes_max "" "What `addauth` adds up to on one connection; one more fails and closes it." 256 to IDENTITIES_BYTES_MAX },
    limit! { acl_entries_max "" "Different entries in one access control list; InvalidACL beyond them." 1 to 10_000 },
    limit! { acl_bytes_max "" "An access control list as it is stored; InvalidACL beyond it." 64 to ACL_BYTES_MAX },
    limit! { watches_per_connection_max "" "Watched paths of one connection; SystemError beyond them." 1 to 100_000_000 },
    limit! { watch_bytes_per_connection_max "" "What these take in memory; SystemError beyond it." 65536 to 64 * GIB },
    limit! { watches_per_shard_max "" "Watches of all connections of one client thread; beyond them each has 64 KiB for its own." 1 to 100_000_000 },
    limit! { watch_bytes_max "" "What the watches of all connections take in memory; likewise." 65536 to 1024 * GIB },
    limit! { tree_bytes_max "" "Memory for nodes and sessions; beyond it only deletions go on, everything else that writes gets SystemError. 0: three quarters of what the machine, the container or the service has." 0 to u64::MAX >> 1 },
    text_setting(
        "data.dir",
        "dataDir",
        "Where snapshots lie, and the log unless `log_dir` says otherwise. Made when missing.",
        "a path",
        |c, text| parse_path(text).map(|path| c.data.dir = path).is_some(),
        |c| Some(c.data.dir.display().to_string()),
    ),
    text_setting(
        "data.log_dir",
        "dataLogDir",
        "Where the transaction log lies; best on a device of its own. Default: `dir`.",
        "a path",
        |c, text| parse_path(text).map(|path| c.data.log_dir = path).is_some(),
        |c| Some(c.data.log_dir.display().to_string()),
    ),
    number_setting(
        "data.snapshot_txns",
        "snapCount",
        "Transactions after which a snapshot is due. One of more than 8 MiB is due when the log since it is as long as it is.",
        (2, u32::MAX as u64),
        |c, n| c.data.snapshot_txns = n as u32,
        |c| u64::from(c.data.snapshot_txns),
    ),
    number_setting(
        "data.snapshot_log_kb",
        "snapSizeLimitInKb",
        "Log since the last snapshot, in KiB, after which the next one is due. 0: no such limit.",
        (0, 1 << 40),
        |c, n| c.data.snapshot_log_kb = n,
        |c| c.data.snapshot_log_kb,
    ),
    number_setting(
        "data.snapshots_retained",
        "autopurge.snapRetainCount",
        "Snapshots kept. Older ones, and the log that only they need, are removed.",
        (3, 1000),
        |c, n| c.data.snapshots_retained = n as u32,
        |c| u64::from(c.data.snapshots_retained),
    ),
    number_setting(
        "replication.election_timeout_ms",
        "",
        "Silence after which the other servers elect a new leader. Longer for links that are slow or lose packets.",
        (100, 60_000),
        |c, n| c.replication.election_timeout_ms = n,
        |c| c.replication.election_timeout_ms,
    ),
    number_setting(
        "replication.heartbeat_ms",
        "",
        "How often a leader is heard at least; at most a third of `election_timeout_ms`.",
        (5, 20_000),
        |c, n| c.replication.heartbeat_ms = n,
        |c| c.replication.heartbeat_ms,
    ),
    number_setting(
        "replication.disk_stall_ms",
        "",
        "A leader whose log write takes longer gives up its place: its disk hangs.",
        (100, 600_000),
        |c, n| c.replication.disk_stall_ms = n,
        |c| c.replication.disk_stall_ms,
    ),
    number_setting(
        "replication.leaderless_ms",
        "",
        "Without a leader for longer, client connections are closed; at least twice `election_timeout_ms`. Until then writes wait.",
        (200, 600_000),
        |c, n| c.replication.leaderless_ms = n,
        |c| c.replication.leaderless_ms,
    ),
    number_setting(
        "replication.init_limit_ticks",
        "initLimit",
        "Ticks after which a server that catches up with the leader, and gets no further, starts over. How long all of it takes is not limited.",
        (1, 1_000_000),
        |c, n| c.replication.init_limit_ticks = n as u32,
        |c| u64::from(c.replication.init_limit_ticks),
    ),
    number_setting(
        "replication.sync_limit_ticks",
        "syncLimit",
        "Ticks after which a server that has caught up, and confirms nothing of what the leader sends, starts over, unless its disk is full.",
        (1, 1_000_000),
        |c, n| c.replication.sync_limit_ticks = n as u32,
        |c| u64::from(c.replication.sync_limit_ticks),
    ),
    switch_setting(
        "replication.listen_on_all_addresses",
        "quorumListenOnAllIPs",
        "Whether to listen for other servers on all addresses, not only on the one in the list of servers.",
        |c| &mut c.replication.listen_on_all_addresses,
        |c| c.replication.listen_on_all_addresses,
    ),
    text_setting(
        "replication.peer_secret_file",
        "peerSecretFile",
        "A file with at least 32 bytes that all servers share: they prove with it that they belong together. Off loopback this or `links.certificate` is needed.",
        "a path",
        |c, text| parse_path(text).map(|path| c.replication.peer_secret_file = Some(path)).is_some(),
        |c| c.replication.peer_secret_file.as_ref().map(|path| path.display().to_string()),
    ),
    switch_setting(
        "replication.linearizable_reads",
        "",
        "Whether every read sees all writes acknowledged before it by any server, for a round trip to the leader. A server alone always does so.",
        |c| &mut c.replication.linearizable_reads,
        |c| c.replication.linearizable_reads,
    ),
    switch_setting(
        "replication.read_only_mode",
        "readonlymode.enabled",
        "Whether a server without a leader answers reads of clients that say that they are content with them (`readOnly`, `canBeReadOnly`).",
        |c| &mut c.replication.read_only_mode,
        |c| c.replication.read_only_mode,
    ),
    switch_setting(
        "replication.local_sessions",
        "localSessionsEnabled",
        "Whether new sessions are known to their server alone: they begin and end without a write, cannot go to another server, and own nothing.",
        |c| &mut c.replication.local_sessions,
        |c| c.replication.local_sessions,
    ),
    switch_setting(
        "replication.upgrade_local_sessions",
        "localSessionsUpgradingEnabled",
        "Whether a local session becomes an ordinary one when an ephemeral node is created in it. Otherwise that is refused.",
        |c| &mut c.replication.upgrade_local_sessions,
        |c| c.replication.upgrade_local_sessions,
    ),
    switch_setting(
        "replication.feed_observers",
        "observerMasterPort",
        "Whether observers get everything from this server, in the leader's place, while it follows; and this one, as an observer, from such servers. In a zoo.cfg any port says yes, and none is opened.",
        |c| &mut c.replication.feed_observers,
        |c| c.replication.feed_observers,
    ),
    tls_file! { "links" links.tls, certificate "ssl.quorum.keyStore.location" "What this server shows the others: its certificate, those that it was signed with, and its key. In a zoo.cfg `sslQuorum` must be on." },
    tls_file! { "links" links.tls, key "" "The key, if it has a file of its own." },
    tls_password! { "links" links.tls, password "ssl.quorum.keyStore.password" "What opens the two. Never shown or logged." },
    tls_file! { "links" links.tls, password_file "ssl.quorum.keyStore.passwordPath" "A file with that password; wins over `password`." },
    tls_file! { "links" links.tls, trust "ssl.quorum.trustStore.location" "Certificates that those of the other servers must come from, or be." },
    tls_password! { "links" links.tls, trust_password "ssl.quorum.trustStore.password" "What opens it. Never shown or logged." },
    tls_file! { "links" links.tls, trust_password_file "ssl.quorum.trustStore.passwordPath" "A file with that password; wins over `trust_password`." },
    tls_file! { "links" links.tls, revocations "ssl.quorum.crlFile" "Lists of certificates that were revoked, as PEM." },
    switch_setting(
        "links.check_names",
        "ssl.quorum.hostnameVerification",
        "Whether a certificate must name the host that the list of servers has for its server.",
        |c| &mut c.links.check_names,
        |c| c.links.check_names,
    ),
    switch_setting(
        "links.accept_uncertified",
        "portUnification",
        "Whether servers without a good certificate are let in, by the secret alone: for the time in which certificates are introduced.",
        |c| &mut c.links.accept_uncertified,
        |c| c.links.accept_uncertified,
    ),
    number_setting(
        "learners.quorum_port",
        "learnerQuorumPort",
        "Where servers of a ZooKeeper may follow this one: the first port behind its name in their list of servers. 0: there are none.",
        (0, 65_535),
        |c, n| c.learners.quorum_port = n as u16,
        |c| u64::from(c.learners.quorum_port),
    ),
    number_setting(
        "learners.election_port",
        "learnerElectionPort",
        "Where they ask who leads: the second port there.",
        (0, 65_535),
        |c, n| c.learners.election_port = n as u16,
        |c| u64::from(c.learners.election_port),
    ),
    text_setting(
        "learners.address",
        "learnerAddress",
        "The address of both. Nothing on them is encrypted.",
        "an IP address or a host name that resolves",
        |c, text| resolve(text).map(|address| c.learners.address = address).is_some(),
        |c| Some(c.learners.address.to_string()),
    ),
    text_setting(
        "learners.allowed",
        "learnersAllowed",
        "The other machines from which they may come. **Whoever can send from there owns all data**: what it says of its clients is believed.",
        "IP addresses with commas between",
        |c, text| {
            let addresses = parse_list(text).iter().map(|address| address.parse()).collect::<Result<_, _>>();
            addresses.map(|addresses| c.learners.allowed = addresses).is_ok()
        },
        |c| Some(c.learners.allowed.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")),
    ),
    switch_setting(
        "features.extended_types",
        "extendedTypesEnabled",
        "Whether TTL nodes can be created.",
        |c| &mut c.features.extended_types,
        |c| c.features.extended_types,
    ),
    switch_setting(
        "features.enforce_quota",
        "enforceQuota",
        "Whether writes beyond a hard quota are refused.",
        |c| &mut c.features.enforce_quota,
        |c| c.features.enforce_quota,
    ),
    switch_setting(
        "features.skip_acl",
        "skipACL",
        "Whether permissions are not checked at all.",
        |c| &mut c.features.skip_acl,
        |c| c.features.skip_acl,
    ),
    switch_setting(
        "features.reconfig",
        "reconfigEnabled",
        "Whether the list of servers may be changed while they run (reconfig), by the super user and whom `/zookeeper/config` gives the right, and new servers may join.",
        |c| &mut c.features.reconfig,
        |c| c.features.reconfig,
    ),
    switch_setting(
        "features.standalone",
        "standaloneEnabled",
        "Whether a server that is listed alone is in no ensemble. If not, it is an ensemble of one, which others can join.",
        |c| &mut c.features.standalone,
        |c| c.features.standalone,
    ),
    number_setting(
        "container.check_interval_ms",
        "znode.container.checkIntervalMs",
        "How often empty containers and expired TTL nodes are looked for.",
        (1, INTERVAL_MS_MAX),
        |c, n| c.container.check_interval_ms = n,
        |c| c.container.check_interval_ms,
    ),
    number_setting(
        "container.deletions_per_minute_max",
        "znode.container.maxPerMinute",
        "How many of them are removed per minute, at most.",
        (1, u32::MAX as u64),
        |c, n| c.container.deletions_per_minute_max = n as u32,
        |c| u64::from(c.container.deletions_per_minute_max),
    ),
    number_setting(
        "container.never_used_ms",
        "znode.container.maxNeverUsedIntervalMs",
        "Age at which a container that never had a child is removed. 0: never.",
        (0, INTERVAL_MS_MAX),
        |c, n| c.container.never_used_ms = n,
        |c| c.container.never_used_ms,
    ),
    text_setting(
        "auth.required",
        "",
        "Who has not authenticated by one of these schemes is told so and closed. In a zoo.cfg `enforce.auth.*` and `sessionRequireClientSASLAuth` say it. Empty: nobody has to.",
        "\"digest\", \"sasl\", \"x509\", or several with commas",
        |c, text| {
            (c.auth.required = parse_list(text), c.auth.required.iter().all(|scheme| ["digest", "sasl", "x509"].contains(&&**scheme))).1
        },
        |c| Some(c.auth.required.join(",")),
    ),
    text_setting(
        "auth.schemes",
        "",
        "Schemes that access control lists may name although no client can have them here. In a zoo.cfg `authProvider.*` says it.",
        "\"sasl\", \"x509\", or both with a comma",
        |c, text| (c.auth.schemes = parse_list(text), c.auth.schemes.iter().all(|scheme| ["sasl", "x509"].contains(&&**scheme))).1,
        |c| Some(c.auth.schemes.join(",")),
    ),
    text_setting(
        "auth.super_certificate",
        "X509AuthenticationProvider.superUser",
        "The name in a client's certificate that passes every permission check, as access control lists have it.",
        "a name like CN=admin,O=Example",
        |c, text| (c.auth.super_certificate = Some(text.to_owned()).filter(|name| !name.is_empty()), is_name(text)).1,
        |c| c.auth.super_certificate.clone(),
    ),
    text_setting(
        "auth.ensembles",
        "ensembleAuthName",
        "Names of this ensemble: a client that authenticates with the scheme `ensemble` and another name is closed, so that it goes elsewhere.",
        "names with commas between",
        |c, text| (c.auth.ensembles = parse_list(text), true).1,
        |c| Some(c.auth.ensembles.join(",")),
    ),
    text_setting(
        "sasl.jaas_file",
        "java.security.auth.login.config",
        "A login configuration of Java with the users of SASL (DIGEST-MD5), or the server's principal and keytab of Kerberos: what ZooKeeper gets by this name from the JVM's command line.",
        "a path",
        |c, text| {
            c.sasl.jaas_file = parse_path(text);
            c.sasl.jaas_file.is_some() || text.is_empty()
        },
        |c| c.sasl.jaas_file.as_ref().map(|path| path.display().to_string()),
    ),
    text_setting(
        "sasl.jaas_section",
        "sasl.serverconfig",
        "The section of that file that counts.",
        "a name",
        |c, text| (c.sasl.jaas_section = text.into(), !text.is_empty()).1,
        |c| Some(c.sasl.jaas_section.clone()),
    ),
    text_setting(
        "sasl.keytab",
        "",
        "The key by which clients know this server in Kerberos. Wins over the one in `jaas_file`, which is where a zoo.cfg has it.",
        "a path",
        |c, text| {
            c.sasl.keytab = parse_path(text);
            c.sasl.keytab.is_some() || text.is_empty()
        },
        |c| c.sasl.keytab.as_ref().map(|path| path.display().to_string()),
    ),
    text_setting(
        "sasl.principal",
        "",
        "Whose key in `keytab` counts. Clients ask for zookeeper/HOST; by default any that is there will do.",
        "a name like zookeeper/zk1.example.com@EXAMPLE.COM",
        |c, text| (c.sasl.principal = Some(text.to_owned()).filter(|name| !name.is_empty()), true).1,
        |c| c.sasl.principal.clone(),
    ),
    text_setting(
        "sasl.principal_rules",
        "security.auth_to_local",
        "How names in access control lists are made of principals of Kerberos: the first rule that applies.",
        "DEFAULT, or RULE:[PARTS:FORMAT](REGEX)s/FROM/TO/g, or several",
        |c, text| (c.sasl.principal_rules = text.into(), !text.trim().is_empty()).1,
        |c| Some(c.sasl.principal_rules.clone()),
    ),
    switch_setting(
        "sasl.remove_host",
        "kerberos.removeHostFromPrincipal",
        "Whether `/host` of a principal is left out of the name in access control lists.",
        |c| &mut c.sasl.remove_host,
        |c| c.sasl.remove_host,
    ),
    switch_setting(
        "sasl.remove_realm",
        "kerberos.removeRealmFromPrincipal",
        "Whether `@REALM` is.",
        |c| &mut c.sasl.remove_realm,
        |c| c.sasl.remove_realm,
    ),
    Setting {
        key: "sasl.super_password",
        zoo: "SASLAuthenticationProvider.superPassword",
        about: "The password of the SASL user `super`, whom every entry with the scheme `sasl` lets in. Never shown or logged.",
        access: Access::Secret { slot: |c| &mut c.sasl.super_password, get: |c| &c.sasl.super_password },
    },
    text_setting(
        "sasl.super_users",
        "",
        "SASL users that pass every permission check. In a zoo.cfg: `superUser`, `superUser.N`.",
        "names with commas between",
        |c, text| (c.sasl.super_users = parse_list(text), true).1,
        |c| Some(c.sasl.super_users.join(",")),
    ),
    text_setting(
        "sasl.every_user",
        "letAnySaslUserDoX",
        "A name that means every SASL user where it stands in an access control list.",
        "a name",
        |c, text| (c.sasl.every_user = Some(text.to_owned()).filter(|name| !name.is_empty()), true).1,
        |c| Some(c.sasl.every_user.clone().unwrap_or_default()),
    ),
    switch_setting(
        "sasl.keep_failed",
        "allowSaslFailedClients",
        "Whether clients that fail at SASL are kept, without an identity. Not those that `auth.required` wants to use it.",
        |c| &mut c.sasl.keep_failed,
        |c| c.sasl.keep_failed,
    ),
    switch_setting(
        "digest_auth.enabled",
        "DigestAuthenticationProvider.enabled",
        "Whether clients can authenticate with the scheme `digest`.",
        |c| &mut c.digest_auth.enabled,
        |c| c.digest_auth.enabled,
    ),
    text_setting(
        "digest_auth.algorithm",
        "DigestAuthenticationProvider.digestAlg",
        "The hash behind `digest` identities: what the access control lists were made with, the same on all servers.",
        "\"SHA1\", \"SHA-256\", \"SHA3-256\", and the others of SHA-2 and SHA-3, and \"MD5\"",
        |c, text| Algorithm::named(text).map(|algorithm| c.digest_auth.algorithm = algorithm).is_some(),
        |c| Some(c.digest_auth.algorithm.name.into()),
    ),
    text_setting(
        "digest_auth.super_digest",
        "DigestAuthenticationProvider.superDigest",
        "Whoever authenticates to this passes every permission check. Never shown or logged.",
        "user:base64(hash(user:password))",
        |c, text| match text.split_once(':') {
            Some((user, digest)) if !user.is_empty() && !digest.is_empty() => (c.digest_auth.super_digest = Some(text.into()), true).1,
            _ => false,
        },
        |_| None,
    ),
    text_setting(
        "admin.four_letter_words",
        "4lw.commands.whitelist",
        "The four-letter words that are answered.",
        "\"*\", or words of conf, cons, crst, dirs, dump, envi, gtmk, hash, isro, mntr, ruok, srst, srvr, stat, stmk, wchc, wchp, wchs, whis, wnod, wses, wtop",
        |c, text| Whitelist::parse(text).map(|words| c.admin.four_letter_words = words).is_some(),
        |c| Some(c.admin.four_letter_words.to_string()),
    ),
    switch_setting(
        "admin.enabled",
        "admin.enableServer",
        "Whether there is an HTTP endpoint for operators: ZooKeeper's commands, metrics, health.",
        |c| &mut c.admin.enabled,
        |c| c.admin.enabled,
    ),
    text_setting(
        "admin.address",
        "admin.serverAddress",
        "Its address. Whoever can reach it can see all settings, sessions and paths.",
        "an IP address or a host name that resolves",
        |c, text| resolve(text).map(|address| c.admin.address = address).is_some(),
        |c| Some(c.admin.address.to_string()),
    ),
    number_setting(
        "admin.port",
        "admin.serverPort",
        "Its port. 0: any free one, which the log names. One that is taken is a warning.",
        (0, 65_535),
        |c, n| c.admin.port = n as u16,
        |c| u64::from(c.admin.port),
    ),
    text_setting(
        "admin.command_path",
        "admin.commandURL",
        "The path that ZooKeeper's commands are found under.",
        "a path that begins with /, and is more than that",
        |c, text| {
            let sound = text.len() > 1 && text.starts_with('/') && !text.ends_with('/') && text.bytes().all(|b| b.is_ascii_graphic());
            sound && (c.admin.command_path = text.into(), true).1
        },
        |c| Some(c.admin.command_path.clone()),
    ),
    switch_setting(
        "admin.https",
        "admin.portUnification",
        "Whether the port takes HTTPS as well, with the certificate of the section `tls`.",
        |c| &mut c.admin.https,
        |c| c.admin.https,
    ),
    switch_setting(
        "admin.https_only",
        "admin.forceHttps",
        "Whether it takes HTTPS alone.",
        |c| &mut c.admin.https_only,
        |c| c.admin.https_only,
    ),
    switch_setting(
        "admin.need_certificate",
        "admin.needClientAuth",
        "Whether who asks must show a certificate that comes from `tls.trust`.",
        |c| &mut c.admin.need_certificate,
        |c| c.admin.need_certificate,
    ),
    number_setting(
        "admin.idle_timeout_ms",
        "admin.idleTimeout",
        "An HTTP connection on which nothing is asked for so long is closed.",
        (100, 86_400_000),
        |c, n| c.admin.idle_timeout_ms = n,
        |c| c.admin.idle_timeout_ms,
    ),
    text_setting(
        "metrics.address",
        "metricsProvider.httpHost",
        "The address of an HTTP endpoint for `/metrics`, `/readyz` and `/livez` alone.",
        "an IP address or a host name that resolves",
        |c, text| resolve(text).map(|address| c.metrics.address = address).is_some(),
        |c| Some(c.metrics.address.to_string()),
    ),
    number_setting(
        "metrics.port",
        "metricsProvider.httpPort",
        "Its port. 0: there is none; `/metrics` is on `admin.port` in any case. 7000 where a zoo.cfg names ZooKeeper's provider for Prometheus and no port.",
        (0, 65_535),
        |c, n| c.metrics.port = n as u16,
        |c| u64::from(c.metrics.port),
    ),
    text_setting(
        "log.level",
        "",
        "The least important messages that are logged. The environment variable FALCONER_LOG wins over it.",
        "off, error, warn, info, debug or trace",
        |c, text| match text {
            "off" | "error" | "warn" | "info" | "debug" | "trace" => (c.log.level = text.into(), true).1,
            _ => false,
        },
        |c| Some(c.log.level.clone()),
    ),
    text_setting(
        "log.format",
        "",
        "How lines of the log look: for people, or an object each.",
        "\"text\" or \"json\"",
        |c, text| match text {
            "text" => (c.log.format = LogFormat::Text, true).1,
            "json" => (c.log.format = LogFormat::Json, true).1,
            _ => false,
        },
        |c| Some(if c.log.format == LogFormat::Text { "text" } else { "json" }.into()),
    ),
    switch_setting(
        "audit.enabled",
        "audit.enable",
        "Whether every change and every refusal is written down, with who it was and from where, as ZooKeeper does it.",
        |c| &mut c.audit.enabled,
        |c| c.audit.enabled,
    ),
    text_setting(
        "audit.file",
        "audit.file",
        "Where to. Empty: standard output.",
        "a path",
        |c, text| {
            c.audit.file = parse_path(text);
            c.audit.file.is_some() || text.is_empty()
        },
        |c| c.audit.file.as_ref().map(|path| path.display().to_string()),
    ),
];

/// The settings as a Markdown table for docs/operating.md.
pub fn settings_table() -> String {
    let defaults = Config::default();
    let under_zoo = Config::zookeeper();
    let mut text = String::from("| setting | in a zoo.cfg | default | allowed | meaning |\n|---|---|---|---|---|\n");
    for setting in SETTINGS {
        let ours = setting.shown(&defaults).unwrap_or_default();
        let theirs = setting.shown(&under_zoo).unwrap_or_default();
        // What is derived later differs only because it is not derived yet.
        let derived = matches!(setting.key, "session.timeout_ms_min" | "session.timeout_ms_max" | "data.log_dir");
        let default = if ours == theirs || derived || setting.zoo == "dataDir" { ours } else { format!("{ours}; {theirs} with a zoo.cfg") };
        text += &format!("| {} | {} | {default} | {} | {} |\n", setting.key, setting.zoo, setting.allowed(), setting.about);
    }
    text
}
