//! `member`: registers an ephemeral node while a program runs.

use super::contender::wait_for_watch;
use super::{ChildProgram, HoldCommand, retry_on_disconnect};
use crate::commands::create::create;
use crate::connection::{ClientConnection, ConnectOptions};
use crate::error::CliError;
use crate::path;
use crate::subtree::default_acl::DefaultAcl;
use crate::subtree::parents::create_parents_with;
use clap::Args;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::Request;

/// Run a command while registered as a group member.
///
/// Keeps an ephemeral node while the command runs. If this machine fails or is disconnected, the
/// server deletes the node. The command is then stopped too, and the exit code is 75.
#[derive(Args, Debug)]
pub struct MemberArgs {
    /// Path of the member's node, such as /services/web/10.0.0.5:80. If it exists, waits until it
    /// is deleted.
    #[arg(value_parser = path::node)]
    path: String,
    /// Data to store in the node.
    #[arg(long)]
    data: Option<String>,
    #[command(flatten)]
    program: ChildProgram<true>,
    #[command(flatten)]
    acl: DefaultAcl,
    #[command(flatten)]
    connect: ConnectOptions,
}

impl HoldCommand for MemberArgs {
    fn to(&self) -> &ConnectOptions {
        &self.connect
    }

    fn hold(&self, connection: &mut ClientConnection) -> Result<u8, CliError> {
        let path = &self.path;
        retry_on_disconnect(connection, |connection| {
            create_parents_with(connection, &connection.full_path(path), self.acl.list())
        })?;
        while !retry_on_disconnect(connection, |connection| self.join(connection))? {
            wait_for_watch(connection, None)?;
        }
        let exit = self.program.run_while(
            std::slice::from_ref(path),
            connection,
            &[("FALCONER_NODE", path)],
            None,
        )?;
        Ok(exit.code)
    }
}

impl MemberArgs {
    /// Creates the node. If another session owns it, sets a watch on it and returns false.
    fn join(&self, connection: &mut ClientConnection) -> Result<bool, CliError> {
        // Curator's GroupMember cannot list a group in which a member's data is null.
        let data = self.data.as_deref().unwrap_or_default();
        match create(
            connection,
            &self.path,
            Some(data.as_bytes()),
            self.acl.list(),
            CreateMode::Ephemeral,
            None,
        ) {
            Err(error) if error.is(Code::NODE_EXISTS) => {}
            done => return done.map(|_| true),
        }
        match connection.call(
            &Request::Exists {
                path: connection.full_path(&self.path).into(),
                watch: true,
            },
            &self.path,
        ) {
            // The node was just deleted.
            Err(error) if error.is(Code::NO_NODE) => self.join(connection),
            // This session owns the node if an earlier attempt succeeded and lost its reply.
            reply => Ok(reply?.reply().stat()?.ephemeral_owner == connection.session_id()),
        }
    }
}
