//! The default settings: Falconer's own, and those of a zoo.cfg and of a Keeper configuration.

use crate::builder::ConfigBuilder;
use crate::fourletter::Whitelist;
use crate::sections::*;
use crate::{ClientAuthConfig, Config, LinkSettings, SaslConfig, TlsSettings};
use falconer_auth::digest;
use falconer_wire::limits;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

impl Config {
    /// Returns the defaults. Until [`load`](super::load()) finishes, a `session.timeout_ms_*` of 0
    /// and an empty `data.log_dir` mean that the value is derived from other settings.
    pub(crate) fn falconer() -> Config {
        Config {
            server: ServerIdConfig { id: 0 },
            threads: ThreadsConfig {
                shards: None,
                pinning: Pinning::Auto,
                pipeline: PipelinePlacement::Auto,
                runtime: IoRuntime::Auto,
            },
            tuning: TuningConfig {
                apply: PipelinePlacement::Auto,
                poll_us: 0,
                napi_busy_poll_us: 0,
                commit_window_us: 0,
                wake_window_us: 0,
            },
            client: ClientListenerConfig {
                address: IpAddr::V4(Ipv4Addr::LOCALHOST),
                port: 2181,
                backlog: 1024,
                connections_max: 0,
                connections_per_address_max: 60,
                limit_loopback: false,
                frame_bytes_max: limits::FRAME_BYTES_MAX,
                requests_outstanding_max: 0,
                plaintext: true,
                tls_on_port: false,
                tls_port: 0,
                tls_address: None,
            },
            tls: TlsSettings::default(),
            session: SessionTimingConfig {
                tick_time_ms: 2000,
                timeout_ms_min: 0,
                timeout_ms_max: 0,
                zookeeper_passwords: false,
            },
            limits: LimitsConfig::default(),
            data: DataDirConfig {
                dir: PathBuf::from("./falconer-data"),
                log_dir: PathBuf::new(),
                snapshot_txns: 100_000,
                snapshot_log_kb: 4 << 20,
                snapshots_retained: 3,
                scrub_interval_ms: 10_000,
            },
            replication: ReplicationConfig {
                election_timeout_ms: 300,
                heartbeat_ms: 50,
                disk_stall_ms: 1000,
                leaderless_ms: 4000,
                init_limit_ticks: 10,
                sync_limit_ticks: 5,
                listen_on_all_addresses: false,
                peer_secret_file: None,
                linearizable_reads: false,
                read_only_mode: false,
                local_sessions: false,
                upgrade_local_sessions: false,
                feed_observers: false,
                rollback_protection: false,
            },
            links: LinkSettings {
                tls: TlsSettings::default(),
                check_names: true,
                accept_uncertified: false,
            },
            learners: LearnerPortsConfig {
                address: IpAddr::V4(Ipv4Addr::LOCALHOST),
                quorum_port: 0,
                election_port: 0,
                allowed: Vec::new(),
            },
            features: FeaturesConfig {
                extended_types: true,
                enforce_quota: false,
                skip_acl: false,
                reconfig: false,
                standalone: true,
            },
            container: ContainerConfig {
                check_interval_ms: 60_000,
                deletions_per_minute_max: 10_000,
                never_used_ms: 300_000,
            },
            auth: ClientAuthConfig::default(),
            sasl: SaslConfig {
                jaas_section: "Server".into(),
                principal_rules: "DEFAULT".into(),
                ..SaslConfig::default()
            },
            digest_auth: DigestAuth {
                enabled: true,
                algorithm: digest::DEFAULT,
                super_digest: None,
            },
            admin: AdminConfig {
                four_letter_words: Whitelist::default(),
                enabled: true,
                address: IpAddr::V4(Ipv4Addr::LOCALHOST),
                port: 8080,
                command_path: "/commands".into(),
                https: false,
                https_only: false,
                need_certificate: false,
                idle_timeout_ms: 30_000,
                snapshot_enabled: true,
                restore_enabled: true,
            },
            watch: WatchSettings { replay: false },
            feed: FeedSettings {
                buffer_mb: 16,
                always_buffer: false,
                retention_s: 0,
                retention_mb: 1024,
            },
            metrics: MetricsConfig {
                address: IpAddr::V4(Ipv4Addr::LOCALHOST),
                port: 0,
            },
            log: LoggingConfig {
                level: "info".into(),
                format: LogFormat::Text,
            },
            audit: AuditLogConfig {
                enabled: false,
                file: None,
            },
            ensemble: None,
        }
    }

    /// Returns the defaults for a zoo.cfg. They are ZooKeeper's, except that the admin server
    /// listens only on loopback.
    pub(crate) fn zookeeper() -> Config {
        let mut config = Config::falconer();
        config.client.address = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        config.client.backlog = 50;
        config.client.limit_loopback = true;
        config.client.requests_outstanding_max = 1000;
        config.session.tick_time_ms = 3000;
        config.features.extended_types = false;
        config.metrics.address = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        config.container.never_used_ms = 0;
        config
    }

    /// Returns the defaults for a configuration of ClickHouse Keeper, which limits neither requests
    /// nor connections per address.
    pub(crate) fn keeper() -> Config {
        let mut config = Config::falconer();
        config.client.frame_bytes_max = limits::FRAME_BYTES_CEILING;
        config.client.connections_per_address_max = 0;
        (config.session.timeout_ms_min, config.session.timeout_ms_max) = (10_000, 100_000);
        let commands = "apiv,conf,cons,crst,dirs,envi,ftfl,isro,lgif,mntr,ruok,srst,srvr,stat,wchs";
        config.admin.four_letter_words = Whitelist::parse(commands).expect("known commands");
        config
    }
}

impl Default for Config {
    /// Returns the settings of `falconer serve` without a configuration file or `myid`.
    fn default() -> Config {
        ConfigBuilder::new(Config::falconer())
            .derive()
            .expect("the defaults are valid")
            .config
    }
}
