//! Single-request commands: `whoami`, `ephemerals`, `count` and `sync`.

use super::{ClientConnection, CommandOutput, RunCommand};
use crate::error::CliError;
use crate::path;
use clap::Args;
use falconer_wire::request::Request;
use falconer_wire::response::Response;
use serde::Serialize;
use std::io::Write;

/// Show the identities that this session is authenticated as.
#[derive(Args, Debug)]
pub struct WhoAmI {}

#[derive(Serialize)]
struct IdentityJson<'a> {
    scheme: &'a str,
    user: &'a str,
}

impl RunCommand for WhoAmI {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let reply = connection.call(&Request::WhoAmI, "whoami")?;
        let Response::Identities(identities) = reply.response()? else {
            unreachable!("the reply to whoAmI")
        };
        identities.iter().try_for_each(|(scheme, user)| {
            if out.json {
                out.record(&IdentityJson { scheme, user })
            } else {
                Ok(writeln!(out, "{scheme}: {user}")?)
            }
        })
    }
}

/// List the ephemeral nodes of the shell's session.
#[derive(Args, Debug)]
#[command(alias = "getEphemerals")]
pub struct EphemeralsArgs {
    /// List only paths that start with this prefix.
    #[arg(default_value = "/")]
    prefix: String,
}

impl RunCommand for EphemeralsArgs {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let reply = connection.call(
            &Request::GetEphemerals {
                prefix: connection.full_path(&self.prefix).into(),
            },
            &self.prefix,
        )?;
        let Response::Names(paths) = reply.response()? else {
            unreachable!("the reply to getEphemerals")
        };
        let mut paths: Vec<_> = paths
            .iter()
            .map(|path| connection.shown_path(&path).to_owned())
            .collect();
        paths.sort_unstable();
        paths.iter().try_for_each(|path| out.path(path))
    }
}

/// Count the descendants of a node.
#[derive(Args, Debug)]
#[command(alias = "getAllChildrenNumber")]
pub struct CountArgs {
    /// Path of the node.
    #[arg(default_value = "/", value_parser = path::node_to_read)]
    path: String,
}

#[derive(Serialize)]
struct DescendantCountJson<'a> {
    path: &'a str,
    nodes_below: i32,
}

impl RunCommand for CountArgs {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let path = &self.path;
        let reply = connection.call(
            &Request::GetAllChildrenNumber {
                path: connection.full_path(path).into(),
            },
            path,
        )?;
        let Response::Number(nodes_below) = reply.response()? else {
            unreachable!("the reply to getAllChildrenNumber")
        };
        if out.json {
            out.record(&DescendantCountJson { path, nodes_below })
        } else {
            Ok(writeln!(out, "{nodes_below}")?)
        }
    }
}

/// Wait until the server has applied all committed writes.
#[derive(Args, Debug)]
pub struct SyncArgs {
    /// Path to send in the sync request.
    #[arg(default_value = "/", value_parser = path::node_to_read)]
    path: String,
}

impl RunCommand for SyncArgs {
    fn run(
        &self,
        connection: &mut ClientConnection,
        _: &mut CommandOutput,
    ) -> Result<(), CliError> {
        connection
            .call(
                &Request::Sync {
                    path: connection.full_path(&self.path).into(),
                },
                &self.path,
            )
            .map(drop)
    }
}
