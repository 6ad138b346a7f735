//! Client commands that run against a server. Each is a struct of arguments that implements [`Run`]; its doc comments are its help text.
//! The `commands!` list registers them in help order.

mod acl;
mod consent;
mod copy;
pub mod create;
mod delete;
mod du;
mod find;
mod get;
mod grep;
mod ls;
mod members;
mod quota;
mod reconfig;
mod session;
mod set;
mod stat;
mod tree;

pub use ls::names_with;
pub use reconfig::with_two_dashes;

use crate::connection::Connection;
use crate::error::CliError;
use crate::output::Output;
use clap::Subcommand;
use falconer_runtime::logging::tell_line;

/// A command that talks to a server.
pub trait Run {
    fn run(&self, to: &mut Connection, out: &mut Output) -> Result<(), CliError>;
}

/// Calls `act` for each item, continuing after errors that affect only that item. Returns the last error and prints the earlier ones.
pub fn each<T>(things: &[T], mut act: impl FnMut(&T) -> Result<(), CliError>) -> Result<(), CliError> {
    let mut failed = None;
    for thing in things {
        match act(thing) {
            Err(error) if !error.ends_everything() => {
                if let Some(before) = failed.replace(error) {
                    tell_line!("{before}");
                }
            }
            done => done?,
        }
    }
    failed.map_or(Ok(()), Err)
}

macro_rules! commands {
    ($($name:ident: $command:path,)*) => {
        /// A client command.
        #[derive(Subcommand, Debug)]
        pub enum ClientCommand {
            $($name($command),)*
        }

        impl Run for ClientCommand {
            fn run(&self, to: &mut Connection, out: &mut Output) -> Result<(), CliError> {
                match self {
                    $(ClientCommand::$name(command) => command.run(to, out),)*
                }
            }
        }
    };
}

commands! {
    Ls: ls::Ls,
    Tree: tree::Tree,
    Find: find::Find,
    Grep: grep::Grep,
    Du: du::Du,
    Count: session::Count,
    Get: get::Get,
    Stat: stat::Stat,
    Create: create::Create,
    Set: set::Set,
    Delete: delete::Delete,
    Deleteall: delete::DeleteAll,
    Cp: copy::Cp,
    Dump: copy::Dump,
    Load: copy::Load,
    Getacl: acl::GetAcl,
    Setacl: acl::SetAcl,
    Setquota: quota::SetQuota,
    Listquota: quota::ListQuota,
    Delquota: quota::DelQuota,
    Sync: session::Sync,
    Whoami: session::WhoAmI,
    Ephemerals: session::Ephemerals,
    Members: members::Members,
    Config: reconfig::Config,
    Reconfig: reconfig::Reconfig,
}
