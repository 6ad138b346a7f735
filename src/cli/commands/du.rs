//! `du`: node counts and data sizes per subtree.

use super::{ClientConnection, CommandOutput, RunCommand};
use crate::error::CliError;
use crate::path;
use crate::subtree::walk::{SubtreeWalk, WalkStep};
use clap::Args;
use serde::Serialize;
use std::io::Write;

/// Show data size and node count per subtree, largest first.
#[derive(Args, Debug)]
pub struct Du {
    /// Root of the subtree.
    #[arg(default_value = "/", value_parser = path::node_to_read)]
    path: String,
    /// Number of levels below PATH to show totals for.
    #[arg(short, value_name = "LEVELS", default_value_t = 1)]
    depth: usize,
}

#[derive(Serialize)]
struct SubtreeUsage {
    bytes: u64,
    nodes: u64,
    path: String,
}

impl RunCommand for Du {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let mut walk = SubtreeWalk::from(&self.path);
        // `open` holds the current node's ancestors down to the depth limit. Deeper nodes are added
        // to the last of them.
        let mut open: Vec<SubtreeUsage> = Vec::new();
        let mut sums: Vec<SubtreeUsage> = Vec::new();
        // Print the totals even if some nodes are unreadable.
        let end = loop {
            let step = match walk.next(connection) {
                Ok(Some(step)) => step,
                Ok(None) => break Ok(()),
                Err(error @ CliError::Unreadable(_)) => break Err(error),
                Err(error) => return Err(error),
            };
            match step {
                WalkStep::Node(node) => {
                    if node.depth <= self.depth {
                        open.push(SubtreeUsage {
                            bytes: 0,
                            nodes: 0,
                            path: node.path,
                        });
                    }
                    let sum = open.last_mut().expect("the root is open");
                    sum.bytes += node.stat.data_length as u64;
                    sum.nodes += 1;
                }
                WalkStep::Left(path) => {
                    let Some(sum) = open.pop_if(|sum| sum.path == path) else {
                        continue;
                    };
                    if let Some(parent) = open.last_mut() {
                        parent.bytes += sum.bytes;
                        parent.nodes += sum.nodes;
                    }
                    sums.push(sum);
                }
            }
        };
        sums.sort_by(|a, b| (b.bytes, b.nodes, &a.path).cmp(&(a.bytes, a.nodes, &b.path)));
        if out.json {
            sums.iter().try_for_each(|sum| out.record(sum))?;
            return end;
        }
        writeln!(out, "{:>12} {:>9} PATH", "BYTES", "NODES")?;
        sums.iter()
            .try_for_each(|sum| writeln!(out, "{:>12} {:>9} {}", sum.bytes, sum.nodes, sum.path))?;
        end
    }
}
