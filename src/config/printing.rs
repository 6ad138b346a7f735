//! Prints and compares the settings, through the table. No output contains a secret.

use crate::placement::ThreadPlacement;
use crate::settings::{SETTINGS, Settings};
use crate::{toml_rates, toml_servers};
use falconer_host::table::aligned;
use std::collections::BTreeMap;
use std::fmt;

/// The settings that give a request another result on one server than on another.
const SHARED_KEYS: [&str; 37] = [
    "auth.ensembles",
    "auth.required",
    "auth.schemes",
    "auth.super_certificate",
    "client.frame_bytes_max",
    "container.check_interval_ms",
    "container.deletions_per_minute_max",
    "container.never_used_ms",
    "digest_auth.algorithm",
    "digest_auth.enabled",
    "digest_auth.super_digest",
    "features.enforce_quota",
    "features.extended_types",
    "features.reconfig",
    "features.skip_acl",
    "feed.enabled",
    "feed.open_history",
    "keeper.enabled",
    "limits.acl_bytes_max",
    "limits.acl_entries_max",
    "limits.identities_bytes_max",
    "limits.multi_read_data_bytes_max",
    "limits.multi_read_ops_max",
    "limits.set_watches_bytes_max",
    "limits.watches_per_connection_max",
    "replication.linearizable_reads",
    "sasl.every_user",
    "sasl.keep_failed",
    "sasl.principal_rules",
    "sasl.remove_host",
    "sasl.remove_realm",
    "sasl.super_password",
    "sasl.super_users",
    "session.timeout_ms_max",
    "session.timeout_ms_min",
    "tls.clients",
    "watch.replay",
];

/// The values of the settings that all servers of an ensemble should share, by key.
pub type SharedSettings = BTreeMap<String, String>;

impl Settings {
    /// Returns the settings as loadable TOML. Secrets are omitted, with a comment saying whether
    /// they are set, because this text ends up in logs and bug reports.
    pub fn to_toml(&self) -> String {
        let mut text = String::new();
        let mut open_section = "";
        for setting in SETTINGS {
            let (section, key) = setting
                .key
                .split_once('.')
                .expect("every key has a section");
            if section != open_section {
                let gap = if text.is_empty() { "" } else { "\n" };
                text += &format!("{gap}[{section}]\n");
                open_section = section;
            }
            let state = setting.field.state(self);
            text += &match state.toml {
                Some(value) => format!("{key} = {value}\n"),
                None if state.is_set => format!("# {key} is set\n"),
                None => format!("# {key} is not set\n"),
            };
        }
        for rate in &self.limits.rates {
            text += &toml_rates::show(rate);
        }
        for server in self.ensemble.iter().flat_map(|ensemble| &ensemble.servers) {
            text += &toml_servers::show(server);
        }
        text
    }

    /// Returns the profile, and the placement of the threads on this machine, as TOML comments.
    pub fn to_comments(&self, profile: &str) -> String {
        let machine = self.machine();
        let placement = ThreadPlacement::plan(&machine, self);
        let summary = [
            format!("Profile: {profile}"),
            format!("This machine: {machine}"),
            format!("Threads: {placement}"),
        ];
        let lines = summary
            .into_iter()
            .chain(aligned(&placement.table(&machine)));
        lines.map(|line| format!("# {line}\n")).collect()
    }

    /// Of a secret, the result says only whether it is set.
    pub fn shared(&self) -> SharedSettings {
        let shared = SETTINGS
            .iter()
            .filter(|setting| SHARED_KEYS.contains(&setting.key));
        let entries = shared.map(|setting| {
            let state = setting.field.state(self);
            let presence = if state.is_set { "set" } else { "not set" };
            (setting.key.into(), state.toml.unwrap_or(presence.into()))
        });
        entries.collect()
    }

    /// Returns the keys of the settings that differ in `other`. A secret differs only if just one
    /// of the two has it.
    pub fn changed_settings(&self, other: &Settings) -> Vec<&'static str> {
        SETTINGS
            .iter()
            .filter(|setting| setting.field.state(self) != setting.field.state(other))
            .map(|setting| setting.key)
            .collect()
    }
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_toml())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shared_key_is_a_setting() {
        assert!(Settings::default().shared().keys().eq(SHARED_KEYS));
    }
}
