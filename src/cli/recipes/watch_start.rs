//! Finds out whether `watch -1` has missed a change while it was disconnected.

use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::subtree::walk::{SubtreeWalk, WalkStep};
use falconer_wire::code::Code;
use falconer_wire::request::Request;

/// The state of the watched nodes when the command began.
pub(super) struct WatchStart<'a> {
    path: &'a str,
    is_recursive: bool,
    zxid: i64,
    has_existed: bool,
}

impl<'a> WatchStart<'a> {
    pub(super) fn read(
        connection: &mut ClientConnection,
        path: &'a str,
        is_recursive: bool,
    ) -> Result<WatchStart<'a>, CliError> {
        let exists = Request::Exists {
            path: connection.full_path(path).into(),
            watch: false,
        };
        let code = connection.call_all(&[exists])?[0].reply().err;
        Ok(WatchStart {
            path,
            is_recursive,
            zxid: connection.last_zxid(),
            has_existed: code != Code::NO_NODE,
        })
    }

    /// A deleted descendant shows in the `pzxid` of its parent.
    pub(super) fn has_changed(&self, connection: &mut ClientConnection) -> Result<bool, CliError> {
        let levels = if self.is_recursive { usize::MAX } else { 0 };
        let mut walk = SubtreeWalk::from(self.path).down_to(levels);
        loop {
            match walk.next(connection) {
                Ok(Some(WalkStep::Node(node)))
                    if node.stat.mzxid.max(node.stat.pzxid) > self.zxid =>
                {
                    return Ok(true);
                }
                Ok(Some(_)) => {}
                Err(error) if error.is(Code::NO_NODE) => return Ok(self.has_existed),
                // A watch reports no change of a node that the client may not read.
                Err(error) if error.is(Code::NO_AUTH) => return Ok(false),
                Ok(None) | Err(CliError::Unreadable(_)) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
    }
}
