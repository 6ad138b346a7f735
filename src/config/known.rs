//! Facts about ZooKeeper's keys beyond the settings table: where ZooKeeper reads them, which
//! request a protection, and which set nothing here. Keys are given without the prefix
//! `zookeeper.`. `zoo_reference` writes docs/reference/zoo-cfg.md from these tables.

use crate::builder::Protection;
use crate::settings::SETTINGS;

const ELECTION_TIMEOUT: &str = "use replication.election_timeout_ms";
const LINKS: &str = "peer links have their own heartbeats, timeouts and retries";
const ADDRESS: &str = "Falconer always accepts several addresses per server and prefers the first";
const CATCH_UP: &str = "the leader decides by itself how a lagging server catches up";
const PEER_TLS: &str = "peers always use mutual TLS 1.3 with AES-256";
const COMMANDS: &str = "the snapshot and restore commands have no rate limit";
const THROTTLE: &str = "Falconer applies backpressure by bytes and requests in flight";
const RUNTIME: &str = "it tunes a part of the Java server that has no counterpart";
const SEGMENTS: &str = "the log uses recycled 64 MiB segments";
const DURABLE: &str = "every write is on disk before it is acknowledged";
const BATCHED: &str = "writes are batched without a timer";
const CLIENT: &str = "it is a client setting";
const CLASS: &str = "Java classes cannot be loaded";
const FORMAT: &str = "Falconer uses its own file formats";
const OBSERVER_LOG: &str = "observers always write a transaction log";
const PEER_LOGIN: &str = "peers authenticate with peerSecretFile or certificates";
const RELOAD: &str = "changed certificate files are always reloaded";
const STORE_TYPE: &str = "the format is detected from the contents of the file";
const CHECKED: &str = "it requests a protection, which is checked separately";
const NO_TICKET: &str =
    "the server uses the system's Kerberos library and needs no ticket of its own";
const LOGGING: &str = "the server logs to standard error; see log.level and log.format";

