//! A configuration that is being loaded: its values, the source of each, and the warnings so far.

use crate::Settings;
use crate::ensemble::{ListedMember, MembershipPath};
use crate::setting::Setting;
use crate::settings::SETTINGS;
use crate::syntax::RawSettingValue;
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_client::config::text_file::{NOT_UTF8, is_garbled};
use std::collections::{BTreeMap, BTreeSet};

/// A protection that a configuration can request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Protection {
    /// Clients authenticate with one of the schemes in `auth.required`.
    ClientAuthentication,
    ClientEncryption,
    ClientCertificates,
    ClientRevocation,
    PeerEncryption,
    PeerAuthentication,
    PeerRevocation,
    AdminCertificates,
    Audit,
}

/// A configuration that is being loaded.
pub(crate) struct ConfigBuilder {
    pub(crate) config: Settings,

    pub(crate) set_at: BTreeMap<&'static str, ConfigLocation>,
    /// Keys set by the file or by flags, as opposed to the profile.
    pub(crate) explicit_keys: BTreeSet<&'static str>,
    pub(crate) listed: Vec<ListedMember>,
    /// Whether `peerType` declares an observer, and its location.
    pub(crate) role: Option<(bool, ConfigLocation)>,
    pub(crate) membership_path: Option<MembershipPath>,
    /// Protections that ZooKeeper keys without a setting request, each with the first such key and
    /// its location.
    requests: BTreeMap<Protection, String>,
    /// See [`LoadOptions::strict`](super::LoadOptions::strict).
    pub(crate) strict: bool,
    /// See [`LoadOptions::has_peers`](super::LoadOptions::has_peers).
    pub(crate) has_peers: bool,
    /// The settings only locate the data, and no server starts with them.
    pub(crate) is_for_data_only: bool,
    /// Warnings about scripts that were not wholly read, which only `is_for_data_only` allows.
    pub(crate) unread_lines: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

impl ConfigBuilder {
    pub(crate) fn new(config: Settings) -> ConfigBuilder {
        ConfigBuilder {
            config,

            set_at: BTreeMap::new(),
            explicit_keys: BTreeSet::new(),
            listed: Vec::new(),
            role: None,
            membership_path: None,
            requests: BTreeMap::new(),
            strict: false,
            has_peers: false,
            is_for_data_only: false,
            unread_lines: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Gives the admin server a free port if the configuration has another use for its default one.
    pub(crate) fn move_default_admin_port(&mut self) {
        let admin = &self.config.admin;
        let metrics = &self.config.metrics;
        let addresses_overlap = admin.address == metrics.address
            || admin.address.is_unspecified()
            || metrics.address.is_unspecified();
        let is_wanted = [metrics.port, self.config.keeper.control_port].contains(&admin.port);
        if admin.enabled && !self.has_source("admin.port") && addresses_overlap && is_wanted {
            self.warn(format!(
                "port {} serves metrics and probes, so the admin server takes a free port; set \
                 admin.port to choose one",
                admin.port
            ));
            self.config.admin.port = 0;
        }
    }

    /// Stores one value. `key` and `shown` are the key and value as the user wrote them, for error
    /// messages.
    pub(crate) fn set(
        &mut self,
        setting: &'static Setting,
        given: &RawSettingValue<'_>,
        key: &str,
        shown: &str,
        place: ConfigLocation,
    ) -> Result<(), ConfigError> {
        if is_garbled(shown) {
            let what = format!("{key}: {NOT_UTF8}");
            return Err(ConfigError::Syntax { place, what });
        }
        let before = setting.to_toml_value(&self.config);
        if !setting.field.set(&mut self.config, given) {
            let value = if setting.is_secret() {
                "(not shown)"
            } else {
                shown
            };
            return Err(ConfigError::BadValue {
                place,
                key: key.into(),
                value: value.into(),
                allowed: setting.allowed() + setting.field.kind().quoting_hint(given),
            });
        }
        if let (Some(ConfigLocation::Flag(variable)), ConfigLocation::Line { .. }) =
            (self.set_at.get(setting.key), &place)
            && before != setting.to_toml_value(&self.config)
        {
            self.warn(format!(
                "{variable}: {}: no effect, overridden by {place}",
                setting.key
            ));
        }
        self.set_at.insert(setting.key, place);
        self.explicit_keys.insert(setting.key);
        Ok(())
    }

    /// Stores a value for the TOML key `key`, which the user wrote as `written`.
    pub(crate) fn set_key(
        &mut self,
        key: &str,
        value: &str,
        written: &str,
        place: ConfigLocation,
    ) -> Result<(), ConfigError> {
        let setting = SETTINGS
            .iter()
            .find(|setting| setting.key == key)
            .expect("a key of the table");
        self.set(
            setting,
            &RawSettingValue::Plain(value),
            written,
            value,
            place,
        )
    }

    /// Whether the file or a flag sets `key`.
    pub(crate) fn is_set(&self, key: &str) -> bool {
        self.explicit_keys.contains(key)
    }

    /// Whether any source, including the profile, sets `key`.
    pub(crate) fn has_source(&self, key: &str) -> bool {
        self.set_at.contains_key(key)
    }

    pub(crate) fn warn(&mut self, text: String) {
        self.warnings.push(text);
    }

    /// Reports a mistake that ZooKeeper tolerates: as a warning that ends with `consequence`, or in
    /// strict mode as an error.
    pub(crate) fn tolerate(
        &mut self,
        error: ConfigError,
        consequence: &str,
    ) -> Result<(), ConfigError> {
        if self.strict {
            return Err(error);
        }
        self.warn(format!("{error} ({consequence})"));
        Ok(())
    }

    /// Records that `key`, which includes its location, requests a protection.
    pub(crate) fn request(&mut self, protection: Protection, key: String) {
        self.requests.entry(protection).or_insert(key);
    }

    pub(crate) fn requests(&self) -> impl Iterator<Item = (Protection, String)> {
        self.requests
            .iter()
            .map(|(protection, key)| (*protection, key.clone()))
    }

    /// Sets the servers listed in the file.
    pub(crate) fn set_servers(&mut self, listed: Vec<ListedMember>) {
        self.listed = listed;
    }

    /// Whether any listed server has a client port.
    pub(crate) fn lists_client_port(&self) -> bool {
        self.listed
            .iter()
            .any(|member| member.server.client_port.is_some())
    }

    /// Returns the configuration as loaded so far.
    pub(crate) fn config(&self) -> &Settings {
        &self.config
    }

    pub(crate) fn config_mut(&mut self) -> &mut Settings {
        &mut self.config
    }

    /// Records the role that `peerType` declares, to compare it with the membership.
    pub(crate) fn expect_role(&mut self, observer: bool, place: ConfigLocation) {
        self.role = Some((observer, place));
    }

    /// Formats a key with its source, for messages.
    pub(crate) fn describe_key(&self, key: &str) -> String {
        match self.set_at.get(key) {
            Some(place) => format!("{place}: {key}"),
            None => format!("{key} (by default)"),
        }
    }
}
