//! Checks the server that `restore` is about to create: its directories must not be in use, and its
//! settings must fit the tree.

use crate::error::CliError;
use falconer_config::placement::ThreadPlacement;
use falconer_config::{LoadedSettings, Settings, find_keeper_data};
use falconer_runtime::is_open_elsewhere;
use falconer_runtime::logging::stderr_line;
use falconer_runtime::resources::{ResourcePlan, SystemLimits};
use falconer_tree::{TreeState, path};
use falconer_zookeeper::VERSION_DIR;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::PathBuf;

/// Returns the size of the request that sets this node's data: the header, two lengths and the
/// version.
pub(crate) fn write_request_bytes(path: &str, data_bytes: usize) -> usize {
    20 + path.len() + data_bytes
}

/// Fails if a running ZooKeeper or Keeper uses the directories. Neither locks them, but both keep
/// their transaction log open.
///
/// The source of a migration usually still runs, so `is_migration` also refuses directories that
/// give no evidence either way.
pub(super) fn check_directories(
    config: &Settings,
    has_port: bool,
    is_migration: bool,
) -> Result<(), CliError> {
    let files = foreign_files(config);
    let Some(dir) = files.first().and_then(|file| file.parent()) else {
        return Ok(());
    };
    let name_starts = |file: &PathBuf, prefix: &str| {
        file.file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with(prefix))
    };
    let logs = files
        .iter()
        .filter(|file| name_starts(file, "log.") || name_starts(file, "changelog_"));
    let answers: Vec<bool> = logs.filter_map(|log| is_open_elsewhere(log).ok()).collect();
    let bind = || TcpListener::bind((config.client.address, config.client.port));
    let is_running = answers.contains(&true)
        || (has_port && bind().is_err_and(|error| error.kind() == ErrorKind::AddrInUse));
    let dir = dir.display();
    if is_running || (is_migration && answers.is_empty()) {
        let state = if is_running {
            "is running"
        } else {
            "may be running"
        };
        let remedy = "Nothing was changed; give Falconer directories of its own";
        return Err(CliError::Failed(format!(
            "{dir} holds the data of a ZooKeeper or Keeper server that {state}. {remedy}"
        )));
    }
    stderr_line!(
        "warning: {dir} holds the data of a ZooKeeper or Keeper server. It is kept, but do not \
         run both servers at once"
    );
    Ok(())
}

fn foreign_files(Settings { data, .. }: &Settings) -> Vec<PathBuf> {
    let places = [&data.dir, &data.log_dir].into_iter().flat_map(|dir| {
        let zookeeper = if dir.ends_with(VERSION_DIR) {
            dir.clone()
        } else {
            dir.join(VERSION_DIR)
        };
        let keeper = ["", "logs", "log"].map(|inner| {
            find_keeper_data(&dir.join(inner)).and_then(|file| Some(file.parent()?.to_owned()))
        });
        keeper.into_iter().flatten().chain([zookeeper])
    });
    places
        .flat_map(std::fs::read_dir)
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect()
}

/// Returns the settings under which clients could not write to this tree, each with an example and
/// a remedy.
pub(super) fn misfits(
    state: &TreeState,
    LoadedSettings { config, .. }: &LoadedSettings,
) -> Vec<String> {
    let mut largest = None;
    let mut beyond_zookeeper = None;
    let mut waiting: Vec<_> = state
        .find(path::ROOT)
        .into_iter()
        .map(|root| (root, 0))
        .collect();
    while let Some((node, path_bytes)) = waiting.pop() {
        let bytes = write_request_bytes("", path_bytes + node.data_bytes());
        if bytes > largest.map_or(config.client.frame_bytes_max, |(most, _)| most) {
            largest = Some((bytes, node));
        }
        if node.creates() > i32::MAX as u32 {
            beyond_zookeeper = Some((node, "has had more than 2^31 children"));
        } else if !node.name().is_ascii() && !path::validate(&node.path()) {
            beyond_zookeeper = Some((node, "has a name that ZooKeeper does not allow"));
        }
        waiting.extend(
            node.child_nodes()
                .map(|child| (child, path_bytes + 1 + child.name().len())),
        );
    }
    let placement = ThreadPlacement::plan(&config.machine(), config);
    let tree_bytes_max = ResourcePlan::divide(SystemLimits::detect(config), config, &placement)
        .map_or(u64::MAX, |plan| plan.tree_bytes);
    let tree_bytes = state.memory_bytes() as u64;
    let misfits = [
        largest.map(|(bytes, node)| {
            format!(
                "a write to {} takes {bytes} bytes: raise client.frame_bytes_max",
                node.path()
            )
        }),
        beyond_zookeeper
            .filter(|_| !config.keeper.enabled)
            .map(|(node, what)| format!("{} {what}: set keeper.enabled", node.path())),
        (tree_bytes >= tree_bytes_max).then(|| {
            format!(
                "the tree takes {tree_bytes} bytes of memory, but may take {tree_bytes_max}: \
                 raise limits.tree_bytes_max or add memory"
            )
        }),
    ];
    misfits.into_iter().flatten().collect()
}