/// Keys that set nothing, with the reason that the warning gives. The first match applies.
static KNOWN: &[(&str, &str)] = &[
    ("connectToLearnerMasterLimit", ELECTION_TIMEOUT),
    ("electionAlg", "there is only one election algorithm"),
    ("syncEnabled", OBSERVER_LOG),
    ("observer.syncEnabled", OBSERVER_LOG),
    (
        "oraclePath",
        "there is no oracle, so an ensemble of two needs both servers; add a third voter",
    ),
    ("commitLogCount", CATCH_UP),
    ("snapshotSizeFactor", CATCH_UP),
    ("cnxTimeout", LINKS),
    ("quorumCnxnTimeoutMs", LINKS),
    ("electionPortBindRetry", LINKS),
    ("tcpKeepAlive", LINKS),
    ("fastleader.minNotificationInterval", LINKS),
    ("fastleader.maxNotificationInterval", LINKS),
    ("leaderConnectDelayDuringRetryMs", LINKS),
    ("leaderServes", "the leader always serves clients"),
    ("maxTimeToWaitForEpoch", ELECTION_TIMEOUT),
    ("forceSnapshotSync", CATCH_UP),
    ("leader.maxTimeToWaitForEpoch", ELECTION_TIMEOUT),
    ("leader.maxConcurrentSnapSyncs", CATCH_UP),
    ("leader.maxConcurrentDiffSyncs", CATCH_UP),
    ("leader.ackLoggingFrequency", RUNTIME),
    ("follower.skipLearnerRequestToNextProcessor", RUNTIME),
    ("leader.*", LINKS),
    ("learner.*", LINKS),
    ("follower.*", LINKS),
    ("observer.*", LINKS),
    ("observerMaster.*", LINKS),
    ("maxConcurrentSnapSyncs", CATCH_UP),
    ("maxConcurrentDiffSyncs", CATCH_UP),
    ("multiAddress.enabled", ADDRESS),
    ("multiAddress.reachabilityCheckEnabled", ADDRESS),
    ("multiAddress.reachabilityCheckTimeoutMs", ADDRESS),
    ("quorum.auth.*", PEER_LOGIN),
    ("quorum.cnxn.threads.size", RUNTIME),
    (
        "forward_learner_requests_to_commit_processor_disabled",
        RUNTIME,
    ),
    ("ssl.quorum.*", PEER_TLS),
    (
        "authProvider.*",
        "Java classes cannot be loaded, so ACL entries with this provider's scheme match no client",
    ),
    (
        "requireClientAuthScheme",
        "ZooKeeper ignores it too; use enforce.auth.enabled and enforce.auth.schemes",
    ),
    ("kerberos.canonicalizeHostNames", PEER_LOGIN),
    (
        "java.security.krb5.conf",
        "set the environment variable KRB5_CONFIG",
    ),
    (
        "java.net.preferIPv4Stack",
        "a wildcard address accepts both IPv4 and IPv6",
    ),
    ("client.secure", CLIENT),
    ("clientCnxnSocket", CLIENT),
    ("disableAutoWatchReset", CLIENT),
    ("request.timeout", CLIENT),
    ("sasl.client", CLIENT),
    ("sasl.client.*", CLIENT),
    ("sasl.clientconfig", CLIENT),
    ("server.principal", CLIENT),
    ("server.realm", CLIENT),
    ("shuffleDnsResponse", CLIENT),
    ("hostProvider.*", CLIENT),
    ("ssl.client.enable", CLIENT),
    ("ssl.client.keyStore.*", CLIENT),
    (
        "IPAuthenticationProvider.usexforwardedfor",
        "the source address of the connection is always used",
    ),
    ("admin.httpVersion", "the admin server always uses HTTP/1.1"),
    ("admin.rateLimiterIntervalInMS", COMMANDS),
    ("admin.snapshot.*", COMMANDS),
    ("admin.restore.*", COMMANDS),
    (
        "metricsProvider.className",
        "/metrics and mntr are built in",
    ),
    ("metricsProvider.exportJvmInfo", RUNTIME),
    ("metricsProvider.numWorkerThreads", RUNTIME),
    ("metricsProvider.maxQueueSize", RUNTIME),
    ("metricsProvider.workerShutdownTimeoutMs", RUNTIME),
    (
        "metricsProvider.*",
        "for metrics over HTTPS, use the admin port",
    ),
    (
        "audit.impl.class",
        "Java classes cannot be loaded; the audit log uses ZooKeeper's default format",
    ),
    ("connection_throttle_*", THROTTLE),
    ("connectionMaxTokens", THROTTLE),
    ("connectionTokenFillTime", THROTTLE),
    ("connectionTokenFillCount", THROTTLE),
    ("connectionFreezeTime", THROTTLE),
    ("connectionDropIncrease", THROTTLE),
    ("connectionDropDecrease", THROTTLE),
    ("connectionDecreaseRatio", THROTTLE),
    ("request_throttle_*", THROTTLE),
    ("request_throttler.*", THROTTLE),
    ("request_stale_*", THROTTLE),
    ("requestThrottleLimit", THROTTLE),
    ("requestThrottleStallTime", THROTTLE),
    ("requestThrottleDropStale", THROTTLE),
    ("requestStaleLatencyCheck", THROTTLE),
    ("requestStaleConnectionCheck", THROTTLE),
    ("throttled_op_wait_time", THROTTLE),
    ("throttledOpWaitTime", THROTTLE),
    ("largeRequestMaxBytes", THROTTLE),
    ("largeRequestThreshold", THROTTLE),
    (
        "jute.maxbuffer.extrasize",
        "transactions have a fixed size limit",
    ),
    ("preAllocSize", SEGMENTS),
    ("txnLogSizeLimitInKb", SEGMENTS),
    (
        "autopurge.purgeInterval",
        "old snapshots and log segments are purged after every snapshot",
    ),
    ("forceSync", DURABLE),
    (
        "fsync.warningthresholdms",
        "`falconer status` and the metrics report slow log writes",
    ),
    ("flushDelay", BATCHED),
    ("maxWriteQueuePollTime", BATCHED),
    ("maxBatchSize", BATCHED),
    ("snapshot.compression.method", FORMAT),
    ("snapshot.trust.empty", FORMAT),
    ("serializeLastProcessedZxid.enabled", FORMAT),
    (
        "digest.enabled",
        "the tree always has a digest; data.scrub_interval_ms controls the checks",
    ),
    ("closeSessionTxn.enabled", FORMAT),
    (
        "db.autocreate",
        "a voter that has lost its data fetches it from the leader before it votes",
    ),
    (
        "emulate353TTLNodes",
        "the TTL format of ZooKeeper 3.5.3 is not supported",
    ),
    (
        "enableEagerACLCheck",
        "the leader checks the ACLs of all writes",
    ),
    (
        "clientTcpKeepAlive",
        "a dead connection is closed when its session expires",
    ),
    ("maxResponseCacheSize", RUNTIME),
    ("maxGetChildrenResponseCacheSize", RUNTIME),
    ("nio.*", RUNTIME),
    ("netty.*", RUNTIME),
    ("advancedFlowControlEnabled", RUNTIME),
    ("outstandingHandshake.limit", RUNTIME),
    ("commitProcessor.*", RUNTIME),
    ("serverCnxnFactory", RUNTIME),
    ("watchManagerName", RUNTIME),
    ("watcherCleanThreadsNum", RUNTIME),
    ("watcherCleanIntervalInSeconds", RUNTIME),
    ("watcherCleanThreshold", RUNTIME),
    ("maxInProcessingDeadWatchers", RUNTIME),
    ("bitHashCacheSize", RUNTIME),
    ("messageTracker.*", RUNTIME),
    ("jvm.pause.*", RUNTIME),
    ("jmx.*", RUNTIME),
    ("pathStats.*", RUNTIME),
    ("intBufferStartingSizeBytes", RUNTIME),
];

