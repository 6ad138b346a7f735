//! Collects Java system properties (`-Dkey=value`) from the places where ZooKeeper's and Kafka's
//! start scripts find them, and from the command line.

use crate::builder::ConfigBuilder;
use crate::plain_script::{ShellVariables, UnreadLine};
use crate::zoo_property::{Property, PropertySource};
use falconer_client::Password;
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_client::config::text_file::read;
use std::path::Path;

/// Environment variables with JVM options, in increasing order of precedence. Our `zkServer.sh`
/// exports the same list.
const VARIABLES: [&str; 11] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_OPTS",
    "EXTRA_ARGS",
    "SERVER_JVMFLAGS",
    "JVMFLAGS",
    "_JAVA_OPTIONS",
];

/// `zkServer.sh` turns any value of this variable into `datadir.autocreate=false`.
const NO_AUTOCREATE: &str = "ZOO_DATADIR_AUTOCREATE_DISABLE";

/// Set by our `zkServer.sh`, whose shell has run the scripts and exported the result. A server
/// keeps its environment, so this also holds for its reloads and restarts.
const SCRIPTS_HAVE_RUN: &str = "FALCONER_ENV_SCRIPTS_HAVE_RUN";

/// Returns the properties in the environment, after the scripts beside `zoo_cfg` have changed it.
pub(crate) fn from_environment(
    zoo_cfg: Option<&Path>,
    builder: &mut ConfigBuilder,
) -> Result<Vec<Property>, ConfigError> {
    let lossy = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    let environment = std::env::vars_os().map(|(name, value)| (lossy(name), lossy(value)));
    let mut variables = ShellVariables::new(environment.collect());
    if let Some(zoo_cfg) = zoo_cfg.filter(|_| variables.get(SCRIPTS_HAVE_RUN).is_empty()) {
        apply_scripts(zoo_cfg, &mut variables, builder)?;
    }

    let mut found = Vec::new();
    if !variables.get(NO_AUTOCREATE).is_empty() {
        found.push(property(
            "zookeeper.datadir.autocreate=false",
            ConfigLocation::Flag(NO_AUTOCREATE),
            PropertySource::Environment,
        ));
    }
    for name in VARIABLES {
        for word in unquote(variables.get(name)).split_whitespace() {
            let place = variables.origin(word).unwrap_or(ConfigLocation::Flag(name));
            match options_file(word) {
                Some(file) => found.extend(from_options_file(Path::new(file), builder)?),
                None => found.extend(from_option(word, place, builder)),
            }
        }
    }
    Ok(found)
}

/// Applies the two scripts that ZooKeeper's zkEnv.sh runs, with the variables that it gives them.
fn apply_scripts(
    zoo_cfg: &Path,
    variables: &mut ShellVariables,
    builder: &mut ConfigBuilder,
) -> Result<(), ConfigError> {
    let dir = zoo_cfg.parent().unwrap_or(Path::new(""));
    let shown_dir = Path::new(".").join(dir);
    // The values are those of ZooKeeper's tarball, where `conf` is beside `bin`.
    for (name, path) in [
        ("ZOOBINDIR", shown_dir.join("../bin")),
        ("ZOOKEEPER_PREFIX", shown_dir.join("..")),
        ("ZOOCFGDIR", shown_dir),
    ] {
        if variables.get(name).is_empty() {
            variables.set(name, path.display().to_string());
        }
    }
    let dir_before = variables.get("ZOOCFGDIR").to_owned();
    apply_script(&dir.join("zookeeper-env.sh"), variables, builder)?;

    variables.set("ZOOCFG", zoo_cfg.display().to_string());
    // The first script can name another directory for the second.
    let moved = Path::new(variables.get("ZOOCFGDIR")).join("java.env");
    if variables.get("ZOOCFGDIR") != dir_before && moved.exists() {
        return apply_script(&moved, variables, builder);
    }
    apply_script(&dir.join("java.env"), variables, builder)
}

fn apply_script(
    script: &Path,
    variables: &mut ShellVariables,
    builder: &mut ConfigBuilder,
) -> Result<(), ConfigError> {
    if !script.exists() {
        return Ok(());
    }
    let Some(UnreadLine { place, why }) = variables.apply(&read(script)?, script) else {
        return Ok(());
    };
    if !builder.is_for_data_only {
        let what = format!(
            "{why}. Falconer runs no shell, and this line could turn on a protection. Leave only \
             lines such as export NAME=\"VALUE\" in the file, or start the server with \
             Falconer's zkServer.sh, which runs it in bash"
        );
        return Err(ConfigError::Refused { place, what });
    }
    builder.unread_lines.push(format!(
        "{place}: {why}; ignoring such lines. `falconer serve` refuses them, unless Falconer's \
         zkServer.sh starts it"
    ));
    Ok(())
}

/// Returns the property that a JVM option defines.
fn from_option(word: &str, place: ConfigLocation, builder: &mut ConfigBuilder) -> Option<Property> {
    if unquote(word).starts_with("-javaagent:") {
        builder.warn(format!(
            "{place}: ignoring -javaagent: there is no JVM. For Prometheus, use /metrics on the \
             admin port, or set metrics.port (metricsProvider.httpPort) to the agent's port"
        ));
    }
    let definition = unquote(word).strip_prefix("-D")?;
    Some(property(definition, place, PropertySource::Environment))
}

/// Returns the file from which a JVM would read further options in place of `word`.
fn options_file(word: &str) -> Option<&str> {
    ["@", "-XX:VMOptionsFile="]
        .into_iter()
        .find_map(|prefix| unquote(word).strip_prefix(prefix))
}

fn from_options_file(
    file: &Path,
    builder: &mut ConfigBuilder,
) -> Result<Vec<Property>, ConfigError> {
    let mut found = Vec::new();
    for (line, number) in read(file)?.lines().zip(1..) {
        let words = line.split_whitespace();
        for word in words.take_while(|word| !word.starts_with('#')) {
            let place = ConfigLocation::line(file, number);
            // The JVM removes quotes anywhere in a word, as in `-Dkey="value"`.
            found.extend(from_option(&word.replace(['"', '\''], ""), place, builder));
        }
    }
    Ok(found)
}

/// Returns the properties of `-D` flags, each given as `key=value`.
pub(crate) fn from_command_line(definitions: &[Password]) -> Vec<Property> {
    definitions
        .iter()
        .map(|definition| {
            property(
                &definition.0,
                ConfigLocation::Flag("-D"),
                PropertySource::CommandLine,
            )
        })
        .collect()
}

fn property(definition: &str, place: ConfigLocation, source: PropertySource) -> Property {
    let (key, value) = definition.split_once('=').unwrap_or((definition, ""));
    Property {
        place,
        source,
        key: key.into(),
        value: value.into(),
    }
}

/// Removes enclosing quotes, which the environment files of container tools pass on literally.
fn unquote(text: &str) -> &str {
    ['"', '\'']
        .into_iter()
        .find_map(|quote| {
            text.strip_prefix(quote)?
                .strip_suffix(quote)
                .filter(|inner| !inner.contains(quote))
        })
        .unwrap_or(text)
}
