//! ZooKeeper keys that are accepted but set nothing, each with the reason that the warning gives. Keys with an effect are in
//! `settings`. Keys that are unsafe to ignore are also checked in `demands`.

const SILENCE: &str = "use replication.election_timeout_ms";
const LINKS: &str = "Falconer manages peer connections differently";
const ADDRESS: &str = "Falconer always accepts several addresses per server and prefers the first";
const FED: &str = "lagging servers catch up from the transaction log";
const PEER_TLS: &str = "peers always use mutual TLS 1.3 with AES-256";
/// The key is harmless to ignore, or is checked elsewhere, so there is no warning.
const NOTHING: &str = "";
const COMMANDS: &str = "the snapshot and restore commands are always available to operators, without a rate limit";
const THROTTLE: &str = "Falconer applies backpressure by bytes and requests in flight";
const LATER: &str = "not supported";
const RUNTIME: &str = "it tunes a part of the Java server that has no counterpart";
const SEGMENTS: &str = "the log uses recycled 64 MiB segments";
const DURABLE: &str = "every write is on disk before it is acknowledged";
const GROUPED: &str = "writes are batched without a timer";
const FORMAT: &str = "Falconer uses its own file formats";

/// Key and reason. A key that ends in `*` matches every key with that prefix. The first match applies.
static KNOWN: &[(&str, &str)] = &[
    ("connectToLearnerMasterLimit", SILENCE),
    ("electionAlg", "there is only one election algorithm"),
    ("syncEnabled", "observers always write a transaction log"),
    ("oraclePath", LATER),
    ("commitLogCount", FED),
    ("snapshotSizeFactor", FED),
    ("cnxTimeout", LINKS),
    ("quorumCnxnTimeoutMs", LINKS),
    ("electionPortBindRetry", LINKS),
    ("tcpKeepAlive", LINKS),
    ("fastleader.minNotificationInterval", LINKS),
    ("fastleader.maxNotificationInterval", LINKS),
    ("leaderConnectDelayDuringRetryMs", LINKS),
    ("leaderServes", "the leader always serves clients"),
    ("leader.*", LINKS),
    ("learner.*", LINKS),
    ("follower.*", LINKS),
    ("observer.*", LINKS),
    ("observerMaster.*", LINKS),
    ("maxConcurrentSnapSyncs", FED),
    ("maxConcurrentDiffSyncs", FED),
    ("multiAddress.enabled", ADDRESS),
    ("multiAddress.reachabilityCheckEnabled", ADDRESS),
    ("multiAddress.reachabilityCheckTimeoutMs", ADDRESS),
    ("quorum.auth.*", "peers authenticate with peerSecretFile or certificates"),
    ("quorum.cnxn.threads.size", RUNTIME),
    ("forward_learner_requests_to_commit_processor_disabled", RUNTIME),
    ("client.certReload", NOTHING),
    ("ssl.keyStore.type", NOTHING),
    ("ssl.trustStore.type", NOTHING),
    ("ssl.sslProvider", NOTHING),
    ("ssl.handshakeDetectionTimeoutMillis", NOTHING),
    ("ssl.hostnameVerification", NOTHING),
    ("ssl.clientHostnameVerification", NOTHING),
    ("ssl.allowReverseDnsLookup", NOTHING),
    ("ssl.crl", NOTHING),
    ("ssl.ocsp", NOTHING),
    ("ssl.authProvider", NOTHING),
    ("ssl.context.supplier.class", NOTHING),
    ("fips-mode", NOTHING),
    ("ssl.quorum.keyStore.type", NOTHING),
    ("ssl.quorum.trustStore.type", NOTHING),
    ("ssl.quorum.clientHostnameVerification", NOTHING),
    ("ssl.quorum.crl", NOTHING),
    ("ssl.quorum.ocsp", NOTHING),
    ("ssl.quorum.context.supplier.class", NOTHING),
    ("ssl.quorum.*", PEER_TLS),
    ("sslQuorum", NOTHING),
    ("sslQuorumReloadCertFiles", NOTHING),
    ("authProvider.*", "Java classes cannot be loaded, so ACL entries with this provider's scheme match no client"),
    ("requireClientAuthScheme", "ZooKeeper ignores it too; use enforce.auth.enabled and enforce.auth.schemes"),
    ("jaasLoginRenew", NOTHING),
    ("kerberos.canonicalizeHostNames", "it is a client setting"),
    ("IPAuthenticationProvider.usexforwardedfor", "the source address of the connection is always used"),
    ("admin.httpVersion", "the admin server always uses HTTP/1.1"),
    ("admin.rateLimiterIntervalInMS", COMMANDS),
    ("admin.snapshot.*", COMMANDS),
    ("admin.restore.*", COMMANDS),
    ("metricsProvider.className", "/metrics and mntr are built in"),
    ("metricsProvider.exportJvmInfo", RUNTIME),
    ("metricsProvider.*", "for metrics over HTTPS, use the admin port"),
    ("audit.impl.class", "Java classes cannot be loaded; the audit log uses ZooKeeper's default format"),
    ("connection_throttle_*", THROTTLE),
    ("connectionMaxTokens", THROTTLE),
    ("connectionTokenFillTime", THROTTLE),
    ("connectionTokenFillCount", THROTTLE),
    ("connectionFreezeTime", THROTTLE),
    ("connectionDropIncrease", THROTTLE),
    ("connectionDropDecrease", THROTTLE),
    ("connectionDecreaseRatio", THROTTLE),
    ("request_throttle_*", THROTTLE),
    ("request_stale_*", THROTTLE),
    ("requestThrottleLimit", THROTTLE),
    ("requestThrottleStallTime", THROTTLE),
    ("requestThrottleDropStale", THROTTLE),
    ("requestStaleLatencyCheck", THROTTLE),
    ("requestStaleConnectionCheck", THROTTLE),
    ("throttled_op_wait_time", THROTTLE),
    ("largeRequestMaxBytes", THROTTLE),
    ("largeRequestThreshold", THROTTLE),
    ("jute.maxbuffer.extrasize", "transactions have a fixed size limit"),
    ("preAllocSize", SEGMENTS),
    ("txnLogSizeLimitInKb", SEGMENTS),
    ("autopurge.purgeInterval", "old snapshots and log segments are purged after every snapshot"),
    ("forceSync", DURABLE),
    ("fsync.warningthresholdms", LATER),
    ("flushDelay", GROUPED),
    ("maxWriteQueuePollTime", GROUPED),
    ("maxBatchSize", GROUPED),
    ("snapshot.compression.method", FORMAT),
    ("snapshot.trust.empty", FORMAT),
    ("serializeLastProcessedZxid.enabled", FORMAT),
    ("digest.enabled", FORMAT),
    ("closeSessionTxn.enabled", FORMAT),
    ("datadir.autocreate", LATER),
    ("db.autocreate", LATER),
    ("emulate353TTLNodes", LATER),
    ("enableEagerACLCheck", LATER),
    ("clientTcpKeepAlive", LATER),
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

/// Returns the reason why a ZooKeeper key (without the prefix `zookeeper.`) has no effect, or `None` if it is not in the table.
pub(super) fn without_effect(key: &str) -> Option<&'static str> {
    let matches = |name: &str| match name.strip_suffix('*') {
        Some(start) => key.len() > start.len() && key.starts_with(start),
        None => key == name,
    };
    KNOWN.iter().find(|(name, _)| matches(name)).map(|&(_, why)| why)
}

/// Returns all keys in the table, for spelling suggestions.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    KNOWN.iter().map(|&(name, _)| name)
}
