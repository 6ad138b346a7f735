//! Applies the configuration sources in order of precedence. Warnings are returned to the caller,
//! not printed.

use crate::builder::ConfigBuilder;
use crate::ensemble::MembershipPath;
use crate::keeper::{self, KeeperFiles};
use crate::zoo_property::Property;
use crate::{Settings, system_properties, toml_file, zoo};
use falconer_client::Password;
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_client::config::text_file::{is_toml, read};
use std::path::{Path, PathBuf};

/// Built-in profiles.
const PROFILES: [(&str, &str); 5] = [
    ("default", include_str!("profiles/default.toml")),
    ("throughput", include_str!("profiles/throughput.toml")),
    ("latency", include_str!("profiles/latency.toml")),
    ("small", include_str!("profiles/small.toml")),
    ("paranoid", include_str!("profiles/paranoid.toml")),
];

/// Configuration sources, in increasing order of precedence.
#[derive(Clone, Debug, Default)]
pub struct ConfigSources {
    /// The name of a built-in profile, or a TOML file.
    pub profile: Option<String>,
    /// A TOML file or a zoo.cfg, which [`is_toml`] tells apart, or ClickHouse Keeper's XML or YAML.
    pub file: Option<PathBuf>,
    pub flags: Vec<SettingFlag>,
}

/// A setting given on the command line.
#[derive(Clone, Debug)]
pub struct SettingFlag {
    /// The flag as typed, such as `--client-port`.
    pub name: &'static str,
    /// The setting's key, such as `client.port`.
    pub key: &'static str,
    pub value: String,
}

/// The result of [`load`].
#[derive(Clone, Debug)]
pub struct LoadedSettings {
    pub config: Settings,
    /// Warnings for the operator, one line each.
    pub warnings: Vec<String>,
}

/// Inputs of [`load_with`] other than the sources.
#[derive(Clone, Debug, Default)]
pub struct LoadOptions {
    /// The `key=value` of each `-D` flag.
    pub properties: Vec<Password>,
    /// Whether unknown keys and invalid values are errors even where ZooKeeper tolerates them.
    pub strict: bool,
    /// The server's data says that it has peers, so a list with only this server does not make it
    /// standalone, and a list without it is valid.
    pub has_peers: bool,
}

/// Reads all sources and the system properties in the environment, and validates the result.
pub fn load(sources: &ConfigSources) -> Result<LoadedSettings, ConfigError> {
    load_with(sources, &LoadOptions::default())
}

/// Like [`load`], with `options`.
pub fn load_with(
    sources: &ConfigSources,
    options: &LoadOptions,
) -> Result<LoadedSettings, ConfigError> {
    load_sources(sources, options, false)
}

/// Like [`load`], for a command that works on the data of a stopped server. A line of `java.env`
/// that cannot be read is no error, and the only thing that the result warns about.
pub fn load_for_data(sources: &ConfigSources) -> Result<LoadedSettings, ConfigError> {
    load_sources(sources, &LoadOptions::default(), true)
}

fn load_sources(
    sources: &ConfigSources,
    options: &LoadOptions,
    is_for_data_only: bool,
) -> Result<LoadedSettings, ConfigError> {
    let load_over = |profile| load_over_profile(profile, sources, options, is_for_data_only);
    let given = sources.profile.as_deref();
    let mut loaded = load_over(given.map(|name| ChosenProfile {
        name,
        named_by: "--profile",
    }))?;
    let Some(named) = &mut loaded.config.tuning.profile else {
        return Ok(loaded);
    };
    if let Some(given) = given {
        *named = given.into();
        return Ok(loaded);
    }
    // The other sources override the profile that they name, so they are read again.
    let profile = ChosenProfile {
        name: named,
        named_by: "tuning.profile",
    };
    load_over(Some(profile))
}

struct ChosenProfile<'a> {
    /// A built-in profile, or a file.
    name: &'a str,
    /// The flag or setting, for error messages.
    named_by: &'static str,
}

