//! `grep`: searches node data with a regular expression.

use super::{ClientConnection, CommandOutput, RunCommand};
use crate::error::CliError;
use crate::output::{NodeDataJson, NodeJson};
use crate::path;
use crate::walk::{SubtreeWalk, data_of};
use clap::Args;
use regex::bytes::{Regex, RegexBuilder};
use std::io::Write;

/// Number of nodes per pipelined read. Each may hold up to a megabyte.
const AT_ONCE: usize = 64;

/// Search the node data in a subtree.
#[derive(Args, Debug)]
pub struct Grep {
    /// Regular expression to search for.
    pattern: String,
    /// Root of the subtree to search.
    #[arg(default_value = "/", value_parser = path::node)]
    path: String,
    /// Ignore case.
    #[arg(short)]
    ignore_case: bool,
    /// Print only the paths of matching nodes.
    #[arg(short = 'l')]
    paths: bool,
}

impl RunCommand for Grep {
    fn run(&self, to: &mut ClientConnection, out: &mut CommandOutput) -> Result<(), CliError> {
        let pattern = RegexBuilder::new(&self.pattern).case_insensitive(self.ignore_case).build();
        let pattern = pattern.map_err(|error| CliError::Usage(error.to_string()))?;
        let (mut walk, mut found) = (SubtreeWalk::from(&self.path), false);
        loop {
            let nodes = walk.next_nodes(to, AT_ONCE)?;
            if nodes.is_empty() {
                break;
            }
            data_of(to, &nodes, |node, reply| {
                let data = reply.data_and_stat()?.0.unwrap_or_default();
                if !pattern.is_match(data) {
                    return Ok(());
                }
                found = true;
                match out.json {
                    true => out.record(&NodeJson { path: &node.path, data: Some(NodeDataJson::of(Some(data))), stat: None }),
                    false if self.paths => out.path(&node.path),
                    false => show(&node.path, data, &pattern, out),
                }
            })?;
        }
        if found { Ok(()) } else { Err(CliError::Nothing) }
    }
}

/// Prints the matching lines, each prefixed with the path.
fn show(path: &str, data: &[u8], pattern: &Regex, out: &mut CommandOutput) -> Result<(), CliError> {
    let Ok(text) = std::str::from_utf8(data) else { return Ok(writeln!(out, "{path}: binary data matches")?) };
    Ok(text.lines().filter(|line| pattern.is_match(line.as_bytes())).try_for_each(|line| writeln!(out, "{path}: {line}"))?)
}
