//! `falconer serve`: maps its arguments to settings, and runs a server with them.

use crate::Exit;
use crate::output::print;
use crate::terminal::welcome;
use clap::Args;
use falconer_client::Password;
use falconer_config::placement::ThreadPlacement;
use falconer_config::{
    ConfigError, ConfigSources, LoadOptions, LoadedSettings, SettingFlag, Settings,
};
use falconer_log::superblock::{self, Superblock};
use falconer_runtime::data_dir::ReadOnlyDisk;
use falconer_runtime::logging::{self, stderr_line};
use falconer_runtime::{Endpoints, ServeOptions, StartError};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Arguments of `falconer serve`.
#[derive(Args, Debug, Default, PartialEq, Eq)]
pub struct Serve {
    /// Configuration file: TOML, a zoo.cfg, or ClickHouse Keeper's XML or YAML. Default: a
    /// standalone server on 127.0.0.1:2181 with data in ./falconer-data.
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub settings: ServeFlags,
}

/// Server settings available as flags.
#[derive(Args, Debug, Default, PartialEq, Eq)]
pub struct ServeFlags {
    /// Settings profile: default, throughput, latency, small, paranoid, or a TOML file.
    #[arg(long, value_name = "NAME|FILE")]
    pub profile: Option<String>,
    /// Client port; 0 picks a free port.
    #[arg(long, value_name = "N")]
    pub client_port: Option<u16>,
    /// Port of the console and the admin API; 0 picks a free port.
    #[arg(long, value_name = "N")]
    pub admin_port: Option<u16>,
    /// Directory for snapshots and the transaction log.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Number of client-serving threads; 0 derives it from the number of CPUs.
    #[arg(long, value_name = "N")]
    pub shards: Option<usize>,
    /// I/O backend; auto uses io_uring if available, otherwise epoll.
    #[arg(
        long,
        value_name = "NAME",
        env = "FALCONER_RUNTIME",
        hide_env_values = true,
        value_parser = ["auto", "uring", "epoll"]
    )]
    pub runtime: Option<String>,
    /// ID of this server, 0 to 65534.
    #[arg(long, value_name = "N")]
    pub id: Option<u16>,
    /// Java system property or zoo.cfg key, such as -Dzookeeper.snapCount=50000. Also read from
    /// JVMFLAGS, SERVER_JVMFLAGS, KAFKA_OPTS and java.env.
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    pub properties: Vec<Password>,
    /// Bootstrap a new ensemble once a majority is up. Use it only on the first start, with an
    /// empty data directory.
    #[arg(long)]
    pub new: bool,
    /// Validate the configuration, print the effective settings and the placement of the threads,
    /// and exit.
    #[arg(long)]
    pub check: bool,
    /// Reject unknown keys and invalid values in a zoo.cfg, even where ZooKeeper tolerates them,
    /// and thread settings that cannot be honoured.
    #[arg(long)]
    pub strict: bool,
}

/// Runs a server until it is stopped, or with `--check` prints its settings.
pub(crate) fn run(arguments: &Serve) -> ExitCode {
    let LoadedSettings { config, warnings } = match arguments.load_settings() {
        Ok(loaded) => loaded,
        Err(error) => {
            stderr_line!("{error}");
            return Exit::Usage.into();
        }
    };
    let profile = arguments
        .settings
        .profile
        .as_ref()
        .or(config.tuning.profile.as_ref());
    let profile = profile.map_or("default", String::as_str);
    if arguments.settings.check {
        for warning in &warnings {
            stderr_line!("{warning}");
        }
        return print(
            config.to_toml() + "\n" + &config.to_comments(profile),
            Exit::Clean,
        )
        .into();
    }
    if let Err(error) = logging::start(&config) {
        stderr_line!("{error}");
        return Exit::Usage.into();
    }
    for warning in &warnings {
        tracing::warn!("{warning}");
    }

    let options = ServeOptions {
        is_new: arguments.settings.new,
        profile,
        prepared: None,
        reload: &|| arguments.reload(&config),
        on_serving: &|endpoints| {
            tracing::info!(%profile, "started");
            if welcome::is_wanted(&config) {
                welcome_in_background(config.clone(), endpoints);
            }
        },
    };
    falconer_runtime::prepare_process();
    let Err(error) = falconer_runtime::serve(config.clone(), options) else {
        return Exit::Clean.into();
    };
    match error {
        StartError::ZooKeeper { .. } => {
            let import = arguments.suggest_import(&config);
            logging::announce_fatal(format_args!("{error}: {import}"));
        }
        _ => logging::announce_fatal(&error),
    }
    error.exit_code().into()
}