/// Keys that set nothing and need no warning, because ignoring them is harmless or they are checked
/// elsewhere. The manual gives the reason. They take precedence over [`KNOWN`].
static SILENT: &[(&str, &str)] = &[
    ("client.certReload", RELOAD),
    ("sslQuorumReloadCertFiles", RELOAD),
    ("ssl.keyStore.type", STORE_TYPE),
    ("ssl.trustStore.type", STORE_TYPE),
    ("ssl.server.trustStore.type", STORE_TYPE),
    ("ssl.quorum.keyStore.type", STORE_TYPE),
    ("ssl.quorum.trustStore.type", STORE_TYPE),
    ("ssl.sslProvider", "TLS is always provided by rustls"),
    (
        "ssl.handshakeDetectionTimeoutMillis",
        "limits.handshake_timeout_ms covers the whole handshake",
    ),
    (
        "ssl.hostnameVerification",
        "on the client port, only clients verify host names",
    ),
    (
        "ssl.allowReverseDnsLookup",
        "the server makes no reverse DNS lookups",
    ),
    (
        "ssl.quorum.clientHostnameVerification",
        "ssl.quorum.hostnameVerification applies to both ends of a peer link",
    ),
    ("fips-mode", "Falconer has no FIPS mode"),
    ("ssl.clientHostnameVerification", CHECKED),
    ("ssl.crl", CHECKED),
    ("ssl.ocsp", CHECKED),
    ("ssl.authProvider", CHECKED),
    ("ssl.context.supplier.class", CHECKED),
    ("ssl.quorum.crl", CHECKED),
    ("ssl.quorum.ocsp", CHECKED),
    ("ssl.quorum.context.supplier.class", CHECKED),
    ("ssl.quorum.server.trustStore.location", CHECKED),
    ("sslQuorum", CHECKED),
    ("jaasLoginRenew", NO_TICKET),
    ("kerberos.minReLoginTimeMs", NO_TICKET),
    ("kerberos.shutdownTimeoutMs", NO_TICKET),
    ("kinit", NO_TICKET),
    ("requireKerberosConfig", NO_TICKET),
    ("log.dir", LOGGING),
    ("log.file", LOGGING),
    ("log.threshold", LOGGING),
    ("console.threshold", LOGGING),
    ("root.logger", LOGGING),
];

