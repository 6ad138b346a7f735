//! The settings as four-letter and admin commands report them.

use crate::{EnsembleConfig, Settings};

/// The settings that admin commands report.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReportedSettings {
    pub client_port: Option<u16>,
    /// The TLS-only client port.
    pub secure_client_port: Option<u16>,
    pub data_dir: String,
    pub log_dir: String,
    pub tick_time_ms: u32,
    pub connections_per_address_max: u32,
    pub session_timeout_ms_min: u32,
    pub session_timeout_ms_max: u32,
    pub backlog: u32,
    pub server_id: u16,
    pub enforces_quotas: bool,
    /// `None` for a standalone server.
    pub ensemble: Option<EnsembleSettings>,
    /// All settings as TOML, without secrets.
    pub text: String,
}

/// The ensemble settings that admin commands report.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EnsembleSettings {
    pub init_limit_ticks: u32,
    pub sync_limit_ticks: u32,
    pub peer_port: u16,
    pub is_observer: bool,
    /// Number of voting members.
    pub voters: u64,
    /// The text of `/zookeeper/config`.
    pub membership: String,
}

impl Settings {
    /// Returns the settings that four-letter and admin commands report.
    pub fn admin_settings(&self) -> ReportedSettings {
        ReportedSettings {
            client_port: self.client.uses_port().then_some(self.client.port),
            secure_client_port: self.tls_address().map(|address| address.port()),
            data_dir: self.data.dir.display().to_string(),
            log_dir: self.data.log_dir.display().to_string(),
            tick_time_ms: self.session.tick_time_ms,
            connections_per_address_max: self.client.connections_per_address_max,
            session_timeout_ms_min: self.session.timeout_ms_min,
            session_timeout_ms_max: self.session.timeout_ms_max,
            backlog: self.client.backlog,
            server_id: self.server.id,
            enforces_quotas: self.features.enforce_quota,
            ensemble: self
                .ensemble
                .as_ref()
                .map(|ensemble| self.ensemble_settings(ensemble)),
            text: self.to_toml(),
        }
    }

    fn ensemble_settings(&self, ensemble: &EnsembleConfig) -> EnsembleSettings {
        let own = ensemble.own();
        EnsembleSettings {
            init_limit_ticks: self.replication.init_limit_ticks,
            sync_limit_ticks: self.replication.sync_limit_ticks,
            peer_port: own.peer_port,
            is_observer: own.observer,
            voters: ensemble
                .servers
                .iter()
                .filter(|server| !server.observer)
                .count() as u64,
            membership: ensemble.members().to_string(),
        }
    }
}
