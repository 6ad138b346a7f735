//! `delete`: deletes nodes or subtrees. A subtree is deleted in one transaction if the server
//! supports it.

use super::confirm::ConfirmOptions;
use super::{ClientConnection, CommandOutput, RunCommand, each};
use crate::connection::WINDOW;
use crate::error::CliError;
use crate::path;
use crate::subtree::transfer::plan::{encoded_bytes, transactions};
use crate::subtree::walk::{self, SYSTEM, SubtreeWalk, WalkStep};
use crate::terminal::progress::NodeProgress;
use clap::Args;
use falconer_wire::code::Code;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::limits::REMOVE_NODES_MAX;
use falconer_wire::request::Request;

/// Maximum number of nodes per transaction when the server cannot delete a subtree itself.
const BATCH: usize = 1000;
/// Maximum number of passes over a subtree in which other clients keep creating nodes.
const ROUNDS: usize = 3;
/// The node that holds the server's feature flags, and the index of the bit for recursive removal.
const FEATURES: (&str, usize) = ("/keeper/feature_flags", 4);

/// Delete nodes.
#[derive(Args, Debug)]
pub struct DeleteArgs {
    /// Paths of the nodes.
    #[arg(required = true, value_parser = path::node)]
    paths: Vec<String>,
    /// Fail unless the node has this data version.
    #[arg(
        short,
        long,
        value_name = "N",
        default_value_t = -1,
        hide_default_value = true,
        allow_negative_numbers = true
    )]
    version: i32,
    /// Delete all descendants too. Asks for confirmation for / or more than ten nodes.
    #[arg(short, conflicts_with = "version")]
    recursive: bool,
    #[command(flatten)]
    confirmation: ConfirmOptions,
}

/// Delete subtrees; the same as delete -r.
#[derive(Args, Debug)]
#[command(hide = true, alias = "rmr")]
pub struct DeleteAll {
    /// Roots of the subtrees.
    #[arg(required = true, value_parser = path::node)]
    paths: Vec<String>,
    #[command(flatten)]
    confirmation: ConfirmOptions,
}

impl RunCommand for DeleteAll {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        delete_subtrees(connection, &self.paths, &self.confirmation, out)
    }
}

impl RunCommand for DeleteArgs {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        if self.recursive {
            return delete_subtrees(connection, &self.paths, &self.confirmation, out);
        }
        each(&self.paths, |path| {
            if self.confirmation.dry_run {
                connection
                    .call(
                        &Request::Exists {
                            path: connection.full_path(path).into(),
                            watch: false,
                        },
                        path,
                    )
                    .and_then(|_| out.path(path))
            } else {
                connection
                    .call(
                        &Request::Delete {
                            path: connection.full_path(path).into(),
                            version: self.version,
                        },
                        path,
                    )
                    .map(drop)
            }
        })
    }
}

fn delete_subtrees(
    connection: &mut ClientConnection,
    paths: &[String],
    confirmation: &ConfirmOptions,
    out: &mut CommandOutput,
) -> Result<(), CliError> {
    if confirmation.dry_run {
        return each(paths, |path| show(connection, path, out));
    }
    let total = paths
        .iter()
        .map(|path| count(connection, path))
        .sum::<Result<u64, _>>()?;
    confirmation.confirm_nodes(connection, paths, total, "be deleted", out)?;
    let atomic = removes_subtrees(connection)?;
    let mut progress = NodeProgress::new("deleted", total);
    let done = each(paths, |path| match path.as_str() {
        // Keep the root and the `/zookeeper` subtree.
        path::ROOT => children_of_root(connection)?
            .iter()
            .try_for_each(|path| delete_subtree(connection, path, atomic, &mut progress)),
        path => delete_subtree(connection, path, atomic, &mut progress),
    });
    done.map_err(|error| progress.stopped(error))
}

fn show(
    connection: &mut ClientConnection,
    path: &str,
    out: &mut CommandOutput,
) -> Result<(), CliError> {
    let mut walk = SubtreeWalk::from(path).without_system();
    if path == path::ROOT {
        // Skip the root, which is never deleted.
        walk.next(connection)?;
    }
    walk.print(connection, out)
}

/// Counts the nodes that deleting this subtree would remove.
fn count(connection: &mut ClientConnection, path: &str) -> Result<u64, CliError> {
    match walk::count(connection, path) {
        // The deletion itself reports the missing node.
        Err(error) if error.is(Code::NO_NODE) => Ok(0),
        nodes => Ok(nodes? - u64::from(path == path::ROOT)),
    }
}

