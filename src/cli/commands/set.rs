//! `set`: replaces the data of a node.

use super::{Connection, Output, Run};
use crate::error::CliError;
use crate::input::Input;
use crate::path;
use clap::Args;
use falconer_wire::request::Request;

/// Set the data of a node.
#[derive(Args, Debug)]
pub struct Set {
    /// Path of the node.
    #[arg(value_parser = path::node)]
    path: String,
    #[command(flatten)]
    input: Input,
    /// Fail unless the node has this data version.
    #[arg(short, long, value_name = "N", default_value_t = -1, hide_default_value = true, allow_negative_numbers = true)]
    version: i32,
    /// Print the resulting stat.
    #[arg(short)]
    stat: bool,
}

impl Run for Set {
    fn run(&self, to: &mut Connection, out: &mut Output) -> Result<(), CliError> {
        let Some(data) = self.input.bytes()? else {
            return Err(CliError::Usage("no data given: pass it as an argument (\"\" for empty data), or use --stdin".into()));
        };
        let request = Request::SetData { path: to.full_path(&self.path).into(), data: Some(&data), version: self.version };
        let answer = to.call(&request, &self.path)?;
        if self.stat {
            out.stat(&self.path, &answer.reply().stat()?)?;
        }
        Ok(())
    }
}
