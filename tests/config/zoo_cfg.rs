//! The keys, defaults, value syntax and errors of a zoo.cfg.

use super::{error, load_text, write, zoo};
use falconer_auth::tls::ClientAuth;
use falconer_config::{ConfigError, ConfigSources, LogFormat, SETTINGS, Settings, load};
use std::path::Path;
use tempfile::TempDir;

#[test]
fn a_zoo_cfg_has_the_defaults_of_zookeeper() {
    let config = zoo("dataDir=/var/zk\nclientPort=2181\n");
    assert_eq!(config.client_address().to_string(), "0.0.0.0:2181");
    assert_eq!(
        (
            config.client.connections_per_address_max,
            config.client.limit_loopback
        ),
        (60, true)
    );
    assert_eq!(
        (
            config.session.tick_time_ms,
            config.session.timeout_ms_min,
            config.session.timeout_ms_max
        ),
        (3000, 6000, 60_000)
    );
    assert!(!config.features.extended_types);
    assert_eq!(
        (
            config.client.requests_outstanding_max,
            config.client.frame_bytes_max
        ),
        (0, 0xfffff)
    );
}

#[test]
fn an_empty_log_directory_means_the_data_directory() {
    let config = zoo("dataDir=/d\nclientPort=1\ndataLogDir=\n");
    assert_eq!(config.data.log_dir, config.data.dir);
}

