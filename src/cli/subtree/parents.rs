//! Creates the parents of a node, for every command that writes below a path that may not exist.
//!
//! A node's own ACL does not protect it from deletion, because that permission is checked on the
//! parent. So the new parents of a protected node are protected too.

use super::acls::{self, for_caller, for_everyone};
use super::identity;
use crate::connection::ClientConnection;
use crate::error::CliError;
use clap::Args;
use falconer_core::acl::perm;
use falconer_runtime::logging::stderr_line;
use falconer_wire::acl_text::{self, EncodedAcl};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{AclList, CreateRequest, OPEN_ACL, Request};
use falconer_wire::response::Response;

/// The option `--acl` of the commands that copy nodes with their own ACLs.
#[derive(Args, Debug)]
pub(crate) struct ParentAcl {
    /// ACL of the missing parents that this command creates. Default: that of the copy's top node,
    /// plus read for everyone and all permissions for this client's identities.
    #[arg(
        long,
        value_name = "ACL",
        env = "FALCONER_ACL",
        hide_env_values = true,
        value_parser = acl_text::encoded
    )]
    acl: Option<EncodedAcl>,
}

impl ParentAcl {
    pub(crate) fn given(&self) -> Option<&EncodedAcl> {
        self.acl.as_ref()
    }
}

/// How an anonymous command may get the identity that lets it write below protected parents.
#[derive(Clone, Copy)]
pub(crate) enum AnonymousWriter {
    /// It can write through a second session.
    OtherSession,
    /// It must write through its own session, and never uses the scheme `auth`.
    OwnSession,
    /// Its writes depend on both its session and its identities.
    Unchanged,
}

/// The missing ancestors of a node, and their ACL.
pub(crate) struct NewParents {
    /// Outermost first. The paths include the chroot.
    paths: Vec<String>,
    /// The final ACL, apart from the entries for the caller.
    acl: EncodedAcl,
    /// True unless the user has given the ACL.
    admits_caller: bool,
}

impl NewParents {
    /// `given` is the value of `--acl`. `node_acl` is `None` for an open node.
    pub(crate) fn of(
        connection: &mut ClientConnection,
        full_path: &str,
        given: Option<&EncodedAcl>,
        node_acl: Option<&EncodedAcl>,
    ) -> Result<NewParents, CliError> {
        let node_acl = node_acl.filter(|acl| !acl.list().is_open());
        let (acl, admits_caller) = match (given, node_acl) {
            (Some(given), _) => (acls::extended(&given.list(), &[]), false),
            (None, Some(acl)) if acls::grants_everyone(&acl.list(), perm::READ) => {
                (acls::extended(&acl.list(), &[]), true)
            }
            (None, Some(acl)) => (
                acls::extended(&acl.list(), &[for_everyone(perm::READ)]),
                true,
            ),
            (None, None) => (EncodedAcl::of(&OPEN_ACL), false),
        };
        Ok(NewParents {
            paths: missing_parents(connection, full_path)?,
            acl,
            admits_caller,
        })
    }

    pub(crate) fn paths(&self) -> &[String] {
        &self.paths
    }

