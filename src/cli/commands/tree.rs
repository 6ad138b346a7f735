//! `tree`: prints a subtree as a diagram.

use super::{ClientConnection, CommandOutput, RunCommand};
use crate::error::CliError;
use crate::path;
use crate::subtree::walk::{SubtreeWalk, WalkStep};
use clap::Args;
use std::io::Write;

/// Print a subtree as a tree diagram.
#[derive(Args, Debug)]
pub struct TreeArgs {
    /// Root of the subtree.
    #[arg(default_value = "/", value_parser = path::node_to_read)]
    path: String,
    /// Maximum depth to print.
    #[arg(short = 'L', value_name = "LEVELS")]
    levels: Option<usize>,
}

impl RunCommand for TreeArgs {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let mut walk = SubtreeWalk::from(&self.path).down_to(self.levels.unwrap_or(usize::MAX));
        // For each level, whether more siblings follow and its vertical line continues.
        let mut continues: Vec<bool> = Vec::new();
        while let Some(step) = walk.next(connection)? {
            let WalkStep::Node(node) = step else { continue };
            if out.json {
                out.stat(&node.path, &node.stat)?;
                continue;
            }
            if node.depth == 0 {
                writeln!(out, "{}", node.path)?;
                continue;
            }
            continues.truncate(node.depth - 1);
            let lines: String = continues
                .iter()
                .map(|continues| if *continues { "│   " } else { "    " })
                .collect();
            let branch = if node.last {
                "└── "
            } else {
                "├── "
            };
            let hidden = if Some(node.depth) == self.levels && node.stat.num_children > 0 {
                format!(" ({} below)", node.stat.num_children)
            } else {
                String::new()
            };
            writeln!(out, "{lines}{branch}{}{hidden}", path::name(&node.path))?;
            continues.push(!node.last);
        }
        Ok(())
    }
}