/// Covers every key that has an effect, with and without the prefix `zookeeper.`.
#[test]
fn all_keys_of_a_zoo_cfg_with_and_without_prefix() {
    let lines = [
        "tickTime=100",
        "dataDir=/d",
        "dataLogDir=/l",
        "clientPort=2185",
        "clientPortAddress=127.0.0.2",
        "clientPortListenBacklog=77",
        "maxClientCnxns=5",
        "maxCnxns=6",
        "multiRead.maxOps=1000",
        "multiRead.maxResponseBytes=67108864",
        "minSessionTimeout=300",
        "maxSessionTimeout=900",
        "client.portUnification=true",
        "secureClientPort=2281",
        "secureClientPortAddress=127.0.0.3",
        "ssl.keyStore.location=tests/tls/server.jks",
        "ssl.keyStore.password=changeit",
        "ssl.keyStore.passwordPath=",
        "ssl.trustStore.location=tests/tls/trust.p12",
        "ssl.trustStore.password=changeit",
        "ssl.trustStore.passwordPath=",
        "ssl.crlFile=tests/tls/revocations.pem",
        "ssl.clientAuth=want",
        "ssl.enabledProtocols=TLSv1.3",
        "ssl.ciphersuites=TLS_AES_128_GCM_SHA256",
        "snapCount=10",
        "snapSizeLimitInKb=11",
        "globalOutstandingLimit=12",
        "autopurge.snapRetainCount=13",
        "initLimit=17",
        "syncLimit=18",
        "readonlymode.enabled=true",
        "localSessionsEnabled=true",
        "localSessionsUpgradingEnabled=true",
        "observerMasterPort=2191",
        "quorumListenOnAllIPs=true",
        "peerSecretFile=/s",
        "ssl.quorum.keyStore.location=tests/tls/server.jks",
        "ssl.quorum.keyStore.password=changeit",
        "ssl.quorum.keyStore.passwordPath=",
        "ssl.quorum.trustStore.location=tests/tls/trust.p12",
        "ssl.quorum.trustStore.password=changeit",
        "ssl.quorum.trustStore.passwordPath=",
        "ssl.quorum.crlFile=tests/tls/revocations.pem",
        "ssl.quorum.hostnameVerification=false",
        "portUnification=false",
        "zookeeperPasswords=true",
        "learnerQuorumPort=0",
        "learnerElectionPort=3889",
        "learnerAddress=127.0.0.6",
        "learnersAllowed=10.0.0.1, 10.0.0.2",
        "jute.maxbuffer=0x200000",
        "extendedTypesEnabled=true",
        "enforceQuota=true",
        "skipACL=yes",
        "reconfigEnabled=true",
        "standaloneEnabled=false",
        "znode.container.checkIntervalMs=14",
        "znode.container.maxPerMinute=15",
        "znode.container.maxNeverUsedIntervalMs=16",
        "DigestAuthenticationProvider.superDigest=super:xyz=",
        "DigestAuthenticationProvider.digestAlg=SHA-256",
        "ensembleAuthName=one, two",
        "DigestAuthenticationProvider.enabled=true",
        "4lw.commands.whitelist=ruok, mntr",
        "nio.sessionlessCnxnTimeout=1700",
        "X509AuthenticationProvider.superUser=CN=admin",
        "java.security.auth.login.config=",
        "sasl.serverconfig=Own",
        "SASLAuthenticationProvider.superPassword=x",
        "letAnySaslUserDoX=all",
        "allowSaslFailedClients=true",
        "security.auth_to_local=DEFAULT",
        "kerberos.removeHostFromPrincipal=true",
        "kerberos.removeRealmFromPrincipal=true",
        "admin.enableServer=true",
        "admin.serverAddress=127.0.0.4",
        "admin.serverPort=8081",
        "admin.commandURL=/c",
        "admin.portUnification=true",
        "admin.forceHttps=true",
        "admin.needClientAuth=true",
        "admin.idleTimeout=500",
        "admin.snapshot.enabled=false",
        "admin.restore.enabled=false",
        "metricsProvider.httpHost=127.0.0.5",
        "metricsProvider.httpPort=7001",
        "audit.enable=true",
        "audit.file=/a",
        "datadir.autocreate=false",
    ];
    let config = zoo(&lines.join("\n"));
    let prefixed = lines.map(|line| {
        if line.starts_with("skipACL") {
            line.to_owned()
        } else {
            format!("zookeeper.{line}")
        }
    });
    assert_eq!(zoo(&prefixed.join("\n")), config);
    assert_eq!(
        lines.len(),
        SETTINGS.iter().filter(|s| !s.zoo.is_empty()).count(),
        "this test must cover every key"
    );
    let learners = &config.learners;
    assert_eq!(
        (
            learners.are_expected(),
            learners.election_port,
            learners.allowed.len()
        ),
        (false, 3889, 2)
    );
    assert!(
        config.replication.feed_observers
            && !zoo("dataDir=/d\nobserverMasterPort=0")
                .replication
                .feed_observers
    );
    assert_eq!(config.client_address().to_string(), "127.0.0.2:2185");
    assert_eq!(
        (
            config.client.backlog,
            config.client.connections_per_address_max,
            config.client.connections_max
        ),
        (77, 5, 6)
    );
    assert_eq!(
        (
            config.session.tick_time_ms,
            config.session.timeout_ms_min,
            config.session.timeout_ms_max
        ),
        (100, 300, 900)
    );
    assert_eq!(
        (config.data.dir.as_path(), config.data.log_dir.as_path()),
        (Path::new("/d"), Path::new("/l"))
    );
    assert_eq!(
        (
            config.data.snapshot_txns,
            config.data.snapshot_log_kb,
            config.data.snapshots_retained
        ),
        (10, Some(11), 13)
    );
    assert_eq!(
        (
            config.client.requests_outstanding_max,
            config.client.frame_bytes_max
        ),
        (12, 2 << 20)
    );
    assert_eq!(
        config.replication.peer_secret_file.as_deref(),
        Some(Path::new("/s"))
    );
    assert_eq!(
        (
            config.replication.init_limit_ticks,
            config.replication.sync_limit_ticks
        ),
        (17, 18)
    );
    assert!(config.replication.listen_on_all_addresses && config.ensemble.is_none());
    assert!(
        config.features.extended_types
            && config.features.enforce_quota
            && config.features.skip_acl
            && config.features.reconfig
    );
    assert!(!config.features.standalone && !config.data.create_dirs);
    let container = &config.container;
    assert_eq!(
        (
            container.check_interval_ms,
            container.deletions_per_minute_max,
            container.never_used_ms
        ),
        (14, 15, 16)
    );
    assert_eq!(
        config.digest_auth.super_digest.as_deref(),
        Some("super:xyz=")
    );
    assert_eq!(config.admin.four_letter_words.to_string(), "mntr, ruok");
    assert_eq!(config.limits.handshake_timeout_ms, 1700);
    assert!(!config.admin.snapshot_enabled && !config.admin.restore_enabled);
    assert!(config.client.plaintext && config.client.tls_on_port);
    assert_eq!(config.tls_address().unwrap().to_string(), "127.0.0.3:2281");
    assert_eq!(
        (config.tls.clients, config.tls.versions.join(" ").as_str()),
        (ClientAuth::Want, "TLSv1.3")
    );
    assert_eq!(
        (
            config.auth.super_certificate.as_deref(),
            config.sasl.jaas_section.as_str()
        ),
        (Some("CN=admin"), "Own")
    );
    assert!(config.sasl.keep_failed && config.sasl.every_user.as_deref() == Some("all"));
    assert_eq!(
        (
            config.digest_auth.algorithm.name,
            config.auth.ensembles.join(" ").as_str()
        ),
        ("SHA-256", "one two")
    );
    assert_eq!(
        (config.metrics.address, config.metrics.port),
        ([127, 0, 0, 5].into(), 7001)
    );
}

