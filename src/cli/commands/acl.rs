//! `getacl` and `setacl`: read and change ACLs.

use super::confirm::ConfirmOptions;
use super::{ClientConnection, CommandOutput, RunCommand};
use crate::connection::WINDOW;
use crate::error::CliError;
use crate::path;
use crate::subtree::walk::{self, SubtreeWalk, WalkStep};
use crate::terminal::progress::NodeProgress;
use clap::Args;
use falconer_wire::acl_text as acl;
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use falconer_wire::response::Response;
use serde::Serialize;
use std::io::Write;

/// Print the ACL of a node, in the format that `setacl` accepts.
#[derive(Args, Debug)]
#[command(alias = "getAcl")]
pub struct GetAcl {
    /// Path of the node.
    #[arg(value_parser = path::node_to_read)]
    path: String,
    /// Also print the node's stat.
    #[arg(short)]
    stat: bool,
}

#[derive(Serialize)]
struct AclJson<'a> {
    path: &'a str,
    acl: Vec<String>,
}

impl RunCommand for GetAcl {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let reply = connection.call(
            &Request::GetAcl {
                path: connection.full_path(&self.path).into(),
            },
            &self.path,
        )?;
        let Response::Acl(list, stat) = reply.response()? else {
            unreachable!("the reply to getACL")
        };
        let acl = acl::text(&list);
        if out.json {
            out.record(&AclJson {
                path: &self.path,
                acl,
            })?;
        } else {
            acl.iter().try_for_each(|entry| writeln!(out, "{entry}"))?;
        }
        if self.stat {
            out.stat(&self.path, &stat)?;
        }
        Ok(())
    }
}

/// Set the ACL of a node.
#[derive(Args, Debug)]
#[command(alias = "setAcl")]
pub struct SetAcl {
    /// Path of the node.
    #[arg(value_parser = path::node)]
    path: String,
    /// The new ACL, such as world:anyone:r,digest:ann:HASH:cdrwa. The permissions are create,
    /// delete, read, write and admin.
    #[arg(value_parser = acl::typed)]
    acl: acl::EncodedAcl,
    /// Fail unless the ACL has this version.
    #[arg(
        short,
        long,
        value_name = "N",
        default_value_t = -1,
        hide_default_value = true,
        allow_negative_numbers = true
    )]
    version: i32,
    /// Apply to all descendants too. Asks for confirmation for / or more than ten nodes.
    #[arg(short = 'R', conflicts_with = "version")]
    recursive: bool,
    /// Print the resulting stat.
    #[arg(short)]
    stat: bool,
    #[command(flatten)]
    confirmation: ConfirmOptions,
}

#[derive(Serialize)]
struct AclChangeJson<'a> {
    path: &'a str,
    nodes_changed: u64,
}

impl RunCommand for SetAcl {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let levels = if self.recursive { usize::MAX } else { 0 };
        let walk = SubtreeWalk::from(&self.path)
            .without_system()
            .down_to(levels);
        match (self.confirmation.dry_run, self.recursive) {
            (true, _) => walk.print(connection, out),
            (false, true) => self.set_subtree(walk, connection, out),
            (false, false) => {
                let reply = connection.call(&self.request(&self.path, connection), &self.path)?;
                if self.stat {
                    out.stat(&self.path, &reply.reply().stat()?)
                } else {
                    Ok(())
                }
            }
        }
    }
}

impl SetAcl {
    fn request(&self, path: &str, connection: &ClientConnection) -> Request<'_> {
        Request::SetAcl {
            path: connection.full_path(path).into(),
            acl: self.acl.list(),
            version: self.version,
        }
    }

    fn set_subtree(
        &self,
        walk: SubtreeWalk,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let path = &self.path;
        let total = walk::count(connection, path)?;
        self.confirmation.confirm_nodes(
            connection,
            std::slice::from_ref(path),
            total,
            "get the new ACL",
            out,
        )?;
        let mut progress = NodeProgress::new("changed", total);
        self.set_all(walk, connection, out, &mut progress)
            .map_err(|error| progress.stopped(error))?;
        let nodes_changed = progress.done();
        out.result(
            &AclChangeJson {
                path,
                nodes_changed,
            },
            format_args!("{path}: {nodes_changed} nodes changed"),
        )
    }

    fn set_all(
        &self,
        mut walk: SubtreeWalk,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
        progress: &mut NodeProgress,
    ) -> Result<(), CliError> {
        // List the whole subtree first, so that an unreadable node fails the command before
        // anything changes.
        let mut paths = Vec::new();
        while let Some(step) = walk.next(connection)? {
            if let WalkStep::Node(node) = step {
                paths.push(node.path);
            }
            progress.add(0)?;
        }
        for paths in paths.chunks(WINDOW) {
            let requests: Vec<Request<'_>> = paths
                .iter()
                .map(|path| self.request(path, connection))
                .collect();
            let mut changed = Vec::new();
            let mut rejection = Ok(());
            for (path, reply) in paths.iter().zip(connection.call_all(&requests)?) {
                match reply.checked(path) {
                    Ok(reply) => changed.push((path, reply.reply().stat()?)),
                    // Another client deleted the node.
                    Err(error) if error.is(Code::NO_NODE) => {}
                    Err(error) => rejection = Err(error),
                }
            }
            // Counted before the output, so that a closed pipe does not pass for success.
            let counted = progress.add(changed.len());
            for (path, stat) in changed.iter().filter(|_| self.stat) {
                out.stat(path, stat)?;
            }
            counted?;
            rejection?;
        }
        Ok(())
    }
}
