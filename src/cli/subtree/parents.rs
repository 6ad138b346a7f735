//! Creates the parents of a node, for every command that writes below a path that may not exist.

use crate::connection::ClientConnection;
use crate::error::CliError;
use falconer_runtime::logging::stderr_line;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{AclList, CreateRequest, OPEN_ACL, Request};

/// Creates the missing ancestors of a node, with no data and the open ACL. The path includes the
/// chroot.
pub(crate) fn create_parents(
    connection: &mut ClientConnection,
    full_path: &str,
) -> Result<(), CliError> {
    create_parents_with(connection, full_path, OPEN_ACL).map(drop)
}

/// Like [`create_parents`], for a node that may have an ACL.
pub(crate) fn create_parents_of(
    connection: &mut ClientConnection,
    full_path: &str,
    is_protected: bool,
) -> Result<(), CliError> {
    let created = create_parents_with(connection, full_path, OPEN_ACL)?;
    if is_protected {
        warn_about_open_parents(&created, full_path);
    }
    Ok(())
}

/// A node's own ACL does not protect it from deletion, because that permission is checked on the
/// parent.
pub(crate) fn warn_about_open_parents(created: &[String], full_path: &str) {
    if !created.is_empty() {
        let created = created.join(", ");
        stderr_line!(
            "created {created} with the open ACL, so any client may delete {full_path}; restrict \
             that with `falconer setacl`"
        );
    }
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
pub(crate) fn missing_parents(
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
