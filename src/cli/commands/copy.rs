//! `cp`, `dump` and `load`: copy nodes to another path, another server or a file.

use super::{ClientConnection, CommandOutput, RunCommand};
use crate::access::ClientSettings;
use crate::error::CliError;
use crate::path::{self, ServerPath};
use crate::subtree::archive::ArchiveWriter;
use crate::subtree::transfer::dump::{self, Completeness};
use crate::subtree::transfer::{
    NodeParts, Subtree, SubtreeEntry, SubtreeMoment, WriteOptions, input, reports_types,
    warn_about_types,
};
use clap::Args;
use falconer_host::escape::Escaped;
use falconer_runtime::logging::stderr_line;

/// Copy a node or subtree, also between servers.
#[derive(Args, Debug)]
pub struct Cp {
    /// Node to copy: /PATH, or HOST:PORT,.../PATH for another server.
    #[arg(value_parser = path::place_to_read)]
    source: ServerPath,
    /// Path of the copy, in the same form as SOURCE.
    #[arg(value_parser = path::place)]
    target: ServerPath,
    /// Copy all descendants too.
    #[arg(short)]
    recursive: bool,
    /// Do not copy ACLs; the copies are open to everyone.
    #[arg(long)]
    no_acl: bool,
    #[command(flatten)]
    options: WriteOptions,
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
        self.options.write(to, &self.target.path, entries)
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
    let moment = subtree.read(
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
    match moment {
        SubtreeMoment::At(zxid) => stderr_line!("read {} as of zxid {zxid:#x}", Escaped(root)),
        SubtreeMoment::Unchanged => {}
        SubtreeMoment::Mixed => stderr_line!(
            "{} kept changing, and this server cannot read it at one zxid: the copy mixes several \
             moments, and may lack a node that was moved",
            Escaped(root)
        ),
    }
    if subtree.ephemeral_count > 0 {
        stderr_line!("skipped {} ephemeral nodes", subtree.ephemeral_count);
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
    #[arg(default_value = "/", value_parser = path::node_to_read)]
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
        let completeness = match read {
            Ok(()) => Completeness::Complete,
            // Like the other listings, a dump shows the readable nodes and then fails.
            Err(CliError::Unreadable(_)) => Completeness::Partial,
            Err(error) => return Err(error),
        };
        dump::omit_implied_counters(&mut subtree.entries);
        let written = dump::write(&subtree.entries, completeness, out);
        read.and(written.map_err(CliError::from))
    }
}

/// Create nodes from `dump` output on standard input.
#[derive(Args, Debug)]
pub struct Load {
    /// Path at which to create the root of the dumped subtree.
    #[arg(value_parser = path::node)]
    path: String,
    /// Load a dump that lacks its last line, because it was filtered or `dump` failed.
    #[arg(long)]
    allow_partial: bool,
    #[command(flatten)]
    options: WriteOptions,
}

impl RunCommand for Load {
    fn run(
        &self,
        connection: &mut ClientConnection,
        _: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let (mut entries, completeness) = input::read(std::io::stdin().lock())?;
        if entries.is_empty() {
            return Err(CliError::Failed("standard input contains no nodes".into()));
        }
        if completeness == Completeness::Partial && !self.allow_partial {
            let why = "the dump lacks its end mark: it is truncated, or `dump` failed. Nothing was \
                       written; to load a filtered dump, use --allow-partial";
            return Err(CliError::Failed(why.into()));
        }
        dump::fill_implied_counters(&mut entries);
        self.options.write(connection, &self.path, entries)
    }
}
