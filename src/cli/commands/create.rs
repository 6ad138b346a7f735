//! `create`: creates a node of any type, optionally with its parents.

use super::{ClientConnection, CommandOutput, RunCommand};
use crate::error::CliError;
use crate::path;
use crate::subtree::acls::names_caller;
use crate::subtree::default_acl::DefaultAcl;
use crate::subtree::parents::{AnonymousWriter, NewParents};
use crate::terminal::input::DataInput;
use clap::Args;
use falconer_host::escape::Escaped;
use falconer_wire::acl_text as acl;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{self, AclList, Request};
use std::io::Write;

/// Create a node and print its path.
#[derive(Args, Debug)]
pub struct CreateArgs {
    /// Path of the new node.
    #[arg(value_parser = path::new_node)]
    path: String,
    #[command(flatten)]
    input: DataInput,
    /// ACL of the node, such as world:anyone:r,digest:ann:HASH:cdrwa. Default: that of --acl.
    #[arg(value_parser = acl::typed)]
    acl: Option<acl::EncodedAcl>,
    /// Append a ten-digit sequence number to the name.
    #[arg(short)]
    sequential: bool,
    /// Create an ephemeral node, deleted when the session ends (shell only; see also `member`).
    #[arg(short, conflicts_with_all = ["container", "ttl"])]
    ephemeral: bool,
    /// Create a container node, deleted some time after its last child.
    #[arg(short, conflicts_with_all = ["sequential", "ttl"])]
    container: bool,
    /// Create a TTL node, deleted once it has no children and has not been modified for this long.
    #[arg(short, long, value_name = "MS")]
    ttl: Option<i64>,
    /// Create missing parent nodes. Without --acl, those of a protected node get its ACL, plus read
    /// for everyone and all permissions for this client's identities.
    #[arg(short, long)]
    parents: bool,
    #[command(flatten)]
    default: DefaultAcl,
}

impl CreateArgs {
    fn create_node(
        &self,
        connection: &mut ClientConnection,
        path: &str,
        data: Option<&[u8]>,
    ) -> Result<String, CliError> {
        let default = self.default.list();
        let acl = self.acl.as_ref().map_or(default, acl::EncodedAcl::list);
        create(connection, path, data, acl, self.mode(), self.ttl)
    }

    fn create_with_parents(
        &self,
        connection: &mut ClientConnection,
        path: &str,
        data: Option<&[u8]>,
    ) -> Result<String, CliError> {
        let full_path = connection.full_path(path);
        let acl = self.acl.as_ref();
        let parents = NewParents::of(connection, &full_path, self.default.given(), acl)?;
        let create_node = |session: &mut ClientConnection| self.create_node(session, path, data);
        if acl.is_some_and(|acl| names_caller(&acl.list())) {
            parents.create_above(connection, AnonymousWriter::Unchanged, create_node)
        } else if self.ephemeral {
            parents.create_above_ephemeral(connection, create_node)
        } else {
            parents.create_above(connection, AnonymousWriter::OtherSession, create_node)
        }
    }

    fn mode(&self) -> CreateMode {
        match (self.container, self.ttl, self.ephemeral, self.sequential) {
            (true, ..) => CreateMode::Container,
            (_, Some(_), _, true) => CreateMode::TtlSequential,
            (_, Some(_), _, false) => CreateMode::Ttl,
            (.., true, true) => CreateMode::EphemeralSequential,
            (.., true, false) => CreateMode::Ephemeral,
            (.., false, true) => CreateMode::PersistentSequential,
            (.., false, false) => CreateMode::Persistent,
        }
    }
}

impl RunCommand for CreateArgs {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        if self.ephemeral && !out.shell {
            return Err(CliError::Usage(
                "an ephemeral node would be deleted as soon as this command exits: use `falconer \
                 member` or `falconer shell`"
                    .into(),
            ));
        }
        let path = self.path.as_str();
        if !self.sequential {
            path::node(path).map_err(|why| CliError::Usage(format!("{path}: {why}")))?;
        }
        let data = self.input.bytes()?;
        let created = if self.parents {
            self.create_with_parents(connection, path, data.as_deref())
        } else {
            self.create_node(connection, path, data.as_deref())
        };
        match created {
            Err(error) if error.is(Code::NO_NODE) => {
                let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
                Err(CliError::NoParent {
                    parent: parent.into(),
                    path: path.into(),
                })
            }
            Ok(created) if out.zkcli && !out.json => Ok(writeln!(
                std::io::stderr(),
                "Created {}",
                Escaped(&created)
            )?),
            created => out.path(&created?),
        }
    }
}

/// Creates a node and returns its path.
pub(crate) fn create(
    connection: &mut ClientConnection,
    path: &str,
    data: Option<&[u8]>,
    acl: AclList<'_>,
    mode: CreateMode,
    ttl_ms: Option<i64>,
) -> Result<String, CliError> {
    let record = request::CreateRequest {
        path: connection.full_path(path).into(),
        data,
        acl,
        mode,
    };
    let request = match (ttl_ms, mode) {
        (Some(ttl_ms), _) => Request::CreateTtl(record, ttl_ms),
        (None, CreateMode::Container) => Request::CreateContainer(record),
        _ => Request::Create(record),
    };
    let reply = connection.call(&request, path)?;
    let created = reply.reply().path()?;
    Ok(connection.shown_path(&created).into())
}
