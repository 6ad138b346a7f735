//! Gives a writer an identity that a temporary ACL entry can name.
//!
//! Such an entry uses the scheme `auth`, which the server expands to the session's identities. An
//! anonymous session has none, so it authenticates with a random password that only this process
//! knows. No other client gains access through that entry, even if the process is killed.

use super::acls::for_caller;
use super::transfer::SubtreeEntry;
use super::transfer::trial::failing_check;
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::storage::new_data_dir::random;
use falconer_core::acl::perm;
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::code::Code;

/// The start of a temporary identity's credentials. Its user name appears in ACLs.
const TEMPORARY: &str = "digest:falconer-copy:";

/// Returns whether `auth` stands for any identity of this session. Asks with a transaction that
/// cannot commit, at a missing node that the session may create.
pub(super) fn has_identity(
    connection: &mut ClientConnection,
    missing_full_path: &str,
) -> Result<bool, CliError> {
    let node = SubtreeEntry {
        acl: Some(EncodedAcl::write(&[for_caller(perm::ALL)])),
        ..SubtreeEntry::at(missing_full_path.into())
    };
    let probe = [node.create_request(node.path.clone()), failing_check()];
    Ok(connection.transaction(&probe)? != Some((0, Code::INVALID_ACL)))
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