#[test]
fn a_zoo_cfg_accepts_falconer_settings() {
    let config = zoo("dataDir=/d\nlog.format=json\nthreads.shards=3\n");
    assert_eq!(
        (config.log.format, config.threads.shards),
        (LogFormat::Json, Some(3))
    );
    let twice = error("zoo.cfg", "dataDir=/d\nclient.port=1\n");
    assert!(
        twice.contains("unknown key \"client.port\""),
        "only the ZooKeeper key is accepted: {twice}"
    );
}

#[test]
fn long_intervals_that_zookeeper_accepts_load() {
    let timeouts = |tick_ms: u32| {
        let session = zoo(&format!("dataDir=/d\ntickTime={tick_ms}")).session;
        (session.timeout_ms_min, session.timeout_ms_max)
    };
    assert_eq!(timeouts(3_600_000), (7_200_000, 72_000_000));
    let longest = i32::MAX as u32;
    assert_eq!(timeouts(longest), (longest, longest));
    let container =
        zoo("dataDir=/d\nznode.container.maxNeverUsedIntervalMs=9223372036854775807").container;
    assert_eq!(container.never_used_ms, i64::MAX as u64);
}

#[test]
fn zookeepers_sample_file_loads_with_one_warning() {
    let text = "# The number of milliseconds of each tick\ntickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir=/tmp/zookeeper\n\
                clientPort=2181\n#maxClientCnxns=60\nautopurge.purgeInterval=1\nmetricsProvider.httpPort=7000\n";
    let loaded = load_text("zoo.cfg", text).unwrap();
    assert_eq!(
        (
            loaded.config.session.timeout_ms_min,
            loaded.config.session.timeout_ms_max
        ),
        (4000, 40_000)
    );
    assert_eq!(
        (
            loaded
                .config
                .ticks_ms(loaded.config.replication.init_limit_ticks),
            loaded.config.replication.sync_limit_ticks
        ),
        (20_000, 5)
    );
    let told: Vec<&str> = loaded
        .warnings
        .iter()
        .map(|w| w.split_once("zoo.cfg:").unwrap().1)
        .collect();
    assert_eq!(
        told,
        [
            "8: autopurge.purgeInterval: no effect, old snapshots and log segments are purged after every snapshot"
        ]
    );
    assert_eq!(
        (loaded.config.metrics.address, loaded.config.metrics.port),
        ([0, 0, 0, 0].into(), 7000)
    );
}

#[test]
fn the_prometheus_provider_keeps_its_port() {
    let port = |lines: &str| zoo(&format!("dataDir=/d\n{lines}\n")).metrics.port;
    let provider = "metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider";
    assert_eq!([port(""), port(provider)], [0, 7000]);
    assert_eq!(
        port(&format!("metricsProvider.httpPort=7001\n{provider}")),
        7001
    );
    assert_eq!(
        port(&format!("{provider}\nmetricsProvider.httpsPort=7002")),
        0,
        "the provider serves only HTTPS"
    );
    assert_eq!(
        port("metricsProvider.className=org.apache.zookeeper.metrics.impl.DefaultMetricsProvider"),
        0
    );
}

