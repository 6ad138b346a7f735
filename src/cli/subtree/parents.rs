//! Creates the parents of a node, for every command that writes below a path that may not exist.
//!
//! A node's own ACL does not protect it from deletion, because that permission is checked on the
//! parent. So the new parents of a protected node are protected too.
//!
//! Their ACL may exclude the writer, and no transaction can set an ACL. So they begin with an entry
//! for the writer, which is removed afterwards: see `identity`.

use super::acls::{self, for_caller, for_everyone};
use super::identity;
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::path::{ROOT, child};
use clap::Args;
use falconer_core::acl::perm;
use falconer_runtime::logging::stderr_line;
use falconer_tree::path::parent;
use falconer_wire::acl_text::{self, EncodedAcl};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{AclList, CreateRequest, OPEN_ACL, Request};
use falconer_wire::response::Response;

/// Create and delete advance a sequence counter, and admin sets the final ACL.
const WRITER_PERMISSIONS: i32 = perm::CREATE | perm::DELETE | perm::ADMIN;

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
        value_parser = acl_text::typed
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
        let parents = NewParents {
            paths: missing_parents(connection, full_path)?,
            acl,
            admits_caller,
        };
        parents.check_administrable(connection)?;
        Ok(parents)
    }

    /// Fails if a derived ACL would grant the admin permission to no identity. A default server has
    /// no super user.
    fn check_administrable(&self, connection: &mut ClientConnection) -> Result<(), CliError> {
        let Some(outermost) = self.paths.first().filter(|_| self.admits_caller) else {
            return Ok(());
        };
        if acls::grants_anyone(&self.acl.list(), perm::ADMIN) {
            return Ok(());
        }
        if !identity::is_temporary(connection) && identity::has_identity(connection, outermost)? {
            return Ok(());
        }
        Err(CliError::Usage(format!(
            "the missing parent {outermost} would get an ACL without the admin permission: choose its ACL \
             with --acl, or authenticate. Nothing was changed"
        )))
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
        if self.needs_no_entry() {
            return write(connection, self.acl.clone());
        }

        let acl = self.acl.list();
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
        let mut address = None;
        if !has_identity && self.admits_caller && !self.is_usable() {
            address = identity::own_address(connection, &self.paths[0])?;
        }
        let writer = match &address {
            Some(address) => (WRITER_PERMISSIONS as u32, "ip", address.as_str()),
            None if has_identity => for_caller(perm::ALL),
            // Unless the final ACL admits this session, the server's error says that it does not.
            None => return write(connection, self.acl.clone()),
        };

        let session = other.as_mut().unwrap_or(connection);
        let keeps_writer = self.admits_caller && has_identity && !identity::is_temporary(session);
        let written = write(session, acls::extended(&acl, &[writer]));
        let finished = self.finish(session, keeps_writer);
        if let Some(other) = other {
            other.close();
        }
        written.and_then(|value| finished.map(|()| value))
    }

    /// Creates the parents, and calls `create_node`. If that fails, deletes them again.
    pub(crate) fn create_above<T>(
        &self,
        connection: &mut ClientConnection,
        anonymous: AnonymousWriter,
        create_node: impl FnOnce(&mut ClientConnection) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        self.create_with(connection, anonymous, |session, acl| {
            let created = create_all(session, &self.paths, acl.list())?;
            create_node(session).inspect_err(|_| delete_all(session, &created))
        })
    }

    /// Like [`NewParents::create_above`], for a node that must belong to the caller's session.
    ///
    /// An anonymous shell takes no temporary identity, because `auth` would stand for it in every
    /// later command. A second session does, and lets the first do no more than add a child.
    pub(crate) fn create_above_ephemeral<T>(
        &self,
        connection: &mut ClientConnection,
        create_node: impl FnOnce(&mut ClientConnection) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let needs_other = !self.needs_no_entry()
            && !self.is_usable()
            && !identity::has_identity(connection, &self.paths[0])?;
        let other = needs_other.then(|| identity::temporary_session(connection));
        let Some(mut other) = other.transpose()?.flatten() else {
            return self.create_above(connection, AnonymousWriter::Unchanged, create_node);
        };

        let written = self.create_for(connection, &mut other).and_then(|created| {
            create_node(connection).inspect_err(|_| delete_all(&mut other, &created))
        });
        let finished = self.finish(&mut other, false);
        other.close();
        written.and_then(|value| finished.map(|()| value))
    }

    /// Creates the parents through `owner`, so that `guest` may add a child to the innermost.
    /// Returns those that did not exist.
    fn create_for(
        &self,
        guest: &mut ClientConnection,
        owner: &mut ClientConnection,
    ) -> Result<Vec<String>, CliError> {
        let address = identity::own_address(guest, &self.paths[0])?;
        let guest_entry = match &address {
            Some(address) => (perm::CREATE as u32, "ip", address.as_str()),
            // This server has no narrower name for an anonymous session.
            None => for_everyone(perm::CREATE),
        };
        let outer_acl = acls::extended(&self.acl.list(), &[for_caller(perm::ALL)]);
        let inner_acl = acls::extended(&outer_acl.list(), &[guest_entry]);

        let (outer, inner) = self.paths.split_at(self.paths.len() - 1);
        let mut created = create_all(owner, outer, outer_acl.list())?;
        created.extend(create_all(owner, inner, inner_acl.list())?);
        Ok(created)
    }

    /// Whether the final ACL lets every writer for which it is valid create and delete children.
    fn is_usable(&self) -> bool {
        let acl = self.acl.list();
        acls::names_caller(&acl) || acls::grants_everyone(&acl, perm::CREATE | perm::DELETE)
    }

    fn needs_no_entry(&self) -> bool {
        self.paths.is_empty() || (self.is_usable() && !self.admits_caller)
    }

    /// Gives the parents their final ACL, or tells the user which may lack it.
    fn finish(&self, session: &mut ClientConnection, keeps_writer: bool) -> Result<(), CliError> {
        self.set_final_acls(session, keeps_writer).inspect_err(|_| {
            let paths = self.paths.join(", ");
            stderr_line!("these new parents may keep an ACL entry for this command: {paths}");
        })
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

/// Creates the missing ancestors of a quota or of a mirror's record, and returns their ACL, which
/// is meant for the node too. The path includes the chroot.
///
/// Several users share these nodes, so they follow the nearest ancestor instead of an option.
pub(crate) fn create_shared_parents(
    connection: &mut ClientConnection,
    full_path: &str,
) -> Result<EncodedAcl, CliError> {
    let missing = missing_parents(connection, full_path)?;
    let outermost = missing.first().map_or(full_path, String::as_str);
    let acl = acl_below(connection, parent(outermost).unwrap_or(ROOT))?;
    create_all(connection, &missing, acl.list())?;
    Ok(acl)
}

/// Returns the open ACL if everyone may create nodes below `ancestor`. Otherwise returns its ACL,
/// plus read for everyone and all permissions for the caller.
fn acl_below(connection: &mut ClientConnection, ancestor: &str) -> Result<EncodedAcl, CliError> {
    let request = Request::GetAcl {
        path: ancestor.into(),
    };
    let inherited = match connection.call(&request, ancestor) {
        Err(error) if error.is(Code::NO_AUTH) => EncodedAcl::write(&[]),
        reply => match reply?.response()? {
            // An empty ACL allows everything.
            Response::Acl(acl, _) if acl.iter().next().is_none() => EncodedAcl::of(&OPEN_ACL),
            Response::Acl(acl, _) => EncodedAcl::of(&acl),
            _ => unreachable!("the reply to getACL"),
        },
    };
    // An anonymous caller has no entry with which it could change the nodes later.
    if acls::grants_everyone(&inherited.list(), perm::CREATE)
        || identity::is_temporary(connection)
        || !identity::has_identity(connection, &child(ancestor, "falconer-trial"))?
    {
        return Ok(EncodedAcl::of(&OPEN_ACL));
    }
    let added = [for_everyone(perm::READ), for_caller(perm::ALL)];
    Ok(acls::extended(&inherited.list(), &added))
}

/// Creates the missing ancestors of a node with `acl`, and returns their paths.
pub(crate) fn create_parents_with(
    connection: &mut ClientConnection,
    full_path: &str,
    acl: AclList<'_>,
) -> Result<Vec<String>, CliError> {
    let missing = missing_parents(connection, full_path)?;
    create_all(connection, &missing, acl)
}

/// Creates nodes without data, and returns those that did not exist.
fn create_all(
    connection: &mut ClientConnection,
    full_paths: &[String],
    acl: AclList<'_>,
) -> Result<Vec<String>, CliError> {
    let mut created = Vec::new();
    for path in full_paths {
        let create = CreateRequest {
            path: path.as_str().into(),
            data: None,
            acl,
            mode: CreateMode::Persistent,
        };
        match connection.call(&Request::Create(create), path) {
            Err(error) if !error.is(Code::NODE_EXISTS) => return Err(error),
            Err(_) => {}
            Ok(_) => created.push(path.clone()),
        }
    }
    Ok(created)
}

/// Deletes the parents of a node that could not be created. Their final ACL may keep this client
/// from trying again, or from deleting them.
fn delete_all(session: &mut ClientConnection, created: &[String]) {
    for full_path in created.iter().rev() {
        let path = full_path.as_str().into();
        let _ = session.call(&Request::Delete { path, version: 0 }, full_path);
    }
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
