//! What a mirror needs to know about ClickHouse and its Keeper.

use super::endpoint::MirrorEndpoint;
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::path::child;
use crate::subtree::transfer::stats;
use crate::subtree::walk::SYSTEM;
use falconer_core::keeper::WriteRules;
use falconer_wire::code::Code;
use falconer_wire::request::Request;

/// The subtree in which Keeper describes itself. A copy would make ClickHouse use features that the
/// target lacks.
pub(super) const KEEPER: &str = "/keeper";

/// The children of [`KEEPER`] by which clients recognize Keeper, and its other ones.
const MARKS: [&str; 2] = ["api_version", "feature_flags"];
const SETTINGS: [&str; 3] = ["availability_zone", "config", "max_request_size"];

/// Returns the subtrees in which a server describes itself. They may not exist.
pub(super) fn own_subtrees(server: &mut ClientConnection) -> Result<Vec<String>, CliError> {
    if has_built_in_node(server)? {
        return Ok(vec![KEEPER.into()]);
    }
    if !has_system_nodes(server)? {
        return Ok(Vec::new());
    }
    let names = MARKS.iter().chain(&SETTINGS);
    Ok(names.map(|name| child(KEEPER, name)).collect())
}

/// Returns true if the server has a [`KEEPER`] that no client has created.
pub(super) fn has_built_in_node(server: &mut ClientConnection) -> Result<bool, CliError> {
    let stat = stats(server, &[KEEPER.into()], false)?[0];
    Ok(stat.is_some_and(|stat| stat.czxid == 0))
}

/// Returns true if [`KEEPER`] describes the server, and is not an application's node of that name.
pub(super) fn has_system_nodes(server: &mut ClientConnection) -> Result<bool, CliError> {
    match server.call(
        &Request::GetChildren2 {
            path: KEEPER.into(),
            watch: false,
        },
        KEEPER,
    ) {
        Err(error) if error.is(Code::NO_NODE) || error.is(Code::NO_AUTH) => Ok(false),
        listing => Ok(listing?
            .reply()
            .children_and_stat()?
            .0
            .iter()
            .any(|name| MARKS.contains(&&**name))),
    }
}

/// Returns true if the server is Keeper: it has a built-in [`KEEPER`], or lacks the node that
/// ZooKeeper and Falconer always have.
pub(super) fn is_keeper(server: &mut MirrorEndpoint) -> Result<bool, CliError> {
    let connection = &mut server.connection;
    Ok(has_built_in_node(connection)? || stats(connection, &[SYSTEM.into()], false)?[0].is_none())
}

/// Fails for a path that Keeper accepts but Falconer does not, under any setting.
pub(super) fn check_path(path: &str) -> Result<(), CliError> {
    if WriteRules::keeper(0).is_valid_path(path) {
        return Ok(());
    }
    let fault = if path.contains(char::REPLACEMENT_CHARACTER) {
        "is not UTF-8"
    } else {
        "has a control character, or a name that is empty, `.` or `..`"
    };
    Err(CliError::Failed(format!(
        "the path {path:?} {fault}, so clients could not use it on Falconer. Remove it from the \
         source, for example by creating the replica again under another name"
    )))
}