/// System properties that have no prefix. ZooKeeper ignores them in a zoo.cfg.
const UNPREFIXED: &[&str] = &[
    "java.net.preferIPv4Stack",
    "java.security.auth.login.config",
    "java.security.krb5.conf",
    "jute.*",
    "readonlymode.enabled",
    "znode.container.*",
];

/// Keys with an effect that ZooKeeper reads only from a zoo.cfg, besides the membership.
const FILE_ONLY: &[&str] = &[
    "autopurge.*",
    "clientPort",
    "clientPortAddress",
    "clientPortListenBacklog",
    "dataDir",
    "dataLogDir",
    "dynamicConfigFile",
    "initLimit",
    "localSessionsEnabled",
    "localSessionsUpgradingEnabled",
    "maxClientCnxns",
    "maxSessionTimeout",
    "metricsProvider.*",
    "minSessionTimeout",
    "observerMasterPort",
    "peerType",
    "portUnification",
    "quorum.auth.*",
    "quorumListenOnAllIPs",
    "reconfigEnabled",
    "secureClientPort",
    "secureClientPortAddress",
    "sslQuorum",
    "standaloneEnabled",
    "syncLimit",
    "tickTime",
];

/// Keys with an effect that are not in the settings table, each with a description for the manual.
/// The membership and the protections that the server only checks for are not listed.
const INDIRECT: &[(&str, &str)] = &[
    (
        "authProvider.*",
        "Sets `auth.schemes`, for ZooKeeper's SASL and X.509 providers. Any other class is \
         ignored with a warning.",
    ),
    (
        "dynamicConfigFile",
        "Sets `ensemble.servers` from that file. The server saves membership changes there.",
    ),
    (
        "enforce.auth.enabled",
        "Sets `auth.required`. Needs `enforce.auth.schemes`.",
    ),
    (
        "enforce.auth.schemes",
        "Sets `auth.required`. Needs `enforce.auth.enabled`.",
    ),
    (
        "metricsProvider.className",
        "Sets `metrics.port` to 7000, for a class named `PrometheusMetricsProvider`, such as \
         ZooKeeper's or Pulsar's. Any other class is ignored with a warning.",
    ),
    (
        "peerType",
        "Compared with the role in this server's `server.N` line. If they differ, that line \
         counts and the server warns.",
    ),
    (
        "sessionRequireClientSASLAuth",
        "Sets `auth.required` to `sasl`.",
    ),
    (
        "ssl.protocol",
        "Sets `tls.versions` to one version, unless `ssl.enabledProtocols` is set.",
    ),
    (
        "ssl.server.trustStore.location",
        "Sets `tls.trust`. `ssl.trustStore.location` then only verifies the servers that are asked \
         for their status over a client port. With `ssl.clientAuth=need`, these answer only if \
         this store admits the asking server's certificate.",
    ),
    (
        "ssl.server.trustStore.password",
        "Sets `tls.trust_password`, for `ssl.server.trustStore.location`.",
    ),
    (
        "ssl.server.trustStore.passwordPath",
        "Sets `tls.trust_password_file`, for `ssl.server.trustStore.location`.",
    ),
    (
        "sslQuorum",
        "Sets `links.certificate` and the other peer TLS settings from `ssl.quorum.*`. The server \
         does not start if it has neither those nor a `peerSecretFile`.",
    ),
    ("superUser", "Sets `sasl.super_users`."),
    ("superUser.*", "Sets `sasl.super_users`."),
];

/// Protections that Falconer cannot provide: the key, the value that does not request it, and the
/// explanation.
const UNSUPPORTED_PROTECTIONS: &[(&str, &str, &str)] = &[
    ("ssl.authProvider", "x509", CLASS),
    (
        "ssl.clientHostnameVerification",
        "false",
        "client certificates are not matched against client addresses",
    ),
    ("ssl.context.supplier.class", "", CLASS),
    (
        "ssl.ocsp",
        "false",
        "OCSP is not supported; set ssl.crlFile to a file of revocation lists",
    ),
    ("ssl.quorum.context.supplier.class", "", CLASS),
    (
        "ssl.quorum.ocsp",
        "false",
        "OCSP is not supported; set ssl.quorum.crlFile to a file of revocation lists",
    ),
    (
        "ssl.quorum.server.trustStore.location",
        "",
        "ssl.quorum.trustStore.location verifies both ends of a peer link, so put the CAs of \
         all servers there",
    ),
];

