//! `stat`: prints node metadata.

use super::{ClientConnection, CommandOutput, RunCommand, each};
use crate::error::CliError;
use crate::{path, watch};
use clap::Args;
use falconer_wire::request::Request;

/// Print the stat (metadata) of nodes.
#[derive(Args, Debug)]
pub struct StatArgs {
    /// Paths of the nodes.
    #[arg(required = true, value_parser = path::node_to_read)]
    paths: Vec<String>,
    /// Set a watch and report the next change.
    #[arg(short)]
    watch: bool,
}

impl RunCommand for StatArgs {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        each(&self.paths, |path| {
            let reply = connection.call(
                &Request::Exists {
                    path: connection.full_path(path).into(),
                    watch: self.watch,
                },
                path,
            )?;
            out.stat(path, &reply.reply().stat()?)
        })?;
        if self.watch {
            watch::wait(connection, out)
        } else {
            Ok(())
        }
    }
}
