//! `falconer export`: writes the data of stopped servers as a ZooKeeper snapshot, for migrating
//! back to ZooKeeper.
//!
//! The target must not contain ZooKeeper data: ZooKeeper would fall back to it if the new snapshot
//! failed to load. Nothing is written if ZooKeeper could end up without an acknowledged write,
//! unless a flag accepts that cause.

use crate::import::contents_lines;
use crate::output::print;
use crate::storage::private_files::{self, Unfinished};
use crate::{Exit, Serve};
use clap::Args;
use falconer_config::Settings;
use falconer_core::pipeline::load_state;
use falconer_host::escape::Escaped;
use falconer_log::recovery::{self, RecoveredLog, RecoveryError};
use falconer_log::{disk::Disk, segment};
use falconer_runtime::data_dir::FileDisk;
use falconer_runtime::hash_seed;
use falconer_runtime::logging::stderr_line;
use falconer_tree::TreeView;
use falconer_wire::members::Members;
use falconer_wire::shell::quote;
use falconer_wire::zxid::Zxid;
use falconer_zab::quorum::Ensemble;
use falconer_zookeeper::{TreeSummary, VERSION_DIR, ZkRequirements, snapshot_name, write_snapshot};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

/// Staging directory, renamed to `version-2` when the snapshot is complete.
const UNFINISHED_DIR: &str = "version-2.unfinished";
/// ZooKeeper's default `jute.maxbuffer`.
const JUTE_MAXBUFFER_DEFAULT: usize = 0xf_ffff;

/// Arguments of `falconer export`.
#[derive(Args, Debug)]
pub struct Export {
    /// Configuration file of the Falconer server, used to locate its data.
    pub config: Option<PathBuf>,
    /// Data directories (dataDir) of the ZooKeeper servers to write the snapshot to.
    #[arg(long, value_name = "DATADIR", num_args = 1.., required = true)]
    pub to: Vec<PathBuf>,
    /// Data directories of all Falconer servers. Append a comma and the log directory if it is
    /// separate. Default: the directories in CONFIG.
    #[arg(long, value_name = "DIR[,LOGDIR]", num_args = 1..)]
    pub from: Vec<String>,
    /// Export even if the voters that are left out could have acknowledged writes by themselves.
    /// Such writes are lost.
    #[arg(long)]
    pub accept_minority: bool,
    /// Confirm that ZooKeeper will start with extendedTypesEnabled=true. Without that setting, it
    /// deletes TTL nodes.
    #[arg(long)]
    pub extended_types: bool,
    /// The jute.maxbuffer that ZooKeeper will start with. No node may be larger.
    #[arg(long, value_name = "BYTES", default_value_t = JUTE_MAXBUFFER_DEFAULT)]
    pub jute_maxbuffer: usize,
}

