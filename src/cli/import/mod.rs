//! `falconer import`: creates a data directory from the files of a stopped ZooKeeper ensemble.
//!
//! If the data cannot be fully verified, it prints warnings and writes nothing unless the user
//! accepts them. ZooKeeper's files are never modified, so a rollback remains possible.

mod source;
mod voters;

use crate::import::source::ImportSource;
use crate::import::voters::OldVoters;
use crate::output::print;
use crate::storage::imported::store;
use crate::storage::new_data_dir::create_with;
use crate::{Exit, Serve, ServeFlags};
use clap::Args;
use falconer_config::Settings;
use falconer_host::escape::Escaped;
use falconer_runtime::data_dir::FileDisk;
use falconer_runtime::logging::stderr_line;
use falconer_wire::zxid::Zxid;
use falconer_zookeeper::{TreeSummary, ZkHistory, ZkTreeRecords};
use std::num::NonZeroUsize;
use std::path::PathBuf;

/// Arguments of `falconer import`.
#[derive(Args, Debug)]
pub struct Import {
    /// Configuration file of the Falconer server, used to locate its data directory.
    pub config: Option<PathBuf>,
    /// Data directories of all ZooKeeper servers. Append a comma and the log directory if
    /// dataLogDir is set. Default: the directories in CONFIG.
    #[arg(long, value_name = "DATADIR[,LOGDIR]", num_args = 1..)]
    pub from: Vec<String>,
    /// Directory to write the new snapshot and log to.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// ID of the new server, 0 to 65534.
    #[arg(long, value_name = "N")]
    pub id: Option<u16>,
    /// Number of voters in the ZooKeeper ensemble; 1 for a standalone server. A majority of them
    /// must be read. Default: as many as CONFIG or ZooKeeper's data lists, whichever is more.
    #[arg(long, value_name = "N")]
    pub voters: Option<NonZeroUsize>,
    /// Import even if the data cannot be fully verified. Warnings are still printed.
    #[arg(long)]
    pub accept_doubts: bool,
}

/// Prints a summary to standard output. Exits with 1 if there are unaccepted warnings and with 3 if
/// files are corrupt; in both cases nothing is written.
pub(crate) fn run(import: &Import) -> Exit {
    match import.run() {
        Ok(()) => Exit::Clean,
        Err((exit, text)) => {
            stderr_line!("{text}");
            exit
        }
    }
}

type ImportFailure = (Exit, String);

fn failed(error: impl ToString) -> ImportFailure {
    (Exit::Failed, error.to_string())
}

impl Import {
    fn run(&self) -> Result<(), ImportFailure> {
        let settings = ServeFlags {
            data_dir: self.data_dir.clone(),
            id: self.id,
            ..ServeFlags::default()
        };
        let serve = Serve {
            config: self.config.clone(),
            settings,
        };
        let config = serve
            .load_for_data()
            .map_err(|error| (Exit::Usage, error.to_string()))?
            .config;
        let sources = self
            .sources(&config)
            .map_err(|text| (Exit::Corrupt, text))?;
        let best = sources
            .iter()
            .max_by_key(|source| source.rank())
            .expect("there is at least one source");
        let history = best.load().map_err(|text| (Exit::Corrupt, text))?;
        let voters = OldVoters {
            stated: self.voters.map(NonZeroUsize::get),
            in_data: history.members(),
            configured: config.ensemble.as_ref().map(|ensemble| ensemble.members()),
        };
        let mut doubts: Vec<String> = history.doubts.iter().map(ToString::to_string).collect();
        if !best.has_logs() {
            doubts.push(best.missing_log_advice());
        }
        doubts.extend(voters.doubt(&sources, best));
        self.check_warnings(&doubts)?;
        if history.last == Zxid::ZERO {
            return Err(failed(format!(
                "{}: these files contain no transactions to import",
                best.name
            )));
        }
        let disk = FileDisk::open(&config.data.dir, &config.data.log_dir).map_err(failed)?;
        let records = ZkTreeRecords {
            tree: &history.tree,
            zxid: history.last,
        };
        let write = || {
            store(&disk, config.server.id, &records).map(|(contents, stored, _)| (stored, contents))
        };
        let contents = create_with(&disk, history.last, write).map_err(failed)?;
        print(
            summary(&config, &sources, best, &history, &contents),
            Exit::Clean,
        );
        Ok(())
    }

    fn sources(&self, config: &Settings) -> Result<Vec<ImportSource>, String> {
        let own = format!(
            "{},{}",
            config.data.dir.display(),
            config.data.log_dir.display()
        );
        let names = if self.from.is_empty() {
            std::slice::from_ref(&own)
        } else {
            &self.from
        };
        names.iter().map(|name| ImportSource::open(name)).collect()
    }

    fn check_warnings(&self, doubts: &[String]) -> Result<(), ImportFailure> {
        for doubt in doubts {
            stderr_line!("{}", Escaped(doubt));
        }
        if doubts.is_empty() || self.accept_doubts {
            return Ok(());
        }
        Err(failed(
            "nothing was imported. Use --accept-doubts to import anyway",
        ))
    }
}

fn summary(
    config: &Settings,
    sources: &[ImportSource],
    best: &ImportSource,
    history: &ZkHistory,
    contents: &TreeSummary,
) -> String {
    let furthest = if sources.len() > 1 {
        format!(", the most recent of {} servers", sources.len())
    } else {
        String::new()
    };
    let proof = if history.proven {
        "matches ZooKeeper's digest of the tree"
    } else {
        "checksums only; ZooKeeper logged no digest"
    };
    let mut text = format!(
        "read      {}{furthest}\n\
         from      {} and {} transactions after it, up to zxid {}\n\
         checked   {proof}\n",
        best.name, history.snapshot, history.txns, history.last
    );
    text += &contents_lines(contents);
    if history.orphans > 0 {
        text += &format!(
            "left out  {} ephemeral nodes of closed sessions\n",
            history.orphans
        );
    }
    text + &format!(
        "written   {}, for server {}\n",
        config.data.dir.display(),
        config.server.id
    )
}

/// Formats the node and session counts in the summaries of `import` and `export`.
pub(crate) fn contents_lines(contents: &TreeSummary) -> String {
    let TreeSummary {
        nodes,
        data_bytes,
        ephemerals,
        containers,
        ttls,
        sessions,
        ..
    } = contents;
    let persistent = nodes - ephemerals - containers - ttls;
    format!(
        "nodes     {persistent} persistent, {ephemerals} ephemeral, {containers} container, \
         {ttls} TTL; {data_bytes} bytes of data\n\
         sessions  {sessions}\n"
    )
}
