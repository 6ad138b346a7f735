//! `get`: prints node data.

use super::{ClientConnection, CommandOutput, RunCommand, each};
use crate::error::CliError;
use crate::output::{NodeDataJson, NodeJson, hex_lines};
use crate::{path, watch};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use falconer_wire::request::Request;
use std::io::Write;

/// Print the data of nodes.
#[derive(Args, Debug)]
pub struct GetArgs {
    /// Paths of the nodes.
    #[arg(required = true, value_parser = path::node_to_read)]
    paths: Vec<String>,
    /// Also print each node's stat.
    #[arg(short)]
    stat: bool,
    /// Print the data in base64.
    #[arg(short)]
    base64: bool,
    /// Print the data as a hex dump.
    #[arg(short = 'x', conflicts_with = "base64")]
    hex: bool,
    /// Set a watch and report the next change.
    #[arg(short)]
    watch: bool,
}

impl RunCommand for GetArgs {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        each(&self.paths, |path| self.show(path, connection, out))?;
        if self.watch {
            watch::wait(connection, out)
        } else {
            Ok(())
        }
    }
}

impl GetArgs {
    fn show(
        &self,
        path: &str,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let reply = connection.call(
            &Request::GetData {
                path: connection.full_path(path).into(),
                watch: self.watch,
            },
            path,
        )?;
        let (data, stat) = reply.reply().data_and_stat()?;
        if out.json {
            return out.record(&NodeJson {
                path,
                data: Some(NodeDataJson::of(data)),
                stat: self.stat.then(|| (&stat).into()),
            });
        }
        let data = data.unwrap_or_default();
        match (self.base64, self.hex) {
            (true, _) => writeln!(out, "{}", STANDARD.encode(data))?,
            (_, true) => out.lines(hex_lines(data))?,
            _ if self.stat || out.zkcli => out.data_line(data)?,
            _ => out.data(data)?,
        }
        if self.stat {
            out.stat(path, &stat)
        } else {
            Ok(())
        }
    }
}
