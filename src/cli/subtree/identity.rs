//! Gives a writer an identity that a temporary ACL entry can name.
//!
//! Such an entry uses the scheme `auth`, which the server expands to the session's identities. An
//! anonymous session has none, so it authenticates with a random password that only this process
//! knows. No other client gains access through that entry, even if the process is killed.
//!
//! Where a session cannot take such a password, the entry names its address.

use super::acls::{AclEntry, for_caller};
use super::transfer::SubtreeEntry;
use super::transfer::trial::failing_check;
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::path::child;
use crate::storage::new_data_dir::random;
use falconer_core::acl::perm;
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use falconer_wire::response::Response;

/// The start of a temporary identity's credentials. Its user name appears in ACLs.
const TEMPORARY: &str = "digest:falconer-copy:";

/// Returns whether `auth` stands for any identity of this session. Asks with a transaction that
/// cannot commit, at a missing node that the session may create.
pub(super) fn has_identity(
    connection: &mut ClientConnection,
    missing_full_path: &str,
) -> Result<bool, CliError> {
    let node = node_with(missing_full_path, for_caller(perm::ALL));
    let probe = [node.create_request(node.path.clone()), failing_check()];
    Ok(connection.transaction(&probe)? != Some((0, Code::INVALID_ACL)))
}

/// Returns the address by which an ACL can name this session, if the server tells it and honours
/// it. Asks like [`has_identity`].
pub(super) fn own_address(
    connection: &mut ClientConnection,
    missing_full_path: &str,
) -> Result<Option<String>, CliError> {
    // ZooKeeper has this request since 3.7.
    if !connection.knows(&Request::WhoAmI).unwrap_or(false) {
        return Ok(None);
    }
    let reply = connection.call(&Request::WhoAmI, "whoami")?;
    let Response::Identities(identities) = reply.response()? else {
        unreachable!("the reply to whoAmI")
    };
    let Some((_, address)) = identities.iter().find(|(scheme, _)| *scheme == "ip") else {
        return Ok(None);
    };

    // Not every server accepts an IPv6 address in an ACL.
    let parent = node_with(missing_full_path, (perm::CREATE as u32, "ip", address));
    let node = SubtreeEntry::at(child(missing_full_path, "child"));
    let probe = [
        parent.create_request(parent.path.clone()),
        node.create_request(node.path.clone()),
        failing_check(),
    ];
    let failure = connection.transaction(&probe)?;
    let is_admitted = failure.is_some_and(|(at, _)| at == probe.len() - 1);
    Ok(is_admitted.then(|| address.to_string()))
}

fn node_with(full_path: &str, entry: AclEntry<'_>) -> SubtreeEntry {
    SubtreeEntry {
        acl: Some(EncodedAcl::write(&[entry])),
        ..SubtreeEntry::at(full_path.into())
    }
}

pub(super) fn is_temporary(connection: &ClientConnection) -> bool {
    let credentials = &connection.access().auth;
    credentials.iter().any(|auth| auth.starts_with(TEMPORARY))
}

/// Opens a second session that has a temporary identity. Returns `None` if the server has disabled
/// the digest scheme.
pub(super) fn temporary_session(
    connection: &ClientConnection,
) -> Result<Option<ClientConnection>, CliError> {
    let mut session = connection.another(None)?;
    match authenticate(&mut session) {
        Ok(()) => Ok(Some(session)),
        Err(error) if error.is(Code::AUTH_FAILED) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Adds a temporary identity to the session itself, for good: `auth` then includes it in every ACL.
/// Returns false if the server has disabled the digest scheme.
pub(super) fn adopt_temporary(connection: &mut ClientConnection) -> Result<bool, CliError> {
    // A server ends the session whose credentials it rejects, so another one tries first.
    let Some(trial) = temporary_session(connection)? else {
        return Ok(false);
    };
    trial.close();
    authenticate(connection).map(|()| true)
}

fn authenticate(session: &mut ClientConnection) -> Result<(), CliError> {
    let password = random().map_err(|error| CliError::Failed(error.to_string()))?;
    session.authenticate(&format!("{TEMPORARY}{password:032x}"))
}