fn children_of_root(connection: &mut ClientConnection) -> Result<Vec<String>, CliError> {
    let root = connection.full_path(path::ROOT);
    let reply = connection.call(
        &Request::GetChildren {
            path: root.into(),
            watch: false,
        },
        path::ROOT,
    )?;
    let paths = reply
        .reply()
        .children()?
        .iter()
        .map(|name| path::child(path::ROOT, name))
        .collect::<Vec<_>>();
    Ok(paths
        .into_iter()
        .filter(|path| connection.full_path(path) != SYSTEM)
        .collect())
}

/// Returns true if the server can delete a subtree in one transaction, as Falconer and ClickHouse
/// Keeper can.
fn removes_subtrees(connection: &mut ClientConnection) -> Result<bool, CliError> {
    let (path, bit) = FEATURES;
    match connection.call(
        &Request::GetData {
            path: path.into(),
            watch: false,
        },
        path,
    ) {
        Ok(reply) => {
            let (flags, _) = reply.reply().data_and_stat()?;
            Ok(flags
                .and_then(|flags| flags.get(bit / 8))
                .is_some_and(|byte| byte & (0x80 >> (bit % 8)) != 0))
        }
        Err(CliError::Refused { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

fn delete_subtree(
    connection: &mut ClientConnection,
    path: &str,
    atomic: bool,
    progress: &mut NodeProgress,
) -> Result<(), CliError> {
    if atomic {
        // A recursive removal succeeds for a missing node, which this command reports.
        if let Err(error) = connection.call(
            &Request::Exists {
                path: connection.full_path(path).into(),
                watch: false,
            },
            path,
        ) && !error.is(Code::NO_AUTH)
        {
            return Err(error);
        }
        let remove = ExtensionRequest::RemoveRecursive {
            path: connection.full_path(path).into(),
            nodes_max: REMOVE_NODES_MAX as u32,
        };
        match connection.call(&Request::Extension(remove), path) {
            // The subtree is too large for one transaction.
            Err(error) if error.is(Code::NOT_EMPTY) => {}
            done => return done.map(drop),
        }
    }
    for _ in 1..ROUNDS {
        match delete_by_batch(connection, path, progress) {
            Err(error) if error.is(Code::NOT_EMPTY) => {}
            done => return done,
        }
    }
    delete_by_batch(connection, path, progress)
}

/// Deletes a subtree in batches, children before parents.
fn delete_by_batch(
    connection: &mut ClientConnection,
    root: &str,
    progress: &mut NodeProgress,
) -> Result<(), CliError> {
    // List the whole subtree first, so that an unreadable node fails the command before anything is
    // deleted.
    let mut walk = SubtreeWalk::from(root);
    let mut paths = Vec::new();
    while let Some(step) = walk.next(connection)? {
        if let WalkStep::Left(path) = step {
            paths.push(path);
        }
        progress.add(0)?;
    }
    for paths in paths.chunks(BATCH) {
        let requests: Vec<Request<'_>> = paths
            .iter()
            .map(|path| Request::Delete {
                path: connection.full_path(path).into(),
                version: -1,
            })
            .collect();
        // Long paths reach the size limit of a request before the count does.
        for part in transactions(requests.iter().map(encoded_bytes)) {
            delete_all(connection, &paths[part.clone()], &requests[part.clone()])?;
            progress.add(part.len())?;
        }
    }
    Ok(())
}

/// Deletes the nodes in one transaction. If that fails, for example because of concurrent deletes,
/// deletes them one by one.
fn delete_all(
    connection: &mut ClientConnection,
    paths: &[String],
    requests: &[Request<'_>],
) -> Result<(), CliError> {
    // The longest paths fit in a request of their own, but not in a transaction.
    if requests.len() > 1 && connection.transaction(requests)?.is_none() {
        return Ok(());
    }
    for (paths, requests) in paths.chunks(WINDOW).zip(requests.chunks(WINDOW)) {
        for (path, reply) in paths.iter().zip(connection.call_all(requests)?) {
            match reply.checked(path) {
                Err(error) if !error.is(Code::NO_NODE) => return Err(error),
                _ => {}
            }
        }
    }
    Ok(())
}