/// The admin port may take seconds to open, during which the main thread must handle signals.
fn welcome_in_background(config: Settings, endpoints: Endpoints) {
    let print = move || {
        let console_url = endpoints.wait_for_console_url();
        welcome::print(&config, &[endpoints.client], console_url);
    };
    // The log has the addresses too.
    let _ = std::thread::Builder::new()
        .name("welcome".into())
        .spawn(print);
}

impl Serve {
    /// Loads the configuration again, and logs what the server with `running` cannot apply.
    fn reload(&self, running: &Settings) -> Option<Settings> {
        let loaded = self.load_settings().inspect_err(|error| {
            tracing::error!(%error, "configuration reload failed; keeping the current settings");
        });
        let config = loaded.ok()?.config;
        let changed = running.changed_settings(&config);
        if !changed.is_empty() {
            tracing::warn!(
                settings = changed.join(","),
                "changed settings are not in effect until the server restarts"
            );
        }
        Some(config)
    }

    /// Loads and validates the configuration that the server starts with. A server whose list has
    /// been shortened to itself, or omits it, starts as a member while its data still names peers.
    pub(crate) fn load_settings(&self) -> Result<LoadedSettings, ConfigError> {
        let options = LoadOptions {
            properties: self.settings.properties.clone(),
            strict: self.settings.strict,
            has_peers: false,
        };
        let as_member = || {
            falconer_config::load_with(
                &self.sources(),
                &LoadOptions {
                    has_peers: true,
                    ..options.clone()
                },
            )
        };
        let mut loaded = match falconer_config::load_with(&self.sources(), &options) {
            Ok(loaded)
                if loaded.config.ensemble.is_none() && has_seen_peers(&loaded.config.data.dir) =>
            {
                as_member()?
            }
            Ok(loaded) => loaded,
            Err(error) => as_member()
                .ok()
                .filter(|full| full.config.ensemble.is_some() && is_data_of_member(&full.config))
                .ok_or(error)?,
        };
        check_directories_exist(&loaded.config)?;
        check_for_keeper_data(&loaded.config)?;
        let placement = ThreadPlacement::plan(&loaded.config.machine(), &loaded.config);
        loaded.warnings.extend(
            placement
                .check(self.settings.strict)
                .map_err(ConfigError::Relation)?,
        );
        Ok(loaded)
    }

    /// Loads the configuration for a command that works on the data of a stopped server.
    pub(crate) fn load_for_data(&self) -> Result<LoadedSettings, ConfigError> {
        let loaded = falconer_config::load_for_data(&self.sources())?;
        for warning in &loaded.warnings {
            stderr_line!("{warning}");
        }
        Ok(loaded)
    }

    /// Returns the configuration sources: profile, file and flags.
    pub(crate) fn sources(&self) -> ConfigSources {
        let flags = [
            (
                "--client-port",
                "client.port",
                self.settings.client_port.map(|n| n.to_string()),
            ),
            (
                "--admin-port",
                "admin.port",
                self.settings.admin_port.map(|n| n.to_string()),
            ),
            ("--data-dir", "data.dir", self.settings.data_dir.clone()),
            (
                "--shards",
                "threads.shards",
                self.settings.shards.map(|n| n.to_string()),
            ),
            (
                "--runtime",
                "threads.runtime",
                self.settings.runtime.clone(),
            ),
            ("--id", "server.id", self.settings.id.map(|n| n.to_string())),
        ];
        let flags = flags
            .into_iter()
            .filter_map(|(name, key, value)| {
                Some(SettingFlag {
                    name,
                    key,
                    value: value?,
                })
            })
            .collect();
        ConfigSources {
            profile: self.settings.profile.clone(),
            file: self.config.clone(),
            flags,
        }
    }

    /// Returns the `import` command to suggest when the data directory holds ZooKeeper data. With
    /// several voters it asks for all their directories, since one server may lack acknowledged
    /// writes.
    fn suggest_import(&self, config: &Settings) -> String {
        let mut command = "falconer import".to_string();
        let words = [
            (
                "",
                self.config.as_ref().map(|file| file.display().to_string()),
            ),
            ("--data-dir ", self.settings.data_dir.clone()),
            ("--id ", self.settings.id.map(|id| id.to_string())),
        ];
        for (flag, value) in words {
            command += &value.map_or(String::new(), |value| format!(" {flag}{value}"));
        }
        let voters = config
            .ensemble
            .iter()
            .flat_map(|ensemble| &ensemble.servers)
            .filter(|server| !server.observer)
            .count();
        if voters > 1 {
            command += " --from DIR1 DIR2 DIR3, with copies of the data directories of all servers";
        }
        command
    }
}

