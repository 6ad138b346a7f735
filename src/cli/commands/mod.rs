//! Client commands that run against a server. Each is a struct of arguments that implements
//! [`RunCommand`]; its doc comments are its help text. The `commands!` list registers them in help
//! order.

mod acl;
mod confirm;
mod copy;
pub(crate) mod create;
mod delete;
mod du;
mod find;
mod get;
mod grep;
mod log_level;
mod ls;
mod members;
mod queries;
mod quota;
mod reconfig;
mod sessions;
mod set;
mod stat;
mod tree;

pub(crate) use crate::error::each;
pub(crate) use ls::names_with;
pub(crate) use reconfig::with_two_dashes;

use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::output::CommandOutput;
use clap::Subcommand;

/// A command that talks to a server.
pub(crate) trait RunCommand {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError>;
}

macro_rules! commands {
    ($($name:ident: $command:path,)*) => {
        /// A client command.
        #[derive(Subcommand, Debug)]
        pub enum ClientCommand {
            $($name($command),)*
        }

        impl RunCommand for ClientCommand {
            fn run(&self, connection: &mut ClientConnection, out: &mut CommandOutput) -> Result<(), CliError> {
                match self {
                    $(ClientCommand::$name(command) => command.run(connection, out),)*
                }
            }
        }
    };
}

commands! {
    Ls: ls::Ls,
    Tree: tree::TreeArgs,
    Find: find::Find,
    Grep: grep::Grep,
    Du: du::Du,
    Count: queries::CountArgs,
    Get: get::GetArgs,
    Stat: stat::StatArgs,
    Create: create::CreateArgs,
    Set: set::SetArgs,
    Delete: delete::DeleteArgs,
    Deleteall: delete::DeleteAll,
    Cp: copy::Cp,
    Dump: copy::Dump,
    Load: copy::Load,
    Getacl: acl::GetAcl,
    Setacl: acl::SetAcl,
    Setquota: quota::SetQuota,
    Listquota: quota::ListQuota,
    Delquota: quota::DelQuota,
    Sync: queries::SyncArgs,
    Whoami: queries::WhoAmI,
    Ephemerals: queries::EphemeralsArgs,
    Sessions: sessions::SessionsCommand,
    Members: members::MembersCommand,
    Config: reconfig::ConfigArgs,
    Reconfig: reconfig::ReconfigArgs,
    LogLevel: log_level::LogLevel,
}
