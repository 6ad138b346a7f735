//! `cp`, `dump` and `load`: copy nodes to another path, another server or a file.

use super::{ClientConnection, CommandOutput, RunCommand};
use crate::access::ClientSettings;
use crate::backup::FileFormat;
use crate::error::CliError;
use crate::path::{self, ServerPath};
use crate::subtree::archive::{ArchiveWriter, read_archive};
use crate::subtree::transfer::sequence::CounterOptions;
use crate::subtree::transfer::{
    NodeParts, Subtree, SubtreeEntry, dump, reports_types, warn_about_types, write_subtree,
};
use clap::Args;
use falconer_runtime::logging::stderr_line;
use std::io::{Read, Write};

/// Copy a node or subtree, also between servers.
#[derive(Args, Debug)]
pub struct Cp {
    /// Node to copy: /PATH, or HOST:PORT,.../PATH for another server.
    #[arg(value_parser = path::place)]
    source: ServerPath,
    /// Path of the copy, in the same form as SOURCE.
    #[arg(value_parser = path::place)]
    target: ServerPath,
    /// Copy all descendants too.
    #[arg(short)]
    recursive: bool,
    /// Replace the data of existing nodes instead of failing.
    #[arg(long)]
    overwrite: bool,
    /// Do not copy ACLs; the copies are open to everyone.
    #[arg(long)]
    no_acl: bool,
    #[command(flatten)]
    counters: CounterOptions,
}

impl RunCommand for Cp {
    fn run(
        &self,
        connection: &mut ClientConnection,
        _: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let mut elsewhere = self
            .target
            .server
            .as_deref()
            .map(|server| connection.another(Some(server)))
            .transpose()?;
        let entries = match self.source.server.as_deref() {
            None => self.read(connection),
            server => connection
                .another(server)
                .and_then(|from| closing(from, |from| self.read(from))),
        };
        let done = entries
            .and_then(|entries| self.write(elsewhere.as_mut().unwrap_or(connection), entries));
        if let Some(other) = elsewhere {
            other.close();
        }
        done
    }
}

impl Cp {
    /// Returns true if the command needs no session at `--server`.
    pub(crate) fn names_both_servers(&self) -> bool {
        self.source.server.is_some() && self.target.server.is_some()
    }

    /// Runs a command that names both servers.
    pub(crate) fn run_between(
        &self,
        access: &ClientSettings,
        timeout_s: u32,
    ) -> Result<(), CliError> {
        let open = |place: &ServerPath| {
            let server = place.server.clone().expect("both paths name a server");
            ClientConnection::open(
                &ClientSettings {
                    server,
                    ..access.clone()
                },
                timeout_s,
            )
        };
        closing(open(&self.target)?, |to| {
            self.write(to, closing(open(&self.source)?, |from| self.read(from))?)
        })
    }

    fn read(&self, from: &mut ClientConnection) -> Result<Vec<SubtreeEntry>, CliError> {
        let source = &self.source;
        let target = &self.target;
        let is_part = path::below(&source.path, &target.path)
            .is_some_and(|below| self.recursive || below == path::ROOT);
        if source.server == target.server && is_part {
            return Err(CliError::Usage(
                "cannot copy a node or subtree into itself".into(),
            ));
        }
        let mut subtree = Subtree::default();
        read_source(
            &mut subtree,
            from,
            &source.path,
            self.recursive,
            self.no_acl,
        )?;
        Ok(subtree.entries)
    }

    fn write(&self, to: &mut ClientConnection, entries: Vec<SubtreeEntry>) -> Result<(), CliError> {
        write_subtree(
            to,
            &self.target.path,
            entries,
            self.overwrite,
            &self.counters,
        )
    }
}

fn closing<T>(
    mut session: ClientConnection,
    work: impl FnOnce(&mut ClientConnection) -> Result<T, CliError>,
) -> Result<T, CliError> {
    let done = work(&mut session);
    session.close();
    done
}

/// Reads the subtree at `root`, and reports what a copy of it will lack.
fn read_source(
    subtree: &mut Subtree,
    from: &mut ClientConnection,
    root: &str,
    recursive: bool,
    no_acl: bool,
) -> Result<(), CliError> {
    let types = reports_types(from)?;
    subtree.read(
        from,
        root,
        recursive,
        NodeParts {
            acl: !no_acl,
            is_acl_optional: true,
            types,
        },
    )?;
    if subtree.entries.is_empty() {
        return Err(CliError::Failed(format!(
            "cannot copy ephemeral node {root}"
        )));
    }
    if !subtree.ephemerals.is_empty() {
        stderr_line!("skipped {} ephemeral nodes", subtree.ephemerals.len());
    }
    if !types {
        warn_about_types();
    }
    Ok(())
}

/// Print a subtree as JSON lines that `load` can read.
#[derive(Args, Debug)]
pub struct Dump {
    /// Root of the subtree.
    #[arg(default_value = "/", value_parser = path::node)]
    path: String,
    /// Omit ACLs; the loaded nodes are open to everyone.
    #[arg(long)]
    no_acl: bool,
    /// Write a checksummed binary archive, which is smaller for binary data.
    #[arg(long)]
    archive: bool,
}

impl RunCommand for Dump {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        if self.archive && out.terminal {
            return Err(CliError::Usage(
                "cannot write a binary archive to a terminal: use dump --archive > FILE".into(),
            ));
        }
        let mut subtree = Subtree::default();
        let read = read_source(&mut subtree, connection, &self.path, true, self.no_acl);
        if self.archive {
            read?;
            let mut archive = ArchiveWriter::new();
            subtree
                .entries
                .iter()
                .try_for_each(|entry| archive.add(entry, out))?;
            return archive.finish(out);
        }
        // Like the other listings, a dump shows the readable nodes and then fails.
        if matches!(read, Ok(()) | Err(CliError::Unreadable(_))) {
            dump::omit_implied_counters(&mut subtree.entries);
            subtree
                .entries
                .iter()
                .try_for_each(|entry| writeln!(out, "{}", dump::to_json(entry)))?;
        }
        read
    }
}

/// Create nodes from `dump` output on standard input.
#[derive(Args, Debug)]
pub struct Load {
    /// Path at which to create the root of the dumped subtree.
    #[arg(value_parser = path::node)]
    path: String,
    /// Replace the data of existing nodes instead of failing.
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    counters: CounterOptions,
}

impl RunCommand for Load {
    fn run(
        &self,
        connection: &mut ClientConnection,
        _: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let mut entries = read_input()?;
        if entries.is_empty() {
            return Err(CliError::Failed("standard input contains no nodes".into()));
        }
        dump::fill_implied_counters(&mut entries);
        write_subtree(
            connection,
            &self.path,
            entries,
            self.overwrite,
            &self.counters,
        )
    }
}

/// Parses all of standard input, so that an error in it stops the command before the first write.
fn read_input() -> Result<Vec<SubtreeEntry>, CliError> {
    let mut input = Vec::new();
    let mut entries = Vec::new();
    std::io::stdin().lock().read_to_end(&mut input)?;
    match FileFormat::of(&input) {
        Some(FileFormat::Batches) => {
            read_archive(&mut input.as_slice(), |entry| entries.push(entry)).map(|()| entries)
        }
        Some(FileFormat::Snapshot | FileFormat::ZooKeeperSnapshot(_)) => {
            let why = "the input is a backup or is compressed; restore a backup with \
                       `falconer restore FILE --path PATH`";
            Err(CliError::Failed(why.into()))
        }
        Some(FileFormat::JsonDump) | None => dump::parse(&input).map_err(CliError::Failed),
    }
}