/// Fails if a directory is missing that the server must not create. After a wrong path or a failed
/// mount it would serve an empty tree.
fn check_directories_exist(Settings { data, .. }: &Settings) -> Result<(), ConfigError> {
    if data.create_dirs {
        return Ok(());
    }
    // Opening the directory reports any other error.
    let is_missing = |dir: &&PathBuf| matches!(dir.try_exists(), Ok(false));
    match [&data.dir, &data.log_dir].into_iter().find(is_missing) {
        Some(dir) => Err(ConfigError::Relation(format!(
            "{} does not exist, and data.create_dirs (datadir.autocreate) is off. Mount its volume \
             or correct the path. For a new server, create the directory",
            dir.display()
        ))),
        None => Ok(()),
    }
}

/// Fails if the server would start empty beside Keeper's files. ClickHouse would take that for the
/// loss of all its metadata.
fn check_for_keeper_data(Settings { data, .. }: &Settings) -> Result<(), ConfigError> {
    let is_new = || !data.dir.join(superblock::FILE_NAME).exists();
    // In Keeper's layout, the logs are beside the snapshots under one of several names.
    let storage = data
        .dir
        .parent()
        .filter(|_| data.dir.ends_with("snapshots"));
    match [&*data.dir, &data.log_dir]
        .into_iter()
        .chain(storage)
        .find_map(falconer_config::find_keeper_data)
        .filter(|_| is_new())
    {
        Some(file) => Err(ConfigError::Relation(format!(
            "{} is ClickHouse Keeper's data, which Falconer cannot read. Nothing was changed. \
             Start Keeper again, give Falconer other directories, and copy the tree with \
             `falconer mirror --to-backup` and `falconer restore`",
            file.display()
        ))),
        None => Ok(()),
    }
}

/// Whether the data directory belongs to this server id, and names peers.
fn is_data_of_member(Settings { data, server, .. }: &Settings) -> bool {
    let is_own = |superblock: &Superblock| {
        superblock.has_seen_peers() && superblock.bound_id() == Some(server.id.into())
    };
    matches!(Superblock::read(&ReadOnlyDisk::new(&data.dir, &data.dir)), Ok(Some((superblock, _))) if is_own(&superblock))
}

/// Returns false for an unreadable superblock, which recovery reports.
fn has_seen_peers(data_dir: &Path) -> bool {
    matches!(Superblock::read(&ReadOnlyDisk::new(data_dir, data_dir)), Ok(Some((superblock, _))) if superblock.has_seen_peers())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        serve: Serve,
    }

    #[test]
    fn flags_become_settings() {
        let line = "serve zoo.cfg --profile small --client-port 2182 --data-dir /d --shards 3 \
                    --runtime epoll --id 7 --check";
        let serve = Line::try_parse_from(line.split(' ')).unwrap().serve;
        assert!(serve.settings.check);
        let sources = serve.sources();
        assert_eq!(
            (sources.file, sources.profile),
            (Some("zoo.cfg".into()), Some("small".into()))
        );
        let flags: Vec<_> = sources
            .flags
            .iter()
            .map(|f| (f.name, f.key, f.value.as_str()))
            .collect();
        let want = [
            ("--client-port", "client.port", "2182"),
            ("--data-dir", "data.dir", "/d"),
            ("--shards", "threads.shards", "3"),
            ("--runtime", "threads.runtime", "epoll"),
            ("--id", "server.id", "7"),
        ];
        assert_eq!(flags, want);
    }

    #[test]
    fn an_ensemble_member_is_told_to_import_from_all_servers() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("zoo.cfg");
        let command = |servers: &str| {
            std::fs::write(
                &file,
                format!("dataDir={}\n{servers}", dir.path().display()),
            )
            .unwrap();
            let serve = Serve {
                config: Some(file.clone()),
                settings: ServeFlags {
                    id: Some(1),
                    ..ServeFlags::default()
                },
            };
            serve.suggest_import(&serve.load_settings().unwrap().config)
        };
        assert!(command("").ends_with("zoo.cfg --id 1"));
        assert!(
            command("server.1=127.0.0.1:1:2\nserver.2=127.0.0.1:3:4\n")
                .contains("--id 1 --from DIR1 DIR2 DIR3")
        );
    }
}