/// Prints a summary to standard output.
pub(crate) fn run(export: &Export) -> Exit {
    match export.run() {
        Ok(text) => print(text, Exit::Clean),
        Err(text) => {
            stderr_line!("{text}");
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
    /// Opens the directory and finds the end of its log. Locks it so that no server can start on
    /// it.
    fn open(name: &str) -> Result<ExportSource, String> {
        let (data, log) = name.split_once(',').unwrap_or((name, name));
        let disk = FileDisk::open_existing(Path::new(data), Path::new(log))
            .map_err(|error| error.to_string())?;
        let found = recovery::inspect(&disk).map_err(|error| match error {
            RecoveryError::Corrupt(_)
                if disk.list().is_ok_and(|names| {
                    names.iter().all(|name| segment::slot_of(name).is_none())
                }) =>
            {
                format!(
                    "{log} contains no transaction log. If the server has a dataLogDir \
                     (data.log_dir), pass --from {},LOGDIR",
                    quote(data)
                )
            }
            error => error.to_string(),
        })?;
        if let Some(flaw) = disk.flaw_of(&found) {
            return Err(format!(
                "{}. See docs/operating/recover-from-disaster.md#moved-directories",
                disk.describe_flaw(&flaw)
            ));
        }
        Ok(ExportSource {
            name: name.to_string(),
            disk,
            found,
        })
    }

    /// Returns whether the log has everything that its server has acknowledged. A disk that has not
    /// been admitted yet may be the replacement of one that had more.
    fn speaks_for_server(&self) -> bool {
        self.found.superblock.member && !self.found.is_empty()
    }
}

impl Export {
    fn run(&self) -> Result<String, String> {
        let names = if self.from.is_empty() {
            vec![self.configured()?]
        } else {
            self.from.clone()
        };
        let sources = names
            .iter()
            .map(|name| ExportSource::open(name))
            .collect::<Result<Vec<_>, _>>()?;
        if let Some(other) = sources
            .iter()
            .find(|source| source.found.superblock.cluster != sources[0].found.superblock.cluster)
        {
            return Err(format!(
                "{} and {} belong to different ensembles",
                sources[0].name, other.name
            ));
        }
        // The most recent log among a majority contains every acknowledged write.
        let best = sources
            .iter()
            .max_by_key(|source| source.found.tail.zxid)
            .expect("there is at least one source");
        if best.found.is_empty() {
            return Err(format!(
                "{} contains no transactions: pass the other servers' directories to --from",
                best.name
            ));
        }
        self.to.iter().try_for_each(|dir| ensure_no_data(dir))?;
        ensure_distinct(&self.to)?;
        let state = load_state(
            &best.disk,
            &best.found,
            best.found.tail.zxid,
            hash_seed(),
            |_| (),
        )
        .map_err(|error| error.to_string())?;
        self.check_for_losses(&sources, &state)?;
        let mut contents = TreeSummary::default();
        let mut staged = Vec::new();
        let in_dir = |dir: &Path, error: io::Error| format!("{}: {error}", dir.display());
        // No directory gets its snapshot until all are written.
        for dir in &self.to {
            let unfinished;
            (unfinished, contents) = stage(dir, &state).map_err(|error| in_dir(dir, error))?;
            staged.push((dir, unfinished));
        }
        for (dir, unfinished) in staged {
            let renamed = unfinished.finish(|path| fs::rename(path, dir.join(VERSION_DIR)));
            renamed
                .and_then(|()| File::open(dir)?.sync_all())
                .map_err(|error| in_dir(dir, error))?;
        }
        let mut text = summary(&best.name, &self.to, state.applied(), &contents);
        if sources.len() > 1 && contents.sessions > 0 {
            text += "note      Curator clients may know only Falconer's addresses; run `falconer \
                     takeover shadow` there to keep their sessions\n";
        }
        Ok(text)
    }

    /// Fails with every cause of a loss that the user has not accepted.
    fn check_for_losses(&self, sources: &[ExportSource], state: &TreeView) -> Result<(), String> {
        let mut problems = Vec::new();
        if let Some(unread) = unread_quorum(sources, state) {
            let mut problem = format!(
                "acknowledged writes may be missing, because the data of these voters was not \
                 read: {unread}"
            );
            if !sources.iter().all(ExportSource::speaks_for_server) {
                problem += ". A directory that started empty and has not caught up does not count";
            }
            if self.accept_minority {
                stderr_line!("warning: {problem}");
            } else {
                problems.push(format!(
                    "{problem}. Add their directories to --from, or pass --accept-minority if they \
                     are lost"
                ));
            }
        }
        let needs = ZkRequirements::of(state);
        if let Some(path) = needs.ttl_node.filter(|_| !self.extended_types) {
            problems.push(format!(
                "{} is a TTL node, which ZooKeeper deletes by default. Set \
                 extendedTypesEnabled=true on every ZooKeeper server, and pass --extended-types",
                Escaped(&path)
            ));
        }
        if needs.largest_bytes > self.jute_maxbuffer {
            let enough = (needs.largest_bytes + 1024).next_multiple_of(1 << 20);
            problems.push(format!(
                "{} takes {} bytes, and ZooKeeper may not start with a node above its \
                 jute.maxbuffer of {}. Give every ZooKeeper server -Djute.maxbuffer={enough}, and \
                 pass --jute-maxbuffer {enough}",
                Escaped(&needs.largest_node),
                needs.largest_bytes,
                self.jute_maxbuffer
            ));
        }
        if problems.is_empty() {
            return Ok(());
        }
        Err(format!("nothing was exported:\n{}", problems.join("\n")))
    }

    /// Returns the configured directories. Fails if there are several voters, since one server may
    /// lack acknowledged writes.
    fn configured(&self) -> Result<String, String> {
        let serve = Serve {
            config: self.config.clone(),
            ..Serve::default()
        };
        let Settings { data, ensemble, .. } = serve
            .load_for_data()
            .map_err(|error| error.to_string())?
            .config;
        match ensemble {
            Some(ensemble)
                if ensemble
                    .servers
                    .iter()
                    .filter(|server| !server.observer)
                    .count()
                    > 1 =>
            {
                Err(
                    "this server is part of an ensemble: pass the data directories of all \
                     servers, or of a majority, with --from"
                        .to_string(),
                )
            }
            _ => Ok(format!("{},{}", data.dir.display(), data.log_dir.display())),
        }
    }
}

/// Lists the voters that were not read, if they could have acknowledged writes by themselves.
fn unread_quorum(sources: &[ExportSource], state: &TreeView) -> Option<String> {
    let members = Members::parse(state.members()?).ok()?;
    let is_read = |server: u16| {
        sources.iter().any(|source| {
            source.found.superblock.server == u64::from(server) && source.speaks_for_server()
        })
    };
    let ensemble = Ensemble::from(&members);
    let unread: Vec<u16> = ensemble
        .voters()
        .filter(|server| !is_read(*server))
        .collect();
    // A server that began standalone without an id has id 0 in its superblock, and is one of those
    // that seem unread.
    let is_quorum = ensemble.is_quorum(|server| {
        unread
            .iter()
            .skip(usize::from(is_read(0)))
            .any(|unread| *unread == server)
    });
    let ids: Vec<String> = unread.iter().map(u16::to_string).collect();
    is_quorum.then(|| ids.join(", "))
}

fn ensure_distinct(dirs: &[PathBuf]) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    match dirs
        .iter()
        .find(|dir| fs::canonicalize(dir).is_ok_and(|dir| !seen.insert(dir)))
    {
        Some(dir) => Err(format!("--to names the directory {} twice", dir.display())),
        None => Ok(()),
    }
}

fn ensure_no_data(dir: &Path) -> Result<(), String> {
    let inner = dir.join(VERSION_DIR);
    if fs::read_dir(&inner).is_ok_and(|mut entries| entries.next().is_some()) {
        let inner = inner.display();
        return Err(format!(
            "{inner} contains older ZooKeeper data; move it away first: mv {} {}",
            quote(&inner),
            quote(format!("{inner}.old"))
        ));
    }
    Ok(())
}

/// Writes the snapshot into a staging directory that only the owner of `dir` can read.
fn stage(dir: &Path, state: &TreeView) -> io::Result<(Unfinished, TreeSummary)> {
    let staging = dir.join(UNFINISHED_DIR);
    let owner = fs::metadata(dir)?;
    if staging.exists() {
        fs::remove_dir_all(&staging)?;
    }
    let (unfinished, ()) =
        Unfinished::create(staging, |path| private_files::directory().create(path))?;
    let file = private_files::options()
        .create_new(true)
        .open(unfinished.path().join(snapshot_name(state.applied())))?;
    let contents = write_snapshot(state, &file)?;
    for created in [file, File::open(unfinished.path())?] {
        if created.metadata()?.uid() != owner.uid() {
            fchown(&created, Some(owner.uid()), Some(owner.gid()))?;
        }
        created.sync_all()?;
    }
    Ok((unfinished, contents))
}

fn summary(from: &str, to: &[PathBuf], zxid: Zxid, contents: &TreeSummary) -> String {
    let mut text = format!(
        "read      {from}, up to zxid {zxid}\n{}",
        contents_lines(contents)
    );
    for dir in to {
        text += &format!(
            "written   {}\n",
            dir.join(VERSION_DIR).join(snapshot_name(zxid)).display()
        );
    }
    if contents.strangers > 0 {
        let expiring = contents.strangers;
        text += &format!(
            "note      {expiring} sessions will expire because ZooKeeper cannot verify their \
             passwords (see session.zookeeper_passwords)\n"
        );
    }
    text
}
