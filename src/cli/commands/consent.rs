//! What changes more than a handful of nodes asks before, or only shows which they are.

use super::{Connection, Output};
use crate::cli::error::CliError;
use crate::cli::path;
use crate::cli::status::confirm_on;
use clap::Args;

/// More nodes than this are not changed without a question.
const HANDFUL: u64 = 10;

#[derive(Args, Debug)]
pub struct Consent {
    /// Do not ask.
    #[arg(short, long)]
    yes: bool,
    /// Only print which nodes it would be.
    #[arg(long)]
    pub dry_run: bool,
}

impl Consent {
    /// Returns if so many nodes below these paths may be changed; `fate` is what they will, as in "be deleted".
    pub fn ask(&self, to: &Connection, paths: &[String], nodes: u64, fate: &str, out: &mut Output) -> Result<(), CliError> {
        let is_everything = paths.iter().any(|path| path == path::ROOT);
        if self.yes || nodes <= HANDFUL && !is_everything {
            return Ok(());
        }
        let what = if is_everything { "Everything" } else { &paths.join(" ") };
        confirm_on(to, &format!("{what}: {nodes} nodes will {fate}"), out)
    }
}
