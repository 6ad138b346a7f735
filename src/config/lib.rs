//! Server configuration. Defaults, a profile, a configuration file, Java system properties and
//! flags give one validated [`Settings`].
//!
//! The file is TOML, an unmodified ZooKeeper `zoo.cfg`, or ClickHouse Keeper's XML or YAML. All are
//! read through the table in `settings`. An error is a single line that names the file, line, key
//! and allowed values. TOML is strict. In the others, what their own servers tolerate is a warning,
//! except where ignoring it would be unsafe: a member would start alone, or a requested protection
//! would be missing.

mod accounts;
mod builder;
mod choices;
mod defaults;
mod ensemble;

pub mod fourletter;
mod keeper;
mod known;
mod links;
mod load;
mod membership;
pub mod placement;
mod plain_script;
mod printing;
mod protections;
pub mod reported;
pub mod rights;
mod secret;
mod sections;
mod setting;
mod settings;
pub mod settings_reference;
mod spelling;
mod syntax;
mod system_properties;
pub mod thread_names;
mod toml_file;
mod toml_rates;
mod toml_servers;
mod trust_store;
mod validate;
mod values;
mod zoo;
mod zoo_property;
pub mod zoo_reference;
mod zoo_values;

pub use choices::{IoRuntime, LogFormat, Pinning, PipelinePlacement};
pub use ensemble::{EnsembleConfig, MembershipPath};
pub use falconer_client::config::error::ConfigError;
pub use keeper::{KeeperFiles, find_keeper_data};
pub use links::LinkFiles;
pub use load::{
    ConfigSources, LoadOptions, LoadedSettings, SettingFlag, load, load_for_data, load_with,
};
pub use printing::SharedSettings;
pub use settings::{
    AdminSection, AuditSection, DataSection, KeeperSection, LearnersSection, LimitsSection,
    SETTINGS, SaslSection, Settings, TuningSection,
};
