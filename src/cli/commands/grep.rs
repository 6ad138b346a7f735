//! `grep`: searches node data with a regular expression.

use super::{ClientConnection, CommandOutput, RunCommand};
use crate::error::CliError;
use crate::output::{NodeDataJson, NodeJson};
use crate::path;
use crate::subtree::walk::{SubtreeWalk, data_of};
use clap::Args;
use regex::bytes::{Regex, RegexBuilder};
use std::io::Write;

/// Number of nodes per pipelined read. Each may hold up to a megabyte.
const BATCH_NODES: usize = 64;

/// Search the node data in a subtree.
#[derive(Args, Debug)]
pub struct Grep {
    /// Regular expression to search for.
    pattern: String,
    /// Root of the subtree to search.
    #[arg(default_value = "/", value_parser = path::node_to_read)]
    path: String,
    /// Ignore case.
    #[arg(short)]
    ignore_case: bool,
    /// Print only the paths of matching nodes.
    #[arg(short = 'l')]
    paths: bool,
}

impl RunCommand for Grep {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let pattern = RegexBuilder::new(&self.pattern)
            .case_insensitive(self.ignore_case)
            .build();
        let pattern = pattern.map_err(|error| CliError::Usage(error.to_string()))?;
        let mut walk = SubtreeWalk::from(&self.path);
        let mut found = false;
        let mut unreadable = 0;
        loop {
            let nodes = match walk.next_nodes(connection, BATCH_NODES) {
                Err(CliError::Unreadable(count)) => {
                    return Err(CliError::Unreadable(unreadable + count));
                }
                nodes => nodes?,
            };
            match (nodes.is_empty(), unreadable) {
                (true, 0) => {
                    return if found {
                        Ok(())
                    } else {
                        Err(CliError::Nothing)
                    };
                }
                (true, _) => return Err(CliError::Unreadable(unreadable)),
                (false, _) => {}
            }
            let searched = data_of(connection, &nodes, |node, reply| {
                found |= self.search(
                    &node.path,
                    reply.data_and_stat()?.0.unwrap_or_default(),
                    &pattern,
                    out,
                )?;
                Ok(())
            });
            match searched {
                // An ACL changed after the node was listed.
                Err(CliError::Unreadable(count)) => unreadable += count,
                searched => searched?,
            }
        }
    }
}

impl Grep {
    /// Prints the matches in one node, and returns true if there are any.
    fn search(
        &self,
        path: &str,
        data: &[u8],
        pattern: &Regex,
        out: &mut CommandOutput,
    ) -> Result<bool, CliError> {
        let text = std::str::from_utf8(data).ok();
        let lines: Vec<&str> = text
            .iter()
            .flat_map(|text| text.lines())
            .filter(|line| pattern.is_match(line.as_bytes()))
            .collect();
        if lines.is_empty() && !pattern.is_match(data) {
            return Ok(false);
        }
        match (out.json, self.paths, &lines[..]) {
            (true, ..) => out.record(&NodeJson {
                path,
                data: Some(NodeDataJson::of(Some(data))),
                stat: None,
            })?,
            (_, true, _) => out.path(path)?,
            (.., []) => writeln!(
                out,
                "{path}: {} matches",
                if text.is_some() {
                    "data"
                } else {
                    "binary data"
                }
            )?,
            _ => lines
                .iter()
                .try_for_each(|line| writeln!(out, "{path}: {line}"))?,
        }
        Ok(true)
    }
}
