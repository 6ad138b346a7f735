//! Server configuration. Defaults, a profile, a configuration file, Java system properties and
//! flags give one validated [`Config`].
//!
//! The file is TOML, an unmodified ZooKeeper `zoo.cfg`, or ClickHouse Keeper's XML or YAML. All are
//! read through the table in `settings`. An error is a single line that names the file, line, key
//! and allowed values. TOML is strict. In the others, what their own servers tolerate is a warning,
//! except where ignoring it would be unsafe: a member would start alone, or a requested protection
//! would be missing.

mod accounts;
mod builder;
mod compat;
mod defaults;
mod ensemble;
mod extra;
#[doc(hidden)]
pub mod fourletter;
mod keeper;
mod known;
mod links;
mod load;
mod membership;
#[doc(hidden)]
pub mod placement;
mod protections;
#[doc(hidden)]
pub mod reported;
#[doc(hidden)]
pub mod rights;
mod secret;
mod sections;
mod setting;
mod settings;
mod shell_flow;
mod shell_script;
mod spelling;
mod system_properties;
#[doc(hidden)]
pub mod thread_names;
mod toml_file;
mod toml_rates;
mod toml_servers;
mod validate;
mod values;
mod zoo;
mod zoo_property;
mod zoo_values;

pub use accounts::{ClientAuthConfig, SaslConfig};
pub use ensemble::{EnsembleConfig, ServerConfig};
pub use error::{ConfigError, ConfigLocation};
pub use falconer_client::config::jaas;
pub use falconer_client::config::password::is_open;
pub use jaas::SaslLogin;
pub use links::{LinkFiles, LinkSettings};
pub use load::{ConfigSources, LoadOptions, LoadedConfig, SettingFlag, load, load_with};
pub use properties::java_properties;
pub use secret::{Password, PeerSecretConfig};
pub use sections::*;
pub use setting::Setting;
pub use settings::{SETTINGS, settings_table};
pub use text_file::{is_toml, mistake, read};
pub use tls::{TlsError, TlsFiles, TlsSettings};
#[doc(hidden)]
pub use {
    ensemble::MembershipPath, extra::ExtraConfig, extra::FullConfig, keeper::find_keeper_data,
    load::load_full,
};

use falconer_auth::tls::{ClientAuth, TlsPolicy};
use falconer_client::config::{error, properties, text_file, tls};
use std::net::SocketAddr;

/// The validated configuration. Each field is a TOML section, whose fields are its keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    pub server: ServerIdConfig,
    pub threads: ThreadsConfig,
    pub tuning: TuningConfig,
    pub client: ClientListenerConfig,
    pub tls: TlsSettings,
    pub session: SessionTimingConfig,
    pub limits: LimitsConfig,
    pub data: DataDirConfig,
    pub replication: ReplicationConfig,
    pub links: LinkSettings,
    pub learners: LearnerPortsConfig,
    pub features: FeaturesConfig,
    pub container: ContainerConfig,
    pub watch: WatchSettings,
    pub feed: FeedSettings,
    pub auth: ClientAuthConfig,
    pub sasl: SaslConfig,
    pub digest_auth: DigestAuth,
    pub admin: AdminConfig,
    pub metrics: MetricsConfig,
    pub log: LoggingConfig,
    pub audit: AuditLogConfig,
    /// The ensemble that this server belongs to. `None` for a standalone server.
    pub ensemble: Option<EnsembleConfig>,
}

impl Config {
    /// Returns the address of the client port. It is unused if clients can connect only to
    /// `tls_port`.
    pub fn client_address(&self) -> SocketAddr {
        SocketAddr::new(self.client.address, self.client.port)
    }

    /// Returns the address of the TLS-only client port, if there is one.
    pub fn tls_address(&self) -> Option<SocketAddr> {
        let client = &self.client;
        (client.tls_port > 0).then(|| {
            SocketAddr::new(
                client.tls_address.unwrap_or(client.address),
                client.tls_port,
            )
        })
    }

    /// Whether every client must authenticate, with a required scheme or a TLS certificate.
    pub fn requires_authentication(&self) -> bool {
        !self.auth.required.is_empty()
            || !self.client.plaintext && self.tls.policy.clients == ClientAuth::Need
    }

    /// Returns the TLS settings of the admin server, or `None` if it does not use HTTPS.
    pub fn https(&self) -> Option<TlsSettings> {
        let AdminConfig {
            enabled,
            https,
            https_only,
            need_certificate,
            ..
        } = self.admin;
        let clients = if need_certificate {
            ClientAuth::Need
        } else {
            ClientAuth::None
        };
        let policy = TlsPolicy {
            clients,
            ..self.tls.policy.clone()
        };
        (enabled && (https || https_only)).then(|| TlsSettings {
            policy,
            ..self.tls.clone()
        })
    }

    /// Converts ticks to milliseconds. The result is at least the time needed to detect a failed
    /// leader and elect a new one.
    pub fn ticks_ms(&self, ticks: u32) -> u64 {
        (u64::from(ticks) * u64::from(self.session.tick_time_ms))
            .max(2 * self.replication.election_timeout_ms)
    }

    /// Returns the settings as loadable TOML. Secrets are omitted, with a comment saying whether
    /// they are set, because this text ends up in logs and bug reports.
    pub fn to_toml(&self) -> String {
        self.to_toml_with(None)
    }

    /// Like [`Config::to_toml`], including the settings in `extra`.
    #[doc(hidden)]
    pub fn to_toml_with(&self, extra: Option<&ExtraConfig>) -> String {
        let mut text = String::new();
        let mut section = "";
        for (setting, state) in SETTINGS
            .iter()
            .filter_map(|setting| Some((setting, setting.state(self, extra)?)))
        {
            let (of, key) = setting
                .key
                .split_once('.')
                .expect("every key has a section");
            if of != section {
                text += &format!("{}[{of}]\n", if section.is_empty() { "" } else { "\n" });
                section = of;
            }
            match state.toml {
                Some(value) => text += &format!("{key} = {value}\n"),
                None => {
                    text += &format!(
                        "# {key} is {}\n",
                        if state.is_set { "set" } else { "not set" }
                    )
                }
            }
        }
        for rate in &self.limits.rates {
            text += &toml_rates::show(rate);
        }
        for server in self.ensemble.iter().flat_map(|ensemble| &ensemble.servers) {
            text += &toml_servers::show(server);
        }
        text
    }

    /// Returns the keys of the settings that differ in `other`. A secret differs only if just one
    /// of the two has it.
    pub fn changed_settings(&self, other: &Config) -> Vec<&'static str> {
        self.changed_settings_with(None, other, None)
    }

    /// Like [`Config::changed_settings`], including the extra settings of both.
    #[doc(hidden)]
    pub fn changed_settings_with(
        &self,
        extra: Option<&ExtraConfig>,
        other: &Config,
        other_extra: Option<&ExtraConfig>,
    ) -> Vec<&'static str> {
        SETTINGS
            .iter()
            .filter(|setting| setting.state(self, extra) != setting.state(other, other_extra))
            .map(|setting| setting.key)
            .collect()
    }
}
