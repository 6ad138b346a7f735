//! Prints and compares the settings, through the table. No output contains a secret.

use crate::settings::{SETTINGS, Settings};
use crate::{toml_rates, toml_servers};
use std::fmt;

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
