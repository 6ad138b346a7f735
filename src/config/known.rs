//! Facts about ZooKeeper's keys beyond the settings table: where ZooKeeper reads them, which
//! request a protection, and which set nothing here. Keys are given without the prefix
//! `zookeeper.`.

use crate::builder::Protection;
use crate::settings::SETTINGS;

const ELECTION_TIMEOUT: &str = "use replication.election_timeout_ms";
const LINKS: &str = "Falconer manages peer connections differently";
const ADDRESS: &str = "Falconer always accepts several addresses per server and prefers the first";
const CATCH_UP: &str = "lagging servers catch up from the transaction log";
const PEER_TLS: &str = "peers always use mutual TLS 1.3 with AES-256";
/// The key is harmless to ignore, or is checked elsewhere, so there is no warning.
const NO_WARNING: &str = "";
const COMMANDS: &str = "the snapshot and restore commands have no rate limit";
const THROTTLE: &str = "Falconer applies backpressure by bytes and requests in flight";
const UNSUPPORTED: &str = "not supported";
const RUNTIME: &str = "it tunes a part of the Java server that has no counterpart";
const SEGMENTS: &str = "the log uses recycled 64 MiB segments";
const DURABLE: &str = "every write is on disk before it is acknowledged";
const BATCHED: &str = "writes are batched without a timer";
const CLIENT: &str = "it is a client setting";
const CLASS: &str = "Java classes cannot be loaded";
const FORMAT: &str = "Falconer uses its own file formats";

/// Keys that set nothing, with the reason that the warning gives. The first match applies.
static KNOWN: &[(&str, &str)] = &[
    ("connectToLearnerMasterLimit", ELECTION_TIMEOUT),
    ("electionAlg", "there is only one election algorithm"),
    ("syncEnabled", "observers always write a transaction log"),
    ("oraclePath", UNSUPPORTED),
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
    (
        "quorum.auth.*",
        "peers authenticate with peerSecretFile or certificates",
    ),
    ("quorum.cnxn.threads.size", RUNTIME),
    (
        "forward_learner_requests_to_commit_processor_disabled",
        RUNTIME,
    ),
    ("client.certReload", NO_WARNING),
    ("ssl.keyStore.type", NO_WARNING),
    ("ssl.trustStore.type", NO_WARNING),
    ("ssl.sslProvider", NO_WARNING),
    ("ssl.handshakeDetectionTimeoutMillis", NO_WARNING),
    ("ssl.hostnameVerification", NO_WARNING),
    ("ssl.clientHostnameVerification", NO_WARNING),
    ("ssl.allowReverseDnsLookup", NO_WARNING),
    ("ssl.crl", NO_WARNING),
    ("ssl.ocsp", NO_WARNING),
    ("ssl.authProvider", NO_WARNING),
    ("ssl.context.supplier.class", NO_WARNING),
    ("fips-mode", NO_WARNING),
    ("ssl.quorum.keyStore.type", NO_WARNING),
    ("ssl.quorum.trustStore.type", NO_WARNING),
    ("ssl.quorum.clientHostnameVerification", NO_WARNING),
    ("ssl.quorum.crl", NO_WARNING),
    ("ssl.quorum.ocsp", NO_WARNING),
    ("ssl.quorum.context.supplier.class", NO_WARNING),
    ("ssl.quorum.*", PEER_TLS),
    ("sslQuorum", NO_WARNING),
    ("sslQuorumReloadCertFiles", NO_WARNING),
    (
        "authProvider.*",
        "Java classes cannot be loaded, so ACL entries with this provider's scheme match no client",
    ),
    (
        "requireClientAuthScheme",
        "ZooKeeper ignores it too; use enforce.auth.enabled and enforce.auth.schemes",
    ),
    ("jaasLoginRenew", NO_WARNING),
    ("kerberos.canonicalizeHostNames", CLIENT),
    ("kerberos.minReLoginTimeMs", NO_WARNING),
    ("kinit", NO_WARNING),
    ("requireKerberosConfig", NO_WARNING),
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
    ("ssl.client.enable", CLIENT),
    ("log.dir", NO_WARNING),
    ("log.file", NO_WARNING),
    ("log.threshold", NO_WARNING),
    ("console.threshold", NO_WARNING),
    ("root.logger", NO_WARNING),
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
    ("fsync.warningthresholdms", UNSUPPORTED),
    ("flushDelay", BATCHED),
    ("maxWriteQueuePollTime", BATCHED),
    ("maxBatchSize", BATCHED),
    ("snapshot.compression.method", FORMAT),
    ("snapshot.trust.empty", FORMAT),
    ("serializeLastProcessedZxid.enabled", FORMAT),
    ("digest.enabled", FORMAT),
    ("closeSessionTxn.enabled", FORMAT),
    ("datadir.autocreate", UNSUPPORTED),
    ("db.autocreate", UNSUPPORTED),
    ("emulate353TTLNodes", UNSUPPORTED),
    ("enableEagerACLCheck", UNSUPPORTED),
    ("clientTcpKeepAlive", UNSUPPORTED),
    ("maxResponseCacheSize", RUNTIME),
    ("maxGetChildrenResponseCacheSize", RUNTIME),
    ("nio.*", RUNTIME),
    ("netty.*", RUNTIME),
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

/// Keys with an effect that are not in the settings table, besides the membership and the requests
/// for a protection.
const INDIRECT: &[&str] = &[
    "authProvider.*",
    "dynamicConfigFile",
    "enforce.auth.enabled",
    "enforce.auth.schemes",
    "peerType",
    "sessionRequireClientSASLAuth",
    "ssl.protocol",
    "superUser",
    "superUser.*",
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
        || INDIRECT.iter().any(|pattern| matches(pattern, key))
        || is_membership(key) && without_effect(key).is_none()
        || requested_protection(key).is_some()
        || UNSUPPORTED_PROTECTIONS
            .iter()
            .any(|(name, ..)| *name == key)
}

/// Returns the reason why a key has no effect, or `None` if it is not in the table. An empty reason
/// needs no warning.
pub(crate) fn without_effect(key: &str) -> Option<&'static str> {
    KNOWN
        .iter()
        .find(|(pattern, _)| matches(pattern, key))
        .map(|&(_, why)| why)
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

/// Returns an explanation if the value requests a protection that Falconer cannot provide.
pub(crate) fn unsupported_protection(key: &str, value: &str) -> Option<&'static str> {
    let found = UNSUPPORTED_PROTECTIONS
        .iter()
        .find(|(name, harmless, _)| *name == key && value != *harmless && !value.is_empty());
    found.map(|&(.., why)| why)
}

/// Returns the keys that are not in the settings table, for spelling suggestions.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    KNOWN
        .iter()
        .map(|&(name, _)| name)
        .chain(INDIRECT.iter().copied())
}
