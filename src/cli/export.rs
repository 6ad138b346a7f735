//! `falconer export`: writes the data of stopped servers as a ZooKeeper snapshot, for migrating back to ZooKeeper.
//!
//! The target must not contain ZooKeeper data: ZooKeeper would fall back to it if the new snapshot failed to load.

use crate::import::contents_lines;
use crate::output::print;
use crate::{Exit, Serve};
use clap::Args;
use falconer_core::log::recovery::{self, RecoveredLog};
use falconer_core::pipeline::load_state;
use falconer_core::zookeeper::{TreeSummary, VERSION_DIR, snapshot_name, write_snapshot};
use falconer_runtime::config::{self, Config};
use falconer_runtime::hash_seed;
use falconer_runtime::logging::tell_line;
use falconer_runtime::os::files::FileDisk;
use falconer_wire::zxid::Zxid;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

/// Staging directory, renamed to `version-2` when the snapshot is complete.
const UNFINISHED_DIR: &str = "version-2.unfinished";

/// Arguments of `falconer export`.
#[derive(Args, Debug)]
pub struct Export {
    /// Configuration file of the Falconer server, used to locate its data.
    pub config: Option<PathBuf>,
    /// Data directories (dataDir) of the ZooKeeper servers to write the snapshot to.
    #[arg(long, value_name = "DATADIR", num_args = 1.., required = true)]
    pub to: Vec<PathBuf>,
    /// Data directories of all Falconer servers. Append a comma and the log directory if it is separate. Default: the directories in
    /// CONFIG.
    #[arg(long, value_name = "DIR[,LOGDIR]", num_args = 1..)]
    pub from: Vec<String>,
}

/// Prints a summary to standard output.
pub fn run(export: &Export) -> Exit {
    match export.run() {
        Ok(text) => print(text, Exit::Clean),
        Err(text) => {
            tell_line!("{text}");
            Exit::Failed
        }
    }
}

/// The data directory of a stopped Falconer server.
struct ExportSource {
    name: String,
    disk: FileDisk,
    found: RecoveredLog,
}

impl ExportSource {
    /// Opens the directory and finds the end of its log. Locks it so that no server can start on it.
    fn open(name: &str) -> Result<ExportSource, String> {
        let (data, log) = name.split_once(',').unwrap_or((name, name));
        let disk = FileDisk::open_existing(Path::new(data), Path::new(log)).map_err(|error| error.to_string())?;
        let found = recovery::inspect(&disk).map_err(|error| error.to_string())?;
        Ok(ExportSource { name: name.to_string(), disk, found })
    }
}

impl Export {
    fn run(&self) -> Result<String, String> {
        let names = if self.from.is_empty() { vec![self.configured()?] } else { self.from.clone() };
        let sources = names.iter().map(|name| ExportSource::open(name)).collect::<Result<Vec<_>, _>>()?;
        if let Some(other) = sources.iter().find(|source| source.found.superblock.cluster != sources[0].found.superblock.cluster) {
            return Err(format!("{} and {} belong to different ensembles", sources[0].name, other.name));
        }
        // The most recent log among a majority contains every acknowledged write.
        let best = sources.iter().max_by_key(|source| source.found.tail.zxid).expect("there is at least one source");
        self.to.iter().try_for_each(|dir| ensure_no_data(dir))?;
        let state = load_state(&best.disk, &best.found, best.found.tail.zxid, hash_seed(), |_| ()).map_err(|error| error.to_string())?;
        let mut contents = TreeSummary::default();
        for dir in &self.to {
            let write = |file: &File| write_snapshot(&state, file);
            contents = store(dir, state.applied(), write).map_err(|error| format!("{}: {error}", dir.display()))?;
        }
        Ok(summary(&best.name, &self.to, state.applied(), &contents))
    }

    /// Returns the configured directories. Fails if there are several voters, since one server may lack acknowledged writes.
    fn configured(&self) -> Result<String, String> {
        let serve = Serve { config: self.config.clone(), ..Serve::default() };
        let Config { data, ensemble, .. } = config::load(&serve.sources()).map_err(|error| error.to_string())?.config;
        match ensemble {
            Some(ensemble) if ensemble.servers.iter().filter(|server| !server.observer).count() > 1 => {
                Err("this server is part of an ensemble: pass the data directories of all servers, or of a majority, with --from"
                    .to_string())
            }
            _ => Ok(format!("{},{}", data.dir.display(), data.log_dir.display())),
        }
    }
}

fn ensure_no_data(dir: &Path) -> Result<(), String> {
    let inner = dir.join(VERSION_DIR);
    if fs::read_dir(&inner).is_ok_and(|mut entries| entries.next().is_some()) {
        let inner = inner.display();
        return Err(format!("{inner} contains older ZooKeeper data; move it away first: mv {inner} {inner}.old"));
    }
    Ok(())
}

/// Writes the snapshot atomically, with the same owner as `dir`.
fn store(dir: &Path, zxid: Zxid, write: impl FnOnce(&File) -> io::Result<TreeSummary>) -> io::Result<TreeSummary> {
    let (unfinished, owner) = (dir.join(UNFINISHED_DIR), fs::metadata(dir)?);
    if unfinished.exists() {
        fs::remove_dir_all(&unfinished)?;
    }
    fs::create_dir(&unfinished)?;
    let path = unfinished.join(snapshot_name(zxid));
    let file = File::create_new(&path)?;
    let contents = write(&file)?;
    file.sync_all()?;
    for made in [&path, &unfinished] {
        if fs::metadata(made)?.uid() != owner.uid() {
            chown(made, Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    File::open(&unfinished)?.sync_all()?;
    fs::rename(&unfinished, dir.join(VERSION_DIR))?;
    File::open(dir)?.sync_all()?;
    Ok(contents)
}

fn summary(from: &str, to: &[PathBuf], zxid: Zxid, contents: &TreeSummary) -> String {
    let mut text = format!("read      {from}, up to zxid {zxid}\n{}", contents_lines(contents));
    for dir in to {
        text += &format!("written   {}\n", dir.join(VERSION_DIR).join(snapshot_name(zxid)).display());
    }
    if contents.ttls > 0 {
        text += "note      start ZooKeeper with extendedTypesEnabled=true, or it will delete the TTL nodes\n";
    }
    if contents.strangers > 0 {
        let ending = contents.strangers;
        text += &format!(
            "note      {ending} sessions will expire because ZooKeeper cannot verify their \
             passwords (see session.zookeeper_passwords)\n"
        );
    }
    text
}