#[test]
fn errors_in_a_zoo_cfg_are_reported() {
    let cases = [
        ("clientPort=2181\n", "zoo.cfg: dataDir is missing"),
        (
            "dataDir=/d\n\nclientport=2181\n",
            "zoo.cfg:3: unknown key \"clientport\", did you mean \"clientPort\"?",
        ),
        (
            "dataDir=/d\nfrobnicate=1\n",
            "zoo.cfg:2: unknown key \"frobnicate\"",
        ),
        (
            "dataDir=/d\nzookeeper.maxClientCnxn=1\n",
            "zoo.cfg:2: unknown key \"zookeeper.maxClientCnxn\", did you mean \"maxClientCnxns\"?",
        ),
        (
            "dataDir=/d\nclientPort=21810000\n",
            "zoo.cfg:2: clientPort: bad value \"21810000\", allowed: 0 to 65535",
        ),
        (
            "dataDir=/d\ntickTime=2s\n",
            "zoo.cfg:2: tickTime: bad value \"2s\", allowed: 1 to 2147483647",
        ),
        (
            "dataDir=/d\nreconfigEnabled=maybe\n",
            "zoo.cfg:2: reconfigEnabled: bad value \"maybe\", allowed: true or false",
        ),
        (
            "dataDir=\n",
            "zoo.cfg:1: dataDir: bad value \"\", allowed: a path",
        ),
        (
            "dataDir=/d\nautopurge.snapRetainCount=1\n",
            "zoo.cfg:2: autopurge.snapRetainCount: bad value \"1\", allowed: 3 to 1000",
        ),
        (
            "dataDir=/d\nDigestAuthenticationProvider.digestAlg=CRC\n",
            "zoo.cfg:2: DigestAuthenticationProvider.digestAlg: bad value \"CRC\", allowed: \"SHA1\"",
        ),
        (
            "dataDir=/d\nDigestAuthenticationProvider.superDigest=secret\n",
            "zoo.cfg:2: DigestAuthenticationProvider.superDigest: bad value \"(not shown)\", allowed: user:base64(hash(user:password))",
        ),
        (
            "dataDir=/d\nminSessionTimeout=\\\n  50000\nmaxSessionTimeout=40000\n",
            "zoo.cfg:2: session.timeout_ms_min = 50000 is above ",
        ),
        (
            "dataDir=/d\nserver.1=a:1:2:observer\n",
            "zoo.cfg:2: the only server is an observer",
        ),
        (
            "dataDir=/d\nserver.1=a\n",
            "zoo.cfg:2: server.1: bad value \"a\", allowed: server.ID = HOST:PORT:PORT",
        ),
        (
            "dataDir=/d\nclientPort=1\nserver.1=a:1:2;3\n",
            "zoo.cfg:3: client port 3 contradicts clientPort 1",
        ),
    ];
    for (text, want) in cases {
        let line = error("zoo.cfg", text);
        assert!(line.starts_with(want), "{line}\nwanted\n{want}");
    }
}

