//! The settings that a server runs with, for operators and for the comparison with its peers.

use falconer_config::{Settings, SharedSettings};
use std::fmt;
use std::sync::{Mutex, MutexGuard};

/// Asks a peer for its [`SharedSettings`]. Clients cannot send it, and release 0.8.0 ignores it.
pub(crate) const SETTINGS_QUERY: [u8; 4] = *b"sett";

pub(crate) struct RunningSettings {
    settings: Mutex<Settings>,
    /// As of the start, when the process could still use all of its CPUs.
    comments: String,
    shared: SharedSettings,
}

/// A setting that has another value on a peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SettingDifference {
    pub server: u16,
    key: String,
    here: String,
    there: String,
}

impl RunningSettings {
    /// Call before any thread is pinned.
    pub(crate) fn new(settings: &Settings, profile: &str) -> RunningSettings {
        RunningSettings {
            settings: Mutex::new(settings.clone()),
            comments: settings.to_comments(profile),
            shared: settings.shared(),
        }
    }

    fn settings(&self) -> MutexGuard<'_, Settings> {
        self.settings.lock().expect("the lock is not poisoned")
    }

    /// Takes the part of a reloaded configuration that applies without a restart.
    pub(crate) fn on_reloaded(&self, reloaded: &Settings) {
        self.settings()
            .limits
            .rates
            .clone_from(&reloaded.limits.rates);
    }

    /// Returns what `falconer serve --check` would have printed for them.
    pub(crate) fn text(&self) -> String {
        self.settings().to_toml() + "\n" + &self.comments
    }

    pub(crate) fn shared(&self) -> &SharedSettings {
        &self.shared
    }

    /// Compares the responses to [`SETTINGS_QUERY`]. A key that only one release has is no
    /// difference.
    pub(crate) fn differences(
        &self,
        peers: impl Iterator<Item = (u16, SharedSettings)>,
    ) -> Vec<SettingDifference> {
        let mut differences = Vec::new();
        for (server, settings) in peers {
            for (key, there) in settings {
                if let Some(here) = self
                    .shared
                    .get(&key)
                    .filter(|here| **here != there)
                    .cloned()
                {
                    differences.push(SettingDifference {
                        server,
                        key,
                        here,
                        there,
                    });
                }
            }
        }
        differences
    }
}

impl fmt::Display for SettingDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SettingDifference {
            server,
            key,
            here,
            there,
        } = self;
        write!(f, "{key} is {here} here, and {there} on server {server}")
    }
}
