//! Confirmation and dry runs for destructive commands.

use super::{ClientConnection, CommandOutput};
use crate::error::CliError;
use crate::path;
use crate::terminal::ensemble_prompt::confirm_on;
use clap::Args;

/// Changing more nodes than this needs confirmation.
const UNCONFIRMED_NODES_MAX: u64 = 10;

#[derive(Args, Debug)]
pub(super) struct ConfirmOptions {
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    /// Print what would be affected, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
}

impl ConfirmOptions {
    /// Succeeds if `nodes` nodes below `paths` may be changed. `effect` completes "nodes will", as
    /// in "be deleted".
    pub(super) fn confirm_nodes(
        &self,
        connection: &ClientConnection,
        paths: &[String],
        nodes: u64,
        effect: &str,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let is_everything = paths.iter().any(|path| path == path::ROOT);
        if nodes <= UNCONFIRMED_NODES_MAX && !is_everything {
            return Ok(());
        }
        let what = if is_everything {
            "Everything"
        } else {
            &paths.join(" ")
        };
        self.confirm(
            connection,
            &format!("{what}: {nodes} nodes will {effect}"),
            out,
        )
    }

    /// Succeeds if the user agrees to `change`.
    pub(super) fn confirm(
        &self,
        connection: &ClientConnection,
        change: &str,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        if self.yes {
            Ok(())
        } else {
            confirm_on(connection, change, out)
        }
    }
}
