//! The released sections of [`Config`](super::Config). They never change. A section of the server's
//! settings may have more fields, which a conversion sets to their defaults.

use crate::fourletter::Whitelist;
use crate::jaas::KerberosService;
use crate::settings::*;
use crate::{IoRuntime, LogFormat, Password, Pinning, PipelinePlacement, TlsSettings};
use falconer_auth::digest::DigestAlgorithm;
use falconer_auth::principals::PrincipalMapper;
use falconer_auth::sasl::SaslUsers;
use falconer_core::shard::rates::RateLimit;
use std::net::IpAddr;
use std::path::PathBuf;

/// Defines released structs, and their conversions to and from the sections with the same fields.
macro_rules! released_sections {
    ($(
        $(#[$meta:meta])*
        pub struct $name:ident from $section:ident {
            $($(#[$field_meta:meta])* pub $field:ident: $kind:ty,)*
        }
    )*) => {$(
        $(#[$meta])*
        pub struct $name {
            $($(#[$field_meta])* pub $field: $kind,)*
        }

        impl $name {
            pub(super) const KEYS: &[&str] = &[$(stringify!($field)),*];
        }

        impl From<$section> for $name {
            fn from(section: $section) -> $name {
                $name { $($field: section.$field,)* }
            }
        }

        impl From<$name> for $section {
            #[allow(clippy::needless_update)]
            fn from(released: $name) -> $section {
                $section { $($field: released.$field,)* ..$section::default() }
            }
        }
    )*};
}

released_sections! {
    /// Identity of this server.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct ServerIdConfig from ServerSection {
        /// ZooKeeper's `myid`, 0 to 65534. 0 for a standalone server without an ID.
        pub id: u16,
    }

    /// Number and placement of threads.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct ThreadsConfig from ThreadsSection {
        /// Number of threads that serve clients. `None`: derived from the available cores.
        pub shards: Option<usize>,
        pub pinning: Pinning,
        pub pipeline: PipelinePlacement,
        pub runtime: IoRuntime,
    }

    /// Trade-offs between throughput, latency and CPU use. A duration of 0 disables its feature.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct TuningConfig from TuningSection {
        /// Whether committed writes are applied on the pipeline's thread or on their own.
        pub apply: PipelinePlacement,
        pub poll_us: u32,
        pub napi_busy_poll_us: u32,
        pub commit_window_us: u32,
        pub wake_window_us: u32,
    }

    /// Client listeners and connection limits.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct ClientListenerConfig from ClientSection {
        pub address: IpAddr,
        pub port: u16,
        /// Length of the kernel's accept queue.
        pub backlog: u32,
        /// Maximum number of connections. 0: no limit.
        pub connections_max: u32,
        /// Maximum number of connections from one IP address. 0: no limit.
        pub connections_per_address_max: u32,
        /// Whether the per-address limit also applies to loopback addresses.
        pub limit_loopback: bool,
        /// Maximum request size in bytes.
        pub frame_bytes_max: usize,
        /// Number of requests in flight above which the server stops reading from connections that
        /// have any. 0: no limit.
        pub requests_outstanding_max: u32,
        /// Whether `port` accepts clients without TLS.
        pub plaintext: bool,
        /// Whether `port` accepts TLS.
        pub tls_on_port: bool,
        /// Port that accepts only TLS. 0: none.
        pub tls_port: u16,
        pub tls_address: Option<IpAddr>,
    }

    /// Session timing.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct SessionTimingConfig from SessionSection {
        pub tick_time_ms: u32,
        /// The shortest timeout a client can negotiate.
        pub timeout_ms_min: u32,
        /// Whether new sessions get passwords that ZooKeeper would accept.
        pub zookeeper_passwords: bool,
        /// The longest timeout a client can negotiate; at least `timeout_ms_min`.
        pub timeout_ms_max: u32,
    }

    /// Limits on the resources that clients can consume. Connection and request limits are in
    /// [`ClientListenerConfig`].
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct LimitsConfig from LimitsSection {
        /// 0: no limit.
        pub sessions_max: u64,
        /// 0: no limit.
        pub sessions_per_address_max: u64,
        pub handshake_timeout_ms: u64,
        pub set_watches_bytes_max: u64,
        /// Total over all connections.
        pub unparsed_bytes_max: u64,
        /// Total over all connections.
        pub queued_bytes_max: u64,
        pub requests_per_connection_max: u64,
        /// This limit and the next three apply per connection.
        pub held_bytes_max: u64,
        pub output_bytes_max: u64,
        pub event_bytes_max: u64,
        pub identities_bytes_max: u64,
        pub acl_entries_max: u64,
        pub acl_bytes_max: u64,
        pub watches_per_connection_max: u64,
        pub watch_bytes_per_connection_max: u64,
        pub watches_per_shard_max: u64,
        /// 0: the tree's share in the resource plan.
        pub tree_bytes_max: u64,
        /// Total over all connections.
        pub watch_bytes_max: u64,
        /// Rate limits by address, identity or path. They can be reloaded while the server runs.
        pub rates: Vec<RateLimit>,
    }

    /// Data directories and snapshot policy.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct DataDirConfig from DataSection {
        /// Directory for snapshots.
        pub dir: PathBuf,
        /// Directory for the transaction log. Defaults to `dir`.
        pub log_dir: PathBuf,
        /// Number of transactions between snapshots.
        pub snapshot_txns: u32,
        /// Amount of log, in KiB, that triggers the next snapshot. 0: no size trigger.
        pub snapshot_log_kb: u64,
        /// Number of snapshots to keep, at least 3. Older snapshots and the log that only they need
        /// are deleted.
        pub snapshots_retained: u32,
        /// Minimum pause between two scrubs of the tree. 0: no periodic scrubs and no digest
        /// comparisons.
        pub scrub_interval_ms: u64,
    }

    /// Replication within an ensemble. A standalone server ignores these settings.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct ReplicationConfig from ReplicationSection {
        /// How long a follower waits for a heartbeat before starting an election.
        pub election_timeout_ms: u64,
        /// Interval between heartbeats. At most a third of `election_timeout_ms`.
        pub heartbeat_ms: u64,
        /// How long a log write may take before the leader steps down.
        pub disk_stall_ms: u64,
        /// How long a server without a leader keeps client connections open. At least twice
        /// `election_timeout_ms`.
        pub leaderless_ms: u64,
        /// Ticks without progress after which a follower that is catching up starts over.
        pub init_limit_ticks: u32,
        /// Ticks without an acknowledgement after which a follower that had caught up starts over.
        pub sync_limit_ticks: u32,
        /// Whether to listen for peers on all addresses instead of only the one in the membership.
        pub listen_on_all_addresses: bool,
        /// File that contains [`EnsembleConfig::secret`](crate::EnsembleConfig::secret).
        pub peer_secret_file: Option<PathBuf>,
        /// Whether each read waits until this server has applied all writes acknowledged before it.
        pub linearizable_reads: bool,
        /// Whether to serve read-only clients while there is no leader.
        pub read_only_mode: bool,
        /// Whether new sessions are local to their server.
        pub local_sessions: bool,
        /// Whether creating an ephemeral node upgrades a local session to a global one.
        pub upgrade_local_sessions: bool,
        /// Whether a follower replicates to observers, and an observer accepts such a source in
        /// place of the leader.
        pub feed_observers: bool,
        /// Whether a restarted server withholds its vote until enough peers have responded to show
        /// that its disk is not an old copy.
        pub rollback_protection: bool,
    }

    /// Ports on which ZooKeeper servers can follow this server.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct LearnerPortsConfig from LearnersSection {
        pub address: IpAddr,
        /// 0: disabled.
        pub quorum_port: u16,
        pub election_port: u16,
        /// Other hosts that may connect. The client identities that they forward are trusted.
        pub allowed: Vec<IpAddr>,
    }

    /// Optional features.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct FeaturesConfig from FeaturesSection {
        /// TTL nodes.
        pub extended_types: bool,
        /// Whether writes that exceed a hard quota are rejected.
        pub enforce_quota: bool,
        /// Whether all ACL checks are skipped.
        pub skip_acl: bool,
        /// Whether `reconfig` may change the membership.
        pub reconfig: bool,
        /// Whether a server that is the only one listed runs standalone instead of as an ensemble
        /// of one.
        pub standalone: bool,
    }

    /// Deletion of empty containers and expired TTL nodes.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct ContainerConfig from ContainerSection {
        pub check_interval_ms: u64,
        pub deletions_per_minute_max: u32,
        /// Age at which a container that never had a child is deleted. 0: never.
        pub never_used_ms: u64,
    }

    /// Settings of watches.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct WatchSettings from WatchSection {
        /// Whether a reconnecting client receives the events that its persistent watches have
        /// missed.
        pub replay: bool,
    }

    /// The history behind the change feed and watch replay.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct FeedSettings from FeedSection {
        pub buffer_mb: u64,
        pub always_buffer: bool,
        /// 0: only as much as the default size of the change files allows.
        pub retention_s: u64,
        pub retention_mb: u64,
    }

    /// The `auth` section.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    pub struct ClientAuthConfig from AuthSection {
        /// Clients must authenticate with one of these schemes. Empty: authentication is optional.
        pub required: Vec<String>,
        /// Schemes (`sasl`, `x509`) accepted in ACLs even if this server cannot authenticate
        /// clients with them.
        pub schemes: Vec<String>,
        /// Names of this ensemble for the `ensemble` scheme. Empty: the scheme is disabled.
        pub ensembles: Vec<String>,
        /// Subject of the client certificate that identifies a super user.
        pub super_certificate: Option<String>,
    }

    /// The `sasl` section.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    pub struct SaslConfig from SaslSection {
        pub jaas_file: Option<PathBuf>,
        pub jaas_section: String,
        /// Password of the user `super`.
        pub super_password: Password,
        /// Users that pass every ACL check.
        pub super_users: Vec<String>,
        /// Name that matches every SASL user in an ACL entry.
        pub every_user: Option<String>,
        pub keep_failed: bool,
        /// The server's Kerberos keytab. Together with `principal`, it overrides the JAAS file.
        pub keytab: Option<PathBuf>,
        pub principal: Option<String>,
        /// Rules that map Kerberos principals to ACL ids.
        pub principal_rules: String,
        pub remove_host: bool,
        pub remove_realm: bool,
        /// Users from the JAAS file, plus `super` if it has a password.
        pub users: SaslUsers,
        /// Kerberos service credentials from the settings, or else from the JAAS file.
        pub kerberos: Option<KerberosService>,
    }

    /// The `digest` authentication scheme.
    #[derive(Clone, PartialEq, Eq)]
    pub struct DigestAuth from DigestAuthSection {
        pub enabled: bool,
        pub algorithm: DigestAlgorithm,
        /// `user:base64(hash(user:password))` of the super user, who passes every ACL check.
        pub super_digest: Option<String>,
    }

    /// Four-letter commands and the admin HTTP server.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct AdminConfig from AdminSection {
        pub four_letter_words: Whitelist,
        /// Whether the admin HTTP server runs.
        pub enabled: bool,
        pub address: IpAddr,
        /// 0: any free port.
        pub port: u16,
        /// URL path of ZooKeeper's AdminServer commands. Starts with a slash.
        pub command_path: String,
        /// Whether the port accepts HTTPS as well as HTTP.
        pub https: bool,
        /// Whether the port accepts only HTTPS.
        pub https_only: bool,
        /// Whether clients must present a certificate.
        pub need_certificate: bool,
        /// Time after which an idle HTTP connection is closed.
        pub idle_timeout_ms: u64,
        /// Whether operators can take snapshots and download backups through the admin server.
        pub snapshot_enabled: bool,
        /// Whether operators can restore a backup through the admin server.
        pub restore_enabled: bool,
    }

    /// A separate HTTP server for metrics and probes, which the [`AdminConfig`] server also
    /// provides.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct MetricsConfig from MetricsSection {
        pub address: IpAddr,
        /// 0: disabled.
        pub port: u16,
    }

    /// Logging to standard error.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct LoggingConfig from LogSection {
        /// off, error, warn, info, debug or trace.
        pub level: String,
        pub format: LogFormat,
    }

    /// The audit log.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct AuditLogConfig from AuditSection {
        pub enabled: bool,
        /// `None`: standard output.
        pub file: Option<PathBuf>,
    }
}

