//! Values that follow from the settings.

use crate::PipelinePlacement;
use crate::settings::*;
use falconer_auth::tls::{ClientAuth, TlsPolicy};
use falconer_client::TlsSettings;
use falconer_core::keeper::{KeeperProfile, WriteRules};
use falconer_host::machine::Machine;
use std::net::SocketAddr;

/// 19 years. The bound keeps sums and multiples of timeouts from overflowing.
const TICKS_MS_MAX: u64 = 600_000_000_000;

impl Settings {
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
            || (!self.client.plaintext && self.tls.clients == ClientAuth::Need)
    }

    /// Returns the TLS settings of the admin server, or `None` if it does not use HTTPS.
    pub fn https(&self) -> Option<TlsSettings> {
        let AdminSection {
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
        let tls = TlsSection {
            clients,
            ..self.tls.clone()
        };
        (enabled && (https || https_only)).then(|| tls.into())
    }

    /// Converts ticks to milliseconds. The result is at least the time needed to detect a failed
    /// leader and elect a new one.
    pub fn ticks_ms(&self, ticks: u32) -> u64 {
        (u64::from(ticks) * u64::from(self.session.tick_time_ms))
            .max(2 * self.replication.election_timeout_ms)
            .min(TICKS_MS_MAX)
    }

    /// Returns this machine, as far as the server may use it.
    pub fn machine(&self) -> Machine {
        Machine::detect().with_share(self.threads.cpus)
    }

    /// Returns what the server tells ClickHouse about itself, and the rules for writes.
    pub fn keeper_profile(&self) -> KeeperProfile {
        let keeper = &self.keeper;
        let rules = if keeper.enabled {
            WriteRules::keeper(self.client.frame_bytes_max)
        } else {
            WriteRules::default()
        };
        let servers = match &self.ensemble {
            Some(ensemble) => ensemble.members().servers().into(),
            None => keeper.servers.clone(),
        };
        KeeperProfile {
            rules,
            has_ttl_nodes: self.features.extended_types,
            availability_zone: keeper.availability_zone.clone(),
            priorities: keeper.priorities.clone(),
            servers: keeper.enabled.then_some(servers),
        }
    }
}

impl ThreadsSection {
    /// Whether the pipeline gets its own thread when `cpus` cores are available. With
    /// [`PipelinePlacement::Auto`] it does if a core remains beside at least three shards, so that
    /// it takes at most a quarter of the cores.
    pub(crate) fn is_dedicated(&self, cpus: usize) -> bool {
        match self.pipeline {
            PipelinePlacement::Auto => {
                (3..cpus).contains(&self.shards.unwrap_or(cpus.saturating_sub(1)))
            }
            PipelinePlacement::Shared => false,
            PipelinePlacement::Dedicated => true,
        }
    }
}

impl ClientSection {
    /// Whether the server listens on `port`.
    pub fn uses_port(&self) -> bool {
        self.plaintext || self.tls_on_port
    }

    /// Whether any client port accepts TLS.
    pub fn takes_tls(&self) -> bool {
        self.tls_port > 0 || self.tls_on_port
    }
}

impl LearnersSection {
    pub fn are_expected(&self) -> bool {
        self.quorum_port > 0
    }
}

impl From<TlsSection> for TlsSettings {
    fn from(section: TlsSection) -> TlsSettings {
        TlsSettings {
            certificate: section.certificate,
            key: section.key,
            password: section.password,
            password_file: section.password_file,
            trust: section.trust,
            trust_password: section.trust_password,
            trust_password_file: section.trust_password_file,
            revocations: section.revocations,
            policy: TlsPolicy {
                clients: section.clients,
                versions: section.versions,
                ciphers: section.ciphers,
            },
        }
    }
}

impl From<TlsSettings> for TlsSection {
    fn from(tls: TlsSettings) -> TlsSection {
        TlsSection {
            certificate: tls.certificate,
            key: tls.key,
            password: tls.password,
            password_file: tls.password_file,
            trust: tls.trust,
            trust_password: tls.trust_password,
            trust_password_file: tls.trust_password_file,
            revocations: tls.revocations,
            clients: tls.policy.clients,
            versions: tls.policy.versions,
            ciphers: tls.policy.ciphers,
            trust_for_servers: None,
        }
    }
}

impl TlsSection {
    /// Returns the settings for status requests to the client ports of other servers.
    pub fn for_status_requests(&self) -> TlsSettings {
        let Some(store) = self.trust_for_servers.clone() else {
            return self.tls();
        };
        // The other servers may not admit this server's CA, and they verify an optional certificate.
        let needs_certificate = self.clients == ClientAuth::Need;
        TlsSettings {
            certificate: self.certificate.clone().filter(|_| needs_certificate),
            trust: Some(store.path),
            trust_password: store.password,
            trust_password_file: store.password_file,
            // The lists are those of the clients' CAs.
            revocations: None,
            ..self.tls()
        }
    }

    /// Returns the section in the form that reads and checks the files.
    pub fn tls(&self) -> TlsSettings {
        self.clone().into()
    }
}

impl LinksSection {
    /// Returns the files and their passwords in the form that reads and checks them.
    pub fn tls(&self) -> TlsSettings {
        TlsSettings {
            certificate: self.certificate.clone(),
            key: self.key.clone(),
            password: self.password.clone(),
            password_file: self.password_file.clone(),
            trust: self.trust.clone(),
            trust_password: self.trust_password.clone(),
            trust_password_file: self.trust_password_file.clone(),
            revocations: self.revocations.clone(),
            ..TlsSettings::default()
        }
    }

    /// Replaces the files and their passwords.
    pub(crate) fn set_tls(&mut self, tls: TlsSettings) {
        self.certificate = tls.certificate;
        self.key = tls.key;
        self.password = tls.password;
        self.password_file = tls.password_file;
        self.trust = tls.trust;
        self.trust_password = tls.trust_password;
        self.trust_password_file = tls.trust_password_file;
        self.revocations = tls.revocations;
    }
}