/// Whether `key` is `pattern`. A pattern that ends in `*` matches every key with that prefix.
fn matches(pattern: &str, key: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => key.len() > start.len() && key.starts_with(start),
        None => key == pattern,
    }
}

pub(crate) fn is_unprefixed(key: &str) -> bool {
    UNPREFIXED.iter().any(|pattern| matches(pattern, key))
}

pub(crate) fn is_file_only(key: &str) -> bool {
    is_membership(key) || FILE_ONLY.iter().any(|pattern| matches(pattern, key))
}

/// Whether `key` (without the prefix `zookeeper.`) is a membership key.
pub(crate) fn is_membership(key: &str) -> bool {
    ["server.", "group.", "weight."]
        .iter()
        .any(|start| key.starts_with(start))
}

/// Whether the key can change what the server does.
pub(crate) fn has_effect(key: &str) -> bool {
    SETTINGS.iter().any(|setting| setting.zoo_key() == key)
        || indirect_effect(key).is_some()
        || (is_membership(key) && without_effect(key).is_none())
        || requested_protection(key).is_some()
        || refusal(key).is_some()
}

/// Why a key sets nothing.
pub(crate) struct NoEffect {
    pub reason: &'static str,
    /// Whether the server reports the key at startup.
    pub warns: bool,
}

/// Returns the text of the first entry of `table` that matches `key`.
fn look_up(table: &[(&str, &'static str)], key: &str) -> Option<&'static str> {
    let entry = table.iter().find(|(pattern, _)| matches(pattern, key));
    entry.map(|&(_, text)| text)
}

/// Returns why a key has no effect, or `None` if the tables do not list it.
pub(crate) fn without_effect(key: &str) -> Option<NoEffect> {
    let silent = look_up(SILENT, key);
    let reason = silent.or_else(|| look_up(KNOWN, key))?;
    let warns = silent.is_none();
    Some(NoEffect { reason, warns })
}

/// Describes the effect of a key that is not in the settings table.
pub(crate) fn indirect_effect(key: &str) -> Option<&'static str> {
    look_up(INDIRECT, key)
}

/// Explains why ZooKeeper ignores a system property that looks like a setting. Returns `None` for
/// other JVM options.
pub(crate) fn ignored_jvm_option(key: &str) -> Option<&'static str> {
    let why = if is_file_only(key) {
        "ZooKeeper reads this key only from the zoo.cfg"
    } else {
        "the name of this system property starts with \"zookeeper.\""
    };
    has_effect(key).then_some(why)
}

/// Returns the protection that a boolean key requests, if it has no setting of its own.
pub(crate) fn requested_protection(key: &str) -> Option<Protection> {
    Some(match key {
        "ssl.crl" => Protection::ClientRevocation,
        "ssl.quorum.crl" => Protection::PeerRevocation,
        "sslQuorum" => Protection::PeerEncryption,
        "quorum.auth.enableSasl"
        | "quorum.auth.learnerRequireSasl"
        | "quorum.auth.serverRequireSasl" => Protection::PeerAuthentication,
        _ => return None,
    })
}

/// If `key` can request a protection that Falconer cannot provide, returns the value that does not
/// request it, and the explanation.
pub(crate) fn refusal(key: &str) -> Option<(&'static str, &'static str)> {
    let entry = UNSUPPORTED_PROTECTIONS
        .iter()
        .find(|(name, ..)| *name == key);
    entry.map(|&(_, harmless, why)| (harmless, why))
}

/// Returns an explanation if the value requests a protection that Falconer cannot provide.
pub(crate) fn unsupported_protection(key: &str, value: &str) -> Option<&'static str> {
    let (harmless, why) = refusal(key)?;
    (value != harmless && !value.is_empty()).then_some(why)
}

/// Returns the keys that are not in the settings table, for spelling suggestions.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    let entries = KNOWN.iter().chain(SILENT).chain(INDIRECT);
    entries.map(|&(name, _)| name)
}