fn load_over_profile(
    profile: Option<ChosenProfile<'_>>,
    sources: &ConfigSources,
    options: &LoadOptions,
    is_for_data_only: bool,
) -> Result<LoadedSettings, ConfigError> {
    let file = match &sources.file {
        Some(path) => Some((path.as_path(), read(path)?)),
        None => None,
    };
    let is_keeper = file
        .as_ref()
        .is_some_and(|(path, text)| KeeperFiles::recognizes(path, text));
    let zoo_cfg = file
        .as_ref()
        .filter(|(path, text)| !is_keeper && !is_toml(path, text));
    let mut builder = ConfigBuilder::new(match zoo_cfg {
        Some(_) => Settings::zookeeper(),
        None if is_keeper => Settings::keeper(),
        None => Settings::falconer(),
    });
    builder.strict = options.strict;
    builder.has_peers = options.has_peers;
    builder.is_for_data_only = is_for_data_only;
    if let Some(profile) = profile {
        apply_profile(profile, &mut builder)?;
        builder.explicit_keys.clear();
    }
    builder.membership_path = sources
        .file
        .as_ref()
        .map(|file| MembershipPath::Sidecar(file.with_added_extension("members")));
    let mut properties =
        system_properties::from_environment(zoo_cfg.map(|(path, _)| *path), &mut builder)?;
    let mut command_line = system_properties::from_command_line(&options.properties);
    if let Some((path, text)) = zoo_cfg {
        properties.append(&mut command_line);
        properties.extend(zoo::file_properties(text, path));
    }
    zoo::apply(&properties, &mut builder)?;
    if zoo_cfg.is_some()
        || properties
            .iter()
            .any(|property| property.key.contains("ssl.quorum."))
    {
        zoo::resolve_quorum_certificates(&mut builder);
    }
    match &file {
        Some(_) if zoo_cfg.is_some() => zoo::apply_tls_port_defaults(&mut builder),
        Some((path, _)) if is_keeper => keeper::apply(path, &mut builder)?,
        Some((path, text)) => toml_file::apply(text, path, &mut builder)?,
        None => {}
    }
    // Without a zoo.cfg, `-D` overrides the file like any other flag.
    zoo::apply(&command_line, &mut builder)?;
    for flag in &sources.flags {
        builder.set_key(
            flag.key,
            &flag.value,
            flag.key,
            ConfigLocation::Flag(flag.name),
        )?;
    }
    if let Some((path, _)) = zoo_cfg.filter(|_| !builder.is_set("data.dir")) {
        return Err(ConfigError::Relation(format!(
            "{}: dataDir is missing",
            path.display()
        )));
    }
    if is_keeper {
        keeper::finish(&mut builder);
    }
    builder.move_default_admin_port();
    let all = properties.iter().chain(&command_line);
    let system_properties = all.map(Property::as_system_property).collect();
    zoo::apply_revocation_default(&system_properties, &mut builder);

    let unread_lines = builder.unread_lines.clone();
    let mut loaded = builder.finish(&system_properties)?;
    if is_for_data_only {
        loaded.warnings = unread_lines;
    }
    Ok(loaded)
}

fn apply_profile(
    profile: ChosenProfile<'_>,
    builder: &mut ConfigBuilder,
) -> Result<(), ConfigError> {
    let ChosenProfile { name, named_by } = profile;
    if let Some((_, text)) = PROFILES.iter().find(|(known, _)| *known == name) {
        return toml_file::apply(text, Path::new(&format!("profile {name}")), builder);
    }
    let path = Path::new(name);
    if !path.is_file() {
        let known = PROFILES.map(|(known, _)| known).join(", ");
        return Err(ConfigError::NoProfile {
            named_by,
            name: name.into(),
            known,
        });
    }
    toml_file::apply(&read(path)?, path, builder)?;
    // No error, because the output of `--check` has this key and is a valid profile otherwise.
    if builder.config.tuning.profile.take().is_some() {
        builder.warn(format!("{name}: tuning.profile has no effect in a profile"));
    }
    Ok(())
}
