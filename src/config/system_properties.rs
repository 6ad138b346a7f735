//! Collects Java system properties (`-Dkey=value`) from the places where ZooKeeper's and Kafka's
//! start scripts find them, and from the command line.

use crate::builder::ConfigBuilder;
use crate::shell_flow::UNKNOWN;
use crate::shell_script::ShellVariables;
use crate::zoo_property::{Property, PropertySource};
use falconer_client::Password;
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_client::config::text_file::read;
use std::collections::BTreeMap;
use std::path::Path;

/// Environment variables with JVM options, in increasing order of precedence.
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

/// Scripts that `zkServer.sh` runs from the directory of the zoo.cfg, in order.
const SCRIPTS: [&str; 2] = ["zookeeper-env.sh", "java.env"];

/// Returns the properties in the environment, after the scripts in `script_dir` have changed it.
pub(crate) fn from_environment(
    script_dir: Option<&Path>,
    builder: &mut ConfigBuilder,
) -> Result<Vec<Property>, ConfigError> {
    let lossy = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    let mut values: BTreeMap<String, String> = std::env::vars_os()
        .map(|(name, value)| (lossy(name), lossy(value)))
        .collect();
    if let Some(dir) = script_dir {
        // zkEnv.sh defines these. The values are those of ZooKeeper's tarball, where `conf` is
        // beside `bin`.
        let dir = Path::new(".").join(dir);
        for (name, path) in [
            ("ZOOBINDIR", dir.join("../bin")),
            ("ZOOKEEPER_PREFIX", dir.join("..")),
            ("ZOOCFGDIR", dir),
        ] {
            values
                .entry(name.into())
                .or_insert_with(|| path.display().to_string());
        }
    }
    let mut variables = ShellVariables::new(values);
    for script in script_dir
        .iter()
        .flat_map(|dir| SCRIPTS.map(|name| dir.join(name)))
        .filter(|script| script.exists())
    {
        for place in variables.evaluate(&read(&script)?, &script)? {
            builder.warn(format!(
                "{place}: ignoring this command and any -D options that it sets: only assignments \
                 are read"
            ));
        }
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
            if could_be_any_property(word) {
                let what = format!(
                    "a word of {name} is a command's output and could be any -D option, but the \
                     script is not run; write the options into the script or the zoo.cfg, and \
                     remove the command"
                );
                return Err(ConfigError::Refused { place, what });
            }
            match options_file(word) {
                Some(file) if file.contains(UNKNOWN) => {
                    let what = format!(
                        "{name} names a file that could hold any -D option, and that depends on \
                         a command or a condition, but the script is not run; name the file \
                         unconditionally, or move its options to the zoo.cfg"
                    );
                    return Err(ConfigError::Refused { place, what });
                }
                Some(file) => found.extend(from_options_file(Path::new(file), builder)?),
                None => found.extend(from_option(word, place, builder)),
            }
        }
    }
    Ok(found)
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
    let source = if word.contains(UNKNOWN) {
        PropertySource::Unevaluated
    } else {
        PropertySource::Environment
    };
    Some(property(&definition.replace(UNKNOWN, ""), place, source))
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

/// Whether too little of the start of a JVM option is known to tell which setting it changes. It
/// could request a protection.
fn could_be_any_property(word: &str) -> bool {
    word.trim_start_matches(['"', '\''])
        .split_once(UNKNOWN)
        .is_some_and(|(known, _)| "-Dzookeeper.".starts_with(known))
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
