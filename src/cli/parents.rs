//! Creates the parents of a node, for every command that writes below a path that may not exist.

use crate::connection::ClientConnection;
use crate::error::CliError;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};

/// Creates the missing ancestors of a node, with no data and the open ACL. The path includes the chroot.
pub(crate) fn create_parents(to: &mut ClientConnection, full_path: &str) -> Result<(), CliError> {
    for (at, _) in full_path.match_indices('/').skip(1) {
        let parent = &full_path[..at];
        let create = CreateRequest { path: parent.into(), data: None, acl: OPEN_ACL, mode: CreateMode::Persistent };
        match to.call(&Request::Create(create), parent) {
            Err(error) if !error.is(Code::NODE_EXISTS) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
