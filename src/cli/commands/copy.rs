//! `cp`, `dump` and `load`: copy nodes to another path, another server or a file.

use super::{ClientConnection, CommandOutput, RunCommand};
use crate::error::CliError;
use crate::path::{self, ServerPath};
use crate::subtree_archive::{ArchiveWriter, is_archive, read_archive};
use crate::transfer::{SubtreeEntry, SubtreeReader, SubtreeWriter};
use clap::Args;
use std::io::{BufRead, Write};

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
}

impl RunCommand for Cp {
    fn run(&self, to: &mut ClientConnection, _: &mut CommandOutput) -> Result<(), CliError> {
        let (source, target) = (&self.source, &self.target);
        let is_part = path::below(&source.path, &target.path).is_some_and(|below| self.recursive || below == path::ROOT);
        if source.server == target.server && is_part {
            return Err(CliError::Usage("cannot copy a node or subtree into itself".into()));
        }
        let mut from = to.another(source.server.as_deref())?;
        let mut elsewhere = target.server.as_deref().map(|server| to.another(Some(server))).transpose()?;
        let done = self.copy(&mut from, elsewhere.as_mut().unwrap_or(to));
        from.close();
        elsewhere.into_iter().for_each(ClientConnection::close);
        done
    }
}

impl Cp {
    fn copy(&self, from: &mut ClientConnection, to: &mut ClientConnection) -> Result<(), CliError> {
        let mut source = SubtreeReader::new(&self.source.path, self.recursive, !self.no_acl);
        let mut entries = source.next(from)?;
        if entries.is_empty() {
            return Err(CliError::Failed(format!("cannot copy ephemeral node {}", self.source.path)));
        }
        SubtreeWriter::write(to, &self.target.path, self.overwrite, |target, to| {
            while !entries.is_empty() {
                entries.into_iter().try_for_each(|entry| target.add(to, entry))?;
                entries = source.next(from)?;
            }
            Ok(())
        })?;
        source.tell_what_is_missing();
        Ok(())
    }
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
    fn run(&self, to: &mut ClientConnection, out: &mut CommandOutput) -> Result<(), CliError> {
        if self.archive && out.terminal {
            return Err(CliError::Usage("cannot write a binary archive to a terminal: use dump --archive > FILE".into()));
        }
        let mut source = SubtreeReader::new(&self.path, true, !self.no_acl);
        let mut archive = self.archive.then(ArchiveWriter::new);
        loop {
            let entries = source.next(to)?;
            if entries.is_empty() {
                break;
            }
            entries.iter().try_for_each(|entry| match &mut archive {
                Some(archive) => archive.add(entry, out),
                None => Ok(writeln!(out, "{}", entry.to_json())?),
            })?;
        }
        source.tell_what_is_missing();
        archive.map_or(Ok(()), |archive| archive.finish(out))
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
}

impl RunCommand for Load {
    fn run(&self, to: &mut ClientConnection, _: &mut CommandOutput) -> Result<(), CliError> {
        SubtreeWriter::write(to, &self.path, self.overwrite, |target, to| {
            let mut input = std::io::stdin().lock();
            if is_archive(input.fill_buf()?) {
                return read_archive(&mut input, |entry| target.add(to, entry));
            }
            input.lines().enumerate().try_for_each(|(number, line)| {
                let entry = SubtreeEntry::from_json(&line?).map_err(|error| CliError::Failed(format!("line {}: {error}", number + 1)))?;
                target.add(to, entry)
            })
        })
    }
}
