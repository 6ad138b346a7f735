//! Released methods that take or return the released form of the configuration.

use crate::Serve;
use falconer_runtime::config::ConfigError;
use falconer_runtime::config::compat::{Config, LoadedConfig};

impl Serve {
    /// Loads and validates the configuration that the server starts with. A server whose list has
    /// been shortened to itself, or omits it, starts as a member while its data still names peers.
    pub fn load(&self) -> Result<LoadedConfig, ConfigError> {
        self.load_settings().map(LoadedConfig::from)
    }

    /// Returns the `import` command to suggest when the data directory holds ZooKeeper data.
    pub fn import_command(&self, config: &Config) -> String {
        self.suggest_import(&config.clone().into())
    }
}