/// The `links` section.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkSettings {
    pub tls: TlsSettings,
    /// Require a peer's certificate to match its host.
    pub check_names: bool,
    /// Present a certificate, but do not verify those of peers.
    pub accept_uncertified: bool,
}

impl From<LinksSection> for LinkSettings {
    fn from(section: LinksSection) -> LinkSettings {
        LinkSettings {
            tls: section.tls(),
            check_names: section.check_names,
            accept_uncertified: section.accept_uncertified,
        }
    }
}

impl From<LinkSettings> for LinksSection {
    fn from(released: LinkSettings) -> LinksSection {
        let mut section = LinksSection {
            check_names: released.check_names,
            accept_uncertified: released.accept_uncertified,
            ..LinksSection::default()
        };
        section.set_tls(released.tls);
        section
    }
}

impl ThreadsConfig {
    /// Whether the pipeline gets its own thread when `cpus` cores are available. With
    /// [`PipelinePlacement::Auto`] it does if a core remains beside at least three shards, so that
    /// it takes at most a quarter of the cores.
    pub fn is_dedicated(&self, cpus: usize) -> bool {
        ThreadsSection::from(self.clone()).is_dedicated(cpus)
    }
}

impl ClientListenerConfig {
    /// Whether the server listens on `port`.
    pub fn uses_port(&self) -> bool {
        ClientSection::from(self.clone()).uses_port()
    }

    /// Whether any client port accepts TLS.
    pub fn takes_tls(&self) -> bool {
        ClientSection::from(self.clone()).takes_tls()
    }
}

impl Default for LimitsConfig {
    fn default() -> LimitsConfig {
        LimitsSection::default().into()
    }
}

impl LearnerPortsConfig {
    pub fn are_expected(&self) -> bool {
        LearnersSection::from(self.clone()).are_expected()
    }
}

impl SaslConfig {
    /// Whether any client can authenticate with SASL.
    pub fn has_users(&self) -> bool {
        SaslSection::from(self.clone()).has_users()
    }

    /// Parses the principal mapping rules. The caller prefixes an error with the location of the
    /// setting.
    pub fn naming(&self) -> Result<PrincipalMapper, String> {
        SaslSection::from(self.clone()).naming()
    }
}

impl std::fmt::Debug for DigestAuth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let super_digest = Password(self.super_digest.clone().unwrap_or_default());
        f.debug_struct("DigestAuth")
            .field("enabled", &self.enabled)
            .field("algorithm", &self.algorithm)
            .field("super_digest", &super_digest)
            .finish()
    }
}
