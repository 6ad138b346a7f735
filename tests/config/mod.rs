//! Tests of configuration loading: valid files, defaults, precedence, warnings and error messages.

mod arbitrary;
mod limits;
mod protections;
mod sources;
mod zoo_cfg;

use falconer_config::{
    ConfigError, ConfigSources, LoadOptions, LoadedSettings, Settings, load_with,
};
use std::path::PathBuf;
use tempfile::TempDir;

fn write(dir: &TempDir, name: &str, text: &str) -> PathBuf {
    let path = dir.path().join(name);
    std::fs::write(&path, text).unwrap();
    path
}

/// Loads in strict mode. tests/config_zookeeper.rs covers what is tolerated otherwise.
fn load_text(name: &str, text: &str) -> Result<LoadedSettings, ConfigError> {
    let dir = TempDir::new().unwrap();
    let options = LoadOptions {
        strict: true,
        ..LoadOptions::default()
    };
    load_with(
        &ConfigSources {
            file: Some(write(&dir, name, text)),
            ..ConfigSources::default()
        },
        &options,
    )
}

/// Returns the one-line error without the temporary directory.
fn error(name: &str, text: &str) -> String {
    let line = load_text(name, text).expect_err(text).to_string();
    assert!(!line.contains('\n'), "one line: {line:?}");
    line.split_once(name)
        .map_or(line.clone(), |(_, rest)| format!("{name}{rest}"))
}

fn zoo(text: &str) -> Settings {
    load_text("zoo.cfg", text).unwrap().config
}
