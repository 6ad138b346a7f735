//! `ls`: lists children or a whole subtree. Large directories are read in pages if the server
//! supports it, so that neither side holds all names at once.

use super::{ClientConnection, CommandOutput, RunCommand, each};
use crate::error::CliError;
use crate::subtree::walk::SubtreeWalk;
use crate::{path, watch};
use clap::Args;
use falconer_wire::extension::{ChildrenPageRequest, ExtensionRequest};
use falconer_wire::record::Stat;
use falconer_wire::request::Request;
use std::io::Write;

/// Directories with at least this many children are read in pages.
const LARGE: i32 = 10_000;
/// The page size that lets the server choose.
const SERVER_LIMIT: i32 = 0;

/// List the children of nodes.
#[derive(Args, Debug)]
pub struct Ls {
    /// Paths of the nodes.
    #[arg(default_value = "/", value_parser = path::node_to_read)]
    paths: Vec<String>,
    /// Also print the Stat of the node.
    #[arg(short)]
    stat: bool,
    /// List the whole subtree, one full path per line.
    #[arg(short = 'R', conflicts_with_all = ["stat", "watch"])]
    recursive: bool,
    /// Wait for the next change of the children, and report it.
    #[arg(short)]
    watch: bool,
    /// Request N names at a time and print them as they arrive. Needs a Falconer server.
    #[arg(long, value_name = "N", conflicts_with = "recursive", value_parser = clap::value_parser!(i32).range(1..))]
    page: Option<i32>,
}

impl RunCommand for Ls {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        if self.page.is_some() && !connection.has_pages() {
            return Err(CliError::Failed(
                "--page: this server cannot list children in pages; run ls without it".into(),
            ));
        }
        each(&self.paths, |path| {
            if self.recursive {
                SubtreeWalk::from(path).print(connection, out)
            } else {
                self.list(path, connection, out)
            }
        })?;
        if self.watch {
            watch::wait(connection, out)
        } else {
            Ok(())
        }
    }
}

impl Ls {
    fn list(
        &self,
        path: &str,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let own = connection
            .call(
                &Request::Exists {
                    path: connection.full_path(path).into(),
                    watch: false,
                },
                path,
            )?
            .reply()
            .stat()?;
        if self.paths.len() > 1 && !out.json {
            writeln!(out, "{path}:")?;
        }
        let page_names = self.page.or_else(|| {
            (own.num_children >= LARGE && connection.has_pages()).then_some(SERVER_LIMIT)
        });
        let mut separator = "";
        let is_bracketed = out.zkcli && !out.json;
        if is_bracketed {
            write!(out, "[")?;
        }
        let own = each_child(connection, path, page_names, self.watch, |name| {
            match out.json {
                true => out.path(&path::child(path, name)),
                false if is_bracketed => Ok(write!(
                    out,
                    "{}{name}",
                    std::mem::replace(&mut separator, ", ")
                )?),
                false => Ok(writeln!(out, "{name}")?),
            }
        })?;
        if is_bracketed {
            writeln!(out, "]")?;
        }
        if self.stat {
            out.stat(path, &own)
        } else {
            Ok(())
        }
    }
}

/// Calls `each` with every child name in order, and returns the Stat of the node. With `page_names`
/// the names are read in pages: a child that is created or deleted meanwhile may be missed, and
/// every other child is seen once.
fn each_child(
    connection: &mut ClientConnection,
    path: &str,
    page_names: Option<i32>,
    watch: bool,
    mut each: impl FnMut(&str) -> Result<(), CliError>,
) -> Result<Stat, CliError> {
    let Some(names_max) = page_names else {
        let reply = connection.call(
            &Request::GetChildren2 {
                path: connection.full_path(path).into(),
                watch,
            },
            path,
        )?;
        let (mut names, own) = reply.reply().children_and_stat()?;
        names.sort_unstable();
        names.iter().try_for_each(|name| each(name))?;
        return Ok(own);
    };
    let mut after = String::new();
    loop {
        // Setting the watch with the first page covers all changes during the listing.
        let (names, more, own) = page(
            connection,
            path,
            &after,
            names_max,
            watch && after.is_empty(),
        )?;
        names.iter().try_for_each(|name| each(name))?;
        match names.last() {
            Some(last) if more => after.clone_from(last),
            _ => return Ok(own),
        }
    }
}

/// Returns one page of names after `after`, whether more follow, and the Stat of the node.
fn page(
    connection: &mut ClientConnection,
    path: &str,
    after: &str,
    names_max: i32,
    watch: bool,
) -> Result<(Vec<String>, bool, Stat), CliError> {
    let page = ChildrenPageRequest {
        path: connection.full_path(path).into(),
        after: after.into(),
        names_max,
        bytes_max: 0,
        watch,
    };
    let reply = connection.call(
        &Request::Extension(ExtensionRequest::ChildrenPage(page)),
        path,
    )?;
    let (names, more, own) = reply.reply().children_page()?;
    Ok((names.into_iter().map(Into::into).collect(), more, own))
}

/// Returns up to `count` child names with the prefix `start`. Reads only one page of a large
/// directory.
pub(crate) fn names_with(
    connection: &mut ClientConnection,
    path: &str,
    start: &str,
    count: usize,
) -> Result<Vec<String>, CliError> {
    let request = Request::Exists {
        path: connection.full_path(path).into(),
        watch: false,
    };
    let own = connection.call(&request, path)?.reply().stat()?;
    let mut names = if own.num_children >= LARGE && connection.has_pages() {
        page(connection, path, start, SERVER_LIMIT, false)?.0
    } else {
        let reply = connection.call(
            &Request::GetChildren {
                path: connection.full_path(path).into(),
                watch: false,
            },
            path,
        )?;
        reply
            .reply()
            .children()?
            .into_iter()
            .map(Into::into)
            .collect()
    };
    names.retain(|name| name.starts_with(start));
    names.sort_unstable();
    names.truncate(count);
    Ok(names)
}