/// The expected values are those of ZooKeeper 3.9.3, except `admin.enableServer` with `no` and
/// `FALSE`.
#[test]
fn booleans_mean_what_they_mean_in_zookeeper() {
    const VALUES: [&str; 9] = [
        "true", "TRUE", "yes", "YES", "1", "", "no", "false", "FALSE",
    ];
    // One mark per value. `+`: on, `-`: off, `P` and `M`: the same with a warning, `E`: an error.
    const STRICT: &str = "++EEEEE--";
    const LENIENT: &str = "++MMMM---";
    type Getter = fn(&Settings) -> bool;
    let cases: [(&str, &str, Getter); 19] = [
        ("skipACL", "MMPMMM---", |c| c.features.skip_acl),
        ("kerberos.removeHostFromPrincipal", "+MMMMM---", |c| {
            c.sasl.remove_host
        }),
        ("kerberos.removeRealmFromPrincipal", "+MMMMM---", |c| {
            c.sasl.remove_realm
        }),
        ("admin.enableServer", "++++PPM-M", |c| c.admin.enabled),
        ("audit.enable", "++EEE----", |c| c.audit.enabled),
        ("ssl.quorum.hostnameVerification", STRICT, |c| {
            c.links.check_names
        }),
        ("localSessionsEnabled", STRICT, |c| {
            c.replication.local_sessions
        }),
        ("localSessionsUpgradingEnabled", STRICT, |c| {
            c.replication.upgrade_local_sessions
        }),
        ("portUnification", STRICT, |c| c.links.accept_uncertified),
        ("quorumListenOnAllIPs", STRICT, |c| {
            c.replication.listen_on_all_addresses
        }),
        ("reconfigEnabled", STRICT, |c| c.features.reconfig),
        ("standaloneEnabled", STRICT, |c| c.features.standalone),
        ("DigestAuthenticationProvider.enabled", LENIENT, |c| {
            c.digest_auth.enabled
        }),
        ("admin.portUnification", LENIENT, |c| c.admin.https),
        ("allowSaslFailedClients", LENIENT, |c| c.sasl.keep_failed),
        ("client.portUnification", LENIENT, |c| c.client.tls_on_port),
        ("enforceQuota", LENIENT, |c| c.features.enforce_quota),
        ("extendedTypesEnabled", LENIENT, |c| {
            c.features.extended_types
        }),
        ("readonlymode.enabled", LENIENT, |c| {
            c.replication.read_only_mode
        }),
    ];
    let base = "dataDir=/d\nssl.keyStore.location=tests/tls/server.pem\nssl.trustStore.location=tests/tls/ca.pem";
    for (key, expected, get) in cases {
        let mark = |value| match load_text("zoo.cfg", &format!("{base}\n{key}={value}\n")) {
            Ok(loaded) => match (
                get(&loaded.config),
                loaded.warnings.iter().any(|warning| warning.contains(key)),
            ) {
                (true, false) => '+',
                (false, false) => '-',
                (true, true) => 'P',
                (false, true) => 'M',
            },
            Err(ConfigError::BadValue { .. }) => 'E',
            Err(other) => panic!("{key}={value}: {other}"),
        };
        assert_eq!(String::from_iter(VALUES.map(mark)), expected, "{key}");
    }
}

#[test]
fn a_leading_zero_is_octal_where_it_is_in_zookeeper() {
    let loaded = load_text(
        "zoo.cfg",
        "dataDir=/d\nmaxCnxns=0100\nmaxClientCnxns=0100\nglobalOutstandingLimit=0\n",
    )
    .unwrap();
    assert_eq!(
        (
            loaded.config.client.connections_max,
            loaded.config.client.connections_per_address_max
        ),
        (64, 100)
    );
    assert!(
        matches!(&loaded.warnings[..], [only] if only.contains("maxCnxns: \"0100\" means 64")),
        "{:?}",
        loaded.warnings
    );
}

#[test]
fn one_listed_server_is_standalone() {
    let dir = TempDir::new().unwrap();
    let data = dir.path().display();
    let text = format!("dataDir={data}\nserver.7=localhost:2888:3888:participant;127.0.0.1:2199\n");
    let sources = ConfigSources {
        file: Some(write(&dir, "zoo.cfg", &text)),
        ..ConfigSources::default()
    };
    let config = load(&sources).unwrap().config;
    assert_eq!(
        (
            config.server.id,
            config.client_address().to_string().as_str()
        ),
        (7, "127.0.0.1:2199")
    );
    write(&dir, "myid", "7\n");
    assert_eq!(load(&sources).unwrap().config.server.id, 7);
    write(&dir, "myid", "8\n");
    let line = load(&sources).unwrap_err().to_string();
    assert!(
        line.contains("zoo.cfg:2: server.7 is the only server, but")
            && line.ends_with("myid says 8"),
        "{line}"
    );
    write(&dir, "myid", "eight\n");
    let line = load(&sources).unwrap_err().to_string();
    assert!(
        line.ends_with("myid:1: myid: bad value \"eight\", allowed: 0 to 65534"),
        "{line}"
    );
}
