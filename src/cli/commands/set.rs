//! `set`: replaces the data of a node.

use super::{ClientConnection, CommandOutput, RunCommand};
use crate::error::CliError;
use crate::path;
use crate::terminal::input::DataInput;
use clap::Args;
use falconer_wire::request::Request;

/// Set the data of a node.
#[derive(Args, Debug)]
pub struct SetArgs {
    /// Path of the node.
    #[arg(value_parser = path::node)]
    path: String,
    #[command(flatten)]
    input: DataInput,
    /// Fail unless the node has this data version.
    #[arg(
        short,
        long,
        value_name = "N",
        default_value_t = -1,
        hide_default_value = true,
        allow_negative_numbers = true
    )]
    version: i32,
    /// Print the resulting stat.
    #[arg(short)]
    stat: bool,
}

impl RunCommand for SetArgs {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let Some(data) = self.input.bytes()? else {
            return Err(CliError::Usage(
                "no data given: pass it as an argument (\"\" for empty data), or use --stdin"
                    .into(),
            ));
        };
        let request = Request::SetData {
            path: connection.full_path(&self.path).into(),
            data: Some(&data),
            version: self.version,
        };
        let reply = connection.call(&request, &self.path)?;
        if self.stat {
            out.stat(&self.path, &reply.reply().stat()?)?;
        }
        Ok(())
    }
}
