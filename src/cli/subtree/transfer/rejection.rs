//! A planned change that the server rejected, and its message.

use crate::error::CliError;
use falconer_wire::code::Code;
use falconer_wire::request::{Request, opcode};

/// The operation that the server rejected.
pub(crate) struct RejectedChange {
    /// `None` for the advance of a counter.
    opcode: Option<i32>,
    pub code: Code,
    pub path: String,
}

impl RejectedChange {
    pub(crate) fn of(request: &Request<'_>, code: Code, path: &str) -> RejectedChange {
        RejectedChange::of_opcode(request.opcode(), code, path)
    }

    pub(super) fn of_opcode(opcode: i32, code: Code, path: &str) -> RejectedChange {
        RejectedChange {
            opcode: Some(opcode),
            code,
            path: path.into(),
        }
    }

    pub(crate) fn of_counter(code: Code, path: String) -> RejectedChange {
        RejectedChange {
            opcode: None,
            code,
            path,
        }
    }

    /// Returns true if another client changed the node after the changes were planned.
    pub(crate) fn is_overtaken(&self) -> bool {
        matches!(
            self.code,
            Code::BAD_VERSION | Code::NO_NODE | Code::NODE_EXISTS | Code::NOT_EMPTY
        )
    }

    /// Returns true if a parent's ACL may have denied a new child or the advance of its counter.
    pub(super) fn is_denied_by_parent(&self) -> bool {
        let is_create = !matches!(
            self.opcode,
            Some(opcode::DELETE | opcode::SET_DATA | opcode::SET_ACL)
        );
        self.code == Code::NO_AUTH && is_create
    }

    pub(crate) fn error(&self) -> CliError {
        let RejectedChange { code, path, .. } = self;
        match self.opcode {
            Some(opcode) => CliError::refused(opcode, *code, path),
            None if *code == Code::NO_AUTH => CliError::Failed(format!(
                "cannot advance the sequence counter of {path} without the create and delete permissions on it"
            )),
            None if *code == Code::QUOTA_EXCEEDED => CliError::Failed(format!(
                "cannot advance the sequence counter of {path}, because its hard quota has no room \
                 for a temporary child: raise the quota by one node"
            )),
            None => CliError::Failed(format!(
                "cannot advance the sequence counter: {}",
                CliError::refused(opcode::CREATE, *code, path)
            )),
        }
    }
}