    /// Calls `write`, which must create the parents with the ACL that it is passed, and then the
    /// node. That ACL admits the writer. Afterwards, the parents get their final ACL.
    pub(crate) fn create_with<T>(
        &self,
        connection: &mut ClientConnection,
        anonymous: AnonymousWriter,
        write: impl FnOnce(&mut ClientConnection, EncodedAcl) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let acl = self.acl.list();
        let is_usable =
            acls::names_caller(&acl) || acls::grants_everyone(&acl, perm::CREATE | perm::DELETE);
        if self.paths.is_empty() || (is_usable && !self.admits_caller) {
            return write(connection, self.acl.clone());
        }

        let mut other = None;
        let has_identity = identity::has_identity(connection, &self.paths[0])?
            || match anonymous {
                // `auth` must not come to stand for an identity that ends with this process.
                _ if acls::names_caller(&acl) => false,
                AnonymousWriter::OtherSession => {
                    other = identity::temporary_session(connection)?;
                    other.is_some()
                }
                AnonymousWriter::OwnSession => identity::adopt_temporary(connection)?,
                AnonymousWriter::Unchanged => false,
            };
        let writer = match (has_identity, self.admits_caller) {
            (true, _) => for_caller(perm::ALL),
            // No other entry is sure to admit this session.
            (false, true) => for_everyone(perm::CREATE | perm::DELETE | perm::ADMIN),
            (false, false) => return write(connection, self.acl.clone()),
        };

        let session = other.as_mut().unwrap_or(connection);
        let keeps_writer = self.admits_caller && has_identity && !identity::is_temporary(session);
        let written = write(session, acls::extended(&acl, &[writer]));
        let finished = self.set_final_acls(session, keeps_writer);
        if finished.is_err() {
            let paths = self.paths.join(", ");
            stderr_line!("these new parents may keep an ACL entry for this command: {paths}");
        }
        if let Some(other) = other {
            other.close();
        }
        written.and_then(|value| finished.map(|()| value))
    }

    fn set_final_acls(
        &self,
        session: &mut ClientConnection,
        keeps_writer: bool,
    ) -> Result<(), CliError> {
        for path in &self.paths {
            let reply = match session.call(&Request::GetAcl { path: path.into() }, path) {
                // The write failed, or another client created the parent first.
                Err(error) if error.is(Code::NO_NODE) || error.is(Code::NO_AUTH) => return Ok(()),
                reply => reply?,
            };
            let Response::Acl(current, stat) = reply.response()? else {
                unreachable!("the reply to getACL")
            };
            let wanted = if keeps_writer {
                // The server repeats an identity of the caller that the node's ACL already names.
                acls::extended(&current, &[])
            } else {
                self.acl.clone()
            };
            // Only an ACL that this command has written is replaced.
            let is_own =
                stat.aversion == 0 && (keeps_writer || acls::continues(&current, &wanted.list()));
            if is_own && wanted != EncodedAcl::of(&current) {
                let request = Request::SetAcl {
                    path: path.into(),
                    acl: wanted.list(),
                    version: 0,
                };
                session.call(&request, path)?;
            }
        }
        Ok(())
    }
}

/// Creates the missing ancestors of a node, with no data and the open ACL. The path includes the
/// chroot.
pub(crate) fn create_parents(
    connection: &mut ClientConnection,
    full_path: &str,
) -> Result<(), CliError> {
    create_parents_with(connection, full_path, OPEN_ACL).map(drop)
}

/// Creates the missing ancestors of a node with `acl`, and returns their paths.
pub(crate) fn create_parents_with(
    connection: &mut ClientConnection,
    full_path: &str,
    acl: AclList<'_>,
) -> Result<Vec<String>, CliError> {
    let mut created = Vec::new();
    for parent in missing_parents(connection, full_path)? {
        let create = CreateRequest {
            path: parent.as_str().into(),
            data: None,
            acl,
            mode: CreateMode::Persistent,
        };
        match connection.call(&Request::Create(create), &parent) {
            Err(error) if !error.is(Code::NODE_EXISTS) => return Err(error),
            Err(_) => {}
            Ok(_) => created.push(parent),
        }
    }
    Ok(created)
}

/// Returns the ancestors of a node that do not exist, outermost first.
///
/// The search goes upwards and only reads. A client may have no permissions above its own subtree,
/// where a create fails with NoAuth even if the node exists.
fn missing_parents(
    connection: &mut ClientConnection,
    full_path: &str,
) -> Result<Vec<String>, CliError> {
    let mut missing = Vec::new();
    for (at, _) in full_path.rmatch_indices('/').filter(|(at, _)| *at > 0) {
        let parent = &full_path[..at];
        let exists = Request::Exists {
            path: parent.into(),
            watch: false,
        };
        // Only a node that exists can deny access.
        if connection.call_all(&[exists])?[0].reply().err != Code::NO_NODE {
            break;
        }
        missing.push(parent.to_owned());
    }
    missing.reverse();
    Ok(missing)
}
